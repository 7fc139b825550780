import { crc32 } from 'node:zlib';
import {
  type Compare,
  Compare_CompareResult,
  Compare_CompareTarget,
  type Event,
  findWireError,
  type Init,
  type KeyValue,
  prefixEnd,
  RangeRequest,
  RangeRequest_SortOrder,
  RangeRequest_SortTarget,
  RangeResponse,
  type RequestOp,
  StatusCode,
  TxnRequest,
  TxnResponse,
  WatchCreateRequest,
  WatchCreateRequest_FilterType,
  WatchResponse,
} from '@conclave/protocol';
import { type CallContext, joined, StatusError } from '@conclave/wire';
import { BadDiskError, badDisk, outcomeTrailer, refusal } from '../refusal.ts';
import { afterBarrier } from './after-barrier.ts';
import { serveRange, serveTxn } from './kv.ts';
import { serveGrant } from './lease.ts';
import type { ServedMember } from './member.ts';
import type { Caller, RouteOptions } from './route.ts';

/** A key in the queue of a lock or an election. */
export interface Contender {
  readonly key: Uint8Array;
  /** Revision that created the key, which is its place in the queue. */
  readonly rev: number;
  readonly lease: bigint;
}

interface Joined {
  readonly contender: Contender;
  /** The key as it was found, if the lease was in the queue before. */
  readonly existing: KeyValue | undefined;
  readonly isFirst: boolean;
  readonly header: TxnResponse['header'];
}

type Call = Pick<CallContext, 'isCancelled' | 'onCancel'>;

/** TTL of the lease for a caller that brings none, as in etcd. The server does not renew it. */
const defaultTtlSeconds = 60;
/** Time in which the removal of a key of unknown revision must enter raft. Later it could hit the key of the caller's next attempt. */
const withdrawalMs = 100;
/** Time for the other members to apply a removal that this member cannot confirm, because its disk hangs. */
const unconfirmedMs = 400;
/** Number of contenders that a member remembers. A call that repeats an older one costs a write. */
const settledMax = 1_024;

/**
 * The queue of a lock or an election, as one call uses it with its caller's permissions. Each contender has the key
 * `<name>/<lease in hex>`, and the oldest key under `<name>/` holds. `etcdctl` and `@conclave/recipes` follow the same rule. All
 * state is in the keys, so contenders may use different members, and a change of the leader does not affect them.
 */
export class Contention {
  /** Range of all contenders. */
  readonly keys: { readonly key: Uint8Array; readonly rangeEnd: Uint8Array };
  readonly #member: ServedMember;
  readonly #caller: Caller;
  readonly #call: Call;
  /** Revision of the write that lets this call delete its key, until any other write follows; 0 without one. */
  #ownedAt = 0;
  #onInterrupt: ((error: Error) => void) | undefined;
  readonly #interrupt = (error: Error): void => this.#onInterrupt?.(error);

  constructor(member: ServedMember, name: Uint8Array, { caller, call }: { readonly caller: Caller; readonly call: Call }) {
    const prefix = withSuffix(name, '/');
    this.keys = { key: prefix, rangeEnd: prefixEnd(prefix) };
    this.#member = member;
    this.#caller = caller;
    this.#call = call;
    call.onCancel(() => this.#interrupt(refusal('request-canceled')));
  }

  /** Adds the key of a lease to the queue. A key that exists keeps its place and its value. */
  async join(askedLease: bigint, value: Uint8Array): Promise<Joined> {
    const lease = await this.#orNewLease(askedLease);
    const key = withSuffix(this.keys.key, lease.toString(16));
    const first = { requestRange: { ...this.#firstByAge(RangeRequest_SortOrder.ASCEND), keysOnly: true } };
    // An earlier call that has failed may be about to delete its key. Writing the key again prevents that. No call deletes a key
    // of version 2, or one with which a call has had its turn.
    const isOtherThan = { key, result: Compare_CompareResult.NOT_EQUAL };
    const isDeletable = [
      { ...isOtherThan, target: Compare_CompareTarget.VERSION, version: 2 },
      { ...isOtherThan, target: Compare_CompareTarget.CREATE, createRevision: this.#member.settledContenders.get(crc32(key)) ?? 0 },
    ];
    const claim = { compare: isDeletable, success: [claimOf(key)] };
    const { header, responses } = await this.#create(key, {
      compare: [createdAt(key, 0)],
      success: [{ requestPut: { key, value, lease } }, first],
      failure: [{ requestRange: { key } }, first, { requestTxn: claim }],
    });
    const [existing, holder] = responses.map(({ responseRange }) => responseRange?.kvs[0]);
    const contender = { key, lease, rev: existing?.createRevision ?? header?.revision ?? 0 };
    // A caller that is gone would never release what it did not know it held.
    if (existing === undefined && this.#call.isCancelled) {
      await this.#undo(key, withdrawalOf(key, Compare_CompareResult.EQUAL, contender.rev), Number.POSITIVE_INFINITY);
      throw refusal('request-canceled');
    }
    const isFirst = holder?.createRevision === contender.rev;
    if (existing === undefined) this.#ownedAt = contender.rev;
    if (isFirst) this.#settle(contender);
    else if (existing !== undefined && holder !== undefined) {
      // A retry that waits must be able to leave the queue. It takes the key over, unless a later retry has come or may have its turn.
      const seenAt = responses[2]?.responseTxn?.succeeded ? (header?.revision ?? 0) : existing.modRevision;
      const compare = [writtenAt(key, seenAt), createdAt(holder.key, holder.createRevision)];
      const taken = await this.#txn({ compare, success: [claimOf(key)] });
      if (taken.succeeded) this.#ownedAt = taken.header?.revision ?? 0;
    }
    return { contender, existing, isFirst, header };
  }

  /**
   * Waits for the turn of a contender, and tells whether its key still has its place. If the wait fails or the caller is gone by its
   * end, removes the key, unless a retry has claimed it.
   */
  async waitForTurn(contender: Contender): Promise<{ readonly header: RangeResponse['header']; readonly isQueued: boolean }> {
    const { key, rev } = contender;
    try {
      await this.#outlastOlder(contender);
      const { header, kvs } = await this.read({ key });
      // A key that was deleted and written again has a later place in the queue.
      let isQueued = kvs[0]?.createRevision === rev;
      // Another call with this lease could still fail, and delete the key.
      if (isQueued && kvs[0]?.modRevision !== this.#ownedAt && !this.#call.isCancelled)
        isQueued = (await this.#txn(whileQueued(contender, claimOf(key)))).succeeded;
      if (this.#call.isCancelled) throw refusal('request-canceled');
      if (isQueued) this.#settle(contender);
      return { header, isQueued };
    } catch (error) {
      await this.#undo(
        key,
        { compare: [writtenAt(key, this.#ownedAt)], success: [{ requestDeleteRange: { key } }] },
        Number.POSITIVE_INFINITY,
      );
      throw error;
    }
  }

  #settle({ key, rev }: Contender): void {
    const { settledContenders: settled } = this.#member;
    if (settled.size >= settledMax) settled.delete(settled.keys().next().value as number);
    settled.set(crc32(key), rev);
  }

  /** Resolves once no older contender is left. Watches only the next older one, so that a release wakes a single call. */
  async #outlastOlder({ rev }: Contender): Promise<void> {
    for (;;) {
      const { header, kvs } = await this.read({
        ...this.#firstByAge(RangeRequest_SortOrder.DESCEND),
        maxCreateRevision: rev - 1,
        keysOnly: true,
      });
      if (kvs[0] === undefined) return;
      await this.eventsAfter(header?.revision ?? 0, { key: kvs[0].key, filters: [WatchCreateRequest_FilterType.NOPUT] });
    }
  }

  /** Deletes the key of a contender, unless it has lost its place. */
  leave(contender: Contender): Promise<TxnResponse> {
    return this.#txn(whileQueued(contender, { requestDeleteRange: { key: contender.key } }));
  }

  /** Changes the value of a contender, unless it has lost its place. */
  async update(contender: Contender, value: Uint8Array): Promise<TxnResponse> {
    const lease = await this.#orNewLease(contender.lease);
    const response = await this.#txn(
      whileQueued(contender, { requestPut: { key: contender.key, value, lease, prevKv: this.#ownedAt > 0 } }),
    );
    if (response.responses[0]?.responsePut?.prevKv?.modRevision === this.#ownedAt) this.#ownedAt = response.header?.revision ?? 0;
    return response;
  }

  /** Reads the oldest contender. */
  holder(): Promise<RangeResponse> {
    return this.read(this.#firstByAge(RangeRequest_SortOrder.ASCEND));
  }

  /** Makes a linearizable read. */
  async read(request: Init<RangeRequest>): Promise<RangeResponse> {
    return RangeResponse.decode(joined(await serveRange(this.#member, RangeRequest.create(request), this.#caller, this.#call)));
  }

  /** Waits for the next events of the keys. Resolves with none if history is compacted: the keys must then be read again. */
  async eventsAfter(revision: number, keys: Init<WatchCreateRequest>): Promise<readonly Event[]> {
    if (this.#call.isCancelled) throw refusal('request-canceled');
    const delivered = Promise.withResolvers<Uint8Array>();
    this.#onInterrupt = delivered.reject;
    const watches = this.#member.watches.open((response) => {
      delivered.resolve(response);
      return false;
    });
    this.#member.waitingCalls.add(this.#interrupt);
    try {
      watches.create(WatchCreateRequest.create({ ...keys, startRevision: revision + 1 }));
      const { events } = WatchResponse.decode(await delivered.promise);
      this.#member.access.checkRead(this.#caller, this.keys.key, this.keys.rangeEnd);
      return events;
    } finally {
      this.#member.waitingCalls.delete(this.#interrupt);
      watches.close();
    }
  }

  /** Runs the transaction that may create the key. If the call ends before its result is known, takes back what it may have written. */
  async #create(key: Uint8Array, request: Init<TxnRequest>): Promise<TxnResponse> {
    const { runtime, mvcc, replica } = this.#member;
    // A key up to this revision is from an earlier call, which may hold the lock.
    const createRevision = await afterBarrier(this.#member, () => mvcc.revision);
    if (this.#call.isCancelled) throw refusal('request-canceled');
    let isWithdrawn = false;
    const withdraw = async (): Promise<void> => {
      // Deletes the key only if this transaction is committed. Otherwise the key may be that of the caller's next attempt.
      isWithdrawn = replica.isAboutToApply(TxnRequest.encode(request));
      const withdrawal = withdrawalOf(key, Compare_CompareResult.GREATER, createRevision);
      if (isWithdrawn) await this.#undo(key, withdrawal, runtime.monotonic() + withdrawalMs);
    };
    this.#onInterrupt = () => void withdraw();
    try {
      return await this.#txn(request).finally(() => {
        this.#onInterrupt = undefined;
      });
    } catch (error) {
      if (!mayBeApplied(error)) throw error;
      if (!this.#call.isCancelled) await withdraw();
      if (!isWithdrawn) this.#warnOf(key, error);
      throw error;
    }
  }

  /** Removes the key of a call that fails. Waits for that, so that the caller's next attempt does not find the key and then lose it. */
  #undo(key: Uint8Array, request: Init<TxnRequest>, deadline: number): Promise<void> {
    const { runtime, replica } = this.#member;
    const { user, authRevision } = this.#caller;
    const caller = { deadline, user, authRevision, isUndo: true };
    return new Promise((resolve) => {
      if (replica.isHung) runtime.timer(unconfirmedMs, resolve, { background: true });
      void this.#txn(request, caller)
        .catch((cause: unknown) => this.#warnOf(key, cause))
        .then(() => resolve());
    });
  }

  #warnOf(key: Uint8Array, cause: unknown): void {
    const fields = { lease: Buffer.from(key.subarray(this.keys.key.length)).toString(), error: String(cause) };
    this.#member.runtime.log.warn(fields, 'the key of an abandoned lock or campaign may stay until its lease ends');
  }

  #firstByAge(sortOrder: RangeRequest['sortOrder']): Init<RangeRequest> {
    return { ...this.keys, sortTarget: RangeRequest_SortTarget.CREATE, sortOrder, limit: 1 };
  }

  async #orNewLease(lease: bigint): Promise<bigint> {
    return lease === 0n ? (await serveGrant(this.#member, { id: 0n, ttl: defaultTtlSeconds }, this.#caller)).id : lease;
  }

  async #txn(request: Init<TxnRequest>, caller = this.#caller): Promise<TxnResponse> {
    const bytes = TxnRequest.encode(request);
    return TxnResponse.decode(joined(await serveTxn(this.#member, { request: TxnRequest.decode(bytes), bytes }, caller, this.#call)));
  }
}

/**
 * Throws an error with the status UNKNOWN, which all errors of etcd's Lock and Election services have. Drops the outcome: it is
 * that of one step, and earlier steps may have written.
 */
export function throwAsUnknown(error: unknown): never {
  if (!(error instanceof StatusError)) throw error;
  // A stopping etcd closes the connection, which its callers see as UNAVAILABLE.
  if (findWireError(error.code, error.message)?.key === 'server-stopped') throw refusal('server-stopped');
  throw error instanceof BadDiskError ? badDisk('unknown') : new StatusError(StatusCode.UNKNOWN, error.message);
}

/** Options for the unary routes of both services. */
export const deniedAsUnknown: Pick<RouteOptions<unknown>, 'onDenied'> = { onDenied: throwAsUnknown };

function mayBeApplied(error: unknown): boolean {
  if (!(error instanceof StatusError)) return true;
  return (error.trailers[outcomeTrailer] ?? findWireError(error.code, error.message)?.outcome) !== 'not-applied';
}

function writtenAt(key: Uint8Array, modRevision: number): Init<Compare> {
  return { key, target: Compare_CompareTarget.MOD, modRevision };
}

function createdAt(key: Uint8Array, createRevision: number): Init<Compare> {
  return { key, target: Compare_CompareTarget.CREATE, createRevision };
}

function claimOf(key: Uint8Array): Init<RequestOp> {
  return { requestPut: { key, ignoreValue: true, ignoreLease: true } };
}

/** Deletes a key of a matching age, unless another call has claimed it. */
function withdrawalOf(key: Uint8Array, result: Compare['result'], createRevision: number): Init<TxnRequest> {
  const age = { key, target: Compare_CompareTarget.CREATE, result, createRevision };
  return { compare: [age, { key, target: Compare_CompareTarget.VERSION, version: 1 }], success: [{ requestDeleteRange: { key } }] };
}

function whileQueued({ key, rev }: Contender, operation: Init<RequestOp>): Init<TxnRequest> {
  return { compare: [createdAt(key, rev)], success: [operation] };
}

function withSuffix(bytes: Uint8Array, suffix: string): Uint8Array {
  return new Uint8Array(Buffer.concat([bytes, Buffer.from(suffix)]));
}
