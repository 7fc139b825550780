import type { CopyOptions, RequestOptions } from '../call/procedure.ts';
import { retry } from '../call/retry.ts';
import { TimeLimit } from '../call/time-limit.ts';
import { ConclaveError, isConclaveError } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';
import { requestOptions } from '../known-options.ts';
import { type Comparison, key as keyOf } from '../kv/comparison.ts';
import type { KeyValue } from '../kv/key-value.ts';
import { del, get, put } from '../kv/operation.ts';
import { ownBytes, toText, toValueBytes, type Value } from '../kv/text.ts';
import { onAbort } from '../timing/abort.ts';
import type { WatchEvent } from '../watch/watch-event.ts';
import { Hold, type HoldHost } from './hold.ts';
import type { SessionLease } from './session-lease.ts';
import type { HoldState } from './session-state.ts';

const updateOptions = requestOptions('update');

export interface HoldOptions {
  /**
   * Reaction when the key belongs to another client, now or later: `wait` in the state `taken` until it is deleted, or
   * `overwrite` it. Use `overwrite` for a key that only this instance writes, to replace what an earlier run left. Default:
   * `wait`.
   */
  readonly ifTaken?: 'wait' | 'overwrite' | undefined;
}

const unansweredMax = 16;

/** A caller that waits until a value is in place. */
interface Waiter {
  /** Number of the value. Later values satisfy the caller too. */
  readonly nth: number;
  resolve(): void;
  reject(error: unknown): void;
}

/**
 * A key that a session holds. It belongs to the session while it is attached to a present or earlier lease of the session. The
 * session restores it when it is changed or deleted. {@link HoldOptions.ifTaken} decides about a key that belongs to another
 * client.
 *
 * @example
 * ```ts
 * const worker = session.hold('workers/7', 'idle');
 * await worker.placed();
 * console.log(worker.key, worker.state.state); // workers/7 held
 * ```
 */
export class HeldKey extends Hold {
  readonly keyBytes: Uint8Array;
  #ifTaken: 'wait' | 'overwrite';
  readonly #waiters = new Set<Waiter>();
  #value: Uint8Array;
  /** Number of the present value. */
  #nth = 0;
  /** Create revision of the key; undefined while it is not known to be in place. */
  #createRevision: bigint | undefined;
  /** Revision at which the key was last known to be in place. */
  #placedRevision = 0n;
  /** Revision of the last write under the session's lease that the watch has reported since the present put began. */
  #watchedRevision = 0n;
  #isPutting = false;
  /** Values of the requests to create the key that got no answer, and so may still arrive. */
  #unanswered: Uint8Array[] = [];
  #stopWatching: (() => void) | undefined;

  /** @internal */
  constructor(host: HoldHost, keyBytes: Uint8Array, value: Uint8Array, ifTaken: 'wait' | 'overwrite') {
    super(host, `key ${toText(keyBytes)}`);
    this.keyBytes = ownBytes(keyBytes);
    this.#value = ownBytes(value);
    this.#ifTaken = ifTaken;
  }

  /** The key as text. */
  get key(): string {
    return toText(this.keyBytes);
  }

  /** The desired value as text. */
  get value(): string {
    return toText(this.#value);
  }

  /** The desired value as bytes. Do not modify them. */
  get valueBytes(): Uint8Array {
    return this.#value;
  }

  /**
   * Changes the value, and waits until it or a later value is in place. A rejection does not undo the change: the session puts
   * the value when it can.
   *
   * @throws ConclaveError `deadline-exceeded`, `cancelled`, `hold-released`, or the error of the state `failed`
   * @example
   * ```ts
   * const held = session.hold('workers/7', 'idle');
   * await held.update('busy');
   * ```
   */
  async update(value: Value, options: RequestOptions = {}): Promise<void> {
    updateOptions.check(options);
    if (this.isReleased) throw this.released();
    this.#value = ownBytes(toValueBytes(value, this.key));
    const nth = ++this.#nth;
    this.wake('asked');
    const late = (): ConclaveError =>
      new ConclaveError({ code: 'deadline-exceeded', message: `the value of ${this.key} was not in place in time`, outcome: 'unknown' });
    await new TimeLimit(this.host.engine, options).wait<void>((resolve, reject) => {
      const waiter: Waiter = { nth, resolve, reject };
      this.#waiters.add(waiter);
      return () => this.#waiters.delete(waiter);
    }, late);
  }

  /** @internal Called when the program declares a key that the session took over. */
  adopt(value: Uint8Array, ifTaken: 'wait' | 'overwrite'): void {
    this.#value = ownBytes(value);
    this.#ifTaken = ifTaken;
    this.#nth++;
    this.set({ state: 'pending' });
    this.wake('asked');
  }

  /** @internal */
  protected async establish(sessionLease: SessionLease): Promise<HoldState> {
    for (;;) {
      const nth = this.#nth;
      try {
        this.#isPutting = true;
        this.#watchedRevision = 0n;
        const state = await this.host.gate.pass(() => this.#put(sessionLease, this.#value), sessionLease.lease.signal);
        if (state.state === 'held') this.#settle((waiter) => waiter.nth <= nth && waiter.resolve());
        // Puts again if the value has changed since.
        if (state.state !== 'held' || nth === this.#nth || !this.isCurrent(sessionLease)) return state;
      } catch (error) {
        // The lease has expired at the server. This error comes earlier than the next renewal.
        if (isConclaveError(error, 'lease-not-found')) sessionLease.lease.end('lost', 'the server no longer has it', error);
        if (!isRetryable(error, 'no-space') && sessionLease.lease.state === 'held')
          this.#settle((waiter) => waiter.nth <= nth && waiter.reject(error));
        throw error;
      } finally {
        this.#isPutting = false;
      }
    }
  }

  /** @internal */
  protected async remove({ lease, guards }: SessionLease): Promise<boolean> {
    const own: Comparison[] = [keyOf(this.keyBytes).lease.equals(lease.id)];
    // Excludes a key that was deleted and created again.
    if (this.#createRevision !== undefined) own.push(keyOf(this.keyBytes).createRevision.equals(this.#createRevision));
    const result = await this.host.namespace
      .txn()
      .if(...guards, ...own)
      .then(del(this.keyBytes))
      .else(get(this.keyBytes))
      .commit();
    if (this.#unanswered.length > 0 && (result.succeeded || result[0] === undefined))
      this.#deleteLateCopies({ lease, guards }, result.revision);
    if (result.succeeded) return true;
    const [kv] = result;
    const isOwn = kv?.lease === lease.id && (this.#createRevision === undefined || kv.createRevision === this.#createRevision);
    // The key is unchanged, so a guard failed: the session mark is missing, and is put again soon.
    return !isOwn;
  }

  /** Deletes the key again if an unanswered request creates it after the release, for as long as the lease lasts. */
  #deleteLateCopies({ lease, guards }: Pick<SessionLease, 'lease' | 'guards'>, releasedAt: bigint): void {
    const { namespace, holds } = this.host;
    const values = this.#unanswered;
    const { signal } = lease;
    const onFailure = (err: unknown): void => namespace.runtime.log.debug({ err, key: this.key }, 'a released key is no longer checked');
    const onPut = ({ kv }: WatchEvent): void => {
      const isLate = kv.lease === lease.id && values.some((value) => Buffer.compare(value, kv.valueBytes) === 0);
      if (!isLate || [...holds].some((hold) => hold instanceof HeldKey && hold.key === this.key)) return;
      const deletion = namespace
        .txn()
        .if(...guards, keyOf(this.keyBytes).modRevision.equals(kv.modRevision))
        .then(del(this.keyBytes));
      retry(this.host.engine, { signal }, (options) => deletion.commit(options)).catch(onFailure);
    };
    if (signal.aborted) return;
    const watch = namespace.watch(this.keyBytes, { startRevision: releasedAt + 1n, ignore: 'delete' });
    const subscription = watch.subscribe({ next: onPut, error: onFailure });
    onAbort(signal, () => subscription.unsubscribe());
  }

  protected onRelease(): void {
    // `release` waits for a pending put, and then deletes the key.
  }

  protected unlisten(): void {
    this.#stopWatching?.();
    this.#stopWatching = undefined;
    if (this.isReleased) this.#settle((waiter) => waiter.reject(this.released()));
  }

  async #put(sessionLease: SessionLease, value: Uint8Array): Promise<HoldState> {
    const { lease, guards } = sessionLease;
    const { namespace } = this.host;
    const asHeld = put(this.keyBytes, value, { lease });
    // Cancelled with the lease. If the write still lands later, its guards fail, or the key has changed.
    const { signal } = lease;
    const noteUnanswered = (): void => {
      this.#unanswered = [...this.#unanswered.slice(1 - unansweredMax), value];
    };
    const creating: CopyOptions = { signal, onCopy: noteUnanswered };
    // Unknown until the response: without one, the key may have been created again.
    this.#createRevision = undefined;
    const created = await namespace
      .txn()
      .if(...guards, keyOf(this.keyBytes).missing())
      .then(asHeld)
      .else(get(this.keyBytes))
      .commit(creating)
      .catch((error: unknown) => {
        if (isConclaveError(error) && error.outcome === 'unknown') noteUnanswered();
        throw error;
      });
    if (created.succeeded) return this.#placed(sessionLease, created.revision, created.revision);
    const [kv] = created;
    // The key does not exist, so a guard failed: the session mark is missing, and is put again soon.
    if (kv === undefined) return { state: 'pending' };
    if (kv.lease === lease.id && Buffer.compare(kv.valueBytes, value) === 0)
      return this.#placed(sessionLease, kv.createRevision, created.revision);
    if (!this.#mayReplace(kv, sessionLease)) {
      this.#watch(sessionLease, created.revision + 1n);
      return { state: 'taken', kv: kv.keep() };
    }
    // The write may be hedged: at most one copy passes the comparison. If the other copy answers, the next attempt finds the value.
    const replacing: CopyOptions = { signal, onCopy() {} };
    const replaced = await namespace
      .txn()
      .if(...guards, keyOf(this.keyBytes).modRevision.equals(kv.modRevision))
      .then(asHeld)
      .commit(replacing);
    return replaced.succeeded ? this.#placed(sessionLease, kv.createRevision, replaced.revision) : { state: 'pending' };
  }

  #mayReplace(kv: KeyValue, { lease, formerLeases }: SessionLease): boolean {
    return kv.lease === lease.id || formerLeases.has(kv.lease) || this.#ifTaken === 'overwrite';
  }

  #placed(sessionLease: SessionLease, createRevision: bigint, revision: bigint): HoldState {
    this.#createRevision = createRevision;
    this.#placedRevision = revision;
    // A later write was watched before the response arrived.
    if (this.#watchedRevision > revision) this.wake('disturbed');
    this.#watch(sessionLease, revision + 1n);
    return { state: 'held' };
  }

  /** Watches the key until the lease ends. Events from before the last put only cause another check. */
  #watch(sessionLease: SessionLease, startRevision: bigint): void {
    if (this.#stopWatching !== undefined || !this.isCurrent(sessionLease)) return;
    const subscription = this.host.namespace.watch(this.keyBytes, { startRevision, skipsProgress: true }).subscribe({
      next: (event) => this.#onEvent(event, sessionLease),
      error: (error: unknown) => {
        this.#stopWatching = undefined;
        // The next put reads the key, and the watch starts there.
        if (isConclaveError(error, 'compacted')) this.wake('disturbed');
        else
          this.host.namespace.runtime.log.warn(
            { code: 'CONCLAVE_KEY_UNWATCHED', err: error, key: this.key },
            `the key ${this.key} of a session is no longer watched, and is not restored if it is deleted`,
          );
      },
    });
    this.#stopWatching = () => subscription.unsubscribe();
  }

  #onEvent(event: WatchEvent, { lease }: SessionLease): void {
    if (event.type === 'put' && event.kv.lease === lease.id) {
      this.#watchedRevision = event.revision;
      // Written by this session, or possibly by the pending put, whose response decides.
      if (this.#isPutting || event.revision <= this.#placedRevision) return;
    }
    if (this.state.state === 'held') this.set({ state: 'pending' });
    this.wake('disturbed');
  }

  #settle(tell: (waiter: Waiter) => void): void {
    for (const waiter of [...this.#waiters]) tell(waiter);
  }
}
