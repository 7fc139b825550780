import { type Init, KV, type RangeRequest } from '@conclave/protocol';
import type { Metadata, Timer } from '@conclave/wire';
import { batchMs, waitMsMax } from '../connection/adaptive-timeout.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import type { Engine } from '../connection/engine.ts';
import { MemberCheck } from '../connection/member-check.ts';
import { headerIn } from '../connection/probe.ts';
import { isAnswer, isMemberAtFault, refusesToken } from '../errors/from-call-end.ts';
import { readRevision } from '../kv/read-range.ts';
import { anonymous } from '../login/token.ts';

/** Half the period of the renewals of a default lease, so that every other probe shares their packet. */
const probeMs = 10_000 / 6;
const readMsMax = waitMsMax / 2;
/** Number of reads that other members must answer before streams leave a member. */
const referenceReads = 3;
/** Minimum pause before each of these reads. A member that is silent only briefly, as in a garbage collection, keeps its streams. */
const referencePauseMs = 200;
/** Window in which urgent probes of several views share one read. */
const sharedMs = 50;
/** Bounds of the random time for which probes go on with a rejected token. One new role makes etcd reject the JWTs of a whole fleet. */
const loginMsMin = 60_000;
const loginMsMax = 300_000;
/** Metadata that lets a Conclave server with many clients batch a probe. It answers with this trailer if it has. */
const batchField = 'conclave-batch';

/** Result of a linearizable read: no write that was acknowledged before `askedAt` has a higher revision. */
export interface Proof {
  readonly revision: number;
  /** Instant on `runtime.boot()`. */
  readonly askedAt: number;
}

export interface ProofListener {
  onProof(proof: Proof): void;
  /** Called when a member has answered a probe by rejecting the token, and so without a revision. */
  onRejected(endpoint: Endpoint, askedAt: number): void;
}

/** A stream of watches, as the probe uses it. */
export interface ProbedStream {
  readonly endpoint: Endpoint | undefined;
  /** Whether the stream belongs to a view. */
  readonly needsProofs: boolean;
  /** Whether the member has ended the stream before, and kept the connection, as it does when its disk is slow. */
  readonly wasTurnedAway: boolean;
  /** Key that the server lets this stream watch, so that the user may also read it. */
  readonly watchedKey: Uint8Array | undefined;
  metadata(own: Metadata): Metadata;
  /** Moves to a healthy member, if there is one. */
  move(): void;
}

/**
 * Sends a linearizable read to each member that carries watches of a client, however many there are. A stalled member confirms its own
 * old revision on a stream, but cannot answer this read. The answers prove views fresh, and their absence moves streams. See DESIGN.md.
 */
export class QuorumProbe {
  static readonly #byEngine = new WeakMap<Engine, QuorumProbe>();

  readonly #engine: Engine;
  readonly #streams = new Set<ProbedStream>();
  readonly #listeners = new Set<ProofListener>();
  readonly #checks = new Map<Endpoint, MemberCheck>();
  /** Start of the last read at each member, on `runtime.boot()`. */
  readonly #askedAt = new WeakMap<Endpoint, number>();
  #timer: Timer | undefined;
  #movedAt = Number.NEGATIVE_INFINITY;
  /** Time from which a rejected token is renewed. Undefined while probes pass. */
  #loginAt: number | undefined;
  #hasWarned = false;
  #isCalling = false;
  #isBatched = false;

  static of(engine: Engine): QuorumProbe {
    return QuorumProbe.#byEngine.getOrInsertComputed(engine, () => new QuorumProbe(engine));
  }

  private constructor(engine: Engine) {
    this.#engine = engine;
  }

  /** Time between two probes. In a large fleet, every probe shares the packet of the renewals. */
  get periodMs(): number {
    return this.#isBatched ? 2 * probeMs : probeMs;
  }

  add(stream: ProbedStream): void {
    this.#streams.add(stream);
    if (this.#timer === undefined) this.#schedule();
  }

  remove(stream: ProbedStream): void {
    this.#streams.delete(stream);
    if (this.#streams.size > 0) return;
    this.#timer?.cancel();
    this.#timer = undefined;
    for (const check of this.#checks.values()) check.close();
  }

  /** Calls the listener with each proof. Returns a function that removes it. */
  subscribe(listener: ProofListener): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /** Probes the member of a stream now, unless that is under way. */
  ask(stream: ProbedStream, isPeriodic = false): void {
    const { endpoint } = stream;
    if (endpoint === undefined || this.#checks.has(endpoint)) return;
    const key = stream.watchedKey;
    if (key === undefined) return;
    const { runtime } = this.#engine;
    const check = new MemberCheck(this.#engine.balancer, endpoint, {
      // Needs more evidence after a recent move, so that streams do not flap between members that are slow in turn.
      referenceReads: runtime.monotonic() - this.#movedAt < waitMsMax ? 3 * referenceReads : referenceReads,
      isPersistent: false,
      pause: (isFirst) => ({ leastMs: referencePauseMs + (isFirst && isPeriodic && this.#isBatched ? batchMs : 0) }),
      read: (member, isFirst, done) => this.#read(member, { stream, key, mayBatch: isFirst && isPeriodic }, done),
      onBehind: () => {
        this.#movedAt = runtime.monotonic();
        endpoint.leave('it is behind the other members');
        // The breaker may have opened earlier, when the streams had nowhere to go.
        for (const one of [...this.#streams]) if (one.endpoint === endpoint) one.move();
      },
      onEnd: () => void this.#checks.delete(endpoint),
    });
    this.#checks.set(endpoint, check);
    check.start();
  }

  /** Like {@link ask}, but does not wait for the answer to an earlier probe. */
  hurry(stream: ProbedStream): void {
    this.ask(stream);
    const { endpoint, watchedKey: key } = stream;
    if (endpoint === undefined || key === undefined) return;
    if (this.#engine.runtime.boot() - (this.#askedAt.get(endpoint) ?? 0) >= sharedMs)
      this.#read(endpoint, { stream, key, mayBatch: false }, () => {});
  }

  #schedule(): void {
    this.#timer = this.#engine.ticks.next(this.periodMs, probeMs / 10, () => {
      this.#schedule();
      for (const stream of [...this.#streams]) {
        const { endpoint } = stream;
        if (endpoint === undefined) continue;
        endpoint.liveness.noticePause();
        // Plain watches need a probe only if it can move them: to another endpoint, or by a GOAWAY from a member that sheds its clients.
        if (stream.needsProofs || stream.wasTurnedAway || this.#engine.balancer.hasOther(endpoint)) this.ask(stream, true);
      }
    });
  }

  /** Reads as a part of the stream: with its metadata, and unseen by middleware and metrics. */
  #read(
    endpoint: Endpoint,
    { stream, key, mayBatch }: { stream: ProbedStream; key: Uint8Array; mayBatch: boolean },
    done: (isAnswered: boolean) => void,
  ): void {
    const { runtime, restoreDetector, authenticator, balancer } = this.#engine;
    const { path, input } = KV.methods.range;
    const request = { key, limit: 1, keysOnly: true };
    const askedAt = runtime.boot();
    this.#askedAt.set(endpoint, askedAt);
    const { seen } = restoreDetector;
    const metadata = stream.metadata((authenticator?.token ?? anonymous).call);
    const options = { deadline: runtime.monotonic() + readMsMax, metadata: mayBatch ? { ...metadata, [batchField]: 'true' } : metadata };
    const wait = balancer.adaptiveTimeout.begin();
    // No caller waits for the read, so a slow answer is no reason to give up the connection.
    endpoint.begin('background');
    endpoint.connection.unary(path, input.encode(request), options, (end, response) => {
      endpoint.end('background', isAnswer(end) ? 'heard' : 'unheard');
      const header = response && headerIn(response);
      const isBatched = end.trailer(batchField) !== undefined;
      if (mayBatch && end.code === 0) this.#isBatched = isBatched;
      if (header === undefined) balancer.adaptiveTimeout.end(wait);
      else balancer.adaptiveTimeout.measure(wait, isBatched ? batchMs : 0);
      const isRefused = end.code !== 0 && isAnswer(end) && !isMemberAtFault(end);
      done(end.code === 0 || isRefused);
      if (this.#engine.isClosed) return;
      if (refusesToken(end.code, end.message)) {
        for (const listener of [...this.#listeners]) listener.onRejected(endpoint, askedAt);
        if (authenticator?.isRenewable === true) this.#logInLater(stream, request);
        else this.#warnOfToken(end.message);
      } else if (isRefused && this.#listeners.size > 0) this.#readAsCall(stream, request);
      if (header === undefined) return;
      this.#loginAt = undefined;
      restoreDetector.observe(header, endpoint, seen, 'same');
      this.#publish({ revision: header.revision, askedAt }, seen.era);
    });
  }

  /** Renews a rejected token at a random time, unless a call has done so by then. Open watches do not need it. */
  #logInLater(stream: ProbedStream, request: Init<RangeRequest>): void {
    if (this.#isCalling) return;
    const { runtime, authenticator } = this.#engine;
    const now = runtime.monotonic();
    this.#loginAt ??= now + loginMsMin + runtime.random() * (loginMsMax - loginMsMin);
    // After a failed login, the client's state is `failed` until the next one.
    if (authenticator?.refusal !== undefined) this.#loginAt = Math.min(this.#loginAt, now + runtime.random() * waitMsMax);
    if (now < this.#loginAt) return;
    this.#loginAt = undefined;
    this.#readAsCall(stream, request);
  }

  #warnOfToken(err: string): void {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    const message =
      'the server asks for a new token, which this client cannot get: calls fail, and watches and views last only as long as their ' +
      'connection. Give the client a password, or a function as credentials.token';
    this.#engine.runtime.log.warn({ code: 'CONCLAVE_CREDENTIALS_REFUSED', err }, message);
  }

  /** Repeats a refused read as an ordinary call, which renews the token. The next probe takes the key of another stream. */
  #readAsCall(stream: ProbedStream, request: Init<RangeRequest>): void {
    if (this.#streams.delete(stream)) this.#streams.add(stream);
    if (this.#isCalling) return;
    this.#isCalling = true;
    const { runtime, restoreDetector } = this.#engine;
    const askedAt = runtime.boot();
    const { era } = restoreDetector.seen;
    const end = (revision: number | undefined): void => {
      this.#isCalling = false;
      if (revision !== undefined) this.#publish({ revision, askedAt }, era);
    };
    // Views report a lasting failure, by becoming stale.
    this.#engine.start(readRevision, request, undefined, { deadlineMs: readMsMax }, end, () => end(undefined));
  }

  #publish(proof: Proof, era: number): void {
    if (era === this.#engine.restoreDetector.seen.era && proof.revision > 0)
      for (const listener of [...this.#listeners]) listener.onProof(proof);
  }
}
