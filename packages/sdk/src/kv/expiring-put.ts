// Writes of keys that expire. Nothing renews their leases.

import { typeOf } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import { ConclaveError, invalidArgument, isConclaveError, withOutcome } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';
import { KnownOptions } from '../known-options.ts';
import type { Lease } from '../lease/lease.ts';
import type { LeaseNeed, SharedLeases } from '../lease/shared-leases.ts';
import type { Namespace } from '../namespace.ts';
import { PolicyView } from '../policy/policy-view.ts';
import { pause, waitUntil } from '../timing/wait-until.ts';
import { key as keyOf } from './comparison.ts';
import {
  type ExpiryOptions,
  get,
  type HeldLease,
  hasLease,
  hasTtl,
  notLease,
  type PutOptions,
  put,
  putOptions,
  ttlBesideLease,
  type WriteOptions,
} from './operation.ts';
import type { PutResult } from './result.ts';
import { assertTtl, copyOfBytes, idOf, type Key, toBytes, toValueBytes, type Value } from './text.ts';

/** Options of {@link putIfAbsent}. */
export interface PutIfAbsentOptions extends ExpiryOptions, Pick<PutOptions, 'lease'>, RequestOptions {}

/** Pauses before the reads that look for a write whose response was lost. Together they outlast an election. */
const lookUpPausesMs = [0, 100, 400, 1_500];

/** Keys with a long time share leases, and may then last this much longer. */
const sharingSeconds = 60;
const sharedTtlSecondsMin = 3_600;
/** Keeps the grant within the longest lease that etcd accepts. */
const sharedTtlSecondsMax = 9_000_000_000 - sharingSeconds;

const putIfAbsentOptions = new KnownOptions<PutIfAbsentOptions>('putIfAbsent', {
  ttlSeconds: true,
  lease: true,
  deadlineMs: true,
  signal: true,
});

/**
 * Writes a key unless it exists. Returns true if this call wrote it, and false if it existed. A key that exists keeps its value and
 * its time. The user needs the permission to read and to write the key.
 *
 * If the response is lost, a call with `ttlSeconds` looks for its own write, and returns true if it finds it. Otherwise the call rejects
 * with the outcome `unknown`. A second call could then return false because of the first, so store an id of the writer as the value if you
 * need to tell them apart.
 *
 * With `ttlSeconds`, the call reads the key first, so a refused attempt usually costs only that read. Attempts that race for an absent key
 * each cost a lease, which the losers revoke. From an hour on, a client's first key in a minute has the exact time. Further ones share
 * leases, and can last a minute longer.
 *
 * @throws ConclaveError `invalid-argument`, `permission-denied`, `unavailable`, `deadline-exceeded`, …
 * @example
 * ```ts
 * const isFirst = await putIfAbsent(client, 'cooldowns/ada', '', { ttlSeconds: 60 });
 * console.log(isFirst); // true
 * ```
 */
export async function putIfAbsent(
  client: Namespace | PolicyView<unknown>,
  key: Key,
  value: Value,
  options?: PutIfAbsentOptions,
): Promise<boolean> {
  const given = putIfAbsentOptions.check(notLease(options)) ?? {};
  if (client instanceof PolicyView)
    return await client.write(putIfAbsentOptions, given, putIfAbsent.bind(undefined, client.plain, copyOfBytes(key), copyOfBytes(value)));
  if (typeof client?.txn !== 'function') throw invalidArgument(`putIfAbsent needs a client or a namespace first, not ${typeOf(client)}`);
  return await writeIfAbsent(client.background, { key, value }, given).finally(client.context.addWrite('a put', key));
}

async function writeIfAbsent(client: Namespace, { key, value }: ExpiringPut, given: PutIfAbsentOptions): Promise<boolean> {
  const keyBytes = toBytes(copyOfBytes(key), 'a key');
  const valueBytes = toValueBytes(copyOfBytes(value), key);
  const rest = restOf(client, given);
  const putUnder = (lease: PutOptions['lease']) =>
    client
      .txn()
      .if(keyOf(keyBytes).missing())
      .then(put(keyBytes, valueBytes, { lease }));
  if (!hasTtl(given)) return (await putUnder(given.lease ?? undefined).commit(rest())).succeeded;
  assertTtl(given.ttlSeconds);
  if (hasLease(given)) throw ttlBesideLease();
  // Most attempts during a cooldown are refused. This read spares each of them a grant and a revocation.
  if ((await client.list(keyBytes, { countOnly: true, ...rest() })).count > 0) return false;
  // The call knows its own write by the lease, so no other write of this key may have the same one.
  return await underLease(client, { kind: 'putIfAbsent', key: keyBytes, ttlSeconds: given.ttlSeconds, rest }, async (lease) => {
    try {
      const result = await putUnder(lease).else(get(keyBytes)).commit(rest());
      // A proxy may have sent the request twice, and then the first copy wrote the key.
      return result.succeeded || result[0]?.lease === lease.id;
    } catch (error) {
      // The write is not sent again: a late copy could bring back a key that was deleted.
      if (isRetryable(error) && error.outcome === 'unknown' && (await appearsUnder(client, { key: keyBytes, lease }, rest))) return true;
      throw error;
    }
  });
}

/** Returns whether the key is seen with the lease. Reads it several times while it is absent, because the write may still be under way. */
async function appearsUnder(
  client: Namespace,
  { key, lease }: { readonly key: Key; readonly lease: HeldLease },
  rest: () => RequestOptions,
): Promise<boolean> {
  for (const pauseMs of lookUpPausesMs) {
    const { deadlineMs = Number.POSITIVE_INFINITY, signal } = rest();
    if (pauseMs >= deadlineMs) break;
    await pause(client.lease.engine ?? client, pauseMs, signal);
    // The caller gets the error of the write, which says more than that of the read.
    const found = await client.list(key, rest()).catch(() => undefined);
    if (found?.count !== 0) return found?.kvs[0]?.lease === lease.id;
  }
  return false;
}

interface ExpiringPut {
  readonly key: Key;
  readonly value: Value;
}

/** Implements `put` with the option `ttlSeconds`. */
export async function putExpiring(
  client: Namespace,
  { key, value }: ExpiringPut,
  options: PutOptions & WriteOptions & { readonly ttlSeconds: number },
): Promise<PutResult> {
  putOptions.check(notLease(options));
  assertTtl(options.ttlSeconds);
  const { ttlSeconds, ...others } = options;
  const ownKey = copyOfBytes(key);
  const ownValue = copyOfBytes(value);
  const rest = restOf(client, options);
  const write = (lease: HeldLease): Promise<PutResult> => client.put(ownKey, ownValue, { ...others, ...rest(), lease });
  return await underLease(client, { kind: 'put', key: toBytes(ownKey), ttlSeconds, rest }, write);
}

interface ExpiringWrite {
  /** The two kinds never share a lease, or `putIfAbsent` could take the key of a `put` for its own. */
  readonly kind: 'put' | 'putIfAbsent';
  readonly key: Uint8Array;
  readonly ttlSeconds: number;
  rest(this: void): RequestOptions;
}

/** Writes under a shared lease if the key may have one, and otherwise under its own. */
async function underLease<Result>(
  client: Namespace,
  { kind, key, ttlSeconds, rest }: ExpiringWrite,
  write: (lease: HeldLease) => Promise<Result>,
): Promise<Result> {
  const leases = client.lease.expiring;
  const need = { group: `${kind} ${ttlSeconds} ${idOf(client.context.prefix)}`, key: idOf(key), ttlSeconds, sharingSeconds };
  // A cooldown that is set again each day would otherwise end a minute later each time.
  const isAlone =
    ttlSeconds < sharedTtlSecondsMin || ttlSeconds > sharedTtlSecondsMax || (kind === 'putIfAbsent' && leases.standsAlone(need));
  const shared = isAlone ? undefined : await sharedLease(leases, need, rest()).catch(failBeforeWrite);
  if (shared === undefined) return await underNewLease(client, ttlSeconds, rest, write);
  try {
    return await write({ id: shared, assertHeld() {} });
  } catch (error) {
    // The lease may have been revoked, or have a key that this user may no longer write.
    const mayBeLease = isConclaveError(error, 'lease-not-found') || isConclaveError(error, 'permission-denied');
    if (!mayBeLease || error.outcome !== 'not-applied') throw error;
    const result = await underNewLease(client, ttlSeconds, rest, write);
    leases.forget(need.group);
    return result;
  }
}

/** Returns the id of a shared lease, or undefined if its grant by another call has failed. */
async function sharedLease(leases: SharedLeases, need: LeaseNeed, options: RequestOptions): Promise<bigint | undefined> {
  const limit = new TimeLimit(leases.engine, options);
  limit.check();
  const joined = leases.join(need);
  // The grant has the deadline of another call, which may be shorter.
  if (joined !== undefined) return (await limit.until(joined.catch(() => undefined)))?.id;
  // At the deadline the grant fails by itself, with the better message.
  const untilAborted = new TimeLimit(leases.engine, { signal: options.signal, deadlineMs: Number.POSITIVE_INFINITY });
  return (await untilAborted.until(leases.grant(need, options.deadlineMs))).id;
}

/** Rethrows the error of a grant. The write was never sent, so the outcome is `not-applied`. */
function failBeforeWrite(error: unknown): never {
  throw isConclaveError(error) && error.outcome !== 'not-applied' ? withOutcome(error, 'not-applied') : error;
}

/** Returns a function that gives the options for the next request, so that all requests share one deadline. */
function restOf({ runtime, context }: Namespace, { deadlineMs = context.deadlineMs, signal }: RequestOptions): () => RequestOptions {
  const startedAt = runtime.monotonic();
  // Leaves the check of a bad value to the request.
  if (typeof deadlineMs !== 'number' || !(deadlineMs > 0)) return () => ({ deadlineMs, signal });
  return () => ({ deadlineMs: Math.max(0, deadlineMs - (runtime.monotonic() - startedAt)), signal });
}

/** Grants a lease for one write. Revokes it only if that write certainly had no effect: it returns false, or fails with that outcome. */
async function underNewLease<Result>(
  client: Namespace,
  ttlSeconds: number,
  rest: () => RequestOptions,
  write: (lease: HeldLease) => Promise<Result>,
): Promise<Result> {
  const lease = await client.lease.grant({ ttlSeconds, keepAlive: false, ...rest() }).catch(failBeforeWrite);
  try {
    // Only the server decides whether the lease still exists. The client's cautious clock also counts the wait for the grant.
    const result = await write({ id: lease.id, assertHeld() {} });
    if (result === false) await revokeUnused(client, lease, rest());
    return result;
  } catch (error) {
    if (!isConclaveError(error) || error.outcome !== 'not-applied') throw error;
    if (error.code === 'lease-not-found') throw expiredEarly(lease, error);
    // A request to a store that is unavailable would keep the process alive.
    if (isRetryable(error)) client.lease.revokeLater(lease);
    else await revokeUnused(client, lease, rest());
    throw error;
  } finally {
    // Frees the timer and the object, which would otherwise stay for the whole TTL.
    lease.end('handed-over', 'it belongs to its key');
  }
}

/** Waits for the revocation as long as the options allow. It continues after that, and a closing client waits for it. */
function revokeUnused(client: Namespace, lease: Lease, options: RequestOptions): Promise<void> {
  const letClose = client.lease.beforeClose(() => undefined);
  const revoked = lease
    .revoke()
    .catch(() => client.lease.revokeLater(lease))
    .finally(letClose);
  return waitUntil<void>(
    client,
    options,
    (resolve) => void revoked.then(resolve),
    () => undefined,
  );
}

function expiredEarly({ ttlSeconds }: Lease, cause: ConclaveError): ConclaveError {
  const message = `the key was not written, because its ${ttlSeconds} s had passed before the store got to it: try again, or raise ttlSeconds`;
  return new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'not-applied', cause });
}
