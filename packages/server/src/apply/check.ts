import {
  type DeleteRangeRequest,
  hasMoreOperations,
  type PutRequest,
  type RangeRequest,
  RangeRequest_SortOrder,
  RangeRequest_SortTarget,
  type RequestOp,
  TxnRequest,
} from '@conclave/protocol';
import { refusal } from '../refusal.ts';
import { checkConflicts } from './txn-conflicts.ts';

/**
 * Checks of a request that need no state. The services make them before they propose a request, so entries in the log have passed
 * them. Each function throws the `StatusError` that etcd would answer with.
 */

/** @throws StatusError `key-empty`, `invalid-sort-option` */
export function checkRange(request: RangeRequest): void {
  if (request.key.length === 0) throw refusal('key-empty');
  if (!sortOrders.has(request.sortOrder) || !sortTargets.has(request.sortTarget)) throw refusal('invalid-sort-option');
}

/** @throws StatusError `key-empty`, `value-provided`, `lease-provided` */
export function checkPut(request: PutRequest): void {
  if (request.key.length === 0) throw refusal('key-empty');
  if (request.ignoreValue && request.value.length > 0) throw refusal('value-provided');
  if (request.ignoreLease && request.lease !== 0n) throw refusal('lease-provided');
}

/** @throws StatusError `key-empty` */
export function checkDeleteRange(request: DeleteRangeRequest): void {
  if (request.key.length === 0) throw refusal('key-empty');
}

/**
 * @param maxTxnOps - maximum number of operations in a branch, and of conditions. A nested txn may use what its parent has left.
 * @throws StatusError `too-many-operations`, `key-empty`, `key-not-found` (an operation without content), `duplicate-key`, and the
 * errors of the operations
 */
export function checkTxn(request: TxnRequest, maxTxnOps: number): void {
  checkOperations(request, maxTxnOps);
  checkBranch(request.success);
  checkBranch(request.failure);
}

/** Limit of all conditions and operations in a txn and its nested txns, as a multiple of the limit for one branch. */
const totalOpsFactor = 1024;

/**
 * Decodes a txn, unless it has too many operations in all: an empty one takes two bytes of a request, but a hundred of memory.
 *
 * @throws StatusError `too-many-operations`; DecodeError
 */
export function decodeTxn(bytes: Uint8Array, maxTxnOps: number): TxnRequest {
  if (hasMoreOperations(bytes, maxTxnOps * totalOpsFactor)) throw refusal('too-many-operations');
  return TxnRequest.decode(bytes);
}

function checkBranch(operations: readonly RequestOp[]): void {
  // Most branches have a single operation, which cannot conflict.
  if (operations.length > 1 || operations[0]?.requestTxn !== undefined) checkConflicts(operations);
}

const sortOrders: ReadonlySet<number> = new Set(Object.values(RangeRequest_SortOrder));
const sortTargets: ReadonlySet<number> = new Set(Object.values(RangeRequest_SortTarget));

function checkOperations(request: TxnRequest, maxTxnOps: number): void {
  const operations = Math.max(request.compare.length, request.success.length, request.failure.length);
  if (operations > maxTxnOps) throw refusal('too-many-operations');
  for (const { key } of request.compare) if (key.length === 0) throw refusal('key-empty');
  for (const operation of request.success) checkOperation(operation, maxTxnOps - operations);
  for (const operation of request.failure) checkOperation(operation, maxTxnOps - operations);
}

function checkOperation(operation: RequestOp, maxTxnOps: number): void {
  if (operation.requestRange !== undefined) checkRange(operation.requestRange);
  else if (operation.requestPut !== undefined) checkPut(operation.requestPut);
  else if (operation.requestDeleteRange !== undefined) checkDeleteRange(operation.requestDeleteRange);
  else if (operation.requestTxn !== undefined) checkOperations(operation.requestTxn, maxTxnOps);
  else throw refusal('key-not-found');
}
