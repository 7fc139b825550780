/** Value of a feed, with the time until which it was current. */
export interface Known {
  readonly value: object;
  readonly knownAt: number;
}

const entriesMax = 100;

/** Keeps the last values of the feeds that are no longer followed, for the screens that are opened during an outage. */
export class LastKnown {
  /** Oldest first. */
  readonly #entries = new Map<string, Known>();

  get(id: string): Known | undefined {
    return this.#entries.get(id);
  }

  /** @param known - undefined to forget the feed */
  set(id: string, known: Known | undefined): void {
    this.#entries.delete(id);
    if (known !== undefined) this.#entries.set(id, known);
    for (const oldest of this.#entries.keys()) if (this.#entries.size > entriesMax) this.#entries.delete(oldest);
  }
}
