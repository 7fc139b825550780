import { isTimeout } from '../core/time.ts';
import { hostOf } from './address.ts';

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
  readonly hostname?: unknown;
  readonly address?: unknown;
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

/** Connection that could not be made, as far as its error tells. */
export interface ConnectFailure {
  /** Name or IP address that the request was meant for. */
  readonly host?: string | undefined;
  readonly ip?: string | undefined;
  readonly port?: string | undefined;
}

/**
 * Returns the connections that an error says could not be made, and none if it has any other reason.
 *
 * @param hosts - hosts of the requests that have failed, by their errors
 */
export function connectFailuresIn(error: unknown, hosts: WeakMap<object, string>, outerHost?: string): readonly ConnectFailure[] {
  if (!isFailure(error)) return [];
  const { code, syscall, hostname, address, details, cause, errors } = error;
  const port = typeof error.port === 'number' ? String(error.port) : undefined;
  const host = hosts.get(error) ?? outerHost ?? (typeof hostname === 'string' ? hostOf(hostname) : undefined);
  // `fetch` and axios report the original error as the cause.
  const original = cause === error ? [] : connectFailuresIn(cause, hosts, host);
  if (original.length > 0) return original;
  // The host has several addresses, and all of them were tried.
  if (Array.isArray(errors) && errors.length > 0) {
    const tried = errors.map((one) => connectFailuresIn(one, hosts, host));
    return tried.every((one) => one.length > 0) ? tried.flat() : [];
  }
  if (code === grpcUnavailable) return grpcFailuresIn(String(details));
  if (!(connectCodes.includes(code) || code === 'UND_ERR_CONNECT_TIMEOUT' || syscall === 'connect')) return [];
  if (typeof address !== 'string') return [{ host, port }];
  // The address of a Unix socket is its path, and the host of such a request means nothing.
  return port === undefined ? [{}] : [{ host, ip: hostOf(address), port }];
}

/** grpc-js has the last error of the channel only in its text. */
function grpcFailuresIn(details: string): readonly ConnectFailure[] {
  if (!/^(?:\w+: )?No connection established/.test(details)) return [];
  const [, ip, port] = /connect E[A-Z]+ ([\da-f.:]+):(\d+)/.exec(details) ?? [];
  return [{ ip, port }];
}

function isFailure(error: unknown): error is Failure {
  return typeof error === 'object' && error !== null;
}
