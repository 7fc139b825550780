import { type Runtime, type Timer, timerMaxMs, toleratedMs } from '@conclave/wire';
import type { LeaseListener, LeaseSource } from '../lease/lease-table.ts';
import { refusal } from '../refusal.ts';
import { type CheckpointLog, type CountedLease, checkpointPaceMs, LeaseCheckpoints } from './lease-checkpoints.ts';

export interface LeaseKeeperOptions {
  readonly runtime: Runtime;
  readonly table: LeaseSource;
  /** Proposes a LeaseRevoke that is valid in this term only. Its result is ignored: `table` reports when the lease is gone. */
  readonly revoke: (id: bigint, term: number) => Promise<unknown>;
  /** Tells whether a revoke of the lease is committed, but not applied. Another one could end a lease that gets the same id meanwhile. */
  readonly isRevoking?: (id: bigint) => boolean;
  readonly checkpoints: CheckpointLog;
  /**
   * Resolves once this member has confirmed that it leads and has applied every acknowledged write; rejects when it cannot. With a
   * lease, only the writes that grant or revoke it are certainly applied.
   */
  readonly confirmLeadership: (lease?: bigint) => Promise<void>;
  readonly electionTimeoutMs: number;
}

/** Revokes in progress at once. It keeps up the full pace while a commit takes up to 256 ms. */
const inFlightMax = 256;
/** Revokes that may begin at once, and that may be in progress while they wait to be applied. Clients' writes wait behind those. */
const burstMax = 16;
/** Average time between revokes, 1000 a second at most: thousands of expiring leases must not crowd out client requests. */
const revokeSpacingMs = 1;
/** Number of leases above which a new leader spreads equal deadlines, so that fewer expire per second than can be revoked. */
const pileSize = 1000;
const pileSpacingMs = 1000 / 750;
/** Extra time that a leader gives more than `pileSize` leases after its start: a part of the TTL, and the limit in milliseconds. */
const returnPart = 0.3;
const returnMsMax = 3000;
/** Number of revoked leases that may stay in the heap before it is rebuilt. */
const deadMax = 500;
/** Pause after a failed revoke. */
const retryMs = 1000;
/** Longest silence before a checkpoint, which a new leader adds to a lease. A healthy holder of five minutes renews just in time. */
const silenceMsMax = 101_000;
/** Countdowns that are looked at in one turn. After a change of leader, those of all long leases are due together, again and again. */
const collectMax = 5000;

/** A lease as the leader counts it down. */
export interface LeaseRemaining {
  /** Whole seconds until expiry; 0 for an expired lease that is not revoked yet. */
  readonly remainingSeconds: number;
  readonly grantedSeconds: number;
}

/** A lease on the leader. */
interface Countdown extends Due, CountedLease {
  /** Instant from which the lease needs a checkpoint. A renewal moves it. */
  silentAt: number;
  /** Position in the heap: at most `deadline`, except during the pause after a failed revoke. A renewal does not move it. */
  dueAt: number;
  /** Callbacks of renewals that came after the expiry. They get true once the lease is revoked, false if leadership is lost. */
  readonly late: ((isRevoked: boolean) => void)[];
}

/** Returns the minimum TTL in seconds: one and a half election timeouts, so that a change of leader alone expires no lease. */
export function minLeaseTtlSeconds(electionTimeoutMs: number): number {
  return Math.ceil((1.5 * electionTimeoutMs) / 1000);
}

/** Returns the time without a renewal after which a lease gets a checkpoint. Clients renew after a third of the TTL, Go's up to 500 ms later. */
function silenceMs(ttlSeconds: number): number {
  return Math.min(ttlSeconds * 500 + 500, silenceMsMax);
}

/**
 * Decides when leases expire. The replicated table holds each lease's TTL; its deadline exists in the leader's memory only, on its monotonic clock.
 * A new leader continues a lease from its checkpoint. Without one it cannot know the last renewal, and restarts the full TTL. An expired
 * lease is revoked through the log, like a client's revoke, so all members agree when it ended. A revoke proposed in an older term is refused by `Proposals` and by `apply`:
 * otherwise a leader that hung and was deposed would end live leases.
 */
export class LeaseKeeper implements LeaseListener {
  /** Counts for `/metrics`. */
  readonly counts = { renewed: 0, expired: 0 };
  readonly #options: LeaseKeeperOptions;
  readonly #countdowns: Map<bigint, Countdown> = new Map();
  /** Every countdown, except for expired ones in `#expired` or being revoked. */
  readonly #heap: DeadlineHeap<Countdown> = new DeadlineHeap();
  /** Expired leases in order of expiry. Revokes of the first `#begunCount` have begun. */
  #expired: Countdown[] = [];
  #begunCount = 0;
  /** Revokes in progress, the oldest first. */
  readonly #inFlight = new Set<Countdown>();
  /** Earliest instant of the next revoke. Each revoke moves it ahead by `revokeSpacingMs`. */
  #pace = 0;
  #isPrimary = false;
  /** Set while this member leads. */
  #checkpoints: LeaseCheckpoints | undefined;
  /** Term in which this member leads. It may have ended before `demote` is called. */
  #term = 0;
  #timer: Timer | undefined;
  #timerDue = Number.POSITIVE_INFINITY;

  constructor(options: LeaseKeeperOptions) {
    this.#options = options;
    options.table.listen(this);
  }

  /** Minimum TTL of a lease in seconds. Smaller requests are raised to it before they are proposed. */
  get minTtlSeconds(): number {
    return minLeaseTtlSeconds(this.#options.electionTimeoutMs);
  }

  /**
   * Restarts the TTL of a lease. Resolves with the TTL in seconds, or with 0 for an unknown or expired lease. For an expired one it waits until the
   * lease is revoked, so that its keys are gone when the caller learns of the expiry. Rejects with `no-leader` when this member no longer leads,
   * and as the read barrier and proposals do.
   */
  async renew(id: bigint): Promise<number> {
    await this.#options.confirmLeadership(id);
    return this.#restart(id);
  }

  #restart(id: bigint): number | Promise<number> {
    if (this.#checkpoints === undefined) throw refusal('no-leader');
    const countdown = this.#countdowns.get(id);
    if (countdown === undefined) return 0;
    const now = this.#options.runtime.monotonic();
    if (countdown.deadline <= now) return this.#afterRevoke(countdown);
    countdown.deadline = now + countdown.ttlSeconds * 1000;
    countdown.silentAt = now + silenceMs(countdown.ttlSeconds);
    // The holder counts a full TTL from the answer, so the next leader must not find a checkpoint.
    const clearing = this.#checkpoints.clear(countdown);
    if (clearing !== undefined) return clearing.then(() => this.#restart(id));
    this.counts.renewed++;
    return countdown.ttlSeconds;
  }

  async #afterRevoke(countdown: Countdown): Promise<number> {
    const isRevoked = await new Promise<boolean>((resolve) => {
      countdown.late.push(resolve);
    });
    if (!isRevoked) throw refusal('no-leader');
    return 0;
  }

  /** Resolves with the remaining time of a lease, or undefined for an unknown one. Rejects as {@link renew} does. */
  async remaining(id: bigint): Promise<LeaseRemaining | undefined> {
    await this.#options.confirmLeadership();
    if (!this.#isPrimary) throw refusal('no-leader');
    const remainingSeconds = this.remainingSeconds(id);
    if (remainingSeconds === undefined) return undefined;
    return { remainingSeconds, grantedSeconds: this.#countdowns.get(id)!.ttlSeconds };
  }

  /** Returns true if this member counts the lease down as the leader of `term`. */
  isCounting(id: bigint, term: number): boolean {
    return term === this.#term && this.#countdowns.has(id);
  }

  /** Remaining seconds by this member's own count; undefined unless it leads. */
  remainingSeconds(id: bigint): number | undefined {
    const expiresAt = this.expiresAt(id);
    if (expiresAt === undefined) return undefined;
    return Math.max(0, Math.floor((expiresAt - this.#options.runtime.monotonic()) / 1000));
  }

  /** Instant at which a lease expires, on `runtime.monotonic()`; undefined unless this member leads. */
  expiresAt(id: bigint): number | undefined {
    return this.#countdowns.get(id)?.deadline;
  }

  /**
   * Called when this member leads in `term` and has applied everything that earlier leaders committed.
   *
   * @param lastLedMs - time for which this member knew the leader before; 0 if unknown
   */
  promote(term: number, lastLedMs: number): void {
    // A second start within a term would overlook a checkpoint that is under way.
    if (this.#isPrimary && term === this.#term) return;
    if (this.#isPrimary) this.demote();
    this.#isPrimary = true;
    this.#term = term;
    this.#pace = 0;
    const { runtime, table, electionTimeoutMs } = this.#options;
    const { clockMs } = table;
    const checkpoints = new LeaseCheckpoints(runtime, this.#options.checkpoints, { term, clockMs });
    this.#checkpoints = checkpoints;
    const leases: { readonly id: bigint; readonly ttlSeconds: number; leftMs: number; readonly hasCheckpoint: boolean }[] = [];
    table.forEach((id, ttlSeconds, endsAtMs) => {
      // The holder gets time to find this leader. It is not stored, so that it does not add up over many terms.
      const fullMs = ttlSeconds * 1000 + electionTimeoutMs;
      const leftMs = endsAtMs === 0 ? fullMs : Math.min(fullMs, endsAtMs - clockMs + 2 * electionTimeoutMs);
      leases.push({ id, ttlSeconds, leftMs, hasCheckpoint: endsAtMs !== 0 });
    });
    if (lastLedMs === 0 && leases.length > pileSize)
      for (const lease of leases) if (!lease.hasCheckpoint) lease.leftMs += Math.min(returnMsMax, returnPart * lease.ttlSeconds * 1000);
    leases.sort((a, b) => a.leftMs - b.leftMs);
    const now = runtime.monotonic();
    let earliest = now;
    for (const { id, ttlSeconds, leftMs, hasCheckpoint } of leases) {
      const deadline = Math.max(now + leftMs, earliest);
      const waitMs = electionTimeoutMs + silenceMs(ttlSeconds);
      // If terms are too short to tell a silent holder from a healthy one, every lease gets a checkpoint. A follower notices the end
      // of a term up to two election timeouts late.
      const isHurried = lastLedMs < waitMs + checkpointPaceMs + 2 * electionTimeoutMs;
      const countdown = this.#add(id, ttlSeconds, deadline, now + (isHurried ? checkpointPaceMs : waitMs));
      if (hasCheckpoint) checkpoints.inherit(countdown);
      if (leases.length > pileSize) earliest = deadline + pileSpacingMs;
    }
    this.#arm();
  }

  /** Called when this member stops leading, or stops. */
  demote(): void {
    this.#isPrimary = false;
    this.#checkpoints?.end();
    this.#checkpoints = undefined;
    this.#timer?.cancel();
    this.#timer = undefined;
    this.#timerDue = Number.POSITIVE_INFINITY;
    const late = [...this.#countdowns.values()].flatMap((countdown) => countdown.late);
    this.#countdowns.clear();
    this.#heap.clear();
    this.#expired = [];
    this.#begunCount = 0;
    for (const wake of late) wake(false);
  }

  granted(id: bigint, ttlSeconds: number): void {
    if (!this.#isPrimary) return;
    const now = this.#options.runtime.monotonic();
    this.#add(id, ttlSeconds, now + ttlSeconds * 1000, now + silenceMs(ttlSeconds));
    this.#arm();
  }

  revoked(id: bigint): void {
    const countdown = this.#countdowns.get(id);
    if (countdown === undefined) return;
    this.#countdowns.delete(id);
    this.#checkpoints?.forget(countdown);
    // Countdowns of revoked leases stay in the heap until they are due, which may take long. Rebuild it when they are the majority.
    if (this.#heap.size > 2 * this.#countdowns.size + deadMax) this.#heap.retain((item) => this.#countdowns.get(item.id) === item);
    for (const wake of countdown.late) wake(true);
  }

  #add(id: bigint, ttlSeconds: number, deadline: number, silentAt: number): Countdown {
    const countdown: Countdown = { id, ttlSeconds, deadline, silentAt, dueAt: Math.min(silentAt, deadline), late: [] };
    this.#countdowns.set(id, countdown);
    this.#heap.push(countdown);
    return countdown;
  }

  /** Sets the timer to the next deadline or revoke, if that is earlier than the timer's. */
  #arm(): void {
    const dueAt = Math.min(this.#heap.peek()?.dueAt ?? Number.POSITIVE_INFINITY, this.#nextRevokeAt());
    if (dueAt >= this.#timerDue) return;
    this.#timer?.cancel();
    this.#timerDue = dueAt;
    const leftMs = dueAt - this.#options.runtime.monotonic();
    // A simulated clock does not advance by a rounding error, so the timer would repeat for ever.
    const delay = leftMs > 0 ? Math.min(Math.max(1, leftMs), timerMaxMs) : 0;
    // In the background: the replica's ticker keeps the process alive.
    this.#timer = this.#options.runtime.timer(delay, () => this.#onTimer(), { background: true });
  }

  #nextRevokeAt(): number {
    return this.#begunCount < this.#expired.length && this.#hasRoom ? this.#pace : Number.POSITIVE_INFINITY;
  }

  /** More revokes in progress help only while they wait for the network and the disks, and not while they wait to be applied. */
  get #hasRoom(): boolean {
    if (this.#inFlight.size < burstMax) return true;
    const [oldest] = this.#inFlight;
    return this.#inFlight.size < inFlightMax && this.#options.isRevoking?.(oldest!.id) !== true;
  }

  #onTimer(): void {
    this.#timer = undefined;
    this.#timerDue = Number.POSITIVE_INFINITY;
    this.#collectDue();
    this.#revokeExpired();
    this.#arm();
  }

  #collectDue(): void {
    const now = this.#options.runtime.monotonic();
    for (let count = 0; count < collectMax; count++) {
      const top = this.#heap.peek();
      if (top === undefined || top.dueAt > now) return;
      this.#heap.pop();
      if (this.#countdowns.get(top.id) !== top) continue; // Revoked since.
      if (top.deadline <= now) {
        this.#expired.push(top);
      } else {
        const isSilent = top.silentAt <= now;
        if (isSilent) this.#checkpoints?.add(top);
        top.dueAt = Math.min(isSilent ? now + silenceMs(top.ttlSeconds) : top.silentAt, top.deadline);
        this.#heap.push(top);
      }
    }
  }

  #revokeExpired(): void {
    const now = this.#options.runtime.monotonic();
    while (this.#begunCount < this.#expired.length && this.#hasRoom && this.#pace <= now) {
      const countdown = this.#expired[this.#begunCount]!;
      this.#begunCount += 1;
      if (this.#countdowns.get(countdown.id) !== countdown) continue; // Revoked since.
      // Unused capacity accumulates only up to `burstMax` revokes.
      this.#pace = Math.max(this.#pace, now - burstMax * revokeSpacingMs) + revokeSpacingMs;
      this.#revoke(countdown);
    }
    if (this.#begunCount < this.#expired.length) return;
    this.#expired = [];
    this.#begunCount = 0;
  }

  #revoke(countdown: Countdown): void {
    const { runtime, revoke, isRevoking } = this.#options;
    if (isRevoking?.(countdown.id) === true) {
      countdown.dueAt = runtime.monotonic() + retryMs;
      this.#heap.push(countdown);
      return;
    }
    this.#inFlight.add(countdown);
    const settled = (): void => {
      this.#inFlight.delete(countdown);
      if (this.#countdowns.get(countdown.id) === countdown) {
        countdown.dueAt = runtime.monotonic() + retryMs;
        this.#heap.push(countdown);
      } else if (this.#isPrimary) {
        this.counts.expired++;
      }
      if (!this.#isPrimary) return;
      this.#revokeExpired();
      this.#arm();
    };
    revoke(countdown.id, this.#term).then(settled, (err: unknown) => {
      if (this.#isPrimary) {
        const hasLasted = runtime.monotonic() - countdown.deadline >= toleratedMs;
        const fields = { lease: countdown.id.toString(16), err, ...(hasLasted && { code: 'CONCLAVE_UPKEEP_FAILING' }) };
        runtime.log.warn(fields, 'revoking an expired lease failed, trying again');
      }
      settled();
    });
  }
}

/** An item with a deadline, which must not change while the item is in a heap. */
interface Due {
  dueAt: number;
}

/** A binary heap with the earliest deadline on top. */
export class DeadlineHeap<T extends Due> {
  readonly #items: T[] = [];

  get size(): number {
    return this.#items.length;
  }

  peek(): T | undefined {
    return this.#items[0];
  }

  clear(): void {
    this.#items.length = 0;
  }

  push(item: T): void {
    const items = this.#items;
    let at = items.length;
    items.push(item);
    while (at > 0) {
      const parent = (at - 1) >> 1;
      if (items[parent]!.dueAt <= item.dueAt) break;
      items[at] = items[parent]!;
      at = parent;
    }
    items[at] = item;
  }

  /** Drops the other items. */
  retain(isKept: (item: T) => boolean): void {
    for (const item of this.#items.splice(0)) if (isKept(item)) this.push(item);
  }

  pop(): T | undefined {
    const items = this.#items;
    const top = items[0];
    const last = items.pop();
    if (items.length > 0) this.#sink(last!);
    return top;
  }

  /** Replaces the top by `item`. */
  #sink(item: T): void {
    const items = this.#items;
    let at = 0;
    for (;;) {
      let child = 2 * at + 1;
      if (child + 1 < items.length && items[child + 1]!.dueAt < items[child]!.dueAt) child += 1;
      if (child >= items.length || items[child]!.dueAt >= item.dueAt) break;
      items[at] = items[child]!;
      at = child;
    }
    items[at] = item;
  }
}
