import { StatusCode } from '@conclave/protocol';
import type { Route, Runtime, ServerStream, UnaryReply } from '@conclave/wire';
import type { Histogram } from '../histogram.ts';

/** Counts the calls of one procedure. */
export class CallCounts {
  started = 0;
  /** Ended calls by status code. */
  readonly handled: Float64Array = new Float64Array(Object.keys(StatusCode).length);
  receivedMessages = 0;
  receivedBytes = 0;
  sentMessages = 0;
  sentBytes = 0;
  readonly #runtime: Runtime;
  /** Without an entry here, calls do not read the clock. */
  readonly #timed: { readonly histogram: Histogram; readonly isSuccess: boolean | undefined }[] = [];

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  /** Records the durations of the calls that succeed, of those that fail, or by default of all. */
  time(histogram: Histogram, isSuccess?: boolean): void {
    this.#timed.push({ histogram, isSuccess });
  }

  /** Returns a route that counts its calls and passes them on. */
  around(route: Route): Route {
    if (route.kind === 'stream') return { kind: 'stream', handle: (stream) => route.handle(this.#counted(stream)) };
    return {
      kind: 'unary',
      handle: (request, call, reply) => {
        this.#received(request);
        route.handle(request, call, new CountedReply(this, reply, this.#begin()));
      },
    };
  }

  sent(message: Uint8Array): void {
    this.sentMessages++;
    this.sentBytes += message.length;
  }

  ended(code: number, startedAt: number): void {
    this.handled[code]! += 1;
    if (this.#timed.length === 0) return;
    const ms = this.#runtime.monotonic() - startedAt;
    for (const { histogram, isSuccess } of this.#timed) {
      if (isSuccess === undefined || isSuccess === (code === StatusCode.OK)) histogram.observe(ms);
    }
  }

  #begin(): number {
    this.started++;
    return this.#timed.length === 0 ? 0 : this.#runtime.monotonic();
  }

  #received(message: Uint8Array): void {
    this.receivedMessages++;
    this.receivedBytes += message.length;
  }

  /** Replaces three methods of the stream with counting ones. */
  #counted(stream: ServerStream): ServerStream {
    const [onMessage, write, end] = [stream.onMessage.bind(stream), stream.write.bind(stream), stream.end.bind(stream)];
    const startedAt = this.#begin();
    let isOpen = true;
    const ended = (code: number): void => {
      if (isOpen) this.ended(code, startedAt);
      isOpen = false;
    };
    stream.onCancel(() => ended(StatusCode.CANCELLED));
    stream.onMessage = (listener) =>
      onMessage((message) => {
        this.#received(message);
        listener(message);
      });
    stream.write = (message) => {
      this.sent(message);
      return write(message);
    };
    // A wrapper object would miss the calls of `end` by the transport, for example after a message that is too large.
    stream.end = (code, message) => {
      ended(code);
      end(code, message);
    };
    return stream;
  }
}

class CountedReply implements UnaryReply {
  readonly #counts: CallCounts;
  readonly #reply: UnaryReply;
  readonly #startedAt: number;

  constructor(counts: CallCounts, reply: UnaryReply, startedAt: number) {
    this.#counts = counts;
    this.#reply = reply;
    this.#startedAt = startedAt;
  }

  send(response: Uint8Array): void {
    this.#reply.send(response);
    this.#counts.sent(response);
    this.#counts.ended(StatusCode.OK, this.#startedAt);
  }

  fail(code: number, message: string): void {
    this.#reply.fail(code, message);
    this.#counts.ended(code, this.#startedAt);
  }
}
