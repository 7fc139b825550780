import { cluster, type VirtualRuntime } from '@conclave/testing';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { barrier } from '../barrier/barrier.ts';
import { config, discover, flags, rollout } from '../index.ts';

const schema = z.object({ limit: z.number().default(1) });

test.for([
  { sleepMs: 3_000, isSynced: true },
  { sleepMs: 15_000, isSynced: false },
])('isSynced is $isSynced right after the machine has slept for $sleepMs ms', async ({ sleepMs, isSynced }) => {
  await using store = await cluster({ size: 1 });
  const client = await store.client();
  const recipes = await store.run(
    Promise.all([
      flags(client, 'shop'),
      config(client, 'cart', { schema }),
      discover(client, 'cart'),
      barrier(client, 'step', { parties: 2, participant: 'eu', ttlSeconds: 60 }),
    ]),
  );
  const status = (await store.run(flags(client, 'other'))).status();
  (store.runtime as VirtualRuntime).suspend(sleepMs);
  const emitted: boolean[] = [];
  status.subscribe((state) => emitted.push(state.isSynced));
  expect(recipes.map(({ state }) => state.isSynced)).toEqual(recipes.map(() => isSynced));
  await store.advance(200);
  expect(recipes.map(({ state }) => state.isSynced)).not.toContain(false);
  expect(emitted).toEqual(isSynced ? [true] : [false, true]);
});

test('flags and settings have the changes of a pause when they are synced again', async () => {
  await using store = await cluster({ size: 1 });
  const client = await store.client();
  const operator = await store.client();
  const slow = schema.refine(() => new Promise((resolve) => client.runtime.timer(300, () => resolve(true))));
  const shop = await store.run(flags(client, 'shop'));
  const settings = await store.run(config(client, 'cart', { schema: slow }));
  const seen = { flag: [] as boolean[], limit: [] as number[] };
  shop.status().subscribe(({ isSynced }) => isSynced && seen.flag.push(shop.boolean('checkout', false)));
  settings.status().subscribe(({ isSynced }) => isSynced && seen.limit.push(settings.value.limit));
  store.pause(client);
  await store.run(flags(operator, 'shop').then((own) => own.set('checkout', rollout({ percent: 100 }))));
  await store.run(config(operator, 'cart', { schema }).then((own) => own.set('limit', 2, { layer: 'service' })));
  await store.advance(15_000);
  store.resume(client);
  await store.advance(3_000);
  expect(seen).toEqual({ flag: [false, true], limit: [1, 2] });
});
