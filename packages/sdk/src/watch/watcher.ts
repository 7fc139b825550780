import {
  type Event,
  WatchCreateRequest_FilterType as FilterType,
  findWireError,
  type Init,
  type WatchCreateRequest,
  type WatchResponse,
  type KeyValue as WireKeyValue,
} from '@conclave/protocol';
import { ConclaveError } from '../errors/conclave-error.ts';
import { fromReason, refusesToken } from '../errors/from-call-end.ts';
import { withPermissionToRead } from '../errors/with-permissions.ts';
import type { WireRange } from '../kv/key-range.ts';

/** Receives the events of one watch. Nothing follows `onFailure`. */
export interface WatchSink {
  /**
   * Called once when the server has started the watch, regardless of later interruptions. Changes after `revision` will be
   * delivered.
   */
  onCreated(revision: number): void;
  /** Called with all events of one or more complete revisions, in order. */
  onEvents(events: readonly Event[]): void;
  /** Called when everything up to `revision` has been delivered. */
  onProgress(revision: number): void;
  onFailure(error: ConclaveError): void;
}

export interface WatchSpec extends WireRange {
  readonly prevKv: boolean;
  readonly ignore: 'put' | 'delete' | undefined;
  readonly progressNotify: boolean;
  readonly fragment: boolean;
  /**
   * Starts each stream one revision early and drops events that were already delivered. A server sends no progress while a watch
   * on the stream starts in the future, which is the case for a watch that is up to date. Default: false.
   */
  readonly startsEarly?: boolean;
  /** Causes no periodic progress requests. Default: false. */
  readonly skipsProgress?: boolean;
}

const prevKvCure = "start after that revision, leave out prevKv, or use onCompacted: 'relist'";

/** Consequence of a response for the stream that received it. */
export type Verdict = 'go-on' | 'ended' | 'recreate' | 'token-refused' | 'denied';

/**
 * State of one watch, kept across the streams that serve it.
 *
 * Invariant: every event before revision `next` has been delivered, and none from `next` on. A new stream therefore starts at
 * `next`, and events before it are duplicates. `next` moves only past complete revisions, which may be spread over several
 * fragments, and past progress notifications. It never moves for a `created` response: the header of that response may be ahead
 * of events that are still to come. Source: etcd api_guarantees, watch.
 */
export class Watcher {
  readonly id: number;
  readonly #spec: WatchSpec;
  readonly #sink: WatchSink;
  #next: number;
  /** Events of the last revision in an unfinished batch. The next fragment may contain more events of that revision. */
  #held: Event[] | undefined;
  #isCreated = false;
  /** Set when the watch was denied after it was last started. */
  #isDenied = false;
  #startsEarly: boolean;
  /** Revision of the store when it sent the last events, if more may follow; 0 if there are no more. */
  #storeAt = 0;
  #delivered = 0;

  constructor(id: number, spec: WatchSpec, startRevision: number, sink: WatchSink) {
    this.id = id;
    this.#spec = spec;
    this.#next = startRevision;
    this.#sink = sink;
    this.#startsEarly = spec.startsEarly ?? false;
  }

  /** All events before this revision have been delivered. */
  get next(): number {
    return this.#next;
  }

  get key(): Uint8Array {
    return this.#spec.key;
  }

  get skipsProgress(): boolean {
    return this.#spec.skipsProgress === true;
  }

  /** Number of delivered events, each counted once. */
  get delivered(): number {
    return this.#delivered;
  }

  /** Applies to the next stream, see {@link WatchSpec.startsEarly}. */
  startEarly(): void {
    this.#startsEarly = true;
  }

  /** Returns by how many revisions the watch is behind the revision that the server sent with the last events. */
  get lag(): number {
    return Math.max(0, this.#storeAt - this.#next + 1);
  }

  /** Returns by how many revisions the watch may be behind a store at `revision`. */
  lagBehind(revision: number): number {
    return Math.max(0, revision - this.#next + 1);
  }

  /**
   * Records that the server has nothing more to send. Does not move `next`: the notification is for the whole stream, and old
   * servers send it too early.
   */
  catchUp(): void {
    this.#storeAt = 0;
  }

  /** Returns a request that continues at the current position. Drops a partially received batch. */
  createRequest(watchId: number, needsProgress: boolean): Init<WatchCreateRequest> {
    this.#held = undefined;
    this.#storeAt = 0;
    const { key, rangeEnd, prevKv, ignore, progressNotify, fragment } = this.#spec;
    return {
      key,
      rangeEnd,
      startRevision: this.#startsEarly ? Math.max(1, this.#next - 1) : this.#next,
      watchId: BigInt(watchId),
      prevKv,
      progressNotify: progressNotify || needsProgress,
      fragment,
      filters: ignore === undefined ? [] : [ignore === 'put' ? FilterType.NOPUT : FilterType.NODELETE],
    };
  }

  onResponse(response: WatchResponse): Verdict {
    if (response.canceled) return this.#onCanceled(response);
    if (response.created) this.#onCreated();
    else if (response.events.length > 0 || response.fragment || this.#held !== undefined) this.#onEvents(response);
    else this.#onProgress(response.header?.revision ?? 0);
    return 'go-on';
  }

  fail(error: ConclaveError): void {
    this.#sink.onFailure(withPermissionToRead(error, this.#spec));
  }

  /**
   * Moves the position to `revision`, which the owner knows to be delivered. Returns false in the middle of a batch, where that
   * is impossible.
   */
  pass(revision: number): boolean {
    if (this.#held !== undefined) return false;
    this.#next = Math.max(this.#next, revision + 1);
    return true;
  }

  #onCreated(): void {
    this.#isDenied = false;
    if (this.#isCreated) return;
    this.#isCreated = true;
    this.#sink.onCreated(this.#next - 1);
  }

  #onEvents(response: WatchResponse): void {
    this.#storeAt = response.header?.revision ?? 0;
    let events = this.#held === undefined ? response.events : this.#held.concat(response.events);
    this.#held = undefined;
    if (response.fragment) {
      // The next fragment may contain more events of the last revision. All earlier revisions are complete.
      const whole = wholeRevisions(events);
      this.#held = events.slice(whole);
      events = events.slice(0, whole);
    }
    const fresh =
      events.length > 0 && modRevisionOf(events[0] as Event) < this.#next
        ? events.filter((event) => modRevisionOf(event) >= this.#next)
        : events;
    const last = fresh.at(-1);
    // The whole batch may consist of duplicates.
    if (last === undefined) return;
    // A server accepts a watch at the compacted revision, but no longer has the values before it.
    const partial = this.#spec.prevKv ? fresh.findLast(lacksPrevKv) : undefined;
    if (partial !== undefined) {
      const revision = modRevisionOf(partial);
      this.fail(compacted(`the watch asks for prevKv, but the values before revision ${revision} are compacted: ${prevKvCure}`, revision));
      return;
    }
    this.#next = modRevisionOf(last) + 1;
    this.#delivered += fresh.length;
    this.#sink.onEvents(fresh);
  }

  #onProgress(revision: number): void {
    // A watch that starts in the future also gets earlier revisions, which mean nothing for it.
    if (revision < this.#next) {
      if (revision === this.#next - 1) this.#sink.onProgress(revision);
      return;
    }
    this.#next = revision + 1;
    this.#sink.onProgress(revision);
  }

  #onCanceled(response: WatchResponse): Verdict {
    const { compactRevision, cancelReason } = response;
    if (compactRevision > 0) {
      // The events that the watch needs are available; only the duplicate revision before them is compacted.
      if (this.#startsEarly && compactRevision <= this.#next) {
        this.#startsEarly = false;
        return 'recreate';
      }
      const message = `the watch needs changes from revision ${this.#next} on, but those before revision ${compactRevision} are compacted`;
      this.fail(compacted(message, compactRevision));
      return 'ended';
    }
    // The client did not ask for this, because it removes a watch before it cancels it. Without a reason, or with a temporary
    // one, the watch can be started again.
    if (cancelReason === '' || findWireError(undefined, cancelReason)?.retry === 'unavailable') return 'recreate';
    // etcd's grpc-proxy passes on the error of its own call when it has lost its member.
    if (/^rpc error: code = (Unavailable|DeadlineExceeded) /.test(cancelReason)) return 'recreate';
    if (refusesToken(undefined, cancelReason)) return 'token-refused';
    if (!this.#isDenied && findWireError(undefined, cancelReason)?.key === 'permission-denied') {
      this.#isDenied = true;
      return 'denied';
    }
    this.fail(fromReason(cancelReason));
    return 'ended';
  }
}

function modRevisionOf(event: Event): number {
  return (event.kv as WireKeyValue).modRevision;
}

/** Returns the number of events that belong to revisions before the last one. */
function wholeRevisions(events: readonly Event[]): number {
  const last = events.at(-1);
  if (last === undefined) return 0;
  return events.findIndex((event) => modRevisionOf(event) === modRevisionOf(last));
}

/** A deletion has the version 0, so only a creation has no previous value. */
function lacksPrevKv({ kv, prevKv }: Event): boolean {
  return prevKv === undefined && kv?.version !== 1;
}

function compacted(message: string, compactRevision: number): ConclaveError<'compacted'> {
  return new ConclaveError({ code: 'compacted', message, outcome: 'not-applied', details: { compactRevision: BigInt(compactRevision) } });
}
