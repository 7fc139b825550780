// Tests that the guard of each recipe means the same in every namespace, in virtual time.
import { once } from 'node:events';
import { campaign, lock } from '@conclave/recipes';
import { queue, semaphore, shards } from '@conclave/recipes/kit';
import { type Comparison, type Namespace, put } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { describe, expect, test } from 'vitest';

/** Takes something, and resolves with its guard and a function that gives it up. */
type Take = (client: Namespace) => Promise<{ readonly guard: Comparison; end(): Promise<unknown> }>;

const holding = (held: { readonly guard: Comparison } & AsyncDisposable) => ({
  guard: held.guard,
  end: async () => await held[Symbol.asyncDispose](),
});

const takes: Record<string, Take> = {
  'a lock': async (client) => holding(await lock(client, 'work')),
  'a lock on two names': async (client) => holding(await lock(client, ['work', 'größe'])),
  'a lock of a session': async (client) => holding(await lock(client, 'work', { session: await client.session() })),
  'a leadership': async (client) => holding(await campaign(client, 'work')),
  'a permit': async (client) => holding(await semaphore(client, 'work', { limit: 2 })),
  async 'an item'(client) {
    const items = await queue(client, 'work');
    await items.add(1);
    return await new Promise((resolve) => {
      const consumer = items.consume(
        ({ guard }) =>
          new Promise<void>((finish) => {
            const end = async (): Promise<void> => {
              finish();
              await (await consumer).close();
            };
            resolve({ guard, end });
          }),
      );
    });
  },
  'a shard': (client) =>
    new Promise((resolve) => {
      const group = shards(client, 'work', 1, async ({ guard, signal }) => {
        resolve({ guard, end: async () => await (await group).close() });
        await once(signal, 'abort');
      });
    }),
};

describe.each(Object.entries(takes))('the guard of %s', (_, take) => {
  test.for(['', 'cart/'])('that was taken in the namespace "%s" holds in every namespace, until its end', async (start) => {
    await using c = await cluster({ size: 1 });
    const client = await c.client({ namespace: 'shop/' });
    const writers = [client, client.namespace('cart/'), client.namespace('other/'), await c.client()];
    const { guard, end } = await c.run(take(start === '' ? client : client.namespace(start)));
    const write = async (writer: Namespace) => (await writer.txn().if(guard).then(put('a', '')).commit()).succeeded;
    expect(await c.run(Promise.all(writers.map(write)))).toEqual([true, true, true, true]);
    await c.run(end());
    expect(await c.run(Promise.all(writers.map(write)))).toEqual([false, false, false, false]);
  });
});
