import type { Init, MethodDescriptor } from '@conclave/protocol';
import { StatusCode } from '@conclave/protocol';
import { type CallContext, type Encoded, isEncoded, isError, type Route, type ServerStream, StatusError, unaryRoute } from '@conclave/wire';
import { refusalBeforeLog } from '../refusal.ts';
import type { Access, Caller } from './access.ts';
import type { LeaderGuard } from './leader-guard.ts';
import type { ServedMember } from './member.ts';
import { flushField } from './probes.ts';
import { alwaysServed, Steering, survivesRefusal } from './steering.ts';

/** Routes of a service, by procedure. A missing route does not compile. */
export type ServiceRoutes<S extends { readonly methods: object }> = { readonly [Name in keyof S['methods']]: Route };

/** A handler's response: a message, or the fields of it that are not empty. */
export type Answer<O> = Init<O> & object;

export type { Caller };

/** Returns the response, or its encoded bytes, at once or later. */
export type Handler<I, O> = (request: I, caller: Caller, call: CallContext) => O | Encoded | Promise<O | Encoded>;

/** A request and the bytes it was decoded from: those enter the log. */
export interface Received<I> {
  readonly request: I;
  readonly bytes: Uint8Array;
}

export interface RouteOptions<I> {
  /**
   * Whether a learner answers the request. As in etcd, it answers only what concerns its own state: status, serializable reads,
   * snapshots and health. Default: false.
   */
  readonly learnerServes?: boolean | ((request: I) => boolean);
  /** Called for a request that its caller may not make. May throw another error, where etcd answers with another. */
  readonly onDenied?: (error: unknown, request: I) => void;
}

/**
 * Binds handlers to procedures. Checks each call before its handler runs: a learner refuses most requests, a caller that asks for
 * a leader (metadata `hasleader: true`) is refused while there is none, and the caller must meet the rule in `auth/rules.ts`.
 */
export class RouteBinder {
  readonly #guard: LeaderGuard;
  readonly #access: Access;
  readonly #member: ServedMember;
  readonly #steering: Steering;

  constructor(member: ServedMember) {
    this.#guard = member.leaderGuard;
    this.#access = member.access;
    this.#member = member;
    this.#steering = new Steering(member);
  }

  unary<I, O>(method: MethodDescriptor<I, O, false, false>, handler: Handler<I, Answer<O>>, options: RouteOptions<I> = {}): Route {
    const { learnerServes = false } = options;
    const reconsider = this.#reconsidering(method, handler, options);
    return unaryRoute<I, Answer<O>>(method.input, method.output, (request, call) => {
      this.#steer(method, call, request);
      this.#admit(call, typeof learnerServes === 'function' ? learnerServes(request) : learnerServes);
      const { flushWaitMs } = this.#member.replica;
      if (flushWaitMs > 0 && call.metadata(flushField) !== undefined) call.setTrailer(flushField, `${Math.round(flushWaitMs)}`);
      const caller = this.#access.admit(method, request, call);
      return caller === undefined ? reconsider(request, request, call) : handler(request, caller, call);
    });
  }

  /** As {@link unary}, for requests that go through the log. A learner refuses them. */
  proposal<I, O>(
    method: MethodDescriptor<I, O, false, false>,
    handler: Handler<Received<I>, Answer<O>>,
    options: Pick<RouteOptions<Received<I>>, 'onDenied'> = {},
  ): Route {
    const input = { decode: (bytes: Uint8Array): Received<I> => ({ request: method.input.decode(bytes), bytes }) };
    const reconsider = this.#reconsidering(method, handler, options);
    return unaryRoute<Received<I>, Answer<O>>(input, method.output, (received, call) => {
      this.#steer(method, call, received.request);
      this.#admit(call, false);
      const caller = this.#access.admit(method, received.request, call);
      return caller === undefined ? reconsider(received.request, received, call) : handler(received, caller, call);
    });
  }

  /** Binds a procedure with one request and many responses. The handler runs once the request is permitted. */
  streaming<I, O>(
    method: MethodDescriptor<I, O, false, true>,
    handler: (stream: ServedStream<I, O>, caller: Caller) => void,
    { learnerServes = false }: { readonly learnerServes?: boolean } = {},
  ): Route {
    return this.#stream(method, (stream) => stream.beforeFirstMessage((caller) => handler(stream, caller)), learnerServes);
  }

  /** Binds a procedure with many requests, each of which is checked. The handler must send nothing but answers to them. */
  duplex<I, O>(method: MethodDescriptor<I, O, true, true>, handler: (stream: ServedStream<I, O>) => void): Route {
    return this.#stream(method, handler, false);
  }

  /** Ends the stream of a caller that asks for a leader also when the cluster loses its leader for long. */
  #stream<I, O>(method: MethodDescriptor<I, O, boolean, true>, open: (stream: ServedStream<I, O>) => void, learnerServes: boolean): Route {
    return {
      kind: 'stream',
      handle: (raw) => {
        const stream = new ServedStream(method, raw, this.#access);
        try {
          this.#steer(method, raw, undefined);
          this.#admit(raw, learnerServes);
          if (!alwaysServed.has(method.path)) {
            this.#member.movableStreams.add(stream);
            stream.onClosed(() => this.#member.movableStreams.delete(stream));
          }
          if (wantsLeader(raw)) this.#guard.watch(stream);
          open(stream);
        } catch (error) {
          stream.fail(error);
        }
      },
    };
  }

  /** Returns the function that serves or refuses the unary calls which were not admitted at once. */
  #reconsidering<I, O, Input>(method: MethodDescriptor<I, O>, handler: Handler<Input, Answer<O>>, { onDenied }: RouteOptions<Input>) {
    return async (request: I, input: Input, call: CallContext): Promise<Answer<O> | Encoded> => {
      const caller = await this.#access.reconsider(method, request, call).catch((error: unknown) => {
        onDenied?.(error, input);
        throw error;
      });
      // A handler would wait in vain for a cancellation that has already happened.
      if (call.isCancelled) throw refusalBeforeLog('request-canceled');
      return handler(input, caller, call);
    };
  }

  #steer<I, O>(method: MethodDescriptor<I, O>, call: CallContext, request: I | undefined): void {
    if (this.#member.replica.standsAside) this.#steering.admit(method, call, request);
  }

  #admit(call: CallContext, learnerServes: boolean): void {
    if (this.#guard.isLearner && !learnerServes) throw refusalBeforeLog('not-supported-for-learner');
    if (!this.#guard.expectsLeader && wantsLeader(call)) throw refusalBeforeLog('no-leader');
  }
}

function wantsLeader(call: CallContext): boolean {
  return call.metadata('hasleader') === 'true';
}

/** The answering end of one streaming call, with typed messages and one place that hears of its end. */
export class ServedStream<I, O> {
  readonly #method: MethodDescriptor<I, O, boolean, true>;
  readonly #raw: ServerStream;
  readonly #access: Access;
  readonly #closed: (() => void)[] = [];
  #beforeFirst: ((caller: Caller) => void) | undefined;
  #onMessage: ((message: I, caller: Caller) => void) | undefined;
  #onDenied: ((error: StatusError) => void) | undefined;
  #onHalfClose: (() => void) | undefined;
  /** Set while a message is reconsidered. Holds the input that follows it, to keep the order. */
  #backlog: (Uint8Array | 'half-close')[] | undefined;
  #peer: string | undefined;
  #isPaused = false;
  #isOpen = true;

  constructor(method: MethodDescriptor<I, O, boolean, true>, raw: ServerStream, access: Access) {
    this.#method = method;
    this.#raw = raw;
    this.#access = access;
    raw.onCancel(() => this.#close());
    raw.onMessage((bytes) => this.#receive(bytes));
    raw.onHalfClose(() => this.#receive('half-close'));
  }

  /** False once the client or the server has ended the call. */
  get isOpen(): boolean {
    return this.#isOpen;
  }

  get isCancelled(): boolean {
    return !this.#isOpen;
  }

  /** Whether the client opens the stream again by itself. */
  get survivesRefusal(): boolean {
    return survivesRefusal(this.#raw);
  }

  /** Address and port of the client, which are the same for all streams of a connection. */
  get peer(): string {
    this.#peer ??= this.#raw.peer;
    return this.#peer;
  }

  /** Calls the listener once, when the client or the server has ended the call. */
  onClosed(listener: () => void): void {
    this.#closed.push(listener);
  }

  /** Calls the listener once, before the first permitted message is passed to {@link onMessage}. */
  beforeFirstMessage(listener: (caller: Caller) => void): void {
    this.#beforeFirst = listener;
  }

  /** Calls the listener for each permitted message. An error of the listener or of decoding ends the call with its status. */
  onMessage(listener: (message: I, caller: Caller) => void): void {
    this.#onMessage = listener;
  }

  /** Calls the listener for each message that the caller may not send. Without a listener, such a message ends the call. */
  onDenied(listener: (error: StatusError) => void): void {
    this.#onDenied = listener;
  }

  onHalfClose(listener: () => void): void {
    this.#onHalfClose = listener;
  }

  onDrain(listener: () => void): void {
    this.#raw.onDrain(listener);
  }

  /** False: wait for `onDrain`. */
  write(message: Answer<O> | Encoded): boolean {
    return this.#raw.write(isEncoded(message) ? message : this.#method.output.encode(message));
  }

  pause(): void {
    this.#isPaused = true;
    this.#raw.pause();
  }

  resume(): void {
    this.#isPaused = false;
    if (this.#backlog === undefined) this.#raw.resume();
  }

  end(): void {
    this.#finish(StatusCode.OK, '');
  }

  /** Ends the call with the status of an error. An error without a status is a defect and becomes UNKNOWN. */
  fail(error: unknown): void {
    if (error instanceof StatusError) {
      for (const [name, value] of Object.entries(error.trailers)) this.#raw.setTrailer(name, value);
      this.#finish(error.code, error.message);
    } else {
      this.#finish(StatusCode.UNKNOWN, isError(error) ? error.message : String(error));
    }
  }

  #receive(input: Uint8Array | 'half-close'): void {
    if (!this.#isOpen) return;
    try {
      if (this.#backlog !== undefined) this.#backlog.push(input);
      else if (input === 'half-close') this.#onHalfClose?.();
      else this.#admit(this.#decode(input));
    } catch (error) {
      this.fail(error);
    }
  }

  #admit(message: I): void {
    const caller = this.#access.admit(this.#method, message, this.#raw);
    if (caller === undefined) this.#reconsider(message).catch((error: unknown) => this.fail(error));
    else this.#deliver(message, caller);
  }

  async #reconsider(message: I): Promise<void> {
    this.#backlog = [];
    const backlog = this.#backlog;
    this.#raw.pause();
    let permitted: Caller | undefined;
    try {
      const caller = await this.#access.reconsider(this.#method, message, this.#raw);
      // An entry may have been applied since the promise was resolved.
      this.#access.check(caller, this.#method, message);
      permitted = caller;
    } catch (error) {
      if (this.#onDenied === undefined || !(error instanceof StatusError)) throw error;
      this.#onDenied(error);
    }
    if (permitted !== undefined && this.#isOpen) this.#deliver(message, permitted);
    this.#backlog = undefined;
    for (const input of backlog) this.#receive(input);
    if (!this.#isPaused) this.resume();
  }

  #deliver(message: I, caller: Caller): void {
    this.#beforeFirst?.(caller);
    this.#beforeFirst = undefined;
    this.#onMessage?.(message, caller);
  }

  #decode(bytes: Uint8Array): I {
    try {
      return this.#method.input.decode(bytes);
    } catch (error) {
      const reason = isError(error) ? error.message : String(error);
      throw new StatusError(StatusCode.INTERNAL, `grpc: error unmarshalling request: ${reason}`);
    }
  }

  #finish(code: number, message: string): void {
    this.#raw.end(code, message);
    this.#close();
  }

  #close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    for (const listener of this.#closed) listener();
  }
}
