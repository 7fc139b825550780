/**
 * The number in the file FORMAT, which keeps older releases away from rows that they would misread. Its changes run one after the
 * other: a snapshot may arrive while the member lowers it.
 */
export class FormatMark {
  /** Number that this process has made durable. A number that it has only read may be in the page cache alone. */
  format: 1 | 2 | undefined;
  readonly #write: (format: 1 | 2) => Promise<void>;
  readonly #hasOnlyFormat1: () => boolean;
  #last: Promise<unknown> = Promise.resolve();

  /** @param hasOnlyFormat1 - tells that no row of format 2 is stored or on its way to the disk */
  constructor(write: (format: 1 | 2) => Promise<void>, hasOnlyFormat1: () => boolean) {
    this.#write = write;
    this.#hasOnlyFormat1 = hasOnlyFormat1;
  }

  /** Must have resolved before the first row of format 2 is written. */
  raise(): Promise<void> {
    return this.#change(2, () => true);
  }

  /** Does nothing unless all rows have format 1. */
  lower(): Promise<void> {
    return this.#change(1, this.#hasOnlyFormat1);
  }

  /** Resolves when no change is under way. */
  async idle(): Promise<void> {
    await this.#last;
  }

  #change(format: 1 | 2, isAllowed: () => boolean): Promise<void> {
    const done = this.#last.then(async () => {
      if (this.format === format || !isAllowed()) return;
      this.format = undefined;
      await this.#write(format);
      this.format = format;
    });
    this.#last = done.catch(() => {
      // The caller receives the error.
    });
    return done;
  }
}
