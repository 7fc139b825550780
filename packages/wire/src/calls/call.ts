/**
 * The contract between the SDK and the server's handlers on one side, and whatever carries their calls on the other. A
 * client transport implements {@link Transport}, and a server transport hosts {@link Routes}: over gRPC or within the
 * process. Only bytes cross it, never objects. This module knows no service.
 */

import type { Encoded } from './message-parts.ts';

/** Request metadata as sent: lower-case ASCII names, ASCII values. */
export type Metadata = Readonly<Record<string, string>>;

/** The end of a call. Created once per call. */
export interface CallEnd {
  /** The gRPC status code. 0 is success. */
  readonly code: number;
  /** The status message exactly as sent. Empty on success. */
  readonly message: string;
  /** Returns a trailer by its lower-case name. */
  trailer(name: string): string | undefined;
  /**
   * True only when the transport can prove that no handler saw this call: there was never a connection, the stream was
   * refused, or the peer's GOAWAY excluded it. A mutation may then be sent again. False when in doubt.
   */
  readonly notProcessed: boolean;
}

// ---- client ----

export interface CallOptions {
  readonly metadata?: Metadata;
  /** Time on `runtime.monotonic()` after which the call ends with DEADLINE_EXCEEDED (4). Default: none. */
  readonly deadline?: number;
}

export interface Call {
  /** Ends the call with CANCELLED (1) unless it has ended. Idempotent. `done` or `onEnd` is still called, once. */
  cancel(): void;
}

/**
 * Receives the messages and events of a stream on the client side. No method is called after `onEnd`, or before
 * `Connection.stream` has returned.
 */
export interface StreamReceiver {
  /** Called with each whole message. The receiver may keep the bytes. */
  onMessage(bytes: Uint8Array): void;
  /** Called when there is room again after `write` returned false. */
  onDrain?(): void;
  /** Called when the server accepts the stream, that is when its response headers arrive. */
  onOpen?(): void;
  /** Called exactly once, last. */
  onEnd(end: CallEnd): void;
}

export interface ClientStream extends Call {
  /**
   * Sends one message. Never drops one silently.
   * @returns false if the transport's buffer is full. Wait for `onDrain` before the next write.
   */
  write(bytes: Uint8Array): boolean;
  /** Ends this side of the stream. The server may still send. */
  halfClose(): void;
  /** Stops reading, so that flow control slows the server down. A few messages that were already received may still arrive. */
  pause(): void;
  resume(): void;
}

export type ConnectionState = 'idle' | 'connecting' | 'ready' | 'failed' | 'closed';

/**
 * A connection to one address. It never chooses, balances or retries: the SDK's engine does that. When the connection
 * breaks, the state becomes `failed` and its calls end with UNAVAILABLE (14). It connects again only on `connect` or on a
 * new call.
 */
export interface Connection {
  readonly address: string;
  readonly state: ConnectionState;
  /** Reason of the last change to `failed`, for people. Undefined if the transport does not know it. */
  readonly failure?: string | undefined;
  /**
   * Time until the server accepted the socket of the latest attempt, before any handshake, in milliseconds. Undefined until then, and
   * on a transport without sockets.
   */
  readonly acceptedAfterMs?: number | undefined;
  /**
   * Calls the listener on every change of `state`.
   * @returns a function that removes the listener.
   */
  onState(listener: (state: ConnectionState) => void): () => void;
  /** Starts to connect if the state is `idle` or `failed`. */
  connect(): void;
  /**
   * Sends one request and receives one response. `done` is called exactly once, and never before `unary` has returned. It
   * gets a `response` if and only if `end.code` is 0.
   */
  unary(path: string, request: Uint8Array, options: CallOptions, done: (end: CallEnd, response: Uint8Array | undefined) => void): Call;
  /** Opens a stream, whether the client, the server or both send several messages. */
  stream(path: string, options: CallOptions, receiver: StreamReceiver): ClientStream;
  /**
   * Checks that the server responds. Calls `done(true)` if it answers within `timeoutMs`. Time during which this
   * process's event loop was blocked does not count.
   */
  ping(timeoutMs: number, done: (alive: boolean) => void): void;
  /** Ends every call with UNAVAILABLE (14) and changes the state to `closed`. Idempotent. */
  close(): void;
}

/** Creates connections. `address` is `host:port`, `[v6]:port`, `unix:path`, or whatever another transport documents. */
export type Transport = (address: string) => Connection;

// ---- server ----

/** The call as its handler sees it. Properties that are expensive are computed on first use. */
export interface CallContext {
  readonly path: string;
  /** Address of the client, for logs. Within the process `loopback`, or the metadata `:peer` of a relayed call. */
  readonly peer: string;
  /** The connection that carries the call. Absent on grpc-js. */
  readonly connection?:
    | {
        /** Time on `runtime.monotonic()`. */
        readonly openedAt: number;
        /** Tells the client to use a new connection. Open calls go on, except those of `endedPaths`, which end with UNAVAILABLE (14). */
        retire(reason: string, endedPaths: readonly string[]): void;
      }
    | undefined;
  /** Common name of the client's verified certificate, if the server lets clients log in by it. Never empty. */
  readonly certificateName?: string | undefined;
  /** True if the large parts of a response are sent without a copy. Otherwise all parts are joined first, without a pause. */
  readonly sendsParts?: boolean;
  /** Returns a request header by its lower-case name. */
  metadata(name: string): string | undefined;
  /** Time on `runtime.monotonic()` at which the client stops waiting. `Infinity` if it has no deadline. */
  readonly deadline: number;
  /** True once the client is gone: it cancelled the call, its deadline passed or its connection broke. */
  readonly isCancelled: boolean;
  /** Calls the listener once when `isCancelled` becomes true. Never calls it after the call has ended in another way. */
  onCancel(listener: () => void): void;
  /** An AbortSignal for the same event. Created on first use, because it costs more than a call. */
  readonly signal: AbortSignal;
  /** Adds a trailer. Ignored once the call has ended. */
  setTrailer(name: string, value: string): void;
}

/** Ends a unary call. Only the first use counts. */
export interface UnaryReply {
  send(response: Encoded): void;
  fail(code: number, message: string): void;
}

export type UnaryRoute = (request: Uint8Array, call: CallContext, reply: UnaryReply) => void;

/** The server side of a stream. */
export interface ServerStream extends CallContext {
  /** Sets the listener for messages, which arrive whole and in order. Must be called synchronously when the stream is opened. */
  onMessage(listener: (bytes: Uint8Array) => void): void;
  /** Sets the listener for the end of the client's messages. */
  onHalfClose(listener: () => void): void;
  /**
   * Sends one message. Ignored once the stream has ended or was cancelled.
   * @returns false if the buffer is full. Wait for `onDrain` before the next write.
   */
  write(message: Encoded): boolean;
  onDrain(listener: () => void): void;
  /** Bytes accepted by `write` that the client has not received yet, as far as the transport knows. */
  readonly bufferedBytes: number;
  /** Ends the stream after everything written so far. Code 0 is success. Idempotent. */
  end(code: number, message: string): void;
  /** Stops reading, so that flow control slows the client down. */
  pause(): void;
  resume(): void;
}

export type StreamRoute = (stream: ServerStream) => void;

export type Route = { readonly kind: 'unary'; readonly handle: UnaryRoute } | { readonly kind: 'stream'; readonly handle: StreamRoute };

/** Handlers by gRPC path (`/package.Service/Method`). A call to any other path ends with UNIMPLEMENTED (12). */
export type Routes = ReadonlyMap<string, Route>;
