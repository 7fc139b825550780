import type { Init, MethodDescriptor } from '@conclave/protocol';
import type { CallEnd, MessageCodec, Runtime } from '@conclave/wire';
import type { Balancer } from '../connection/balancer.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import type { Header, RestoreDetector } from '../connection/restore-detector.ts';
import type { Caller } from '../errors/access-command.ts';
import type { ConclaveError, Outcome } from '../errors/conclave-error.ts';
import type { TokenSource } from '../login/token.ts';
import type { Meter } from '../metrics/meter.ts';
import type { HedgeBudget } from './hedge-budget.ts';
import type { Middleware } from './middleware.ts';
import type { StartingWatches } from './starting-watches.ts';
import type { WriteHedging } from './write-hedging.ts';

/** A remote procedure, and how to encode, retry and decode its calls. Created once, not for each call. */
export interface Procedure<Request, Response, Context, Result> {
  /** The gRPC path. */
  readonly path: string;
  readonly input: { encode(message: Request): Uint8Array };
  readonly output: Pick<MessageCodec<Response>, 'decode'>;
  /** Whether a call may be sent twice without harm. If not, it is a mutation whose outcome can be `unknown`. */
  readonly isRepeatable: boolean;
  /** Returns the header of a response, if it has the revision of the store. */
  header?(response: Response): Header | undefined;
  /** Whether to send calls without a token, and without waiting for one. Default: false. */
  readonly isAnonymous?: boolean;
  /** Whether a repeat costs the server so much that a late answer to a ping must not end the call. Default: false. */
  readonly isCostly?: boolean;
  /** Sends the copy of a slow write as a call of its own, because it must differ from the request. */
  sendCopy?(context: Context, endpoint: Endpoint): void;
  /** Called just before each attempt. A procedure that has this is not hedged. */
  onSend?(context: Context, endpoint: Endpoint): void;
  /** Called when a failed attempt is to be repeated. Returns the least pause before that, in milliseconds. */
  onRetry?(context: Context, end: CallEnd): number;
  /** Converts the response to the result for the caller. */
  result(response: Response, context: Context): Result;
}

/** Makes the procedure of a unary method, which has the method's path and codecs. */
export function procedure<Request, Response, Context, Result>(
  { path, input, output }: MethodDescriptor<Request, Response, false, false>,
  rest: Omit<Procedure<Init<Request>, NoInfer<Response>, Context, Result>, 'path' | 'input' | 'output'>,
): Procedure<Init<Request>, Response, Context, Result> {
  return { path, input, output, ...rest };
}

/** Options of every call. */
export interface RequestOptions {
  /**
   * Timeout of the call in milliseconds, including retries; `Infinity` for none. Default: the client's `deadlineMs`. The call
   * then rejects with `deadline-exceeded`, or with `unavailable` if no endpoint was reachable.
   */
  readonly deadlineMs?: number | undefined;
  /** Cancels the call when aborted: it rejects with `cancelled`, unless the response has already arrived. */
  readonly signal?: AbortSignal | undefined;
}

/** Options of calls that the SDK and the recipes make. */
export interface CopyOptions extends RequestOptions {
  /** Allows copies of a write, which then goes to the quickest member. Called before each copy. From then on, a failure is `unknown`. */
  readonly onCopy?: (() => void) | undefined;
  /** Sends a read to the member that answers writes soonest. Default: false. */
  readonly followsWrites?: boolean | undefined;
  /** Endpoint for the first attempt, if it is still ready. */
  readonly endpoint?: Endpoint | undefined;
}

/** A part of a client that closes with it. */
export interface Closable {
  close(): void;
}

/** The engine, as calls use it. */
export interface CallHost {
  readonly runtime: Runtime;
  readonly balancer: Balancer;
  /** Undefined if the client has no credentials. */
  readonly authenticator: TokenSource | undefined;
  /** Undefined unless the client logs in with a password. */
  readonly caller: Caller | undefined;
  /** Calls and other parts that are waiting. They are closed with the client. */
  readonly parked: Set<Closable>;
  readonly isClosed: boolean;
  readonly restoreDetector: RestoreDetector;
  readonly startingWatches: StartingWatches;
  /** Whether reads must not be older than what the client has seen. */
  readonly isOrdered: boolean;
  /** Undefined if there is none. */
  readonly middleware: readonly Middleware[] | undefined;
  readonly hedgeBudget: HedgeBudget;
  readonly writeHedging: WriteHedging;
  /** Undefined without the option `metrics`. */
  readonly meter: Meter | undefined;
  /** Latest answer after which a call could be retried, and its time on the monotonic clock. */
  lastFailure: { readonly end: CallEnd; readonly at: number } | undefined;
  /** Returns the deadline of a call that starts now, on the monotonic clock. */
  deadlineOf(deadlineMs: number | undefined): number;
  closedError(outcome?: Outcome): ConclaveError;
}
