import type { Lease, Namespace } from '@conclave/sdk';
import type { Place } from './place.ts';

/**
 * Names under which a caller's lease has a place in this process. The store knows them as well, but a request is retried after a
 * lost response, and the key that the retry finds could belong to another call with the same lease.
 */
const places = new WeakMap<Lease, WeakMap<Namespace, Set<string>>>();
/** Tokens of those places, once the store has answered. They detect two namespace objects for the same keys. */
const tokens = new WeakMap<Lease, Set<bigint>>();

/** Claims a name for a place of the lease. Returns false if the lease already has that place. */
export function claim(lease: Lease, client: Namespace, name: string): boolean {
  const names = namesUnder(lease, client);
  if (names.has(name)) return false;
  names.add(name);
  return true;
}

export function disclaim({ lease, client, name, token }: Pick<Place, 'lease' | 'client' | 'name' | 'token'>): void {
  namesUnder(lease, client).delete(name);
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

function namesUnder(lease: Lease, client: Namespace): Set<string> {
  const clients = places.get(lease) ?? new WeakMap<Namespace, Set<string>>();
  places.set(lease, clients);
  const names = clients.get(client) ?? new Set<string>();
  clients.set(client, names);
  return names;
}
