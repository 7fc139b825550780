import { setMaxListeners } from 'node:events';
import { handedOut, type Runtime, type Timer } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import { ConclaveError } from '../errors/conclave-error.ts';
import type { Comparison } from '../kv/comparison.ts';
import type { HeldLease } from '../kv/operation.ts';
import { Feed, type FeedSink, type FeedSource } from '../rx/feed.ts';
import { elapsedMs, type Instant, now } from './instant.ts';

/**
 * - `held`: the server still has the lease, by a cautious local estimate.
 * - `lost`: the lease has expired, or may have. This is final: stop everything that it guards.
 * - `revoked`: this process revoked the lease.
 * - `handed-over`: another process has taken over the lease and renews it.
 */
export type LeaseState = 'held' | 'lost' | 'revoked' | 'handed-over';

/** A successful renewal of a lease. */
export interface LeaseRenewal {
  /** Time for which the lease is now safe without a further renewal, in milliseconds, as {@link Lease.remaining} returns it. */
  readonly remainingMs: number;
}

const endCodes = { lost: 'lease-lost', revoked: 'lease-revoked', 'handed-over': 'lease-handed-over' } as const;

/** Fraction of the TTL from which a stall of the process is named as the cause of a loss. */
const stallPart = 0.25;

/** Owner of leases, which renews and revokes them, and is notified when they end. */
export interface LeaseHolder {
  readonly isClosed: boolean;
  /** Called when the lease is no longer held. */
  onEnd(lease: Lease, state: Exclude<LeaseState, 'held'>, why: string): void;
  renew(lease: Lease, options: RequestOptions | undefined): Promise<void>;
  revoke(lease: Lease, options: RequestOptions | undefined): Promise<void>;
}

/** Lease as granted by the server. */
export interface Granted {
  readonly id: bigint;
  readonly ttlSeconds: number;
  /** Point in time from which the TTL counts, at the latest. */
  readonly provenAt: Instant;
}

/** Origin of a lease: granted and kept alive, taken over from another process, or granted with `keepAlive: false`. */
export type LeaseKind = 'kept' | 'taken-over' | 'manual';

/**
 * Longest delay of a timer. Timers are limited to 2^31-1 ms, but leases can last for centuries, so later deadlines are checked
 * once a day.
 */
export const longTimerMs: number = 24 * 3_600 * 1_000;

/**
 * Returns the part of the TTL that the client does not rely on. It covers late timers, differences between clocks, and the time
 * needed to stop work.
 */
export function marginMs(ttlSeconds: number): number {
  return Math.min(1_000, ttlSeconds * 1_000 * 0.05 + 50);
}

/** Returns the time between two renewals of a lease. */
export function intervalMsOf({ ttlSeconds }: { readonly ttlSeconds: number }): number {
  return Math.min(longTimerMs, (ttlSeconds * 1_000) / 3);
}

/**
 * Lease that is renewed until it is revoked or lost, or the client closes. With `keepAlive: false`, only {@link Lease.renew} renews it.
 *
 * The remaining time counts from the moment the last successful renewal was *sent*, so the lease never ends later here than on
 * the server. It is measured on the monotonic clock and on the boot clock, and the clock that has advanced more decides, so that
 * suspended time counts. A timer checks for expiry, and so does each use of the lease, because a blocked event loop delays
 * timers.
 *
 * @example
 * ```ts
 * await using lease = await client.lease.grant({ ttlSeconds: 10 });
 * await client.put('workers/7', 'alive', { lease });
 * await fetch(job, { signal: lease.signal }); // aborted when the lease ends
 * lease.assertHeld(); // before each step that only the holder may take
 * ```
 */
export class Lease implements HeldLease, AsyncDisposable {
  readonly id: bigint;
  /**
   * Whether the lease was granted to another process, or handed over and taken back. Queue entries that use it may exist already.
   */
  readonly isTakenOver: boolean;
  /** @internal Set if only the program renews the lease. It then keeps no process alive, and its expiry is not reported. */
  readonly isManual: boolean;
  readonly #runtime: Runtime;
  readonly #holder: LeaseHolder;
  readonly #controller = new AbortController();
  #guards: readonly Comparison[] = [];
  #ttlSeconds: number;
  /** Time at which the last successful renewal was sent. */
  #provenAt: Instant;
  #state: LeaseState = 'held';
  /** Set if the program has ended the lease itself, also by closing its client. */
  #isGivenUp = false;
  /** Subscriptions to `renewals`. Created for the first one. */
  #followers: Set<() => void> | undefined;
  #timer: Timer | undefined;
  /** Times at which the timer of the next renewal was set, and is due, on the monotonic clock. */
  #renewalSetAt = 0;
  #renewalDueAt = Number.POSITIVE_INFINITY;
  /** Latest stall of this process. Its length is known only within bounds, because it began between the two times above. */
  #stall: { readonly leastMs: number; readonly mostMs: number; readonly endedAt: number } | undefined;
  /** @internal Set while nothing uses the lease. It then keeps no process alive, and its loss is not reported. */
  isIdle = false;
  /** @internal */
  wasRenewed = false;
  /** @internal Set if it was lost because its renewals got no answer. The server may still have it. */
  isOverdue = false;
  /** @internal Called for each renewal, with the time that was left before it, in milliseconds. */
  onRenewal: ((remainingMs: number) => void) | undefined;
  /** @internal Error of the last renewal, if the server refused it. */
  refusal: ConclaveError | undefined;

  /** @internal */
  constructor(runtime: Runtime, holder: LeaseHolder, { id, ttlSeconds, provenAt }: Granted, kind: LeaseKind = 'kept') {
    this.id = id;
    this.isTakenOver = kind === 'taken-over';
    this.isManual = kind === 'manual';
    this.#runtime = runtime;
    this.#holder = holder;
    this.#ttlSeconds = ttlSeconds;
    this.#provenAt = provenAt;
    // Everything that the lease guards may listen to this signal.
    setMaxListeners(0, this.#controller.signal);
    this.#setTimer();
  }

  /** TTL last granted by the server, in seconds. It may be longer than requested. */
  get ttlSeconds(): number {
    return this.#ttlSeconds;
  }

  /**
   * Conditions that hold only while the lease belongs to this process. Empty unless it is the lease of a session, because no
   * other lease can be handed over. Add them to transactions that write under a lease passed in by a caller, so that nothing is
   * written after a hand-over.
   *
   * @example
   * ```ts
   * const { lease } = session;
   * const claim = client.txn().if(...lease.guards, key('claims/7').missing()).then(put('claims/7', 'ours', { lease }));
   * console.log((await claim.commit()).succeeded); // true
   * ```
   */
  get guards(): readonly Comparison[] {
    return this.#guards;
  }

  get state(): LeaseState {
    this.#check();
    return this.#state;
  }

  /**
   * Aborted when the lease is no longer held. `reason` is a {@link ConclaveError} with the code `lease-lost`, `lease-revoked` or
   * `lease-handed-over`.
   */
  get signal(): AbortSignal {
    this.#check();
    return this.#controller.signal;
  }

  /**
   * Returns how long the lease can be relied on if no renewal succeeds, in milliseconds; 0 if it is no longer held.
   *
   * @example
   * ```ts
   * if (lease.remaining() < 2_000) console.log('renewals do not get through');
   * ```
   */
  remaining(): number {
    this.#check();
    return this.#state === 'held' ? this.#remainingMs() : 0;
  }

  /**
   * Throws if the lease is no longer held.
   *
   * @throws ConclaveError `lease-lost`, `lease-revoked`, `lease-handed-over`
   */
  assertHeld(): void {
    this.#check();
    if (this.#state !== 'held') throw this.#controller.signal.reason;
  }

  /**
   * Renews the lease once, so that its TTL starts again. Needed only with `keepAlive: false`. A lease that is lost cannot be renewed:
   * grant a new one, and write its keys again. If the call fails for another reason, the lease keeps the time that it had left.
   *
   * @throws ConclaveError `lease-lost`, `lease-revoked`, `permission-denied`, `unavailable`, `deadline-exceeded`, `cancelled`
   * @example
   * ```ts
   * await using heartbeat = await client.lease.grant({ ttlSeconds: 30, keepAlive: false });
   * await heartbeat.renew(); // after each step of the work
   * ```
   */
  renew(options?: RequestOptions): Promise<void> {
    return this.#holder.renew(this, options);
  }

  /**
   * Emits after each successful renewal from now on, also for {@link Lease.renew}. Completes when the program gives the lease up: it
   * revokes it, hands it over, or closes the client. A subscriber that comes later gets the same end. A slow loop skips renewals.
   *
   * @throws ConclaveError `lease-lost`, as the error of the Observable or the loop
   * @example
   * ```ts
   * lease.renewals().subscribe({
   *   next: ({ remainingMs }) => console.log(`safe for ${remainingMs} ms`),
   *   error: (error) => console.error('the lease is lost', error),
   * });
   * ```
   */
  renewals(): Feed<LeaseRenewal> {
    return new Renewals(this, (sink) => this.#follow(sink));
  }

  /**
   * Revokes the lease. The server deletes its keys at once, at one revision. Does not fail if the lease is already gone, and does
   * nothing if it was handed over. From this call on, the lease counts as revoked here. If the server cannot be reached, it keeps
   * the lease until the TTL is over.
   *
   * @example
   * ```ts
   * await lease.revoke();
   * console.log(lease.state); // revoked
   * ```
   */
  revoke(options?: RequestOptions): Promise<void> {
    return this.#holder.revoke(this, options);
  }

  /**
   * Returns a form for logs, with the id as decimal text.
   *
   * @example
   * ```ts
   * console.log(JSON.stringify(lease)); // {"id":"…","ttlSeconds":…,"state":"held"}
   * ```
   */
  toJSON(): object {
    const { id, ttlSeconds, state } = this;
    return { id: `${id}`, ttlSeconds, state };
  }

  /** Revokes the lease and ignores errors. */
  async [Symbol.asyncDispose](): Promise<void> {
    try {
      await this.revoke();
    } catch {
      // Nothing renews the lease, so it expires on its own. Leaving a scope must not fail because of it.
    }
  }

  /** @internal Sets the conditions that hold while the session belongs to this process. */
  guardWith(guards: readonly Comparison[]): void {
    this.#guards = guards;
  }

  /** @internal Extends the lease after a successful renewal that was sent at `sentAt`. */
  prove(sentAt: Instant, ttlSeconds: number): void {
    // A renewal from before the lease was taken back is older than the latest proof.
    if (this.state !== 'held' || elapsedMs(this.#provenAt, sentAt) < 0) return;
    const remainingMs = this.#remainingMs();
    this.wasRenewed = true;
    this.#provenAt = sentAt;
    this.#ttlSeconds = ttlSeconds;
    if (!this.isIdle) this.#setTimer();
    this.#check();
    if (this.#state !== 'held') return;
    this.onRenewal?.(remainingMs);
    if (this.#followers !== undefined) for (const notify of [...this.#followers]) notify();
  }

  /** @internal Returns the time since the last successful renewal was sent, in milliseconds. */
  ageMs(): number {
    return elapsedMs(this.#provenAt, now(this.#runtime));
  }

  /** @internal Notes that a timer for the next renewal was set. If that timer is late, the process has stalled. */
  expectRenewal(delayMs: number): void {
    this.#renewalSetAt = this.#noteStall();
    this.#renewalDueAt = this.#renewalSetAt + delayMs;
  }

  /** @internal Marks the lease as idle, and stops its expiry timer, which keeps the process alive. */
  markIdle(): void {
    this.isIdle = true;
    this.#renewalDueAt = Number.POSITIVE_INFINITY;
    this.#timer?.cancel();
    this.#timer = undefined;
  }

  /** @internal Starts the expiry timer again after `markIdle`. It is not needed before the first renewal is due. */
  watchExpiry(): void {
    if (this.#timer === undefined && this.#state === 'held') this.#setTimer();
  }

  /** @internal */
  end(state: Exclude<LeaseState, 'held'>, why: string, cause?: unknown): void {
    if (this.#state !== 'held') return;
    this.#state = state;
    this.#isGivenUp = state !== 'lost' || this.#holder.isClosed;
    this.#timer?.cancel();
    this.#holder.onEnd(this, state, why);
    const init = { code: endCodes[state], message: `lease ${this.id.toString(16)}: ${why}`, outcome: 'not-applied' } as const;
    this.#controller.abort(new ConclaveError(cause === undefined ? init : { ...init, cause }));
  }

  #follow(sink: FeedSink<LeaseRenewal>): FeedSource {
    const { signal } = this;
    const notify = (): void => sink.next({ remainingMs: this.remaining() });
    const end = (): void => (this.#isGivenUp ? sink.complete() : sink.error(signal.reason));
    this.#followers ??= new Set();
    const followers = this.#followers.add(notify);
    // A listener of its own, so that the loss of a lease whose subscribers have left is reported by a warning again.
    if (signal.aborted) end();
    else signal.addEventListener('abort', end, { once: true });
    return {
      pause: () => followers.delete(notify),
      resume: () => followers.add(notify),
      cancel: () => {
        followers.delete(notify);
        signal.removeEventListener('abort', end);
      },
    };
  }

  #check(): void {
    if (this.#state !== 'held' || this.#remainingMs() > 0) return;
    const { refusal } = this;
    this.isOverdue = refusal === undefined;
    this.end('lost', refusal === undefined ? this.#whyOverdue() : 'the server refused to renew it', refusal);
  }

  /** Records a stall if the renewal timer is far overdue. Returns the time on the monotonic clock. */
  #noteStall(): number {
    const endedAt = this.#runtime.monotonic();
    const leastMs = endedAt - this.#renewalDueAt;
    if (leastMs > this.#ttlSeconds * 1_000 * stallPart) this.#stall = { leastMs, mostMs: endedAt - this.#renewalSetAt, endedAt };
    return endedAt;
  }

  #whyOverdue(): string {
    if (this.isManual)
      return `its ${this.#ttlSeconds} s have run out without a renewal. If it is still needed, renew it sooner or raise ttlSeconds`;
    const why = 'no renewal succeeded in time';
    const seconds = (ms: number): string => (ms / 1_000).toFixed(1);
    const suspendedMs = this.ageMs() - (this.#noteStall() - this.#provenAt.monotonic);
    if (suspendedMs > this.#ttlSeconds * 1_000 * stallPart)
      return `${why}, because this process stood still for ${seconds(suspendedMs)} s while its machine was suspended`;
    if (this.#stall === undefined || this.#stall.endedAt <= this.#provenAt.monotonic) return why;
    const { leastMs, mostMs } = this.#stall;
    return (
      `${why}, because this process stood still for ${seconds(leastMs)} to ${seconds(mostMs)} s, with a blocked event loop or paused. ` +
      `Split up synchronous work, or raise ttlSeconds from ${this.#ttlSeconds}`
    );
  }

  #remainingMs(): number {
    const trusted = this.#ttlSeconds * 1_000 - marginMs(this.#ttlSeconds);
    return trusted - this.ageMs();
  }

  #setTimer(): void {
    this.#timer?.cancel();
    // Rounded up to whole milliseconds: a fraction may be too short to advance the clock.
    const delayMs = Math.ceil(Math.max(0, this.#remainingMs()));
    const onTime = (): void => {
      this.#check();
      // The timer may fire slightly early, or may be one of several for a long lease.
      if (this.#state === 'held') this.#setTimer();
    };
    this.#timer = this.#runtime.timer(Math.min(longTimerMs, delayMs), onTime, { background: this.isManual });
  }
}

/** A lease's renewals. A loop queues one at most, and gets the time that remains when it takes it, or the end of the lease. */
class Renewals extends Feed<LeaseRenewal> {
  readonly #lease: Lease;

  constructor(lease: Lease, open: (sink: FeedSink<LeaseRenewal>) => FeedSource) {
    super(open, { countMax: 1 });
    this.#lease = lease;
  }

  override [Symbol.asyncIterator](): AsyncIterator<LeaseRenewal, undefined> {
    const queue = super[Symbol.asyncIterator]();
    const next = async (): Promise<IteratorResult<LeaseRenewal, undefined>> => {
      const step = await queue.next();
      if (step.done === true) return step;
      const remainingMs = this.#lease.remaining();
      return remainingMs > 0 ? { done: false, value: { remainingMs } } : await next();
    };
    return { next, return: async () => (await queue.return?.()) ?? { done: true, value: undefined } };
  }
}

handedOut(Lease.prototype);
