import type { Event, Init, RangeRequest } from '@conclave/protocol';
import type { Call } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import type { StoreChange } from '../connection/restore-detector.ts';
import { type ConclaveError, cancelled, isConclaveError } from '../errors/conclave-error.ts';
import { readRevision } from '../kv/read-range.ts';
import { ProgressRequests } from './progress-requests.ts';
import { Relist, type ResyncSink } from './relist.ts';
import { RepeatedFailures } from './repeated-failures.ts';
import { WatchStream, type WatchStreamOwner } from './watch-stream.ts';
import { Watcher, type WatchSink, type WatchSpec } from './watcher.ts';

/** Handle of a watch for its owner. */
export interface WatchHandle {
  /** Ends the watch. Nothing is delivered afterwards. Idempotent. */
  cancel(): void;
  /** Holds the server back. A few events may still arrive. */
  pause(): void;
  resume(): void;
  /**
   * Requests the progress of the watch from the server. Returns the revision up to which everything was delivered.
   *
   * @throws ConclaveError `unimplemented` when the server does not report progress reliably, `deadline-exceeded`, `cancelled`,
   * and the error that ends the watch
   */
  requestProgress(options: RequestOptions | undefined): Promise<number>;
}

/** Receives the events of a watch from the hub. */
export interface HubSink extends WatchSink {
  /** Called when the client was closed. Nothing follows. */
  onClosed(): void;
}

/**
 * Maximum number of watches on one stream. A server handles each stream sequentially: etcd 3.5 delivers the same 20 changes to
 * 5000 watches in 0.5 s over one stream, in 0.3 s over five, and in 1.5 s over 250.
 */
const watchesPerStream = 1_000;
/**
 * If a stream becomes empty within this time of the previous one, it is kept for the next watch. Otherwise a program that
 * acquires one lock after another would open a stream for each, and servers count cancelled streams.
 */
const endingPauseMs = 1_000;

/** Manages all watches of a client. They share streams, but a watch that must be paused moves to a stream of its own. */
export class WatchHub {
  readonly engine: Engine;
  readonly failures: RepeatedFailures;
  readonly #subscriptions = new Set<Subscription>();
  /** Streams that accept further watches. */
  readonly #shared = new Set<WatchStream>();
  /** Time at which a shared stream last became empty. */
  #emptiedAt = Number.NEGATIVE_INFINITY;
  #lastId = 0;

  constructor(engine: Engine) {
    this.engine = engine;
    this.failures = new RepeatedFailures(engine.runtime);
    engine.attach(this);
    engine.restoreDetector.subscribe((change) => {
      for (const subscription of [...this.#subscriptions]) subscription.onStoreChange(change);
    });
  }

  /**
   * Starts a watch at `startRevision`, or with changes from now on. Before this method returns, it calls the sink only to report
   * that the watch cannot start.
   *
   * @param resyncs receives the current keys in place of compacted history; without it, such a watch fails
   */
  watch(spec: WatchSpec, startRevision: number | undefined, sink: HubSink, resyncs?: ResyncSink): WatchHandle {
    const relist = resyncs && new Relist(this.engine, spec, resyncs);
    const subscription = new Subscription(this, relist?.asked ?? spec, sink, relist);
    this.#subscriptions.add(subscription);
    subscription.start(startRevision);
    return subscription;
  }

  close(): void {
    for (const subscription of [...this.#subscriptions]) subscription.close();
    for (const stream of [...this.#shared]) stream.close();
  }

  /** Returns an id that no other watch has used. */
  newId(): number {
    return ++this.#lastId;
  }

  /** Returns the stream for a new watch. */
  share(): WatchStream {
    for (const stream of this.#shared) if (stream.size < watchesPerStream) return stream;
    const stream = this.newStream();
    this.#shared.add(stream);
    return stream;
  }

  newStream(owner?: WatchStreamOwner): WatchStream {
    return new WatchStream(this.engine, (stream) => this.#retire(stream), { owner, followsStore: true });
  }

  /**
   * Returns a stream for a watch that must be paused. If the watch is alone on its stream, it stays there, and no other watch
   * joins it.
   */
  separate(stream: WatchStream, watcher: Watcher): WatchStream {
    if (stream.size === 1) {
      this.#retire(stream);
      return stream;
    }
    stream.remove(watcher);
    return this.newStream();
  }

  /** Removes a watch that has ended from its stream. */
  leave(stream: WatchStream, watcher: Watcher): void {
    if (stream.size > 1) {
      stream.remove(watcher);
      return;
    }
    const now = this.engine.runtime.monotonic();
    const mayBeSpare = this.#shared.has(stream) && now - this.#emptiedAt < endingPauseMs;
    this.#emptiedAt = now;
    stream.remove(watcher, mayBeSpare);
  }

  forget(subscription: Subscription): void {
    this.#subscriptions.delete(subscription);
  }

  #retire(stream: WatchStream): void {
    this.#shared.delete(stream);
  }
}

class Subscription implements WatchHandle, WatchSink {
  readonly #hub: WatchHub;
  readonly #spec: WatchSpec;
  readonly #sink: HubSink;
  readonly #relist: Relist | undefined;
  #read: Call | undefined;
  /** Set while the watch finds out which revision "now" is. */
  #releaseWrites: (() => void) | undefined;
  #watcher: Watcher | undefined;
  #stream: WatchStream | undefined;
  #progressRequests: ProgressRequests | undefined;
  /** Whether the watch has a position in the history of the store. */
  #hasBegun = false;
  /** Set from the notice of a new cluster until the watch begins to read its keys again. */
  #newCluster: ConclaveError<'compacted'> | undefined;
  #isCreated = false;
  #isPaused = false;
  #isEnded = false;

  constructor(hub: WatchHub, spec: WatchSpec, sink: HubSink, relist: Relist | undefined) {
    this.#hub = hub;
    this.#spec = spec;
    this.#sink = sink;
    this.#relist = relist;
  }

  start(startRevision: number | undefined): void {
    if (this.#hub.engine.isClosed) {
      this.#fail(this.#hub.engine.closedError());
      return;
    }
    if (startRevision === undefined) this.#releaseWrites = this.#hub.engine.startingWatches.add(this.#spec);
    else this.#hasBegun = true;
    if (this.#relist !== undefined) {
      const onPinned = (): void => {
        this.#hasBegun = true;
        this.#releaseWrites?.();
      };
      this.#relist.begin(startRevision, onPinned).then(
        (start) => this.#begin(start),
        (error) => this.#fail(error),
      );
      return;
    }
    if (startRevision !== undefined) {
      this.#begin(startRevision);
      return;
    }
    // A single key is enough to get the revision, and permission to watch the range includes permission to read it.
    const request: Init<RangeRequest> = { key: this.#spec.key, limit: 1, keysOnly: true };
    const options = { deadlineMs: Number.POSITIVE_INFINITY };
    this.#read = this.#hub.engine.start(
      readRevision,
      request,
      undefined,
      options,
      (revision) => this.#begin(revision + 1),
      (error) => this.#fail(error),
    );
  }

  pause(): void {
    if (this.#isPaused || this.#isEnded) return;
    this.#isPaused = true;
    if (this.#stream === undefined || this.#watcher === undefined) return;
    const stream = this.#hub.separate(this.#stream, this.#watcher);
    stream.pause();
    if (stream !== this.#stream) stream.add(this.#watcher);
    this.#stream = stream;
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.#stream?.resume();
    this.#deliverRelisted();
  }

  requestProgress(options: RequestOptions | undefined): Promise<number> {
    if (this.#progressRequests === undefined) {
      this.#progressRequests = new ProgressRequests(this.#hub.engine, (revision) => this.#onPassed(revision));
      const stream = this.#stream;
      if (this.#watcher !== undefined && stream !== undefined) {
        stream.remove(this.#watcher);
        this.#moveToOwn(this.#watcher);
      }
    }
    return this.#progressRequests.ask(options);
  }

  cancel(): void {
    this.#end(cancelled('the watch', undefined));
  }

  close(): void {
    if (this.#end(this.#hub.engine.closedError())) this.#sink.onClosed();
  }

  onCreated(revision: number): void {
    if (this.#isCreated) return;
    this.#isCreated = true;
    this.#sink.onCreated(revision);
  }

  onEvents(events: readonly Event[]): void {
    const delivered = this.#relist === undefined ? events : this.#relist.take(events);
    if (delivered.length > 0) this.#sink.onEvents(delivered);
  }

  onProgress(revision: number): void {
    this.#sink.onProgress(revision);
  }

  onFailure(error: ConclaveError): void {
    if (this.#relist !== undefined && isConclaveError(error, 'compacted')) this.#readAnew((this.#watcher as Watcher).next, error);
    else this.#fail(error);
  }

  onStoreChange({ wentBack, error }: StoreChange): void {
    if (!this.#hasBegun || this.#isEnded) return;
    if (wentBack || this.#relist === undefined) this.#fail(error);
    else if (this.#watcher !== undefined) this.#readAnew(0, error);
    // The read that is under way may mix both clusters, so another one follows it.
    else this.#newCluster = error;
  }

  #fail(error: ConclaveError): void {
    if (this.#end(error)) this.#sink.onFailure(error);
  }

  /** @param next - first revision whose writes were not delivered; 0 in a new cluster, where any key may differ */
  #readAnew(next: number, compacted: ConclaveError<'compacted'>): void {
    if (this.#watcher !== undefined) this.#stream?.remove(this.#watcher);
    this.#newCluster = undefined;
    this.#watcher = undefined;
    this.#stream = undefined;
    this.#progressRequests?.onBroken();
    this.#relist?.read(next, compacted).then(
      () => this.#deliverRelisted(),
      (error) => this.#fail(error),
    );
  }

  #deliverRelisted(): void {
    const next = this.#relist?.deliver(
      () => this.#isPaused || this.#isEnded,
      () => this.#deliverRelisted(),
    );
    if (next !== undefined) this.#begin(next);
  }

  #begin(startRevision: number): void {
    this.#releaseWrites?.();
    this.#releaseWrites = undefined;
    if (this.#isEnded) return;
    if (this.#newCluster !== undefined) {
      this.#readAnew(0, this.#newCluster);
      return;
    }
    this.#read = undefined;
    this.#hasBegun = true;
    this.#watcher = new Watcher(this.#hub.newId(), this.#spec, startRevision, this);
    if (this.#isPaused || this.#progressRequests !== undefined) {
      this.#moveToOwn(this.#watcher);
      return;
    }
    this.#stream = this.#hub.share();
    this.#stream.add(this.#watcher);
  }

  #moveToOwn(watcher: Watcher): void {
    const stream = this.#hub.newStream(this.#progressRequests);
    this.#stream = stream;
    if (this.#progressRequests !== undefined) {
      this.#progressRequests.use(stream);
      watcher.startEarly();
    }
    if (this.#isPaused) stream.pause();
    stream.add(watcher);
  }

  /**
   * Handles progress from the server: everything up to `revision` was sent. Returns the revision up to which everything was
   * delivered, or undefined if part of a batch is missing.
   */
  #onPassed(revision: number): number | undefined {
    if (this.#watcher?.pass(revision) !== true) return undefined;
    const delivered = this.#watcher.next - 1;
    this.#sink.onProgress(delivered);
    return delivered;
  }

  /** Ends the watch, and fails pending progress requests with `error`. Returns false if it had already ended. */
  #end(error: ConclaveError): boolean {
    if (this.#isEnded) return false;
    this.#isEnded = true;
    this.#read?.cancel();
    this.#releaseWrites?.();
    this.#relist?.close();
    this.#progressRequests?.end(error);
    if (this.#watcher !== undefined && this.#stream !== undefined) this.#hub.leave(this.#stream, this.#watcher);
    this.#hub.forget(this);
    return true;
  }
}
