import {
  type Comparison,
  ConclaveError,
  type DeleteOperation,
  get,
  isRetryable,
  key,
  type Lease,
  type Namespace,
  type Operation,
  type PutOperation,
  put,
  type RequestOptions,
  type Value,
} from '@conclave/sdk';
import type { QueueKind } from './kind.ts';
import type { Target } from './target.ts';

/** Time after which the waiter of a lock or permit starts to watch its own keys. Most have been released by then. */
export const unwatchedMs = 40;

/**
 * Participant in one or more queues, with a key in each that is attached to a lease. It stays a `Waiter` while it holds the lock, permit or
 * leadership. Messages and the public API call its keys its *place*.
 */
export interface Waiter {
  readonly client: Namespace;
  readonly kind: QueueKind;
  readonly name: string;
  readonly queues: readonly string[];
  /** First of the keys. */
  readonly key: string;
  readonly keys: readonly string[];
  readonly lease: Lease;
  /** Whether no one else uses the lease for as long as the waiter exists. */
  readonly ownsLease: boolean;
  /** Revision at which the keys were created; 0 until the store has answered. */
  token: bigint;
  /** Set if a request to create the keys may still be on its way. It would create them again for the next user of the lease. */
  mayArriveLate: boolean;
  /** Set if an earlier waiter of the lease had one of the keys, which a late request may have created again. */
  mayFindStray: boolean;
  /** Set once the holder has read the key. It names the lease, to which any process may then have attached keys. */
  isLeaseExposed: boolean;
  /** Queue that last made the waiter wait. A timeout error names its holder. */
  blockedIn: string | undefined;
  successor: Successor | undefined;
  /** Cleanup that the target's `onEntered` has returned. */
  onLeft: (() => void) | undefined;
}

/** Results of the reads with which a waiter checks its turn, from one transaction. */
export interface ReadResults {
  readonly responses: readonly unknown[];
  readonly revision: bigint;
}

/** Next waiter of the same client. The release of its predecessor makes its reads in the same transaction, which saves a request. */
interface Successor {
  readonly reads: readonly Operation[];
  /** Set once a release is on its way with the reads. Its answer then wakes the waiter, although the event may come first. */
  areReadsSent: boolean;
  /** Called when the predecessor has left. `results` is undefined if its release has not made the reads. Later calls have no effect. */
  wake(results: ReadResults | undefined): void;
}

/** @param id - lease that the keys are named after */
export function waiterOf({ client, kind, name, queues = [name] }: Target, lease: Lease, ownsLease: boolean, id: bigint = lease.id): Waiter {
  const end = `/${kind.keyPart}${id.toString(16)}`;
  const keys = queues.map((queue) => queue + end);
  return {
    client,
    kind,
    name,
    queues,
    key: keys[0] as string,
    keys,
    lease,
    ownsLease,
    token: 0n,
    mayArriveLate: false,
    mayFindStray: false,
    isLeaseExposed: false,
    blockedIn: undefined,
    successor: undefined,
    onLeft: undefined,
  };
}

/**
 * Returns a condition that holds while the keys of the waiter exist and the lease belongs to this process. After a hand-over,
 * another process continues with the same keys.
 */
export function guardOf({ key: first, keys, lease, token }: Waiter): Comparison {
  const isThere = (own: string): Comparison => key(own).createRevision.equals(token);
  if (lease.guards.length === 0 && keys.length === 1) return isThere(first);
  return { ...isThere(first), and: [...keys.slice(1).map(isThere), ...lease.guards] };
}

/**
 * Writes to the key of the waiter. Returns false if the waiter is gone, or was handed over with its lease.
 *
 * @throws ConclaveError `guard-failed`
 */
export async function writeTo(waiter: Waiter, operation: PutOperation | DeleteOperation): Promise<boolean> {
  const { succeeded } = await waiter.client.background.txn().if(guardOf(waiter)).then(operation).commit();
  if (!succeeded) await assertGone(waiter);
  return succeeded;
}

/**
 * Replaces the value of the waiter, so that a late copy of the request cannot undo a later change. Resolves with the revision of the
 * write, or with undefined where {@link writeTo} returns false.
 *
 * @param known - revision at which the key was probably written last
 * @throws ConclaveError `guard-failed`
 */
export async function replaceValue(waiter: Waiter, value: Value, known: bigint): Promise<bigint | undefined> {
  const { client, key: own, lease } = waiter;
  for (let expected = known; ;) {
    const result = await client
      .txn()
      .if(guardOf(waiter), key(own).modRevision.equals(expected))
      .then(put(own, value, { lease }))
      .else(get(own))
      .commit();
    if (result.succeeded) return result.revision;
    const [stored] = result;
    if (stored?.createRevision !== waiter.token || stored.modRevision === expected || lease.state !== 'held') break;
    expected = stored.modRevision;
  }
  await assertGone(waiter);
  return undefined;
}

/** Throws if the guard of the waiter has failed although the waiter is still there. */
async function assertGone({ client, key: own, lease, token }: Waiter): Promise<void> {
  if (lease.guards.length === 0 || lease.state !== 'held') return;
  if ((await client.get(own))?.createRevision === token) throw guardFailed(lease);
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
 * Returns options that send a write to the quickest member, and again if it seems lost. Only for waiters that own their leases.
 *
 * @param onCopy - called before a copy is sent
 */
export function copyable(onCopy: () => void): RequestOptions & { onCopy(): void } {
  return { onCopy };
}

/** Returns whether a write to a waiter's key may succeed later. That includes a missing session key, which the session puts again. */
export function isTransient(error: unknown): boolean {
  return isRetryable(error, 'guard-failed');
}
