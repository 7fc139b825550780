import { config, discover, flags, register } from '@conclave/recipes';
import { rateLimit } from '@conclave/recipes/kit';
import { type Client, prefix } from '@conclave/sdk';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';
import { notedCluster } from '../../test/noted-cluster.ts';

const timeout = new DOMException('The time is up', 'TimeoutError');

const schema = z.object({ limit: z.number().default(1) });

/** Opens a recipe, and returns a function that tells whether it still works. */
type Open = (client: Client, signal: AbortSignal) => Promise<() => Promise<boolean> | boolean>;
const synced = (recipe: { readonly state: { readonly isSynced: boolean } }) => () => recipe.state.isSynced;
const registered = (client: Client) => async () => (await client.list(prefix('conclave/services/1/cart/instances/'))).count > 0;

describe.each<[string, Open]>([
  ['flags', (client, signal) => flags(client, 'shop', { signal }).then(synced)],
  ['config', (client, signal) => config(client, 'cart', { schema, signal }).then(synced)],
  ['a lazy config', (client, signal) => config(client, 'cart', { schema, signal, lazy: true }).then(synced)],
  ['a fixed config', (client, signal) => config(client, 'cart', { schema, signal, fixed: {} }).then(synced)],
  ['discover', (client, signal) => discover(client, 'cart', { signal }).then(synced)],
  ['rateLimit', (client, signal) => rateLimit(client, 'mail', { limit: 1, perMs: 1_000, signal }).then(synced)],
  ['register', (client, signal) => register(client, 'cart', { address: 'cart.test:80', signal }).then(() => registered(client))],
  [
    'a lazy register',
    (client, signal) => register(client, 'cart', { address: 'a.test:80', lazy: true, signal }).then(() => registered(client)),
  ],
])('the signal of %s', (_, open) => {
  test.for([
    ['goes on after a timeout', timeout, true],
    ['ends at any other abort', undefined, false],
  ] as const)('%s', async ([, reason, works]) => {
    await using n = await notedCluster();
    const controller = new AbortController();
    const isWorking = await n.store.run(open(n.client, controller.signal));
    controller.abort(reason);
    await n.store.advance(30_000);
    expect(await n.store.run(async () => await isWorking())).toBe(works);
    expect(n.warnings).toEqual([]);
  });

  test('cancels the start with a timeout', async () => {
    await using n = await notedCluster();
    await expect(n.store.run(open(n.client, AbortSignal.abort(timeout)))).rejects.toMatchObject({ code: 'cancelled' });
  });
});
