import type { Runtime, Timer } from '../runtime/runtime.ts';
import { StatusCode } from '../status.ts';
import type {
  Call,
  CallEnd,
  CallOptions,
  ClientStream,
  Connection,
  ConnectionState,
  Metadata,
  Routes,
  ServerStream,
  StreamReceiver,
  Transport,
} from './call.ts';
import { dispatch } from './dispatch.ts';
import { type Encoded, joined } from './message-parts.ts';

/**
 * A network within the process: connections and servers that exchange encoded bytes without sockets. The bytes are copied
 * at every hop. All time comes from {@link Runtime}, so it works in virtual time, and the same calls are delivered in the
 * same order. Nothing is delivered before the sending code has returned to the event loop.
 *
 * @example
 * const net = loopback({ runtime });
 * net.serve('member-1', routes);
 * net.transport('member-1').unary('/etcdserverpb.KV/Range', request, {}, (end, response) => { … });
 */
export interface Loopback {
  /** Connects to the addresses passed to `serve`. Connecting to any other address fails. */
  readonly transport: Transport;
  /** Starts a server. Throws if the address is in use. */
  serve(address: string, routes: Routes): LoopbackServer;
}

export interface LoopbackServer {
  readonly address: string;
  /**
   * Accepts no new calls, ends streams with UNAVAILABLE (14) and `reason`, and lets unary calls finish for at most
   * `graceMs` milliseconds. Then closes the connections. The address is free again at once.
   */
  close(graceMs: number, reason: string): Promise<void>;
  /** Breaks every connection at once. Messages in transit are lost in both directions. New connections are accepted. */
  cut(): void;
  /** Holds back all traffic in both directions until `heal`, including connection attempts, as if the server did not respond. */
  partition(): void;
  heal(): void;
}

export interface LoopbackOptions {
  readonly runtime: Runtime;
  /**
   * Buffered bytes per stream and direction from which on a writer must wait. Default: 16 KiB, which is small so that
   * tests meet backpressure early.
   */
  readonly highWaterMark?: number;
  /** Size above which a message is passed on without a copy. Neither side may then change it. Default: all are copied. */
  readonly copiedBytesMax?: number;
}

export function loopback(options: LoopbackOptions): Loopback {
  const net = new Net(options);
  return {
    transport: (address) => new LoopbackConnection(net, address),
    serve: (address, routes) => new Server(net, address, routes),
  };
}

/** The servers by address, and the one queue for all deliveries. */
class Net {
  readonly runtime: Runtime;
  readonly highWaterMark: number;
  readonly copiedBytesMax: number;
  readonly servers = new Map<string, Server>();
  #queue: (() => void)[] = [];

  constructor({ runtime, highWaterMark = 16 * 1024, copiedBytesMax = Number.POSITIVE_INFINITY }: LoopbackOptions) {
    this.copiedBytesMax = copiedBytesMax;
    this.runtime = runtime;
    this.highWaterMark = highWaterMark;
  }

  /**
   * Runs `step` after this turn of the event loop, in the order of posting. A step posted by another step runs one turn
   * later, so that other events get their turn.
   */
  post(step: () => void): void {
    this.#queue.push(step);
    if (this.#queue.length === 1) this.runtime.endOfTurn(() => this.#flush());
  }

  #flush(): void {
    const steps = this.#queue;
    this.#queue = [];
    let next = 0;
    try {
      while (next < steps.length) steps[next++]?.();
    } finally {
      // A callback threw. The remaining steps still run.
      for (; next < steps.length; next++) this.post(steps[next]!);
    }
  }
}

class Server implements LoopbackServer {
  readonly address: string;
  readonly net: Net;
  /** Number of times that all messages in transit were lost. */
  cuts = 0;
  readonly #routes: Routes;
  readonly #connections = new Set<LoopbackConnection>();
  readonly #calls = new Set<LoopbackCall>();
  #held: (() => void)[] | undefined;
  #closing: { readonly reason: string; readonly drained: () => void } | undefined;
  #closed: Promise<void> | undefined;

  constructor(net: Net, address: string, routes: Routes) {
    if (net.servers.has(address)) throw new Error(`loopback address ${address} is taken`);
    net.servers.set(address, this);
    this.net = net;
    this.address = address;
    this.#routes = routes;
  }

  /** Carries everything between client and server, unless a partition holds it back. */
  carry(step: () => void): void {
    if (this.#held === undefined) this.net.post(step);
    else this.#held.push(step);
  }

  attach(connection: LoopbackConnection): void {
    this.#connections.add(connection);
  }

  detach(connection: LoopbackConnection): void {
    this.#connections.delete(connection);
  }

  open(call: LoopbackCall, stream: ServerSide): void {
    if (this.#closing !== undefined) {
      call.refuse(StatusCode.UNAVAILABLE, this.#closing.reason);
      return;
    }
    this.#calls.add(call);
    dispatch(this.#routes, stream);
  }

  /** Returns whether a unary call whose client has given up can still be served. */
  servesLate(path: string): boolean {
    return this.#closing === undefined && this.#routes.get(path)?.kind === 'unary';
  }

  ended(call: LoopbackCall): void {
    this.#calls.delete(call);
    if (this.#calls.size === 0) this.#closing?.drained();
  }

  close(graceMs: number, reason: string): Promise<void> {
    this.#closed ??= this.#drain(graceMs, reason);
    return this.#closed;
  }

  #drain(graceMs: number, reason: string): Promise<void> {
    this.net.servers.delete(this.address);
    return new Promise((resolve) => {
      const timer = this.net.runtime.timer(graceMs, () => this.#closing?.drained());
      const drained = (): void => {
        timer.cancel();
        // Simulates the GOAWAY of HTTP/2, which tells the client which calls were not seen.
        if (this.#held === undefined) for (const connection of this.#connections) connection.refuseUnseen(reason);
        this.cut();
        this.net.post(resolve);
      };
      this.#closing = { reason, drained };
      for (const call of [...this.#calls])
        if (this.#routes.get(call.path)?.kind === 'stream') call.server.end(StatusCode.UNAVAILABLE, reason);
      if (this.#calls.size === 0) drained();
    });
  }

  cut(): void {
    this.cuts++;
    for (const connection of [...this.#connections]) connection.breakOff();
  }

  partition(): void {
    this.#held ??= [];
  }

  heal(): void {
    const held = this.#held ?? [];
    this.#held = undefined;
    for (const step of held) this.net.post(step);
  }
}

class LoopbackConnection implements Connection {
  readonly address: string;
  readonly #net: Net;
  readonly #listeners = new Set<(state: ConnectionState) => void>();
  readonly #calls = new Set<LoopbackCall>();
  #state: ConnectionState = 'idle';
  #server: Server | undefined;
  /** The server that has retired this connection, and may still answer its open calls. */
  #retiredBy: Server | undefined;
  /** The present connection, as the server's handlers see it. */
  #accepted: ServerStream['connection'];

  constructor(net: Net, address: string) {
    this.#net = net;
    this.address = address;
  }

  get state(): ConnectionState {
    return this.#state;
  }

  onState(listener: (state: ConnectionState) => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  connect(): void {
    if (this.#state !== 'idle' && this.#state !== 'failed') return;
    this.#setState('connecting');
    const server = this.#net.servers.get(this.address);
    if (server === undefined) this.#net.post(() => this.#fail(`no server at ${this.address}`));
    else server.carry(() => this.#connected(server));
  }

  unary(path: string, request: Uint8Array, options: CallOptions, done: (end: CallEnd, response: Uint8Array | undefined) => void): Call {
    const stream = this.stream(path, options, new UnaryReceiver(done));
    stream.write(request);
    stream.halfClose();
    return stream;
  }

  stream(path: string, options: CallOptions, receiver: StreamReceiver): ClientStream {
    const call = new LoopbackCall(this.#net, path, options, receiver, (ended) => this.#calls.delete(ended));
    this.#calls.add(call);
    this.connect();
    if (this.#state === 'closed') call.refuse(StatusCode.UNAVAILABLE, 'connection closed');
    if (this.#server !== undefined) call.begin(this.#server, this.#accepted);
    return call;
  }

  ping(timeoutMs: number, done: (alive: boolean) => void): void {
    let timer: Timer | undefined;
    const answer = (alive: boolean): void => {
      timer?.cancel();
      if (timer !== undefined) done(alive);
      timer = undefined;
    };
    timer = this.#net.runtime.timer(timeoutMs, () => answer(false));
    this.connect();
    const server = this.#server ?? this.#net.servers.get(this.address);
    if (server === undefined || this.#state === 'closed') this.#net.post(() => answer(false));
    else server.carry(() => server.carry(() => answer(this.#server === server)));
  }

  close(): void {
    if (this.#state === 'closed') return;
    this.#release('connection closed');
    this.#setState('closed');
  }

  refuseUnseen(reason: string): void {
    for (const call of [...this.#calls]) if (!call.isDelivered) call.refuse(StatusCode.UNAVAILABLE, reason);
  }

  breakOff(): void {
    if (this.#retiredBy !== undefined) this.#release('connection reset');
    this.#fail('connection reset');
  }

  #connected(server: Server): void {
    if (this.#state !== 'connecting') return;
    if (this.#net.servers.get(this.address) !== server) {
      this.#fail(`no server at ${this.address}`);
      return;
    }
    this.#server = server;
    const accepted: ServerStream['connection'] = {
      openedAt: this.#net.runtime.monotonic(),
      retire: (reason, endedPaths) => server.carry(() => this.#accepted === accepted && this.#retire(reason, endedPaths)),
    };
    this.#accepted = accepted;
    server.attach(this);
    this.#setState('ready');
    for (const call of [...this.#calls]) call.begin(server, this.#accepted);
  }

  /** Simulates a GOAWAY of HTTP/2 from a server that keeps running. */
  #retire(reason: string, endedPaths: readonly string[]): void {
    if (this.#state !== 'ready') return;
    this.#retiredBy = this.#server;
    this.#server = undefined;
    for (const call of [...this.#calls]) if (endedPaths.includes(call.path)) call.lose(reason);
    this.#setState('failed');
  }

  #fail(reason: string): void {
    if (this.#state !== 'connecting' && this.#state !== 'ready') return;
    this.#release(reason);
    this.#setState('failed');
  }

  #release(reason: string): void {
    this.#retiredBy?.detach(this);
    this.#retiredBy = undefined;
    this.#server?.detach(this);
    this.#server = undefined;
    for (const call of [...this.#calls]) call.lose(reason);
  }

  #setState(state: ConnectionState): void {
    this.#state = state;
    for (const listener of [...this.#listeners]) listener(state);
  }
}

class UnaryReceiver implements StreamReceiver {
  readonly #done: (end: CallEnd, response: Uint8Array | undefined) => void;
  #response: Uint8Array | undefined;

  constructor(done: (end: CallEnd, response: Uint8Array | undefined) => void) {
    this.#done = done;
  }

  onMessage(bytes: Uint8Array): void {
    this.#response ??= bytes;
  }

  onEnd(end: CallEnd): void {
    if (end.code !== 0) this.#done(end, undefined);
    else if (this.#response === undefined)
      this.#done(new LoopbackEnd(StatusCode.INTERNAL, 'no response to a unary call', noTrailers, false), undefined);
    else this.#done(end, this.#response);
  }
}

/** The client side of a call. Owns both directions. */
class LoopbackCall implements ClientStream {
  readonly path: string;
  readonly server: ServerSide;
  readonly up: Pipe;
  readonly down: Pipe;
  readonly #net: Net;
  readonly #receiver: StreamReceiver;
  readonly #forget: (call: LoopbackCall) => void;
  readonly #deadline: Timer | undefined;
  #peer: Server | undefined;
  /** Time at which the call was sent, and the server's number of cuts then. Undefined before that, and after a refusal. */
  #sent: { readonly at: number; readonly cuts: number } | undefined;
  #delivered = false;
  #opened = false;
  /** Set when neither side may do anything more and the end is about to be reported. */
  #aborted = false;
  #ended = false;

  constructor(net: Net, path: string, options: CallOptions, receiver: StreamReceiver, forget: (call: LoopbackCall) => void) {
    this.path = path;
    this.#net = net;
    this.#receiver = receiver;
    this.#forget = forget;
    this.up = new Pipe(net, () => receiver.onDrain?.());
    this.down = new Pipe(net, () => this.server.drained());
    this.down.onMessage = (bytes) => this.#receive(bytes);
    const deadline = options.deadline ?? Number.POSITIVE_INFINITY;
    this.server = new ServerSide(this, options.metadata, deadline);
    if (deadline !== Number.POSITIVE_INFINITY) {
      const left = deadline - net.runtime.monotonic();
      const expire = (): void => this.#abort(StatusCode.DEADLINE_EXCEEDED, 'context deadline exceeded');
      if (left <= 0) expire();
      else this.#deadline = net.runtime.timer(left, expire);
    }
  }

  get isDelivered(): boolean {
    return this.#delivered;
  }

  write(bytes: Uint8Array): boolean {
    return this.up.write(bytes);
  }

  halfClose(): void {
    this.up.finish(() => this.server.halfClosed());
  }

  pause(): void {
    this.down.pause();
  }

  resume(): void {
    this.down.resume();
  }

  cancel(): void {
    this.#abort(StatusCode.CANCELLED, 'call cancelled');
  }

  /** Sends the call, now that there is a connection. */
  begin(peer: Server, connection: ServerStream['connection']): void {
    if (this.#aborted || this.#peer !== undefined) return;
    this.#peer = peer;
    this.server.connection = connection;
    this.#sent = { at: this.#net.runtime.monotonic(), cuts: peer.cuts };
    peer.carry(() => this.#arrive(peer));
  }

  #arrive(peer: Server): void {
    if (this.#aborted) return;
    this.#delivered = true;
    peer.open(this, this.server);
    const carry = (step: () => void): void => peer.carry(step);
    this.down.open(carry);
    this.up.open(carry);
  }

  /** Delivers a message. As in gRPC, the response headers arrive with the first one. */
  #receive(bytes: Uint8Array): void {
    if (!this.#opened) this.#receiver.onOpen?.();
    this.#opened = true;
    this.#receiver.onMessage(bytes);
  }

  /** Ends a call that no handler has seen. */
  refuse(code: number, message: string): void {
    this.#delivered = false;
    this.#sent = undefined;
    this.#abort(code, message);
  }

  /** Ends the call because its connection broke. */
  lose(reason: string): void {
    this.#abort(StatusCode.UNAVAILABLE, reason);
  }

  /** Ends the call from the server, after everything it wrote. */
  finish(end: CallEnd): void {
    this.up.stop();
    this.down.finish(() => this.#close(end));
  }

  #abort(code: number, message: string): void {
    if (this.#aborted || this.#ended) return;
    this.#aborted = true;
    const request = this.up.last;
    this.up.stop();
    this.down.stop();
    const end = new LoopbackEnd(code, message, noTrailers, this.#sent === undefined);
    this.#net.post(() => this.#close(end));
    const peer = this.#peer;
    if (peer === undefined || this.#sent === undefined) return;
    peer.carry(() => {
      if (request !== undefined) this.#arriveLate(peer, request);
      if (this.#delivered) this.server.cancelled();
    });
  }

  /** Delivers a request whose client has given up. As over TCP, sent bytes cannot be called back, and a timeout counts from arrival. */
  #arriveLate(peer: Server, request: Uint8Array): void {
    if (this.#sent?.cuts !== peer.cuts || !peer.servesLate(this.path)) return;
    this.server.deadline += this.#net.runtime.monotonic() - this.#sent.at;
    if (!this.#delivered) peer.open(this, this.server);
    this.#delivered = true;
    this.up.onMessage(request);
    this.server.halfClosed();
    peer.ended(this);
  }

  #close(end: CallEnd): void {
    if (this.#ended) return;
    this.#ended = true;
    this.#deadline?.cancel();
    this.#forget(this);
    this.#peer?.ended(this);
    this.#receiver.onEnd(end);
  }
}

class ServerSide implements ServerStream {
  deadline: number;
  connection: ServerStream['connection'];
  readonly #call: LoopbackCall;
  readonly #metadata: Metadata;
  readonly #cancelListeners: (() => void)[] = [];
  readonly #trailers = new Map<string, string>();
  #drainListener: (() => void) | undefined;
  #halfCloseListener: (() => void) | undefined;
  #controller: AbortController | undefined;
  #cancelled = false;
  #ended = false;

  constructor(call: LoopbackCall, metadata: Metadata = {}, deadline: number) {
    this.#call = call;
    this.#metadata = metadata;
    this.deadline = deadline;
  }

  get path(): string {
    return this.#call.path;
  }

  get peer(): string {
    return this.metadata(':peer') ?? 'loopback';
  }

  get isCancelled(): boolean {
    return this.#cancelled;
  }

  get bufferedBytes(): number {
    return this.#call.down.bufferedBytes;
  }

  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      const controller = new AbortController();
      this.#controller = controller;
      if (this.#cancelled) controller.abort();
      else this.onCancel(() => controller.abort());
    }
    return this.#controller.signal;
  }

  metadata(name: string): string | undefined {
    return Object.hasOwn(this.#metadata, name) ? this.#metadata[name] : undefined;
  }

  onCancel(listener: () => void): void {
    this.#cancelListeners.push(listener);
  }

  setTrailer(name: string, value: string): void {
    this.#trailers.set(name, value);
  }

  onMessage(listener: (bytes: Uint8Array) => void): void {
    this.#call.up.onMessage = listener;
  }

  onHalfClose(listener: () => void): void {
    this.#halfCloseListener = listener;
  }

  write(message: Encoded): boolean {
    return !this.#ended && !this.#cancelled && this.#call.down.write(joined(message));
  }

  onDrain(listener: () => void): void {
    this.#drainListener = listener;
  }

  end(code: number, message: string): void {
    if (this.#ended || this.#cancelled) return;
    this.#ended = true;
    this.#call.finish(new LoopbackEnd(code, message, this.#trailers, false));
  }

  pause(): void {
    this.#call.up.pause();
  }

  resume(): void {
    this.#call.up.resume();
  }

  drained(): void {
    if (!this.#ended && !this.#cancelled) this.#drainListener?.();
  }

  halfClosed(): void {
    if (!this.#ended && !this.#cancelled) this.#halfCloseListener?.();
  }

  cancelled(): void {
    if (this.#ended || this.#cancelled) return;
    this.#cancelled = true;
    for (const listener of this.#cancelListeners) listener();
  }
}

/**
 * One direction of a call. Delivers in order, and never from within `write` or `resume`. Delivers nothing while paused,
 * before `open` or after `stop`.
 */
class Pipe {
  onMessage: (bytes: Uint8Array) => void = () => undefined;
  readonly #net: Net;
  readonly #onDrain: () => void;
  readonly #queue: Uint8Array[] = [];
  #carry: ((step: () => void) => void) | undefined;
  #onFinish: (() => void) | undefined;
  #bufferedBytes = 0;
  #wantsDrain = false;
  #paused = false;
  #scheduled = false;
  #stopped = false;

  constructor(net: Net, onDrain: () => void) {
    this.#net = net;
    this.#onDrain = onDrain;
  }

  get bufferedBytes(): number {
    return this.#bufferedBytes;
  }

  /** The final message, if it has been written and is still in transit. */
  get last(): Uint8Array | undefined {
    return this.#onFinish === undefined ? undefined : this.#queue.at(-1);
  }

  open(carry: (step: () => void) => void): void {
    this.#carry = carry;
    this.#schedule();
  }

  write(bytes: Uint8Array): boolean {
    if (this.#stopped || this.#onFinish !== undefined) return false;
    this.#queue.push(bytes.length > this.#net.copiedBytesMax ? bytes : new Uint8Array(bytes));
    this.#bufferedBytes += bytes.length;
    // Empty messages fill the queue too.
    this.#wantsDrain ||= Math.max(this.#bufferedBytes, this.#queue.length) >= this.#net.highWaterMark;
    this.#schedule();
    return !this.#wantsDrain;
  }

  finish(onFinish: () => void): void {
    this.#onFinish ??= onFinish;
    this.#schedule();
  }

  pause(): void {
    this.#paused = true;
  }

  resume(): void {
    this.#paused = false;
    this.#schedule();
  }

  stop(): void {
    this.#stopped = true;
    this.#queue.length = 0;
    this.#bufferedBytes = 0;
  }

  #schedule(): void {
    if (this.#scheduled || this.#carry === undefined) return;
    this.#scheduled = true;
    this.#carry(() => this.#deliver());
  }

  #deliver(): void {
    this.#scheduled = false;
    while (!this.#stopped && !this.#paused && this.#queue.length > 0) {
      const bytes = this.#queue.shift()!;
      this.#bufferedBytes -= bytes.length;
      this.onMessage(bytes);
    }
    if (this.#stopped || this.#paused) return;
    if (this.#wantsDrain) {
      this.#wantsDrain = false;
      this.#onDrain();
    }
    // The drain listener may have written more. Then the end follows that data, in the delivery it scheduled.
    if (this.#queue.length > 0 || this.#onFinish === undefined) return;
    this.#stopped = true;
    this.#onFinish();
  }
}

class LoopbackEnd implements CallEnd {
  readonly code: number;
  readonly message: string;
  readonly notProcessed: boolean;
  readonly #trailers: ReadonlyMap<string, string>;

  constructor(code: number, message: string, trailers: ReadonlyMap<string, string>, notProcessed: boolean) {
    this.code = code;
    this.message = message;
    this.#trailers = trailers;
    this.notProcessed = notProcessed;
  }

  trailer(name: string): string | undefined {
    return this.#trailers.get(name);
  }
}

const noTrailers: ReadonlyMap<string, string> = new Map();
