import { isTimeout } from '../core/time.ts';
import { placeOf } from './redirects.ts';

/**
 * Result of a call from the instance's point of view. Mistakes and cancellations by the caller do not count against the instance.
 */
export type CallOutcome = 'succeeded' | 'failed' | 'unknown';

/** gRPC codes for errors caused by the caller or by the state of its data: INVALID_ARGUMENT, NOT_FOUND, ALREADY_EXISTS, … */
const callerErrorCodes: readonly unknown[] = [3, 5, 6, 7, 9, 11, 16];
const grpcCancelled = 1;
const grpcUnavailable = 14;

/** Connection errors, after which nothing was sent. */
const connectCodes: readonly unknown[] = ['ECONNREFUSED', 'EHOSTUNREACH', 'ENETUNREACH', 'EHOSTDOWN', 'ENOTFOUND', 'EAI_AGAIN'];

/** Fields that errors of Node, grpc-js and the usual HTTP clients may have. */
interface Failure {
  readonly name?: unknown;
  readonly code?: unknown;
  readonly status?: unknown;
  readonly statusCode?: unknown;
  /** Set by got, ky and axios. */
  readonly response?: { readonly status?: unknown; readonly statusCode?: unknown };
  /** Set by axios. */
  readonly config?: { readonly signal?: AbortSignal };
  readonly syscall?: unknown;
  readonly port?: unknown;
  readonly details?: unknown;
  readonly cause?: unknown;
  readonly errors?: unknown;
}

/** @param signal - signal of the call. Some clients report its timeout like any other abort. */
export function outcomeOf(error: unknown, signal?: AbortSignal): CallOutcome {
  if (signal?.aborted === true && !isTimeout(signal.reason)) return 'unknown';
  if (error === undefined) return 'succeeded';
  if (!isFailure(error)) return 'failed';
  const { name, code, cause, config, response } = error;
  const status = error.status ?? error.statusCode ?? response?.status ?? response?.statusCode;
  if (name === 'AbortError' || code === 'ERR_CANCELED' || code === grpcCancelled)
    return [signal?.reason, cause, config?.signal?.reason].some(isTimeout) ? 'failed' : 'unknown';
  const isCallerError = callerErrorCodes.includes(code) || (typeof status === 'number' && status >= 400 && status < 500 && status !== 429);
  return isCallerError ? 'succeeded' : 'failed';
}

/** Returns whether the request was certainly never sent to `address`. */
export function wasNeverSent(error: unknown, address: string): boolean {
  if (!isFailure(error)) return false;
  const { code, syscall, port, details, cause, errors } = error;
  // The host has several addresses, and all of them were tried.
  if (Array.isArray(errors) && errors.length > 0) return errors.every((one) => wasNeverSent(one, address));
  if (code === grpcUnavailable) return typeof details === 'string' && /^(?:\w+: )?No connection established/.test(details);
  // The error may come from another server that the request needed, after this one had received it.
  if (typeof port === 'number' && placeOf(address).port !== `${port}`) return false;
  if (connectCodes.includes(code) || code === 'UND_ERR_CONNECT_TIMEOUT') return true;
  // `fetch` reports the original error as the cause.
  return syscall === 'connect' || (cause !== undefined && cause !== error && wasNeverSent(cause, address));
}

function isFailure(error: unknown): error is Failure {
  return typeof error === 'object' && error !== null;
}
