import {
  AlarmRequest,
  AlarmResponse,
  AlarmType,
  ClusterVersion,
  CompactionRequest,
  CompactionResponse,
  type Compare,
  DeleteRangeRequest,
  DeleteRangeResponse,
  DowngradeResponse,
  KeyRange,
  KeyValue,
  LeaseGrantRequest,
  type LeaseGrantResponse,
  LeaseRevokeRequest,
  type LeaseRevokeResponse,
  MemberLimits,
  MemberPublication,
  PutRequest,
  PutResponse,
  RangeRequest,
  type RequestOp,
  ResponseHeader,
  TxnRequest,
  TxnResponse,
} from '@conclave/protocol';
import type { ConfChange, ConfState } from '@conclave/raft';
import { StatusError } from '@conclave/wire';
import { applyAuthChange } from '../auth/auth-changes.ts';
import { AuthTable } from '../auth/auth-table.ts';
import { Permissions } from '../auth/permissions.ts';
import type { LeaseTable } from '../lease/lease-table.ts';
import type { ClusterMember, MemberTable } from '../membership/member-table.ts';
import { EncodedResponse } from '../mvcc/encoded-response.ts';
import type { Head } from '../mvcc/head-row.ts';
import { leaseOf, valueIn } from '../mvcc/key-value.ts';
import type { Mvcc } from '../mvcc/mvcc.ts';
import { batchBytes } from '../mvcc/range-read.ts';
import type { Slicer } from '../mvcc/slicer.ts';
import { finish, readWork, type Steps } from '../mvcc/steps.ts';
import type { WriteTxn } from '../mvcc/write-txn.ts';
import { refusal } from '../refusal.ts';
import type { Store } from '../storage/backend/store.ts';
import { AlarmTable, hasDiskMark } from './alarm-table.ts';
import { holds, RangeCondition } from './compare.ts';
import { DeleteLimit } from './delete-limit.ts';
import { type DowngradeKind, enableDowngrade } from './downgrade.ts';
import {
  EntryFormatError,
  entryVersion,
  firstEntryVersion,
  type LoggedRequest,
  type MembershipKind,
  type RequestKind,
  versionOf,
} from './entry.ts';
import { entryNeeds } from './entry-needs.ts';
import { checkpointLeases, grantLease, revokeLease } from './lease-changes.ts';
import { changeMembers, decideClusterVersion, type MembersChanged, publishMember } from './member-changes.ts';
import { checkRevision, readTxn } from './read-txn.ts';
import { LongEntry } from './state-machine.ts';
import { hasPut, planTxn, stepsOf, type TxnPlan } from './txn-plan.ts';
import { beginOperation, emptyHeaderField, headerField, prevKvsTag, succeededField } from './txn-response.ts';

/**
 * Result of an entry: the response, whose header has only the revision, or the error of a request that was refused. Its bytes are
 * copies, so they stay valid.
 */
export type Applied =
  | { readonly kind: 'put'; readonly response: PutResponse }
  | { readonly kind: 'deleteRange'; readonly response: EncodedResponse }
  | { readonly kind: 'txn'; readonly response: EncodedResponse }
  | { readonly kind: 'memberLimits'; readonly response: MemberLimits }
  | { readonly kind: 'compaction'; readonly response: CompactionResponse }
  | { readonly kind: 'leaseGrant'; readonly response: LeaseGrantResponse }
  | { readonly kind: 'leaseRevoke'; readonly response: LeaseRevokeResponse }
  | { readonly kind: 'leaseCheckpoint'; readonly response: undefined }
  | { readonly kind: 'alarm'; readonly response: AlarmResponse }
  | { readonly kind: 'authChange'; readonly response: { header: ResponseHeader } }
  | { readonly kind: 'authLogin'; readonly response: { header: ResponseHeader } }
  | MembersChanged
  | { readonly kind: 'downgrade'; readonly response: DowngradeResponse }
  | { readonly kind: 'formatDowngrade'; readonly response: DowngradeResponse }
  | { readonly kind: 'failed'; readonly error: StatusError };

export interface ApplierOptions {
  readonly store: Store;
  readonly mvcc: Mvcc;
  readonly leases: LeaseTable;
  readonly members: MemberTable;
  /** Highest version of entries to apply. Tests set a lower one to act as an older release. Default: {@link entryVersion}. */
  readonly entryVersion?: number;
  /** Bytes above which a response is dropped. Has no effect on the state, so members may differ in it. Default: no limit. */
  readonly maxResponseBytes?: number;
}

/** Requests in normal entries, except txns. The others are in entries that change the members. */
type NormalKind = Exclude<RequestKind, MembershipKind | 'txn'>;

/** Applies a request. `term` is the term of its entry; `request.term`, in which it was proposed, may be earlier. */
type Handler = (applier: Applier, request: LoggedRequest, term: number, isAwaited: boolean) => Applied | Steps<Applied>;

/**
 * The state machine: applies the entries of the log. Every member computes the same results from them, refusals included.
 * Connects keys and leases, which do not know each other.
 *
 * A refused request is a result. An exception means a broken invariant and must end the member, because the entry may be half
 * applied.
 */
export class Applier {
  /** By kind of request. Changes of the members are applied by {@link changeMembers}. */
  static readonly #handlers: Readonly<Record<NormalKind, Handler>> = {
    put: (applier, { body }) => ({ kind: 'put', response: applier.#put(PutRequest.decode(body)) }),
    deleteRange: (applier, { body }, _, isAwaited) => applier.#deleteRange(DeleteRangeRequest.decode(body), isAwaited),
    compaction: (applier, { body }) => ({ kind: 'compaction', response: applier.#compact(CompactionRequest.decode(body)) }),
    leaseGrant: (applier, { body }) => {
      const index = applier.allows('leaseCheckpoint') ? applier.#appliedIndex : undefined;
      return { kind: 'leaseGrant', response: grantLease(applier.#leases, applier.#mvcc, LeaseGrantRequest.decode(body), index) };
    },
    leaseRevoke: (applier, { body, term: proposedIn }, term) => applier.#revoke(LeaseRevokeRequest.decode(body), proposedIn < term),
    leaseCheckpoint: (applier, { body, term: proposedIn }, term) => {
      checkpointLeases(applier.#leases, body, proposedIn < term);
      return { kind: 'leaseCheckpoint', response: undefined };
    },
    authChange: (applier, { body }) => {
      applyAuthChange(applier.auth, body);
      return { kind: 'authChange', response: { header: ResponseHeader.create({ revision: applier.#mvcc.revision }) } };
    },
    authLogin: (applier, request) => {
      if (!applier.auth.isEnabled) throw refusal('authentication-not-enabled');
      applier.auth.logIn(request, request.body);
      return { kind: 'authLogin', response: { header: ResponseHeader.create({ revision: applier.#mvcc.revision }) } };
    },
    diskAlarm: (applier, { body }) => ({ kind: 'alarm', response: applier.#alarm(AlarmRequest.decode(body), true) }),
    downgrade: (applier) => applier.#downgrade('downgrade'),
    formatDowngrade: (applier) => applier.#downgrade('formatDowngrade'),
    memberPublish: (applier, { body }) => publishMember(applier.#members, MemberPublication.decode(body)),
    memberLimits: (applier, { member, body }) => {
      const limits = MemberLimits.decode(body);
      applier.deleteLimit.publish(member, limits);
      return { kind: 'memberLimits', response: limits };
    },
    clusterVersion: (applier, { body }) => applier.#decideClusterVersion(ClusterVersion.decode(body)),
    alarm: (applier, { body }) => ({ kind: 'alarm', response: applier.#alarm(AlarmRequest.decode(body), hasDiskMark(body)) }),
  };

  readonly #store: Store;
  readonly #mvcc: Mvcc;
  readonly #leases: LeaseTable;
  readonly #members: MemberTable;
  /** Alarms that are raised: they block writes. */
  readonly alarms: AlarmTable;
  /** Users and roles. */
  readonly auth: AuthTable;
  readonly permissions: Permissions;
  readonly #entryVersion: number;
  readonly deleteLimit: DeleteLimit;
  readonly #maxResponseBytes: number;
  #onCompaction: (() => void) | undefined;
  #putsAtAlarm = 0;
  #appliedIndex: number;
  #appliedTerm: number;
  /** Set while a long entry is open: the term of the entry before it. */
  #termBefore: number | undefined;

  /** Continues from the state in the store. */
  constructor(options: ApplierOptions) {
    this.#store = options.store;
    this.#mvcc = options.mvcc;
    this.#leases = options.leases;
    this.#members = options.members;
    this.alarms = new AlarmTable(options.store);
    this.auth = new AuthTable(options.store);
    this.permissions = new Permissions(this.auth, options.leases);
    this.#entryVersion = options.entryVersion ?? entryVersion;
    this.deleteLimit = new DeleteLimit(options);
    this.#maxResponseBytes = options.maxResponseBytes ?? Number.POSITIVE_INFINITY;
    this.#appliedIndex = options.store.durableIndex;
    this.#appliedTerm = storedTerm(options.store);
    this.#checkKnown();
  }

  /** Index of the last entry applied; 0 before the first. */
  get appliedIndex(): number {
    return this.#termBefore === undefined ? this.#appliedIndex : this.#appliedIndex - 1;
  }

  /** Term of the entry at `appliedIndex`. */
  get appliedTerm(): number {
    return this.#termBefore ?? this.#appliedTerm;
  }

  /** Index up to which the applied state survives a crash without the log. */
  get durableIndex(): number {
    return this.#store.durableIndex;
  }

  /** True while too much data waits for the disk; no entry may be applied then. */
  get isFull(): boolean {
    return this.#store.isFull;
  }

  /** Calls the listener once, when `isFull` next becomes false. */
  onRoom(listener: () => void): void {
    this.#store.onRoom(listener);
  }

  /**
   * Applies the entry at `index`, appended in `term`, or the first step of a long one. Each call must have the next index.
   *
   * @param isAwaited - whether a caller waits for the result. If not, txns and deletions build no response.
   */
  begin(index: number, term: number, request: LoggedRequest, isAwaited: boolean): Applied | LongEntry<Applied> {
    const termBefore = this.#appliedTerm;
    this.#begin(index, term);
    const work = this.#evaluate(request, term, isAwaited, undefined);
    if ('kind' in work) {
      this.#store.applied(index);
      return work;
    }
    const first = this.#step(work);
    if (first.done) return first.value;
    this.#termBefore = termBefore;
    this.#store.keepEntryOpen();
    return new LongEntry(() => this.#step(work));
  }

  /** Like {@link begin}, but applies a long entry without a pause. For a state that no member is serving. */
  apply(index: number, term: number, request: LoggedRequest, isAwaited = true): Applied {
    const applied = this.begin(index, term, request, isAwaited);
    return applied instanceof LongEntry ? finish({ next: applied.step }) : applied;
  }

  /** Calls `read` while no long entry is open. For reads of rows that have no history, such as the keys of a lease. */
  async betweenEntries<T>(read: () => T): Promise<T> {
    while (this.#store.isEntryOpen) await new Promise<void>((resolve) => this.#store.onEntryEnd(resolve));
    return read();
  }

  #step(work: Steps<Applied>): IteratorResult<undefined, Applied> {
    const before = this.#mvcc.revision;
    this.#mvcc.pace.reset();
    let step: IteratorResult<undefined, Applied>;
    try {
      step = work.next();
    } catch (error) {
      step = { done: true, value: this.#refused(error, before) };
    }
    if (!step.done) return step;
    this.#termBefore = undefined;
    this.#store.applied(this.#appliedIndex);
    return step;
  }

  /** Applies an entry without a request: only advances the applied index and term. */
  applyEmpty(index: number, term: number): void {
    this.#begin(index, term);
    this.#store.applied(index);
  }

  /** Voters and learners as of `appliedIndex`. */
  get confState(): ConfState {
    return this.#members.confState;
  }

  /** Applies an entry that changes the members. Refuses it if the members as of this entry do not allow it. */
  applyMembership(
    index: number,
    term: number,
    change: ConfChange,
    request: LoggedRequest,
  ): { readonly result: Applied; readonly isAccepted: boolean } {
    this.#begin(index, term);
    const result = this.#evaluate(request, term, true, change);
    if (!('kind' in result)) throw new Error('a change of the members takes several steps');
    this.#store.applied(index);
    return { result, isAccepted: result.kind !== 'failed' };
  }

  /**
   * Adds this member to the data of a release that did not store the members (`isOlderThanMembers`). Repeated at the next start
   * if it is lost.
   */
  adopt(member: ClusterMember): void {
    this.#members.add(member);
    this.#store.applied(this.#appliedIndex);
  }

  /** Returns whether all members can apply entries of this kind. If not, it must not be proposed. */
  allows(kind: RequestKind): boolean {
    return versionOf(kind) <= Math.min(this.#members.clusterVersion?.entryVersion ?? firstEntryVersion, this.#entryVersion);
  }

  /** Whether a key was put since the start, and since an alarm was last raised or cleared. */
  get hasPutSinceAlarm(): boolean {
    return this.#mvcc.counts.puts > this.#putsAtAlarm;
  }

  /** Continues from the state in the store after a snapshot replaced it. */
  reload(): void {
    this.#store.reopen(() => {
      this.#appliedIndex = this.#store.durableIndex;
      this.#appliedTerm = storedTerm(this.#store);
      // Users first: watches that have lost their permission must end before they see the new keys.
      this.auth.reload();
      this.#mvcc.reload();
      this.#leases.reload();
      this.#members.reload();
      this.alarms.reload();
    });
    this.#checkKnown();
    // The snapshot may contain rows that its sender had compacted but not removed yet.
    if (!this.#mvcc.isCompacted) this.#onCompaction?.();
  }

  /** Evaluates a read-only txn without the log: see {@link readTxn}. */
  readTxn(
    request: TxnRequest,
    slicer: Slicer,
    sink: EncodedResponse = new EncodedResponse(this.#maxResponseBytes),
  ): Promise<EncodedResponse> {
    return readTxn(this.#mvcc, request, { slicer, sink });
  }

  /**
   * Removes up to `maxRows` compacted rows: see `Mvcc.compactStep`. The removal counts as part of the last entry, so it becomes
   * durable without waiting for the next. The caller pauses between steps, and waits while `isFull`.
   *
   * @returns whether nothing is left
   */
  compactStep(maxRows: number): boolean {
    this.#checkBetweenEntries();
    const isDone = this.#mvcc.compactStep(maxRows);
    this.#store.applied(this.#appliedIndex);
    return isDone;
  }

  /** Runs work on the stored rows that changes no answer. It counts as part of the last entry, like {@link compactStep}. */
  maintain(work: () => void): void {
    this.#checkBetweenEntries();
    work();
    this.#store.applied(this.#appliedIndex);
  }

  /** Whether all compacted rows are removed. */
  get isCompacted(): boolean {
    return this.#mvcc.isCompacted;
  }

  /** Calls the listener, during apply, after each compaction that leaves rows to {@link compactStep}. At most one listener. */
  onCompaction(listener: () => void): void {
    this.#onCompaction = listener;
  }

  #checkBetweenEntries(): void {
    if (this.#termBefore !== undefined) throw new Error(`entry ${this.#appliedIndex} is still being applied`);
  }

  #begin(index: number, term: number): void {
    this.#checkBetweenEntries();
    if (index !== this.#appliedIndex + 1) throw new Error(`entry ${index} after entry ${this.#appliedIndex}`);
    if (term < this.#appliedTerm) throw new Error(`entry ${index} of term ${term} after term ${this.#appliedTerm}`);
    this.#appliedIndex = index;
    if (term === this.#appliedTerm) return;
    this.#appliedTerm = term;
    this.#store.put('meta', termRow, termBytes(term));
  }

  #evaluate(request: LoggedRequest, term: number, isAwaited: boolean, change: ConfChange | undefined): Applied | Steps<Applied> {
    const { kind } = request;
    const since = versionOf(kind);
    if (since > this.#entryVersion) throw new EntryFormatError(`entry has kind ${kind}, which this program does not know`);
    // A request may have been proposed before a downgrade, and appended after it.
    if (since > (this.#members.clusterVersion?.entryVersion ?? since)) return { kind: 'failed', error: refusal('not-capable') };
    const before = this.#mvcc.revision;
    try {
      // Decodes a txn once, for its needs and for its work.
      const txn = kind === 'txn' ? TxnRequest.decode(request.body) : undefined;
      const denial = this.auth.isEnabled ? this.permissions.denial(request, entryNeeds(request, txn), 'apply') : undefined;
      if (denial !== undefined) throw refusal(denial);
      if (change !== undefined) return changeMembers(this.#members, change, request);
      this.#refuseAlarmed(kind);
      if (txn !== undefined) return this.#txn(txn, isAwaited);
      const handler: Handler | undefined = Applier.#handlers[kind as NormalKind];
      if (handler === undefined) throw new Error(`a normal entry has the kind ${kind}, which changes the members`);
      return handler(this, request, term, isAwaited);
    } catch (error) {
      return this.#refused(error, before);
    }
  }

  /** Returns the result for a refusal, and throws any other error again. `before` is the revision before the entry. */
  #refused(error: unknown, before: number): Applied {
    if (!(error instanceof StatusError)) throw error;
    if (this.#mvcc.revision !== before || this.#mvcc.isWriting)
      throw new Error('an entry was refused after it had written', { cause: error });
    return { kind: 'failed', error };
  }

  // ---- alarms and versions ----------------------------------------------------------------------------------------------------

  #refuseAlarmed(kind: RequestKind): void {
    if (this.alarms.has(AlarmType.CORRUPT) && changesData.has(kind)) throw refusal('corrupt-cluster');
    if (this.alarms.has(AlarmType.NOSPACE) && takesSpace.has(kind)) throw refusal('no-space');
  }

  #alarm(request: AlarmRequest, isAboutDisk: boolean): AlarmResponse {
    const alarms = this.alarms.apply(request, isAboutDisk);
    this.#putsAtAlarm = this.#mvcc.counts.puts;
    return AlarmResponse.create({ header: { revision: this.#mvcc.revision }, alarms });
  }

  /** Decides the cluster version. Later entries may be of that version. */
  #decideClusterVersion(version: ClusterVersion): Applied {
    const applied = decideClusterVersion(this.#members, version);
    this.#checkKnown();
    return applied;
  }

  #downgrade(kind: DowngradeKind): Applied {
    enableDowngrade(this.#store, this.#members, kind);
    this.#leases.dropCheckpoints();
    return { kind, response: DowngradeResponse.create({}) };
  }

  #checkKnown(): void {
    const needed = this.#members.clusterVersion?.entryVersion ?? 0;
    if (needed <= this.#entryVersion) return;
    throw new EntryFormatError(`the cluster has entries up to version ${needed}, this program knows ${this.#entryVersion}`);
  }

  // ---- keys -------------------------------------------------------------------------------------------------------------------

  #put(request: PutRequest): PutResponse {
    this.#checkLease(request);
    this.#checkKept(request);
    if (request.lease !== 0n) this.deleteLimit.checkAttachments([request]);
    const txn = this.#mvcc.begin();
    const response = this.#putIn(txn, request);
    txn.end();
    return response;
  }

  *#deleteRange(request: DeleteRangeRequest, isAwaited: boolean): Steps<Applied> {
    yield* this.deleteLimit.checkDeletions([request]);
    const response = this.#newResponse(isAwaited);
    const txn = this.#mvcc.begin();
    yield* this.#deleteIn(txn, request, response);
    return { kind: 'deleteRange', response: ended(txn, response) };
  }

  *#revoke(request: LeaseRevokeRequest, isOfEarlierTerm: boolean): Steps<Applied> {
    return { kind: 'leaseRevoke', response: yield* revokeLease(this.#leases, this.#mvcc, request, isOfEarlierTerm) };
  }

  /** Returns a response that may grow large. The writes of a request are the same whether or not it is dropped. */
  #newResponse(isAwaited: boolean): EncodedResponse {
    return new EncodedResponse(isAwaited ? this.#maxResponseBytes : 0);
  }

  #putIn(txn: WriteTxn, request: PutRequest): PutResponse {
    const kept = keepsSomething(request) ? txn.get(request.key) : undefined;
    if (kept === undefined && keepsSomething(request)) throw new Error('ignoreValue or ignoreLease on a missing key');
    const value = request.ignoreValue && kept !== undefined ? valueIn(kept) : request.value;
    const lease = request.ignoreLease && kept !== undefined ? leaseOf(kept) : request.lease;
    const previous = txn.put(request.key, value, lease);
    this.#moveLease(request.key, previous?.lease ?? 0n, lease);
    // Decodes a copy: the bytes of the store are valid only until the end of the turn.
    const prevKv = request.prevKv && previous !== undefined ? KeyValue.decode(new Uint8Array(txn.kvOf(previous))) : undefined;
    return PutResponse.create({ header: { revision: txn.revision }, prevKv });
  }

  *#deleteIn(txn: WriteTxn, request: DeleteRangeRequest, response: EncodedResponse): Steps<void> {
    const fillCount = response.reserve();
    const range = KeyRange.fromWire(request.key, request.rangeEnd);
    const kvs: Uint8Array[] = [];
    let bytes = 0;
    let deleted = 0;
    const take = (): void => {
      response.addKvs(kvs.splice(0), prevKvsTag);
      bytes = 0;
    };
    const onDeleted = (key: Uint8Array, head: Head): void => {
      deleted++;
      this.#moveLease(key, head.lease, 0n);
      if (!request.prevKv || response.isDropped) return;
      const kv = txn.kvOf(head);
      kvs.push(kv);
      bytes += kv.length;
      if (bytes >= batchBytes) take();
    };
    for (let from = range.isEmpty() ? undefined : range.start; from !== undefined;) {
      from = txn.deleteBatch(range, from, onDeleted);
      take();
      if (from === undefined || !this.#mvcc.pace.isSpent) continue;
      txn.publishPart();
      yield;
    }
    fillCount(DeleteRangeResponse.encode({ deleted }));
  }

  #compact(request: CompactionRequest): CompactionResponse {
    this.#mvcc.compact(request.revision);
    this.#onCompaction?.();
    return CompactionResponse.create({ header: { revision: this.#mvcc.revision } });
  }

  // ---- txns -------------------------------------------------------------------------------------------------------------------

  *#txn(request: TxnRequest, isAwaited: boolean): Steps<Applied> {
    if (this.alarms.has(AlarmType.NOSPACE) && hasPut(request)) throw refusal('no-space');
    const plan = yield* planTxn(request, (compare) => this.#holds(compare));
    const steps = stepsOf(plan);
    this.#checkSteps(steps);
    yield* this.deleteLimit.checkTxn(steps);
    const response = this.#newResponse(isAwaited);
    const txn = this.#mvcc.begin();
    yield* this.#run(txn, plan, response);
    return { kind: 'txn', response: ended(txn, response) };
  }

  *#holdsInRange(compare: Compare): Steps<boolean> {
    const { key, rangeEnd } = compare;
    const condition = new RangeCondition(compare);
    return condition.holdsAfter(yield* this.#mvcc.rangeInSteps(RangeRequest.create({ key, rangeEnd }), condition));
  }

  #holds(compare: Compare): boolean | Steps<boolean> {
    const { key, rangeEnd } = compare;
    if (rangeEnd.length > 0) return this.#holdsInRange(compare);
    const kv = this.#mvcc.get(key);
    return holds(compare, kv === undefined ? [] : [kv]);
  }

  /** Makes etcd's checks of a txn before it writes, in the order of its operations, as etcd does since 3.6. */
  #checkSteps(steps: readonly RequestOp[]): void {
    // checkTxn lets a put follow a deletion up to the end of the keyspace, which removes the value that the put keeps. etcd
    // panics there.
    let deletedToEnd: KeyRange | undefined;
    for (const { requestPut, requestDeleteRange, requestRange } of steps) {
      if (requestRange !== undefined) checkRevision(this.#mvcc, requestRange, this.#mvcc.revision);
      if (requestDeleteRange !== undefined) deletedToEnd = widenedToEnd(deletedToEnd, requestDeleteRange);
      if (requestPut === undefined) continue;
      this.#checkLease(requestPut);
      this.#checkKept(requestPut);
      if (keepsSomething(requestPut) && deletedToEnd?.contains(requestPut.key) === true) throw refusal('key-not-found');
    }
  }

  /** Runs the operations of the chosen branch. The headers of nested responses stay empty. */
  *#run(txn: WriteTxn, plan: TxnPlan, response: EncodedResponse): Steps<void> {
    if (plan.succeeded) response.add(succeededField);
    for (const { request, txn: nested } of plan.operations) {
      if (this.#mvcc.pace.isSpent) {
        txn.publishPart();
        yield;
      }
      if (request.requestPut !== undefined) {
        const responsePut = this.#putIn(txn, request.requestPut);
        if (!response.isDropped) response.add(TxnResponse.encode({ responses: [{ responsePut }] }));
      } else if (request.requestDeleteRange?.rangeEnd.length === 0 && !request.requestDeleteRange.prevKv) {
        this.#deleteKeyIn(txn, request.requestDeleteRange.key, response);
      } else if (nested === undefined) {
        yield* this.#runOnRange(txn, request, response);
      } else {
        const end = beginOperation(response, 'txn');
        response.add(emptyHeaderField);
        yield* this.#run(txn, nested, response);
        end();
      }
    }
  }

  /** Runs the usual deletion of the recipes, which needs neither pauses nor a response in parts. */
  #deleteKeyIn(txn: WriteTxn, key: Uint8Array, response: EncodedResponse): void {
    this.#mvcc.pace.spend(readWork);
    const head = txn.deleteKey(key);
    if (head !== undefined) this.#moveLease(key, head.lease, 0n);
    if (response.isDropped) return;
    const responseDeleteRange = { header: { revision: txn.revision }, deleted: head === undefined ? 0 : 1 };
    response.add(TxnResponse.encode({ responses: [{ responseDeleteRange }] }));
  }

  *#runOnRange(txn: WriteTxn, { requestDeleteRange, requestRange }: RequestOp, response: EncodedResponse): Steps<void> {
    this.#mvcc.pace.spend(readWork);
    if (requestDeleteRange !== undefined) {
      const end = beginOperation(response, 'deleteRange');
      const fillHeader = response.reserve();
      yield* this.#deleteIn(txn, requestDeleteRange, response);
      fillHeader(headerField(txn.revision));
      end();
    } else if (requestRange === undefined) {
      throw new Error('a txn holds an operation without content');
    } else if (!response.isDropped) {
      const end = beginOperation(response, 'range');
      response.add(headerField(txn.revision));
      response.endRange(yield* txn.range(requestRange, response));
      end();
    }
  }

  #checkLease(request: PutRequest): void {
    if (request.lease !== 0n && !this.#leases.has(request.lease)) throw refusal('lease-not-found');
  }

  #checkKept(request: PutRequest): void {
    if (keepsSomething(request) && this.#mvcc.index.head(request.key) === undefined) throw refusal('key-not-found');
  }

  #moveLease(key: Uint8Array, from: bigint, to: bigint): void {
    if (from === to) return;
    if (from !== 0n) this.#leases.detach(from, key);
    if (to !== 0n) this.#leases.attach(to, key);
  }
}

/** Ends a txn, and completes its response. */
function ended(txn: WriteTxn, response: EncodedResponse): EncodedResponse {
  txn.end();
  response.hasWritten = txn.hasWritten;
  response.header = ResponseHeader.create({ revision: txn.revision });
  return response;
}

/** Refused while the alarm CORRUPT is raised. */
const changesData: ReadonlySet<RequestKind> = new Set(['put', 'deleteRange', 'txn', 'compaction', 'leaseGrant', 'leaseRevoke']);
/** Refused while the alarm NOSPACE is raised. So are txns that put. */
const takesSpace: ReadonlySet<RequestKind> = new Set(['put', 'leaseGrant']);

const termRow = new TextEncoder().encode('appliedTerm');

/** Returns the stored term of the last applied entry. */
export function storedTerm(store: Pick<Store, 'get'>): number {
  const row = store.get('meta', termRow);
  return row === undefined ? 0 : Number(new DataView(row.buffer, row.byteOffset, row.byteLength).getBigUint64(0));
}

function termBytes(term: number): Uint8Array {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(term));
  return bytes;
}

/** Returns whether the put keeps the value or the lease of the key, which then must exist. */
function keepsSomething(request: PutRequest): boolean {
  return request.ignoreValue || request.ignoreLease;
}

/** Adds a deletion to a range if it reaches the end of the keyspace. */
function widenedToEnd(range: KeyRange | undefined, { key, rangeEnd }: DeleteRangeRequest): KeyRange | undefined {
  if (rangeEnd.length === 0) return range;
  const deleted = KeyRange.fromWire(key, rangeEnd);
  return deleted.end === undefined && range?.contains(key) !== true ? deleted : range;
}
