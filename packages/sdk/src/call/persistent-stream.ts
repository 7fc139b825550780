import type { CallEnd, ClientStream, Metadata, Timer } from '@conclave/wire';
import type { Endpoint, MovableStream } from '../connection/endpoint.ts';
import type { Engine } from '../connection/engine.ts';
import type { Hearing } from '../connection/liveness.ts';
import { ConclaveError } from '../errors/conclave-error.ts';
import { fromCallEnd, refusesToken } from '../errors/from-call-end.ts';
import { anonymous, refusalsMax, type Token } from '../login/token.ts';
import { Backoff } from '../timing/backoff.ts';
import { callMember, type OnMemberResponse } from './member-call.ts';
import { MiddlewareChain } from './middleware-chain.ts';

export interface PersistentStreamHandler {
  /** Lets the stream open before the `ReconnectSequence` has ended. Default: false. */
  readonly isUrgent?: boolean;
  /** Called when a new stream is open. Messages sent on an earlier one must be sent again. */
  onOpen(): void;
  onMessage(bytes: Uint8Array): void;
  /**
   * Called when the stream has ended. `end` is undefined after {@link PersistentStream.reopen}. Returns whether to open another
   * one; false closes this object, as when the server would reject the stream again.
   */
  onLost(end: CallEnd | undefined): boolean;
  /** Called when the server or a middleware refuses the stream. Returns whether to retry; false closes this object. */
  onRefused(error: ConclaveError): boolean;
}

/** A stream that is reopened when it breaks, on another endpoint if possible. The handler repeats the messages it needs. */
export class PersistentStream implements MovableStream {
  readonly #engine: Engine;
  readonly #path: string;
  readonly #handler: PersistentStreamHandler;
  readonly #backoff: Backoff;
  #stream: ClientStream | undefined;
  #endpoint: Endpoint | undefined;
  #token: Token | undefined;
  /** Consecutive rejected tokens. */
  #refusals = 0;
  #avoid: Endpoint | undefined;
  #timer: Timer | undefined;
  readonly #onReconnected = (): void => {
    if (!this.#engine.isClosed) this.open();
  };
  #stopWaiting: (() => void) | undefined;
  /** Middleware run for the open stream, or for the one being opened. */
  #chain: MiddlewareChain | undefined;
  #hasPassed = false;
  #isPaused = false;
  #isClosed = false;

  constructor(engine: Engine, path: string, handler: PersistentStreamHandler) {
    this.#engine = engine;
    this.#path = path;
    this.#handler = handler;
    this.#backoff = new Backoff(engine.runtime);
  }

  /** Opens the stream. Not done by the constructor, as `onOpen` may be called at once and needs this object. */
  open(avoid: Endpoint | undefined = this.#avoid): void {
    this.#avoid = avoid;
    if (this.#isClosed || this.#stream !== undefined || !this.#mayPass()) return;
    const { balancer, authenticator } = this.#engine;
    const endpoint = balancer.pickForStream(this.#avoid);
    const token = authenticator === undefined ? anonymous : authenticator.token;
    if (endpoint === undefined) balancer.wait(this);
    else if (balancer.reconnect.isUnderWay && this.#handler.isUrgent !== true)
      this.#stopWaiting = balancer.reconnect.wait(this.#onReconnected);
    else if (token === undefined) authenticator?.wait(this);
    else this.#openOn(endpoint, token);
  }

  onReady(): void {
    this.open();
  }

  onToken(): void {
    this.open();
  }

  onRefused(error: ConclaveError): void {
    if (!this.#handler.onRefused(error)) this.#isClosed = true;
    this.#openLater();
  }

  get isOpen(): boolean {
    return this.#stream !== undefined;
  }

  /** Undefined while the stream is not open. */
  get endpoint(): Endpoint | undefined {
    return this.#endpoint;
  }

  /** Sends if the stream is open, and drops the message otherwise: `onOpen` sends what is needed. */
  write(bytes: Uint8Array): void {
    this.#stream?.write(bytes);
  }

  /** Makes a unary call to the member behind the stream. `done` is not called if the stream has ended by then. */
  call(path: string, request: Uint8Array, timeoutMs: number, done: OnMemberResponse): void {
    const stream = this.#stream;
    const endpoint = this.#endpoint;
    if (stream === undefined || endpoint === undefined) return;
    const { call: metadata } = this.#token ?? anonymous;
    callMember(this.#engine, endpoint, { path, request, metadata, timeoutMs }, (response, error) => {
      if (this.#stream === stream) done(response, error);
    });
  }

  /** Returns `own` with the metadata that the middleware has given the open stream. */
  metadata(own: Metadata): Metadata {
    return this.#chain?.metadata(own) ?? own;
  }

  pause(): void {
    this.#isPaused = true;
    this.#stream?.pause();
  }

  resume(): void {
    this.#isPaused = false;
    this.#stream?.resume();
  }

  /** Called when a response is overdue. Pings the peer and keeps the stream open. */
  suspect(): void {
    this.#endpoint?.liveness.ping();
  }

  /** Called when a response is overdue. Pings the peer and opens another stream. */
  reopen(): void {
    const stream = this.#stream;
    const endpoint = this.#endpoint;
    if (stream === undefined || endpoint === undefined) return;
    this.#forget(endpoint, 'unheard', broken('unavailable', 'a response was overdue'));
    endpoint.liveness.ping();
    stream.cancel();
    this.#afterLoss(undefined);
  }

  /** Called when the server rejects the token. Opens another stream with a new token; false if there is none. */
  renewToken(): boolean {
    const stream = this.#stream;
    if (stream === undefined || this.#endpoint === undefined || !this.#refuseToken()) return false;
    this.#forget(this.#endpoint, 'heard', broken('unauthenticated', 'the server rejected the token'));
    stream.cancel();
    this.#afterLoss(undefined);
    return true;
  }

  onBreak(): void {
    if (this.#endpoint !== undefined && this.#engine.balancer.pickHealthy([this.#endpoint]) !== undefined) this.reopen();
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#timer?.cancel();
    this.#stopWaiting?.();
    this.#engine.balancer.forget(this);
    this.#engine.authenticator?.forget(this);
    const stream = this.#stream;
    if (this.#endpoint !== undefined) this.#forget(this.#endpoint, 'unheard', undefined);
    else this.#endChain(undefined);
    stream?.cancel();
  }

  /** Returns whether the middleware has let the next stream pass. If not, the stream is opened once it does. */
  #mayPass(): boolean {
    const { middleware, runtime } = this.#engine;
    if (middleware === undefined || this.#hasPassed) return true;
    if (this.#chain !== undefined) return false;
    const init = { kind: 'stream', path: this.#path, isRepeatable: true, deadline: Number.POSITIVE_INFINITY, request: undefined } as const;
    const chain = new MiddlewareChain(middleware, runtime, init);
    this.#chain = chain;
    chain.run({
      onPassed: () => {
        if (this.#chain !== chain) return;
        this.#hasPassed = true;
        this.open();
      },
      onRefused: (error) => {
        if (this.#chain !== chain) return;
        this.#endChain(error);
        this.onRefused(error);
      },
    });
    return false;
  }

  #endChain(error: ConclaveError | undefined): void {
    const chain = this.#chain;
    this.#chain = undefined;
    this.#hasPassed = false;
    chain?.end(error);
  }

  #openOn(endpoint: Endpoint, token: Token): void {
    this.#endpoint = endpoint;
    this.#token = token;
    endpoint.begin('background');
    endpoint.carry(this);
    this.#chain?.attempt(endpoint.address);
    const options = { metadata: this.#chain?.metadata(token.stream) ?? token.stream };
    const stream: ClientStream = endpoint.connection.stream(this.#path, options, {
      onMessage: (bytes) => {
        if (this.#stream !== stream) return;
        endpoint.liveness.hear();
        this.#backoff.reset();
        this.#avoid = undefined;
        const refusals = this.#refusals;
        this.#handler.onMessage(bytes);
        if (refusals === this.#refusals) this.#refusals = 0;
      },
      onEnd: (end) => {
        if (this.#stream === stream) this.#onEnd(endpoint, end);
      },
    });
    this.#stream = stream;
    if (this.#isPaused) stream.pause();
    this.#handler.onOpen();
  }

  #onEnd(endpoint: Endpoint, end: CallEnd): void {
    const isTokenRefused = refusesToken(end.code, end.message) && this.#engine.authenticator !== undefined;
    const mayRenew = isTokenRefused && this.#refuseToken();
    this.#forget(endpoint, end.notProcessed ? 'unheard' : 'heard', end.code === 0 ? undefined : fromCallEnd(end, false));
    if (isTokenRefused && !mayRenew) this.onRefused(fromCallEnd(end, false));
    else this.#afterLoss(isTokenRefused ? undefined : end);
  }

  /** Discards the token. Returns whether to try another one. */
  #refuseToken(): boolean {
    const { authenticator } = this.#engine;
    if (authenticator === undefined || this.#token === undefined) return false;
    authenticator.refuse(this.#token);
    return ++this.#refusals <= refusalsMax;
  }

  #afterLoss(end: CallEnd | undefined): void {
    if (!this.#handler.onLost(end)) this.#isClosed = true;
    this.#openLater();
  }

  #openLater(): void {
    if (this.#isClosed) return;
    this.#timer = this.#engine.runtime.timer(this.#backoff.next(), () => this.open());
  }

  /** @param error - reported to the middleware; undefined if the stream was closed on purpose */
  #forget(endpoint: Endpoint, hearing: Hearing, error: ConclaveError | undefined): void {
    this.#stream = undefined;
    this.#endpoint = undefined;
    this.#avoid = endpoint;
    endpoint.drop(this);
    endpoint.end('background', hearing);
    this.#endChain(error);
  }
}

function broken(code: 'unavailable' | 'unauthenticated', message: string): ConclaveError {
  return new ConclaveError({ code, message, outcome: 'not-applied' });
}
