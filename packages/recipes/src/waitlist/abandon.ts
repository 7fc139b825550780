import { type KeyValue, waitUntil } from '@conclave/sdk';
import type { Entry } from './entry.ts';
import { LeaseState } from './lease-state.ts';
import { isTransient, type Place } from './place.ts';
import { release } from './release.ts';
import { retryInScope } from './retry-in-scope.ts';
import { Scope } from './scope.ts';

/**
 * Maximum time for which a contender that gives up waits until its key is removed. Otherwise the key is removed later, at the
 * latest when its lease expires.
 */
const releaseMsMax = 1_000;

/**
 * Removes a place that did not get its turn. Waits for a moment, so that a rejected caller finds no key left behind.
 *
 * If the place has its own lease, revoking it deletes the key, whether that was written or not. On a shared lease the key must be
 * looked up, once it is certain that it will not be written later.
 *
 * @param sent - last request to write the place
 */
export async function abandon(place: Place, sent: Promise<Entry | undefined> | undefined): Promise<void> {
  const { client } = place;
  const released = releaseIfWritten(place, sent).catch((error: unknown) => {
    client.runtime.log.warn({ err: error, key: place.key }, 'a place in a queue could not be released; it is freed when its lease expires');
  });
  await waitUntil<void>(
    client,
    { deadlineMs: releaseMsMax },
    (resolve) => void released.then(resolve),
    () => undefined,
  );
}

async function releaseIfWritten(place: Place, sent: Promise<Entry | undefined> | undefined): Promise<void> {
  if (place.ownsLease || place.token !== 0n) return void (await release(place));
  const [answer] = await Promise.allSettled([sent]);
  if (answer.status === 'fulfilled') {
    if (answer.value !== undefined) await releaseUnclaimed(place, answer.value.token);
    return;
  }
  // The write was rejected. If the key exists, it belongs to an earlier place of the same lease.
  if (!isTransient(answer.reason)) return;
  const own = await readUntilAnswered(place);
  if (own !== undefined) await releaseUnclaimed(place, own.createRevision);
}

async function releaseUnclaimed(place: Place, token: bigint): Promise<void> {
  if (!LeaseState.of(place.lease).isClaimed(token)) await release({ ...place, token });
}

/**
 * Reads the contender's key. Retries until there is an answer or the lease ends, because the owner of the lease may renew it, and
 * the key with it, for any length of time.
 */
async function readUntilAnswered(place: Place): Promise<KeyValue | undefined> {
  const { client, key: own, lease } = place;
  const scope = new Scope(place);
  try {
    scope.endWith(lease);
    return await retryInScope(client, scope, () => client.get(own));
  } finally {
    scope.close();
  }
}
