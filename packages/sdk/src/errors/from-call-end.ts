import { findWireError, StatusCode, type WireError } from '@conclave/protocol';
import type { CallEnd } from '@conclave/wire';
import { ConclaveError, type ErrorCode, type ErrorDetails, type Outcome } from './conclave-error.ts';

/** Trailer in which a Conclave server reports the outcome of a write, as the status code does not show it. */
const outcomeTrailer = 'conclave-outcome';

/** Error codes for messages that are not in the table of wire errors. */
const codeByStatus: Readonly<Record<number, ErrorCode>> = {
  [StatusCode.CANCELLED]: 'request-canceled',
  [StatusCode.INVALID_ARGUMENT]: 'invalid-argument',
  [StatusCode.DEADLINE_EXCEEDED]: 'deadline-exceeded',
  [StatusCode.PERMISSION_DENIED]: 'permission-denied',
  [StatusCode.RESOURCE_EXHAUSTED]: 'resource-exhausted',
  [StatusCode.UNIMPLEMENTED]: 'unimplemented',
  [StatusCode.INTERNAL]: 'internal',
  [StatusCode.UNAVAILABLE]: 'unavailable',
  [StatusCode.DATA_LOSS]: 'corrupt-cluster',
  [StatusCode.UNAUTHENTICATED]: 'unauthenticated',
};

/** Status codes with which a server rejects a request before it has any effect. */
const refusals: ReadonlySet<number> = new Set([
  StatusCode.INVALID_ARGUMENT,
  StatusCode.NOT_FOUND,
  StatusCode.ALREADY_EXISTS,
  StatusCode.PERMISSION_DENIED,
  StatusCode.FAILED_PRECONDITION,
  StatusCode.OUT_OF_RANGE,
  StatusCode.UNIMPLEMENTED,
  StatusCode.UNAUTHENTICATED,
]);

/** Status codes after which an idempotent request may be retried, if the message is unknown. */
const repeatable: ReadonlySet<number> = new Set([StatusCode.CANCELLED, StatusCode.INTERNAL, StatusCode.UNAVAILABLE]);

const noSpaceCure =
  'The store has reached its quota, or its disk is full. Delete keys and compact the history (client.compact, and ' +
  'autoCompactionRetention or --auto-compaction-retention on the server), or raise the quota (quotaBackendBytes, ' +
  '--quota-backend-bytes). With startServer, either option ends the compaction by size, so set a retention that fits: 1h in 2 GiB ' +
  'fits 200 locks a second whose names never repeat. etcd also needs a defragmentation. Then call client.maintenance.disarm()';

/** Returns whether to retry an idempotent request. */
export function isTransient(end: CallEnd): boolean {
  if (end.notProcessed) return true;
  const row = findWireError(end.code, end.message);
  if (row === undefined) return repeatable.has(end.code);
  return row.retry === 'unavailable' || row.retry === 'other-member';
}

/** Returns whether the server responded; false for a call that was never sent, was cancelled or reached its deadline. */
export function isAnswer(end: CallEnd): boolean {
  return end.code === 0 || (!end.notProcessed && end.code !== StatusCode.DEADLINE_EXCEEDED && end.code !== StatusCode.CANCELLED);
}

/** Returns whether the failure is due to the member, not to the request. */
export function isMemberAtFault(end: CallEnd): boolean {
  if (end.notProcessed || end.code === StatusCode.CANCELLED) return false;
  return end.code === StatusCode.DEADLINE_EXCEEDED || isTransient(end);
}

/** Returns whether the server rejected the stream for its request, so that it would do so again. */
export function isRefusedStream(end: CallEnd): boolean {
  if (end.notProcessed) return false;
  const row = findWireError(end.code, end.message);
  if (row !== undefined && row.retry !== 'never') return false;
  return refusals.has(end.code) || end.code === StatusCode.RESOURCE_EXHAUSTED;
}

/** Returns whether the request was rejected only because of its token. It had no effect, and may be sent with another token. */
export function refusesToken(code: number | undefined, message: string): boolean {
  const row = findWireError(code, message);
  // `user-empty` is the error for a missing token: authentication was off when the client last logged in.
  return row?.retry === 'reauthenticate' || row?.key === 'user-empty';
}

/** Creates the error for a failed call. @param isMutation - whether its outcome can be `unknown` */
export function fromCallEnd(end: CallEnd, isMutation: boolean): ConclaveError {
  const row = findWireError(end.code, end.message);
  return new ConclaveError({
    code: row?.key ?? codeByStatus[end.code] ?? 'unknown',
    message:
      end.message === ''
        ? `the call ended with gRPC status ${end.code}`
        : row?.key === 'no-space'
          ? `${end.message}. ${noSpaceCure}`
          : end.message,
    outcome: isMutation ? outcomeOf(end, row) : 'not-applied',
    grpcCode: end.code,
  });
}

/** Returns the outcome of a failed mutation: `unknown` unless there is proof. */
export function outcomeOf(end: CallEnd, row: WireError | undefined = findWireError(end.code, end.message)): Outcome {
  if (end.notProcessed) return 'not-applied';
  const stated = end.trailer(outcomeTrailer);
  if (stated === 'not-applied' || stated === 'applied' || stated === 'unknown') return stated;
  if (row !== undefined) return row.outcome;
  return refusals.has(end.code) ? 'not-applied' : 'unknown';
}

/** Creates the error for a message without a status code, such as the reason of a cancelled watch. */
export function fromReason(message: string, details?: ErrorDetails<string>): ConclaveError {
  const row = findWireError(undefined, message);
  return new ConclaveError({ code: row?.key ?? 'unknown', message, outcome: 'not-applied', grpcCode: row?.code, details });
}
