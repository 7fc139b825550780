import type { PackedValues } from '../storage/backend/backend.ts';
import type { HotKey } from './hot-ranges.ts';
import type { KeyIndex, KeyVersion } from './key-index.ts';

interface Batch {
  readonly versions: readonly (HotKey | KeyVersion)[];
  /** KeyValues of the versions, as far as another thread has found them. */
  fetched: PackedValues | undefined;
  /** Set while that thread is at work on them. */
  fetching: Promise<void> | undefined;
}

/** Number of batches that keep the other thread busy while this one scans and collects. */
const fetchesMax = 3;
/** The other thread leaves out what lies beyond 512 KiB. */
const batchBytes = 448 << 10;

/** Versions of a response whose KeyValues are not collected yet, in its order. The caller keeps their revision pinned. */
export class LookupQueue {
  size = 0;
  readonly #index: KeyIndex;
  readonly #batches: Batch[] = [];
  /** Buffers of the batches that are shifted to their end. */
  readonly #spent: ArrayBuffer[] = [];
  /** Position of the next version in the first batch. */
  #next = 0;
  /** Moving average of the size of a KeyValue. */
  #kvBytes = 0;

  constructor(index: KeyIndex) {
    this.#index = index;
  }

  get isFull(): boolean {
    return this.#batches.length > fetchesMax;
  }

  /** Number of versions that the next batch should have. */
  get batchSize(): number {
    const { stepRows } = this.#index;
    return Math.ceil(Math.min(2 * stepRows, Math.max(stepRows / 4, batchBytes / this.#kvBytes)));
  }

  /** Set while {@link shift} has to wait for another thread. Never rejects. */
  get fetching(): Promise<void> | undefined {
    return this.#batches[0]?.fetching;
  }

  /** Adds versions. If the other thread has enough to do, {@link shift} looks them up, so that neither thread waits for the other. */
  push(versions: Batch['versions']): void {
    if (versions.length === 0) return;
    const fetches = this.#batches.filter(({ fetching }) => fetching !== undefined).length;
    const lookup = fetches >= fetchesMax || 'text' in versions[0]! ? undefined : this.#index.fetch(versions);
    const batch: Batch = { versions, fetched: undefined, fetching: undefined };
    batch.fetching = lookup?.then((kvs) => {
      batch.fetched = kvs;
      batch.fetching = undefined;
    });
    this.#batches.push(batch);
    this.size += versions.length;
  }

  /** Removes the first version, and returns its KeyValue, which may be a view of storage. */
  shift(): Uint8Array {
    const { versions, fetched } = this.#batches[0]!;
    const at = this.#next++;
    const version = versions[at]!;
    this.size--;
    if (this.#next === versions.length) {
      this.#batches.shift();
      this.#next = 0;
      if (fetched !== undefined) this.#spent.push(fetched.bytes);
    }
    const kv = 'text' in version ? this.#index.kvOf(version) : this.#index.kvAt(version, fetched && valueAt(fetched, at));
    this.#kvBytes += (kv.length - this.#kvBytes) / 64;
    return kv;
  }

  /** Gives up the KeyValues that have arrived, so that {@link shift} looks them up itself. */
  dropFetched(): void {
    for (const batch of this.#batches) batch.fetched = undefined;
  }

  /** Frees the bytes of KeyValues that were shifted. The caller must have copied them all. */
  free(): void {
    for (const bytes of this.#spent.splice(0)) bytes.transfer(0);
  }
}

function valueAt({ bytes, ends }: PackedValues, at: number): Uint8Array | undefined {
  const start = at === 0 ? 0 : (ends[at - 1] ?? 0);
  const end = ends[at] ?? 0;
  return end > start ? new Uint8Array(bytes, start, end - start) : undefined;
}
