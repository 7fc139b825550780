import type { DeleteRangeRequest, RequestOp } from '@conclave/protocol';
import { refusal } from '../refusal.ts';

/**
 * Checks the writes of a branch for conflicts: a key may be put only once, and not if the branch deletes it. The time depends on
 * the number of operations, not on how deeply they are nested.
 *
 * Follows the rule of etcd exactly, because clients depend on it. Nested txns are compared in order, so a put may precede the
 * deletion in a sibling but not follow it. A deletion up to the end of the keyspace (range end "\0") conflicts with nothing.
 *
 * @throws StatusError `duplicate-key`
 */
export function checkConflicts(operations: readonly RequestOp[]): void {
  const bounds: Bound[] = [];
  const branch = branchOf(operations, bounds);
  let rank = 0;
  let previous: string | undefined;
  for (const bound of bounds.sort((a, b) => (a.key < b.key ? -1 : Number(a.key > b.key)))) {
    if (bound.key !== previous) rank++;
    bound.rank = rank;
    previous = bound.key;
  }
  new WriteCounts(rank).add(branch);
}

interface Bound {
  /** Has one character per byte, so it sorts like the bytes. */
  readonly key: string;
  /** Position among the distinct keys of all bounds, from 1. */
  rank: number;
}

/** Keys from `start` up to but without `end`; only `start` if there is no end. */
interface Span {
  readonly start: Bound;
  readonly end: Bound | undefined;
}

interface Branch {
  readonly deletes: Span[];
  readonly txns: (readonly [smaller: Branch, larger: Branch])[];
  readonly puts: Span[];
  /** Number of operations, with the nested ones. */
  size: number;
}

/** Returns the writes of a branch, and appends their bounds to `bounds`. */
function branchOf(operations: readonly RequestOp[], bounds: Bound[]): Branch {
  const branch: Branch = { deletes: [], txns: [], puts: [], size: operations.length };
  for (const { requestPut, requestDeleteRange, requestTxn } of operations) {
    if (requestPut !== undefined) branch.puts.push({ start: boundOf(requestPut.key, bounds), end: undefined });
    if (requestDeleteRange !== undefined) branch.deletes.push(spanOf(requestDeleteRange, bounds));
    if (requestTxn === undefined) continue;
    const success = branchOf(requestTxn.success, bounds);
    const failure = branchOf(requestTxn.failure, bounds);
    branch.txns.push(success.size < failure.size ? [success, failure] : [failure, success]);
    branch.size += success.size + failure.size;
  }
  return branch;
}

function spanOf({ key, rangeEnd }: DeleteRangeRequest, bounds: Bound[]): Span {
  return { start: boundOf(key, bounds), end: rangeEnd.length === 0 ? undefined : boundOf(rangeEnd, bounds) };
}

function boundOf(key: Uint8Array, bounds: Bound[]): Bound {
  const bound = { key: Buffer.from(key.buffer, key.byteOffset, key.length).toString('latin1'), rank: 0 };
  bounds.push(bound);
  return bound;
}

/** Counts the writes to each key, by its rank, in a Fenwick tree of differences. */
class WriteCounts {
  readonly #tree: Int32Array;

  constructor(ranks: number) {
    this.#tree = new Int32Array(ranks + 1);
  }

  /** Counts the writes of a branch. @throws StatusError `duplicate-key` at a put of a key that has a write */
  add({ deletes, txns, puts }: Branch): void {
    for (const span of deletes) this.#count(span, 1);
    for (const [smaller, larger] of txns) {
      // Only one of the two runs, so they do not conflict with each other.
      this.add(smaller);
      this.#countAll(smaller, -1);
      this.add(larger);
      this.#countAll(smaller, 1);
    }
    for (const span of puts) {
      if (this.#writesTo(span.start) > 0) throw refusal('duplicate-key');
      this.#count(span, 1);
    }
  }

  #countAll({ deletes, txns, puts }: Branch, change: number): void {
    for (const span of deletes) this.#count(span, change);
    for (const branches of txns) for (const branch of branches) this.#countAll(branch, change);
    for (const span of puts) this.#count(span, change);
  }

  #count({ start, end }: Span, change: number): void {
    const tree = this.#tree;
    const endRank = end?.rank ?? start.rank + 1;
    if (endRank <= start.rank) return;
    for (let at = start.rank; at < tree.length; at += at & -at) tree[at]! += change;
    for (let at = endRank; at < tree.length; at += at & -at) tree[at]! -= change;
  }

  #writesTo({ rank }: Bound): number {
    let writes = 0;
    for (let at = rank; at > 0; at -= at & -at) writes += this.#tree[at]!;
    return writes;
  }
}
