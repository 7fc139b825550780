import { type Compare, Compare_CompareResult, Compare_CompareTarget, compareBytes } from '@conclave/protocol';
import { fieldsOf, leaseOf } from '../mvcc/key-value.ts';
import type { KvSink, RangeResult } from '../mvcc/range-read.ts';

/**
 * Returns whether a condition of a txn holds for all keys in its range. Without any key, numbers compare as 0, and a condition on
 * the value never holds, not even "unequal".
 *
 * @param kvs - KeyValues in their wire form
 */
export function holds(compare: Compare, kvs: readonly Uint8Array[]): boolean {
  if (kvs.length > 0) return kvs.every((kv) => agrees(compare.result, differenceOf(compare, kv)));
  return compare.target !== Compare_CompareTarget.VALUE && agrees(compare.result, differenceOf(compare, undefined));
}

/** Evaluates a condition while its range is read, and ends the read once a key contradicts it. */
export class RangeCondition implements KvSink {
  readonly maxBytes = 0;
  isDropped = false;
  readonly #compare: Compare;

  constructor(compare: Compare) {
    this.#compare = compare;
  }

  take(kv: Uint8Array): void {
    if (!holds(this.#compare, [kv])) this.drop();
  }

  drop(): void {
    this.isDropped = true;
  }

  /** Returns whether the condition holds, given the result of the read. */
  holdsAfter({ kvs, count }: RangeResult): boolean {
    for (const kv of kvs) this.take(kv);
    return count === 0 ? holds(this.#compare, []) : !this.isDropped;
  }
}

/** Returns the sign of the key's field minus the operand. A missing operand counts as 0 or empty. */
function differenceOf(compare: Compare, kv: Uint8Array | undefined): number {
  const fields = kv === undefined ? undefined : fieldsOf(kv);
  switch (compare.target) {
    case Compare_CompareTarget.VERSION:
      return (fields?.version ?? 0) - (compare.version ?? 0);
    case Compare_CompareTarget.CREATE:
      return (fields?.createRevision ?? 0) - (compare.createRevision ?? 0);
    case Compare_CompareTarget.MOD:
      return (fields?.modRevision ?? 0) - (compare.modRevision ?? 0);
    case Compare_CompareTarget.LEASE:
      return leaseDifference(kv === undefined ? 0n : leaseOf(kv), compare.lease ?? 0n);
    case Compare_CompareTarget.VALUE:
      return kv === undefined || fields === undefined
        ? 0
        : compareBytes(kv.subarray(fields.valueStart, fields.valueEnd), compare.value ?? noValue);
    default:
      return 0;
  }
}

const noValue = new Uint8Array(0);

function leaseDifference(lease: bigint, operand: bigint): number {
  if (lease === operand) return 0;
  return lease < operand ? -1 : 1;
}

function agrees(result: number, difference: number): boolean {
  switch (result) {
    case Compare_CompareResult.EQUAL:
      return difference === 0;
    case Compare_CompareResult.NOT_EQUAL:
      return difference !== 0;
    case Compare_CompareResult.GREATER:
      return difference > 0;
    case Compare_CompareResult.LESS:
      return difference < 0;
    default:
      return true;
  }
}
