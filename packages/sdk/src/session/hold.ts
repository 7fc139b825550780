import type { BaseNamespace } from '../base-namespace.ts';
import { LastingFailure } from '../call/lasting-failure.ts';
import type { RequestOptions } from '../call/procedure.ts';
import { retry } from '../call/retry.ts';
import { TimeLimit } from '../call/time-limit.ts';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';
import { requestOptions } from '../known-options.ts';
import type { Feed } from '../rx/feed.ts';
import { type LiveValue, liveState } from '../rx/live-value.ts';
import { Backoff } from '../timing/backoff.ts';
import type { Gate } from '../timing/gate.ts';
import { pause, waitUntil } from '../timing/wait-until.ts';
import type { SessionLease } from './session-lease.ts';
import type { HoldState } from './session-state.ts';

const placedOptions = requestOptions('placed');

/** If the key was not changed from outside for this long, the hold is restored without a backoff. */
const calmMs = 5_000;

/** The session, as its holds use it. */
export interface HoldHost {
  readonly engine: Engine;
  /** Limits the number of concurrent writes. */
  readonly gate: Gate;
  readonly namespace: BaseNamespace;
  readonly holds: ReadonlySet<Hold>;
  /** Called when the release of a hold begins. */
  onRelease(): void;
  /** Removes a released hold from the session. */
  forget(hold: Hold): void;
  /**
   * Updates the state of the session: its lease may have expired, or the client may be closed, before a timer or event reports
   * it.
   */
  check(): void;
  /** Called when a subscriber of the hold is added or removed. */
  onSubscription(): void;
}

/** Reason to check a hold again: a request of the program or the session, or an outside change. */
type Wake = 'asked' | 'disturbed';

/**
 * A key or a function that a session holds. It is declared once, and established under each lease of the session. Created by
 * {@link Session.hold}.
 *
 * @example
 * ```ts
 * session.hold('workers/7', 'alive');
 * for (const hold of session.holds) await hold.placed();
 * ```
 */
export abstract class Hold implements AsyncDisposable {
  /** @internal */
  protected readonly host: HoldHost;
  /** For logs and error messages. */
  readonly #name: string;
  readonly #state: LiveValue<HoldState>;
  readonly #trouble: string;
  readonly #failure: LastingFailure;
  #sessionLease: SessionLease | undefined;
  /** Pending work for the present lease or an earlier one. */
  #work: Promise<void> = Promise.resolve();
  #wake: ((why: Wake) => void) | undefined;
  #woken: Wake | undefined;
  #isReleased = false;
  #release: Promise<void> | undefined;

  /** @internal */
  constructor(host: HoldHost, name: string) {
    this.host = host;
    this.#name = name;
    // Without the lease in the name of a session's own key, so that each new lease does not count as a new cause.
    this.#trouble = `a session cannot establish its hold (${name.replace(/(?<=conclave\/session\/)[\da-f]+$/, '…')})`;
    this.#failure = new LastingFailure(host.engine.runtime, this.#trouble);
    this.#state = liveState<HoldState>({ state: 'pending' }, ['released'], () => host.onSubscription());
  }

  get state(): HoldState {
    this.host.check();
    return this.#state.value;
  }

  /**
   * Returns the name and the state, for logs.
   *
   * @example
   * ```ts
   * const worker = session.hold('workers/7', 'alive');
   * await worker.placed();
   * console.log(JSON.stringify(worker)); // {"name":"key workers/7","state":"held"}
   * ```
   */
  toJSON(): object {
    return { name: this.#name, ...this.state };
  }

  /**
   * The present {@link HoldState}, then each change. Completes when the hold is released or its session is closed.
   *
   * @example
   * ```ts
   * const worker = session.hold('workers/7', 'alive');
   * worker.status().subscribe(({ state }) => console.log(state));
   * await worker.placed();
   * console.log(worker.state.state); // held
   * ```
   */
  status(): Feed<HoldState> {
    this.host.check();
    return this.#state.everyValue(this.host.namespace);
  }

  /**
   * Waits until the hold is in place. A rejection does not end the hold: the session keeps trying until it is released.
   *
   * @throws ConclaveError `key-taken` if the key belongs to another client at the deadline, `deadline-exceeded`, `cancelled`,
   * `hold-released`, or the error of the state `failed`
   * @example
   * ```ts
   * await session.hold('workers/7', 'alive').placed();
   * ```
   */
  async placed(options: RequestOptions = {}): Promise<void> {
    placedOptions.check(options);
    // Updates the state by the clock.
    void this.state;
    await new TimeLimit(this.host.engine, options).wait<void>(
      (resolve, reject) =>
        this.#state.subscribe((state) => {
          if (state.state === 'held') resolve();
          else if (state.state === 'failed') reject(state.error);
          else if (state.state === 'released') reject(this.released());
        }),
      () => this.#late(),
    );
  }

  /**
   * Ends the hold, and removes what it has established. Idempotent. If this rejects, the result may still be in place; it is
   * deleted at the latest when the session's lease ends.
   *
   * @throws ConclaveError `permission-denied`, …
   * @example
   * ```ts
   * const worker = session.hold('workers/7', 'alive');
   * await worker.placed();
   * await worker.release();
   * console.log(await client.get('workers/7')); // undefined
   * ```
   */
  release(): Promise<void> {
    this.#release ??= this.#releaseNow();
    return this.#release;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      await this.release();
    } catch (error) {
      // The lease will delete it, so leaving the scope does not fail.
      this.host.namespace.runtime.log.warn(
        { err: error, hold: this.#name },
        'a released hold could not be removed; it is deleted when the lease ends',
      );
    }
  }

  /** @internal */
  get hasListeners(): boolean {
    return this.#state.hasListeners;
  }

  /** @internal Establishes the hold under a new lease, and restores it until the lease ends. */
  begin(sessionLease: SessionLease): void {
    if (this.#isReleased) return;
    this.#sessionLease = sessionLease;
    const before = this.#work;
    this.#work = this.#maintain(sessionLease, before);
  }

  /** @internal Called when the lease has ended. */
  suspend(): void {
    this.#sessionLease = undefined;
    this.set({ state: 'pending' });
    this.wake('asked');
  }

  /** @internal Called when the session is closed. */
  end(): void {
    this.#isReleased = true;
    this.#release ??= Promise.resolve();
    this.#sessionLease = undefined;
    this.set({ state: 'released' });
    this.wake('asked');
    this.unlisten();
  }

  /** @internal Resolves when the state under this lease is known, or the lease has ended. */
  settled(sessionLease: SessionLease): Promise<void> {
    return waitUntil<void>(
      this.host.engine,
      { signal: sessionLease.lease.signal },
      (resolve) =>
        this.#state.subscribe((state) => {
          if (state.state !== 'pending') resolve();
        }),
      () => undefined,
    );
  }

  protected get isReleased(): boolean {
    return this.#isReleased;
  }

  /** @internal */
  protected isCurrent(sessionLease: SessionLease): boolean {
    return this.#sessionLease === sessionLease && !this.#isReleased;
  }

  /** @internal Tries once to establish the hold. Returns the new state; `pending` requests another attempt. */
  protected abstract establish(sessionLease: SessionLease): Promise<HoldState>;
  /** Called on release, before pending work has finished. */
  protected abstract onRelease(): void;
  /** Called when the lease or the hold has ended. */
  protected abstract unlisten(): void;
  /** @internal Removes what may be in place. False requests another attempt. */
  protected abstract remove(sessionLease: SessionLease): Promise<boolean>;

  /** @internal Starts another check of the hold. */
  protected wake(why: Wake): void {
    const wake = this.#wake;
    this.#wake = undefined;
    if (wake === undefined) this.#woken = why;
    else wake(why);
  }

  protected set(state: HoldState): void {
    if (state.state === 'failed') {
      const { error } = state;
      this.host.namespace.runtime.log.warn({ code: 'CONCLAVE_HOLD_FAILED', err: error, hold: this.#name }, this.#trouble);
    }
    this.#state.set(state);
  }

  protected released(): ConclaveError {
    return new ConclaveError({
      code: 'hold-released',
      message: `${this.#name} was released, or its session is closed`,
      outcome: 'not-applied',
    });
  }

  async #maintain(sessionLease: SessionLease, before: Promise<void>): Promise<void> {
    // Attempts never overlap: a write under the previous lease may still be pending.
    await before;
    const { engine } = this.host;
    const backoff = new Backoff(engine.runtime);
    let disturbedAt = Number.NEGATIVE_INFINITY;
    this.#woken = undefined;
    while (this.isCurrent(sessionLease)) {
      const state = await this.#attempt(sessionLease);
      if (!this.isCurrent(sessionLease)) break;
      this.set(state);
      let isAtOnce = false;
      if (state.state !== 'pending') {
        const why = await this.#untilWoken();
        const now = engine.runtime.monotonic();
        // Frequent disturbances are answered with growing pauses, so that two programs do not fight over a key.
        isAtOnce = why === 'asked' || now - disturbedAt > calmMs;
        if (why === 'disturbed') disturbedAt = now;
        if (isAtOnce) backoff.reset();
      }
      if (!isAtOnce && this.isCurrent(sessionLease)) await pause(engine, backoff.next(), sessionLease.lease.signal);
    }
    this.unlisten();
  }

  async #attempt(sessionLease: SessionLease): Promise<HoldState> {
    try {
      const state = await this.establish(sessionLease);
      this.#failure.heal();
      return state;
    } catch (error) {
      if (sessionLease.lease.state === 'held' && isRetryable(error, 'no-space')) this.#failure.fail(error);
      return isRetryable(error, 'no-space') || sessionLease.lease.state !== 'held' ? { state: 'pending' } : { state: 'failed', error };
    }
  }

  #untilWoken(): Promise<Wake> {
    const woken = this.#woken;
    this.#woken = undefined;
    if (woken !== undefined) return Promise.resolve(woken);
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  async #releaseNow(): Promise<void> {
    const sessionLease = this.#sessionLease;
    this.#isReleased = true;
    this.host.onRelease();
    this.onRelease();
    this.wake('asked');
    // Waits for the pending attempt. No other follows.
    await this.#work;
    this.unlisten();
    this.set({ state: 'released' });
    this.host.forget(this);
    if (sessionLease === undefined) return;
    const { lease } = sessionLease;
    try {
      const { engine } = this.host;
      const backoff = new Backoff(engine.runtime);
      const remove = async (): Promise<void> => {
        while (lease.state === 'held' && !(await this.remove(sessionLease))) await pause(engine, backoff.next(), lease.signal);
      };
      await retry(engine, { signal: lease.signal }, remove, (error) => isRetryable(error, 'no-space'));
    } catch (error) {
      // The lease has ended and deleted it.
      if (lease.state === 'held') throw error;
    }
  }

  #late(): ConclaveError {
    if (this.state.state === 'taken')
      return new ConclaveError({ code: 'key-taken', message: `${this.#name} belongs to another client`, outcome: 'not-applied' });
    return new ConclaveError({ code: 'deadline-exceeded', message: `${this.#name} was not in place in time`, outcome: 'unknown' });
  }
}
