import type { Runtime } from '@conclave/wire';

/** Longest time to block the event loop: the renewals of leases must not wait longer. */
const sliceMs = 2;
/** Items between two readings of the clock. One item takes about a microsecond. */
const itemsPerLook = 32;
/** Items that are sorted at once. */
const itemsPerRun = 1_024;

/** Splits long work into slices, one per turn of the event loop. The first slice begins with the constructor. */
export class Slices {
  readonly #runtime: Runtime;
  readonly #signal: AbortSignal | undefined;
  #endAt: number;

  /** @param signal - ends the work when it aborts: {@link next} rejects with its reason */
  constructor(runtime: Runtime, signal?: AbortSignal) {
    this.#runtime = runtime;
    this.#signal = signal;
    this.#endAt = runtime.monotonic() + sliceMs;
  }

  get isSpent(): boolean {
    return this.#runtime.monotonic() >= this.#endAt;
  }

  /** Calls `work` in a later turn of the event loop, at the beginning of the next slice. */
  goOn(work: () => void): void {
    this.#runtime.endOfTurn(() => {
      this.#endAt = this.#runtime.monotonic() + sliceMs;
      work();
    });
  }

  /** Resolves at the beginning of the next slice. */
  next(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.goOn(() => {
        if (this.#signal?.aborted === true) reject(this.#signal.reason);
        else resolve();
      });
    });
  }

  /** Calls `work` for each item. It must be short. */
  async each<Item>(items: Iterable<Item>, work: (item: Item) => void): Promise<void> {
    let done = 0;
    for (const item of items) {
      work(item);
      if (++done % itemsPerLook === 0 && this.isSpent) await this.next();
    }
  }

  /** Returns the items sorted by rank. Items of equal rank keep their order. */
  async sorted<Item extends object>(items: readonly Item[], rankOf: (item: Item) => number): Promise<Item[]> {
    let runs: Item[][] = [];
    for (let at = 0; at < items.length; at += itemsPerRun) {
      runs.push(items.slice(at, at + itemsPerRun).sort((one, other) => rankOf(one) - rankOf(other)));
      if (this.isSpent) await this.next();
    }
    while (runs.length > 1) {
      const merged: Item[][] = [];
      for (let at = 0; at < runs.length; at += 2) merged.push(await this.#merged(runs[at] as Item[], runs[at + 1] ?? [], rankOf));
      runs = merged;
    }
    return runs[0] ?? [];
  }

  async #merged<Item extends object>(one: readonly Item[], other: readonly Item[], rankOf: (item: Item) => number): Promise<Item[]> {
    const merged: Item[] = [];
    let at = 0;
    while (merged.length < one.length + other.length) {
      const next = one[at];
      const otherNext = other[merged.length - at];
      if (next === undefined || (otherNext !== undefined && rankOf(otherNext) < rankOf(next))) merged.push(otherNext as Item);
      else {
        merged.push(next);
        at++;
      }
      if (merged.length % itemsPerLook === 0 && this.isSpent) await this.next();
    }
    return merged;
  }
}
