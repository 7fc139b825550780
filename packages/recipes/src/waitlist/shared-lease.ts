// Waiters on the lease of a session or a caller. That lease outlives the waiter, so each key must be deleted.
import { del, isConclaveError, type KeyValue, type Lease, type Session } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { type Acquired, type Acquisition, awaitRemoval, rejectionOf } from './acquisition.ts';
import { type Entry, leaseInUse } from './entry.ts';
import { LeaseState } from './lease-state.ts';
import { retryInScope } from './retry-in-scope.ts';
import { Scope } from './scope.ts';
import { waitForTurn } from './wait-for-turn.ts';
import { isTransient, type Waiter, waiterOf, writeTo } from './waiter.ts';

/** Last request to write a waiter's keys, if there was one. */
type Sent = Promise<Entry | undefined> | undefined;

/** Returns the lease of a session, once it has one. @throws ConclaveError `session-closed`, `lease-handed-over` */
export async function leaseOf(session: Session, scope: Scope): Promise<Lease> {
  const hasNone = (): boolean => session.state.state === 'connecting' || session.state.state === 'lost';
  while (hasNone()) {
    await scope.wait((resolve) => {
      const status = session.status().subscribe(() => hasNone() || resolve());
      return () => status.unsubscribe();
    });
  }
  return session.lease;
}

/** Queues on the lease. Resolves with undefined if the call may not wait and the name is taken. */
export async function enterShared(call: Acquisition, lease: Lease): Promise<Acquired | undefined> {
  const waiter = waiterOf(call.target, lease, false);
  const leaseState = LeaseState.of(lease);
  if (!leaseState.claimKeys(waiter)) throw leaseInUse(waiter);
  waiter.mayFindStray = leaseState.occupy(waiter);
  let sent: Sent;
  try {
    call.scope.endWith(lease);
    const entry = await retryInScope(waiter.client, call.scope, (isRepeat) => {
      sent = call.write(waiter, isRepeat);
      return sent;
    });
    if (entry !== undefined) {
      if (!leaseState.claimToken(entry.token)) throw leaseInUse(waiter);
      call.onEntered(waiter, entry);
      const revision = await waitForTurn(waiter, entry, call);
      if (revision !== undefined) return { waiter, revision };
    }
    // The name is taken. That answer holds even if the key cannot be removed and remains until its lease ends.
    if (entry === undefined) leaseState.vacate(waiter);
    else await abandon(waiter, sent);
    return undefined;
  } catch (error) {
    const rejection = rejectionOf(error, waiter);
    // With this error, the keys belong to another call.
    if (isConclaveError(error, 'lease-in-use')) leaseState.dropClaims(waiter);
    else await abandon(waiter, sent);
    throw await rejection;
  }
}

async function abandon(waiter: Waiter, sent: Sent): Promise<void> {
  await awaitRemoval(waiter, waiter.token === 0n ? releaseIfWritten(waiter, sent) : releaseShared(waiter));
  waiter.onLeft?.();
  LeaseState.of(waiter.lease).vacate(waiter);
}

/** Releases a waiter whose write had no answer yet. Waits for that answer first, so that the key cannot be written later. */
async function releaseIfWritten(waiter: Waiter, sent: Sent): Promise<void> {
  const [answer] = await Promise.allSettled([sent]);
  if (answer.status === 'fulfilled') {
    if (answer.value !== undefined) await releaseUnclaimed(waiter, answer.value.token);
    return;
  }
  // The write was rejected. If the key exists, it belongs to an earlier waiter of the same lease.
  if (!isTransient(answer.reason)) return;
  const own = await readUntilAnswered(waiter);
  if (own !== undefined) await releaseUnclaimed(waiter, own.createRevision);
}

async function releaseUnclaimed(waiter: Waiter, token: bigint): Promise<void> {
  if (!LeaseState.of(waiter.lease).isClaimed(token)) await releaseShared({ ...waiter, token });
}

/**
 * Reads the contender's key. Retries until there is an answer or the lease ends, because the owner of the lease may renew it, and
 * the key with it, for any length of time.
 */
async function readUntilAnswered(waiter: Waiter): Promise<KeyValue | undefined> {
  const { client, key: own, lease } = waiter;
  const scope = new Scope(waiter);
  try {
    scope.endWith(lease);
    return await retryInScope(client, scope, () => client.get(own));
  } finally {
    scope.close();
  }
}

/** Deletes each key that still belongs to the waiter. Retries while the outcome is unknown, because the lease cannot be revoked. */
export async function releaseShared(waiter: Waiter): Promise<boolean> {
  const { client, lease, keys } = waiter;
  const deleteOnce = async (key: string, attempt: number): Promise<boolean> => {
    // The key was handed over with the lease, and now belongs to another process.
    if (lease.state === 'handed-over') return true;
    try {
      // An earlier attempt may have deleted the key, or the end of the lease may have overtaken this one.
      return (await writeTo({ ...waiter, key, keys: [key] }, del(key))) || attempt > 0 || lease.state !== 'held';
    } catch (error) {
      // The key was deleted when the lease ended.
      if (lease.state === 'held') throw error;
      return true;
    }
  };
  const wereThere = await Promise.all(keys.map((key) => retry(client, {}, (_, attempt) => deleteOnce(key, attempt), isTransient)));
  return !wereThere.includes(false);
}
