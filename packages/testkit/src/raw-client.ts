import type { Init, MethodDescriptor } from '@conclave/protocol';
import {
  type CallEnd,
  type CallOptions,
  type ClientStream,
  type Connection,
  type Metadata,
  type Runtime,
  systemRuntime,
} from '@conclave/wire';

/** Result of a unary call. Errors are returned too, not thrown. */
export interface Answer<O> {
  readonly code: number;
  readonly message: string;
  /** Set if and only if `code` is 0. */
  readonly response: O | undefined;
  readonly end: CallEnd;
}

export interface RawCallOptions {
  readonly metadata?: Metadata;
  /** Timeout in milliseconds, after which the call ends with DEADLINE_EXCEEDED. Default: 60,000. */
  readonly timeoutMs?: number;
}

/** Sends single messages over a connection and returns exactly what was received. Can also send invalid messages. */
export class RawClient {
  readonly connection: Connection;
  readonly #runtime: Runtime;

  constructor(connection: Connection, runtime: Runtime = systemRuntime()) {
    this.connection = connection;
    this.#runtime = runtime;
  }

  async unary<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>, options?: RawCallOptions): Promise<Answer<O>> {
    const { end, response } = await this.unaryBytes(method.path, method.input.encode(request), options);
    return { code: end.code, message: end.message, response: response && method.output.decode(response), end };
  }

  unaryBytes(path: string, request: Uint8Array, options?: RawCallOptions): Promise<{ end: CallEnd; response: Uint8Array | undefined }> {
    return new Promise((resolve) => {
      this.connection.unary(path, request, this.#callOptions(options), (end, response) => resolve({ end, response }));
    });
  }

  stream<I, O>(method: MethodDescriptor<I, O>, options?: RawCallOptions): RawStream<I, O> {
    return new RawStream(this.connection, method, this.#callOptions(options));
  }

  #callOptions({ metadata, timeoutMs = 60_000 }: RawCallOptions = {}): CallOptions {
    return { deadline: this.#runtime.monotonic() + timeoutMs, ...(metadata && { metadata }) };
  }
}

/** A stream that is read one message at a time. */
export class RawStream<I, O> implements Disposable {
  readonly ended: Promise<CallEnd>;
  readonly #method: MethodDescriptor<I, O>;
  readonly #stream: ClientStream;
  readonly #received: (O | Error)[] = [];
  #waiting: (() => void) | undefined;
  #end: CallEnd | undefined;

  constructor(connection: Connection, method: MethodDescriptor<I, O>, options: CallOptions) {
    this.#method = method;
    const { promise: ended, resolve: onEnd } = Promise.withResolvers<CallEnd>();
    this.ended = ended;
    this.#stream = connection.stream(method.path, options, {
      onMessage: (bytes) => {
        try {
          this.#received.push(method.output.decode(bytes));
        } catch (error) {
          this.#received.push(error as Error);
        }
        this.#wake();
      },
      onEnd: (end) => {
        this.#end = end;
        onEnd(end);
        this.#wake();
      },
    });
  }

  send(message: Init<I>): void {
    this.sendBytes(this.#method.input.encode(message));
  }

  sendBytes(bytes: Uint8Array): void {
    this.#stream.write(bytes);
  }

  halfClose(): void {
    this.#stream.halfClose();
  }

  pause(): void {
    this.#stream.pause();
  }

  resume(): void {
    this.#stream.resume();
  }

  cancel(): void {
    this.#stream.cancel();
  }

  /** Number of received messages that {@link next} has not returned yet. */
  get pending(): number {
    return this.#received.length;
  }

  /** Returns the next message. Rejects if it is malformed, if the stream ends first, or after `timeoutMs`. Supports one caller at a time. */
  async next(timeoutMs = 60_000): Promise<O> {
    const deadline = performance.now() + timeoutMs;
    for (;;) {
      const message = this.#received.shift();
      if (message instanceof Error) throw message;
      if (message !== undefined) return message;
      if (this.#end !== undefined) throw new Error(`the stream ended: ${this.#end.code} ${this.#end.message}`);
      const left = deadline - performance.now();
      if (left <= 0) throw new Error(`no message within ${timeoutMs} ms`);
      await this.#arrival(left);
    }
  }

  [Symbol.dispose](): void {
    this.#stream.cancel();
  }

  #arrival(timeoutMs: number): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(() => this.#wake(), timeoutMs);
      this.#waiting = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }

  #wake(): void {
    const waiting = this.#waiting;
    this.#waiting = undefined;
    waiting?.();
  }
}
