import type { Compare, RequestOp, TxnRequest } from '@conclave/protocol';
import type { Steps } from '../mvcc/steps.ts';

/** The chosen branch of a txn, with the plans of the txns nested in it. */
export interface TxnPlan {
  readonly succeeded: boolean;
  /** Operations of the chosen branch, in order. */
  readonly operations: readonly PlannedOperation[];
}

interface PlannedOperation {
  readonly request: RequestOp;
  /** Set when the operation is a txn. */
  readonly txn: TxnPlan | undefined;
}

/**
 * Chooses the branches of a txn and its nested txns before anything is written: all conditions refer to the state before the txn.
 * Stops at the first condition that does not hold.
 */
export function* planTxn(request: TxnRequest, holds: (compare: Compare) => boolean | Steps<boolean>): Steps<TxnPlan> {
  let succeeded = true;
  for (const compare of request.compare) {
    const verdict = holds(compare);
    succeeded = typeof verdict === 'boolean' ? verdict : yield* verdict;
    if (!succeeded) break;
  }
  const operations: PlannedOperation[] = [];
  for (const operation of succeeded ? request.success : request.failure) {
    operations.push({ request: operation, txn: operation.requestTxn && (yield* planTxn(operation.requestTxn, holds)) });
  }
  return { succeeded, operations };
}

/** Returns the reads and writes of a plan in the order in which they run. */
export function stepsOf(plan: TxnPlan, steps: RequestOp[] = []): readonly RequestOp[] {
  for (const { request, txn } of plan.operations) {
    if (txn === undefined) steps.push(request);
    else stepsOf(txn, steps);
  }
  return steps;
}

/** Returns whether both branches have only reads. Such a txn need not enter the log. */
export function isReadOnlyTxn(request: TxnRequest): boolean {
  const isRead = ({ requestRange }: RequestOp): boolean => requestRange !== undefined;
  return request.success.every(isRead) && request.failure.every(isRead);
}

/** Returns whether all reads of the txn are serializable, which is also true of a txn without reads. */
export function isSerializableTxn(request: TxnRequest): boolean {
  return [...request.success, ...request.failure].every(({ requestRange }) => requestRange?.serializable);
}

/** Returns whether either branch puts a key, directly or in a nested txn. */
export function hasPut(request: TxnRequest): boolean {
  const puts = ({ requestPut, requestTxn }: RequestOp): boolean =>
    requestPut !== undefined || (requestTxn !== undefined && hasPut(requestTxn));
  return request.success.some(puts) || request.failure.some(puts);
}
