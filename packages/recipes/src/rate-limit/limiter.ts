import { type ConclaveError, isConclaveError, isRetryable, type Namespace } from '@conclave/sdk';
import { LiveValue, retry, waitUntil } from '@conclave/sdk/internal';
import type { StartOptions } from '../core/arguments.ts';
import { recipeError } from '../core/errors.ts';
import { Lifetime } from '../core/lifetime.ts';
import { callTimeoutMs, requestOf } from '../core/options.ts';
import { later } from '../core/time.ts';
import { drained, type Rate } from './bucket.ts';
import { Ledger, type Wish } from './ledger.ts';
import { SlidingWindow } from './sliding-window.ts';

/** Time after which an unanswered report means that the store is down. Also limits the last report. */
const patienceMs = 2_000;
/** Shortest time between two warnings, as each request could cause one. */
const warningPauseMs = 10_000;

/** State of a rate limit in this process. */
export interface RateLimitState {
  /** False while the store does not take the reports of this process, so that `offlineLimit` applies, and after `close`. */
  readonly isSynced: boolean;
  /** Reasons why the limit may not hold, such as a process with another limit. */
  readonly issues: readonly string[];
}

export interface LimiterSettings extends Rate {
  readonly name: string;
  readonly batch: number;
  readonly offlineLimit: number;
  readonly isStrict: boolean;
}

interface Waiter extends Wish {
  resolve(): void;
  reject(error: unknown): void;
}

/** Grants tokens on credit, and reports them in batches. `take` has them recorded first if the limit is strict, or the process was idle. */
export class Limiter {
  readonly live: LiveValue<RateLimitState> = new LiveValue<RateLimitState>({ isSynced: true, issues: [] });
  readonly #client: Namespace;
  readonly #settings: LimiterSettings;
  readonly #ledger: Ledger | SlidingWindow;
  readonly #waiters = new Set<Waiter>();
  /** Waiters with a timeout of 0, which wait for the store but not for room. */
  readonly #impatient = new Set<Waiter>();
  readonly #lifetime: Lifetime;
  #reporting: Promise<void> | undefined;
  #cancelWake: (() => void) | undefined;
  #trouble: unknown;
  #warnedAt = Number.NEGATIVE_INFINITY;
  /** Bucket of this process alone, for the time in which the store is down. */
  #offline = { used: 0, at: 0 };

  constructor(client: Namespace, settings: LimiterSettings) {
    this.#client = client;
    this.#settings = settings;
    this.#lifetime = new Lifetime(`the rate limit "${settings.name}"`, () => this.#shutDown());
    this.#ledger = new (settings.isStrict ? SlidingWindow : Ledger)(client, settings, () => this.#waiters);
  }

  async open({ timeoutMs, signal, lazy }: StartOptions): Promise<void> {
    if (signal?.aborted === true)
      throw recipeError('cancelled', `starting the rate limit "${this.#settings.name}" was cancelled`, signal.reason);
    if (lazy !== true) await this.#ledger.read(requestOf({ timeoutMs, signal }));
    this.#setSynced(true);
    this.#lifetime.closeWithClient(this.#client);
    this.#lifetime.closeOnCancel(signal);
  }

  tryTake(amount: number): boolean {
    this.#lifetime.signal.throwIfAborted();
    if (this.#waiters.size > 0 && !this.#fitsBehindWaiters(amount)) return false;
    return this.#takeOrDelay(amount, true) === 0;
  }

  async take(amount: number, timeoutMs: number | undefined, signal: AbortSignal | undefined): Promise<void> {
    if (signal?.aborted !== true) {
      this.#lifetime.signal.throwIfAborted();
      if (this.#waiters.size === 0 && this.#takeOrDelay(amount) === 0) return;
    }
    const isImpatient = timeoutMs === 0;
    const start = (resolve: () => void, reject: Waiter['reject']): (() => void) => {
      const waiter = { amount, patienceMs: this.#patienceOf(timeoutMs, signal), resolve, reject };
      this.#waiters.add(waiter);
      if (isImpatient) this.#impatient.add(waiter);
      if (this.#waiters.size === 1 || isImpatient) this.#serve();
      return () => {
        this.#impatient.delete(waiter);
        if (this.#waiters.delete(waiter)) this.#serve();
      };
    };
    await waitUntil<void>(this.#client, { deadlineMs: isImpatient ? callTimeoutMs : timeoutMs, signal }, start, (aborted) => {
      if (aborted === undefined) throw this.#noRoom(timeoutMs);
      throw recipeError('cancelled', `waiting for the rate limit "${this.#settings.name}" was cancelled`, aborted.reason);
    });
  }

  close(): Promise<void> {
    return this.#lifetime.close();
  }

  async #shutDown(): Promise<void> {
    const waiters = [...this.#waiters];
    this.#waiters.clear();
    this.#cancelWake?.();
    for (const waiter of waiters) waiter.reject(this.#lifetime.signal.reason);
    const wasSynced = this.live.value.isSynced;
    this.#setSynced(false);
    this.live.end();
    await this.#reporting;
    // The bound allows for a batch that a process never reports, so a failure is ignored.
    if (wasSynced && this.#ledger.unreported > 0) await this.#ledger.report({ deadlineMs: patienceMs }).catch(() => undefined);
  }

  /** A signal may abort at any time, and waste the reservation. So such a call is expected to wait only as long again as it has waited. */
  #patienceOf(timeoutMs: number | undefined, signal: AbortSignal | undefined): () => number {
    const { runtime } = this.#client;
    const startedAt = runtime.monotonic();
    return () => {
      const waitedMs = runtime.monotonic() - startedAt;
      const leftMs = (timeoutMs ?? Number.POSITIVE_INFINITY) - waitedMs;
      return signal === undefined ? leftMs : Math.min(leftMs, waitedMs);
    };
  }

  /** Returns whether the batch and the bucket have room for the waiters too, who then wait only for the store to record their tokens. */
  #fitsBehindWaiters(amount: number): boolean {
    const ledger = this.#ledger;
    if (ledger instanceof SlidingWindow) return false;
    let room = Math.min(this.#settings.batch - ledger.unreported, this.#settings.limit - ledger.used) - amount;
    for (const waiter of this.#waiters) {
      room -= waiter.amount;
      if (room < 0) return false;
    }
    return true;
  }

  /**
   * Takes tokens and returns 0, or returns the time until they can be taken. Infinity means until the store answers.
   *
   * @param isTry - takes them on credit, however old the last report is
   */
  #takeOrDelay(amount: number, isTry = false): number {
    const ledger = this.#ledger;
    const { limit, perMs, batch } = this.#settings;
    if (ledger instanceof SlidingWindow) return this.#takeStrictly(ledger, amount);
    const reservedMs = isTry ? undefined : ledger.takeReserved(amount);
    if (reservedMs !== undefined) return reservedMs;
    if (ledger.unreported + amount > batch) return this.#askStore(amount);
    const excess = ledger.used + amount - limit;
    if (excess > 0) return Math.ceil((excess * perMs) / limit);
    if (!isTry && !ledger.hasCredit(amount)) return this.#askStore(amount);
    ledger.unreported += amount;
    if (ledger.unreported >= batch / 2 || (!isTry && ledger.isCreditEnding)) this.#report();
    return 0;
  }

  #takeStrictly(window: SlidingWindow, amount: number): number {
    if (window.take(amount)) return 0;
    window.endReservation();
    const delayMs = window.delayMs(amount);
    return delayMs > 0 ? delayMs : this.#askStore(amount);
  }

  #askStore(amount: number): number {
    this.#report();
    return this.live.value.isSynced ? Number.POSITIVE_INFINITY : this.#takeOffline(amount);
  }

  #takeOffline(amount: number): number {
    const { offlineLimit: limit, perMs, name } = this.#settings;
    const { runtime } = this.#client;
    const at = runtime.monotonic();
    if (at - this.#warnedAt >= warningPauseMs) {
      this.#warnedAt = at;
      const effect = limit === 0 ? 'refuses all requests' : `allows this process ${limit} in ${perMs} ms, whatever the others take`;
      runtime.log.warn(
        { code: 'CONCLAVE_RATE_LIMIT_OFFLINE', err: this.#trouble },
        `the rate limit "${name}" cannot write to the store, and ${effect}: check the store and the permissions${this.#settings.isStrict ? '' : ', or set offlineLimit'}`,
      );
    }
    if (limit === Number.POSITIVE_INFINITY) return 0;
    if (amount > limit) return Number.POSITIVE_INFINITY;
    const used = drained(this.#offline.used, at - this.#offline.at, { limit, perMs }) + amount;
    if (used > limit) return Math.ceil(((used - limit) * perMs) / limit);
    this.#offline = { used, at };
    return 0;
  }

  /** Serves the waiters in the order of their arrival. */
  #serve(): void {
    this.#cancelWake?.();
    for (const waiter of this.#waiters) {
      const delayMs = this.#takeOrDelay(waiter.amount);
      if (delayMs > 0) {
        if (Number.isFinite(delayMs)) this.#cancelWake = later(this.#client.runtime, delayMs, () => this.#serve());
        if (Number.isFinite(delayMs) || !this.live.value.isSynced) this.#rejectImpatient();
        return;
      }
      this.#waiters.delete(waiter);
      waiter.resolve();
    }
  }

  #rejectImpatient(): void {
    const impatient = [...this.#impatient];
    const [first] = this.#waiters;
    this.#impatient.clear();
    for (const waiter of impatient) this.#waiters.delete(waiter);
    for (const waiter of impatient) waiter.reject(this.#noRoom(0));
    if (first !== undefined && !this.#waiters.has(first)) this.#serve();
  }

  #noRoom(timeoutMs: number | undefined): ConclaveError {
    const cause = this.#reporting === undefined ? 'the fleet asks for more than the limit' : 'the store has not recorded the tokens yet';
    const why = this.live.value.isSynced ? cause : 'the store is down';
    const message = `the rate limit "${this.#settings.name}" had no room within ${timeoutMs} ms: ${why}`;
    return recipeError('rate-limit-timeout', message, this.#trouble);
  }

  #report(): void {
    this.#reporting ??= this.#untilReported().then(() => {
      this.#reporting = undefined;
      if (this.#lifetime.isClosing) return;
      this.#setSynced(true);
      if (this.#ledger.unreported >= this.#settings.batch / 2) this.#report();
      this.#serve();
      if (this.#ledger instanceof SlidingWindow) this.#ledger.endReservation();
    });
  }

  async #untilReported(): Promise<void> {
    const goOffline = (): void => {
      this.#setSynced(false);
      this.#serve();
    };
    const bePatient = (): (() => void) => later(this.#client.runtime, patienceMs, goOffline, { background: true });
    let cancel = bePatient();
    // A conflict with another process shows that the store answers.
    const onLostRace = (): void => {
      if (this.#lifetime.isClosing) return;
      cancel();
      cancel = bePatient();
      this.#setSynced(true);
      if (this.#ledger instanceof Ledger) this.#serve();
    };
    const mayRetry = (error: unknown): boolean => {
      this.#trouble = error;
      if (isConclaveError(error, 'client-closed')) return false;
      if (!isRetryable(error, 'conflict')) goOffline();
      return true;
    };
    try {
      // The signal ends the pauses only: a write that is cancelled may be applied, and the last report would repeat it.
      await retry(this.#client, { signal: this.#lifetime.signal }, () => this.#ledger.report({}, onLostRace), mayRetry);
      this.#trouble = undefined;
    } catch {
      // The attempts end only when the rate limit or the client is closed.
      void this.#lifetime.close('client-closed');
    } finally {
      cancel();
    }
  }

  #setSynced(isSynced: boolean): void {
    const { issue } = this.#ledger;
    this.live.set({ isSynced, issues: issue === undefined ? [] : [issue] });
  }
}
