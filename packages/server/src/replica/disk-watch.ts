import { type MemberId, noMember } from '@conclave/raft';
import type { AppendQueue } from './append-queue.ts';
import type { ReplicaContext } from './options.ts';
import type { PeerMessaging } from './peer-messaging.ts';
import { OldestWait, RecentPeak } from './waits.ts';

/** Thresholds in election timeouts. An election timeout counts as at least a second here. See "A bad disk" in DESIGN.md. */
const timeouts = {
  /** Disk latency from which a member asks the others for theirs. Below it, the disk counts as healthy. */
  doubt: 0.3,
  /** Latencies of the log and of the database above which a member stands aside, if the other members' disks are instant. */
  log: 0.7,
  database: 2,
  /** Latency of one flush, or of the database, from which the disk of a member that stands aside counts as hung. */
  hang: 3,
  /** Window of the recent peak latencies, and the lifetime of a report. A latency up to this length counts as a spike. */
  recent: 3,
  /** Window in which a latency spike is remembered. */
  spike: 60,
  /** Time without a flush after which the disk is probed. */
  idle: 5,
};
/** Factor by which another member must be quicker. */
const margin = 4;
/** Body of a ping that asks for a report. */
const question = Uint8Array.of(1);

/** The longest recent waits of a member. */
interface Report {
  readonly logMs: number;
  readonly spikeMs: number;
  readonly applyMs: number;
}

type Appends = Pick<AppendQueue<never>, 'counts' | 'isRestoring'>;

/**
 * Decides whether this member stands aside, because its disk holds it up while a majority of others keeps up. The clock is the sum of
 * the ticks, so a pause of the process is no wait.
 */
export class DiskWatch<R> {
  readonly #context: ReplicaContext<R>;
  readonly #appends: Appends;
  readonly #messaging: PeerMessaging<R>;
  readonly #unitMs: number;
  #now = 0;
  /** Advances only while the database has no room. */
  #fullClock = 0;
  readonly #append = new OldestWait();
  readonly #apply = new OldestWait();
  readonly #database = new OldestWait();
  readonly #peaks: Record<'log' | 'spike' | 'apply' | 'database', RecentPeak>;
  #probe: { readonly since: number; readonly done: Promise<void> } | undefined;
  #flushed = 0;
  #flushedAt = 0;
  readonly #reports: Map<MemberId, Report & { readonly askedAt: number }> = new Map();
  readonly #asked: Set<MemberId> = new Set();
  #asideSince: number | undefined;

  constructor(context: ReplicaContext<R>, appends: Appends, messaging: PeerMessaging<R>) {
    this.#context = context;
    this.#appends = appends;
    this.#messaging = messaging;
    this.#unitMs = Math.max(1000, context.electionTimeoutMs);
    const recent = (): RecentPeak => new RecentPeak(this.#ms('recent'));
    this.#peaks = { log: recent(), apply: recent(), database: recent(), spike: new RecentPeak(this.#ms('spike')) };
    messaging.calls.handle('ping', (body) => (body.length === question.length ? this.#answer() : Promise.resolve(body)));
  }

  get standsAside(): boolean {
    return this.#asideSince !== undefined;
  }

  get isHung(): boolean {
    const flushMs = Math.min(this.#logMs, this.#now - this.#flushedAt);
    return this.standsAside && Math.max(flushMs, this.#database.ms) >= this.#ms('hang');
  }

  /** Age of the oldest entry that is committed and not applied. */
  get lagMs(): number {
    return this.#apply.ms;
  }

  /** Longest recent wait for a flush of the log, including the present one. */
  get flushWaitMs(): number {
    return this.#peaks.log.ms;
  }

  /** True if committed entries have waited long for this member's disk, so that others may be far ahead. */
  get isBehind(): boolean {
    const { raft, stateMachine } = this.#context;
    if (this.lagMs < this.#ms('recent') || this.#others.length === 0) return false;
    return stateMachine.isFull || raft.durableIndex <= raft.appliedIndex;
  }

  /** The voters that have lately done much better than this member. */
  get betterMembers(): MemberId[] {
    const { log, database } = this.#peaks;
    const isBetter = (theirMs: number, ownMs: number): boolean => ownMs >= this.#ms('doubt') && ownMs > (margin / 2) * theirMs;
    return this.#reporting(this.#ms('recent'), ({ logMs, applyMs }) => isBetter(logMs, log.ms) || isBetter(applyMs, database.ms));
  }

  /** Called when a member's process is gone. */
  forget(member: MemberId): void {
    this.#reports.delete(member);
  }

  tick(): void {
    this.#measure();
    const needed = Math.floor(this.#context.raft.confState.voters.length / 2) + 1;
    const isInDoubt = Math.max(this.#logMs, this.#database.ms) >= this.#ms('doubt');
    if (this.#asideSince === undefined) {
      if (isInDoubt && this.#farAhead().length >= needed) this.#asideSince = this.#now;
    } else if (this.betterMembers.length < needed) {
      // Forgets the peak latency of a long failure. The others compare their disks with it, and would tolerate too much.
      if (this.#now - this.#asideSince > 2 * this.#ms('recent')) this.#peaks.spike.clear();
      this.#asideSince = undefined;
    }
    const others = this.#others;
    if (others.length < needed) return;
    if (this.#now - this.#flushedAt >= this.#ms(this.standsAside ? 'doubt' : 'idle')) void this.#flush();
    if (isInDoubt || this.standsAside) for (const member of others) void this.#ask(member);
  }

  #ms(name: keyof typeof timeouts): number {
    return timeouts[name] * this.#unitMs;
  }

  get #others(): MemberId[] {
    const { id, raft } = this.#context;
    return raft.confState.voters.filter((voter) => voter !== id);
  }

  get #tickMs(): number {
    return this.#context.electionTimeoutMs / this.#context.electionTicks;
  }

  /** Age of the oldest unfinished flush. */
  get #logMs(): number {
    return Math.max(this.#append.ms, this.#now - (this.#probe?.since ?? this.#now));
  }

  #measure(): void {
    const { raft, stateMachine } = this.#context;
    const { begun, flushed } = this.#appends.counts;
    this.#now += this.#tickMs;
    if (stateMachine.isFull && !this.#appends.isRestoring) this.#fullClock += this.#tickMs;
    if (flushed > this.#flushed) this.#flushedAt = this.#now;
    this.#flushed = flushed;
    this.#append.sample(this.#now, begun, flushed);
    this.#apply.sample(this.#now, raft.commitIndex, raft.appliedIndex);
    this.#database.sample(this.#fullClock, raft.commitIndex, raft.appliedIndex);
    this.#peaks.log.sample(this.#now, this.#logMs);
    this.#peaks.spike.sample(this.#now, this.#logMs);
    this.#peaks.apply.sample(this.#now, this.#apply.ms);
    this.#peaks.database.sample(this.#now, this.#database.ms);
  }

  /** Returns the voters whose disks are much faster than this member's is now. */
  #farAhead(): MemberId[] {
    const isCopying = this.#appends.isRestoring || this.#messaging.receiver?.isReceiving === true || this.#context.isCopying?.() === true;
    const excusedMs = isCopying ? this.#ms('recent') : 0;
    // An append may wait for two flushes, each of which is tolerable.
    const isFlushLong = this.#now - this.#flushedAt >= 2 * this.#ms('doubt');
    const overLogMs = (isFlushLong ? this.#logMs : 0) - this.#ms('log') - excusedMs;
    const overDatabaseMs = this.#database.ms - this.#ms('database') - excusedMs;
    // Only a report that was asked for during this wait shows that the other disk did not stop with this one.
    return this.#reporting(
      this.#ms('log'),
      ({ logMs, spikeMs, applyMs }) =>
        overLogMs >= Math.max(margin * logMs, Math.min(2 * spikeMs, this.#ms('recent') - this.#ms('log'))) ||
        overDatabaseMs >= margin * Math.max(logMs, applyMs),
    );
  }

  #reporting(withinMs: number, holds: (report: Report) => boolean): MemberId[] {
    return this.#others.filter((member) => {
      const report = this.#reports.get(member);
      return report !== undefined && this.#now - report.askedAt < withinMs && holds(report);
    });
  }

  /** Resolves once the disk has completed a flush. */
  #flush(): Promise<void> {
    const { log } = this.#context;
    this.#probe ??= {
      since: this.#now + this.#tickMs,
      done: new Promise<void>((resolve) => (log.probe === undefined ? resolve() : log.probe(resolve))).then(() => {
        this.#probe = undefined;
        this.#flushedAt = this.#now;
      }),
    };
    return this.#probe.done;
  }

  /** Answers with a report, or with nothing if this member could not take over the other's clients. */
  async #answer(): Promise<Uint8Array> {
    const { log, spike, apply } = this.#peaks;
    // An idle disk may hang unnoticed. A disk that is known to be slow gets no further work.
    if (log.ms < this.#ms('doubt')) await this.#flush();
    if (this.standsAside || this.isBehind || this.#context.raft.leader === noMember) return new Uint8Array(0);
    const body = Buffer.alloc(24);
    for (const [at, { ms }] of [log, spike, apply].entries()) body.writeDoubleBE(ms, 8 * at);
    return body;
  }

  async #ask(member: MemberId): Promise<void> {
    const askedAt = this.#now;
    if (this.#asked.has(member) || askedAt - (this.#reports.get(member)?.askedAt ?? 0) < this.#ms('doubt')) return;
    this.#asked.add(member);
    const { calls } = this.#messaging;
    // Without an answer, the last report grows old.
    const body = await calls.call(member, 'ping', question, { timeoutMs: this.#unitMs, isForLeader: false }).catch(() => undefined);
    this.#asked.delete(member);
    const report = body && this.#read(Buffer.from(body));
    if (report !== undefined) this.#reports.set(member, { ...report, askedAt });
  }

  #read(body: Buffer): Report | undefined {
    if (body.length < 24) return undefined;
    return { logMs: body.readDoubleBE(0), spikeMs: body.readDoubleBE(8), applyMs: body.readDoubleBE(16) };
  }
}
