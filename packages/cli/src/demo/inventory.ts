import { once } from 'node:events';
import { lead, lock } from '@conclave/recipes';
import { readLock, semaphore, writeLock } from '@conclave/recipes/kit';
import { put } from '@conclave/sdk';
import { type ShopProcess, ttlSeconds } from './fleet.ts';

/** Queues for a lock that its holder never releases, so that a person can. */
export function recountStock({ client, name, say, repeat }: ShopProcess): void {
  repeat(1_000, () =>
    lock(client, 'inventory/recount', { ttlSeconds }, async ({ signal, token }) => {
      say(`${name} now holds the lock inventory/recount, with the token ${token}.`);
      if (!signal.aborted) await once(signal, 'abort');
      if (signal.reason.cause?.code !== 'client-closed') say(`${name} has lost the lock inventory/recount, and queues again.`);
    }),
  );
}

/** Takes turns at leading. The leader updates the stock. */
export function restock({ client, name, say, pause, repeat }: ShopProcess): void {
  repeat(1_000, () =>
    lead(client, 'restocker', { value: name, ttlSeconds }, async (leadership) => {
      const { signal } = leadership;
      for (let rounds = 3 + Math.floor(client.runtime.random() * 4); rounds > 0 && !signal.aborted; rounds--) {
        const stock = put('shop/stock/mug', `${20 + Math.floor(client.runtime.random() * 80)}`);
        await client.txn().if(leadership.guard).then(stock).commit();
        await pause(10_000, signal);
      }
      if (signal.aborted && signal.reason.cause?.code !== 'client-closed') say(`${name} no longer leads restocker, and campaigns again.`);
    }),
  );
}

/** Exports the catalog under a read lock, at most two at a time in the whole shop. Now and then, a writer rebuilds it. */
export function exportCatalog({ client, pause, repeat }: ShopProcess): void {
  const work = (ms: number) => (held: { readonly signal: AbortSignal }) => pause(ms * (0.5 + client.runtime.random()), held.signal);
  repeat(500, () => semaphore(client, 'exports', { limit: 2, ttlSeconds }, () => readLock(client, 'catalog', { ttlSeconds }, work(4_000))));
  repeat(60_000, () => pause(30_000).then(() => writeLock(client, 'catalog', { ttlSeconds }, work(1_000))));
}
