import { isBytes, isError, type Metadata, type Runtime } from '@conclave/wire';
import { ConclaveError, invalidArgument } from '../errors/conclave-error.ts';
import type { CallAttempt, CallReport, InterceptedCall, Middleware } from './middleware.ts';

/** A call before its first attempt. */
export interface MiddlewareChainInit {
  readonly kind: InterceptedCall['kind'];
  readonly path: string;
  readonly isRepeatable: boolean;
  /** On the monotonic clock. */
  readonly deadline: number;
  /** The request message, for its keys; undefined for a stream without one. */
  readonly request: unknown;
}

/** Receives the decision of the middleware. Exactly one method is called, once, possibly before `run` returns. */
export interface MiddlewareListener {
  onPassed(): void;
  onRefused(error: ConclaveError): void;
}

/** Runs the middleware of a client for one call, and reports the progress of the call to it. */
export class MiddlewareChain implements InterceptedCall {
  readonly kind: InterceptedCall['kind'];
  readonly service: string;
  readonly method: string;
  readonly key: Uint8Array | undefined;
  readonly rangeEnd: Uint8Array | undefined;
  readonly isRepeatable: boolean;
  readonly deadlineMs: number;
  readonly #middleware: readonly Middleware[];
  readonly #runtime: Runtime;
  readonly #attemptListeners: ((attempt: CallAttempt) => void)[] = [];
  readonly #endListeners: ((report: CallReport) => void)[] = [];
  #metadata: Record<string, string> | undefined;
  #attempts = 0;
  #endpoint: string | undefined;
  #failure: CallAttempt['after'];
  /** Set when the call has ended. */
  #report: CallReport | undefined;

  constructor(middleware: readonly Middleware[], runtime: Runtime, init: MiddlewareChainInit) {
    const [, service = '', method = ''] = init.path.split('/');
    this.#middleware = middleware;
    this.#runtime = runtime;
    this.kind = init.kind;
    this.service = service;
    this.method = method;
    this.key = bytesOf(init.request, 'key');
    this.rangeEnd = bytesOf(init.request, 'rangeEnd');
    this.isRepeatable = init.isRepeatable;
    this.deadlineMs = init.deadline - runtime.monotonic();
  }

  setMetadata(name: string, value: string): void {
    if (typeof name !== 'string' || !/^[a-z0-9._-]+$/.test(name) || reserved.test(name))
      throw invalidArgument(`${JSON.stringify(name)} is not a valid metadata name`);
    if (typeof value !== 'string' || !/^[\x20-\x7e]*$/.test(value))
      throw invalidArgument(`the value of metadata ${name} must be printable ASCII`);
    this.#metadata ??= {};
    this.#metadata[name] = value;
  }

  onAttempt(listener: (attempt: CallAttempt) => void): void {
    this.#attemptListeners.push(listener);
  }

  onEnd(listener: (report: CallReport) => void): void {
    if (this.#report === undefined) this.#endListeners.unshift(listener);
    else this.#tell(listener, this.#report);
  }

  run(listener: MiddlewareListener): void {
    this.#step(0, listener);
  }

  /** Returns the client's own metadata and that of the middleware; undefined if there is none. */
  metadata(own: Metadata | undefined): Metadata | undefined {
    return this.#metadata === undefined ? own : { ...this.#metadata, ...own };
  }

  /** Reports an attempt that is about to be sent. */
  attempt(endpoint: string): void {
    this.#attempts++;
    this.#endpoint = endpoint;
    const after = this.#failure;
    const attempt: CallAttempt = { number: this.#attempts, endpoint, ...(after !== undefined && { after }) };
    for (const listener of [...this.#attemptListeners]) this.#tell(listener, attempt);
  }

  /** Records the failure of an attempt, for the report of the next. */
  fail(grpcCode: number, message: string): void {
    this.#failure = { grpcCode, message };
  }

  end(error: ConclaveError | undefined): void {
    if (this.#report !== undefined) return;
    const report: CallReport = {
      code: error?.code ?? 'ok',
      outcome: error?.outcome,
      error,
      attempts: this.#attempts,
      endpoint: this.#endpoint,
    };
    this.#report = report;
    for (const listener of this.#endListeners) this.#tell(listener, report);
  }

  #step(at: number, listener: MiddlewareListener): void {
    const middleware = this.#middleware[at];
    let hasDecided = false;
    const refuse = (cause: unknown): void => {
      if (hasDecided) {
        this.#complain(cause);
        return;
      }
      hasDecided = true;
      if (this.#report !== undefined) {
        this.#complain(cause, 'a middleware failed after the call it held back had ended');
        return;
      }
      listener.onRefused(refused(cause));
    };
    const next = (): void => {
      if (hasDecided) return;
      hasDecided = true;
      // The call may have ended while it was held back: the remaining middleware is not called then.
      if (this.#report === undefined) this.#step(at + 1, listener);
    };
    try {
      if (middleware === undefined) listener.onPassed();
      else middleware(this, next)?.then?.(undefined, refuse);
    } catch (cause) {
      refuse(cause);
    }
  }

  #tell<T>(listener: (told: T) => void, told: T): void {
    try {
      listener(told);
    } catch (cause) {
      this.#complain(cause);
    }
  }

  #complain(err: unknown, message = 'a middleware failed after next(); the call goes on'): void {
    this.#runtime.log.warn({ code: 'CONCLAVE_OBSERVER_FAILED', err, method: this.method }, message);
  }
}

/** Names that HTTP/2 forbids or gRPC sets. */
const reserved =
  /^(grpc-.*|.*-bin|connection|content-(length|type)|host|http2-settings|keep-alive|proxy-connection|te|transfer-encoding|upgrade|user-agent)$/;

function bytesOf(request: unknown, field: 'key' | 'rangeEnd'): Uint8Array | undefined {
  if (typeof request !== 'object' || request === null) return undefined;
  const value: unknown = (request as Readonly<Record<string, unknown>>)[field];
  return isBytes(value) && value.length > 0 ? value : undefined;
}

function refused(cause: unknown): ConclaveError<'refused'> {
  const why = isError(cause) ? `: ${cause.message}` : '';
  return new ConclaveError({ code: 'refused', message: `a middleware refused the call${why}`, outcome: 'not-applied', cause });
}
