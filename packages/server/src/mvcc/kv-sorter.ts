import { compareBytes, type RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget } from '@conclave/protocol';
import { allocate } from '../storage/backend/slab.ts';
import { fieldsOf, valueIn, withoutValueAndLease } from './key-value.ts';

const firstBlockBytes = 256;
const blockBytesMax = 1024 * 1024;
/** Bytes below which KeyValues beyond the limit are not worth dropping. */
const trimBytesMin = 64 * 1024;

/**
 * Puts the KeyValues of a range into the requested order; equal ones stay in the order of their keys. With a limit, it holds
 * about twice as many as it returns, however large the range is.
 */
export class KvSorter {
  readonly #request: RangeRequest;
  readonly #maxBytes: number;
  #kvs = new PackedKvs();
  #trimAtBytes = trimBytesMin;
  #added = 0;

  constructor(request: RangeRequest, maxBytes: number) {
    this.#request = request;
    this.#maxBytes = maxBytes;
  }

  /** Number of KeyValues added, including those beyond the limit. */
  get added(): number {
    return this.#added;
  }

  /** Copies a KeyValue; keys must ascend. Returns false if the KeyValues within the limit have more than `maxBytes`. */
  add(kv: Uint8Array): boolean {
    const { keysOnly, sortTarget, limit } = this.#request;
    const needed = keysOnly && sortTarget !== RangeRequest_SortTarget.VALUE ? withoutValueAndLease(kv) : kv;
    this.#kvs.add(needed, rankOf(kv, sortTarget) ?? this.#added);
    this.#added++;
    if (limit > 0 && this.#kvs.length > limit) {
      if (this.#kvs.bytes < this.#trimAtBytes) return true;
      this.#trim();
    }
    return this.#kvs.bytes <= this.#maxBytes;
  }

  /** Returns the KeyValues within the limit, in order. */
  *sorted(): Generator<Uint8Array, undefined> {
    for (const position of this.#order()) yield this.#kvs.at(position);
  }

  #trim(): void {
    const kept = new PackedKvs();
    for (const position of this.#order()) kept.add(this.#kvs.at(position), this.#kvs.rankAt(position));
    this.#kvs = kept;
    this.#trimAtBytes = Math.max(trimBytesMin, 2 * kept.bytes);
  }

  /** Sorts the positions. Without a requested order, they ascend. */
  #order(): Uint32Array {
    const { sortTarget, sortOrder, limit } = this.#request;
    const kvs = this.#kvs;
    const sign = sortOrder === RangeRequest_SortOrder.DESCEND ? -1 : 1;
    const order = new Uint32Array(kvs.length).map((_, position) => position);
    if (sortTarget === RangeRequest_SortTarget.VALUE) order.sort((a, b) => sign * compareBytes(valueIn(kvs.at(a)), valueIn(kvs.at(b))));
    else if (sortTarget !== RangeRequest_SortTarget.KEY || this.#added > kvs.length)
      order.sort((a, b) => sign * (kvs.rankAt(a) - kvs.rankAt(b)));
    else if (sign < 0) order.reverse();
    return limit > 0 ? order.subarray(0, limit) : order;
  }
}

/** Returns the number to sort by; undefined if the target is the key or the value. */
function rankOf(kv: Uint8Array, target: number): number | undefined {
  switch (target) {
    case RangeRequest_SortTarget.VERSION:
      return fieldsOf(kv).version;
    case RangeRequest_SortTarget.CREATE:
      return fieldsOf(kv).createRevision;
    case RangeRequest_SortTarget.MOD:
      return fieldsOf(kv).modRevision;
    default:
      return undefined;
  }
}

/** Numbers in the index for each KeyValue: block, start, end and rank. */
const stride = 4;

/** A list of KeyValues outside V8's heap, where an object for each would take more memory than most of them have bytes. */
class PackedKvs {
  length = 0;
  bytes = 0;
  readonly #blocks: Uint8Array[] = [allocate(firstBlockBytes)];
  /** The block that small KeyValues are added to, and the bytes used in it. */
  #shared = 0;
  #used = 0;
  #index = new Float64Array(2 * stride);

  add(kv: Uint8Array, rank: number): void {
    const at = this.length++ * stride;
    if (at === this.#index.length) {
      const index = new Float64Array(2 * at);
      index.set(this.#index);
      this.#index = index;
    }
    // A large KeyValue could leave much of a shared block unused.
    const isLarge = kv.length > blockBytesMax / 8;
    const start = isLarge ? 0 : this.#share(kv);
    this.#index[at] = isLarge ? this.#blocks.push(new Uint8Array(kv)) - 1 : this.#shared;
    this.#index[at + 1] = start;
    this.#index[at + 2] = start + kv.length;
    this.#index[at + 3] = rank;
    this.bytes += kv.length;
  }

  /** Copies a KeyValue into the shared block, and returns its start there. */
  #share(kv: Uint8Array): number {
    if (this.#used + kv.length > this.#blocks[this.#shared]!.length) {
      this.#shared = this.#blocks.push(new Uint8Array(Math.min(blockBytesMax, this.bytes + kv.length))) - 1;
      this.#used = 0;
    }
    this.#blocks[this.#shared]!.set(kv, this.#used);
    this.#used += kv.length;
    return this.#used - kv.length;
  }

  at(position: number): Uint8Array {
    const at = position * stride;
    return this.#blocks[this.#index[at]!]!.subarray(this.#index[at + 1], this.#index[at + 2]);
  }

  rankAt(position: number): number {
    return this.#index[position * stride + 3]!;
  }
}
