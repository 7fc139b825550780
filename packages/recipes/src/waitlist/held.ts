import { getEventListeners, setMaxListeners } from 'node:events';
import { type BodyResult, type Comparison, ConclaveError, isConclaveError, type Outcome } from '@conclave/sdk';
import { handedOut, onAbort, resultOf, retry, type WorkSpan, warnIfStuck, withCaller } from '@conclave/sdk/internal';
import { beforeClose, beforeDrained } from '../core/closing.ts';
import { afterBodyBegan, recipeError } from '../core/errors.ts';
import { toGuard } from '../core/guard.ts';
import { closedSignalOf } from '../core/offline.ts';
import { forgetTaken, noteTaken, stackOf } from './holder.ts';
import { electionKind } from './kind.ts';
import { LeaseState } from './lease-state.ts';
import { releaseOwned } from './owned-lease.ts';
import { releaseShared } from './shared-lease.ts';
import { guardOf, unwatchedMs, type Waiter } from './waiter.ts';

/** Time after which the log reports that a place is still held. Most places are held briefly, or while a body runs. */
const remindMs = 60_000;

/**
 * Common part of locks, permits and leaderships: a place that has its turn in a queue, for as long as its key and its lease exist.
 *
 * The state is checked on use as well as by events. If the process was paused for longer than its lease, the first access to
 * `signal`, `token` or `guard` reports the loss, before any timer has run.
 *
 * @example
 * ```ts
 * held.assertHeld(); // a lock or a leadership
 * console.log(held.token);
 * ```
 */
export class Held implements AsyncDisposable {
  readonly name: string;
  /** Key that holds the place: `<name>/<lease id in hex>`. With several names, the key of the first. */
  declare readonly key: string;
  /** @internal */
  protected readonly waiter: Waiter;
  /** Created on first use, because an AbortController costs as much as a request. */
  #controller: AbortController | undefined;
  /** Aborted once another process may have the place, which can be later than `signal`. Also created on first use. */
  #lost: AbortController | undefined;
  /** Reason why the place is not held; undefined while it is. */
  #end: ConclaveError | 'released' | undefined;
  readonly #takenAt: Error | undefined;
  /** Tells a closing client, which waits for it, that nothing is held. */
  readonly #letClose: () => void;
  readonly #span: WorkSpan | undefined;
  /** Time at which the place was won; undefined once its end is reported. */
  #since: number | undefined;
  #hasBody = false;
  /** Whether a body runs that causes a warning if it outlives the signal. */
  #isBodyWatched = false;
  #endStuckWarning: (() => void) | undefined;
  /** Timer that starts the watch, and then the timer that logs the reminder. */
  #timer: { cancel(): void } | undefined;
  readonly #watches = new Map<string, { unsubscribe(): void }>();
  readonly #ignoreLease: () => void;
  /** Set if the release has found that the place was already lost. */
  #lateLoss: ConclaveError | undefined;
  #release: Promise<void> | undefined;
  #areKeysForgotten = false;

  /** Defines `key` as an own property, so that a copy of the object has it. Reading it keeps the lease from being reused. */
  static readonly #keyProperty: PropertyDescriptor = {
    enumerable: true,
    configurable: true,
    get(this: Held): string {
      this.waiter.isLeaseExposed = true;
      return this.waiter.key;
    },
  };

  /** @internal @param revision at which the place was observed; undefined if the place is not in a store */
  constructor(waiter: Waiter, revision: bigint | undefined) {
    this.waiter = waiter;
    this.#takenAt = stackOf(waiter);
    if (this.#takenAt !== undefined) noteTaken(waiter, this.#takenAt);
    this.name = waiter.name;
    Object.defineProperty(this, 'key', Held.#keyProperty);
    const { client, kind, name } = waiter;
    this.#since = client.runtime.monotonic();
    this.#span = client.context.startSpan?.(`${kind.noun} hold`, { 'conclave.name': name, 'conclave.token': `${waiter.token}` });
    if (kind === electionKind) client.context.metrics?.leadershipChanged?.(name, true);
    const { signal } = waiter.lease;
    this.#ignoreLease = signal.aborted ? () => undefined : onAbort(signal, () => this.#lose('its lease ended', signal.reason));
    this.#letClose = beforeClose(waiter.client, () => this.#onClose());
    const settle = (): void => {
      if (revision !== undefined && this.#end === undefined) for (const own of waiter.keys) this.#watch(own, revision + 1n);
      noteTaken(waiter, this.#takenAt);
      this.#remindLater();
    };
    if (kind.isBrief) this.#timer = client.runtime.timer(unwatchedMs, settle, { background: true });
    else settle();
    this.#check();
  }

  /**
   * @internal Calls a body. The place is then released when the body has ended, even if the client closes before.
   */
  async runBody<Result>(body: () => Result): Promise<BodyResult<Awaited<Result>>> {
    this.#hasBody = true;
    this.#isBodyWatched = true;
    if (this.#end !== undefined) this.#warnIfStuck();
    try {
      return await (this.#span === undefined ? this.resultOf(body()) : this.#span.run(() => this.resultOf(body())));
    } finally {
      this.unwatchBody();
    }
  }

  /**
   * Waits for what a body has returned. Subscribes to an Observable until it ends, the place is lost or the client has closed.
   *
   * @hidden
   * @example
   * ```ts
   * console.log(await held.resultOf(Promise.resolve('done'))); // done
   * ```
   */
  async resultOf<Result>(returned: Result): Promise<BodyResult<Awaited<Result>>> {
    return resultOf(await returned, () => [this.#lostSignal(), closedSignalOf(this.waiter.client)]) as BodyResult<Awaited<Result>>;
  }

  /** @internal Gives up the Observable of a body that was told to stop, because another process may now get the place. */
  abandonBody(): void {
    this.#lost ??= new AbortController();
    this.#lost.abort(this.#reason());
  }

  #lostSignal(): AbortSignal {
    this.#check();
    this.#lost ??= new AbortController();
    return this.#lost.signal;
  }

  /** @internal Ends the warnings about a body that outlives the signal, for jobs, which have their own. */
  unwatchBody(): void {
    this.#isBodyWatched = false;
    this.#endStuckWarning?.();
  }

  /** @internal Runs a body, and releases the place when it has ended. Rejects if the place was lost before that. */
  async runAndRelease<Result>(body: () => Promise<Result>, endWait?: () => void): Promise<Result> {
    const { client, kind } = this.waiter;
    const letDrain = beforeDrained(client, this.#bodyName);
    endWait?.();
    let result: Result;
    try {
      // The overloads of the recipes tell the result of an Observable from other results.
      result = (await this.runBody(body)) as Result;
      this.#check();
    } catch (error) {
      // The loss may have aborted a request of the body. Its `not-applied` would hide that earlier requests had effects.
      throw !this.isHeld && isConclaveError(this.#end, kind.lost) ? afterBodyBegan(error) : error;
    } finally {
      await this[Symbol.asyncDispose]();
      letDrain();
    }
    const loss = this.#lateLoss ?? this.#end;
    if (!isConclaveError(loss, kind.lost)) return result;
    throw recipeError(kind.lost, `${kind.noun} ${this.name}, held as ${this.waiter.key}, was lost while the body ran`, loss, 'unknown');
  }

  /** Whether the place is held, by a cautious local estimate. */
  get isHeld(): boolean {
    this.#check();
    return this.#end === undefined;
  }

  /**
   * Aborted when the place is lost or released: stop everything that it guards. The reason is a ConclaveError; its code tells
   * which. After a pause of the process, a signal that was read earlier aborts in the next timer phase, whereas reading this
   * property reports the loss at once.
   */
  get signal(): AbortSignal {
    this.#check();
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      // Everything that the place guards may listen to this signal.
      setMaxListeners(0, this.#controller.signal);
      if (this.#end !== undefined) this.#controller.abort(this.#reason());
    }
    return this.#controller.signal;
  }

  /**
   * Fencing token. Later holders of the name always get a higher one. Send it to the resource that the place protects, and let
   * the resource reject lower tokens.
   *
   * @throws ConclaveError `lock-lost`, `lock-released`, `leadership-lost`, `leadership-resigned`; `cancelled` after `lead` was
   * stopped
   */
  get token(): bigint {
    this.assertHeld();
    return this.waiter.token;
  }

  /**
   * Condition for transactions that holds only while this place is held. It prevents writes that arrive too late, or after the
   * session of the place was handed over. It works in transactions of every namespace.
   *
   * @throws ConclaveError the same errors as `token`
   * @example
   * ```ts
   * const { succeeded } = await client.txn().if(held.guard).then(put('report', 'done')).commit();
   * ```
   */
  get guard(): Comparison {
    this.assertHeld();
    return toGuard(this.waiter.client, guardOf(this.waiter));
  }

  /**
   * Returns how long the place can be relied on if no renewal of its lease succeeds, in milliseconds; 0 if it is no longer held. Work
   * that needs time to stop can so begin before `signal` aborts.
   *
   * @example
   * ```ts
   * if (held.remaining() < 2_000) console.log('renewals do not get through');
   * ```
   */
  remaining(): number {
    return this.isHeld ? this.waiter.lease.remaining() : 0;
  }

  /** Throws the reason of `signal` if the place is no longer held. */
  assertHeld(): void {
    if (!this.isHeld) throw this.#reason();
  }

  /**
   * Returns a form for logs: name, key and token as text. Reads `key`, so the lease of a lock is not reused, which costs two more requests.
   * On a hot path, log `name` and `token` instead.
   *
   * @example
   * ```ts
   * await using held = await lock(client, 'jobs/nightly');
   * console.log(JSON.stringify(held)); // {"name":"jobs/nightly","key":"jobs/nightly/…
   * ```
   */
  toJSON(): object {
    const { name, key, isHeld } = this;
    return { name, key, token: `${this.waiter.token}`, isHeld };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      await this.leave();
    } catch {
      // Nothing renews the lease, so the place ends with it. Leaving a scope must not fail because of that.
    }
  }

  /**
   * Aborts `signal` while the key still exists, so that the work under the place is told to stop before another holder can start.
   */
  protected interrupt(reason: ConclaveError): void {
    this.#stop(reason);
  }

  /**
   * Ends the place because its key is gone or belongs to another holder. Returns the reason why the place is not held, which may
   * be an earlier one.
   */
  protected lost(why: string): ConclaveError {
    this.#lose(why);
    return this.#reason();
  }

  /** Deletes the key. Repeated calls have no further effect. */
  protected async leave(): Promise<void> {
    this.#release ??= this.#leave();
    try {
      await this.#release;
    } catch (error) {
      throw withCaller(error);
    }
  }

  #stop(end: ConclaveError | 'released'): void {
    if (this.#end !== undefined) return;
    this.#end = end;
    for (const watch of this.#watches.values()) watch.unsubscribe();
    if (end !== 'released' && this.#isBodyWatched) this.#warnIfStuck();
    this.#controller?.abort(this.#reason());
  }

  get #bodyName(): string {
    return `the body of ${this.waiter.kind.noun} ${this.name}`;
  }

  /** Outcome of a loss. A body may have had effects by then. */
  get #outcome(): Outcome {
    return this.#hasBody ? 'unknown' : 'not-applied';
  }

  #warnIfStuck(): void {
    const { client, kind } = this.waiter;
    const ofLeader = isConclaveError(this.#end, kind.lost) ? 'so this process does not campaign again' : 'so no other process can lead';
    const effect = kind === electionKind ? ofLeader : 'and may run beside that of the next holder';
    this.#endStuckWarning = warnIfStuck(client.runtime, this.#bodyName, { effect });
  }

  #reason(): ConclaveError {
    const { kind } = this.waiter;
    if (typeof this.#end !== 'object') this.#end = recipeError(kind.ended, `${kind.noun} ${this.name} was released`);
    return this.#end;
  }

  async #leave(): Promise<void> {
    const wasHeld = this.#end === undefined;
    this.#stop('released');
    const seconds = this.#stopListening();
    const { isBrief } = this.waiter.kind;
    // Only the release of a lock or permit can reveal a loss. A leader reports first, so that metrics never count two leaders.
    if (!isBrief) this.#report(seconds, undefined);
    try {
      // The place of the option `fixed` is not in a store.
      if (this.waiter.lease.id !== 0n && !(await release(this.waiter)) && wasHeld) {
        this.#lateLoss = this.#lossBecause('its key was deleted');
        // The signal has reported a normal release, so only a warning can report the loss.
        if (!this.#hasBody) this.#warnOfLoss(this.#lateLoss);
      }
    } finally {
      if (isBrief) this.#report(seconds, this.#lateLoss);
      this.#letClose();
      this.#forgetKeys();
    }
  }

  #onClose(): void {
    const { kind, client, key: own } = this.waiter;
    const cause = new ConclaveError({ code: 'client-closed', message: 'the client is closed', outcome: 'not-applied' });
    this.interrupt(
      withCaller(
        recipeError(kind.lost, `${kind.noun} ${this.name}, held as ${own}: the client closes`, cause, this.#outcome),
        this.#takenAt,
      ),
    );
    if (this.#hasBody) return;
    this.leave().catch((error: unknown) => {
      client.runtime.log.warn({ err: error, key: own }, `a ${kind.noun} could not be released; it is freed when its lease expires`);
    });
  }

  #remindLater(): void {
    const { kind, client, key: own } = this.waiter;
    const remind = (): void => {
      if (this.#hasBody) return;
      const message = `a ${kind.noun} has been held for a minute: it keeps the process alive until it is released or the client closes`;
      client.runtime.log.info({ [kind.noun]: this.name, key: own, err: this.#takenAt }, message);
    };
    this.#timer = client.runtime.timer(remindMs, remind, { background: true });
  }

  #check(): void {
    // Reading the state makes the lease check the clock. If it has expired, it aborts its signal immediately.
    if (this.#since !== undefined && this.waiter.lease.state !== 'held') this.#lose('its lease ended', this.waiter.lease.signal.reason);
  }

  #lossBecause(why: string, cause?: unknown): ConclaveError {
    const { kind, key: own } = this.waiter;
    // The consequences of a loss appear elsewhere in the program, so the error includes where the place was taken.
    return withCaller(recipeError(kind.lost, `${kind.noun} ${this.name}, held as ${own}: ${why}`, cause, this.#outcome), this.#takenAt);
  }

  #warnOfLoss(err: ConclaveError): void {
    const { kind, client, key: own } = this.waiter;
    const message = `${kind.noun} ${this.name} was lost: stop the work that it guards when its signal aborts`;
    client.runtime.log.warn({ code: 'CONCLAVE_LOCK_LOST', err, key: own }, message);
  }

  #lose(why: string, cause?: unknown): void {
    const { kind, client, key: own, keys, ownsLease } = this.waiter;
    const err = this.#lossBecause(why, cause);
    const isUnnoticed = this.#controller === undefined || getEventListeners(this.#controller.signal, 'abort').length === 0;
    // A call with a body rejects, and a caller's lease reports its own end. In other cases, the loss would go unnoticed.
    if (this.#end === undefined && !this.#hasBody && ownsLease && isUnnoticed) this.#warnOfLoss(err);
    this.#stop(err);
    this.abandonBody();
    this.#report(this.#stopListening(), err);
    // The other names stay taken until the work under them has ended.
    if (keys.length > 1 && this.#hasBody && this.waiter.lease.state === 'held') return;
    if (!ownsLease && keys.length === 1) {
      this.#forgetKeys();
      this.#letClose();
      return;
    }
    // A lease that was granted for this place has no other use, but would be renewed forever.
    this.#release ??= release(this.waiter, true)
      .then(() => this.#forgetKeys())
      .catch((error: unknown) => {
        client.runtime.log.warn({ err: error, key: own }, `a lost ${kind.noun} could not be cleared; it ends with its lease`);
      })
      .finally(this.#letClose);
  }

  #forgetKeys(): void {
    // A second call could drop the claims of a later waiter with the same keys.
    if (this.waiter.ownsLease || this.#areKeysForgotten) return;
    this.#areKeysForgotten = true;
    this.waiter.onLeft?.();
    LeaseState.of(this.waiter.lease).vacate(this.waiter);
  }

  /** Returns the time for which the place was held, in seconds; undefined if this was called before. */
  #stopListening(): number | undefined {
    const since = this.#since;
    if (since === undefined) return undefined;
    this.#since = undefined;
    forgetTaken(this.waiter);
    this.#timer?.cancel();
    this.#ignoreLease();
    return (this.waiter.client.runtime.monotonic() - since) / 1_000;
  }

  /** @param loss - reason, unless the place was released */
  #report(seconds: number | undefined, loss: ConclaveError | undefined): void {
    if (seconds === undefined) return;
    const { client, kind, name } = this.waiter;
    this.#span?.end(loss);
    if (kind === electionKind) client.context.metrics?.leadershipChanged?.(name, false);
    else client.context.metrics?.lockHeld?.(name, loss === undefined ? 'released' : 'lost', seconds);
  }

  /** Detects that a key was deleted manually, in which case the place is lost although the lease exists. */
  #watch(own: string, startRevision: bigint): void {
    const { client } = this.waiter;
    const subscription = client.watch(own, { startRevision, ignore: 'put', skipsProgress: true }).subscribe({
      next: () => this.#lose('its key was deleted'),
      error: (error: unknown) => {
        if (isConclaveError(error, 'compacted')) void this.#recheckKey(own);
        else this.#warnUnwatched(error);
      },
    });
    subscription.add(client.context.watchLock());
    this.#watches.set(own, subscription);
  }

  async #recheckKey(own: string): Promise<void> {
    const { client, token } = this.waiter;
    const { signal } = this;
    try {
      const { kvs, revision } = await retry(client, { signal }, (options) => client.list(own, options));
      if (signal.aborted) return;
      if (kvs[0]?.createRevision !== token) this.#lose('its key was deleted');
      else this.#watch(own, revision + 1n);
    } catch (error) {
      if (!signal.aborted) this.#warnUnwatched(error);
    }
  }

  /** Warns that a deletion of the key would go unnoticed. The lease still reports all other losses. */
  #warnUnwatched(err: unknown): void {
    const { client, kind } = this.waiter;
    const message = `the key of the held ${kind.noun} ${this.name} is no longer watched, so its deletion would go unnoticed`;
    client.runtime.log.warn({ code: 'CONCLAVE_KEY_UNWATCHED', err, key: this.waiter.key }, message);
  }
}

/** Returns false if the store has shown that a key was gone before. */
function release(waiter: Waiter, isLost = false): Promise<boolean> {
  return waiter.ownsLease ? releaseOwned(waiter, isLost) : releaseShared(waiter);
}

handedOut(Held.prototype);
