/** Work of an entry that may take several turns of the event loop. It yields where it can pause, and holds no view of storage then. */
export type Steps<T> = Generator<undefined, T, undefined>;

/** Runs all steps without a pause. */
export function finish<T>(steps: Pick<Steps<T>, 'next'>): T {
  for (;;) {
    const step = steps.next();
    if (step.done) return step.value;
  }
}

/** Work of reading a row, as a share of the work of writing one. */
export const readWork = 0.25;

/** Divides the work of an entry into steps. It counts rows, because this layer has no clock. No result depends on it. */
export class Pace {
  /** Rows that a step writes. */
  readonly rows: number;
  #spent = 0;

  constructor(rows: number) {
    this.rows = rows;
  }

  get isSpent(): boolean {
    return this.#spent >= this.rows;
  }

  spend(rows: number): void {
    this.#spent += rows;
  }

  /** Begins a step. */
  reset(): void {
    this.#spent = 0;
  }
}
