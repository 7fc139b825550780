// Waiters that have a lease to themselves. Revoking it removes a waiter's keys, even if the outcome of their write is unknown.
import { ConclaveError, isConclaveError, type Lease } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { type Acquired, type Acquisition, awaitRemoval, rejectionOf } from './acquisition.ts';
import { ClientState } from './client-state.ts';
import type { Entry } from './entry.ts';
import { isLate } from './late-grants.ts';
import { LeaseState } from './lease-state.ts';
import { isBriefFailure, retryInScope } from './retry-in-scope.ts';
import { waitForTurn } from './wait-for-turn.ts';
import { isTransient, type Waiter, waiterOf } from './waiter.ts';

/** Error codes after which an idle lease is replaced by a new one. */
const unusableCodes: ReadonlySet<string> = new Set(['lease-not-found', 'lease-lost', 'lease-in-use']);

/** Queues on an idle lease, or else on a new one. Resolves with undefined if the call may not wait and the name is taken. */
export async function enterOwned(call: Acquisition, ttlSeconds: number): Promise<Acquired | undefined> {
  const { target, scope } = call;
  scope.throwIfEnded();
  const idle = target.kind.isBrief ? target.client.lease.takeIdle(ttlSeconds, target.kind.keepsSpare) : undefined;
  if (idle !== undefined) {
    const waiter = waiterOf(target, idle, true);
    try {
      return await enter(call, waiter, writeOnIdleLease);
    } catch (error) {
      // The lease was revoked, has expired during an outage, or has a key that a restore has brought back.
      if (waiter.token !== 0n || !isConclaveError(error) || !unusableCodes.has(error.code)) throw error;
    }
  }
  return await enter(call, waiterOf(target, await grant(call, ttlSeconds), true), writeOnNewLease);
}

/** Grants the lease of a waiter. A call that may wait repeats the request until its scope ends. */
export async function grant({ target: { client, kind }, scope, mayWait }: Acquisition, ttlSeconds: number): Promise<Lease> {
  let granted: Promise<Lease> | undefined;
  const send = (): Promise<Lease> => {
    granted = client.lease.grant({ ttlSeconds, signal: scope.signal });
    return granted;
  };
  const repeatIfLate = (error: unknown): Promise<Lease> => {
    if (!mayWait || !isLate(error)) throw error;
    const { signal } = scope;
    const { lateGrants } = ClientState.of(client);
    // Starts with the error, so that the warning about a lasting failure counts from now.
    return scope.race(retry(client, { signal }, (_, attempt) => (attempt === 0 ? Promise.reject(error) : lateGrants.pass(send, signal))));
  };
  try {
    // A call that may not wait does not wait for an unavailable server either.
    return await retryInScope(client, scope, send, (error) => mayWait && isTransient(error) && !isLate(error)).catch(repeatIfLate);
  } catch (error) {
    // The scope may have ended just after the answer. If this fails, the lease expires.
    granted?.then((lease) => lease.revoke()).catch(() => undefined);
    if (!isConclaveError(error, kind.timeout) || client.context.failureSince(scope.startedAt) !== undefined) throw error;
    const { code, message, outcome, details } = error;
    throw new ConclaveError({ code, outcome, details, message: `${message}: no server has answered in that time` });
  }
}

async function enter(call: Acquisition, waiter: Waiter, write: typeof writeOnNewLease): Promise<Acquired | undefined> {
  const leaseState = LeaseState.of(waiter.lease);
  waiter.mayFindStray = leaseState.occupy(waiter);
  try {
    const entry = await write(call, waiter);
    if (entry !== undefined) {
      call.onEntered(waiter, entry);
      ClientState.of(waiter.client).addWaiter(waiter);
      const revision = await waitForTurn(waiter, entry, call);
      if (revision !== undefined) return { waiter, revision };
    }
    // The name is taken. That answer holds even if the key cannot be removed and remains until its lease ends.
    if (entry === undefined && keepLease(waiter)) leaseState.vacate(waiter);
    else await abandon(waiter);
    return undefined;
  } catch (error) {
    const rejection = rejectionOf(error, waiter);
    await abandon(waiter);
    throw await rejection;
  }
}

/** Repeats the write even for a call that may not wait, because the grant has shown that a server answers. */
function writeOnNewLease(call: Acquisition, waiter: Waiter): Promise<Entry | undefined> {
  call.scope.endWith(waiter.lease);
  return retryInScope(waiter.client, call.scope, (isRepeat) => call.write(waiter, isRepeat));
}

/** Ties the call to the lease only after the write. Until then, the lease can be replaced without losing a position in the queue. */
async function writeOnIdleLease(call: Acquisition, waiter: Waiter): Promise<Entry | undefined> {
  const { client, lease } = waiter;
  const send = (isRepeat: boolean): Promise<Entry | undefined> => {
    lease.assertHeld();
    return call.write(waiter, isRepeat);
  };
  const entry = await retryInScope(client, call.scope, send, call.mayWait ? isTransient : isBriefFailure);
  if (entry === undefined) return undefined;
  lease.assertHeld();
  call.scope.endWith(lease);
  return entry;
}

function abandon(waiter: Waiter): Promise<void> {
  return awaitRemoval(waiter, releaseOwned(waiter));
}

/**
 * Deletes the keys of a waiter, wakes its successor, and keeps or revokes its lease. Returns false if the store has shown that a key was
 * gone before.
 */
export async function releaseOwned(waiter: Waiter, isLost = false): Promise<boolean> {
  const { client, kind, lease, successor } = waiter;
  const state = ClientState.of(client);
  state.removeWaiter(waiter);
  if (isLost || !kind.isBrief || waiter.token === 0n || lease.state !== 'held') return await deleteByRevoking(waiter);

  if (successor !== undefined) successor.areReadsSent = true;
  const { outcome, results } = await state.deleter.delete(waiter, successor?.reads);
  successor?.wake(results);

  if (outcome === 'deleted' && keepLease(waiter)) {
    LeaseState.of(lease).vacate(waiter);
    // Lets the successor begin before the caller goes on, because the whole queue waits for it.
    if (successor !== undefined) await new Promise<void>((resolve) => client.runtime.endOfTurn(resolve));
    return true;
  }
  try {
    await lease.revoke();
  } catch (error) {
    // A lease without keys blocks nobody until it expires.
    const mayHaveKeys = outcome === 'unknown' || (outcome === 'missing' && waiter.keys.length > 1);
    if (mayHaveKeys) failRelease(waiter, error);
  }
  return outcome !== 'missing';
}

/** Keeps the lease of a waiter without keys for a later waiter. Returns false if it must be revoked instead. */
function keepLease({ client, kind, lease, mayArriveLate, isLeaseExposed }: Waiter): boolean {
  return kind.isBrief && !mayArriveLate && !isLeaseExposed && client.lease.putIdle(lease);
}

/** Ends the keys together with the lease. The response does not show whether they still existed. */
async function deleteByRevoking(waiter: Waiter): Promise<true> {
  try {
    await waiter.lease.revoke();
    return true;
  } catch (error) {
    return failRelease(waiter, error);
  } finally {
    waiter.successor?.wake(undefined);
  }
}

/** Throws the error of a revocation, and leaves further attempts to the client. */
function failRelease({ client, lease }: Waiter, error: unknown): never {
  if (isTransient(error)) client.lease.revokeLater(lease);
  throw error;
}
