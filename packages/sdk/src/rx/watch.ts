import type { Event } from '@conclave/protocol';
import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import { type ConclaveError, invalidArgument } from '../errors/conclave-error.ts';
import { withJsonForm } from '../json-form.ts';
import { requestOptions } from '../known-options.ts';
import type { KeyPrefix } from '../kv/key-range.ts';
import { pause } from '../timing/wait-until.ts';
import type { QueueBounds, Source } from '../watch/event-queue.ts';
import type { Emission } from '../watch/overflow.ts';
import type { ResyncSink } from '../watch/relist.ts';
import type { Repeat } from '../watch/repeated-failures.ts';
import { toWatchEvent, WatchEvent, type WatchResync } from '../watch/watch-event.ts';
import type { WatchHandle, WatchHub } from '../watch/watch-hub.ts';
import type { WatchSink, WatchSpec } from '../watch/watcher.ts';
import { Feed, type FeedSink } from './feed.ts';
import { Outlet, type PauseBuffer } from './pause-buffer.ts';

const progressOptions = requestOptions('requestProgress');

/** Parameters of a watch, shared by its subscriptions. Kept small, as there may be many watches. */
export interface WatchPlan extends WatchSpec {
  readonly hub: WatchHub;
  readonly prefix: KeyPrefix;
  /** Undefined: only new changes. */
  readonly startRevision: number | undefined;
  /** Whether to read the keys again when history was compacted. */
  readonly isRelisted: boolean;
  readonly notifyCreated: boolean;
  readonly buffer: PauseBuffer;
}

/**
 * Changes of a key or a range: an rxjs Observable that also supports `for await`. Created by `client.watch`.
 *
 * Each subscription and each loop is a separate watch on the server. For slow work, use a loop: it pauses the server, or follows the
 * option `overflow`. Subscribers are called as events arrive, unless the watch is paused.
 *
 * @example
 * ```ts
 * const orders = client.watch(prefix('orders/'));
 * orders.subscribe(({ key }) => {
 *   orders.pause(); // the next event waits
 *   client.put(`seen/${key}`, 'yes').catch(console.error).finally(() => orders.resume());
 * });
 * orders.close(); // completes every subscription and loop
 * ```
 */
export class Watch<T = WatchEvent> extends Feed<T> {
  readonly #plan: WatchPlan;

  /** @internal */
  constructor(plan: WatchPlan, bounds: QueueBounds<Emission>) {
    const open = (sink: FeedSink<Emission>): Source => new Outlet(plan.buffer, sink, (outlet) => new Run(plan, outlet));
    // The options determine which emissions occur, and T is their type.
    super(open as (sink: FeedSink<T>) => Source, bounds as QueueBounds<unknown> as QueueBounds<T>);
    this.#plan = plan;
  }

  /**
   * Stops the events of all present and future subscriptions at once, and pauses the server. Loops still take what is in their buffers.
   * Unsubscribing, an aborted signal and closing end a paused watch at once, without the events that it holds. That can cut a
   * transaction, so start the next watch at the revision of the last event, not after it, or use `client.consume`. Idempotent.
   */
  pause(): void {
    this.#plan.buffer.pause();
  }

  /**
   * Ends {@link Watch.pause}. The held events follow in order, and before an error of the server. Within a handler, they follow after it
   * has returned. Idempotent.
   */
  resume(): void {
    this.#plan.buffer.resume();
  }

  /**
   * Requests the progress of the watch from the server. Returns a revision up to which every change was delivered to subscribers
   * and to the queues of loops. With `progressNotify`, each of them also receives a {@link WatchProgress} among its events.
   *
   * The revision is that of the member that serves the watch, which may lag behind others. The first request moves the watch to a
   * separate stream.
   *
   * @throws ConclaveError `invalid-argument` when there is no subscription, `unimplemented` with servers before 3.4.25 and 3.5.8,
   * which do not report progress reliably, `deadline-exceeded` also while the watch is paused, `cancelled`, and the error that
   * ends the watch
   * @example
   * ```ts
   * const colors = client.watch('config/color', { startRevision: 1 });
   * colors.subscribe(({ value }) => console.log(value));
   * console.log(`all changes up to ${await colors.requestProgress()} were delivered`);
   * ```
   */
  async requestProgress(options?: RequestOptions): Promise<bigint> {
    progressOptions.check(options);
    const outlets = this.sources as readonly Outlet<Emission, Run>[];
    if (outlets.length === 0) throw invalidArgument('the watch has no subscription');
    const limit = new TimeLimit(this.#plan.hub.engine, options);
    const revisions = await Promise.all(outlets.map(({ source }) => source.requestProgress(options)));
    await limit.until(Promise.all(outlets.filter(({ hasUndelivered }) => hasUndelivered).map((outlet) => outlet.delivered())));
    return BigInt(Math.min(...revisions));
  }

  /** @internal */
  get buffer(): PauseBuffer {
    return this.#plan.buffer;
  }
}

/** The watch on the server for one subscription or loop. */
class Run implements WatchSink, ResyncSink, Source {
  readonly #plan: WatchPlan;
  readonly #sink: FeedSink<Emission>;
  readonly #repeat: Repeat | undefined;
  /** The error that has ended it. Subscribers may not know it yet. */
  #failure: ConclaveError | undefined;
  /** Set while that error is delayed, because the watch fails again and again. */
  #delay: AbortController | undefined;
  readonly #handle: WatchHandle;

  constructor(plan: WatchPlan, sink: FeedSink<Emission>) {
    this.#plan = plan;
    this.#sink = sink;
    this.#repeat = plan.hub.failures.repeatOf(plan);
    this.#handle = plan.hub.watch(plan, plan.startRevision, this, plan.isRelisted ? this : undefined);
  }

  onCreated(revision: number): void {
    if (this.#plan.notifyCreated) this.#sink.next(withJsonForm({ type: 'created', revision: BigInt(revision) }));
  }

  onEvents(events: readonly Event[]): void {
    for (const event of events) this.#sink.next(toWatchEvent(event, this.#plan.prefix));
  }

  onProgress(revision: number): void {
    if (this.#plan.progressNotify) this.#sink.next(withJsonForm({ type: 'progress', revision: BigInt(revision) }));
  }

  onResync(revision: number, scope: WatchResync['scope']): void {
    this.#sink.next(withJsonForm({ type: 'resync', revision: BigInt(revision), scope }));
  }

  onSynthesised(event: Event, revision: number): void {
    this.#sink.next(toWatchEvent(event, this.#plan.prefix, BigInt(revision)));
  }

  onFailure(error: ConclaveError): void {
    const { engine, failures } = this.#plan.hub;
    const delayMs = failures.fail(this.#plan, this.#repeat, error);
    this.#failure = error;
    if (delayMs === 0) {
      this.#sink.error(error);
      return;
    }
    const wait = new AbortController();
    this.#delay = wait;
    void pause(engine, delayMs, wait.signal).then(() => {
      if (wait.signal.aborted) return;
      if (engine.isClosed) this.onClosed();
      else this.#sink.error(error);
    });
  }

  onClosed(): void {
    this.#sink.complete();
  }

  pause(): void {
    this.#handle.pause();
  }

  resume(): void {
    this.#handle.resume();
  }

  requestProgress(options: RequestOptions | undefined): Promise<number> {
    return this.#failure === undefined ? this.#handle.requestProgress(options) : Promise.reject(this.#failure);
  }

  cancel(): void {
    this.#delay?.abort();
    this.#handle.cancel();
  }
}

/** Estimates the memory of an event, in bytes. */
export function sizeOf(event: Emission): number {
  if (!(event instanceof WatchEvent)) return 0;
  const { kv, prevKv } = event;
  return kv.keyBytes.length + kv.valueBytes.length + (prevKv?.valueBytes.length ?? 0);
}
