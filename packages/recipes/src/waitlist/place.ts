import {
  type Comparison,
  ConclaveError,
  type DeleteOperation,
  del,
  get,
  isConclaveError,
  isRetryable,
  key,
  type Lease,
  type Namespace,
  type Operation,
  type PutOperation,
  put,
  retry,
  txn,
  type Value,
} from '@conclave/sdk';
import type { QueueKind } from './kind.ts';
import { disown, idleLeasesOf } from './strays.ts';
import type { Target } from './target.ts';

/** Time after which a brief place starts to watch its own keys. Most have ended by then. */
export const unwatchedMs = 40;

/** Time after which a release stops waiting for its deletion and revokes the lease. A revocation can be repeated on another member. */
const deleteMsMax = 500;
/** Number of places that one request deletes. */
const deletionsMax = 32;
/** Deletions that wait for the end of the turn of the event loop. */
const deletions = new WeakMap<
  Namespace,
  { readonly place: Place; resolve(wasThere: boolean | undefined | Promise<boolean | undefined>): void }[]
>();

/** Place in one or more queues: a key of its own in each, attached to a lease. */
export interface Place {
  readonly client: Namespace;
  readonly kind: QueueKind;
  readonly name: string;
  readonly queues: readonly string[];
  /** First of the keys. */
  readonly key: string;
  readonly keys: readonly string[];
  readonly lease: Lease;
  /** Whether no one else uses the lease for as long as the place exists. */
  readonly ownsLease: boolean;
  /** Revision at which the keys were created; 0 until the store has answered. */
  token: bigint;
  /** Set if a request to create the keys may still be on its way. It would create them again for the next user of the lease. */
  mayArriveLate: boolean;
  /** Set if an earlier place of the lease had one of the keys, which a late request may have created again. */
  mayFindStray: boolean;
  /** Set once the holder has read the key. It names the lease, to which any process may then have attached keys. */
  isLeaseKnown: boolean;
  /** Queue in which the place has waited last. */
  blockedIn: string | undefined;
  successor: Successor | undefined;
  /** Result of the target's `onEntered`. */
  onLeft: (() => void) | undefined;
}

/** Results of the reads of a waiting place, from one transaction. */
export interface ReadResults {
  readonly responses: readonly unknown[];
  readonly revision: bigint;
}

/** Place of the same client that waits for this one. The release makes its reads, in the same transaction. */
interface Successor {
  readonly reads: readonly Operation[];
  /** Set once a release is on its way with the reads. Its answer then wakes the place, although the event may come first. */
  isServed: boolean;
  /** Called when the place has left. `results` is undefined if its release has not made the reads. Later calls have no effect. */
  wake(results: ReadResults | undefined): void;
}

/** Recent places of each client, in which a new place looks for its predecessor. */
const entered = new WeakMap<Namespace, Place[]>();
const enteredMax = 256;

export function placeOf({ client, kind, name, queues = [name] }: Target, lease: Lease, ownsLease: boolean): Place {
  const end = `/${kind.keyPart}${lease.id.toString(16)}`;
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
    isLeaseKnown: false,
    blockedIn: undefined,
    successor: undefined,
    onLeft: undefined,
  };
}

/**
 * Returns a condition that holds while the keys of the place exist and the lease belongs to this process. After a hand-over,
 * another process continues with the same keys.
 */
export function guardOf({ key: first, keys, lease, token }: Place): Comparison {
  const isThere = (own: string): Comparison => key(own).createRevision.equals(token);
  if (lease.guards.length === 0 && keys.length === 1) return isThere(first);
  return { ...isThere(first), and: [...keys.slice(1).map(isThere), ...lease.guards] };
}

/**
 * Writes to the key of the place. Returns false if the place is gone, or was handed over with its lease.
 *
 * @throws ConclaveError `guard-failed`
 */
export async function writeTo(place: Place, operation: PutOperation | DeleteOperation): Promise<boolean> {
  const { succeeded } = await place.client.txn().if(guardOf(place)).then(operation).commit();
  if (!succeeded) await assertGone(place);
  return succeeded;
}

/**
 * Replaces the value of the place, so that a late copy of the request cannot undo a later change. Resolves with the revision of the
 * write, or with undefined where {@link writeTo} returns false.
 *
 * @param known - revision at which the key was probably written last
 * @throws ConclaveError `guard-failed`
 */
export async function replaceValue(place: Place, value: Value, known: bigint): Promise<bigint | undefined> {
  const { client, key: own, lease } = place;
  for (let expected = known; ; ) {
    const result = await client
      .txn()
      .if(guardOf(place), key(own).modRevision.equals(expected))
      .then(put(own, value, { lease }))
      .else(get(own))
      .commit();
    if (result.succeeded) return result.revision;
    const [stored] = result;
    if (stored?.createRevision !== place.token || stored.modRevision === expected || lease.state !== 'held') break;
    expected = stored.modRevision;
  }
  await assertGone(place);
  return undefined;
}

/** Throws if the guard of the place has failed although the place is still there. */
async function assertGone({ client, key: own, lease, token }: Place): Promise<void> {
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

/** Notes that the store has taken the place, so that a successor in this client needs no watch and no call of its own. */
export function noteEntered(place: Place): void {
  const { client, kind, ownsLease, keys } = place;
  if (!kind.isBrief || !ownsLease || keys.length > 1) return;
  const places = entered.get(client) ?? [];
  if (places.push(place) === 1) entered.set(client, places);
  if (places.length > enteredMax) places.shift();
}

/** Returns the place of the same client that has this key, if it is older and has not begun to leave. */
export function predecessorOf({ client, token }: Place, key: string): Place | undefined {
  const other = entered.get(client)?.findLast((one) => one.key === key);
  return other !== undefined && other.token < token && other.successor === undefined ? other : undefined;
}

/** Leaves the queues. Returns false if the store has shown that a key was gone before. */
export async function leave(place: Place, isLost = false): Promise<boolean> {
  const places = entered.get(place.client);
  const at = places?.indexOf(place) ?? -1;
  if (at >= 0) places?.splice(at, 1);
  try {
    return await remove(place, isLost);
  } finally {
    place.successor?.wake(undefined);
  }
}

async function remove(place: Place, isLost: boolean): Promise<boolean> {
  const { kind, lease, keys } = place;
  if (!place.ownsLease) return !(await Promise.all(keys.map((own) => removeKey({ ...place, key: own, keys: [own] })))).includes(false);
  if (isLost || !kind.isBrief || place.token === 0n || lease.state !== 'held') return await lease.revoke().then(() => true);
  const wasThere = await deleteKeys(place);
  if (wasThere === true && !place.isLeaseKnown && keepLeaseForReuse(place)) {
    disown(place);
    return true;
  }
  try {
    await lease.revoke();
  } catch (error) {
    // If no key is left, the rest is only a lease that expires.
    if (wasThere === undefined || (!wasThere && keys.length > 1)) throw error;
  }
  return wasThere ?? true;
}

/**
 * Deletes the keys of a place, if all are still there. Resolves with undefined if no answer comes soon. The first deletion in a turn of
 * the event loop is sent at once, and the others share requests at its end.
 */
function deleteKeys(place: Place): Promise<boolean | undefined> {
  const { client, keys, successor } = place;
  const waiting = deletions.get(client);
  if (waiting === undefined) {
    deletions.set(client, []);
    client.runtime.endOfTurn(() => deleteWaiting(client));
  } else if (keys.length === 1 && successor === undefined) {
    return new Promise((resolve) => waiting.push({ place, resolve }));
  }
  return deleteAlone(place);
}

async function deleteAlone(place: Place): Promise<boolean | undefined> {
  const { client, keys, successor } = place;
  if (successor !== undefined) successor.isServed = true;
  // Sorted, so that watchers get the same events as when the lease ends.
  const operations: Operation[] = (keys.length === 1 ? keys : keys.toSorted()).map((own) => del(own));
  const removal = client
    .txn()
    .if(guardOf(place))
    .then(...operations, ...(successor?.reads ?? []));
  const result = await answerTo(client, removal.commit());
  successor?.wake(result?.succeeded ? { responses: result.responses.slice(keys.length), revision: result.revision } : undefined);
  return result?.succeeded;
}

function deleteWaiting(client: Namespace): void {
  const waiting = deletions.get(client) ?? [];
  deletions.delete(client);
  while (waiting.length > 0) {
    const batch = waiting.splice(0, deletionsMax);
    const removals = batch.map(({ place }) => txn().if(guardOf(place)).then(del(place.key)));
    const request = client.txn().then(...removals);
    const call = request.commit().catch((error: unknown) => {
      // The store may have refused the request because of one place, which must not affect the others.
      if (isConclaveError(error) && error.outcome === 'not-applied' && !isRetryable(error)) return 'refused' as const;
      throw error;
    });
    void answerTo(client, call).then((result) => {
      for (const [at, { place, resolve }] of batch.entries())
        resolve(result === 'refused' ? deleteAlone(place) : result?.responses[at]?.succeeded);
    });
  }
}

/** Resolves with undefined if a deletion fails, or is not answered soon. */
function answerTo<Result>(client: Namespace, call: Promise<Result>): Promise<Result | undefined> {
  return new Promise((resolve) => {
    const timer = client.runtime.timer(deleteMsMax, () => resolve(undefined), { background: true });
    const end = (result: Result | undefined): void => {
      timer.cancel();
      resolve(result);
    };
    call.then(end, () => end(undefined));
  });
}

/** Keeps the lease of a place without keys for a later place. Returns false if it must be revoked instead. */
export function keepLeaseForReuse({ client, kind, lease, mayArriveLate }: Place): boolean {
  return kind.isBrief && !mayArriveLate && idleLeasesOf(client).putIdle?.(lease) === true;
}

/** Deletes the key of a place on a shared lease, if it still belongs to the place. Retries while the outcome is unknown. */
function removeKey(place: Place): Promise<boolean> {
  const { client, lease } = place;
  const removeOnce = async (_: unknown, attempt: number): Promise<boolean> => {
    // The place was handed over with the lease, and now belongs to another process.
    if (lease.state === 'handed-over') return true;
    try {
      // An earlier attempt may have deleted the key, or the end of the lease may have overtaken this one.
      return (await writeTo(place, del(place.key))) || attempt > 0 || lease.state !== 'held';
    } catch (error) {
      // The key was deleted when the lease ended.
      if (lease.state === 'held') throw error;
      return true;
    }
  };
  return retry(client, {}, removeOnce, isTransient);
}

/** Whether a write to a place may succeed later: also when the session's own key is missing, which the session puts again. */
export function isTransient(error: unknown): boolean {
  return isRetryable(error, 'guard-failed');
}
