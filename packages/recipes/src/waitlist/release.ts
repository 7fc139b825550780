import { del, retry } from '@conclave/sdk';
import { ClientState } from './client-state.ts';
import { LeaseState } from './lease-state.ts';
import { idleLeasesOf, isTransient, type Place, writeTo } from './place.ts';

/**
 * Deletes the keys of a place, wakes its successor, and keeps or revokes its lease. Returns false if the store has shown that a key was
 * gone before.
 */
export async function release(place: Place, isLost = false): Promise<boolean> {
  const { client, kind, lease, successor } = place;
  if (!place.ownsLease) return await deleteFromSharedLease(place);
  const state = ClientState.of(client);
  state.removePlace(place);
  if (isLost || !kind.isBrief || place.token === 0n || lease.state !== 'held') return await deleteByRevoking(place);

  if (successor !== undefined) successor.areReadsSent = true;
  const { outcome, results } = await state.deleter.delete(place, successor?.reads);
  successor?.wake(results);

  if (outcome === 'deleted' && keepLease(place)) {
    LeaseState.of(lease).vacate(place);
    return true;
  }
  try {
    await lease.revoke();
  } catch (error) {
    // A lease without keys blocks nobody until it expires.
    const mayHaveKeys = outcome === 'unknown' || (outcome === 'missing' && place.keys.length > 1);
    if (mayHaveKeys) throw error;
  }
  return outcome !== 'missing';
}

/** Keeps the lease of a place without keys for a later place. Returns false if it must be revoked instead. */
export function keepLease({ client, kind, lease, mayArriveLate, isLeaseExposed }: Place): boolean {
  return kind.isBrief && !mayArriveLate && !isLeaseExposed && idleLeasesOf(client).putIdle?.(lease) === true;
}

/** Ends the keys together with the lease. The response does not show whether they still existed. */
async function deleteByRevoking(place: Place): Promise<true> {
  try {
    await place.lease.revoke();
    return true;
  } finally {
    place.successor?.wake(undefined);
  }
}

/** Deletes each key that still belongs to the place. Retries while the outcome is unknown, because the lease cannot be revoked. */
async function deleteFromSharedLease(place: Place): Promise<boolean> {
  const { client, lease, keys } = place;
  const deleteOnce = async (key: string, attempt: number): Promise<boolean> => {
    // The place was handed over with the lease, and now belongs to another process.
    if (lease.state === 'handed-over') return true;
    try {
      // An earlier attempt may have deleted the key, or the end of the lease may have overtaken this one.
      return (await writeTo({ ...place, key, keys: [key] }, del(key))) || attempt > 0 || lease.state !== 'held';
    } catch (error) {
      // The key was deleted when the lease ended.
      if (lease.state === 'held') throw error;
      return true;
    }
  };
  const wereThere = await Promise.all(keys.map((key) => retry(client, {}, (_, attempt) => deleteOnce(key, attempt), isTransient)));
  return !wereThere.includes(false);
}
