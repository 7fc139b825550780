// Writes of keys that expire. Each gets a lease of its own, which nothing renews.
import { KnownOptions } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import { invalidArgument, isConclaveError, withOutcome } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';
import type { Lease } from '../lease/lease.ts';
import type { Namespace } from '../namespace.ts';
import { key as keyOf } from './comparison.ts';
import { type ExpiryOptions, get, hasTtl, type PutOptions, put, type WriteOptions } from './operation.ts';
import type { PutResult } from './result.ts';
import { assertTtl, type Key, toBytes, toValueBytes, typeOf, type Value } from './text.ts';

/** Options of {@link putIfAbsent}. */
export interface PutIfAbsentOptions extends ExpiryOptions, Pick<PutOptions, 'lease'>, RequestOptions {}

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
 * If the response is lost, the call rejects with the outcome `unknown`. A second call could then return false because of the first,
 * so store an id of the writer as the value if you need to tell them apart.
 *
 * @throws ConclaveError `invalid-argument`, `lease-lost`, `permission-denied`, `unavailable`, `deadline-exceeded`, …
 * @example
 * ```ts
 * const isFirst = await putIfAbsent(client, 'cooldowns/ada', '', { ttlSeconds: 60 });
 * console.log(isFirst); // true
 * ```
 */
export async function putIfAbsent(client: Namespace, key: Key, value: Value, options?: PutIfAbsentOptions): Promise<boolean> {
  if (typeof client?.txn !== 'function') throw invalidArgument(`putIfAbsent needs a client or a namespace first, not ${typeOf(client)}`);
  const given = options ?? {};
  const objection = putIfAbsentOptions.objection(given);
  if (objection !== undefined) throw invalidArgument(objection);
  const keyBytes = toBytes(key, 'a key');
  const valueBytes = toValueBytes(value, key);
  const rest = restOf(client, given);
  const putUnder = (lease: PutOptions['lease']) =>
    client
      .txn()
      .if(keyOf(keyBytes).missing())
      .then(put(keyBytes, valueBytes, { lease }));
  if (!hasTtl(given)) return (await putUnder(given.lease ?? undefined).commit(rest())).succeeded;
  assertExpiry(given);
  // Most attempts during a cooldown are refused. This read spares each of them a grant and a revocation.
  if ((await client.list(keyBytes, { countOnly: true, ...rest() })).count > 0) return false;
  return await underNewLease(client, given.ttlSeconds, rest, async (lease) => {
    const result = await putUnder(lease).else(get(keyBytes)).commit(rest());
    // A proxy may have sent the request twice, and then the first copy wrote the key.
    return result.succeeded || result[0]?.lease === lease.id;
  });
}

/** Implements `put` with the option `ttlSeconds`. */
export async function putExpiring(
  client: Namespace,
  { key, value }: { readonly key: Key; readonly value: Value },
  options: PutOptions & WriteOptions & { readonly ttlSeconds: number },
): Promise<PutResult> {
  assertExpiry(options);
  const { ttlSeconds, ...others } = options;
  const rest = restOf(client, options);
  return await underNewLease(client, ttlSeconds, rest, (lease) => client.put(key, value, { ...others, ...rest(), lease }));
}

function assertExpiry({ ttlSeconds, lease, ignoreLease }: PutOptions & { readonly ttlSeconds: number }): void {
  assertTtl(ttlSeconds);
  const other = (lease ?? undefined) !== undefined ? 'lease' : ignoreLease === true ? 'ignoreLease' : undefined;
  if (other !== undefined)
    throw invalidArgument(`ttlSeconds gives the key a new lease, so it cannot be combined with ${other}: remove one of them`);
}

/** Returns a function that gives the options for the next request, so that all requests share the caller's deadline. */
function restOf({ runtime }: Namespace, { deadlineMs, signal }: RequestOptions): () => RequestOptions {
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
  write: (lease: Lease) => Promise<Result>,
): Promise<Result> {
  const lease = await client.lease.grant({ ttlSeconds, keepAlive: false, ...rest() }).catch((error: unknown) => {
    // The outcome is that of the key, which was not sent.
    throw isConclaveError(error) && error.outcome !== 'not-applied' ? withOutcome(error, 'not-applied') : error;
  });
  const revoke = (): Promise<void> => lease.revoke(rest()).catch(() => client.lease.revokeLater(lease));
  try {
    const result = await write(lease);
    if (result === false) await revoke();
    return result;
  } catch (error) {
    if (!isConclaveError(error) || error.outcome !== 'not-applied') throw error;
    // The caller does not wait a second time for a store that is unavailable.
    if (isRetryable(error)) client.lease.revokeLater(lease);
    else await revoke();
    throw error;
  } finally {
    // Frees the timer and the object, which would otherwise stay for the whole TTL.
    lease.end('handed-over', 'it belongs to its key');
  }
}
