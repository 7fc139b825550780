import { StatusCode } from '@conclave/protocol';
import {
  type CallEnd,
  type Connection,
  type ConnectionState,
  hostNames,
  patientTimer,
  type Runtime,
  type Timer,
  type Transport,
} from '@conclave/wire';
import { isAnswer, isMemberAtFault } from '../errors/from-call-end.ts';
import { Backoff } from '../timing/backoff.ts';
import { type AdaptiveTimeout, silentMs, type Wait, waitMsMax } from './adaptive-timeout.ts';
import { Breaker, type Health } from './breaker.ts';
import { type Hearing, type KeepaliveSettings, Liveness, type Peer, type Traffic } from './liveness.ts';
import { redial } from './redial.ts';

/** Limits an attempt to connect. The kernel retries with growing pauses, so a new attempt succeeds earlier. */
const connectTimeoutMs = 5_000;

export interface EndpointListener {
  readonly adaptiveTimeout: AdaptiveTimeout;
  /** Called for each change of the connection, for the log and metrics. */
  onChange(address: string, state: ConnectionState, failure: string | undefined): void;
  /** Called when `state` or `failure` has changed. */
  onState(): void;
  /** Called when `suspicion` has changed. */
  onSuspicion(): void;
  /** Called when the process was paused for so long that firewalls or peers may have dropped all its connections. */
  onPause(): void;
  /** Returns false if the next attempt to connect should be left out. */
  mayConnect(): boolean;
  /** Returns whether the client has other endpoints. */
  hasChoice(): boolean;
  /** Sends a request that only a healthy member can answer. */
  onProbe(endpoint: Endpoint, done: (health: Health) => void): void;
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
  readonly liveness: Liveness;
  readonly #transport: Transport;
  readonly #runtime: Runtime;
  readonly #listener: EndpointListener;
  readonly #backoff: Backoff;
  readonly #breaker: Breaker;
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

  /** Times the present attempt to connect. */
  #attempt: Wait | undefined;
  #connectMs = 0;
  /** Set if the last attempt failed quickly, which shows that the machine answers. */
  #wasRefused = false;
  #redial: Timer | undefined;
  /** Connection that the redial has opened. It is kept in reserve while calls on the present connection may still be answered. */
  #standby: Connection | undefined;
  #retryTimer: Timer | undefined;
  #connectTimer: Timer | undefined;

  constructor(address: string, transport: Transport, runtime: Runtime, settings: KeepaliveSettings, listener: EndpointListener) {
    this.address = address;
    this.#transport = transport;
    this.#runtime = runtime;
    this.#listener = listener;
    this.#backoff = new Backoff(runtime);
    const onProbe = (done: (health: Health) => void): void => listener.onProbe(this, done);
    this.#breaker = new Breaker(runtime, onProbe, (hasToggled) => (hasToggled ? this.#onBreaker() : listener.onSuspicion()));
    this.liveness = new Liveness(this, runtime, settings);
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

  get timeoutMs(): number {
    return this.#listener.adaptiveTimeout.timeoutMs;
  }

  get hasChoice(): boolean {
    return this.#listener.hasChoice();
  }

  /** Counts the connections that became ready. */
  get connectionNumber(): number {
    return this.#connectionNumber;
  }

  /** Whether the connection with this number is still ready. */
  isConnectedAs(connectionNumber: number): boolean {
    return connectionNumber === this.#connectionNumber && this.state === 'ready';
  }

  /** Pings the peer. Calls back when it has answered, or the connection is gone. */
  verify(done: () => void): void {
    this.#verifying.push(done);
    this.liveness.ping(true);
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

  /** Whether an attempt after a quick failure is under way, and is still likely to succeed. */
  get isRetrying(): boolean {
    return this.#wasRefused && this.#attempt !== undefined && this.#attempt.overdueAt === undefined;
  }

  /** Whether a ping is unanswered or the breaker is open. */
  get isSuspect(): boolean {
    return this.liveness.isPinging || this.#breaker.reason !== undefined;
  }

  /** Rank of how unhealthy the endpoint looks, from 0 to 3. Calls go to the endpoints with the lowest rank. */
  get suspicion(): number {
    if (this.liveness.isPinging) return 3;
    if (this.#breaker.reason !== undefined) return 2;
    return this.#breaker.isDeprioritised ? 1 : 0;
  }

  /** Connects, unless it is connected, connecting, or pausing after a failure. */
  wake(): void {
    if (this.#retryTimer === undefined && (this.state === 'idle' || this.state === 'failed')) this.#connection.connect();
  }

  /** Registers a call or stream. */
  begin(traffic: Traffic): void {
    this.liveness.begin(traffic);
  }

  /** Unregisters a call or stream, once for each `begin` and with the same `traffic`. */
  end(traffic: Traffic, hearing: Hearing): void {
    this.liveness.end(traffic, hearing);
    if (this.#isRetired && this.liveness.isIdle) this.close();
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
    if (end.code === 0) this.#breaker.succeed(isSlow);
    else if (!isMemberAtFault(end)) {
      if (isAnswer(end)) this.#breaker.succeed(isSlow);
    } else if (isSlow || end.code !== StatusCode.DEADLINE_EXCEEDED) this.fail(end.message);
  }

  /** Counts a failure of an endpoint that is connected. */
  fail(why: string): void {
    if (this.state === 'ready' && !this.#isClosed) this.#breaker.fail(why);
  }

  /** Keeps new calls away until the member answers in time again. @param isOutrun - another member has answered in its place */
  deprioritise(isOutrun = false): void {
    if (this.state === 'ready' && !this.#isClosed && this.#listener.hasChoice()) this.#breaker.deprioritise(isOutrun);
  }

  /** Opens the breaker at once, so that streams move too. */
  leave(why: string): void {
    if (this.state === 'ready' && !this.#isClosed) this.#breaker.open(why);
  }

  /** Called when a renewal is overdue. With one address, only another connection can reach another member. */
  seekOtherMember(): void {
    if (this.hasChoice) this.deprioritise();
    else if (this.#redial === undefined) this.liveness.pingAhead(() => this.#startRedial());
  }

  onPause(): void {
    this.#listener.onPause();
  }

  onHeard(): void {
    // The streams of a replaced connection report their end too.
    if (this.state === 'ready') this.#endRedial();
  }

  onPing(): void {
    this.#listener.onSuspicion();
  }

  onPong(isAlive: boolean): void {
    if (this.#isRetired && !isAlive) this.close();
    else if (isAlive || this.state !== 'ready') this.#listener.onSuspicion();
    else if (this.#standby?.state === 'ready') this.#adopt(this.#standby);
    else {
      this.#startRedial();
      this.#replace('no answer to a ping');
    }
    this.#endVerifying();
  }

  /** Called when no new calls come. Closes after the last call or stream, or when the connection ends. */
  retire(): void {
    this.#isRetired = true;
    if (this.liveness.isIdle || this.state !== 'ready') this.close();
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#unsubscribe();
    this.#breaker.reset();
    this.liveness.close();
    this.#endRedial();
    this.#retryTimer?.cancel();
    this.#endAttempt();
    this.#connection.close();
    this.#runtime.endOfTurn(() => this.#endVerifying());
  }

  #endVerifying(): void {
    for (const done of this.#verifying.splice(0)) done();
  }

  #open(): Connection {
    const connection = this.#transport(this.address);
    this.#unsubscribe = connection.onState((state) => this.#onState(state));
    this.#beginAttempt();
    connection.connect();
    return connection;
  }

  #startRedial(): void {
    if (this.hasChoice || this.#isRetired) return;
    this.#redial ??= redial(this.#runtime, {
      connectMs: this.#connectMs,
      open: () => this.#transport(this.address),
      onEnd: (connection) => {
        this.#redial = undefined;
        this.#standby?.close();
        this.#standby = connection;
        if (connection !== undefined && (this.state !== 'ready' || !this.liveness.isAwaiting)) this.#adopt(connection);
      },
    });
  }

  #endRedial(): void {
    this.#redial?.cancel();
    this.#redial = undefined;
    this.#standby?.close();
    this.#standby = undefined;
  }

  /** Takes a connection that is ready in place of the present one. */
  #adopt(connection: Connection): void {
    this.#standby = undefined;
    if (this.state === 'ready') this.#replace('no answer to a ping');
    // A subscriber to the status may have closed the client.
    if (this.#isClosed) {
      connection.close();
      return;
    }
    this.#unsubscribe();
    this.#connection.close();
    this.#connection = connection;
    this.#unsubscribe = connection.onState((state) => this.#onState(state));
    this.#onState('ready', this.#connectMs);
  }

  #onState(state: ConnectionState, connectMs?: number): void {
    if (this.#isClosed) return;
    const attemptMs = this.#endAttempt();
    if (state === 'connecting') this.#beginAttempt();
    else this.#endRedial();
    if (state === 'ready') {
      this.#connectionNumber++;
      this.#connectMs = connectMs ?? attemptMs;
      this.#backoff.reset();
      this.liveness.renew();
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
      this.#isUnreachable = this.#isAttempt;
      this.#wasRefused = this.#isAttempt && attemptMs < silentMs;
      this.#isAttempt = true;
      this.#connectLater();
    }
    this.#listener.onState();
  }

  #pingLess(): void {
    const intervalMs = this.liveness.slowDown();
    const message =
      'the server ended the connection with too_many_pings; pinging half as often. Raise keepaliveMs above its --grpc-keepalive-min-time';
    this.#runtime.log.warn({ endpoint: this.address, intervalMs }, message);
  }

  #connectLater(): void {
    this.#retryTimer?.cancel();
    const connect = (): void => {
      this.#retryTimer = undefined;
      if (this.#listener.mayConnect()) this.#connection.connect();
      else this.#connectLater();
    };
    this.#retryTimer = this.#runtime.timer(this.#backoff.next(), connect, { background: true });
  }

  #beginAttempt(): void {
    this.#attempt = this.#listener.adaptiveTimeout.begin({ leastMs: silentMs, mostMs: silentMs });
    // If the last attempt was refused, the machine is up. A slow attempt then waits in an overloaded server's queue, and gets longer.
    const timeoutMs = this.#wasRefused ? waitMsMax : Math.max(connectTimeoutMs, Math.round(this.timeoutMs));
    const giveUp = (): void => this.#replace(`no connection within ${timeoutMs} ms${hostNames.describeDelay(this.address)}`);
    this.#connectTimer = patientTimer(this.#runtime, timeoutMs, giveUp, { background: true });
  }

  /** Returns the duration of the attempt, in milliseconds. */
  #endAttempt(): number {
    const tookMs = this.#listener.adaptiveTimeout.end(this.#attempt);
    this.#attempt = undefined;
    this.#connectTimer?.cancel();
    this.#connectTimer = undefined;
    return tookMs;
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
    this.#wasRefused = false;
    const old = this.#connection;
    this.#listener.onChange(this.address, 'failed', why);
    this.#unsubscribe();
    this.#endAttempt();
    this.liveness.endPing();
    this.#connection = this.#open();
    // Before the old calls end: otherwise they would be retried on this endpoint.
    this.#listener.onState();
    old.close();
    this.#endVerifying();
  }
}
