import { isConclaveError, type Namespace } from '@conclave/sdk';
import { etcdStore } from '../../core/key-store.ts';
import { changeBefore } from './history.ts';
import {
  authorKeyOf,
  byKey,
  type Changes,
  differenceOf,
  isAuthorKey,
  isSameWrite,
  type Layers,
  type Layout,
  lastWriteOf,
  type Stored,
  signedKeyOf,
} from './layout.ts';

/** Limits of the walk through the latest transactions, which delays a start. */
const transactionsMax = 50;
const walkMs = 2_000;
/** Limit of all reads, including those for invalid settings that are older than the walk. */
const readsMax = 400;

/** Some or all changes of a transaction. */
export interface Part {
  readonly revision: bigint;
  readonly changes: Changes;
}

/** Earlier contents of the layers, from the history of the store. */
export class StorePast {
  readonly #client: Namespace;
  readonly #layout: Layout;
  readonly now: Layers;
  readonly #reads = new Map<bigint, Promise<Stored | undefined>>();
  /** Newest revision that could not be read. Older ones are not tried. */
  #lostRevision = 0n;

  constructor(client: Namespace, layout: Layout, now: Layers) {
    this.#client = client;
    this.#layout = layout;
    this.now = now;
    this.#reads.set(now.revision, Promise.resolve(now.stored));
  }

  /** Returns the contents just before the latest transactions, newest first, as far as they can be read quickly. */
  async *walk(): AsyncIterable<Layers> {
    const { runtime } = this.#client;
    const due = runtime.monotonic() + walkMs;
    let after = this.now;
    for (let count = 0; count < transactionsMax && after.stored.size > 0 && runtime.monotonic() < due; count++) {
      // This read is the next one unless a key was deleted by hand. Starting it now saves a round trip.
      void this.at(lastWriteOf(after.stored.values()) - 1n);
      const revision = (await changeBefore(after, async (at) => (runtime.monotonic() < due ? await this.at(at) : undefined))) - 1n;
      const stored = await this.at(revision);
      if (stored === undefined) return;
      after = { revision, stored };
      yield after;
    }
  }

  /** Resolves with undefined if the revision is compacted, or the store does not answer. */
  async at(revision: bigint): Promise<Stored | undefined> {
    if (!this.#reads.has(revision) && revision > this.#lostRevision && this.#reads.size < readsMax)
      this.#reads.set(revision, this.#read(revision));
    return await this.#reads.get(revision);
  }

  /**
   * Resolves with the changes of a transaction. Without the history, these are the changes that later keys still show.
   *
   * @param known - older content. Its keys that were deleted by hand, at an unknown revision, count as part of the transaction
   */
  async changesAt(revision: bigint, known?: Stored): Promise<Changes> {
    const [before, after = this.now.stored] = await Promise.all([this.at(revision - 1n), this.at(revision)]);
    if (before !== undefined && revision > this.#lostRevision && this.#reads.has(revision)) return differenceOf(before, after);
    const written = [...after.values()].filter((one) => one.revision === revision).map(({ key }) => key);
    const byHand = [...(known?.values() ?? [])].filter((one) => (after.get(authorKeyOf(one.key))?.revision ?? 0n) <= (one.revision ?? 0n));
    // The author key of a deleted setting has the revision of the deletion.
    const deleted = [...written.flatMap((key) => signedKeyOf(key) ?? []), ...byHand.map(({ key }) => key)].filter((key) => !after.has(key));
    return new Map([...written, ...deleted].map((key) => [key, after.get(key)]));
  }

  /** Resolves with the other changes of their transactions that are in use, for each setting that is still ignored and has any. */
  async usedBeside(ignored: readonly Part[], inUse: Stored): Promise<ReadonlyMap<string, Changes>> {
    const found = new Map<string, Changes>();
    for (const revision of new Set(ignored.map((part) => part.revision))) {
      const keys = new Set(ignored.flatMap((part) => (part.revision === revision ? [...part.changes.keys()] : [])));
      const settings = [...(await this.changesAt(revision))].filter(([key]) => !isAuthorKey(key));
      const used = settings.filter(([key, one]) => !keys.has(key) && isSameWrite(one, inUse.get(key)));
      for (const [key] of used.length > 0 ? settings : []) {
        const own = inUse.get(key);
        if (keys.has(key) && (own?.revision ?? 0n) < revision && !isSameWrite(own, this.now.stored.get(key)))
          found.set(key, new Map([...(found.get(key) ?? []), ...used]));
      }
    }
    return found;
  }

  async #read(revision: bigint): Promise<Stored | undefined> {
    try {
      return byKey((await etcdStore(this.#client).read(this.#layout.targets, { revision })).keys.values());
    } catch (error) {
      // The recovery goes on without the old values, and the invalid settings are reported.
      const lost = isConclaveError(error, 'compacted') ? revision : this.now.revision;
      if (lost > this.#lostRevision) this.#lostRevision = lost;
      return undefined;
    }
  }
}
