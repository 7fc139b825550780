import type { Event } from '@conclave/protocol';
import type { Call, Timer } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import { type ConclaveError, isConclaveError } from '../errors/conclave-error.ts';
import type { WireRange } from '../kv/key-range.ts';
import { type PinnedList, pinnedList } from '../kv/pinned-list.ts';
import { Backoff } from '../timing/backoff.ts';
import { Slices } from '../timing/slices.ts';
import { askWhetherOrdered } from '../watch/progress-order.ts';
import { type Proof, QuorumProbe } from '../watch/quorum-probe.ts';
import { WatchStream, type WatchStreamOwner } from '../watch/watch-stream.ts';
import { lookForChanges } from './look-for-changes.ts';
import { type ViewPace, viewPace } from './view-pace.ts';
import { revisionOf, ViewPart } from './view-part.ts';
import type { StaleReason } from './view-state.ts';

/** Receives the content and the changes of the followed ranges. Nothing follows `onFailure`. */
export interface FollowerSink {
  /**
   * Called with all keys at one revision, at the start and after compacted history was missed. Nothing else is delivered until
   * the promise resolves.
   */
  onList(list: PinnedList, askedAt: number, slices: Slices): Promise<void>;
  /** Called with all changes up to `revision`, in order and with complete revisions. */
  onEvents(events: readonly Event[], revision: number): void;
  /** Called when the store has changed, so that the delivered revisions mean nothing. A list follows. */
  onOutdated(): void;
  onState(stale: StaleReason | undefined): void;
  /** Returns whether a caller is waiting for a revision that has not been delivered yet. */
  isAwaited(): boolean;
  onFailure(error: ConclaveError): void;
}

/** Least time for the answer to a progress request. etcd ignores the request while a watch is behind, and catches up every 100 ms. */
const answerMs = 80;
/** Fraction of `staleAfterMs` after which a view that is behind the store checks its progress. That is every other tick. */
const checkPart = 0.6;
const proofsMax = 16;

/** In `listing`, `isOutdated` is set if the store has changed since the list began. */
type State = { readonly name: 'listing'; isOutdated: boolean } | Following | { readonly name: 'closed' };

/** The watches that continue one list. The state outlasts a broken connection, but not a gap in the history. */
interface Following {
  readonly name: 'following';
  readonly stream: WatchStream;
  readonly parts: readonly ViewPart[];
  readonly startedAt: number;
  /** All changes up to this revision are delivered, and no later one. */
  revision: number;
  /**
   * Reliability of the member's progress notifications. No check starts while it is `unknown`: before all watches are active, after a
   * break, and once the state has ended. `unanswered` counts as `unreliable` until the next tick.
   */
  order: 'unknown' | 'reliable' | 'unreliable' | 'unanswered';
  /** At most one check is pending. One that is `asking` for a notification gives up after a time, and a late one is still used. */
  check: { readonly name: 'idle' } | { readonly name: 'asking' | 'pausing'; cancel(): void };
  /** Set if a caller has wanted a check since the last one began. */
  isAskedAgain: boolean;
  /** Proofs whose revisions are above `revision`. */
  proofs: readonly Proof[];
  /** Start of a probe that failed for its token. The revision of the member's next progress notification completes that proof. */
  rejectedAt: number | undefined;
}

const idle = { name: 'idle' } as const;

/**
 * Reads several ranges and follows their changes, always at one common revision. Changes of one range are held until all other
 * ranges are known to have reached the same revision.
 *
 * A *check* finds out how far the ranges have come: by a progress notification, or by a read of the ranges if the member's notifications
 * are unreliable. A *proof* is a quorum read, which tells how far they must come for the view to be synced.
 *
 * Any call of the sink may end the state, because subscribers run in it. Instants are on `runtime.boot()`, which goes on while the
 * machine sleeps.
 */
export class ViewFollower {
  readonly #engine: Engine;
  readonly #ranges: readonly WireRange[];
  readonly #staleAfterMs: number;
  readonly #sink: FollowerSink;
  readonly #backoff: Backoff;
  /** Aborted when the follower is closed. */
  readonly #life = new AbortController();
  readonly #stopListening: () => void;
  readonly #probe: QuorumProbe;
  readonly #ignoreProofs: () => void;

  /** Changed only by {@link #enter}, and never again once it is `closed`. */
  #state: State = { name: 'listing', isOutdated: false };
  /** Undefined while the view is synced. Only {@link #useProofs} clears it. */
  #stale: StaleReason | undefined = 'listing';
  /** The view has every write that was acknowledged before this instant. */
  #provenAt = 0;
  /** Instant at which the stream last broke. Only a later proof ends the state `disconnected`. */
  #brokenAt = 0;
  /** Time that the last probe took, or the list before the first one. */
  #probeMs = 0;
  /** Round trip on the stream, measured when its watches start. After a break it is too high, which only costs requests. */
  #tripMs = Number.POSITIVE_INFINITY;
  #tickTimer: Timer | undefined;
  #staleTimer: Timer | undefined;

  constructor(engine: Engine, ranges: readonly WireRange[], staleAfterMs: number, sink: FollowerSink) {
    this.#engine = engine;
    this.#ranges = ranges;
    this.#staleAfterMs = staleAfterMs;
    this.#sink = sink;
    this.#backoff = new Backoff(engine.runtime);
    this.#stopListening = engine.restoreDetector.subscribe(() => this.#onStoreChange());
    this.#probe = QuorumProbe.of(engine);
    this.#ignoreProofs = this.#probe.subscribe({
      onProof: (proof) => {
        if (this.#state.name === 'following') this.#onProof(this.#state, proof);
      },
      onRejected: (endpoint, askedAt) => {
        if (this.#state.name === 'following' && this.#state.stream.endpoint === endpoint) this.#onRejected(this.#state, askedAt);
      },
    });
  }

  start(): void {
    this.#list();
    this.#setTick();
  }

  /** Starts a check without waiting for the backoff of earlier ones. */
  ask(): void {
    const state = this.#state;
    this.#backoff.reset();
    if (state.name !== 'following') return;
    if (state.check.name === 'asking') state.isAskedAgain = true;
    else this.#check(state);
  }

  /** Makes the view stale if its proof has expired. After a pause of the process, readers may come before the timers. */
  checkAge(): void {
    if (this.#stale !== undefined || this.#isClosed || this.#ageMs <= this.#staleAfterMs) return;
    this.#setStale('silent');
    if (this.#state.name === 'following') this.#state.stream.endpoint?.liveness.noticePause();
    if (this.#state.name === 'following') this.#probe.hurry(this.#state.stream);
  }

  close(): void {
    if (this.#isClosed) return;
    this.#enter({ name: 'closed' });
    this.#life.abort();
    this.#stopListening();
    this.#ignoreProofs();
    this.#tickTimer?.cancel();
    this.#staleTimer?.cancel();
  }

  get #isClosed(): boolean {
    return this.#state.name === 'closed';
  }

  #enter(next: State): void {
    const left = this.#state;
    this.#state = next;
    if (left.name !== 'following') return;
    stopChecks(left);
    left.stream.close();
  }

  #fail(error: ConclaveError): void {
    this.close();
    this.#sink.onFailure(error);
  }

  // ---- lists --------------------------------------------------------------------------------------------------------------------

  #onStoreChange(): void {
    if (this.#isClosed) return;
    if (this.#state.name === 'listing') this.#state.isOutdated = true;
    this.#sink.onOutdated();
    if (this.#state.name === 'following') this.#listAgain();
  }

  #listAgain(): void {
    if (this.#isClosed) return;
    this.#enter({ name: 'listing', isOutdated: false });
    this.#engine.meter?.metrics.viewResynced();
    this.#setStale('compacted');
    this.#list();
  }

  #list(): void {
    if (this.#isClosed) return;
    const listing = { name: 'listing' as const, isOutdated: false };
    const askedAt = this.#engine.runtime.boot();
    const take = async (list: PinnedList): Promise<void> => {
      if (this.#isClosed) return;
      if (listing.isOutdated) return this.#list();
      this.#provenAt = askedAt;
      await this.#sink.onList(list, askedAt, new Slices(this.#engine.runtime, this.#life.signal));
      if (this.#isClosed) return;
      if (!listing.isOutdated) return this.#follow(list);
      this.#sink.onOutdated();
      this.#list();
    };
    this.#enter(listing);
    pinnedList(this.#engine, this.#ranges, this.#life.signal).then(take, (error: unknown) => {
      if (this.#isClosed) return;
      if (listing.isOutdated) this.#list();
      else this.#fail(error as ConclaveError);
    });
  }

  // ---- the stream ---------------------------------------------------------------------------------------------------------------

  #follow({ revision, kvs }: PinnedList): void {
    const whileCurrent =
      <Args extends unknown[]>(handle: (...args: Args) => void) =>
      (...args: Args): void => {
        if (this.#state === state) handle(...args);
      };
    const owner: WatchStreamOwner = {
      onEstablished: whileCurrent((watcher) => this.#onEstablished(state, watcher.id)),
      onBroken: whileCurrent(() => this.#onBroken(state)),
      onProgress: whileCurrent((progress) => this.#onProgress(state, progress)),
    };
    const onNews = whileCurrent(() => this.#onNews(state));
    const onFailure = whileCurrent((error: ConclaveError) => this.#onWatchFailure(state, error));
    const state: Following = {
      name: 'following',
      // The stream is not shared with other watches, so a progress notification concerns only these ranges.
      stream: new WatchStream(this.#engine, () => {}, { owner, followsStore: false }),
      parts: this.#ranges.map((range, at) => new ViewPart(at + 1, range, revision, kvs[at]?.length ?? 0, onNews, onFailure)),
      startedAt: this.#engine.runtime.boot(),
      revision,
      order: 'unknown',
      check: idle,
      isAskedAgain: false,
      proofs: [],
      rejectedAt: undefined,
    };
    this.#enter(state);
    for (const { watcher } of state.parts) state.stream.add(watcher);
    this.#probeMs = this.#ageMs;
    if (this.#pace.isFar) this.#onTick();
  }

  #onEstablished(state: Following, id: number): void {
    for (const part of state.parts) if (part.watcher.id === id) part.isEstablished = true;
    if (!isEstablished(state)) return;
    this.#tripMs = this.#engine.runtime.boot() - state.startedAt;
    this.#useProofs(state);
    if (this.#stale !== undefined) this.#probe.ask(state.stream);
    if (this.#state === state) this.#askForOrder(state);
  }

  #askForOrder(state: Following): void {
    if (state.order === 'unanswered') state.order = 'unreliable';
    askWhetherOrdered(state.stream, (isOrdered) => {
      if (this.#state !== state) return;
      if (isOrdered === undefined) state.order = 'unanswered';
      else state.order = isOrdered ? 'reliable' : 'unreliable';
      this.#check(state);
    });
  }

  #onBroken(state: Following): void {
    for (const part of state.parts) part.isEstablished = false;
    stopChecks(state);
    this.#brokenAt = this.#engine.runtime.boot();
    this.#setStale('disconnected');
  }

  #onNews(state: Following): void {
    this.#release(state);
    if (state.parts.some(({ isAhead }) => isAhead)) this.ask();
  }

  #onWatchFailure({ revision }: Following, error: ConclaveError): void {
    if (!isConclaveError(error, 'compacted')) {
      this.#fail(error);
      return;
    }
    this.#engine.runtime.log.warn({ revision }, 'a view missed compacted history and reads all keys again');
    this.#listAgain();
  }

  /** Delivers the changes that all ranges have reached. */
  #release(state: Following): void {
    const revision = Math.min(...state.parts.map(({ through }) => through));
    if (revision > state.revision) {
      state.revision = revision;
      const events = state.parts.flatMap((part) => part.take(revision));
      // Events of a single range are already in order.
      if (state.parts.length > 1) events.sort((one, other) => revisionOf(one) - revisionOf(other));
      this.#sink.onEvents(events, revision);
    }
    this.#useProofs(state);
  }

  // ---- checks -------------------------------------------------------------------------------------------------------------------

  /** Starts a check, unless one is pending or none is possible. */
  #check(state: Following): void {
    if (state.order === 'unknown' || state.check.name === 'asking') return;
    state.isAskedAgain = false;
    if (state.order === 'reliable') {
      state.stream.requestProgress();
      // The server may not answer.
      this.#checkAfter(state, 'asking', Math.max(answerMs, this.#engine.balancer.adaptiveTimeout.spreadMs) + this.#backoff.next());
      return;
    }
    const askedAt = this.#engine.runtime.boot();
    const onRead = (revision: number): void => {
      // The read of the ranges is linearizable, so it is a proof too.
      this.#keep(state, { revision, askedAt });
      this.#onAnswer(state, revision);
    };
    let look: Call | undefined;
    setCheck(state, { name: 'asking', cancel: () => look?.cancel() });
    look = lookForChanges(this.#engine, state.parts, onRead, () => this.#onAnswer(state, undefined));
  }

  /** Starts the next check after a time, if it is wanted then. */
  #checkAfter(state: Following, name: 'asking' | 'pausing', waitMs: number): void {
    const onTime = (): void => {
      setCheck(state, idle);
      if (this.#isCheckWanted(state)) this.#check(state);
    };
    const timer = this.#engine.runtime.timer(waitMs, onTime, { background: true });
    setCheck(state, { name, cancel: () => timer.cancel() });
  }

  #onProgress(state: Following, revision: number): void {
    if (state.order !== 'reliable') return;
    for (const part of state.parts) part.pass(revision);
    if (state.rejectedAt !== undefined) this.#keep(state, { revision, askedAt: state.rejectedAt });
    this.#onAnswer(state, revision);
  }

  /** Handles the result of a check: the revision of the store when it was requested, or undefined if there was no answer. */
  #onAnswer(state: Following, revision: number | undefined): void {
    setCheck(state, idle);
    state.rejectedAt = undefined;
    if (this.#state === state) this.#release(state);
    if (this.#state !== state) return;
    if (revision !== undefined && state.revision >= revision && !this.#mustReachProof(state)) this.#backoff.reset();
    if (state.isAskedAgain) this.#check(state);
    else if (this.#isCheckWanted(state) && state.check.name !== 'asking') this.#checkAfter(state, 'pausing', this.#backoff.next());
  }

  #isCheckWanted(state: Following): boolean {
    return this.#sink.isAwaited() || this.#mustReachProof(state) || state.parts.some(({ isAhead }) => isAhead);
  }

  // ---- proofs -------------------------------------------------------------------------------------------------------------------

  /** Returns whether the view must reach the revision of a proof now, to become or stay synced. */
  #mustReachProof({ proofs, rejectedAt }: Following): boolean {
    const hasProof = proofs.length > 0 || rejectedAt !== undefined;
    return hasProof && (this.#stale !== undefined || this.#pace.isFar || this.#ageMs >= checkPart * this.#staleAfterMs);
  }

  get #ageMs(): number {
    return this.#engine.runtime.boot() - this.#provenAt;
  }

  get #pace(): ViewPace {
    return viewPace({ staleAfterMs: this.#staleAfterMs, ageMs: this.#ageMs, probeMs: this.#probeMs, tripMs: this.#tripMs });
  }

  #onProof(state: Following, proof: Proof): void {
    this.#probeMs = this.#engine.runtime.boot() - proof.askedAt;
    this.#keep(state, proof);
    this.#useProofs(state);
    if (this.#mustReachProof(state)) this.#check(state);
  }

  #onRejected(state: Following, askedAt: number): void {
    this.#probeMs = this.#engine.runtime.boot() - askedAt;
    state.rejectedAt = askedAt;
    if (this.#mustReachProof(state)) this.#check(state);
  }

  #keep(state: Following, proof: Proof): void {
    const oldest = Math.max(this.#provenAt, this.#engine.runtime.boot() - this.#staleAfterMs);
    state.proofs = [...state.proofs, proof].filter(({ askedAt }) => askedAt >= oldest).slice(-proofsMax);
  }

  /** Applies the proofs whose revision the view has reached. Only these make it `synced`. */
  #useProofs(state: Following): void {
    if (this.#state !== state) return;
    if (state.proofs.length > 0) {
      for (const { revision, askedAt } of state.proofs) if (revision <= state.revision) this.#provenAt = Math.max(this.#provenAt, askedAt);
      state.proofs = state.proofs.filter(({ revision }) => revision > state.revision);
    }
    if (this.#stale === undefined || !isEstablished(state)) return;
    const isSinceBreak = this.#stale !== 'disconnected' || this.#provenAt > this.#brokenAt;
    if (!isSinceBreak || this.#ageMs >= this.#staleAfterMs) return;
    this.#setStale(undefined);
    this.#watchAge();
  }

  #setTick(): void {
    const { periodMs } = this.#pace;
    this.#tickTimer?.cancel();
    this.#tickTimer = this.#engine.ticks.next(periodMs, periodMs / 10, () => this.#onTick());
  }

  #onTick(): void {
    if (this.#isClosed) return;
    this.#setTick();
    this.#watchAge();
    const state = this.#state;
    if (state.name !== 'following') return;
    if (this.#pace.isFar) this.#probe.hurry(state.stream);
    else if (this.#staleAfterMs / 3 < this.#probe.periodMs) this.#probe.ask(state.stream);
    if (state.order === 'unanswered') this.#askForOrder(state);
    else if (state.order === 'reliable' && this.#pace.asksAhead) state.stream.requestProgress();
    else if (this.#isCheckWanted(state)) this.#check(state);
  }

  /** Makes the view stale when its proof expires, also between two ticks. */
  #watchAge(): void {
    this.#staleTimer?.cancel();
    this.checkAge();
    if (this.#stale !== undefined || this.#isClosed || this.#ageMs < checkPart * this.#staleAfterMs) return;
    const leftMs = Math.max(0, this.#staleAfterMs - this.#ageMs);
    this.#staleTimer = this.#engine.runtime.timer(leftMs + 1, () => this.#watchAge(), { background: true });
  }

  #setStale(stale: StaleReason | undefined): void {
    if (this.#stale === stale) return;
    this.#stale = stale;
    this.#sink.onState(stale);
  }
}

function isEstablished({ parts }: Following): boolean {
  return parts.every((part) => part.isEstablished);
}

/** Replaces the check. A read that this cancels may report its failure at once. */
function setCheck(state: Following, next: Following['check']): void {
  const left = state.check;
  state.check = next;
  if (left.name !== 'idle') left.cancel();
}

function stopChecks(state: Following): void {
  setCheck(state, idle);
  state.order = 'unknown';
  state.rejectedAt = undefined;
}
