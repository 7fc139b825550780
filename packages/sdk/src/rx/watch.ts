import type { Event } from '@conclave/protocol';
import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import { type ConclaveError, cancelled, invalidArgument } from '../errors/conclave-error.ts';
import { withJsonForm } from '../json-form.ts';
import type { KeyPrefix } from '../kv/key-range.ts';
import { onAbort } from '../timing/abort.ts';
import { pause } from '../timing/wait-until.ts';
import type { QueueBounds, Source } from '../watch/event-queue.ts';
import type { Emission } from '../watch/overflow.ts';
import type { ResyncSink } from '../watch/relist.ts';
import type { Repeat } from '../watch/repeated-failures.ts';
import { toWatchEvent, WatchEvent, type WatchResync } from '../watch/watch-event.ts';
import type { WatchHandle, WatchHub } from '../watch/watch-hub.ts';
import type { WatchSink, WatchSpec } from '../watch/watcher.ts';
import { Feed, type FeedSink } from './feed.ts';

/** Parameters of a watch, shared by its subscriptions. Kept small, as there may be many watches. */
export interface WatchPlan {
  readonly hub: WatchHub;
  readonly prefix: KeyPrefix;
  readonly spec: WatchSpec;
  /** Undefined: only new changes. */
  readonly startRevision: number | undefined;
  /** Whether to read the keys again when history was compacted. */
  readonly isRelisted: boolean;
  readonly notifyCreated: boolean;
  readonly signal: AbortSignal | undefined;
  /** Whether the user has paused the watch. */
  isHeld: boolean;
}

/**
 * Changes of a key or a range: an rxjs Observable that also supports `for await`. Created by `client.watch`.
 *
 * Each subscription and each loop is a separate watch on the server. A slow loop pauses the server, or follows the option
 * `overflow`. Subscribers are called as events arrive, as Observables have no backpressure. To do slow work, pause the watch
 * until it is done.
 *
 * @example
 * ```ts
 * const orders = client.watch(prefix('orders/'));
 * orders.subscribe(async ({ key }) => {
 *   orders.pause(); // a few events may still arrive
 *   await client.put(`seen/${key}`, 'yes');
 *   orders.resume();
 * });
 * orders.close(); // completes every subscription and loop
 * ```
 */
export class Watch<T = WatchEvent> extends Feed<T> {
  readonly #plan: WatchPlan;

  /** @internal */
  constructor(plan: WatchPlan, bounds: QueueBounds<Emission>) {
    const open = (sink: FeedSink<Emission>): Source => openRun(plan, sink);
    // The options determine which emissions occur, and T is their type.
    super(open as (sink: FeedSink<T>) => Source, bounds as QueueBounds<unknown> as QueueBounds<T>);
    this.#plan = plan;
  }

  /**
   * Pauses the server, for present and future subscriptions and loops. Events that have already arrived are delivered.
   * Idempotent.
   */
  pause(): void {
    this.#plan.isHeld = true;
    for (const run of this.#runs) run.update();
  }

  /** Ends {@link Watch.pause}. No events are lost. Idempotent. */
  resume(): void {
    this.#plan.isHeld = false;
    for (const run of this.#runs) run.update();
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
    const runs = this.#runs;
    if (runs.length === 0) throw invalidArgument('the watch has no subscription');
    return BigInt(Math.min(...(await Promise.all(runs.map((run) => run.requestProgress(options))))));
  }

  /** @internal Creates the time limit of a request that starts now. */
  limit(options: RequestOptions | undefined): TimeLimit {
    return new TimeLimit(this.#plan.hub.engine, options);
  }

  get #runs(): readonly Run[] {
    return this.sources as readonly Run[];
  }
}

function openRun(plan: WatchPlan, sink: FeedSink<Emission>): Run {
  const run = new Run(plan, sink);
  run.start();
  return run;
}

/** A subscription or loop. */
class Run implements WatchSink, ResyncSink, Source {
  readonly #plan: WatchPlan;
  readonly #sink: FeedSink<Emission>;
  readonly #repeat: Repeat | undefined;
  /** Set while an error is held back. */
  #failing: { readonly error: ConclaveError; readonly wait: AbortController } | undefined;
  #handle: WatchHandle | undefined;
  #stopListening: (() => void) | undefined;
  /** Whether a slow loop has paused this watch. */
  #isPaused = false;

  constructor(plan: WatchPlan, sink: FeedSink<Emission>) {
    this.#plan = plan;
    this.#sink = sink;
    this.#repeat = plan.hub.failures.repeatOf(plan);
  }

  start(): void {
    const { hub, spec, startRevision, isRelisted, signal } = this.#plan;
    this.#handle = hub.watch(spec, startRevision, this, isRelisted ? this : undefined);
    this.update();
    if (signal?.aborted === true) this.#abort(signal);
    else if (signal !== undefined) this.#stopListening = onAbort(signal, () => this.#abort(signal));
  }

  onCreated(revision: number): void {
    if (this.#plan.notifyCreated) this.#sink.next(withJsonForm({ type: 'created', revision: BigInt(revision) }));
  }

  onEvents(events: readonly Event[]): void {
    for (const event of events) this.#sink.next(toWatchEvent(event, this.#plan.prefix));
  }

  onProgress(revision: number): void {
    if (this.#plan.spec.progressNotify) this.#sink.next(withJsonForm({ type: 'progress', revision: BigInt(revision) }));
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
    if (delayMs === 0) {
      this.#fail(error);
      return;
    }
    const wait = new AbortController();
    this.#failing = { error, wait };
    void pause(engine, delayMs, wait.signal).then(() => {
      if (wait.signal.aborted) return;
      if (engine.isClosed) this.onClosed();
      else this.#fail(error);
    });
  }

  onClosed(): void {
    this.#stopListening?.();
    this.#sink.complete();
  }

  pause(): void {
    this.#isPaused = true;
    this.update();
  }

  resume(): void {
    this.#isPaused = false;
    this.update();
  }

  /** Pauses or resumes the server: it is paused while the loop or the user wants that. */
  update(): void {
    if (this.#isPaused || this.#plan.isHeld) this.#handle?.pause();
    else this.#handle?.resume();
  }

  requestProgress(options: RequestOptions | undefined): Promise<number> {
    if (this.#failing !== undefined) return Promise.reject(this.#failing.error);
    // Set by `start`, which is called before this object is used.
    return (this.#handle as WatchHandle).requestProgress(options);
  }

  cancel(): void {
    this.#stopListening?.();
    this.#failing?.wait.abort();
    this.#handle?.cancel();
  }

  #fail(error: ConclaveError): void {
    this.#stopListening?.();
    this.#sink.error(error);
  }

  #abort(signal: AbortSignal): void {
    this.cancel();
    this.#sink.error(cancelled('the watch', signal));
  }
}

/** Estimates the memory of an event, in bytes. */
export function sizeOf(event: Emission): number {
  if (!(event instanceof WatchEvent)) return 0;
  const { kv, prevKv } = event;
  return kv.keyBytes.length + kv.valueBytes.length + (prevKv?.valueBytes.length ?? 0);
}
