import type { RangeRequest } from '@conclave/protocol';
import { isPromise } from '@conclave/wire';
import { isInOrder } from '../mvcc/range-read.ts';
import type { Cancellable } from './call-slicer.ts';
import type { ServedMember } from './member.ts';
import { type Share, smallBytes } from './memory-budget.ts';

/** Bytes that a read may sort before the queue has admitted it. */
const sortedBytesMax = 4 * 1024 * 1024;

export interface BudgetedRead<T> {
  readonly call: Cancellable;
  /** Bytes that the call keeps while it waits. */
  readonly requestBytes: number;
  readonly isSorted: boolean;
  /** Reads at most `maxBytes`. Returns undefined if that or the share was too little, unless the share is admitted. */
  attempt(share: Share, maxBytes: number): T | undefined | Promise<T | undefined>;
}

/** Runs a read. If it outgrows the free memory, runs it again from the start when its turn has come. */
export function withinBudget<T>(member: ServedMember, read: BudgetedRead<T>): T | Promise<T> {
  const share = member.budget.share();
  const { maxResponseBytes } = member.limits;
  // A sorter does not report its growth, so its memory is reserved.
  const maxBytes = read.isSorted ? (share.growTo(sortedBytesMax) ? sortedBytesMax : smallBytes) : maxResponseBytes;
  const result = attemptWith(share, read, Math.min(maxBytes, maxResponseBytes));
  return isPromise(result) ? result.then((found) => found ?? inTurn(member, read)) : (result ?? inTurn(member, read));
}

/** Returns whether a range is collected before its first key is known: it is sorted, or filtered by revision. */
export function isSorted(request: RangeRequest): boolean {
  return request.rangeEnd.length > 0 && !isInOrder(request);
}

async function inTurn<T>(member: ServedMember, read: BudgetedRead<T>): Promise<T> {
  const share = await member.budget.wait(read.call, read.requestBytes);
  const result = await attemptWith(share, read, member.limits.maxResponseBytes);
  if (result === undefined) throw new Error('an admitted read had no room');
  return result;
}

function attemptWith<T>(share: Share, read: BudgetedRead<T>, maxBytes: number): T | undefined | Promise<T | undefined> {
  let result: T | undefined | Promise<T | undefined>;
  try {
    result = read.attempt(share, maxBytes);
    return isPromise(result) ? result.finally(() => share.release()) : result;
  } finally {
    if (!isPromise(result)) share.release();
  }
}
