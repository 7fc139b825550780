// Processes of the last release and of today share settings, and read each other's cache.
import { join } from 'node:path';
import * as today from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { captureWarnings, eventually, freePort, launchServer, ScratchDir } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { lastRelease } from '../versions.ts';
import { loadRecipes } from './release.ts';

// The schema is strict, so that it refuses any new key that the last release takes for a setting.
const schema = z.strictObject({ pool: z.strictObject({ max: z.number().max(100) }), login: z.string().optional() });
const options = { schema, defaults: { pool: { max: 1 } }, instance: 'a', secret: ['login'] };

test('processes of the last release and of today share their settings', async ({ skip }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  using warnings = captureWarnings();
  using dir = new ScratchDir('config');
  const oldCache = join(dir.path, 'old.json');
  const newCache = join(dir.path, 'new.json');
  await using server = await launchServer();
  await using oldClient = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const ops = operations(client, { by: 'ada' });
  const old = await earlier.config(oldClient, 'cart', { ...options, cache: oldCache, report: true });
  const current = await today.config(client, 'cart', { ...options, cache: newCache, report: true });
  await eventually('both have reported', () => old.state.isReported && current.state.isReported);
  const bothHave = async (max: number, by: string): Promise<void> => {
    await eventually(`both have ${max}`, () => [old, current].every(({ value }) => value.pool.max === max));
    for (const one of [old, current]) expect([one.why('pool.max')?.by, one.state.issues]).toEqual([by, []]);
  };

  await current.set('login', 'hunter2', { layer: 'instance' });
  const good = await current.set('pool.max', 2, { layer: 'service', by: 'new', reason: 'sale' });
  await bothHave(2, 'new');
  const byOld = await old.set('pool.max', 3, { layer: 'service', by: 'old' });
  await bothHave(3, 'old');
  expect(current.why('pool.max')?.reason).toBeUndefined();
  expect(await ops.config.wait('cart', { revision: byOld })).toMatchObject({ total: 2, isComplete: true });
  await ops.changes.undo(byOld);
  await bothHave(2, 'ada');
  await ops.config.set('cart', 'pool', { max: 4 });
  await bothHave(4, 'ada');
  await old.rollBack(good, { layer: 'service', by: 'old' });
  await bothHave(2, 'old');
  const told = async (one: typeof old) => (await one.history()).map(({ path, value, by, revision }) => [path, value, by, revision]);
  expect(await told(old)).toEqual(await told(current));
  await Promise.all([old.close(), current.close()]);

  const nowhere = { endpoints: `127.0.0.1:${await freePort()}`, lazy: true };
  await using oldOffline = await earlier.connect(nowhere);
  await using offline = await connect(nowhere);
  const restarted = [
    await earlier.config(oldOffline, 'cart', { ...options, cache: newCache }),
    await today.config(offline, 'cart', { ...options, cache: oldCache }),
  ];
  for (const { value } of restarted) expect(value).toEqual({ pool: { max: 2 }, login: 'hunter2' });
  expect(warnings.codes()).toEqual([]);
});

test.for(['valid', 'invalid'])(
  'a fleet and its role go from the last release to today and back, with a store that is %s',
  async (state, { skip }) => {
    const more = "export { operations } from '@conclave/recipes/operations';";
    const earlier = (await loadRecipes<{ operations: typeof operations }>(lastRelease, more)) ?? skip(`the checkout lacks ${lastRelease}`);
    await using server = await launchServer({ flags: ['--bcrypt-cost', '4'] });
    await using stack = new AsyncDisposableStack();
    const endpoints = server.address;
    const anonymous = stack.use(await connect({ endpoints }));
    await anonymous.users.add('root', { password: 'secret' });
    await anonymous.users.grantRole('root', 'root');
    await anonymous.auth.enable();
    const asRoot = { endpoints, credentials: { username: 'root', password: 'secret' } };
    const root = stack.use(await connect(asRoot));
    const ops = operations(root);
    const oldOps = earlier.operations(stack.use(await earlier.connect(asRoot)));
    const login = { endpoints, credentials: (await oldOps.access.add('cart')).credentials! };
    const own = { schema: z.object({ host: z.string(), port: z.number() }) };
    const startOld = async () => await earlier.config(stack.use(await earlier.connect(login)), 'cart', { ...own, report: true });
    const startNew = async () => await today.config(stack.use(await connect(login)), 'cart', own);
    const keyOf = (path: string): string => `conclave/config/1/service/default/cart/${path}`;
    const hasCopy = async (host: string) => (await root.list(prefix('conclave/last-good/'))).kvs.some(({ value }) => value.includes(host));
    await oldOps.config.set('cart', 'host', 'first');
    await oldOps.config.set('cart', 'port', 1);
    const old = await startOld();

    if (state === 'invalid') {
      await root.put(keyOf('port'), '"x"');
      await expect(startNew()).rejects.toMatchObject({ code: 'invalid-value', message: expect.stringContaining('port') });
      expect(old.value).toEqual({ host: 'first', port: 1 });
      await root.put(keyOf('port'), '1');
    }
    // The old role has no permission for the copy.
    const current = await startNew();
    expect(current.value).toEqual({ host: 'first', port: 1 });
    await ops.access.add('cart');
    await eventually('both have reported', () => old.state.isReported && current.state.isReported);
    expect(await ops.config.wait('cart', { revision: await ops.config.set('cart', 'host', 'second') })).toMatchObject({
      total: 2,
      isComplete: true,
    });
    await eventually('the copy is saved', () => hasCopy('second'));
    const { kvs } = await root.list(prefix('conclave/last-good/'));
    expect((await oldOps.config.findSecrets(kvs)).keys).toHaveLength(1);

    await root.put(keyOf('port'), '"x"');
    const { revision } = await oldOps.config.set('cart', 'host', 'third');
    // Only the process of the last release takes the later change.
    expect(await oldOps.config.wait('cart', { revision })).toMatchObject({ accepted: 1, refused: 1 });
    expect((await startNew()).value).toEqual({ host: 'second', port: 1 });
    await ops.config.set('cart', 'port', 2);
    for (const { value } of [current, await startOld()]) expect(value).toEqual({ host: 'third', port: 2 });
    await eventually('the last release finds nothing', async () => (await oldOps.doctor.check()).findings.length === 0);
  },
);
