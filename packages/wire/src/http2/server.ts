import { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { constants, gzipSync } from 'node:zlib';
import type { Route, Routes, ServerStream, UnaryReply } from '../calls/call.ts';
import type { CallMemory } from '../calls/call-memory.ts';
import { dispatch, failureText } from '../calls/dispatch.ts';
import { type GrpcServer, type GrpcServerOptions, healthCheckPath } from '../calls/grpc.ts';
import type { HttpHandler } from '../calls/http-exchange.ts';
import { type Encoded, joined } from '../calls/message-parts.ts';
import { patientTimer } from '../runtime/patient-timer.ts';
import type { Runtime, Timer } from '../runtime/runtime.ts';
import { StatusCode } from '../status.ts';
import { type ConnectionSettings, Http2Connection } from './connection.ts';
import { Deadlines, type Timed } from './deadlines.ts';
import { ConnectionError, ErrorCode, preface, Setting } from './frames.ts';
import { areWellFormed, contentLengthOf, decompress, fieldOf, isGrpcType } from './headers.ts';
import { type Fields, HpackDecoder } from './hpack.ts';
import { HttpStream } from './http-stream.ts';
import { Http2Stream, type StreamFailure } from './stream.ts';

const headerListBytesMax = 64 * 1024;
const streamWindow = 256 * 1024;
const connectionWindow = 4 * 1024 * 1024;
/** Limit for responses that wait for the connection as a whole. Above it, further calls wait: their responses could not leave either. */
const unsentBytesMax = 12 * 1024 * 1024;
/**
 * Paths of health checks and lease renewals, which are served even above `unsentBytesMax`. Their responses are tiny, and a late one
 * makes the client drop its connection or lose its lease.
 */
const urgentPaths: ReadonlySet<string> = new Set([healthCheckPath, '/etcdserverpb.Lease/LeaseKeepAlive']);
/** Limit for all responses of a connection, also those that wait for the window of their stream. Above it, stalled calls are ended. */
const queuedBytesMax = 256 * 1024 * 1024;
/** Time without room in its window after which a call counts as stalled. */
const stallMs = 2_000;
/** Limit for the headers of open calls on one connection. Above it, further calls are refused. */
const openHeaderBytesMax = 16 * 1024 * 1024;
/** Size above which a call's headers are kept in a buffer. As strings they would cause long garbage collections. */
const heapHeaderBytesMax = 4 * 1024;
/** Time for a new connection to send its settings. */
const settingsTimeoutMs = 10_000;
/** Shortest allowed interval between pings without open calls, as in etcd. */
const idlePingsApartMs = 2 * 60 * 60 * 1_000;
const pingStrikesMax = 2;
/** Bytes that Node asks for in one read from a socket. */
const socketReadBytes = 64 * 1024;

/**
 * Creates a gRPC server on Conclave's own HTTP/2. The caller accepts the sockets. A GOAWAY names the last call that was
 * accepted, so that clients repeat exactly the calls after it.
 */
export function http2Server(options: GrpcServerOptions): GrpcServer {
  return new Http2Server(options);
}

class Http2Server implements GrpcServer {
  readonly runtime: Runtime;
  readonly routes: Routes;
  readonly maxReceiveBytes: number;
  readonly streamsMax: number;
  readonly pingAfterMs: number;
  readonly pingTimeoutMs: number;
  readonly pingsApartMs: number;
  readonly onHttpRequest: HttpHandler | undefined;
  readonly takesCalls: () => boolean;
  readonly memory: CallMemory | undefined;
  readonly settings: ConnectionSettings;
  readonly deadlines: Deadlines;
  closingReason: string | undefined;
  readonly #connections = new Set<ServerConnection>();
  #closed: Promise<void> | undefined;
  #onEmpty: (() => void) | undefined;

  constructor(options: GrpcServerOptions) {
    this.runtime = options.runtime;
    this.routes = options.routes;
    this.maxReceiveBytes = options.maxReceiveBytes;
    this.streamsMax = options.maxConcurrentStreams ?? 4096;
    this.pingAfterMs = options.pingAfterMs ?? 2 * 60 * 60 * 1_000;
    this.pingTimeoutMs = options.pingTimeoutMs ?? 20_000;
    this.pingsApartMs = options.pingsApartMs ?? 5_000;
    this.onHttpRequest = options.onHttpRequest;
    this.takesCalls = options.takesCalls ?? (() => true);
    this.memory = options.memory;
    this.deadlines = new Deadlines(options.runtime, true);
    this.settings = {
      announced: [
        [Setting.MAX_CONCURRENT_STREAMS, this.streamsMax],
        [Setting.INITIAL_WINDOW_SIZE, streamWindow],
        [Setting.MAX_HEADER_LIST_SIZE, headerListBytesMax],
      ],
      streamWindow,
      connectionWindow,
      headerBytesMax: headerListBytesMax,
    };
  }

  accept(socket: Duplex, certificateName?: string): void {
    if (this.closingReason === undefined) this.#connections.add(new ServerConnection(this, socket, certificateName));
    else socket.destroy();
  }

  close(graceMs: number, reason: string): Promise<void> {
    this.#closed ??= this.#shutDown(graceMs, reason);
    return this.#closed;
  }

  destroy(): void {
    this.closingReason ??= 'server stopped';
    for (const connection of this.#connections) connection.destroy();
  }

  over(connection: ServerConnection): void {
    this.#connections.delete(connection);
    if (this.#connections.size === 0) this.#onEmpty?.();
  }

  #shutDown(graceMs: number, reason: string): Promise<void> {
    this.closingReason = reason;
    if (this.#connections.size === 0) return Promise.resolve();
    return new Promise((resolve) => {
      const timer = this.runtime.timer(graceMs, () => this.destroy());
      this.#onEmpty = () => {
        timer.cancel();
        resolve();
      };
      for (const connection of [...this.#connections]) connection.retire(reason);
    });
  }
}

/** Request headers, parsed once for all calls that send the same. */
interface Request {
  /** Above `heapHeaderBytesMax`, names and values are joined by line feeds. Calls whose fields contain one are refused. */
  readonly fields: Fields | Buffer;
  /** Total length of the fields. */
  readonly size: number;
  readonly path: string;
  readonly route: Route | undefined;
  readonly encoding: string;
  /** `Infinity` without a timeout, `NaN` for an invalid one. */
  readonly timeoutMs: number;
  /** -1 without one. */
  readonly contentLength: number;
  readonly kind: 'call' | 'trailers' | 'malformed' | 'too-long' | 'not-grpc';
}

const nothing: Fields = [];

function requestOf(routes: Routes, decoded: Fields | undefined): Request {
  const fields = decoded ?? nothing;
  const path = fieldOf(fields, ':path') ?? '';
  const size = fields.reduce((sum, text) => sum + text.length, 0);
  return {
    fields: size > heapHeaderBytesMax ? Buffer.from(fields.join('\n'), 'latin1') : fields,
    size,
    path,
    route: routes.get(path),
    encoding: fieldOf(fields, 'grpc-encoding') ?? 'identity',
    timeoutMs: timeoutOf(fieldOf(fields, 'grpc-timeout')),
    contentLength: contentLengthOf(fields),
    kind: decoded === undefined ? 'too-long' : kindOf(fields),
  };
}

function fieldsOf({ fields }: Request): Fields {
  return Buffer.isBuffer(fields) ? fields.toString('latin1').split('\n') : fields;
}

const pseudoFields = [':method', ':scheme', ':path', ':authority'];

function kindOf(fields: Fields): Request['kind'] {
  if (!areWellFormed(fields) || Number.isNaN(contentLengthOf(fields))) return 'malformed';
  const pseudo = fields.filter((field, at) => at % 2 === 0 && field.startsWith(':'));
  if (pseudo.length === 0) return 'trailers';
  const isRequest = new Set(pseudo).size === pseudo.length && pseudo.every((field) => pseudoFields.includes(field));
  if (!isRequest || !fieldOf(fields, ':method') || !fieldOf(fields, ':scheme') || !fieldOf(fields, ':path')) return 'malformed';
  const isGrpc = fieldOf(fields, ':method') === 'POST' && isGrpcType(fieldOf(fields, 'content-type'));
  return isGrpc ? 'call' : 'not-grpc';
}

const unitMs: Readonly<Record<string, number>> = { H: 3_600_000, M: 60_000, S: 1_000, m: 1, u: 1e-3, n: 1e-6 };

function timeoutOf(text: string | undefined): number {
  if (text === undefined) return Number.POSITIVE_INFINITY;
  const unit = unitMs[text.slice(-1)];
  return unit !== undefined && /^\d{1,8}.$/.test(text) ? Number(text.slice(0, -1)) * unit : Number.NaN;
}

type Served = ServerCall | HttpStream;

function isUrgent(call: Served): boolean {
  return call instanceof ServerCall && urgentPaths.has(call.path);
}

class ServerConnection extends Http2Connection<Request, Served> {
  readonly server: Http2Server;
  readonly certificateName: string | undefined;
  readonly openedAt: number = this.heardAt;
  protected lastTaken = 0;
  readonly #isPlainSocket: boolean;
  #prefaceSeen = 0;
  #openHeaderBytes = 0;
  /** The range of stream ids that the client skipped last. */
  #skippedFrom = 0;
  #skippedTo = 0;
  #arrived: Served[] = [];
  /** Set if `#arrived` may contain a call to one of `urgentPaths`. */
  #hasUrgent = false;
  #isDraining = false;
  #pingStrikes = 0;
  #lastPingAt = Number.NEGATIVE_INFINITY;
  #timer: Timer;
  #stallTimer: Timer | undefined;

  constructor(server: Http2Server, socket: Duplex, certificateName: string | undefined) {
    super(
      socket,
      server.runtime,
      server.settings,
      new HpackDecoder(4096, headerListBytesMax, (fields) => requestOf(server.routes, fields)),
    );
    this.server = server;
    this.certificateName = certificateName;
    this.#isPlainSocket = socket instanceof Socket && !('encrypted' in socket);
    this.#timer = patientTimer(server.runtime, settingsTimeoutMs, () => this.end('no HTTP/2 settings in time'), { background: true });
    this.start(Buffer.alloc(0));
  }

  get peer(): string {
    const { remoteAddress, remotePort } = this.socket as Socket;
    return remoteAddress === undefined ? 'unix' : `${remoteAddress.includes(':') ? `[${remoteAddress}]` : remoteAddress}:${remotePort}`;
  }

  /** Accepts no new calls, and closes the connection after the last response. Ends the streams of `endedPaths`, by default all. */
  retire(reason: string, endedPaths?: readonly string[]): void {
    if (this.isOver) return;
    if (!this.#isDraining) this.sendGoaway(this.lastTaken, ErrorCode.NO_ERROR, reason);
    this.#isDraining = true;
    for (const call of [...this.streams.values()])
      if (call instanceof ServerCall && (endedPaths?.includes(call.path) ?? call.isStream)) call.end(StatusCode.UNAVAILABLE, reason);
  }

  /**
   * Closes the connection at once, without a GOAWAY: after one, grpc-js would treat unanswered calls as answered without
   * a status.
   */
  destroy(): void {
    this.socket.destroy();
    this.end('server stopped');
  }

  protected override skipPreface(chunk: Buffer): number {
    const length = Math.min(chunk.length, preface.length - this.#prefaceSeen);
    if (length === 0) return 0;
    if (chunk.compare(preface, this.#prefaceSeen, this.#prefaceSeen + length, 0, length) !== 0)
      throw new ConnectionError(ErrorCode.PROTOCOL_ERROR, 'this is not HTTP/2');
    this.#prefaceSeen += length;
    return length;
  }

  /**
   * Serves calls at once if the socket has no more input, which saves their responses a turn. Otherwise they wait for the end
   * of the turn, because the rest may cancel them. Only a short read without TLS shows that nothing is left.
   */
  protected override onRead(chunkBytes: number): void {
    if (this.#arrived.length === 0) return;
    const isAllRead = this.#isPlainSocket && chunkBytes < socketReadBytes && this.socket.readableLength === 0;
    if (isAllRead && !this.isHeldBack) this.#serveArrived();
    this.wake();
  }

  protected onTurn(): void {
    if (this.#arrived.length > 0) this.#serveArrived();
    while (this.#hasUrgent && this.hasRoom) this.#serveUrgent();
    if (this.#isDraining && this.streams.size === 0) this.end('drained');
  }

  #serveUrgent(): void {
    const at = this.#arrived.findIndex(isUrgent);
    if (at < 0) this.#hasUrgent = false;
    else this.#arrived.splice(at, 1)[0]!.serve();
    this.isHeldBack = this.#arrived.length > 0;
  }

  /** Checks the limit before each call, because one turn may bring thousands with large responses. */
  #serveArrived(): void {
    const arrived = this.#arrived;
    const bytesMax = this.#servingLimit();
    let next = 0;
    try {
      while (next < arrived.length && this.queuedBytes + this.output.length <= bytesMax) arrived[next++]!.serve();
    } finally {
      // Runs even if a handler threw, so that no call is served twice.
      if (next > 0) this.#arrived = next === arrived.length ? [] : arrived.slice(next);
      // Drops calls that ended while they waited, because no limit counts them.
      if (this.#arrived.length > 2 * this.streams.size) this.#arrived = this.#arrived.filter(({ id }) => this.streams.has(id));
      this.isHeldBack = this.#arrived.length > 0;
      if (this.isHeldBack && next > 0) this.wake();
    }
  }

  /** Returns the amount of unsent data up to which calls are served now. The longest queue never counts: one response may have any size. */
  #servingLimit(): number {
    if (this.queuedBytes + this.output.length <= unsentBytesMax) return unsentBytesMax;
    let stalled = 0;
    let longest = 0;
    let longestMoving = 0;
    for (const { queuedBytes, sendWindow } of this.streams.values()) {
      longest = Math.max(longest, queuedBytes);
      if (sendWindow <= 0) stalled += queuedBytes;
      else longestMoving = Math.max(longestMoving, queuedBytes);
    }
    const bytesMax = queuedBytesMax + longest;
    if (this.queuedBytes > bytesMax) this.#endStalled(bytesMax);
    return Math.min(unsentBytesMax + stalled + longestMoving, bytesMax + this.output.length);
  }

  /** Ends stalled calls, the oldest first, until at most `bytesMax` are queued. UNAVAILABLE makes clients resume their watches and scans. */
  #endStalled(bytesMax: number): void {
    const now = this.runtime.monotonic();
    for (const call of [...this.streams.values()]) {
      if (call.sendWindow > 0 || call.queuedBytes === 0) continue;
      call.stalledAt ??= now;
      if (now - call.stalledAt < stallMs || this.queuedBytes <= bytesMax) continue;
      call.abort(StatusCode.UNAVAILABLE, `the client does not read this call, and over ${queuedBytesMax} bytes wait on its connection`);
    }
    this.#stallTimer?.cancel();
    this.#stallTimer = this.runtime.timer(stallMs / 4, () => this.wake(), { background: true });
  }

  protected isUnused(id: number): boolean {
    return id > this.lastTaken && !this.#isDraining ? true : id % 2 === 0;
  }

  protected onHeaders(id: number, request: Request, endsStream: boolean): void {
    const call = this.streams.get(id);
    if (call !== undefined) {
      this.#onTrailers(call, request, endsStream);
      return;
    }
    if (id % 2 === 0) throw new ConnectionError(ErrorCode.PROTOCOL_ERROR, 'the client opened a stream with an even id');
    // Clients repeat calls after the one named in the GOAWAY on another connection.
    if (this.#isDraining && id > this.lastTaken) return;
    if (id <= this.lastTaken) {
      this.#onLateHeaders(id, request);
      return;
    }
    if (id > this.lastTaken + 2) {
      this.#skippedFrom = this.lastTaken;
      this.#skippedTo = id;
    }
    this.lastTaken = id;
    if (this.streams.size >= this.server.streamsMax || this.#openHeaderBytes > openHeaderBytesMax)
      this.failStream(id, ErrorCode.REFUSED_STREAM);
    else if (request.kind === 'malformed' || request.kind === 'trailers') this.failStream(id, ErrorCode.PROTOCOL_ERROR);
    else if (request.kind === 'call' && !this.server.takesCalls()) this.failStream(id, ErrorCode.REFUSED_STREAM);
    else this.#take(this.#streamFor(id, request), endsStream);
  }

  #streamFor(id: number, request: Request): Served {
    const handle = this.server.onHttpRequest;
    if (request.kind !== 'not-grpc' || handle === undefined) return new ServerCall(this, id, request);
    const { size: headerBytes, contentLength } = request;
    const { certificateName } = this;
    return new HttpStream(this, {
      id,
      fields: fieldsOf(request),
      headerBytes,
      contentLength,
      socket: this.socket as Socket,
      certificateName,
      handle,
      memory: this.server.memory,
    });
  }

  #onLateHeaders(id: number, { kind }: Request): void {
    // The trailers may have been in transit when the call ended.
    if (kind === 'trailers') this.onStray(id);
    else if (id > this.#skippedFrom && id < this.#skippedTo)
      throw new ConnectionError(ErrorCode.PROTOCOL_ERROR, 'the client opened a stream with a lower id than an earlier one');
    else throw new ConnectionError(ErrorCode.STREAM_CLOSED, 'HEADERS on a closed stream');
  }

  #take(call: Served, endsStream: boolean): void {
    this.remember(call.id, call);
    this.#openHeaderBytes += call.headerBytes;
    this.#arrived.push(call);
    this.#hasUrgent ||= isUrgent(call);
    if (endsStream) call.receiveEnd();
  }

  #onTrailers(call: Served, { kind }: Request, endsStream: boolean): void {
    if (call.isEndedByPeer) {
      this.failStream(call.id, ErrorCode.STREAM_CLOSED);
    } else if (endsStream && kind === 'trailers') {
      call.receiveEnd();
    } else {
      this.failStream(call.id, ErrorCode.PROTOCOL_ERROR);
    }
  }

  protected onStray(id: number): void {
    if (id <= this.lastTaken && id !== this.lastReset) this.failStream(id, ErrorCode.STREAM_CLOSED);
  }

  protected onSettings(): void {
    this.#timer.cancel();
    this.#watchIdleTime();
  }

  /** Limits pings as grpc-go does. Each frame of a response allows a ping, because Go clients ping to measure bandwidth. */
  protected onPing(): void {
    const now = this.runtime.monotonic();
    const apartMs = now - this.#lastPingAt;
    this.#lastPingAt = now;
    if (this.hasSent || this.server.pingsApartMs === 0) {
      this.hasSent = false;
      this.#pingStrikes = 0;
      return;
    }
    if (apartMs >= (this.streams.size === 0 ? idlePingsApartMs : this.server.pingsApartMs)) return;
    if (++this.#pingStrikes > pingStrikesMax) this.fail(new ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, 'too_many_pings'));
  }

  protected onGoaway(): void {
    // After a GOAWAY the client opens no more streams, and closes the connection after the last one.
  }

  protected onForgotten(call: Served): void {
    this.#openHeaderBytes -= call.headerBytes;
    if (this.isHeldBack || (this.#isDraining && this.streams.size === 0)) this.wake();
  }

  protected onEnd(_reason: string, calls: readonly Served[]): void {
    this.#timer.cancel();
    this.#stallTimer?.cancel();
    this.server.over(this);
    for (const call of calls) call.onReset();
  }

  /** Detects a client that is gone without closing the connection. */
  #watchIdleTime(): void {
    const { pingAfterMs, pingTimeoutMs } = this.server;
    if (pingAfterMs === Number.POSITIVE_INFINITY) return;
    const leftMs = pingAfterMs - (this.runtime.monotonic() - this.heardAt);
    this.#timer = this.runtime.timer(
      Math.max(leftMs, 1),
      () => {
        if (this.runtime.monotonic() - this.heardAt < pingAfterMs) {
          this.#watchIdleTime();
          return;
        }
        this.#timer = patientTimer(this.runtime, pingTimeoutMs, () => this.end('no answer to a ping'), { background: true });
        this.sendPing(() => {
          this.#timer.cancel();
          this.#watchIdleTime();
        });
      },
      { background: true },
    );
  }
}

const responseFields: Fields = [':status', '200', 'content-type', 'application/grpc'];
const gzipFields: Fields = [...responseFields, 'grpc-encoding', 'gzip'];
/** Limit for compressing a response. Compressing longer ones would block the event loop for too long. */
const gzipBytesMax = 256 * 1024;
const successFields: Fields = ['grpc-status', '0'];
/** Trailers by status code: after messages, and in a response without any. */
const statusFields: Fields[] = [];
const failureFields: Fields[] = [];

class ServerCall extends Http2Stream implements ServerStream, UnaryReply, Timed {
  readonly deadline: number;
  readonly #connection: ServerConnection;
  readonly #request: Request;
  #trailers: string[] | undefined;
  #cancelListeners: (() => void)[] | undefined;
  #messageListener: ((bytes: Uint8Array) => void) | undefined;
  #halfCloseListener: (() => void) | undefined;
  #drainListener: (() => void) | undefined;
  #controller: AbortController | undefined;
  #isCancelled = false;
  #isEnded = false;
  #hasHeaders = false;
  #hasRequest = false;
  #code = 0;
  #message = '';

  constructor(connection: ServerConnection, id: number, request: Request) {
    // Messages wait until the call is served.
    super(connection.server.maxReceiveBytes, true);
    this.#connection = connection;
    this.#request = request;
    this.open(connection, id);
    this.countIn(connection.server.memory);
    this.expectLength(request.contentLength);
    this.deadline =
      request.timeoutMs === Number.POSITIVE_INFINITY ? Number.POSITIVE_INFINITY : connection.server.runtime.monotonic() + request.timeoutMs;
  }

  get headerBytes(): number {
    return this.#request.size;
  }

  get path(): string {
    return this.#request.path;
  }

  get sendsParts(): boolean {
    return true;
  }

  get peer(): string {
    return this.#connection.peer;
  }

  get connection(): ServerConnection {
    return this.#connection;
  }

  get certificateName(): string | undefined {
    return this.#connection.certificateName;
  }

  get isCancelled(): boolean {
    return this.#isCancelled;
  }

  get bufferedBytes(): number {
    return this.queuedBytes;
  }

  /** True if the client compresses with gzip. Then responses are compressed too, as in etcd. */
  get #isCompressed(): boolean {
    return this.#request.encoding === 'gzip';
  }

  get isStream(): boolean {
    return this.#request.route?.kind === 'stream';
  }

  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      const controller = new AbortController();
      this.#controller = controller;
      if (this.#isCancelled) controller.abort();
      else this.onCancel(() => controller.abort());
    }
    return this.#controller.signal;
  }

  metadata(name: string): string | undefined {
    return fieldOf(fieldsOf(this.#request), name);
  }

  onCancel(listener: () => void): void {
    this.#cancelListeners ??= [];
    this.#cancelListeners.push(listener);
  }

  setTrailer(name: string, value: string): void {
    this.#trailers ??= [];
    this.#trailers.push(name, value);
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

  /** Passes the call to its handler. */
  serve(): void {
    if (this.#isCancelled || this.#isEnded) return;
    const { server } = this.#connection;
    const { kind, route, timeoutMs } = this.#request;
    if (kind === 'not-grpc') this.#refuse();
    else if (kind === 'too-long') this.end(StatusCode.RESOURCE_EXHAUSTED, `headers of more than ${headerListBytesMax} bytes`);
    else if (Number.isNaN(timeoutMs))
      this.end(StatusCode.INTERNAL, `malformed grpc-timeout: ${JSON.stringify(this.metadata('grpc-timeout'))}`);
    else if (server.closingReason !== undefined) this.end(StatusCode.UNAVAILABLE, server.closingReason);
    // The deadline passed while the event loop was blocked, so the client no longer waits.
    else if (timeoutMs < Number.POSITIVE_INFINITY && this.deadline <= server.runtime.monotonic()) this.onDeadline();
    else {
      server.deadlines.add(this);
      if (route?.kind !== 'unary') dispatch(server.routes, this);
      this.release();
    }
  }

  // ---- the reply of a unary call ----

  send(response: Encoded): void {
    this.write(response);
    this.end(0, '');
  }

  fail(code: number, message: string): void {
    this.end(code, message);
  }

  // ---- output ----

  write(message: Encoded): boolean {
    if (this.#isEnded || this.#isCancelled) return false;
    if (!this.#hasHeaders) {
      this.#hasHeaders = true;
      this.#connection.writeHeaders(this.id, this.#connection.encoder.encode(this.#isCompressed ? gzipFields : responseFields), false);
    }
    if (message.length > gzipBytesMax && 'parts' in message) return this.sendParts(message);
    const bytes = joined(message);
    if (!this.#isCompressed || bytes.length > gzipBytesMax) return this.sendMessage(bytes);
    return this.sendMessage(gzipSync(bytes, { level: constants.Z_BEST_SPEED }), false, 1);
  }

  end(code: number, message: string): void {
    if (this.#isEnded || this.#isCancelled) return;
    this.#isEnded = true;
    this.#code = code;
    this.#message = message;
    this.#connection.server.deadlines.remove(this);
    this.sendEnd();
    this.#connection.wake();
  }

  protected writeEnd(): void {
    const { encoder } = this.#connection;
    const code = this.#code;
    const fields = this.#hasHeaders ? trailerFields(code) : trailersOnlyFields(code);
    const block = encoder.encode(fields);
    const hasMore = this.#message !== '' || this.#trailers !== undefined;
    this.#connection.writeHeaders(this.id, block, true, hasMore ? this.#moreTrailers() : undefined);
    this.#close();
  }

  #moreTrailers(): Buffer {
    const message = this.#message === '' ? [] : ['grpc-message', percentEncoded(this.#message)];
    return this.#connection.encoder.literals([...message, ...(this.#trailers ?? [])]);
  }

  /** Responds to a request that is not gRPC. */
  #refuse(): void {
    this.#isEnded = true;
    const status = this.metadata(':method') === 'POST' ? '415' : '405';
    this.#connection.writeHeaders(this.id, this.#connection.encoder.encode([':status', status]), true);
    this.#close();
  }

  #close(): void {
    this.dropInbox();
    // Tells the client to stop sending a request that is no longer read.
    if (!this.isEndedByPeer) this.#connection.resetStream(this.id, ErrorCode.NO_ERROR);
    this.#connection.forget(this);
  }

  // ---- input ----

  protected onMessageBytes(flag: number, bytes: Buffer): void {
    if (this.#isEnded || this.#isCancelled) return;
    const message = flag === 0 ? bytes : decompress(flag, bytes, this.#request.encoding, this.#connection.server.maxReceiveBytes);
    if (!Buffer.isBuffer(message)) {
      this.end(message.code, message.message);
      return;
    }
    const { route } = this.#request;
    if (route?.kind !== 'unary') {
      this.#messageListener?.(message);
      return;
    }
    // A unary call has one request. Further messages are ignored.
    if (this.#hasRequest) return;
    this.#hasRequest = true;
    try {
      route.handle(message, this, this);
    } catch (error) {
      this.end(StatusCode.UNKNOWN, failureText(error));
    }
  }

  protected onPeerEnd(isCut: boolean): void {
    if (this.#isEnded || this.#isCancelled) return;
    if (isCut) this.end(StatusCode.UNKNOWN, 'unexpected EOF');
    else if (this.#request.route?.kind !== 'unary') this.#halfCloseListener?.();
    else if (!this.#hasRequest) this.end(StatusCode.UNKNOWN, 'EOF');
  }

  protected onFailure({ code, message }: StreamFailure): void {
    this.end(code, message);
  }

  protected onRoom(): void {
    if (!this.#isEnded && !this.#isCancelled) this.#drainListener?.();
  }

  onDeadline(): void {
    if (!this.#isEnded && !this.#isCancelled) this.abort(StatusCode.DEADLINE_EXCEEDED, 'context deadline exceeded');
  }

  override evict(): void {
    const isAnswered = !this.isStream && this.#isEnded && this.#code === StatusCode.OK;
    const status = this.#connection.server.memory?.statusAt(
      isAnswered ? 'answered' : this.isStream || this.#hasRequest ? 'open' : 'unserved',
    );
    if (status === undefined || this.#isCancelled) return;
    for (const [name, value] of Object.entries(status.trailers)) this.setTrailer(name, value);
    this.abort(status.code, status.message);
  }

  /** Ends the call at once, without its queued responses. Replaces a status that waits behind them. */
  abort(code: number, message: string): void {
    const isHandled = this.#isEnded;
    this.#isEnded = false;
    this.dropQueue();
    this.end(code, message);
    if (!isHandled) this.#cancel();
  }

  onReset(): void {
    this.dropQueue();
    this.dropInbox();
    if (this.#isEnded || this.#isCancelled) return;
    this.#connection.server.deadlines.remove(this);
    this.#cancel();
  }

  #cancel(): void {
    this.#isCancelled = true;
    for (const listener of this.#cancelListeners ?? []) listener();
  }
}

function trailerFields(code: number): Fields {
  if (code === 0) return successFields;
  statusFields[code] ??= ['grpc-status', String(code)];
  return statusFields[code];
}

function trailersOnlyFields(code: number): Fields {
  failureFields[code] ??= [...responseFields, 'grpc-status', String(code)];
  return failureFields[code];
}

/**
 * Encodes a status message as gRPC requires: escapes percent signs and everything but printable ASCII. Also escapes
 * spaces at both ends, because nghttp2 drops fields that have them.
 */
function percentEncoded(text: string): string {
  if (/^(?! )[ -$&-~]*(?<! )$/.test(text)) return text;
  const bytes = Buffer.from(text);
  const isPlain = (byte: number, at: number): boolean =>
    byte > 32 ? byte < 127 && byte !== 37 : byte === 32 && at > 0 && at < bytes.length - 1;
  return Array.from(bytes, (byte, at) => (isPlain(byte, at) ? String.fromCharCode(byte) : escaped(byte))).join('');
}

function escaped(byte: number): string {
  return `%${byte.toString(16).toUpperCase().padStart(2, '0')}`;
}
