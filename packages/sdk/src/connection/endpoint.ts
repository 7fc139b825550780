import { StatusCode } from '@conclave/protocol';
import {
  type CallEnd,
  type Connection,
  type ConnectionState,
  patientTimer,
  type Runtime,
  type Timer,
  type Transport,
} from '@conclave/wire';
import { isAnswer, isMemberAtFault } from '../errors/from-call-end.ts';
import { Backoff } from '../timing/backoff.ts';
import { Breaker } from './breaker.ts';
import { type AwaitedCall, type KeepaliveSettings, Liveness, type Peer } from './liveness.ts';

const reconnectInitialMs = 50;
const reconnectMaxMs = 1_000;
/** Limits an attempt to connect. The kernel retries with growing pauses, so a new attempt succeeds earlier. */
const connectTimeoutMs = 5_000;
/** The same after a quick failure. That shows that the machine answers, so a slow attempt waits in the queue of a crowded server. */
const retryTimeoutMs = 9_000;
/** Time within which a failure counts as quick. */
const quickMs = 1_000;
/** Time for which an attempt after a quick failure holds back those of other endpoints. The machine may have gone dark since. */
const exclusiveMs = 1_500;

export interface EndpointListener {
  /** Called for each change of the connection, for the log and metrics. */
  onChange(address: string, state: ConnectionState, failure: string | undefined): void;
  /** Called when `state` or `failure` has changed. */
  onState(): void;
  /** Called when `isSuspect` has changed. */
  onSuspicion(): void;
  /** Returns false if the next attempt to connect should be left out. Its timer has fired `lateMs` late. */
  mayConnect(endpoint: Endpoint, lateMs: number): boolean;
  /** Returns whether this process is too slow to judge its peers by the usual timeouts. */
  isCongested(): boolean;
  /** Sends a request that only a healthy member can answer. */
  onProbe(endpoint: Endpoint, done: (isHealthy: boolean) => void): void;
}

/** A stream that can move to another endpoint. */
export interface MovableStream {
  /** Called when the endpoint's breaker opens. */
  onBreak(): void;
}

/**
 * An endpoint and its connection. Reconnects with backoff, and replaces a connection whose peer no longer answers, which TCP
 * alone would notice only after many minutes.
 */
export class Endpoint implements Peer {
  readonly address: string;
  readonly #transport: Transport;
  readonly #runtime: Runtime;
  readonly #listener: EndpointListener;
  readonly #backoff: Backoff;
  readonly #breaker: Breaker;
  readonly #liveness: Liveness;
  readonly #streams = new Set<MovableStream>();
  #connection: Connection;
  #unsubscribe: () => void = () => {};
  #isClosed = false;
  #isRetired = false;
  #failure: string | undefined;
  /** True while connecting: the next failure is that of an attempt, not of an established connection. */
  #isAttempt = true;
  #isUnreachable = false;
  #connectionNumber = 0;
  /** Writes that wait for the answer to a ping. */
  readonly #verifying: (() => void)[] = [];

  /** Start of the present attempt, if it follows a quick failure. */
  #retriedAt: number | undefined;
  #attemptedAt = 0;
  #connectMs = 0;
  #failedAt = 0;
  #hasFailedQuickly = false;
  #hasTurn = false;
  #retryTimer: Timer | undefined;
  #connectTimer: Timer | undefined;

  constructor(address: string, transport: Transport, runtime: Runtime, settings: KeepaliveSettings, listener: EndpointListener) {
    this.address = address;
    this.#transport = transport;
    this.#runtime = runtime;
    this.#listener = listener;
    this.#backoff = new Backoff(runtime, reconnectInitialMs, reconnectMaxMs);
    const onProbe = (done: (isHealthy: boolean) => void): void => listener.onProbe(this, done);
    this.#breaker = new Breaker(runtime, onProbe, () => this.#onBreaker());
    this.#liveness = new Liveness(this, runtime, settings);
    this.#connection = this.#open();
  }

  get connection(): Connection {
    return this.#connection;
  }

  get state(): ConnectionState {
    return this.#connection.state;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  get isCongested(): boolean {
    return this.#listener.isCongested();
  }

  /** Counts the connections that became ready. */
  get connectionNumber(): number {
    return this.#connectionNumber;
  }

  /** Whether the connection with this number is still ready. */
  isConnectedAs(connectionNumber: number): boolean {
    return connectionNumber === this.#connectionNumber && this.state === 'ready';
  }

  /** Whether the connection has been silent for so long that a firewall or load balancer may have forgotten it. */
  get isDormant(): boolean {
    return this.#liveness.isDormant;
  }

  /** Pings the peer. Calls back when it has answered, or the connection is gone. */
  verify(done: () => void): void {
    this.#verifying.push(done);
    this.#liveness.ping(true);
  }

  /** Why the last connection failed, or why the present one is not used. */
  get failure(): string | undefined {
    return this.#failure ?? this.#breaker.reason;
  }

  /** Whether the last attempt to connect failed. False after an established connection was lost, until the next attempt ends. */
  get isUnreachable(): boolean {
    return this.#isUnreachable;
  }

  /** Duration of the attempt that made the last connection. */
  get connectMs(): number {
    return this.#connectMs;
  }

  /** Instant of the last failure, on `runtime.monotonic()`. */
  get failedAt(): number {
    return this.#failedAt;
  }

  /** Whether an attempt that the listener has allowed is under way. Attempts that follow a timeout do not count: they never pause. */
  get hasTurn(): boolean {
    return this.#hasTurn;
  }

  /** Whether an attempt after a quick failure is under way, and is still likely to succeed. */
  get isRetrying(): boolean {
    return this.#runtime.monotonic() - (this.#retriedAt ?? Number.NEGATIVE_INFINITY) < exclusiveMs;
  }

  /** Whether a ping is unanswered or the breaker is open. Calls and streams go to other endpoints if possible. */
  get isSuspect(): boolean {
    return this.#liveness.isPinging || this.#breaker.reason !== undefined;
  }

  /** Connects, unless it is connected, connecting, or pausing after a failure. */
  wake(): void {
    if (this.#retryTimer === undefined && (this.state === 'idle' || this.state === 'failed')) this.#connection.connect();
  }

  /** Registers a call or stream. `call` is notified when its response takes long. */
  begin(isAwaited: boolean, call?: AwaitedCall): void {
    this.#liveness.begin(isAwaited, call);
  }

  /** Unregisters a call or stream, once for each `begin`. @param heard - the peer has sent something */
  end(wasAwaited: boolean, heard: boolean, call?: AwaitedCall): void {
    this.#liveness.end(wasAwaited, heard, call);
    if (this.#isRetired && this.#liveness.isIdle) this.close();
  }

  get streamCount(): number {
    return this.#streams.size;
  }

  /** Registers a stream that can move to another endpoint. */
  carry(stream: MovableStream): void {
    this.#streams.add(stream);
  }

  drop(stream: MovableStream): void {
    this.#streams.delete(stream);
  }

  /** Counts the end of a call as success or failure of the endpoint. An expired deadline counts only for a slow call. */
  judge(end: CallEnd, isSlow: boolean): void {
    if (end.code === 0) this.#breaker.succeed();
    else if (!isMemberAtFault(end)) {
      if (isAnswer(end)) this.#breaker.succeed();
    } else if (isSlow || end.code !== StatusCode.DEADLINE_EXCEEDED) this.fail(end.message);
  }

  /** Counts a failure of an endpoint that is connected. */
  fail(why: string): void {
    if (this.state === 'ready' && !this.#isClosed) this.#breaker.fail(why);
  }

  /** Called when the peer has sent something. */
  hear(): void {
    this.#liveness.hear();
  }

  /** Called when a message is overdue. Sends a ping, as soon as the server tolerates one. */
  suspect(): void {
    this.#liveness.ping();
  }

  onPing(): void {
    this.#listener.onSuspicion();
  }

  onPong(isAlive: boolean): void {
    if (this.#isRetired && !isAlive) this.close();
    else if (isAlive || this.state !== 'ready') this.#listener.onSuspicion();
    else this.#replace('no answer to a ping');
    this.#endVerifying();
  }

  /** Called when no new calls come. Closes after the last call or stream, or when the connection ends. */
  retire(): void {
    this.#isRetired = true;
    if (this.#liveness.isIdle || this.state !== 'ready') this.close();
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#unsubscribe();
    this.#breaker.reset();
    this.#liveness.close();
    for (const timer of [this.#retryTimer, this.#connectTimer]) timer?.cancel();
    this.#connection.close();
    this.#runtime.endOfTurn(() => this.#endVerifying());
  }

  #endVerifying(): void {
    for (const done of this.#verifying.splice(0)) done();
  }

  #open(): Connection {
    const connection = this.#transport(this.address);
    this.#unsubscribe = connection.onState((state) => this.#onState(state));
    this.#setConnectTimer();
    connection.connect();
    return connection;
  }

  #onState(state: ConnectionState): void {
    if (this.#isClosed) return;
    if (state === 'connecting') this.#setConnectTimer();
    else this.#endAttempt();
    if (state === 'ready') {
      this.#connectionNumber++;
      this.#connectMs = this.#runtime.monotonic() - this.#attemptedAt;
      this.#backoff.reset();
      this.#liveness.renew();
      this.#failure = undefined;
      this.#isUnreachable = false;
      this.#isAttempt = false;
      this.#breaker.reset();
    }
    if (state === 'failed') this.#failure = this.#connection.failure ?? 'the connection failed';
    if (state === 'failed' && this.#failure?.includes('too_many_pings')) this.#pingLess();
    this.#listener.onChange(this.address, state, this.#failure);
    if (state === 'failed' && this.#isRetired) {
      this.close();
      return;
    }
    if (state === 'failed') {
      this.#failedAt = this.#runtime.monotonic();
      this.#isUnreachable = this.#isAttempt;
      this.#hasFailedQuickly = this.#isAttempt && this.#runtime.monotonic() - this.#attemptedAt < quickMs;
      this.#isAttempt = true;
      this.#connectLater();
    }
    this.#listener.onState();
  }

  #pingLess(): void {
    const intervalMs = this.#liveness.slowDown();
    const message =
      'the server ended the connection with too_many_pings; pinging half as often. Raise keepaliveMs above its --grpc-keepalive-min-time';
    this.#runtime.log.warn({ endpoint: this.address, intervalMs }, message);
  }

  #connectLater(): void {
    this.#retryTimer?.cancel();
    const pauseMs = this.#backoff.next();
    const dueAt = this.#runtime.monotonic() + pauseMs;
    const connect = (): void => {
      this.#retryTimer = undefined;
      if (!this.#listener.mayConnect(this, this.#runtime.monotonic() - dueAt)) {
        this.#connectLater();
        return;
      }
      this.#hasTurn = true;
      if (this.#hasFailedQuickly) this.#retriedAt = this.#runtime.monotonic();
      this.#connection.connect();
    };
    this.#retryTimer = this.#runtime.timer(pauseMs, connect, { background: true });
  }

  #setConnectTimer(): void {
    this.#connectTimer?.cancel();
    this.#attemptedAt = this.#runtime.monotonic();
    const timeoutMs = this.#retriedAt === undefined ? connectTimeoutMs : retryTimeoutMs;
    const giveUp = (): void => this.#replace(`no connection within ${timeoutMs} ms`);
    this.#connectTimer = patientTimer(this.#runtime, timeoutMs, giveUp, { background: true });
  }

  #endAttempt(): void {
    this.#hasTurn = false;
    this.#retriedAt = undefined;
    this.#connectTimer?.cancel();
    this.#connectTimer = undefined;
  }

  #onBreaker(): void {
    this.#listener.onState();
    if (this.#breaker.reason !== undefined) for (const stream of [...this.#streams]) stream.onBreak();
  }

  #replace(why: string): void {
    if (this.#isClosed) return;
    this.#failure = why;
    this.#isUnreachable = this.#isAttempt;
    this.#isAttempt = true;
    const old = this.#connection;
    this.#listener.onChange(this.address, 'failed', why);
    this.#unsubscribe();
    this.#endAttempt();
    this.#liveness.forget();
    this.#connection = this.#open();
    // Before the old calls end: otherwise they would be retried on this endpoint.
    this.#listener.onState();
    old.close();
    this.#endVerifying();
  }
}
