import type { Runtime, Timer } from '@conclave/wire';

/** Time for which the first renewal after an outage may hold back other work. */
const renewalMs = 2_000;
/** Further time, as a multiple of the time that the first connection took to open, and its limit. A crowded member is slow at both. */
const crowdFactor = 2;
const crowdMsMax = 6_000;
/** Time for that renewal if it needs a login first. */
const loginMs = 15_000;
/** Longest random wait after that renewal, as a multiple of the time that it took. */
const spreadFactor = 4;
const spreadMsMax = 8_000;
/** Longest step of a wait, and the delay of a timer from which the event loop counts as stalled. */
export const stepMs = 250;
/** Longest further wait of a congested process, as a multiple of the longest delay of a timer, and in milliseconds. */
const congestionFactor = 8;
const congestionMsMax = 16_000;
/** Time from the first connection after which late steps count too. */
const patienceMs = 45_000;

/**
 * Orders the work of a client after no endpoint could be reached. A whole fleet returns at that moment, and its leases have only
 * seconds left. So they are renewed first, over the first connection. Other work waits for a random time, which grows with the time
 * that the renewal took: it is milliseconds on an idle store, and seconds on a crowded one.
 *
 * The clients of a fleet may also share a process or its cores. So each wait runs in steps, which do not count while the event
 * loop is congested.
 */
export class Recovery {
  readonly #runtime: Runtime;
  readonly #waiters = new Set<() => void>();
  #stage: 'over' | 'outage' | 'connected' | 'renewing' | 'spreading' = 'over';
  #connectedAt = 0;
  #endedAt = 0;
  #crowdMs = 0;
  /** Failure of the first renewal. */
  #failure: 'ended' | 'overdue' | undefined;
  /** Longest delay of a timer since the outage began. */
  #lateMs = 0;
  /** Number of times that the event loop was blocked since then, and the end of the last. A single stall is no congestion. */
  #stalls = 0;
  #stalledUntil = 0;
  #timer: Timer | undefined;

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  /** Whether watches and new leases must wait. */
  get isUnderWay(): boolean {
    return this.#stage !== 'over';
  }

  /** Whether a member can be reached again, but watches and new leases still wait. */
  get isHoldingBack(): boolean {
    return this.#stage !== 'over' && this.#stage !== 'outage';
  }

  /** Time for the answer to a renewal, after which another member is tried. */
  get answerMs(): number {
    return renewalMs + this.#crowdMs;
  }

  /** Instant at which the last recovery ended, on `runtime.monotonic()`. */
  get endedAt(): number {
    return this.#endedAt;
  }

  /** Whether this process cannot keep up with its recovery, so that nobody may get a new lease yet. */
  get isCongested(): boolean {
    return this.#stalls > 1;
  }

  /** Whether the first connection has not done its job. A congested process is patient with a member that is only slow. */
  get needsAnotherConnection(): boolean {
    if (this.#failure === undefined || !this.isUnderWay) return false;
    return this.#failure === 'ended' || !this.isCongested || this.#runtime.monotonic() - this.#connectedAt >= loginMs;
  }

  /** Whether further connections can wait, because the first one is expected to do its job. */
  get needsOneConnection(): boolean {
    if (!this.isHoldingBack || this.needsAnotherConnection) return false;
    if (this.isCongested) return true;
    return this.#stage !== 'renewing' || this.#runtime.monotonic() - this.#connectedAt < this.answerMs;
  }

  /**
   * Calls back once: when the recovery is over or another outage begins, or at once if no recovery is under way.
   *
   * @returns a function that cancels the wait
   */
  wait(done: () => void): () => void {
    if (this.isUnderWay) this.#waiters.add(done);
    else done();
    return () => void this.#waiters.delete(done);
  }

  /** Called by a timer with the time by which it has fired late. Returns whether that is a sign of congestion. */
  noteDelay(lateMs: number): boolean {
    if (lateMs <= stepMs) return false;
    if (!this.isUnderWay) return true;
    const now = this.#runtime.monotonic();
    if (now - this.#stalledUntil > stepMs) this.#stalls++;
    this.#stalledUntil = now;
    this.#lateMs = Math.max(this.#lateMs, lateMs);
    return true;
  }

  onOutage(): void {
    this.#timer?.cancel();
    this.#stage = 'outage';
    this.#failure = undefined;
    // They wait for an endpoint instead, which keeps the process alive.
    this.#wake();
  }

  /** Called before the streams that wait for an endpoint are opened, with the time that its connection took to open. */
  onConnected(connectMs = 0): void {
    if (this.#stage !== 'outage') return;
    this.#crowdMs = Math.min(crowdMsMax, crowdFactor * connectMs);
    this.#stage = 'connected';
    this.#connectedAt = this.#runtime.monotonic();
    // Ends the recovery of a client that has nothing to renew.
    this.#after(0, () => this.end());
  }

  onRenewalSent(): void {
    if (this.#stage !== 'connected') return;
    this.#stage = 'renewing';
    this.#after(this.answerMs, () => this.#giveUp());
  }

  /** Called when a member has refused the token, as it does after a restart. It works, so the client is patient with it. */
  onTokenRefused(): void {
    if (this.#stage !== 'renewing') return;
    this.#after(Math.max(0, this.#connectedAt + loginMs - this.#runtime.monotonic()), () => this.#giveUp());
  }

  onRenewed(): void {
    if (this.#stage !== 'renewing') return;
    this.#stage = 'spreading';
    const tookMs = this.#runtime.monotonic() - this.#connectedAt;
    const congestionMs = this.isCongested ? Math.min(congestionMsMax, congestionFactor * this.#lateMs) : 0;
    this.#after(this.#runtime.random() * (Math.min(spreadMsMax, spreadFactor * tookMs) + congestionMs), () => this.end());
  }

  /** Called when a member has ended the stream of renewals. Another member may be able to serve it. */
  onRenewalFailed(): void {
    this.#failure = 'ended';
  }

  end(): void {
    this.#timer?.cancel();
    this.#stage = 'over';
    this.#crowdMs = 0;
    this.#lateMs = 0;
    this.#stalls = 0;
    this.#endedAt = this.#runtime.monotonic();
    this.#wake();
  }

  #giveUp(): void {
    this.#failure ??= 'overdue';
    this.onRenewed();
  }

  #wake(): void {
    const waiting = [...this.#waiters];
    this.#waiters.clear();
    for (const done of waiting) done();
  }

  #after(delayMs: number, callback: () => void): void {
    this.#timer?.cancel();
    const thisStepMs = Math.min(stepMs, delayMs);
    const dueAt = this.#runtime.monotonic() + thisStepMs;
    this.#timer = this.#runtime.timer(thisStepMs, () => {
      const now = this.#runtime.monotonic();
      const isRepeated = this.noteDelay(now - dueAt) && this.#stage !== 'connected' && now - this.#connectedAt < patienceMs;
      const leftMs = isRepeated ? delayMs : delayMs - thisStepMs - Math.max(0, now - dueAt);
      if (leftMs > 0) this.#after(leftMs, callback);
      else callback();
    });
  }
}
