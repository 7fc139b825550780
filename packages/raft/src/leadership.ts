import { invariant } from './invariant.ts';
import type { Member } from './member.ts';
import { Progress } from './progress.ts';
import { quorumReached, quorumSize } from './quorum.ts';
import { type IndexedRead, type Read, ReadRounds } from './reads.ts';
import {
  type AppendEntriesResponse,
  type DropReason,
  type Entry,
  type HeartbeatResponse,
  type MemberId,
  type MemberProgress,
  noMember,
  type PeerReport,
  type ProposalResult,
  type Propose,
  type ReadIndex,
} from './types.ts';

const noBytes = new Uint8Array(0);

/** State of a leader during one term: created when it wins the election, and discarded when it steps down. */
export class Leadership {
  readonly #member: Member;
  /** The other members, by ascending id. */
  #others: Progress[] = [];
  readonly #reads: ReadRounds = new ReadRounds();
  /** Number of the last round of heartbeats in this term. */
  #round = 0;
  /** Number of rounds sent because the heartbeat interval passed. Reads cause additional rounds. */
  #beat = 0;
  #heartbeatElapsed = 0;
  #quorumElapsed = 0;
  /** The next membership change may be proposed once this index is applied. */
  #pendingConfIndex: number;
  #transferee: MemberId = noMember;
  #transferElapsed = 0;
  /** Voters that did not take over leadership in time. */
  readonly #failedTransferees: Set<MemberId> = new Set();
  #snapshotsFor: MemberId[] = [];
  /** Entries of the last append. Most members are sent the same ones. */
  #lastBatch: { from: number; to: number; entries: readonly Entry[] } = { from: 0, to: 0, entries: [] };
  readonly #scratch: number[] = [];

  constructor(member: Member) {
    this.#member = member;
    // Any unapplied entry may be a membership change.
    this.#pendingConfIndex = member.log.lastIndex;
    this.#followConf();
    member.log.append(member.term, 'normal', noBytes);
  }

  // ---- members ----

  get progress(): readonly MemberProgress[] {
    return this.#others.map((progress) => progress.toMemberProgress());
  }

  progressOf(member: MemberId): MemberProgress | undefined {
    return this.#find(member)?.toMemberProgress();
  }

  #find(member: MemberId): Progress | undefined {
    // For a handful of members this is cheaper than a map with bigint keys.
    return this.#others.find((progress) => progress.member === member);
  }

  /** Updates the tracked members after a configuration change. */
  followConf(): void {
    this.#followConf();
    if (this.#transferee !== noMember && !this.#find(this.#transferee)?.isVoter) this.#transferee = noMember;
    // A smaller cluster may already have a quorum for pending entries and reads.
    this.advanceCommit();
    this.#confirmReads();
    this.#handOver();
  }

  /**
   * Transfers leadership away from a leader that was removed. Until another voter takes over it keeps leading, without
   * counting itself or accepting proposals: otherwise the others might not learn that the removal is committed, and would
   * still need its vote.
   */
  #handOver(): void {
    if (this.#member.isVoter || this.#transferee !== noMember) return;
    const isUntried = ({ member, isVoter }: Progress): boolean => isVoter && !this.#failedTransferees.has(member);
    // Tries each voter in turn: even an active one with a complete log may be unable to campaign.
    if (!this.#others.some(isUntried)) this.#failedTransferees.clear();
    const voters = this.#others.filter(isUntried);
    const rank = ({ isActive, matchIndex }: Progress): number => (isActive ? matchIndex + 1 : 0);
    const [best] = voters.sort((a, b) => rank(b) - rank(a));
    if (best) this.transferTo(best.member);
  }

  #followConf(): void {
    const { conf, id, log, config } = this.#member;
    const take = (member: MemberId, isVoter: boolean): Progress => {
      const known = this.#find(member) ?? new Progress(member, isVoter, log.lastIndex + 1, config);
      known.isVoter = isVoter;
      return known;
    };
    this.#others = [...conf.voters.map((voter) => take(voter, true)), ...conf.learners.map((learner) => take(learner, false))]
      .filter(({ member }) => member !== id)
      .sort((a, b) => (a.member < b.member ? -1 : 1));
  }

  /** Marks a member as active. Any message of the current term proves that it is alive. */
  markActive(member: MemberId): void {
    const progress = this.#find(member);
    if (progress) progress.isActive = true;
  }

  /** Returns the highest value that a quorum of the voters has reached. */
  #quorumReached(own: number, of: (progress: Progress) => number): number {
    this.#scratch.length = 0;
    if (this.#member.isVoter) this.#scratch.push(own);
    for (const progress of this.#others) if (progress.isVoter) this.#scratch.push(of(progress));
    return quorumReached(this.#scratch);
  }

  // ---- time ----

  /**
   * Advances time by one tick.
   * @returns false if the leader must step down, because it heard from no quorum for an election timeout (thesis section
   * 6.2).
   */
  tick(): boolean {
    const { electionTimeoutTicks, heartbeatTicks } = this.#member.config;
    this.#tickTransfer();
    this.#handOver();
    this.#quorumElapsed += 1;
    if (this.#quorumElapsed >= electionTimeoutTicks && !this.#checkQuorum()) return false;
    this.#heartbeatElapsed += 1;
    if (this.#heartbeatElapsed < heartbeatTicks) return true;
    this.#heartbeatElapsed = 0;
    this.#beat += 1;
    this.#sendHeartbeats(true);
    return true;
  }

  #checkQuorum(): boolean {
    this.#quorumElapsed = 0;
    const { config, conf, isVoter } = this.#member;
    let heard = isVoter ? 1 : 0;
    for (const progress of this.#others) {
      if (progress.isVoter && progress.isActive) heard += 1;
      progress.isActive = false;
      // The transfer may have ended without a report.
      progress.mayResendSnapshot = true;
    }
    return !config.checkQuorum || heard >= quorumSize(conf.voters.length);
  }

  // ---- heartbeats ----

  #sendHeartbeats(toLearners: boolean): void {
    const { id: from, term, log, messages } = this.#member;
    this.#round += 1;
    for (const progress of this.#others) {
      if (!progress.isVoter && !toLearners) continue;
      const leaderCommit = progress.commitToSend(log.committedIndex);
      messages.push({ type: 'heartbeat', from, to: progress.member, term, leaderCommit, round: this.#round });
    }
  }

  onHeartbeatResponse({ from, round }: HeartbeatResponse): void {
    const progress = this.#find(from);
    // The answer of a stranger may be meant for a clone of this member.
    if (!progress) return;
    invariant(round <= this.#round, () => `a member answers round ${round} of heartbeats, and ${this.#round} were sent`);
    progress.answeredHeartbeat(this.#beat);
    if (round <= progress.round) return;
    progress.round = round;
    this.#confirmReads();
  }

  // ---- replication ----

  /** True if {@link prepare} has messages to send. */
  get isDue(): boolean {
    if (this.#snapshotsFor.length > 0 || (this.#reads.hasWaiting && this.#hasCommittedInTerm)) return true;
    const { lastIndex, committedIndex } = this.#member.log;
    for (const progress of this.#others) if (progress.isAppendDue(lastIndex) || progress.isCommitDue(committedIndex)) return true;
    return false;
  }

  /** Creates the messages that are due, once for everything that arrived since the last call. */
  prepare(): void {
    this.#beginReads();
    const { log } = this.#member;
    for (const progress of this.#others) {
      while (progress.isAppendDue(log.lastIndex)) this.#sendAppend(progress);
      if (progress.isCommitDue(log.committedIndex)) this.#sendCommit(progress);
    }
  }

  takeSnapshotsFor(): readonly MemberId[] {
    const members = this.#snapshotsFor;
    if (members.length > 0) this.#snapshotsFor = [];
    return members;
  }

  #sendAppend(progress: Progress): void {
    const { id: from, term, log, messages, config } = this.#member;
    const prevLogIndex = progress.state === 'snapshot' ? log.compactedIndex : progress.nextIndex - 1;
    const prevLogTerm = log.termAt(prevLogIndex);
    if (prevLogTerm === undefined) {
      this.#askForSnapshot(progress);
      return;
    }
    const to = progress.mayCarryEntries ? log.batchEnd(prevLogIndex, config.maxEntriesPerAppendBytes) : prevLogIndex;
    const entries = this.#batch(prevLogIndex, to);
    const leaderCommit = log.committedIndex;
    messages.push({ type: 'appendEntries', from, to: progress.member, term, prevLogIndex, prevLogTerm, entries, leaderCommit });
    progress.sent(to, to > prevLogIndex, log.bytesBetween(prevLogIndex, to), leaderCommit, this.#beat);
  }

  #sendCommit(progress: Progress): void {
    const { id: from, term, log, messages } = this.#member;
    messages.push({ type: 'commit', from, to: progress.member, term, leaderCommit: progress.commitToSend(log.committedIndex) });
  }

  #batch(from: number, to: number): readonly Entry[] {
    const last = this.#lastBatch;
    if (last.from !== from || last.to !== to) this.#lastBatch = { from, to, entries: this.#member.log.slice(from, to) };
    return this.#lastBatch.entries;
  }

  /** Requests a snapshot for an active member. For one that is down, reading the state would be wasted work. */
  #askForSnapshot(progress: Progress): void {
    if (!progress.isActive) {
      progress.pause(this.#beat);
      return;
    }
    progress.becomeSnapshot(this.#beat);
    this.#snapshotsFor.push(progress.member);
  }

  /** Probes the member when it next answers a heartbeat. */
  #probeLater(progress: Progress): void {
    progress.becomeProbe();
    progress.pause(this.#beat);
  }

  onAppendResponse(response: AppendEntriesResponse): void {
    const progress = this.#find(response.from);
    if (!progress) return;
    if (response.rejected) this.#onRejected(progress, response);
    else this.#onAccepted(progress, response.index);
  }

  #onAccepted(progress: Progress, index: number): void {
    const { log } = this.#member;
    invariant(index <= log.lastIndex, () => `a member holds ${index}, this leader ends at ${log.lastIndex}`);
    const isNews = progress.matched(index);
    if (progress.state === 'probe' && index === progress.matchIndex) progress.becomeReplicate();
    if (progress.state === 'snapshot' && progress.matchIndex >= log.compactedIndex) progress.becomeReplicate();
    if (isNews && index > log.committedIndex) this.advanceCommit();
    if (progress.member === this.#transferee) this.#continueTransfer();
  }

  #onRejected(progress: Progress, { index, hintIndex, hintTerm }: AppendEntriesResponse): void {
    // The response is outdated or repeated: the member is known to match here.
    if (index <= progress.matchIndex) return;
    if (progress.state === 'replicate') progress.becomeProbe();
    else if (progress.state === 'snapshot') this.#onSnapshotMissing(progress);
    else if (index === progress.nextIndex - 1) progress.backTo(this.#member.log.lastIndexUpToTerm(hintIndex, hintTerm));
  }

  /**
   * Called when a member in state `snapshot` rejects an append. While it restores a snapshot, a member does not respond.
   * So a rejection after delivery means that the snapshot did not help, and the member needs another one. A transfer
   * without a report is requested again after a while, because the report may be lost.
   */
  #onSnapshotMissing(progress: Progress): void {
    if (progress.mayResendSnapshot) this.#probeLater(progress);
  }

  report({ type, member }: PeerReport): void {
    const progress = this.#find(member);
    if (!progress) return;
    if (type === 'unreachable' && progress.state === 'replicate') this.#probeLater(progress);
    if (progress.state !== 'snapshot') return;
    if (type === 'snapshotFailed') this.#probeLater(progress);
    if (type === 'snapshotDelivered') progress.mayResendSnapshot = true;
  }

  /**
   * Commits what a quorum holds. Only entries of the leader's own term are committed by counting replicas. Earlier
   * entries are committed with them (thesis section 3.6.2).
   */
  advanceCommit(): void {
    const { log, term } = this.#member;
    const held = this.#quorumReached(log.durableIndex, ({ matchIndex }) => matchIndex);
    if (held > log.committedIndex && log.termAt(held) === term) log.commitTo(held);
  }

  get #hasCommittedInTerm(): boolean {
    const { log, term } = this.#member;
    return log.termAt(log.committedIndex) === term;
  }

  // ---- proposals ----

  propose(type: Entry['type'], data: Uint8Array): ProposalResult {
    const reason = this.#dropReason(type, data);
    if (reason) return { status: 'dropped', reason };
    const { term, index } = this.#member.log.append(this.#member.term, type, data);
    if (type === 'confChange') this.#pendingConfIndex = index;
    return { status: 'appended', term, index };
  }

  get uncommittedBytes(): number {
    const { log } = this.#member;
    return log.bytesBetween(log.committedIndex, log.lastIndex);
  }

  #dropReason(type: Entry['type'], data: Uint8Array): DropReason | undefined {
    const { isVoter, config, log } = this.#member;
    const { uncommittedBytes } = this;
    if (!isVoter) return 'notMember';
    if (this.#transferee !== noMember) return 'transferringLeadership';
    if (uncommittedBytes > 0 && uncommittedBytes + data.length > config.maxUncommittedBytes) return 'tooMuchUncommitted';
    if (type !== 'confChange') return undefined;
    // Without this, the leaders of two terms could each change one member and have quorums that do not overlap (Ongaro,
    // raft-dev, July 2015).
    if (!this.#hasCommittedInTerm) return 'ownTermNotCommitted';
    return this.#pendingConfIndex > log.appliedIndex ? 'confChangePending' : undefined;
  }

  /** Appends forwarded proposals. A dropped one gets no response, and its proposer runs into a timeout. */
  onPropose({ from, incarnation, sequence, entries }: Propose): void {
    if (!this.#find(from)?.arrivals.isNew(incarnation, sequence)) return;
    for (const { type, data } of entries) this.propose(type, data);
  }

  // ---- reads ----

  read(context: Uint8Array): void {
    this.#reads.add({ context });
  }

  onReadIndex({ from, incarnation, sequence }: ReadIndex): void {
    this.#reads.add({ from, incarnation, sequence });
  }

  /**
   * Starts a round of heartbeats for the waiting reads, to confirm that no newer leader exists. A new leader first waits
   * until an entry of its own term is committed: before that it does not know the latest commit index (thesis section
   * 6.4).
   */
  #beginReads(): void {
    if (!this.#reads.hasWaiting || !this.#hasCommittedInTerm) return;
    const { isSoleVoter, log } = this.#member;
    if (!isSoleVoter) this.#sendHeartbeats(false);
    this.#reads.begin(this.#round, log.committedIndex);
    if (isSoleVoter) this.#answerReads(this.#reads.confirm(this.#round));
  }

  #confirmReads(): void {
    if (this.#reads.hasAsked) this.#answerReads(this.#reads.confirm(this.#quorumReached(this.#round, ({ round }) => round)));
  }

  get soleReadIndex(): number | undefined {
    return this.#member.isSoleVoter && this.#hasCommittedInTerm ? this.#member.log.committedIndex : undefined;
  }

  #answerReads(reads: readonly IndexedRead[]): void {
    const { messages, readStates } = this.#member;
    for (const { read, index } of reads) this.#answerRead(read, index, messages, readStates);
  }

  #answerRead(read: Read, index: number, messages: Member['messages'], readStates: Member['readStates']): void {
    if ('context' in read) {
      readStates.push({ index, context: read.context });
      return;
    }
    const { from: to, incarnation, sequence } = read;
    const { id: from, term } = this.#member;
    messages.push({ type: 'readIndexResponse', from, to, term, incarnation, sequence, index });
  }

  // ---- transfer ----

  get transferee(): MemberId {
    return this.#transferee;
  }

  /** @returns false if the target is not another voter. */
  transferTo(target: MemberId): boolean {
    if (!this.#find(target)?.isVoter) return false;
    if (this.#transferee !== target) {
      this.#transferee = target;
      this.#transferElapsed = 0;
      this.#continueTransfer();
    }
    return true;
  }

  #tickTransfer(): void {
    if (this.#transferee === noMember) return;
    this.#transferElapsed += 1;
    if (this.#transferElapsed < this.#member.config.electionTimeoutTicks) {
      this.#continueTransfer();
      return;
    }
    this.#failedTransferees.add(this.#transferee);
    this.#transferee = noMember;
  }

  /** Tells the target to campaign once it holds the whole log. Repeated on every tick, because the message may be lost. */
  #continueTransfer(): void {
    const target = this.#transferee;
    if (this.#find(target)?.matchIndex !== this.#member.log.lastIndex) return;
    const { id: from, term, messages } = this.#member;
    messages.push({ type: 'timeoutNow', from, to: target, term });
  }
}
