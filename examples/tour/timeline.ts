import { performance } from 'node:perf_hooks';

const isColoured = process.stdout.isTTY === true && process.env['NO_COLOR'] === undefined;
const paint = (code: number, text: string): string => (isColoured ? `\u001b[${code}m${text}\u001b[0m` : text);

/** Prints the tour's events with their times, and counts the checks. */
export class Timeline {
  readonly #startedAt = performance.now();
  #checks = 0;
  readonly #failed: string[] = [];

  chapter(title: string): void {
    process.stdout.write(`\n${paint(1, title)}\n`);
  }

  event(text: string): void {
    process.stdout.write(`${this.#clock()}  ${text}\n`);
  }

  /** Prints the result of a check. The tour succeeds only if all checks pass. */
  check(isTrue: boolean, text: string): void {
    this.#checks += 1;
    if (!isTrue) this.#failed.push(text);
    process.stdout.write(`${this.#clock()}  ${isTrue ? paint(32, 'ok') : paint(31, 'FAILED')}  ${text}\n`);
  }

  /** Prints the result of the tour, and returns its exit code. */
  summary(): number {
    const seconds = ((performance.now() - this.#startedAt) / 1000).toFixed(1);
    if (this.#failed.length === 0) {
      process.stdout.write(`\n${paint(32, `All ${this.#checks} checks passed in ${seconds} s.`)}\n`);
      return 0;
    }
    process.stdout.write(`\n${paint(31, `${this.#failed.length} of ${this.#checks} checks failed:`)}\n`);
    for (const text of this.#failed) process.stdout.write(`  ${text}\n`);
    return 1;
  }

  #clock(): string {
    return paint(2, `${((performance.now() - this.#startedAt) / 1000).toFixed(2).padStart(7)} s`);
  }
}

/** Polls a condition for up to 30 seconds, and returns whether it holds. */
export async function until(isTrue: () => boolean): Promise<boolean> {
  const deadline = performance.now() + 30_000;
  while (!isTrue() && performance.now() < deadline) await new Promise((resolve) => setTimeout(resolve, 5));
  return isTrue();
}
