import type { Event } from '@conclave/protocol';
import type { Timer } from '@conclave/wire';
import type { Closable } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { type ConclaveError, isConclaveError } from '../errors/conclave-error.ts';
import type { WireRange } from '../kv/key-range.ts';
import { type PinnedList, pinnedList } from '../kv/pinned-list.ts';
import { Backoff } from '../timing/backoff.ts';
import { Slices } from '../timing/slices.ts';
import { askWhetherOrdered } from '../watch/progress-order.ts';
import { type Proof, QuorumProbe } from '../watch/quorum-probe.ts';
import { WatchStream, type WatchStreamOwner } from '../watch/watch-stream.ts';
import { lookForChanges } from './progress-proof.ts';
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
/** Fraction of `staleAfterMs` that a probe may take. Above it, the view sends the next probe without waiting for the answer. */
const farPart = 0.25;
/** Longest probe time that network latency can explain. A slower store is overloaded, and gets no additional requests. */
const farMsMax = 1_500;
/** Fraction of a proof's remaining validity after which a view with high latency probes again. The rest allows for jitter. */
const sparePart = 0.8;

/**
 * Reads several ranges and follows their changes, always at one common revision. Changes of one range are held until all other
 * ranges are known to have reached the same revision. Progress checks determine how far the ranges have come, one at a time: a
 * progress notification from the server, or a read of the ranges if the server's notifications are unreliable.
 *
 * The stream is not shared with other watches, so a progress notification concerns only these ranges. It is requested only while
 * all their watches are active.
 *
 * Instants are on `runtime.boot()`, which goes on while the machine sleeps.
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

  /** Set when the store has changed since the current list began. */
  #isOutdated = false;
  /** Undefined while the keys are being listed. */
  #stream: WatchStream | undefined;
  #parts: readonly ViewPart[] = [];
  #revision = 0;
  #stale: StaleReason | undefined = 'listing';

  /**
   * Whether progress notifications on the current stream are reliable; undefined if that is not known yet or there is no stream.
   */
  #isOrdered: boolean | undefined;
  #isOrderGuessed = false;
  /** Set while a progress check is pending. A late response is still used. */
  #isAsking = false;
  /** Set when another check was requested while one was pending. */
  #isAskedAgain = false;
  #look: Closable | undefined;
  #retryTimer: Timer | undefined;
  #tickTimer: Timer | undefined;
  #staleTimer: Timer | undefined;
  /** The view has every write that was acknowledged before this instant. */
  #provenAt = 0;
  /** Instant at which the stream last broke. Only a later proof ends the state `disconnected`. */
  #brokenAt = 0;
  /** Proofs whose revisions the view has not reached yet. */
  #proofs: readonly Proof[] = [];
  /** Start time of a probe that failed for its token. The revision of the member's next progress notification completes that proof. */
  #rejectedAt: number | undefined;
  /** Time that the last probe took, or the list before the first one. */
  #probeMs = 0;
  #followedAt = 0;
  /** Round trip on the stream, measured when its watches start. After a break it is too high, which only costs requests. */
  #tripMs = Number.POSITIVE_INFINITY;

  constructor(engine: Engine, ranges: readonly WireRange[], staleAfterMs: number, sink: FollowerSink) {
    this.#engine = engine;
    this.#ranges = ranges;
    this.#staleAfterMs = staleAfterMs;
    this.#sink = sink;
    this.#backoff = new Backoff(engine.runtime);
    this.#stopListening = engine.restoreDetector.subscribe(() => this.#onStoreChange());
    this.#probe = QuorumProbe.of(engine);
    this.#ignoreProofs = this.#probe.subscribe({
      onProof: (proof) => this.#onProof(proof),
      onRejected: (endpoint, askedAt) => {
        if (endpoint === this.#stream?.endpoint) this.#onRejected(askedAt);
      },
    });
  }

  start(): void {
    this.#list();
    this.#setTick();
  }

  /** Starts a progress check without waiting for the backoff of earlier ones. */
  ask(): void {
    this.#backoff.reset();
    if (this.#isAsking) this.#isAskedAgain = true;
    else this.#prove();
  }

  /** Makes the view stale if its proof has expired. After a pause of the process, readers may come before the timers. */
  checkAge(): void {
    if (this.#stale !== undefined || this.#isClosed || this.#ageMs <= this.#staleAfterMs) return;
    this.#setStale('silent');
    this.#stream?.endpoint?.liveness.noticePause();
    if (this.#stream !== undefined) this.#probe.hurry(this.#stream);
  }

  close(): void {
    if (this.#isClosed) return;
    this.#life.abort();
    this.#stopListening();
    this.#ignoreProofs();
    this.#tickTimer?.cancel();
    this.#staleTimer?.cancel();
    this.#endStream();
  }

  get #isClosed(): boolean {
    return this.#life.signal.aborted;
  }

  #onStoreChange(): void {
    if (this.#isClosed) return;
    this.#isOutdated = true;
    this.#sink.onOutdated();
    if (this.#stream === undefined) return;
    this.#endStream();
    this.#listAgain();
  }

  #listAgain(): void {
    this.#engine.meter?.metrics.viewResynced();
    this.#setStale('compacted');
    if (!this.#isClosed) this.#list();
  }

  #list(): void {
    this.#isOutdated = false;
    const askedAt = this.#engine.runtime.boot();
    pinnedList(this.#engine, this.#ranges, this.#life.signal).then(
      (list) => this.#take(list, askedAt),
      (error: unknown) => {
        if (this.#isClosed) return;
        if (this.#isOutdated) this.#list();
        else this.#fail(error as ConclaveError);
      },
    );
  }

  async #take(list: PinnedList, askedAt: number): Promise<void> {
    if (this.#isClosed) return;
    if (this.#isOutdated) return this.#list();
    this.#revision = list.revision;
    this.#provenAt = askedAt;
    this.#proofs = [];
    await this.#sink.onList(list, askedAt, new Slices(this.#engine.runtime, this.#life.signal));
    if (this.#isClosed) return;
    if (!this.#isOutdated) return this.#follow(list);
    this.#sink.onOutdated();
    this.#list();
  }

  #follow({ revision, kvs }: PinnedList): void {
    const owner: WatchStreamOwner = {
      onEstablished: (watcher) => {
        if (this.#stream === stream) this.#onEstablished(watcher.id);
      },
      onBroken: () => {
        if (this.#stream === stream) this.#onBroken();
      },
      onProgress: (progress) => {
        if (this.#stream === stream) this.#onProgress(progress);
      },
    };
    const stream = new WatchStream(this.#engine, () => {}, { owner, followsStore: false });
    this.#stream = stream;
    this.#followedAt = this.#engine.runtime.boot();
    const onNews = (): void => {
      if (this.#stream === stream) this.#onNews();
    };
    const onFailure = (error: ConclaveError): void => {
      if (this.#stream === stream) this.#onWatchFailure(error);
    };
    this.#parts = this.#ranges.map((range, at) => new ViewPart(at + 1, range, revision, kvs[at]?.length ?? 0, onNews, onFailure));
    for (const { watcher } of this.#parts) stream.add(watcher);
    this.#probeMs = this.#ageMs;
    if (this.#isFar) this.#onTick();
  }

  #onEstablished(id: number): void {
    for (const part of this.#parts) if (part.watcher.id === id) part.isEstablished = true;
    const stream = this.#stream;
    if (stream === undefined || !this.#areEstablished) return;
    this.#tripMs = this.#engine.runtime.boot() - this.#followedAt;
    this.#useProofs();
    if (this.#stale !== undefined) this.#probe.ask(stream);
    if (this.#stream === stream) this.#askForOrder(stream);
  }

  #askForOrder(stream: WatchStream): void {
    this.#isOrderGuessed = false;
    askWhetherOrdered(stream, (isOrdered) => {
      if (this.#stream !== stream) return;
      // Without an answer, progress notifications count as unreliable until the next tick. The view reads its ranges instead.
      this.#isOrderGuessed = isOrdered === undefined;
      this.#isOrdered = isOrdered ?? false;
      this.#prove();
    });
  }

  #onBroken(): void {
    for (const part of this.#parts) part.isEstablished = false;
    this.#forgetProof();
    this.#isOrdered = undefined;
    this.#rejectedAt = undefined;
    this.#brokenAt = this.#engine.runtime.boot();
    this.#setStale('disconnected');
  }

  #onNews(): void {
    this.#release();
    if (this.#parts.some(({ isAhead }) => isAhead)) this.ask();
  }

  #onWatchFailure(error: ConclaveError): void {
    this.#endStream();
    if (!isConclaveError(error, 'compacted')) {
      this.#fail(error);
      return;
    }
    this.#engine.runtime.log.warn({ revision: this.#revision }, 'a view missed compacted history and reads all keys again');
    this.#listAgain();
  }

  /** Starts a progress check, unless one is pending or none is possible. */
  #prove(): void {
    if (this.#isOrdered === undefined || this.#isAsking) return;
    this.#isAsking = true;
    this.#isAskedAgain = false;
    this.#retryTimer?.cancel();
    if (this.#isOrdered) {
      this.#stream?.requestProgress();
      // The server may not answer.
      const waitMs = Math.max(answerMs, this.#engine.balancer.adaptiveTimeout.spreadMs) + this.#backoff.next();
      this.#retryTimer = this.#engine.runtime.timer(waitMs, () => this.#askAgain(), { background: true });
      return;
    }
    const askedAt = this.#engine.runtime.boot();
    const look = lookForChanges(
      this.#engine,
      this.#parts,
      (revision) => {
        this.#keep({ revision, askedAt });
        this.#onAnswer(revision);
      },
      () => this.#onAnswer(undefined),
    );
    this.#look = { close: () => look.cancel() };
  }

  #onProgress(revision: number): void {
    // Ignores notifications from an unreliable server, and those that arrive before all watches are active, because the
    // reliability is not known until then.
    if (this.#isOrdered !== true) return;
    for (const part of this.#parts) part.pass(revision);
    if (this.#rejectedAt !== undefined) this.#keep({ revision, askedAt: this.#rejectedAt });
    this.#onAnswer(revision);
  }

  /**
   * Handles the result of a progress check: the revision of the store when it was requested, or undefined if there was no answer.
   */
  #onAnswer(revision: number | undefined): void {
    this.#forgetProof();
    this.#rejectedAt = undefined;
    if (this.#isClosed || this.#stream === undefined) return;
    this.#release();
    if (this.#isClosed || this.#stream === undefined) return;
    if (revision !== undefined && this.#revision >= revision && !this.#isCheckDue) this.#backoff.reset();
    if (this.#isAskedAgain) this.#prove();
    else this.#askAgainLater();
  }

  #askAgain(): void {
    this.#retryTimer = undefined;
    this.#isAsking = false;
    if (this.#isProofWanted) this.#prove();
  }

  #askAgainLater(): void {
    if (!this.#isProofWanted || this.#isAsking || this.#isClosed) return;
    this.#retryTimer?.cancel();
    this.#retryTimer = this.#engine.runtime.timer(this.#backoff.next(), () => this.#askAgain(), { background: true });
  }

  get #isProofWanted(): boolean {
    return this.#sink.isAwaited() || this.#isCheckDue || this.#parts.some(({ isAhead }) => isAhead);
  }

  /** Whether the view must reach the revision of a proof, to become or stay synced. */
  get #isCheckDue(): boolean {
    const hasProof = this.#proofs.length > 0 || this.#rejectedAt !== undefined;
    return hasProof && (this.#stale !== undefined || this.#isFar || this.#ageMs >= checkPart * this.#staleAfterMs);
  }

  get #ageMs(): number {
    return this.#engine.runtime.boot() - this.#provenAt;
  }

  #onProof(proof: Proof): void {
    if (this.#stream === undefined) return;
    this.#probeMs = this.#engine.runtime.boot() - proof.askedAt;
    this.#keep(proof);
    this.#useProofs();
    if (this.#isCheckDue) this.#prove();
  }

  #onRejected(askedAt: number): void {
    this.#probeMs = this.#engine.runtime.boot() - askedAt;
    this.#rejectedAt = askedAt;
    if (this.#isCheckDue) this.#prove();
  }

  #keep(proof: Proof): void {
    const oldest = Math.max(this.#provenAt, this.#engine.runtime.boot() - this.#staleAfterMs);
    this.#proofs = [...this.#proofs, proof].filter(({ askedAt }) => askedAt >= oldest).slice(-proofsMax);
  }

  /** Applies the quorum reads whose revision the view has reached. Only these make it `synced`. */
  #useProofs(): void {
    if (this.#stream === undefined) return;
    if (this.#proofs.length > 0) {
      for (const { revision, askedAt } of this.#proofs) if (revision <= this.#revision) this.#provenAt = Math.max(this.#provenAt, askedAt);
      this.#proofs = this.#proofs.filter(({ revision }) => revision > this.#revision);
    }
    if (this.#stale === undefined || !this.#areEstablished) return;
    const isSinceBreak = this.#stale !== 'disconnected' || this.#provenAt > this.#brokenAt;
    if (!isSinceBreak || this.#ageMs >= this.#staleAfterMs) return;
    this.#setStale(undefined);
    this.#watchAge();
  }

  get #areEstablished(): boolean {
    return this.#parts.every(({ isEstablished }) => isEstablished);
  }

  /** Delivers the changes that all ranges have reached. */
  #release(): void {
    const revision = Math.min(...this.#parts.map(({ through }) => through));
    if (revision > this.#revision) {
      this.#revision = revision;
      const events = this.#parts.flatMap((part) => part.take(revision));
      // Events of a single range are already in order.
      if (this.#parts.length > 1) events.sort((one, other) => revisionOf(one) - revisionOf(other));
      this.#sink.onEvents(events, revision);
    }
    this.#useProofs();
  }

  /** Whether the latency is so high that the view would become stale if each probe waited for the previous one. */
  get #isFar(): boolean {
    const limitMs = this.#staleAfterMs;
    return this.#probeMs > farPart * limitMs && this.#probeMs < Math.min(limitMs, farMsMax) && this.#ageMs < 3 * limitMs;
  }

  /** Time for which a proof is still valid after its probe and a progress request. */
  get #spareMs(): number {
    return this.#staleAfterMs - this.#probeMs - Math.min(this.#tripMs, this.#probeMs);
  }

  /** Whether the view must request progress before a probe has shown the need. */
  get #asksAhead(): boolean {
    return this.#isFar && this.#spareMs < this.#staleAfterMs / 3;
  }

  get #periodMs(): number {
    const limitMs = this.#staleAfterMs;
    if (this.#asksAhead) return Math.max(limitMs / 10, (limitMs - this.#probeMs) / 3);
    return this.#isFar ? Math.min(limitMs / 3, sparePart * this.#spareMs) : limitMs / 3;
  }

  #setTick(): void {
    const periodMs = this.#periodMs;
    this.#tickTimer?.cancel();
    this.#tickTimer = this.#engine.ticks.next(periodMs, periodMs / 10, () => this.#onTick());
  }

  #onTick(): void {
    if (this.#isClosed) return;
    this.#setTick();
    this.#watchAge();
    const stream = this.#stream;
    if (stream === undefined) return;
    if (this.#isFar) this.#probe.hurry(stream);
    else if (this.#staleAfterMs / 3 < this.#probe.periodMs) this.#probe.ask(stream);
    if (this.#isOrderGuessed && this.#isOrdered === false) this.#askForOrder(stream);
    else if (this.#asksAhead && this.#isOrdered === true) stream.requestProgress();
    else if (this.#isProofWanted) this.#prove();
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

  #forgetProof(): void {
    this.#isAsking = false;
    this.#retryTimer?.cancel();
    this.#retryTimer = undefined;
    const look = this.#look;
    this.#look = undefined;
    look?.close();
  }

  #endStream(): void {
    const stream = this.#stream;
    this.#stream = undefined;
    this.#rejectedAt = undefined;
    this.#isOrdered = undefined;
    this.#forgetProof();
    stream?.close();
  }

  #fail(error: ConclaveError): void {
    this.close();
    this.#sink.onFailure(error);
  }
}
