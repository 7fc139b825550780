// Instances, callers and operators of the last release and of today share a service.
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import * as today from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { captureWarnings, eventually, launchServer } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { lastRelease } from '../versions.ts';
import { loadRecipes } from './release.ts';

test('processes of the last release and of today see the same instances, and send a key to the same one', async ({ skip }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  const dir = mkdtempSync(join(tmpdir(), 'conclave-services-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const oldCache = join(dir, 'old.json');
  const newCache = join(dir, 'new.json');
  using warnings = captureWarnings();
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const callers = [await earlier.discover(old, 'cart', { cache: oldCache }), await today.discover(client, 'cart', { cache: newCache })];
  const { services, changes } = operations(client, { by: 'ada' });
  const allSee = (text: string): Promise<unknown> =>
    eventually(text, () => callers.every(({ instances }) => instances.map(({ state, weight }) => `${state} ${weight}`).join() === text));

  let isWell = false;
  const health = { check: () => isWell, intervalMs: 10, failureThreshold: 1 };
  await today.register(client, 'cart', { id: 'new', address: 'a:1', health, drainMs: 0 });
  await earlier.register(old, 'cart', { id: 'old', address: 'b:1', weight: 2, drainMs: 0 });
  await allSee('down 1,up 2');
  isWell = true;
  await allSee('up 1,up 2');
  expect((await services.get('cart')).instances).toMatchObject([{ process: { pid: process.pid } }, { process: { pid: process.pid } }]);
  await services.drain('cart', 'old', { reason: 'deploy' });
  await services.weight('cart', 'new', 0.5);
  await allSee('up 0.5,draining 2');
  await changes.undo((await services.restore('cart', 'old')).revision);
  await services.weight('cart', 'new', null);
  await allSee('up 1,draining 2');
  await services.restore('cart', 'old');
  // Each release takes over an id of the other.
  await today.register(client, 'cart', { id: 'old', address: 'b:1', weight: 3, drainMs: 0 });
  await earlier.register(old, 'cart', { id: 'new', address: 'a:1', weight: 4, drainMs: 0 });
  await allSee('up 4,up 3');

  for (const caller of callers) await caller.close();
  expect(callers.flatMap((caller) => caller.invalid())).toEqual([]);
  // The empty namespaces leave the caches as the only source.
  await using fromNew = await earlier.discover(old.namespace('empty/'), 'cart', { cache: newCache });
  await using fromOld = await today.discover(client.namespace('empty/'), 'cart', { cache: oldCache });
  for (const { instances } of [fromNew, fromOld]) expect(instances).toMatchObject([{ weight: 4, isStale: true }, { weight: 3 }]);
  expect(warnings.codes()).toEqual([]);

  const fixed = Array.from({ length: 300 }, (_, at) => ({ address: `10.0.0.${at}:80`, weight: (at % 7) / 2, zone: `zone ${at % 3}` }));
  const keyed = async ({ discover }: typeof today, options: today.DiscoverOptions): Promise<readonly string[]> => {
    const cart = await discover(undefined, 'cart', { fixed, ...options });
    return Array.from({ length: 3_000 }, (_, at) => cart.pick({ key: `user ${at}` }).id);
  };
  expect(await keyed(today, {})).toEqual(await keyed(earlier, {}));
  expect(await keyed(today, { zone: 'zone 1' })).toEqual(await keyed(earlier, { zone: 'zone 1' }));
});
