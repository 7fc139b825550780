/** The number in the file FORMAT, which keeps older releases away from rows that they would misread. It only rises. */
export class FormatMark {
  /** Whether this process has made format 2 durable. A number that it has only read may be in the page cache alone. */
  isRaised = false;
  readonly #write: (format: 2) => Promise<void>;
  #last: Promise<unknown> = Promise.resolve();

  constructor(write: (format: 2) => Promise<void>) {
    this.#write = write;
  }

  /** Must have resolved before the first row of format 2 is written. */
  raise(): Promise<void> {
    const done = this.#last.then(async () => {
      if (!this.isRaised) await this.#write(2);
      this.isRaised = true;
    });
    this.#last = done.catch(() => {
      // The caller receives the error.
    });
    return done;
  }

  /** Resolves when no change is under way. */
  async idle(): Promise<void> {
    await this.#last;
  }
}
