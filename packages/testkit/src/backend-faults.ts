import type { Backend, BackendView, Changes, Row, ScanOptions, StoreBounds, Table } from '@conclave/server/internal';

/**
 * A backend that holds back commits until they are released, to simulate a hanging disk. Everything applied stays in
 * memory, so reads must be correct from the two generations alone.
 *
 * A store on this backend is full once its current generation reaches the limit, and its `close` waits for {@link
 * releaseAll}.
 */
export class StalledBackend implements Backend {
  readonly #inner: Backend;
  #passing: number;
  #held: (() => void)[] = [];
  #isReleased = false;
  #failure: Error | undefined;

  /** @param passing number of initial commits to let through: a member makes one when it starts. */
  constructor(inner: Backend, passing = 0) {
    this.#inner = inner;
    this.#passing = passing;
  }

  /** Number of held commits. Never more than one if the store behaves correctly. */
  get held(): number {
    return this.#held.length;
  }

  get(table: Table, key: Uint8Array): Uint8Array | undefined {
    return this.#inner.get(table, key);
  }

  scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Iterable<Row> {
    return this.#inner.scan(table, start, end, options);
  }

  count(table: Table): number {
    return this.#inner.count(table);
  }

  view(): BackendView {
    return this.#inner.view();
  }

  commit(changes: Changes): Promise<void> {
    return new Promise((resolve, reject) => {
      const run = (): void => {
        if (this.#failure !== undefined) reject(this.#failure);
        else this.#inner.commit(changes).then(resolve, reject);
      };
      if (this.#isReleased || this.#passing-- > 0) run();
      else this.#held.push(run);
    });
  }

  /** Lets the held commit through. */
  releaseOne(): void {
    this.#held.shift()?.();
  }

  /** Lets all held and later commits through. */
  releaseAll(): void {
    this.#isReleased = true;
    for (const run of this.#held.splice(0)) run();
  }

  /** Rejects the held commit and all later ones without writing anything. */
  fail(failure: Error): void {
    this.#failure = failure;
    this.releaseAll();
  }

  size(): { readonly total: number; readonly inUse: number } {
    return this.#inner.size();
  }

  close(): Promise<void> {
    return this.#inner.close();
  }
}

/** Limits that make a store commit each entry separately: it flushes at once, and is full until the flush is durable. */
export const commitPerEntry: StoreBounds = { flushDelayMs: 0, flushBytes: 0, generationBytesMax: 0 };
