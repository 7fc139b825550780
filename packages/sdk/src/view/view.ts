import { type Event, KeyRange } from '@conclave/protocol';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError, invalidArgument } from '../errors/conclave-error.ts';
import { settledLater } from '../errors/settled-later.ts';
import { KnownOptions } from '../known-options.ts';
import { type KeyPrefix, type WireRange, wholeStore } from '../kv/key-range.ts';
import type { KeyValue } from '../kv/key-value.ts';
import type { PinnedList } from '../kv/pinned-list.ts';
import { readRevision } from '../kv/read-range.ts';
import { assertAtLeast, idOf, type Key, noBytes, toCounter } from '../kv/text.ts';
import type { Feed, FeedSink, FeedSource } from '../rx/feed.ts';
import { liveState } from '../rx/live-value.ts';
import type { Slices } from '../timing/slices.ts';
import { ChangeFollower } from './change-feed.ts';
import { RevisionWaiters } from './revision-waiters.ts';
import type { ViewChange, ViewResync } from './view-change.ts';
import { type FollowerSink, ViewFollower } from './view-follower.ts';
import type { IndexFunction, ViewReadOptions } from './view-options.ts';
import type { ViewState } from './view-state.ts';
import { ascii, type Replacement, ViewStore } from './view-store.ts';

const readOptions = new KnownOptions<ViewReadOptions>('a read of a view', {
  deadlineMs: true,
  signal: true,
  atLeast: true,
  maxStaleMs: true,
});

/** Components and settings of a view. */
export interface ViewInit {
  readonly engine: Engine;
  readonly prefix: KeyPrefix;
  readonly ranges: readonly WireRange[];
  readonly indexes: Readonly<Record<string, IndexFunction>>;
  readonly staleAfterMs: number;
  readonly feed: <T>(open: (sink: FeedSink<T>) => FeedSource) => Feed<T>;
  readonly onClose: (view: View<string>) => void;
}

/**
 * Local copy of keys that is kept up to date. Created by {@link Namespace.view}.
 *
 * The view always shows all its targets as they were at one revision, {@link View.revision}. Reading from it makes no calls.
 * {@link View.state} tells whether the view may be behind, and {@link ViewReadOptions} request a minimum freshness.
 */
export class View<IndexName extends string = string> implements AsyncDisposable {
  readonly #init: ViewInit;
  readonly #store: ViewStore;
  readonly #prefixId: string;
  /** Targets as ids of stored keys, which sort as their bytes do. */
  readonly #ranges: readonly { readonly start: string; readonly end: string | undefined }[];
  readonly #follower: ViewFollower;
  readonly #waiters: RevisionWaiters;
  readonly #followers = new Set<ChangeFollower>();
  readonly #state = liveState<ViewState>({ state: 'stale', reason: 'listing' }, ['failed', 'closed']);
  #revision = 0;
  #hasContent = false;
  /** Set while the content comes from a store that was replaced. Its revision says nothing about the present one. */
  #isOutdated = false;
  /** The view includes everything that was written before this instant on `runtime.boot()`. */
  #freshAt = Number.NEGATIVE_INFINITY;

  /** @internal */
  constructor(init: ViewInit) {
    this.#init = init;
    this.#waiters = new RevisionWaiters(init.engine.runtime);
    this.#store = new ViewStore(init.prefix, init.indexes);
    this.#prefixId = idOf(init.prefix.bytes);
    const ranges = init.ranges.map(({ key, rangeEnd }) => KeyRange.fromWire(key, rangeEnd));
    this.#ranges = ranges.map(({ start, end }) => ({ start: idOf(start), end: end && idOf(end) }));
    const sink: FollowerSink = {
      onList: (list, askedAt, slices) => this.#onList(list, askedAt, slices),
      onEvents: (events, revision) => this.#onEvents(events, revision),
      onOutdated: () => {
        this.#isOutdated = true;
        this.#freshAt = Number.NEGATIVE_INFINITY;
      },
      onState: (stale) => this.#state.set(stale === undefined ? { state: 'synced' } : { state: 'stale', reason: stale }),
      isAwaited: () => this.#waiters.size > 0,
      onFailure: (error) => this.#end({ state: 'failed', error }),
    };
    this.#follower = new ViewFollower(init.engine, init.ranges, init.staleAfterMs, sink);
    this.#follower.start();
  }

  /** Revision of the store that the view shows. */
  get revision(): bigint {
    return BigInt(this.#revision);
  }

  /** Current state of the view, checked against the clock. */
  get state(): ViewState {
    this.#follower.checkAge();
    return this.#state.value;
  }

  /** Number of keys in the view. */
  get size(): number {
    this.#assertUsable();
    return this.#store.size;
  }

  /**
   * Returns a key from the view, or undefined if the key does not exist. With options, returns a promise, and waits until the
   * view is fresh enough: see {@link View.reach}.
   *
   * @throws ConclaveError `invalid-argument` for a key outside the targets of the view, `view-closed`, or the error that ended
   * the view
   * @example
   * ```ts
   * const { revision } = await client.put('config/color', 'red');
   * const stored = await view.get('config/color', { atLeast: revision });
   * console.log(stored?.value); // red: or a later value
   * ```
   */
  get(key: Key): KeyValue | undefined;
  get(key: Key, options: ViewReadOptions): Promise<KeyValue | undefined>;
  get(key: Key, options?: ViewReadOptions): KeyValue | undefined | Promise<KeyValue | undefined> {
    if (options !== undefined) return this.reach(options).then(() => this.get(key));
    this.#assertUsable();
    const quick = typeof key === 'string' && this.#store.hasOnlyAscii ? this.#store.get(key) : undefined;
    if (quick !== undefined) return quick;
    const id = typeof key === 'string' && ascii.test(key) ? key : idOf(wholeStore.key(key));
    const found = this.#store.get(id);
    if (found === undefined) this.#assertTarget(this.#prefixId + id);
    return found;
  }

  #assertTarget(storedId: string): void {
    if (!this.#ranges.some(({ start, end }) => storedId >= start && (end === undefined || storedId < end)))
      throw invalidArgument('the key is not among the targets of the view');
  }

  /**
   * Iterates over all keys, in no particular order. Finish the iteration synchronously, because later changes affect it.
   *
   * @throws ConclaveError `view-closed`, or the error that ended the view
   * @example
   * ```ts
   * const names = [...view.values()].map((kv) => kv.key).sort();
   * ```
   */
  values(): IterableIterator<KeyValue> {
    this.#assertUsable();
    return this.#store.values();
  }

  /**
   * Returns the keys for which an index function returned `value`.
   *
   * @throws ConclaveError `invalid-argument` for an unknown index, `view-closed`, or the error that ended the view
   * @example
   * ```ts
   * const view = await client.view(prefix('services/'), { indexes: { zone: (kv) => JSON.parse(kv.value).zone } });
   * const nearby = view.by('zone', 'eu-1');
   * ```
   */
  by(index: IndexName, value: string): readonly KeyValue[] {
    this.#assertUsable();
    const found = this.#store.by(index, value);
    if (found === undefined) throw invalidArgument(`the view has no index ${index}`);
    return found;
  }

  /**
   * Waits until the view is fresh enough and {@link View.changes} has delivered everything up to that point. Synchronous reads
   * right after it see that state.
   *
   * @returns the revision of the view
   * @throws ConclaveError `deadline-exceeded`, `cancelled`, `view-closed`, `unavailable`, or the error that ended the view
   * @example
   * ```ts
   * await view.reach({ maxStaleMs: 0 }); // the view now includes everything written before this call
   * for (const kv of view.values()) console.log(kv.key);
   * ```
   */
  async reach(options: ViewReadOptions): Promise<bigint> {
    this.#assertUsable();
    const { atLeast, maxStaleMs, signal, deadlineMs } = readOptions.check(options) ?? {};
    const deadline = this.#init.engine.deadlineOf(deadlineMs);
    if (atLeast !== undefined) await this.#wait(toCounter(atLeast, 'atLeast'), deadline, signal);
    if (maxStaleMs !== undefined) await this.#freshen(maxStaleMs, deadline, signal);
    // Large numbers of changes are delivered in slices. Waits for them, so that subscribers know everything that can be read now.
    for (const follower of [...this.#followers]) await follower.delivered();
    return this.revision;
  }

  /**
   * Returns the changes from now on, as an rxjs Observable that also works with `for await`. All changes of a revision are
   * applied to the view before the first of them is delivered. To process existing keys without a gap, read them synchronously
   * after subscribing.
   *
   * If a loop is slower than the changes, it receives one combined change for each key. The Observable completes when the view is
   * closed, and fails with the error that ended the view.
   *
   * @example
   * ```ts
   * view.changes().subscribe((change) => {
   *   if (change.type === 'removed') console.log(`${change.old.key} is gone`);
   * });
   * ```
   */
  changes(): Feed<ViewChange | ViewResync> {
    return this.#init.feed((sink) => {
      const follower = new ChangeFollower(this.#init.engine.runtime, sink, (cancelled) => this.#followers.delete(cancelled));
      this.#followers.add(follower);
      if (this.#isEnded) this.#endFollower(follower);
      return follower;
    });
  }

  /**
   * Returns the current {@link ViewState}, followed by each change of it. Completes when the view has failed or was closed.
   *
   * @example
   * ```ts
   * view.status().subscribe((status) => {
   *   if (status.state === 'stale') console.log(`perhaps behind: ${status.reason}`);
   * });
   * ```
   */
  status(): Feed<ViewState> {
    const feed: ViewInit['feed'] = (open) =>
      this.#init.feed((sink) => {
        this.#follower.checkAge();
        return open(sink);
      });
    return this.#state.everyValue({ feed });
  }

  /**
   * Closes the view. It can no longer be read.
   *
   * @example
   * ```ts
   * await view.close();
   * console.log(view.state.state); // closed
   * ```
   */
  async close(): Promise<void> {
    this.#end({ state: 'closed' });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  get #isEnded(): boolean {
    return this.#state.isEnded;
  }

  async #onList(list: PinnedList, askedAt: number, slices: Slices): Promise<void> {
    const isFirst = !this.#hasContent;
    const revision = BigInt(list.revision);
    let replacement: Replacement;
    try {
      replacement = await this.#store.prepare(list.kvs, { revision, isFirst }, slices);
    } catch (cause) {
      // Errors after the end of the view are expected, because its work is aborted.
      if (!this.#isEnded) this.#failIndex(cause);
      return;
    }
    if (this.#isEnded) return;
    this.#store.replace(replacement);
    this.#hasContent = true;
    this.#isOutdated = false;
    this.#freshAt = askedAt;
    this.#reach(list.revision, replacement.changes);
  }

  /** Applies all events before any change is delivered. */
  #onEvents(events: readonly Event[], revision: number): void {
    let changes: readonly ViewChange[];
    try {
      changes = events.map((event) => this.#store.apply(event)).filter((change) => change !== undefined);
    } catch (cause) {
      this.#failIndex(cause);
      return;
    }
    this.#reach(revision, changes);
  }

  /** Moves the view to a revision and delivers the changes that led to it. */
  #reach(revision: number, changes: readonly (ViewChange | ViewResync)[]): void {
    this.#revision = revision;
    if (changes.length > 0) for (const follower of [...this.#followers]) follower.deliver(changes);
    this.#waiters.reached(revision);
  }

  #failIndex(cause: unknown): void {
    const error = new ConclaveError({ code: 'invalid-argument', message: 'an index function threw', outcome: 'not-applied', cause });
    this.#end({ state: 'failed', error });
  }

  /** Reads the current revision of the store and waits until the view has reached it. */
  async #freshen(maxStaleMs: number, deadline: number, signal: AbortSignal | undefined): Promise<void> {
    assertAtLeast('maxStaleMs', maxStaleMs, 0);
    const { engine, ranges } = this.#init;
    const askedAt = engine.runtime.boot();
    if (askedAt - this.#freshAt < maxStaleMs) return;
    const revision = await settledLater<number>((resolve, reject) => {
      // Reads a single key, because the server would count all keys of a range.
      const request = { key: ranges[0]?.key ?? noBytes, limit: 1, keysOnly: true };
      const deadlineMs = Math.max(0, deadline - engine.runtime.monotonic());
      engine.start(readRevision, request, undefined, { deadlineMs, signal }, resolve, reject);
    });
    await this.#wait(revision, deadline, signal);
    this.#freshAt = Math.max(this.#freshAt, askedAt);
  }

  async #wait(revision: number, deadline: number, signal: AbortSignal | undefined): Promise<void> {
    this.#assertUsable();
    if (this.#revision >= revision && !this.#isOutdated) return;
    const reached = this.#waiters.wait(revision, deadline, signal);
    this.#follower.ask();
    await reached;
  }

  #end(state: ViewState): void {
    if (this.#isEnded) return;
    this.#state.set(state);
    this.#follower.close();
    this.#init.onClose(this);
    this.#waiters.fail(this.#endError());
    for (const follower of [...this.#followers]) this.#endFollower(follower);
  }

  #endFollower(follower: ChangeFollower): void {
    const current = this.#state.value;
    if (current.state === 'failed') follower.error(current.error);
    else follower.complete();
  }

  #assertUsable(): void {
    if (this.#isEnded) throw this.#endError();
  }

  #endError(): ConclaveError {
    const current = this.#state.value;
    if (current.state === 'failed') return current.error;
    return new ConclaveError({ code: 'view-closed', message: 'the view is closed', outcome: 'not-applied' });
  }
}
