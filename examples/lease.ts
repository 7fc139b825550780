// A lease lasts as long as its keepalives arrive. When it ends, the store deletes its keys.
// npm run example -- lease [URL]
import { once } from 'node:events';
import { isConclaveError, type Lease } from '@conclave/sdk';
import { firstValueFrom } from 'rxjs';
import { connectTo, openStore } from './store.ts';

await using store = await openStore();
await using worker = await connectTo(store);
await using operator = await connectTo(store);

/** Waits until the lease has ended, and returns the code of the reason. */
async function endOf({ signal }: Lease): Promise<string> {
  if (!signal.aborted) await once(signal, 'abort');
  return signal.reason.code;
}

// The client sends a keepalive after each third of the TTL.
await using lease = await worker.lease.grant({ ttlSeconds: 10 });
const ended = endOf(lease);
await worker.put('workers/7', 'alive', { lease });

await using forgotten = await worker.lease.grant({ ttlSeconds: 2, keepAlive: false });
console.log('a lease without keepalives ends with', await endOf(forgotten));

// Each keepalive says how long the lease is now safe.
const { remainingMs } = await firstValueFrom(lease.renewals());
console.log('a keepalive has made the other lease safe for over 5 s:', remainingMs > 5_000);
console.log('its key is', (await operator.get('workers/7'))?.value ?? 'gone');

// The worker learns of this from its next keepalive.
await operator.lease.revoke(lease.id);
console.log('an operator revokes the lease');
console.log('its key is', (await operator.get('workers/7'))?.value ?? 'gone');
console.log("the worker's signal aborts with", await ended);

// A lost lease never comes back. A session would grant a new one, and write its keys again.
try {
  await worker.put('workers/7', 'still here', { lease });
} catch (error) {
  if (!isConclaveError(error, 'lease-lost')) throw error;
  console.log('a write with the lease fails with', error.code);
}
