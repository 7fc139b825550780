import type {
  KeyValue,
  LeaseLeasesResponse,
  LeaseTimeToLiveResponse,
  RangeRequest,
  RangeResponse,
  RequestOp,
  ResponseOp,
  TxnRequest,
  TxnResponse,
} from '@conclave/protocol';
import { RangeRequest_SortOrder, RangeRequest_SortTarget } from '@conclave/protocol';
import { text } from '../conformance/context.ts';

/*
 * Converts responses to text, which must be equal for both servers. Each function removes one allowed difference: behaviour that
 * etcd leaves undefined, or a known difference between etcd 3.5 and 3.7, which we implement.
 */

/** Converts any message to text. Keeps only the revision of headers, because ids and terms differ between servers. */
export function shown(value: unknown): string {
  return JSON.stringify(value, (name, part: unknown) => {
    if (part instanceof Uint8Array) return text(part);
    if (name === 'header' && isHeader(part)) return { revision: part.revision };
    if (typeof part === 'bigint') return `${part}`;
    return part;
  });
}

/** Applies the rules for a Range response, alone or in a transaction. */
export function rangeByRule(request: RangeRequest, response: RangeResponse): unknown {
  const kvs = response.kvs.map((kv) => keysOnlyWithoutLease(request, kv));
  return { ...response, kvs: tiesUnordered(request, { ...response, kvs }) };
}

/** Applies the rules for the Range responses in a transaction, including nested ones. */
export function txnByRule(request: TxnRequest, response: TxnResponse): unknown {
  const taken = response.succeeded ? request.success : request.failure;
  return { ...response, responses: response.responses.map((one, at) => opByRule(taken[at], one)) };
}

/** Sorts the leases, which servers list in any order. */
export function leasesUnordered(response: LeaseLeasesResponse): unknown {
  return { ...response, leases: response.leases.map(({ id }) => `${id}`).sort() };
}

/**
 * Sorts the keys of a lease, which servers list in any order, and hides the remaining time, which depends on the time of the
 * grant.
 */
export function remainingTimeAndKeysUnordered(response: LeaseTimeToLiveResponse): unknown {
  const { ttl, grantedTtl } = response;
  const isAboutGranted = ttl <= grantedTtl && ttl > grantedTtl - 1_000;
  return { ...response, ttl: isAboutGranted ? 'some time left' : ttl, keys: response.keys.map(text).sort() };
}

const branchErrors: ReadonlySet<string> = new Set([
  'etcdserver: requested lease not found',
  'etcdserver: key not found',
  'etcdserver: mvcc: required revision is a future revision',
  'etcdserver: mvcc: required revision has been compacted',
]);

/**
 * Hides which error was returned if several operations of a branch fail. etcd 3.5, 3.6 and 3.7 check them in different orders.
 */
export function anyErrorOfBranch(request: TxnRequest, status: string, message: string): string {
  return branchErrors.has(message) && failureCauses(request) > 1 ? 'an error of the branch taken' : status;
}

function failureCauses(request: TxnRequest): number {
  return [...request.success, ...request.failure].reduce((sum, one) => sum + failureCausesOf(one), 0);
}

function failureCausesOf({ requestRange, requestPut, requestTxn }: RequestOp): number {
  if (requestRange !== undefined) return requestRange.revision === 0 ? 0 : 1;
  if (requestPut !== undefined) return (requestPut.lease === 0n ? 0 : 1) + (requestPut.ignoreLease || requestPut.ignoreValue ? 1 : 0);
  return requestTxn === undefined ? 0 : failureCauses(requestTxn);
}

/**
 * Removes the lease from reads with `keysOnly`. etcd 3.7 omits it unless the read is sorted by value; earlier versions return it.
 */
function keysOnlyWithoutLease({ keysOnly, sortTarget }: RangeRequest, kv: KeyValue): KeyValue {
  return keysOnly && sortTarget !== RangeRequest_SortTarget.VALUE ? { ...kv, lease: 0n } : kv;
}

/**
 * Groups keys with equal sort values, because servers return them in any order. If a limit cuts the last group, keeps only its
 * size.
 */
function tiesUnordered(request: RangeRequest, { kvs, more }: RangeResponse): unknown {
  const { sortTarget, sortOrder } = request;
  if (sortTarget === RangeRequest_SortTarget.KEY) return kvs;
  const groups = new Map<string, string[]>();
  for (const kv of kvs) {
    const sortedBy = sortValue(request, kv);
    groups.set(sortedBy, [...(groups.get(sortedBy) ?? []), shown(kv)]);
  }
  const sets = [...groups].map(([sortedBy, members]) => ({ sortedBy, members: members.sort() as unknown }));
  const last = sets.at(-1);
  if (more && last !== undefined) last.members = groups.get(last.sortedBy)?.length;
  return { sortOrder: sortOrder === RangeRequest_SortOrder.DESCEND ? 'descending' : 'ascending', sets };
}

function sortValue({ sortTarget }: RangeRequest, kv: KeyValue): string {
  if (sortTarget === RangeRequest_SortTarget.VERSION) return `version ${kv.version}`;
  if (sortTarget === RangeRequest_SortTarget.CREATE) return `created ${kv.createRevision}`;
  if (sortTarget === RangeRequest_SortTarget.MOD) return `modified ${kv.modRevision}`;
  return `value ${text(kv.value)}`;
}

function opByRule(request: RequestOp | undefined, response: ResponseOp): unknown {
  if (request?.requestRange && response.responseRange) return { responseRange: rangeByRule(request.requestRange, response.responseRange) };
  if (request?.requestTxn && response.responseTxn) return { responseTxn: txnByRule(request.requestTxn, response.responseTxn) };
  return response;
}

function isHeader(value: unknown): value is { readonly revision: number } {
  return typeof value === 'object' && value !== null && 'revision' in value && 'clusterId' in value;
}
