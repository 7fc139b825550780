import {
  type CompactionRequest,
  type CompactionResponse,
  type DeleteRangeRequest,
  type DeleteRangeResponse,
  KV,
  type PutRequest,
  type PutResponse,
  type RangeRequest,
  type TxnRequest,
  type TxnResponse,
} from '@conclave/protocol';
import { isPromise } from '@conclave/wire';
import { checkDeleteRange, checkPut, checkRange, checkTxn } from '../apply/check.ts';
import { isReadOnlyTxn, isSerializableTxn } from '../apply/txn-plan.ts';
import { encodeKvs, encodeRangeResponse, encodeRangeResponseSliced } from '../mvcc/range-response.ts';
import { afterBarrier } from './after-barrier.ts';
import { CallSlicer, type Cancellable } from './call-slicer.ts';
import { headerAt } from './header.ts';
import type { ServedMember } from './member.ts';
import { propose } from './propose.ts';
import { putCost, refuseWithoutSpace, txnCost } from './quota.ts';
import { serveRangeStream } from './range-stream.ts';
import type { Caller, Received, RouteBinder, ServiceRoutes } from './route.ts';

/** `etcdserverpb.KV`. As in etcd, an invalid request is refused as invalid even if its caller may not make it. */
export function kvRoutes(member: ServedMember, bind: RouteBinder): ServiceRoutes<typeof KV> {
  const { range, rangeStream, put, deleteRange, txn, compact } = KV.methods;
  return {
    range: bind.unary(range, (request, caller, call) => serveRange(member, request, caller, call), {
      onDenied: (_error, request) => checkRange(request),
      learnerServes: ({ serializable }) => serializable,
    }),
    rangeStream: bind.streaming(rangeStream, (stream) => serveRangeStream(member, stream)),
    put: bind.proposal(put, (received, caller) => servePut(member, received, caller), { onDenied: (_error, request) => checkPut(request) }),
    deleteRange: bind.proposal(deleteRange, (received, caller) => serveDeleteRange(member, received, caller), {
      onDenied: (_error, request) => checkDeleteRange(request),
    }),
    txn: bind.proposal(txn, (received, caller, call) => serveTxn(member, received, caller, call), {
      onDenied: (_error, request) => checkTxn(request, member.limits.maxTxnOps),
    }),
    compact: bind.proposal(compact, (received, caller) => serveCompact(member, received, caller)),
  };
}

export function serveRange(
  member: ServedMember,
  request: RangeRequest,
  caller: Caller,
  call: Cancellable,
): Uint8Array | Promise<Uint8Array> {
  checkRange(request);
  const read = (): Uint8Array | Promise<Uint8Array> => {
    member.access.checkRead(caller, request.key, request.rangeEnd);
    return readRange(member, request, call);
  };
  return request.serializable ? read() : afterBarrier(member, read);
}

function readRange(member: ServedMember, request: RangeRequest, call: Cancellable): Uint8Array | Promise<Uint8Array> {
  // The revision in the header is that of the moment the read began, even if writes come in between its slices.
  const { revision } = member.mvcc;
  const slicer = new CallSlicer(member.runtime, call);
  const before: Uint8Array[] = [];
  const result = member.mvcc.range(request, slicer, { take: (kvs) => before.push(encodeKvs(kvs)) });
  if (isPromise(result)) return result.then((rest) => encodeRangeResponseSliced(headerAt(member, revision), rest, slicer, before));
  return encodeRangeResponse(headerAt(member, revision), result);
}

function servePut(member: ServedMember, { request, bytes }: Received<PutRequest>, caller: Caller): Promise<PutResponse> {
  checkPut(request);
  const full = refuseWithoutSpace(member, putCost(request));
  return full === undefined ? propose(member, 'put', bytes, caller) : full.then(() => propose(member, 'put', bytes, caller));
}

export function serveDeleteRange(
  member: ServedMember,
  { request, bytes }: Received<DeleteRangeRequest>,
  caller: Caller,
): Promise<DeleteRangeResponse> {
  checkDeleteRange(request);
  return propose(member, 'deleteRange', bytes, caller);
}

/** Keeps a txn that can only read out of the log. */
export function serveTxn(
  member: ServedMember,
  { request, bytes }: Received<TxnRequest>,
  caller: Caller,
  call: Cancellable,
): Promise<TxnResponse> {
  checkTxn(request, member.limits.maxTxnOps);
  if (isReadOnlyTxn(request)) return serveReadTxn(member, request, caller, call);
  const full = refuseWithoutSpace(member, txnCost(request));
  return full === undefined ? propose(member, 'txn', bytes, caller) : full.then(() => propose(member, 'txn', bytes, caller));
}

/**
 * Linearizes the txn unless all its reads are serializable. That is also true of a txn without reads: as in etcd, a member that
 * lags behind may answer a txn that has only conditions.
 */
async function serveReadTxn(member: ServedMember, request: TxnRequest, caller: Caller, call: Cancellable): Promise<TxnResponse> {
  const read = (): Promise<TxnResponse> => {
    member.access.check(caller, KV.methods.txn, request);
    return member.applier.readTxn(request, new CallSlicer(member.runtime, call));
  };
  const response = await (isSerializableTxn(request) ? read() : afterBarrier(member, read));
  response.header = headerAt(member, response.header?.revision ?? 0);
  return response;
}

async function serveCompact(
  member: ServedMember,
  { request, bytes }: Received<CompactionRequest>,
  caller: Caller,
): Promise<CompactionResponse> {
  const response = await propose(member, 'compaction', bytes, caller);
  if (request.physical) await member.compactionDone();
  return response;
}
