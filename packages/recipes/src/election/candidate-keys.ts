/** Names the processes of candidates in keys beside the election, because the value of a candidate belongs to the program. */

import type { KeyValue, Lease, Namespace } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { namePart } from '../core/arguments.ts';
import { type ProcessInfo, processIn, processOf } from '../core/identity.ts';
import { parseRecord } from '../core/listings/listing.ts';
import { presenceKeysOf, presenceRootOf } from '../core/presence/presence.ts';
import type { Contender, Queue } from '../waitlist/queues.ts';

/** Tag in the presence marks of `lead`. It can be a constant, because a lease has at most one key in an election. */
export const leadTag = 'lead';

/** Returns the mark that `lead` has on a lease, whose id is in hex. */
export function markOf(name: string, lease: string): string {
  return `${presenceKeysOf('election', name).marks}${lease}-${leadTag}`;
}

function candidateKey(name: string, token: bigint | string): string {
  // A key that ends with digits alone could be listed as a lock.
  return `${presenceRootOf('election')}${namePart(name)}/candidates/token-${token}`;
}

/** Writes the process of a call of `campaign` in the background, on its lease. Returns a function that deletes it. */
export function nameCandidate(
  client: Namespace,
  name: string,
  { lease, token }: { readonly lease: Lease; readonly token: bigint },
): () => void {
  const own = candidateKey(name, token);
  // Lists then show an unknown process. Older roles lack the permission.
  const ignore = (err: unknown): void => client.runtime.log.debug({ err, key: own }, 'the process of a candidate was not recorded');
  const value = JSON.stringify({ ...processOf(client) });
  // A late copy does no harm, because no other candidate gets this token.
  const written = retry(client, { signal: lease.signal }, () => client.background.put(own, value, { lease }));
  written.catch(ignore);
  return () => void written.then(() => (lease.state === 'held' ? client.background.delete(own) : undefined)).catch(ignore);
}

/** Returns the process of a candidate; null with `identity: false`, and undefined if the candidate has written no key for it. */
export function processOfCandidate(
  records: ReadonlyMap<string, KeyValue>,
  name: string,
  { lease, token }: Contender,
): ProcessInfo | null | undefined {
  const kv = records.get(candidateKey(name, token)) ?? records.get(`${presenceKeysOf('election', name).starts}${lease}-${leadTag}`);
  return kv && parseRecord(kv, [], processIn);
}

/** Returns whether a record shows that a queue is an election. Without values, its own keys look like those of a lock of Go. */
export function hasNamedCandidate(records: ReadonlyMap<string, KeyValue>, { name, contenders }: Queue): boolean {
  return records.size > 0 && contenders.some((one) => processOfCandidate(records, name, one) !== undefined);
}
