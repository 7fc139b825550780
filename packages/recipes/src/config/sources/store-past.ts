import { isConclaveError, type Namespace } from '@conclave/sdk';
import { etcdStore } from '../../core/key-store.ts';
import { changeBefore } from '../storage/history.ts';
import { byKey, type Layers, type Layout, lastWriteOf, type Stored } from '../storage/layout.ts';
import type { Past } from '../validation/recovery.ts';

/** Limits of the walk through the latest transactions, which delays a start. */
const transactionsMax = 50;
const walkMs = 2_000;
/** Limit of all reads, including those for invalid settings that are older than the walk. */
const readsMax = 400;

/** Earlier contents of the layers, from the history of the store. */
export class StorePast implements Past {
  readonly #client: Namespace;
  readonly #layout: Layout;
  readonly #now: Layers;
  readonly #reads = new Map<bigint, Promise<Stored | undefined>>();
  /** Newest revision that could not be read. Older ones are not tried. */
  #lostRevision = 0n;

  constructor(client: Namespace, layout: Layout, now: Layers) {
    this.#client = client;
    this.#layout = layout;
    this.#now = now;
    this.#reads.set(now.revision, Promise.resolve(now.stored));
  }

  async *walk(): AsyncIterable<Stored> {
    const { runtime } = this.#client;
    const due = runtime.monotonic() + walkMs;
    let after = this.#now;
    for (let count = 0; count < transactionsMax && after.stored.size > 0 && runtime.monotonic() < due; count++) {
      // This read is the next one unless a key was deleted by hand. Starting it now saves a round trip.
      void this.at(lastWriteOf(after.stored.values()) - 1n);
      const revision = (await changeBefore(after, async (at) => (runtime.monotonic() < due ? await this.at(at) : undefined))) - 1n;
      const stored = await this.at(revision);
      if (stored === undefined) return;
      yield stored;
      after = { revision, stored };
    }
  }

  async at(revision: bigint): Promise<Stored | undefined> {
    if (!this.#reads.has(revision) && revision > this.#lostRevision && this.#reads.size < readsMax)
      this.#reads.set(revision, this.#read(revision));
    return await this.#reads.get(revision);
  }

  async #read(revision: bigint): Promise<Stored | undefined> {
    try {
      return byKey((await etcdStore(this.#client).read(this.#layout.targets, { revision })).keys.values());
    } catch (error) {
      // The recovery goes on without the old values, and the invalid settings are reported.
      const lost = isConclaveError(error, 'compacted') ? revision : this.#now.revision;
      if (lost > this.#lostRevision) this.#lostRevision = lost;
      return undefined;
    }
  }
}
