import type { ConclaveError, Outcome } from '../errors/conclave-error.ts';

/** An attempt of a call: one request to one endpoint. */
export interface CallAttempt {
  /** 1 for the first. */
  readonly number: number;
  readonly endpoint: string;
  /** The failure of the previous attempt; absent for the first. */
  readonly after?: { readonly grpcCode: number; readonly message: string };
}

/** The end of a call, as its caller sees it. */
export interface CallReport {
  /** `ok`, or the code of the error. A stream that the client closes ends with `ok`. */
  readonly code: string;
  /** Effect of a failed call, as far as it is known; undefined for a successful one. */
  readonly outcome: Outcome | undefined;
  /** The error of a failed call. */
  readonly error: ConclaveError | undefined;
  /** Number of attempts; 0 if the call was never sent. */
  readonly attempts: number;
  /** Endpoint of the last attempt; undefined if the call was never sent. */
  readonly endpoint: string | undefined;
}

/** A call as a {@link Middleware} sees it. It contains the keys of the request, never the values. */
export interface InterceptedCall {
  /** A stream counts as one call from its opening to its end. Its messages are not visible. */
  readonly kind: 'unary' | 'stream';
  /** The gRPC service: `etcdserverpb.KV`. */
  readonly service: string;
  /** The gRPC method: `Range`, `Put`, `Txn`, `Watch`, … */
  readonly method: string;
  /** The key, or the start of the range, with the prefix of the namespace. Undefined if the request has none or several. */
  readonly key: Uint8Array | undefined;
  /** The end of the range in etcd's form; undefined for a single key. */
  readonly rangeEnd: Uint8Array | undefined;
  /** Whether the call may be sent twice without harm. If not, its outcome can be `unknown`. */
  readonly isRepeatable: boolean;
  /** Time left for the call, in milliseconds, including middleware and retries; `Infinity` without a deadline. */
  readonly deadlineMs: number;

  /**
   * Adds metadata to each further attempt. The client's own metadata (`token`, `hasleader`) cannot be replaced.
   *
   * @throws ConclaveError `invalid-argument` for a name with other characters than lower-case letters, digits, `.`, `_` and `-`,
   * for a name reserved by HTTP/2 or gRPC (`te`, `content-type`, `grpc-…`, …), and for a value that is not printable ASCII
   * @example
   * ```ts
   * const named: Middleware = (call, next) => {
   *   call.setMetadata('x-service', 'billing');
   *   return next();
   * };
   * ```
   */
  setMetadata(name: string, value: string): void;

  /**
   * Calls `listener` just before each attempt.
   *
   * @example
   * ```ts
   * const repeats: Middleware = (call, next) => {
   *   call.onAttempt(({ number, endpoint, after }) => {
   *     if (number > 1) console.log(`${call.method} again, now at ${endpoint}: ${after?.message}`);
   *   });
   *   return next();
   * };
   * ```
   */
  onAttempt(listener: (attempt: CallAttempt) => void): void;

  /**
   * Calls `listener` when the call has ended, once, just before its promise settles; at once if it has ended already. Listeners
   * are called in reverse order.
   *
   * @example
   * ```ts
   * const doubts: Middleware = (call, next) => {
   *   call.onEnd(({ outcome, endpoint }) => {
   *     if (outcome === 'unknown') console.log(`whether ${endpoint} did what was asked is not known`);
   *   });
   *   return next();
   * };
   * ```
   */
  onEnd(listener: (report: CallReport) => void): void;
}

/**
 * Called for each call and stream of a client. `next()` lets the call proceed, at once or later. Throwing before that refuses
 * it: nothing is sent, and the call fails with `refused`, the outcome `not-applied` and the thrown value as `cause`.
 *
 * Errors thrown after `next()` or in a listener are logged and do not affect the call. Without `next()`, a call fails at its
 * deadline, and a stream waits.
 *
 * A stream may carry many watches, which all fail if it is refused. Calls that fail before they start, such as for an invalid argument,
 * pass no middleware. An `AsyncLocalStorage` context around `next()` applies to the whole call, retries included.
 *
 * @example
 * ```ts
 * const slowCalls: Middleware = (call, next) => {
 *   const start = performance.now();
 *   call.onEnd(({ code, attempts }) => {
 *     if (performance.now() - start > 100) console.log(`${call.method} was slow: ${code} after ${attempts} attempts`);
 *   });
 *   next();
 * };
 * const readOnly: Middleware = (call, next) => {
 *   if (['Put', 'DeleteRange', 'Txn'].includes(call.method)) throw new Error('this service only reads');
 *   next();
 * };
 * await using client = await connect({ endpoints: '127.0.0.1:2379', middleware: [slowCalls, readOnly] });
 * ```
 */
export type Middleware = (call: InterceptedCall, next: () => void) => void | Promise<void>;
