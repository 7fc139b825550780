import { StatusCode } from '@conclave/protocol';
import { type ConclaveError, type ErrorCode, isConclaveError } from './conclave-error.ts';

const retryable: ReadonlySet<string> = new Set<ErrorCode>([
  'unavailable',
  'deadline-exceeded',
  // Sent by the server or by a proxy, not caused by the caller's signal.
  'request-canceled',
  'too-many-requests',
  // While a member is replaced, it may be the only one that a client reaches.
  'not-supported-for-learner',
]);

/** Codes of errors that the caller itself has caused. */
const ownDoing: ReadonlySet<string> = new Set<ErrorCode>(['cancelled', 'client-closed']);

/** Errors of the recipes whose outcome is `unknown` because the caller's function has begun, and not because a response was lost. */
const interruptions: ReadonlySet<string> = new Set([
  'lock-lost',
  'leadership-lost',
  'claim-lost',
  'shard-lost',
  'shard-released',
  'job-timeout',
  'item-timeout',
]);

/**
 * Returns whether the same call may succeed later: the server was unreachable, overloaded or without a leader, or its response
 * was lost. False for errors that are not a {@link ConclaveError}.
 *
 * A write with the outcome `unknown` may have taken effect: read before you repeat it, unless writing twice does no harm.
 *
 * @param codes - further codes that can pass in your case, such as `no-space`
 * @example
 * ```ts
 * try {
 *   await client.put('config/color', 'red');
 * } catch (error) {
 *   if (!isRetryable(error)) throw error;
 *   // Safe to repeat: a second put writes the same value.
 *   console.log('trying again later:', error.code);
 * }
 * ```
 */
export function isRetryable(error: unknown, ...codes: readonly string[]): error is ConclaveError {
  if (!isConclaveError(error)) return false;
  if (codes.includes(error.code)) return true;
  // etcd does not state the outcome of a write that a full store has refused.
  if (ownDoing.has(error.code) || error.code === 'no-space') return false;
  if (interruptions.has(error.code)) return false;
  // A recipe has changed only the outcome of this error.
  if (isConclaveError(error.cause, error.code) && !isRetryable(error.cause)) return false;
  return error.outcome === 'unknown' || error.grpcCode === StatusCode.UNAVAILABLE || retryable.has(error.code);
}
