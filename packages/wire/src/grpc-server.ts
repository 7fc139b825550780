import { constants, Http2ServerRequest, Http2ServerResponse, type IncomingHttpHeaders, type ServerHttp2Stream } from 'node:http2';
import type { Duplex } from 'node:stream';
import { Metadata, Server, ServerCredentials, ServerInterceptingCall } from '@grpc/grpc-js';
import { Admission } from './calls/admission.ts';
import type { Routes, ServerStream } from './calls/call.ts';
import { type CallMemory, countedBytes, type MemoryHolder } from './calls/call-memory.ts';
import { dispatch } from './calls/dispatch.ts';
import type { GrpcServer, GrpcServerOptions } from './calls/grpc.ts';
import { MessageAssembler, prefixLength } from './calls/message-assembler.ts';
import { type Encoded, joined } from './calls/message-parts.ts';
import {
  divertStreams,
  encodingOf,
  handleEveryPath,
  http2StreamOf,
  keepLongTimeouts,
  longTimeoutOf,
  sendUncopied,
  tolerateResets,
  useDecoder,
} from './grpc-js/grpc-js-internals.ts';
import { isGrpcType } from './http2/headers.ts';
import type { Runtime, Timer } from './runtime/runtime.ts';
import { StatusCode } from './status.ts';

export type { GrpcServer, GrpcServerOptions } from './calls/grpc.ts';

/**
 * Creates a gRPC server on grpc-js.
 *
 * Pings of clients are always answered, and nghttp2 ends a flood of them.
 */
export function grpcServer(options: GrpcServerOptions): GrpcServer {
  return new GrpcJsServer(options);
}

/** Longest delay of a timer, which grpc-js takes for never. */
const neverMs = 2 ** 31 - 1;

/** Property of a socket. A session exposes only a proxy of its socket, so a map by socket would not find it. */
const certificateNameKey = Symbol('certificateName');

class GrpcJsServer implements GrpcServer {
  readonly runtime: Runtime;
  readonly maxReceiveBytes: number;
  readonly memory: CallMemory | undefined;
  readonly #routes: Routes;
  readonly #server: Server;
  readonly #accept: (socket: Duplex) => void;
  readonly #sockets = new Set<Duplex>();
  readonly #calls = new Set<GrpcServerStream>();
  readonly #admission: Admission;
  #closingReason: string | undefined;
  #closed: Promise<void> | undefined;

  constructor(options: GrpcServerOptions) {
    this.runtime = options.runtime;
    this.maxReceiveBytes = options.maxReceiveBytes;
    this.memory = options.memory;
    this.#routes = options.routes;
    this.#server = new Server({
      'grpc.max_receive_message_length': options.maxReceiveBytes,
      'grpc.max_send_message_length': -1,
      'grpc.max_concurrent_streams': options.maxConcurrentStreams ?? 4096,
      'grpc.keepalive_time_ms': Math.min(options.pingAfterMs ?? 2 * 60 * 60 * 1000, neverMs),
      'grpc.keepalive_timeout_ms': Math.min(options.pingTimeoutMs ?? 20_000, neverMs),
      'grpc.enable_channelz': 0,
      interceptors: [(method, call) => new RoutedCall(this, method.path, call)],
    });
    handleEveryPath(this.#server);
    keepLongTimeouts(this.#server);
    divertStreams(this.#server, (stream, headers) => divert(options, stream, headers));
    this.#admission = new Admission(options.runtime);
    tolerateResets(this.#server);
    const injector = this.#server.createConnectionInjector(ServerCredentials.createInsecure());
    this.#accept = (socket) => injector.injectConnection(socket);
  }

  accept(socket: Duplex, certificateName?: string): void {
    if (this.#closingReason !== undefined) {
      socket.destroy();
      return;
    }
    Reflect.set(socket, certificateNameKey, certificateName);
    // Node refuses HTTP/2 over TLS unless the handshake agreed on it, but the caller has decided.
    if ('alpnProtocol' in socket) socket.alpnProtocol = 'h2';
    this.#sockets.add(socket);
    socket.once('close', () => this.#sockets.delete(socket));
    this.#accept(socket);
  }

  close(graceMs: number, reason: string): Promise<void> {
    this.#closed ??= this.#shutDown(graceMs, reason);
    return this.#closed;
  }

  destroy(): void {
    this.#closingReason ??= 'server stopped';
    // Without channelz, grpc-js's own forceShutdown misses open sessions.
    for (const socket of this.#sockets) socket.destroy();
    this.#server.forceShutdown();
  }

  opened(stream: GrpcServerStream): void {
    this.#admission.admit(stream.http2, () => this.#serve(stream));
  }

  ended(stream: GrpcServerStream): void {
    this.#calls.delete(stream);
  }

  #serve(stream: GrpcServerStream): void {
    if (stream.isCancelled) return;
    if (this.#closingReason === undefined) {
      this.#calls.add(stream);
      dispatch(this.#routes, stream);
    } else {
      stream.end(StatusCode.UNAVAILABLE, this.#closingReason);
    }
    stream.read();
  }

  #shutDown(graceMs: number, reason: string): Promise<void> {
    this.#closingReason = reason;
    return new Promise((resolve) => {
      const timer = this.runtime.timer(graceMs, () => {
        this.destroy();
        resolve();
      });
      for (const call of [...this.#calls]) if (this.#routes.get(call.path)?.kind === 'stream') call.end(StatusCode.UNAVAILABLE, reason);
      // grpc-js calls back while calls are still running, so only the sockets tell when they have ended.
      this.#server.tryShutdown(() => undefined);
      void Promise.all([...this.#sockets].map((socket) => new Promise((closed) => socket.once('close', closed)))).then(() => {
        timer.cancel();
        resolve();
      });
    });
  }
}

/** Serves a request that is not gRPC, and refuses a call while the server takes none. Returns false for all other streams. */
function divert({ onHttpRequest, takesCalls }: GrpcServerOptions, stream: ServerHttp2Stream, headers: IncomingHttpHeaders): boolean {
  if (headers[':method'] === 'POST' && isGrpcType(headers['content-type'])) {
    if (takesCalls?.() !== false) return false;
    // Node reports its own reset as an error.
    stream.on('error', () => undefined).close(constants.NGHTTP2_REFUSED_STREAM);
    return true;
  }
  if (onHttpRequest === undefined) return false;
  headers.host = headers[':authority'] ?? headers.host;
  const request = new Http2ServerRequest(stream, headers, {}, []);
  const response = new Http2ServerResponse(stream);
  if (headers.expect?.toLowerCase() === '100-continue') response.writeContinue();
  onHttpRequest(request, response, certificateNameOf(stream));
  return true;
}

function certificateNameOf({ session }: ServerHttp2Stream): string | undefined {
  return session === undefined || session.destroyed ? undefined : Reflect.get(session.socket, certificateNameKey);
}

type BaseCall = ConstructorParameters<typeof ServerInterceptingCall>[0];
type Listener = Parameters<BaseCall['start']>[0];

/**
 * Starts our handler in place of grpc-js's own, on the call below it. There messages are read one at a time on demand,
 * and a write's callback reports when HTTP/2 accepted the bytes.
 */
class RoutedCall extends ServerInterceptingCall {
  readonly #server: GrpcJsServer;
  readonly #path: string;
  readonly #call: BaseCall;

  constructor(server: GrpcJsServer, path: string, call: BaseCall) {
    super(call);
    this.#server = server;
    this.#path = path;
    this.#call = call;
  }

  override start(): void {
    this.#call.start(new CallListener(new GrpcServerStream(this.#server, this.#path, this.#call)));
  }
}

/** Receives grpc-js's events of one call. Separate from the stream, whose `onCancel` has another meaning. */
class CallListener implements Listener {
  readonly #stream: GrpcServerStream;

  constructor(stream: GrpcServerStream) {
    this.#stream = stream;
  }

  onReceiveMetadata(metadata: Metadata): void {
    this.#stream.begin(metadata);
  }

  onReceiveMessage(message: Buffer): void {
    this.#stream.receive(message);
  }

  onReceiveHalfClose(): void {
    this.#stream.halfClosed();
  }

  onCancel(): void {
    this.#stream.over();
  }
}

/** Buffered bytes from which on a writer must wait. */
const highWaterMark = 64 * 1024;

/** Size from which on copying a message costs more than a second write. */
const largeBytes = 256 * 1024;

class GrpcServerStream implements ServerStream, MemoryHolder {
  readonly path: string;
  readonly deadline: number;
  readonly http2: ServerHttp2Stream;
  readonly #server: GrpcJsServer;
  readonly #call: BaseCall;
  readonly #assembler: MessageAssembler;
  readonly #deadlineTimer: Timer | undefined;
  readonly #cancelListeners: (() => void)[] = [];
  #metadata: Metadata | undefined;
  #trailers: Metadata | undefined;
  #messageListener: ((bytes: Uint8Array) => void) | undefined;
  #halfCloseListener: (() => void) | undefined;
  #drainListener: (() => void) | undefined;
  #controller: AbortController | undefined;
  #bufferedBytes = 0;
  #wantsDrain = false;
  #cancelled = false;
  #ended = false;
  #paused = false;
  #readOwed = false;
  #reading = false;
  #readAgain = false;
  #hasRequest = false;
  #receivedBytes = 0;
  /** Bytes that the server's `memory` has counted. Created with the first. */
  #counted: { request: number; response: number } | undefined;
  #isFreed = false;

  constructor(server: GrpcJsServer, path: string, call: BaseCall) {
    this.path = path;
    this.#server = server;
    this.#call = call;
    this.http2 = http2StreamOf(call);
    this.#assembler = new MessageAssembler(server.maxReceiveBytes);
    useDecoder(call, { write: (data) => this.#assemble(data) });
    const { runtime } = server;
    const longTimeoutMs = longTimeoutOf(call);
    if (longTimeoutMs === undefined) {
      this.deadline = Number(call.getDeadline()) - runtime.wall() + runtime.monotonic();
    } else {
      this.deadline = runtime.monotonic() + longTimeoutMs;
      this.#deadlineTimer = runtime.timer(longTimeoutMs, () => this.#expire(), { background: true });
    }
  }

  get peer(): string {
    return this.#call.getPeer();
  }

  get certificateName(): string | undefined {
    return certificateNameOf(this.http2);
  }

  get isCancelled(): boolean {
    return this.#cancelled;
  }

  get bufferedBytes(): number {
    return this.#bufferedBytes;
  }

  /** Counts the output of the whole connection: Node does not tell how much of one write is sent. */
  get movedBytes(): number {
    const { session } = this.http2;
    return this.#receivedBytes + (session === undefined || session.destroyed ? 0 : session.socket.bytesWritten);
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
    return this.#metadata?.get(name)[0]?.toString();
  }

  onCancel(listener: () => void): void {
    this.#cancelListeners.push(listener);
  }

  setTrailer(name: string, value: string): void {
    this.#trailers ??= new Metadata();
    this.#trailers.set(name, value);
  }

  onMessage(listener: (bytes: Uint8Array) => void): void {
    this.#messageListener = listener;
  }

  onHalfClose(listener: () => void): void {
    this.#halfCloseListener = listener;
  }

  onDrain(listener: () => void): void {
    this.#drainListener = listener;
  }

  write(response: Encoded): boolean {
    if (this.#ended || this.#cancelled) return false;
    const bytes = joined(response);
    const length = bytes.length + prefixLength;
    this.#bufferedBytes += length;
    this.#count();
    this.#wantsDrain ||= this.#bufferedBytes >= highWaterMark;
    const message = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
    const sent = (): void => this.#written(length);
    if (length >= largeBytes) sendUncopied(this.#call, message, sent);
    else this.#call.sendMessage(message, sent);
    return !this.#wantsDrain;
  }

  end(code: number, message: string): void {
    if (this.#ended || this.#cancelled) return;
    this.#ended = true;
    this.#deadlineTimer?.cancel();
    this.#server.ended(this);
    // Lone surrogates cannot be percent-encoded.
    this.#call.sendStatus({ code, details: message.toWellFormed(), metadata: this.#trailers ?? null });
  }

  pause(): void {
    this.#paused = true;
  }

  resume(): void {
    this.#paused = false;
    if (!this.#readOwed) return;
    this.#readOwed = false;
    this.read();
  }

  begin(metadata: Metadata): void {
    this.#metadata = metadata;
    this.#server.opened(this);
  }

  receive(message: Buffer): void {
    if (this.#ended || this.#cancelled) return;
    this.#hasRequest = true;
    this.#messageListener?.(message);
    if (this.#paused) this.#readOwed = true;
    else this.read();
  }

  halfClosed(): void {
    if (this.#ended || this.#cancelled) return;
    if (this.#assembler.isPartial) this.end(StatusCode.UNKNOWN, 'unexpected EOF');
    else this.#halfCloseListener?.();
  }

  evict(): void {
    const status = this.#server.memory?.statusAt(this.#hasRequest ? 'open' : 'unserved');
    this.#free();
    // A status would wait behind the unread responses.
    if (this.#bufferedBytes > 0 || this.#ended || status === undefined) {
      this.http2.close(constants.NGHTTP2_CANCEL);
      return;
    }
    for (const [name, value] of Object.entries(status.trailers)) this.setTrailer(name, value);
    this.end(status.code, status.message);
    this.#cancelled = true;
    for (const listener of this.#cancelListeners) listener();
  }

  #count(): void {
    const { memory } = this.#server;
    const request = countedBytes(this.#assembler.partialBytes);
    const response = countedBytes(this.#bufferedBytes);
    if (memory === undefined || this.#isFreed || this.http2.destroyed || (this.#counted === undefined && request + response === 0)) return;
    if (this.#counted === undefined) this.http2.once('close', () => this.#free());
    const before = this.#counted;
    this.#counted = { request, response };
    if (response !== before?.response) memory.sending(this, response);
    if (request !== before?.request && !memory.receiving(this, request)) this.evict();
  }

  #free(): void {
    this.#isFreed = true;
    this.#assembler.drop();
    this.#server.memory?.receiving(this, 0);
    this.#server.memory?.sending(this, 0);
  }

  /** Ends the call as grpc-js does for shorter timeouts. */
  #expire(): void {
    this.#call.sendStatus({ code: StatusCode.DEADLINE_EXCEEDED, details: 'Deadline exceeded', metadata: null });
  }

  /** Called by grpc-js after every call. It means that the client is gone only if this side has not ended the call. */
  over(): void {
    if (this.#ended || this.#cancelled) return;
    this.#cancelled = true;
    this.#deadlineTimer?.cancel();
    this.#server.ended(this);
    for (const listener of this.#cancelListeners) listener();
  }

  /**
   * Splits received data into messages. Rejects invalid compression flags: grpc-js would treat them as uncompressed, and
   * accept a damaged request.
   */
  #assemble(data: Buffer): Buffer[] {
    if (this.#isFreed) return [];
    const messages = this.#assembler.write(data);
    this.#receivedBytes += data.length;
    this.#count();
    for (const message of messages) {
      const flag = message[0]!;
      if (flag === 0 || (flag === 1 && encodingOf(this.#call) !== 'identity')) continue;
      this.end(
        StatusCode.INTERNAL,
        flag === 1 ? 'grpc: compressed flag set with identity or empty encoding' : `grpc: received unexpected payload format ${flag}`,
      );
      return [];
    }
    return messages;
  }

  /**
   * Requests the next message. `startRead` delivers waiting messages synchronously, so they are requested in a loop
   * instead of recursively.
   */
  read(): void {
    this.#readAgain = true;
    if (this.#reading) return;
    this.#reading = true;
    while (this.#readAgain) {
      this.#readAgain = false;
      this.#call.startRead();
    }
    this.#reading = false;
  }

  #written(length: number): void {
    this.#bufferedBytes -= length;
    this.#count();
    if (!this.#wantsDrain || this.#bufferedBytes >= highWaterMark || this.#ended || this.#cancelled) return;
    this.#wantsDrain = false;
    this.#drainListener?.();
  }
}
