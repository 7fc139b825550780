import { StatusCode, type WireErrorKey, wireErrors } from '@conclave/protocol';
import { StatusError } from '@conclave/wire';

/**
 * Trailer with the outcome of a request where its status leaves that open. The SDK of Conclave reads it; other clients ignore it.
 */
export const outcomeTrailer = 'conclave-outcome';

/** Returns an error of etcd, with its code and message. The table of wire errors has its outcome. */
export function refusal(key: WireErrorKey): StatusError {
  return new StatusError(wireErrors[key].code, wireErrors[key].message);
}

/**
 * As {@link refusal}, for a request that never entered the log. Says so in a trailer if the error alone leaves the outcome open.
 */
export function refusalBeforeLog(key: WireErrorKey): StatusError {
  const { code, message, outcome } = wireErrors[key];
  return new StatusError(code, message, outcome === 'unknown' ? { [outcomeTrailer]: 'not-applied' } : {});
}

export const badDiskMessage = 'the disk of this member is too slow or hangs: use another member';

/** Error of a member that stands aside. */
export class BadDiskError extends StatusError {}

/** Returns the error of a member that stands aside. With etcd's `no leader`, its Go client would end watches instead of moving them. */
export function badDisk(outcome: 'not-applied' | 'unknown', message: string = badDiskMessage): StatusError {
  return new BadDiskError(StatusCode.UNAVAILABLE, message, { [outcomeTrailer]: outcome });
}

/** Returns the error for a limit that etcd does not have. `remedy` begins with "the limit is". */
export function overLimit(key: WireErrorKey, remedy: string, outcome: 'not-applied' | 'applied' = 'not-applied'): StatusError {
  const { code, message } = wireErrors[key];
  return new StatusError(code, `${message}; ${remedy}`, { [outcomeTrailer]: outcome });
}
