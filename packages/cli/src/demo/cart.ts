import { schedule } from '@conclave/recipes';
import { type Answer, type ShopProcess, ttlSeconds } from './fleet.ts';
import { exportCatalog, recountStock, restock } from './inventory.ts';
import { confirmOrders } from './mails.ts';
import { warmUp } from './orders.ts';
import { openSettings } from './settings.ts';
import { followWarehouses } from './warehouses.ts';

export interface Cart {
  readonly servedBy: string;
  readonly items: number;
  readonly price: number;
  readonly shipping: number;
}

export async function startCart(shop: ShopProcess): Promise<Answer> {
  const { client, name, say, pause } = shop;
  const settings = await openSettings(shop, {
    shipping: {
      fee: { type: 'integer', description: 'Price of shipping in euros', minimum: 0, maximum: 50, default: 5 },
      freeFrom: { type: 'integer', description: 'Value of a cart that ships for free', minimum: 0, maximum: 1_000, default: 100 },
    },
    limits: { maxItems: { type: 'integer', description: 'Most items in a cart', minimum: 1, maximum: 500, default: 50 } },
  });
  recountStock(shop);
  restock(shop);
  await warmUp(shop);
  exportCatalog(shop);
  await followWarehouses(shop);
  await confirmOrders(shop);
  await schedule(client, 'sync-prices', '*/30 * * * * *', { retries: 2, ttlSeconds }, async (held, dueAt, { attempt, isManual }) => {
    await pause(1_000 + client.runtime.random() * 2_000, held.signal);
    if (isManual) say(`${name} has run the job sync-prices on request.`);
    else if (attempt === 1 && dueAt.getTime() % 90_000 === 0) throw new Error('the supplier answered with the status 502');
  });

  return async (): Promise<Cart> => {
    const { shipping, limits } = settings.value;
    const items = Math.min(3, limits.maxItems);
    const price = items * 12;
    return { servedBy: name, items, price, shipping: price >= shipping.freeFrom ? 0 : shipping.fee };
  };
}
