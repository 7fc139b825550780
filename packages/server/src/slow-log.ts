import type { Runtime } from '@conclave/wire';

const linesMax = 10;
const periodMs = 10_000;

/** Logs slow work, in at most ten lines in 10 s, and then how many it left out, with the longest. The lines have no code, so only a logger gets them. */
export class SlowLog {
  readonly #runtime: Runtime;
  readonly #message: string;
  #periodEnd = Number.NEGATIVE_INFINITY;
  #lines = 0;
  #leftOut = 0;
  #longestMs = 0;
  #longest: object = {};

  constructor(runtime: Runtime, message: string) {
    this.#runtime = runtime;
    this.#message = message;
  }

  /** @param describe - returns the other fields. Not called for a line that is left out, unless it is the longest so far. */
  report(durationMs: number, describe: () => object): void {
    const now = this.#runtime.monotonic();
    if (now >= this.#periodEnd) {
      this.#periodEnd = now + periodMs;
      this.#lines = 0;
    }
    if (this.#lines++ < linesMax) {
      this.#runtime.log.warn({ durationMs: Math.round(durationMs), ...describe() }, this.#message);
      return;
    }
    if (durationMs > this.#longestMs) [this.#longestMs, this.#longest] = [durationMs, describe()];
    if (this.#leftOut++ === 0) this.#runtime.timer(this.#periodEnd - now, () => this.#summarize(), { background: true });
  }

  #summarize(): void {
    this.#runtime.log.warn(
      { leftOut: this.#leftOut, longestMs: Math.round(this.#longestMs), longest: this.#longest },
      `${this.#message}: further lines were left out`,
    );
    this.#leftOut = 0;
    this.#longestMs = 0;
    this.#longest = {};
  }
}
