import { StatusCode } from '@conclave/protocol';
import type { CallContext, Encoded, Route, Runtime, ServerStream, UnaryReply } from '@conclave/wire';
import type { Histogram } from '../histogram.ts';
import type { SlowCalls } from './slow-calls.ts';

/** Names of the status codes in Go, by number. */
export const codeNames: readonly string[] = [
  'OK',
  'Canceled',
  'Unknown',
  'InvalidArgument',
  'DeadlineExceeded',
  'NotFound',
  'AlreadyExists',
  'PermissionDenied',
  'ResourceExhausted',
  'FailedPrecondition',
  'Aborted',
  'OutOfRange',
  'Unimplemented',
  'Internal',
  'Unavailable',
  'DataLoss',
  'Unauthenticated',
];

/** Counts the calls of one procedure. */
export class CallCounts {
  started = 0;
  /** Ended calls by status code. */
  readonly handled: Float64Array = new Float64Array(Object.keys(StatusCode).length);
  receivedMessages = 0;
  receivedBytes = 0;
  sentMessages = 0;
  sentBytes = 0;
  readonly slowCalls: SlowCalls;
  readonly #runtime: Runtime;
  readonly #timed: { readonly histogram: Histogram; readonly isSuccess: boolean | undefined }[] = [];

  constructor(runtime: Runtime, slowCalls: SlowCalls) {
    this.slowCalls = slowCalls;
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
        route.handle(request, call, new CountedReply(this, { request, call, reply, startedAt: this.#begin() }));
      },
    };
  }

  sent(message: Encoded): void {
    this.sentMessages++;
    this.sentBytes += message.length;
  }

  /** Returns the duration of the call in milliseconds. */
  ended(code: number, startedAt: number): number {
    this.handled[code]! += 1;
    const ms = this.#runtime.monotonic() - startedAt;
    for (const { histogram, isSuccess } of this.#timed) {
      if (isSuccess === undefined || isSuccess === (code === StatusCode.OK)) histogram.observe(ms);
    }
    return ms;
  }

  #begin(): number {
    this.started++;
    return this.#runtime.monotonic();
  }

  #received(message: Uint8Array): void {
    this.receivedMessages++;
    this.receivedBytes += message.length;
  }

  /** Replaces three methods of the stream with counting ones. */
  #counted(stream: ServerStream): ServerStream {
    const onMessage = stream.onMessage.bind(stream);
    const write = stream.write.bind(stream);
    const end = stream.end.bind(stream);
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

interface StartedCall {
  readonly request: Uint8Array;
  readonly call: CallContext;
  readonly reply: UnaryReply;
  readonly startedAt: number;
}

class CountedReply implements UnaryReply {
  readonly #counts: CallCounts;
  readonly #started: StartedCall;

  constructor(counts: CallCounts, started: StartedCall) {
    this.#counts = counts;
    this.#started = started;
  }

  send(response: Encoded): void {
    this.#started.reply.send(response);
    this.#counts.sent(response);
    this.#ended(StatusCode.OK, response.length);
  }

  fail(code: number, message: string): void {
    this.#started.reply.fail(code, message);
    this.#ended(code, 0);
  }

  #ended(code: number, responseBytes: number): void {
    const { request, call, startedAt } = this.#started;
    const { slowCalls } = this.#counts;
    const durationMs = this.#counts.ended(code, startedAt);
    if (durationMs > slowCalls.thresholdMs)
      slowCalls.report({ call, request, responseBytes, status: codeNames[code] ?? String(code), durationMs });
  }
}
