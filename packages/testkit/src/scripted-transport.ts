import { Cluster, StatusCode } from '@conclave/protocol';
import type {
  Call,
  CallEnd,
  CallOptions,
  ClientStream,
  Connection,
  ConnectionState,
  Runtime,
  StreamReceiver,
  Timer,
  Transport,
} from '@conclave/wire';

/** Details of a failed call. */
export interface ScriptedFailure {
  readonly message?: string;
  readonly trailers?: Readonly<Record<string, string>>;
  readonly notProcessed?: boolean;
}

const { memberList } = Cluster.methods;

/**
 * A transport controlled by the test, which decides which addresses can be reached and how each call ends. Follows the
 * call contract: callbacks never run within the call that causes them.
 */
export class ScriptedTransport {
  /** All connections in order. */
  readonly connections: ScriptedConnection[] = [];
  /** All unary calls in order. */
  readonly calls: ScriptedCall[] = [];
  /** All streams in order. */
  readonly streams: ScriptedStream[] = [];
  readonly runtime: Runtime;
  /** Handles a unary call. Default: leaves it to the test. */
  onCall: (call: ScriptedCall) => void = () => {};
  /** Handles a new stream. Default: leaves it to the test. */
  onStream: (stream: ScriptedStream) => void = () => {};
  /** Paths that no server implements: streams for them end with UNIMPLEMENTED and are not in {@link streams}. Default: none. */
  readonly unimplemented: Set<string> = new Set();
  /** Decides whether a connection attempt succeeds. With `silent` it neither succeeds nor fails. Default: succeeds. */
  reach: (address: string) => boolean | 'silent' = () => true;
  /** Decides whether a ping is answered. Default: yes. */
  answersPing: (address: string) => boolean = () => true;
  /**
   * Returns the cluster id of a member. Clients with several endpoints request it from each of them, which is not
   * recorded in `calls`. Default: the same for all.
   */
  clusterOf: (address: string, token: string | undefined) => bigint = () => 1n;
  /** All pings with their times. */
  readonly pings: { readonly address: string; readonly at: number }[] = [];

  constructor(runtime: Runtime) {
    this.runtime = runtime;
  }

  readonly transport: Transport = (address) => {
    const connection = new ScriptedConnection(this, address);
    this.connections.push(connection);
    return connection;
  };

  /** Returns the open connections to an address. */
  to(address: string): ScriptedConnection[] {
    return this.connections.filter((connection) => connection.address === address && connection.state !== 'closed');
  }

  /** Breaks every connection. */
  cut(): void {
    for (const connection of this.connections) connection.break();
  }

  get hasSeveralAddresses(): boolean {
    return this.connections.some(({ address }) => address !== this.connections[0]?.address);
  }

  /** The last opened stream. */
  get stream(): ScriptedStream {
    const stream = this.streams.at(-1);
    if (stream === undefined) throw new Error('no stream was opened');
    return stream;
  }

  /** The last unary call. */
  get call(): ScriptedCall {
    const call = this.calls.at(-1);
    if (call === undefined) throw new Error('no call was made');
    return call;
  }
}

export class ScriptedConnection implements Connection {
  readonly address: string;
  readonly #script: ScriptedTransport;
  readonly #listeners = new Set<(state: ConnectionState) => void>();
  readonly #open = new Set<{ end(code: number, failure?: ScriptedFailure): void }>();
  #state: ConnectionState = 'idle';
  failure: string | undefined;

  constructor(script: ScriptedTransport, address: string) {
    this.#script = script;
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
    this.#set('connecting');
    const isReached = this.#script.reach(this.address);
    if (isReached === 'silent') return;
    this.#script.runtime.endOfTurn(() => {
      if (this.#state === 'connecting') this.#set(isReached ? 'ready' : 'failed');
    });
  }

  /** Breaks the connection and all its calls. */
  break(reason?: string): void {
    if (this.#state === 'closed' || this.#state === 'failed') return;
    this.failure = reason;
    this.#set('failed');
    this.#endAll('connection lost');
  }

  unary(path: string, request: Uint8Array, options: CallOptions, done: (end: CallEnd, response: Uint8Array | undefined) => void): Call {
    const call = new ScriptedCall(this.#script, this.address, path, request, options, done);
    this.#track(call);
    if (path === memberList.path && request.length === 0 && this.#script.hasSeveralAddresses) {
      call.reply(memberList.output.encode({ header: { clusterId: this.#script.clusterOf(this.address, options.metadata?.['token']) } }));
      return call;
    }
    this.#script.calls.push(call);
    this.#script.runtime.endOfTurn(() => this.#script.onCall(call));
    return call;
  }

  stream(path: string, options: CallOptions, receiver: StreamReceiver): ClientStream {
    const stream = new ScriptedStream(this.#script, this.address, path, options, receiver);
    this.#track(stream);
    if (this.#script.unimplemented.has(path)) {
      stream.end(StatusCode.UNIMPLEMENTED, { message: `unknown method ${path}` });
      return stream;
    }
    this.#script.streams.push(stream);
    this.#script.runtime.endOfTurn(() => this.#script.onStream(stream));
    return stream;
  }

  ping(timeoutMs: number, done: (alive: boolean) => void): void {
    this.#script.pings.push({ address: this.address, at: this.#script.runtime.monotonic() });
    const answers = this.#script.answersPing(this.address);
    this.#script.runtime.timer(answers ? 1 : timeoutMs, () => done(answers));
  }

  close(): void {
    if (this.#state === 'closed') return;
    this.#set('closed');
    this.#endAll('connection closed');
  }

  #track(call: ScriptedCall | ScriptedStream): void {
    this.#open.add(call);
    call.onSettled = () => this.#open.delete(call);
  }

  #endAll(message: string): void {
    for (const call of [...this.#open]) call.end(StatusCode.UNAVAILABLE, { message });
  }

  #set(state: ConnectionState): void {
    this.#state = state;
    for (const listener of [...this.#listeners]) listener(state);
  }
}

abstract class ScriptedExchange {
  readonly address: string;
  readonly path: string;
  readonly options: CallOptions;
  /** Start time. */
  readonly at: number;
  onSettled: () => void = () => {};
  isEnded = false;
  isCancelled = false;
  readonly #runtime: Runtime;
  readonly #deadline: Timer | undefined;

  constructor(script: ScriptedTransport, address: string, path: string, options: CallOptions) {
    this.address = address;
    this.path = path;
    this.options = options;
    this.#runtime = script.runtime;
    this.at = script.runtime.monotonic();
    if (options.deadline === undefined) return;
    this.#deadline = script.runtime.timer(options.deadline - this.at, () =>
      this.end(StatusCode.DEADLINE_EXCEEDED, { message: 'deadline exceeded' }),
    );
  }

  cancel(): void {
    this.isCancelled = true;
    this.end(StatusCode.CANCELLED, { message: 'cancelled' });
  }

  end(code: number, failure: ScriptedFailure = {}): void {
    if (this.isEnded) return;
    this.settle();
    const end = endOf(code, failure);
    this.#runtime.endOfTurn(() => this.reportEnd(end));
  }

  protected settle(): void {
    this.isEnded = true;
    this.#deadline?.cancel();
    this.onSettled();
  }

  protected abstract reportEnd(end: CallEnd): void;

  protected later(step: () => void): void {
    this.#runtime.endOfTurn(step);
  }
}

export class ScriptedCall extends ScriptedExchange implements Call {
  readonly request: Uint8Array;
  readonly #done: (end: CallEnd, response: Uint8Array | undefined) => void;

  constructor(
    script: ScriptedTransport,
    address: string,
    path: string,
    request: Uint8Array,
    options: CallOptions,
    done: (end: CallEnd, response: Uint8Array | undefined) => void,
  ) {
    super(script, address, path, options);
    this.request = request;
    this.#done = done;
  }

  reply(response: Uint8Array): void {
    if (this.isEnded) return;
    this.settle();
    this.later(() => this.#done(endOf(0, {}), response));
  }

  protected reportEnd(end: CallEnd): void {
    this.#done(end, undefined);
  }
}

export class ScriptedStream extends ScriptedExchange implements ClientStream {
  /** Messages written by the client, in order. */
  readonly written: Uint8Array[] = [];
  isPaused = false;
  isHalfClosed = false;
  /** Called with each message that the client writes. */
  onWrite: (bytes: Uint8Array) => void = () => {};
  readonly #receiver: StreamReceiver;
  #held: Uint8Array[] = [];
  #hasReportedEnd = false;

  constructor(script: ScriptedTransport, address: string, path: string, options: CallOptions, receiver: StreamReceiver) {
    super(script, address, path, options);
    this.#receiver = receiver;
  }

  /** Sends a message to the client. Held back while the client pauses. */
  send(bytes: Uint8Array): void {
    if (this.isEnded) throw new Error('the stream has ended');
    if (this.isPaused) this.#held.push(bytes);
    else this.later(() => this.#deliver(bytes));
  }

  write(bytes: Uint8Array): boolean {
    if (this.isEnded) return true;
    this.written.push(bytes);
    this.later(() => this.onWrite(bytes));
    return true;
  }

  halfClose(): void {
    this.isHalfClosed = true;
  }

  pause(): void {
    this.isPaused = true;
  }

  resume(): void {
    this.isPaused = false;
    const held = this.#held;
    this.#held = [];
    for (const bytes of held) this.later(() => this.#deliver(bytes));
  }

  protected reportEnd(end: CallEnd): void {
    this.#hasReportedEnd = true;
    this.#receiver.onEnd(end);
  }

  #deliver(bytes: Uint8Array): void {
    // Messages sent before the end arrive before it.
    if (!this.#hasReportedEnd) this.#receiver.onMessage(bytes);
  }
}

function endOf(code: number, failure: ScriptedFailure): CallEnd {
  return {
    code,
    message: failure.message ?? '',
    trailer: (name) => failure.trailers?.[name],
    notProcessed: failure.notProcessed ?? false,
  };
}
