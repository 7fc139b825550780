import {
  type CompactionRequest,
  type CompactionResponse,
  type DeleteRangeRequest,
  KV,
  type PutRequest,
  type PutResponse,
  type RangeRequest,
  type RequestOp,
  type TxnRequest,
} from '@conclave/protocol';
import { type CallContext, type Encoded, isPromise, joining, type StatusError } from '@conclave/wire';
import { checkDeleteRange, checkPut, checkRange, checkTxn, decodeTxn } from '../apply/check.ts';
import { isReadOnlyTxn, isSerializableTxn } from '../apply/txn-plan.ts';
import { EncodedResponse } from '../mvcc/encoded-response.ts';
import type { RangeResult } from '../mvcc/range-read.ts';
import { encodeRangeResponse } from '../mvcc/range-response.ts';
import { inSlices } from '../mvcc/slicer.ts';
import { overLimit } from '../refusal.ts';
import type { Admission } from './admission.ts';
import { afterBarrier } from './after-barrier.ts';
import { CallSlicer, type Cancellable } from './call-slicer.ts';
import { headerAt } from './header.ts';
import type { KeepAlives } from './keep-alive.ts';
import type { ServedMember } from './member.ts';
import { type Share, smallBytes } from './memory-budget.ts';
import { batchField } from './probes.ts';
import { propose } from './propose.ts';
import { putCost, refuseWithoutSpace, txnCost } from './quota.ts';
import { serveRangeStream } from './range-stream.ts';
import type { Caller, Received, RouteBinder, ServiceRoutes } from './route.ts';
import { isSorted, withinBudget } from './within-budget.ts';

/** Size above which a denied txn is not validated, so that a caller without rights cannot block the member with it. */
const maxDeniedTxnBytes = 16 * 1024;
/** Bytes of a response that may be copied without a pause. */
const unslicedBytesMax = 1024 * 1024;

/** `etcdserverpb.KV`. As in etcd, an invalid request is refused as invalid even if its caller may not make it. */
export function kvRoutes(
  member: ServedMember,
  bind: RouteBinder,
  { admission, keepAlives }: { admission: Admission; keepAlives: KeepAlives },
): ServiceRoutes<typeof KV> {
  const { range, rangeStream, put, deleteRange, txn, compact } = KV.methods;
  const txnInput = { ...txn.input, decode: (bytes: Uint8Array) => decodeTxn(bytes, member.limits.maxTxnOps) };
  const serveInTurn = (request: RangeRequest, caller: Caller, call: CallContext): Encoded | Promise<Encoded> => {
    if (request.rangeEnd.length > 0) return admission.list(call, () => serveRange(member, request, caller, call));
    const batch = request.keysOnly && call.metadata(batchField) !== undefined ? keepAlives.nextBatch() : undefined;
    if (batch === undefined) return serveRange(member, request, caller, call);
    call.setTrailer(batchField, 'true');
    return batch.then(() => serveRange(member, request, caller, call));
  };
  return {
    range: bind.unary(range, serveInTurn, {
      onDenied: (_error, request) => checkRange(request),
      learnerServes: ({ serializable }) => serializable,
    }),
    rangeStream: bind.streaming(rangeStream, (stream) => serveRangeStream(member, stream)),
    put: bind.proposal(put, (received, caller) => servePut(member, received, caller), {
      onDenied: (_error, { request }) => checkPut(request),
    }),
    deleteRange: bind.proposal(deleteRange, (received, caller, call) => serveDeleteRange(member, received, caller, call), {
      onDenied: (_error, { request }) => checkDeleteRange(request),
    }),
    txn: bind.proposal({ ...txn, input: txnInput }, (received, caller, call) => serveTxn(member, received, caller, call), {
      onDenied: (_error, { request, bytes }) => {
        if (bytes.length <= maxDeniedTxnBytes) checkTxn(request, member.limits.maxTxnOps);
      },
    }),
    compact: bind.proposal(compact, (received, caller) => serveCompact(member, received, caller)),
  };
}

export function serveRange(member: ServedMember, request: RangeRequest, caller: Caller, call: Cancellable): Encoded | Promise<Encoded> {
  checkRange(request);
  const read = (): Encoded | Promise<Encoded> =>
    withinBudget(member, {
      call,
      requestBytes: request.key.length + request.rangeEnd.length,
      isSorted: isSorted(request),
      attempt: (share, maxBytes) => {
        member.access.checkRead(caller, request.key, request.rangeEnd);
        return readRange(member, request, { call, share, maxBytes });
      },
    });
  return request.serializable ? read() : afterBarrier(member, read);
}

interface Attempt {
  readonly call: Cancellable;
  readonly share: Share;
  readonly maxBytes: number;
}

/** The response of a read, or undefined if it has to wait for memory. */
type Attempted = Encoded | undefined | Promise<Encoded | undefined>;

function readRange(member: ServedMember, request: RangeRequest, attempt: Attempt): Attempted {
  // The revision in the header is that of the moment the read began, even if writes come in between its slices.
  const { revision } = member.mvcc;
  const slicer = new CallSlicer(member.runtime, attempt.call);
  const sink = new EncodedResponse(attempt.maxBytes, attempt.share);
  const result = member.mvcc.range(request, slicer, { sink });
  if (!isPromise(result) && sink.isEmpty) {
    const bytes = encodeRangeResponse(headerAt(member, revision), result);
    return attempt.share.growTo(bytes.length) ? bytes : undefined;
  }
  sink.header = headerAt(member, revision);
  const finish = (rest: RangeResult): Attempted => {
    sink.endRange(rest);
    return bytesOfRead(member, sink, attempt);
  };
  return isPromise(result) ? result.then(finish) : finish(result);
}

/** @throws StatusError `response-too-large` */
function bytesOfRead(member: ServedMember, response: EncodedResponse, { call, share }: Attempt): Attempted {
  if (!response.isDropped) return finished(member, response, call);
  if (share.isAdmitted || response.size > member.limits.maxResponseBytes) throw tooLarge(member, response);
  return undefined;
}

/** @throws StatusError `response-too-large`, which says whether the request has written; `too-many-requests` if it has not */
function bytesOfWrite(member: ServedMember, response: EncodedResponse, call: Cancellable): Encoded | Promise<Encoded> {
  if (response.isDropped) throw tooLarge(member, response);
  if (response.size <= smallBytes) return response.finish();
  const { budget } = member;
  const share = budget.shareOfWrite(response.size);
  if (share !== undefined) return Promise.try(finished, member, response, call).finally(() => share.release());
  if (!response.hasWritten) throw budget.statusAt('unserved');
  const limit = `${budget.limitBytes} bytes for all requests and responses`;
  throw lostResponse(`the limit is ${limit}: ask for fewer keys at a time, or raise --max-in-flight-bytes`, response);
}

/** Joins a response in slices if the transport would copy much of it at once, which would delay heartbeats. */
function finished({ runtime }: ServedMember, response: EncodedResponse, call: Cancellable): Encoded | Promise<Encoded> {
  const message = response.finish();
  const copiedBytes = call.sendsParts === true ? message.smallBytes : message.length;
  if (copiedBytes <= unslicedBytesMax) return message;
  return inSlices(joining(message), new CallSlicer(runtime, call));
}

function tooLarge({ limits }: ServedMember, response: EncodedResponse): StatusError {
  const remedy = `the limit is ${limits.maxResponseBytes} bytes: ask for fewer keys at a time, or raise --max-response-bytes`;
  return response.hasWritten ? lostResponse(remedy, response) : overLimit('response-too-large', remedy);
}

function lostResponse(remedy: string, { header }: EncodedResponse): StatusError {
  return overLimit('response-too-large', `${remedy}. The request was applied, at revision ${header?.revision}`, 'applied');
}

function servePut(member: ServedMember, { request, bytes }: Received<PutRequest>, caller: Caller): Promise<PutResponse> {
  checkPut(request);
  const full = refuseWithoutSpace(member, putCost(request));
  return full === undefined ? propose(member, 'put', bytes, caller) : full.then(() => propose(member, 'put', bytes, caller));
}

function serveDeleteRange(
  member: ServedMember,
  { request, bytes }: Received<DeleteRangeRequest>,
  caller: Caller,
  call: Cancellable,
): Promise<Encoded> {
  checkDeleteRange(request);
  return propose(member, 'deleteRange', bytes, caller).then((response) => bytesOfWrite(member, response, call));
}

/** Keeps a txn that can only read out of the log. */
export function serveTxn(
  member: ServedMember,
  { request, bytes }: Received<TxnRequest>,
  caller: Caller,
  call: Cancellable,
): Promise<Encoded> {
  checkTxn(request, member.limits.maxTxnOps);
  if (isReadOnlyTxn(request)) return serveReadTxn(member, { request, bytes }, caller, call);
  const full = refuseWithoutSpace(member, txnCost(request));
  const applied = full === undefined ? propose(member, 'txn', bytes, caller) : full.then(() => propose(member, 'txn', bytes, caller));
  return applied.then((response) => bytesOfWrite(member, response, call));
}

/**
 * Linearizes the txn unless all its reads are serializable. That is also true of a txn without reads: as in etcd, a member that
 * lags behind may answer a txn that has only conditions.
 */
async function serveReadTxn(
  member: ServedMember,
  { request, bytes }: Received<TxnRequest>,
  caller: Caller,
  call: Cancellable,
): Promise<Encoded> {
  const sorts = ({ requestRange }: RequestOp): boolean => requestRange !== undefined && isSorted(requestRange);
  const read = (): Encoded | Promise<Encoded> =>
    withinBudget<Encoded>(member, {
      call,
      requestBytes: bytes.length,
      isSorted: request.success.some(sorts) || request.failure.some(sorts),
      attempt: async (share, maxBytes) => {
        member.access.check(caller, KV.methods.txn, request);
        const response = await member.applier.readTxn(request, new CallSlicer(member.runtime, call), new EncodedResponse(maxBytes, share));
        response.header = headerAt(member, response.header?.revision ?? 0);
        return bytesOfRead(member, response, { call, share, maxBytes });
      },
    });
  return isSerializableTxn(request) ? read() : afterBarrier(member, read);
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
