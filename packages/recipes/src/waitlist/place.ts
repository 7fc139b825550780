import {
  type Comparison,
  ConclaveError,
  type DeleteOperation,
  del,
  isRetryable,
  key,
  type Lease,
  type PutOperation,
  retry,
} from '@conclave/sdk';
import type { Target } from './scope.ts';

/** Place in a queue: a key of its own, attached to a lease. */
export interface Place extends Target {
  readonly key: string;
  readonly lease: Lease;
  /** Whether the lease was granted for this place alone and is revoked with it. */
  readonly ownsLease: boolean;
  /** Revision at which the key was created. */
  readonly token: bigint;
}

/**
 * Returns a condition that holds while the key of the place exists and the lease belongs to this process. After a hand-over,
 * another process continues with the same key.
 */
export function guardOf({ key: own, lease, token }: Place): Comparison {
  const isThere = key(own).createRevision.equals(token);
  return lease.guards.length === 0 ? isThere : { ...isThere, and: lease.guards };
}

/**
 * Writes to the key of the place. Returns false if the place is gone, or was handed over with its lease.
 *
 * @throws ConclaveError `guard-failed`
 */
export async function writeTo(place: Place, operation: PutOperation | DeleteOperation): Promise<boolean> {
  const { client, key: own, lease, token } = place;
  const { succeeded } = await client.txn().if(guardOf(place)).then(operation).commit();
  if (succeeded || lease.guards.length === 0) return succeeded;
  if (lease.state !== 'held' || (await client.get(own))?.createRevision !== token) return false;
  throw guardFailed(lease);
}

/**
 * Returns the reason why a guard of the lease does not hold. Either the lease is no longer held, or the session's own key was
 * deleted manually and will soon be written again.
 */
export function guardFailed(lease: Lease): ConclaveError {
  if (lease.state !== 'held') return lease.signal.reason;
  const message = `the key of the session with the lease ${lease.id.toString(16)} is missing`;
  return new ConclaveError({ code: 'guard-failed', message, outcome: 'not-applied' });
}

/**
 * Leaves the queue. A lease of its own is revoked, which also deletes the key. On a shared lease, deletes the key if it still
 * belongs to this place, and retries while the outcome is unknown.
 */
export async function leave(place: Place): Promise<void> {
  if (place.ownsLease) return await place.lease.revoke();
  const { client, lease } = place;
  const remove = async (): Promise<void> => {
    // The place was handed over with the lease, and now belongs to another process.
    if (lease.state === 'handed-over') return;
    try {
      await writeTo(place, del(place.key));
    } catch (error) {
      // The key was deleted when the lease ended.
      if (lease.state === 'held') throw error;
    }
  };
  await retry(client, {}, remove, isTransient);
}

/** Whether a write to a place may succeed later: also when the session's own key is missing, which the session puts again. */
export function isTransient(error: unknown): boolean {
  return isRetryable(error, 'guard-failed');
}
