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
  if (operations.length > 1 || operations[0]?.requestTxn !== undefined) new BranchWrites().addBranch(operations);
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

/**
 * Checks the writes of a branch for conflicts: a key may be put only once, and not if the branch deletes it.
 *
 * Follows the rule of etcd exactly, because clients depend on it. Nested txns are compared in order, so a put may precede the
 * deletion in a sibling but not follow it. A deletion up to the end of the keyspace (range end "\0") conflicts with nothing.
 */
class BranchWrites {
  readonly #puts = new Set<string>();
  readonly #deletes: Span[] = [];
  /** Number of deletions when they were last sorted. */
  #sorted = 0;

  addBranch(operations: readonly RequestOp[]): void {
    for (const { requestDeleteRange } of operations) if (requestDeleteRange !== undefined) this.#deletes.push(spanOf(requestDeleteRange));
    for (const { requestTxn } of operations) if (requestTxn !== undefined) this.#addTxn(requestTxn);
    for (const { requestPut } of operations) if (requestPut !== undefined) this.#put(textOf(requestPut.key));
  }

  /** Adds both branches of a nested txn. Only one of them runs, so both may put the same key. */
  #addTxn(request: TxnRequest): void {
    const success = new BranchWrites();
    success.addBranch(request.success);
    const other = new BranchWrites();
    other.addBranch(request.failure);
    for (const key of success.#puts) this.#put(key);
    for (const key of other.#puts) if (!success.#puts.has(key)) this.#put(key);
    for (const span of [...success.#deletes, ...other.#deletes]) this.#deletes.push(span);
  }

  #put(key: string): void {
    if (this.#puts.has(key) || this.#isDeleted(key)) throw refusal('duplicate-key');
    this.#puts.add(key);
  }

  /** Searches by bisection, because nested txns can have tens of thousands of puts and of deletions. */
  #isDeleted(key: string): boolean {
    const spans = this.#deletes;
    if (this.#sorted < spans.length) this.#sort();
    let [low, high] = [0, spans.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (spans[middle]!.start <= key) low = middle + 1;
      else high = middle;
    }
    return low > 0 && key < spans[low - 1]!.end;
  }

  /** Sorts the deletions by their start, and drops those that end within an earlier one. The ends then ascend too. */
  #sort(): void {
    const spans = this.#deletes;
    for (const span of spans.splice(0).sort((a, b) => (a.start < b.start ? -1 : Number(a.start > b.start)))) {
      if (span.end > (spans.at(-1)?.end ?? '')) spans.push(span);
    }
    this.#sorted = spans.length;
  }
}

/** Keys from `start` up to but without `end`. They are texts with one character per byte, which sort like the bytes. */
interface Span {
  readonly start: string;
  readonly end: string;
}

function spanOf({ key, rangeEnd }: DeleteRangeRequest): Span {
  const start = textOf(key);
  return { start, end: rangeEnd.length === 0 ? `${start}\0` : textOf(rangeEnd) };
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1');
}
