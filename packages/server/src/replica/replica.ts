import { LeaseRevokeRequest } from '@conclave/protocol';
import {
  InvariantError,
  type MemberId,
  type MemberProgress,
  Raft,
  type Ready,
  type Role,
  type SoftState,
  type Status,
} from '@conclave/raft';
import { within } from '@conclave/wire';
import { decodeEntry, type MembershipKind, type RequestKind } from '../apply/entry.ts';
import type { StateMachine } from '../apply/state-machine.ts';
import { encodeCheckpoint } from '../lease/checkpoint.ts';
import { badDisk, refusal, refusalBeforeLog } from '../refusal.ts';
import type { PeerMark, RecoveredLog } from '../storage/contract.ts';
import type { PeerMethod } from '../transport/packet.ts';
import { AppendQueue } from './append-queue.ts';
import { Applying } from './applying.ts';
import { DiskWatch } from './disk-watch.ts';
import { LeaderCalls } from './leader-calls.ts';
import { LeadershipTransfer } from './leadership-transfer.ts';
import { LeaseKeeper, type LeaseRemaining } from './lease-keeper.ts';
import { LogCompaction } from './log-compaction.ts';
import { Loop } from './loop.ts';
import { defaultLimits, type MembershipChange, type ProposeOptions, type ReplicaContext, type ReplicaOptions } from './options.ts';
import type { CallHandler } from './peer-calls.ts';
import { PeerMessaging } from './peer-messaging.ts';
import { Proposals } from './proposals.ts';
import { QuickElection } from './quick-election.ts';
import { type BarrierDone, type MayPass, ReadBarriers } from './read-barriers.ts';
import type { SnapshotReceiver } from './snapshot-receiver.ts';
import { Ticker } from './ticker.ts';

/** Request timeout without the two election timeouts that are added to it, as in etcd: time for a slow disk. */
const requestTimeoutBaseMs = 5000;
/**
 * Election timeouts for which a removed member goes on: members that do not know of the removal may still need its vote, and the client that
 * requested it here still needs its response.
 */
const removalTimeouts = 2;
/**
 * Election timeouts between two attempts of a leader with a bad disk to transfer leadership. A failed transfer blocks all writes for one
 * election timeout.
 */
const handOverTimeouts = 3;

/** Counts for `/metrics`, since the start. */
interface ReplicaCounts {
  readonly leaderChanges: number;
  /** Heartbeats that this member sent more than an interval late. */
  readonly lateHeartbeats: number;
  readonly proposals: Proposals<unknown>['counts'];
  readonly reads: ReadBarriers['counts'];
  readonly applies: Applying<unknown>['counts'];
  readonly snapshots: SnapshotReceiver['counts'] | undefined;
}

/**
 * One member at work: drives raft, and connects it to the log, the state machine, the other members and the waiting clients.
 *
 * A request passes through here as follows. `propose` queues it in {@link Proposals}; at the end of the turn, a round proposes all queued requests
 * to raft; `#handle` sends raft's messages and appends its entries to the log; once a majority has them, raft commits; every member applies the
 * entry in {@link Applying}, and the one that received the request answers its caller. The contract with raft is in packages/raft/DESIGN.md.
 *
 * An exception in here means that the log, the state machine or raft has broken its contract: the member stops, answers nothing more, and reports
 * it to `fatal`.
 */
export class Replica<R> {
  /** Decides when leases expire while this member leads. */
  readonly leases: LeaseKeeper;
  readonly #context: ReplicaContext<R>;
  readonly #raft: Raft;
  readonly #loop: Loop;
  readonly #proposals: Proposals<R>;
  readonly #reads: ReadBarriers;
  readonly #appends: AppendQueue<R>;
  readonly #applying: Applying<R>;
  readonly #compaction: LogCompaction;
  readonly #messaging: PeerMessaging<R>;
  readonly #leaderCalls: LeaderCalls;
  readonly #transfer: LeadershipTransfer;
  readonly #ticker: Ticker;
  readonly #disk: DiskWatch<R>;
  readonly #election: QuickElection;
  /** Ticks for which this member has stood aside. */
  #asideTicks = 0;
  #asideAt = 0;
  #isHung = false;
  #softState: SoftState;
  /** Ticks until this member, once removed, leaves the cluster; undefined while it is a member. */
  #ticksToLeave: number | undefined;
  #hasLeft = false;
  #leaderChanges = 0;
  #onLeaderChange: (() => void) | undefined;
  /** Instant of the last change of leader or term. */
  #changedAt = 0;
  /** Time for which this member knew the leader before the present one; 0 if it has known none since its start. */
  #lastLedMs = 0;
  /** Instant until which the successor of a leader that has died or handed over is expected. */
  #successorDueAt = Number.NEGATIVE_INFINITY;
  #lateHeartbeats = 0;
  #tickedAt = Number.POSITIVE_INFINITY;
  #stopped: Promise<void> | undefined;
  #onIdle: (() => void) | undefined;

  /** @throws InvariantError when the log and the state machine do not belong together */
  constructor(options: ReplicaOptions<R>) {
    const { runtime, leases, fatal, tickMs = 100, electionTicks = 10 } = options;
    const electionTimeoutMs = tickMs * electionTicks;
    const raft = startRaft(options);
    const loop = new Loop({ runtime, fatal, round: () => this.#round(), onRest: () => this.#rest(), onEnd: () => this.#end() });
    const context: ReplicaContext<R> = {
      ...options,
      raft,
      loop,
      limits: { ...defaultLimits, ...options.limits },
      electionTicks,
      electionTimeoutMs,
      requestTimeoutMs: requestTimeoutBaseMs + 2 * electionTimeoutMs,
    };
    this.#context = context;
    this.#raft = raft;
    this.#loop = loop;
    this.#softState = { role: raft.role, leader: raft.leader, term: raft.term };
    this.#election = new QuickElection(context);
    this.#messaging = new PeerMessaging(context, {
      onRemoved: () => this.#removed(),
      onUnreachable: (member) => this.#proposals.unreachable(member),
      onRefused: (member) => {
        this.#disk.forget(member);
        this.#election.refusedBy(member);
      },
      preempts: (preVote) => this.#election.preempts(preVote),
    });
    const { calls, transfers } = this.#messaging;
    this.#proposals = new Proposals(context);
    this.#reads = new ReadBarriers(context);
    this.#compaction = new LogCompaction(context, transfers);
    this.#applying = new Applying(context, this.#proposals, this.#compaction, {
      onTerm: (term) => this.#onTerm(term),
      onSelfRemoved: () => this.#removed(),
      onApplied: () => this.#onApplied(),
      onBacklog: () => this.#releaseReads(),
    });
    this.#appends = new AppendQueue(context, this.#applying, (message) => this.#messaging.send([message]));
    this.#disk = new DiskWatch(context, this.#appends, this.#messaging);
    this.#transfer = new LeadershipTransfer(context);
    this.leases = new LeaseKeeper({
      runtime,
      table: leases,
      revoke: (lease, term) => this.#proposals.proposeUrgent('leaseRevoke', LeaseRevokeRequest.encode({ id: lease }), term),
      isRevoking: (lease) => this.#applying.backlog.revokes(lease),
      checkpoints: {
        isAllowed: () => options.stateMachine.allows?.('leaseCheckpoint') !== false,
        propose: (checkpoint, term) => {
          const body = encodeCheckpoint({ ...checkpoint, appliedIndex: this.appliedIndex });
          return Promise.race([
            this.#applying.backlog.whenCommitted(body, term),
            this.#proposals.proposeUrgent('leaseCheckpoint', body, term),
          ]);
        },
      },
      confirmLeadership: (lease) => this.#confirmLeadership(lease),
      electionTimeoutMs,
    });
    this.#leaderCalls = new LeaderCalls(context, calls, this.leases);
    const onTick = (): void => loop.run(() => this.#tick());
    this.#ticker = new Ticker({ runtime, intervalMs: tickMs, toleratedMs: electionTimeoutMs / 2, onTick });
  }

  // ---- status -----------------------------------------------------------------------------------------------------------------------

  get id(): MemberId {
    return this.#context.id;
  }
  get term(): number {
    return this.#raft.term;
  }
  /** 0n without a known leader. */
  get leader(): MemberId {
    return this.#raft.leader;
  }
  /** True with a leader, and for an election timeout after it has died or handed over. */
  get expectsLeader(): boolean {
    // Within a turn, raft may have lost the leader before the replica knows.
    return this.#softState.leader !== 0n || this.#context.runtime.monotonic() < this.#successorDueAt;
  }
  /** Tells whether a request of this member is committed, but not applied here. */
  isAboutToApply(body: Uint8Array): boolean {
    return this.#context.raft.unappliedEntries().some(({ type, data }) => {
      const request = type === 'confChange' || data.length === 0 ? undefined : decodeEntry(data);
      return request?.member === this.id && Buffer.compare(request.body, body) === 0;
    });
  }
  get role(): Role {
    return this.#raft.role;
  }
  get isLeader(): boolean {
    return this.#raft.isLeader;
  }
  get isLearner(): boolean {
    return this.#raft.role === 'learner';
  }
  /** Raft index in etcd's Status response. */
  get committedIndex(): number {
    return this.#raft.commitIndex;
  }
  get appliedIndex(): number {
    return this.#context.stateMachine.appliedIndex;
  }
  /** True while this member's disk holds it up and a majority of others keeps up. Its clients should use those. */
  get standsAside(): boolean {
    return this.#disk.standsAside;
  }
  /** Time for which this member has stood aside. */
  get asideMs(): number {
    return this.standsAside ? this.#context.runtime.monotonic() - this.#asideAt : 0;
  }
  /** True while this member stands aside and cannot even serve slowly. */
  get isHung(): boolean {
    return this.#isHung;
  }
  /** Longest recent wait for a flush of the log. */
  get flushWaitMs(): number {
    return this.#disk.flushWaitMs;
  }
  /** True while the applied state may be much older than that of the others, because of this member's disk. */
  get isBehind(): boolean {
    return this.#disk.isBehind;
  }
  /** Age of the oldest entry that is committed and not applied. */
  get lagMs(): number {
    return this.#disk.lagMs;
  }
  /** Progress of the other members, by ascending id. Empty unless this member leads. */
  progress(): readonly MemberProgress[] {
    return this.#raft.status().progress;
  }
  /** Returns for how long another member has been silent, and whether it is ignored because its disk went back in time. */
  contactWith(member: MemberId): { readonly silentMs: number; readonly isRefused: boolean; readonly mark: PeerMark | undefined } {
    const { guard } = this.#messaging;
    return {
      silentMs: guard.silentTicks(member) * (this.#context.tickMs ?? 100),
      isRefused: guard.isRefused(member),
      mark: guard.markOf(member),
    };
  }
  status(): Status {
    return this.#raft.status();
  }
  get counts(): ReplicaCounts {
    return {
      leaderChanges: this.#leaderChanges,
      lateHeartbeats: this.#lateHeartbeats,
      proposals: this.#proposals.counts,
      reads: this.#reads.counts,
      applies: this.#applying.counts,
      snapshots: this.#messaging.receiver?.counts,
    };
  }

  // ---- requests ---------------------------------------------------------------------------------------------------------------------

  /** Starts to take part. The only voter of a cluster campaigns at once. */
  start(): void {
    this.#loop.start();
    this.#messaging.open();
    this.#ticker.start();
    this.#loop.run(() => {
      if (this.#context.isRemoved?.(this.id) === true) this.#leave();
      this.#campaignAlone();
    });
  }

  /**
   * Puts a request through the log once, and resolves with the result of applying it on this member. Requests of one turn share a write to the disk.
   * A request that is lost with its leader is proposed to the next one.
   *
   * Rejects with StatusError: `request-too-large`, `too-many-requests` and `not-capable` (it never entered the log); `leader-changed` (a restored
   * snapshot may cover it); `request-timeout`, or etcd's more specific timeout errors, after 5 s and two election timeouts; `server-stopped`. `leader-changed`,
   * the timeouts and `server-stopped` leave the outcome unknown, unless the error has the trailer `conclave-outcome: not-applied`.
   */
  propose(kind: RequestKind, body: Uint8Array, options?: ProposeOptions): Promise<R> {
    if (this.#isStopping) return Promise.reject(refusalBeforeLog('server-stopped'));
    return this.#proposals.propose(kind, body, options);
  }

  /**
   * Puts a membership change through the log, like {@link propose}. A change that raft does not accept yet, because another one is not applied or the
   * leader is too new, waits before the log.
   */
  proposeMembership(change: MembershipChange, kind: MembershipKind, body: Uint8Array, options?: ProposeOptions): Promise<R> {
    if (this.#isStopping) return Promise.reject(refusalBeforeLog('server-stopped'));
    return this.#proposals.proposeMembership(change, kind, body, options);
  }

  get #isStopping(): boolean {
    return this.#stopped !== undefined || this.#hasLeft || this.#loop.hasEnded;
  }

  /**
   * Calls `done` once this member has applied every write that any member acknowledged before this call: reads that `done` makes synchronously are
   * linearizable. Calls it with a StatusError (`request-timeout`, `request-timeout-applied-index`, `server-stopped`) if that takes too long. In a
   * cluster of one, and while the member stands aside, `done` may be called before this method returns.
   *
   * @param whileAside - `wait` fails only once the disk hangs
   */
  readBarrier(done: BarrierDone, whileAside: 'fail' | 'wait' = 'fail'): void {
    if (whileAside === 'wait' ? this.#isHung : this.standsAside) done(badDisk('not-applied'));
    else this.#barrier(done, undefined);
  }

  #barrier(done: BarrierDone, mayPass: MayPass | undefined): void {
    if (this.#loop.hasEnded) {
      done(refusal('server-stopped'));
      return;
    }
    const index = this.#raft.soleReadIndex;
    if (index === undefined) {
      this.#reads.gather(done, mayPass);
      this.#loop.queueTurn();
    } else if (this.appliedIndex >= index || mayPass?.(index) === true) {
      done(undefined);
    } else {
      this.#reads.await(index, done, mayPass);
    }
  }

  /** Confirms leadership by a read barrier: within a turn, raft may know that it was deposed before the replica does. */
  #confirmLeadership(lease: bigint | undefined): Promise<void> {
    return new Promise((resolve, reject) => {
      const done: BarrierDone = (error) => {
        // After `no-leader`, the caller tries the successor.
        if (error !== undefined) reject(this.standsAside ? refusal('no-leader') : error);
        else if (this.isLeader) resolve();
        else reject(refusal('no-leader'));
      };
      // A member with a bad disk that is no longer the leader fails the call at once, without waiting to apply the index.
      this.#barrier(done, (index) => (this.standsAside && !this.isLeader) || (lease !== undefined && this.#outlives(lease, index)));
    });
  }

  /** Returns true if a lease exists now, and certainly still does when the entries up to `index` are applied. */
  #outlives(lease: bigint, index: number): boolean {
    return this.#applying.backlog.spares(lease, index) && this.leases.isCounting(lease, this.term);
  }

  /**
   * Restarts the TTL of a lease on the leader, see {@link LeaseKeeper.renew}.
   *
   * Rejects with StatusError `no-leader` (no leader for the request timeout), `request-timeout`, `server-stopped`.
   */
  renewLease(id: bigint): Promise<number> {
    return this.#leaderCalls.renewLease(id);
  }

  /** Resolves with the remaining time of a lease on the leader, or undefined for an unknown one. Rejects as {@link renewLease} does. */
  leaseRemaining(id: bigint): Promise<LeaseRemaining | undefined> {
    return this.#leaderCalls.leaseRemaining(id);
  }

  /**
   * Transfers leadership, and resolves once `target` leads.
   *
   * Rejects with StatusError `not-leader`, `bad-leader-transferee` (not a voter), `leader-transfer-timeout`, `server-stopped`.
   */
  transferLeadership(target: MemberId): Promise<void> {
    this.#loop.queueTurn();
    return this.#transfer.start(target);
  }

  /**
   * Sends a call to another member once, and resolves with its answer. Waits for the request timeout, plus `workMs` for its work.
   *
   * Rejects with StatusError: the member's own, `request-timeout`, `request-timeout-connection-lost`, `server-stopped`.
   */
  call(member: MemberId, method: PeerMethod, body: Uint8Array, workMs = 0): Promise<Uint8Array> {
    return this.#messaging.calls.call(member, method, body, { timeoutMs: this.#context.requestTimeoutMs + workMs, isForLeader: false });
  }

  /** Registers the handler of other members' {@link call}s, one for each method. */
  onCall(method: PeerMethod, handler: CallHandler): void {
    this.#messaging.calls.handle(method, handler);
  }

  // ---- stopping ---------------------------------------------------------------------------------------------------------------------

  /**
   * Refuses new requests, transfers leadership, waits up to `graceMs` (default: the request timeout) for pending requests, and closes the log. Reads
   * are served until then. Requests still pending fail with `server-stopped`. Idempotent.
   */
  stop(graceMs: number = this.#context.requestTimeoutMs): Promise<void> {
    this.#stopped ??= this.#stop(graceMs);
    return this.#stopped;
  }

  async #stop(graceMs: number): Promise<void> {
    this.leases.demote();
    if (!this.#loop.isNew && !this.#loop.hasEnded && !this.#hasLeft) {
      const handedOver = this.handOver().then(() => this.#idle());
      await within(this.#context.runtime, graceMs, handedOver);
    }
    // Lets a long entry finish. While it is open, the store cannot commit, not even the entries before it.
    for (let end = this.#applying.entryEnded(); end !== undefined; end = this.#applying.entryEnded()) await end;
    this.#loop.end();
    await this.#appends.restored;
    await this.#context.log.close();
  }

  /** Calls `listener` at every change of leader or term. There is at most one listener. */
  onLeaderChange(listener: () => void): void {
    this.#onLeaderChange = listener;
  }

  /** Transfers leadership, by default to the member that lags least, which saves the others an election timeout. Raft gives up after one. */
  async handOver(target: MemberId | undefined = this.#transfer.bestTarget): Promise<void> {
    if (target === undefined) return;
    await this.transferLeadership(target).catch((cause: unknown) => {
      this.#context.runtime.log.warn({ target: target.toString(16), cause }, 'transferring leadership failed');
    });
  }

  #idle(): Promise<void> {
    if (this.#proposals.isIdle) return Promise.resolve();
    return new Promise((resolve) => {
      this.#onIdle = resolve;
    });
  }

  /** Ends at once, without answering pending requests. For `fatal`, where the process goes on. Idempotent. */
  halt(): void {
    this.#loop.end();
  }

  #end(): void {
    this.#ticker.stop();
    this.#election.stop();
    this.leases.demote();
    this.#applying.abandon();
    this.#proposals.abandon();
    this.#reads.abandon(refusal('server-stopped'));
    this.#messaging.end();
    this.#leaderCalls.stop();
    this.#transfer.abandon();
    this.#onIdle?.();
  }

  #removed(): void {
    this.#ticksToLeave ??= removalTimeouts * this.#context.electionTicks;
  }

  #leave(): void {
    if (this.#hasLeft) return;
    this.#hasLeft = true;
    this.#messaging.close();
    this.#context.runtime.log.warn({ member: this.id.toString(16) }, 'this member was removed from the cluster');
    this.#context.onRemoved?.();
  }

  // ---- the loop ---------------------------------------------------------------------------------------------------------------------

  #round(): boolean {
    const { term, leader } = this.#raft;
    const isBatchFull = this.#proposals.enter(maxBatchBytes);
    const isNewLeader = leader !== this.#softState.leader || term !== this.#softState.term;
    // After a change of leader, leaves the ReadIndex request to the next round. Sent now, it would be voided and repeated.
    if (!isNewLeader) this.#reads.request();
    if (this.#raft.hasReady()) this.#handle(this.#raft.ready());
    return isBatchFull || isNewLeader || this.#proposals.mayEnter || this.#raft.hasReady();
  }

  #rest(): void {
    this.#messaging.flush();
    if (this.#proposals.isIdle) this.#onIdle?.();
  }

  #handle({ softState, messages, append, apply, readStates, snapshotsFor }: Ready): void {
    if (softState) this.#onSoftState(softState);
    this.#messaging.send(messages);
    // Send entries before writing them here, so that the members' disks work in parallel (thesis section 10.2.1).
    this.#messaging.flush();
    if (snapshotsFor.length > 0) this.#messaging.transfers?.begin(snapshotsFor);
    if (append) this.#appends.append(append);
    for (const { context, index } of readStates) this.#reads.confirmed(context, index);
    if (readStates.length > 0) this.#releaseReads();
    if (apply) this.#applying.push(apply.entries);
  }

  #onSoftState(next: SoftState): void {
    const { role, leader, term } = next;
    const { runtime } = this.#context;
    const before = this.#softState;
    this.#softState = next;
    runtime.log.info({ role, leader: leader.toString(16), term }, 'raft state changed');
    if (role !== 'leader' || term !== before.term) {
      this.leases.demote();
      this.#messaging.transfers?.end();
    }
    if (role === 'leader') this.#proposals.elected();
    if (leader === before.leader && term === before.term) return;
    if (leader !== 0n) this.#leaderChanges++;
    if (before.leader !== 0n) this.#lastLedMs = runtime.monotonic() - this.#changedAt;
    this.#changedAt = runtime.monotonic();
    if (before.leader !== 0n && (term > before.term || this.#election.isOpen))
      this.#successorDueAt = this.#changedAt + this.#context.electionTimeoutMs;
    // Pending responses may come from a leader that was deposed before the request: repeat the requests.
    this.#reads.leaderChanged();
    this.#messaging.calls.leaderChanged();
    this.#onLeaderChange?.();
    this.#leaderCalls.retry();
    this.#transfer.update();
  }

  /** Starts to expire leases: every grant and revoke of earlier leaders is applied. */
  #onTerm(term: number): void {
    if (this.isLeader && term === this.term && !this.#isStopping) this.leases.promote(term, this.#lastLedMs);
  }

  #onApplied(): void {
    this.#campaignAlone();
    this.#releaseReads();
  }

  #releaseReads(): void {
    if (!this.#appends.isRestoring) this.#reads.applied(this.appliedIndex);
  }

  /** Campaigns at once as the only voter. The initial members are entries of the log, so they are known only once it is applied. */
  #campaignAlone(): void {
    const { voters } = this.#raft.confState;
    if (voters.length === 1 && voters[0] === this.id && this.#raft.role === 'follower') this.#raft.campaign();
  }

  #tick(): void {
    const { runtime, electionTimeoutMs, electionTicks } = this.#context;
    const now = runtime.monotonic();
    if (now - this.#tickedAt > (2 * electionTimeoutMs) / electionTicks) this.#lateHeartbeats += this.progress().length;
    this.#tickedAt = now;
    if (!this.#hasLeft) this.#raft.tick();
    this.#messaging.tick();
    this.#proposals.expire();
    this.#messaging.send(this.#proposals.takeLostMessages());
    this.#reads.expire();
    this.#reads.repeatOverdue();
    this.#leaderCalls.retry();
    this.#transfer.update();
    if (!this.#appends.isRestoring) this.#compaction.release();
    this.#applying.readUnflushed();
    if (!this.#hasLeft) this.#watchDisk();
    if (this.#ticksToLeave === undefined) return;
    this.#ticksToLeave -= 1;
    if (this.#ticksToLeave <= 0) this.#leave();
  }

  #watchDisk(): void {
    this.#disk.tick();
    this.#raft.standAside(this.standsAside);
    const wasHung = this.#isHung;
    this.#isHung = this.#disk.isHung;
    if (this.#isHung && !wasHung) this.#context.onHang?.();
    if (this.standsAside) {
      this.#standAside(this.#asideTicks++);
    } else if (this.#asideTicks > 0) {
      this.#asideTicks = 0;
      this.#context.runtime.log.info({}, 'this member serves again: its disk is well, or the others are no better');
    }
  }

  #standAside(ticks: number): void {
    const { runtime, electionTicks, onStandAside } = this.#context;
    if (ticks === 0) {
      this.#asideAt = runtime.monotonic();
      onStandAside?.();
    }
    if (this.#isHung) this.#reads.abandon(badDisk('not-applied'));
    else this.#releaseReads();
    const attempt = ticks / (handOverTimeouts * electionTicks);
    if (!this.isLeader || !Number.isInteger(attempt)) return;
    const matchOf = (member: MemberId): number => this.#raft.progressOf(member)?.matchIndex ?? 0;
    const targets = this.#disk.betterMembers.sort((a, b) => matchOf(b) - matchOf(a));
    void this.handOver(targets[attempt % targets.length]);
  }
}

/** Bytes of requests proposed, and of entries written or sent, at once. A larger request is a batch by itself. */
const maxBatchBytes: number = 1024 * 1024;

/**
 * Creates raft at the state machine's applied index. Earlier entries, if `recovered` has any, are kept for lagging members, so that a leader that has
 * just started need not send them a snapshot.
 *
 * @throws InvariantError when the log and the state machine do not belong together
 */
function startRaft<R>(options: ReplicaOptions<R>): Raft {
  const { id, runtime, recovered, stateMachine, memory, electionTicks = 10, preVote = true, limits = {} } = options;
  checkRecovered(recovered, stateMachine);
  const { appliedIndex, appliedTerm, confState } = stateMachine;
  const { hardState, entries } = recovered;
  const first = entries[0];
  const isCatchUp = first !== undefined && first.index <= appliedIndex;
  return new Raft({
    id,
    incarnation: memory?.incarnation ?? 1,
    electionTimeoutTicks: electionTicks,
    heartbeatTicks: 1,
    preVote,
    checkQuorum: true,
    maxUncommittedBytes: limits.maxUncommittedBytes ?? defaultLimits.maxUncommittedBytes,
    maxUnappliedBytes: limits.maxUnappliedBytes ?? defaultLimits.maxUnappliedBytes,
    maxEntriesPerAppendBytes: maxBatchBytes,
    maxInflightAppends: 256,
    maxInflightBytes: 8 * maxBatchBytes,
    electionTimeoutJitter: () => runtime.random(),
    initial: {
      hardState,
      confState,
      compacted: isCatchUp ? { index: first.index, term: first.term } : { index: appliedIndex, term: appliedTerm },
      entries: isCatchUp ? entries.slice(1) : entries,
      appliedIndex,
    },
  });
}

/** Checks that the log continues the state machine: entries are written to the log first, and kept until the state machine is durable. */
function checkRecovered<R>(recovered: RecoveredLog, stateMachine: StateMachine<R>): void {
  const { hardState, entries } = recovered;
  const { appliedIndex, appliedTerm } = stateMachine;
  const first = entries[0];
  const last = entries.at(-1);
  const at = entries.find((entry) => entry.index === appliedIndex);
  const state = `the state machine is at ${appliedTerm}/${appliedIndex}`;
  if ((hardState?.term ?? 0) < appliedTerm) throw new InvariantError(`${state} and the log's term is ${hardState?.term ?? 'missing'}`);
  if (first && first.index > appliedIndex + 1) throw new InvariantError(`${state} and the log begins at ${first.index}`);
  if (last && last.index < appliedIndex) throw new InvariantError(`${state} and the log ends at ${last.index}`);
  if (at && at.term !== appliedTerm) throw new InvariantError(`${state} and the log has term ${at.term} there`);
}
