import type { Lease, Namespace } from '@conclave/sdk';
import type { Place } from './place.ts';

/**
 * Keys of the places that a caller's lease has in this process. The store knows them as well, but a request is retried after a
 * lost response, and the key that the retry finds could belong to another call with the same lease.
 */
const places = new WeakMap<Lease, WeakMap<Namespace, Set<string>>>();
/** Tokens of those places, once the store has answered. They detect two namespace objects for the same keys. */
const tokens = new WeakMap<Lease, Set<bigint>>();

/** Claims the keys of a place. Returns false if the lease already has one of them. */
export function claim({ lease, client, keys }: Pick<Place, 'lease' | 'client' | 'keys'>): boolean {
  const claimed = keysUnder(lease, client);
  if (keys.some((key) => claimed.has(key))) return false;
  for (const key of keys) claimed.add(key);
  return true;
}

export function disclaim({ lease, client, keys, token }: Pick<Place, 'lease' | 'client' | 'keys' | 'token'>): void {
  for (const key of keys) keysUnder(lease, client).delete(key);
  tokens.get(lease)?.delete(token);
}

/** Claims a place by its token. Returns false if another call claimed it through another namespace object. */
export function claimToken(lease: Lease, token: bigint): boolean {
  const known = tokens.get(lease) ?? new Set<bigint>();
  tokens.set(lease, known);
  if (known.has(token)) return false;
  known.add(token);
  return true;
}

/** Returns whether a call has claimed the place. */
export function isClaimed(lease: Lease, token: bigint): boolean {
  return tokens.get(lease)?.has(token) === true;
}

function keysUnder(lease: Lease, client: Namespace): Set<string> {
  const clients = places.get(lease) ?? new WeakMap<Namespace, Set<string>>();
  places.set(lease, clients);
  const keys = clients.get(client) ?? new Set<string>();
  clients.set(client, keys);
  return keys;
}
