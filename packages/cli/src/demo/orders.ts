import { barrier, counter, ids, latch, rateLimit } from '@conclave/recipes/kit';
import { isConclaveError } from '@conclave/sdk';
import { pause } from '@conclave/sdk/internal';
import { fleet, type ShopProcess, ttlSeconds } from './fleet.ts';

const countOf = (wanted: ShopProcess['service']): number => fleet.filter(({ service }) => service === wanted).length;

/** Gives made-up orders their numbers and counts their mugs, as fast as the warehouse takes them. */
export async function takeOrders({ client, repeat }: ShopProcess): Promise<void> {
  const numbers = await ids(client, 'orders', { batch: 100 });
  const sold = await counter(client, 'mugs-sold');
  const warehouse = await rateLimit(client, 'warehouse', { limit: 10, perMs: 60_000 });
  repeat(3_000, async () => {
    await warehouse.take();
    await sold.add(1 + ((await numbers.next()) % 3));
  });
}

/** Counts down a latch that opens when every cart has started once. */
export async function warmUp({ client, name }: ShopProcess): Promise<void> {
  await (await latch(client, 'carts-warm', { count: countOf('cart') })).countDown(name);
}

/** Closes the books in steps, each of which all processes for payments finish before the next begins. */
export function closeBooks({ client, name, repeat }: ShopProcess): void {
  repeat(1_000, async () => {
    await using step = await barrier(client, 'close-books', { parties: countOf('payments'), participant: name, ttlSeconds });
    for (;;) {
      await pause(client, 3_000 + client.runtime.random() * 12_000);
      // The other process comes back after a kill, so the next wait is for its replacement.
      await step.wait().catch((error: unknown) => {
        if (!isConclaveError(error, 'participant-lost')) throw error;
      });
    }
  });
}
