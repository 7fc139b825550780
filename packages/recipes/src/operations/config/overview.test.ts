// Tests what `get` and `why` say about changes that processes do not use.
import { config } from '@conclave/recipes';
import { operations, type SettingsTarget } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';

const root = 'conclave/config/1/';
const cart = `${root}service/default/cart/`;
const shared = { layer: 'shared' } as const;
const schema = z
  .object({
    limit: z.number().max(100).default(10),
    min: z.number().default(1),
    name: z.string().optional(),
    login: z.string().min(3).optional(),
    db: z.object({ host: z.string(), port: z.number() }).optional(),
  })
  .refine(({ min, limit }) => min <= limit, { path: ['min'], message: 'must not be above limit' });

/** Starts two processes with some keys, and waits for their copy. */
async function shopWith(keys: Record<string, string>) {
  const server = await startServer({ bcryptCost: 4, log: false });
  const where = { endpoints: 'memory', transport: server.transport, log: false } as const;
  const client = await connect(where);
  onTestFinished(() => client.close().finally(() => server.close()));
  const ops = operations(client);
  for (const [key, value] of Object.entries(keys)) await client.put(key, value);
  for (const instance of ['a', 'b']) await config(client, 'cart', { schema, instance, secret: ['login'], report: true });
  await eventually('the copy is saved', async () => (await client.list(prefix('conclave/last-good/'))).count === 1);
  await eventually('the processes report', async () => (await ops.config.progress('cart')).total === 2);
  /** Writes or deletes a key as another client would, and waits for the answers. */
  const change = async (key: string, value?: string): Promise<void> => {
    await (value === undefined ? client.delete(key) : client.put(key, value));
    await ops.config.wait('cart');
  };
  const keptIn = async (target: SettingsTarget) => {
    const { settings } = await ops.config.get(target);
    return Object.fromEntries(settings.filter(({ kept }) => kept.length > 0).map(({ path, kept }) => [path, kept]));
  };
  return { client, where, ops, change, keptIn };
}

const kept = (state: string, value: unknown, more: object = {}) => [
  { state, value, hidden: null, isRemoval: false, processes: 2, layer: 'service', whyUnknown: null, ...more },
];
const unknown = (whyUnknown: string) => ({ hidden: 'not-reported', layer: null, whyUnknown });

test('tells a refused change from those that wait, each with the value in use, until the correction', async () => {
  const { ops, change, keptIn } = await shopWith({
    [`${cart}limit`]: '50',
    [`${cart}name`]: '123',
    [`${cart}db`]: '{"host":"a","port":1}',
  });
  await change(`${cart}limit`, '5000');
  await change(`${cart}min`, '2');
  await change(`${cart}db`, '{"host":"b","port":1}');
  await change(`${cart}name`);
  expect(await keptIn('cart')).toEqual({
    limit: kept('refused', 50),
    min: kept('waiting', 1, { layer: 'schema' }),
    'db.host': kept('waiting', 'a'),
    name: kept('waiting', '123', { isRemoval: true }),
  });
  expect(await ops.config.why('cart', 'limit')).toMatchObject({
    value: 5000,
    origins: [{ refusedBy: 2 }],
    kept: kept('refused', 50),
    blockers: [{ path: 'limit', service: 'cart', instance: null, processes: 2, total: 2 }],
  });
  expect((await ops.config.why('cart', 'db')).kept).toEqual(kept('waiting', { host: 'a', port: 1 }));
  await change(`${cart}limit`, '60');
  expect(await keptIn('cart')).toEqual({});
  expect(await ops.config.why('cart', 'limit')).toMatchObject({ origins: [{ refusedBy: 0 }], blockers: [] });
});

test('marks a refused removal, although the rule names another setting', async () => {
  const { ops, change, keptIn } = await shopWith({ [`${cart}limit`]: '50', [`${cart}min`]: '20' });
  await ops.config.unset('cart', 'limit');
  await change(`${cart}name`, 'shop');
  expect(await keptIn('cart')).toEqual({ limit: kept('refused', 50, { isRemoval: true }), name: kept('waiting', null, { layer: null }) });
});

test.each([
  [shared, `${root}shared/`],
  [{ layer: 'environment' } as const, `${root}environment/default/`],
])('shows the values in use for %o, but none that a service overrides', async (target, start) => {
  const { ops, change, keptIn } = await shopWith({ [`${start}limit`]: '50', [`${start}name`]: 'a', [`${cart}name`]: 'own' });
  await change(`${start}limit`, '5000');
  await change(`${start}name`, 'b');
  await change(`${cart}min`, '2');
  expect(await keptIn(target)).toEqual({ limit: kept('refused', 50, { layer: target.layer }) });
  expect(await ops.config.why(target, 'limit')).toMatchObject({
    origins: [{ refusedBy: 2 }],
    blockers: [{ path: 'limit', service: 'cart' }],
  });
});

test('counts only the processes that refuse, and names their instance', async () => {
  const { client, ops, change, keptIn } = await shopWith({ [`${cart}limit`]: '50' });
  await change(`${root}instance/default/cart/a/min`, '40');
  await eventually('the copy is saved', async () => (await client.list(prefix('conclave/last-good/'))).count === 2);
  await change(`${cart}limit`, '30');
  expect(await keptIn('cart')).toEqual({ limit: kept('refused', 50, { processes: 1 }) });
  expect(await keptIn({ service: 'cart', instance: 'b' })).toEqual({});
  expect((await ops.config.get('cart')).blockers).toMatchObject([{ path: 'min', instance: 'a', processes: 1, total: 2 }]);
});

test('masks a secret in use, unless it is asked for', async () => {
  const { ops, change, keptIn } = await shopWith({ [`${root}shared/login`]: 'hunter2' });
  await change(`${root}shared/login`, 'x');
  for (const target of ['cart', shared])
    expect(await keptIn(target)).toEqual({ login: kept('refused', null, { hidden: 'secret', layer: 'shared' }) });
  expect((await ops.config.why('cart', 'login', { reveal: true })).kept).toMatchObject([{ value: 'hunter2' }]);
});

test('a feed follows the refusal', async () => {
  const { ops, change } = await shopWith({ [`${cart}limit`]: '50' });
  const seen: unknown[] = [];
  const feed = ops.config.watchWhy('cart', 'limit');
  feed.subscribe((why) => seen.push(why.kept));
  await change(`${cart}limit`, '5000');
  await expect.poll(() => seen.at(-1), { timeout: 60_000 }).toEqual(kept('refused', 50));
  feed.close();
});

test.each([
  [undefined, 'release 0.9.0 and earlier keep no last good copy'],
  [{ revision: '0', program: null }, 'there is no last good copy'],
  [{ revision: '1', program: 'absent' }, 'the last good copy is not saved yet'],
])('says why the value in use is not known for a process that keeps %o', async (ofReport, why) => {
  const { client, ops, keptIn } = await shopWith({});
  await ops.config.set('mail', 'name', 'old');
  const { revision } = await ops.config.unset('mail', 'name');
  const refusals = [{ revision, isOpen: true, issues: [{ path: 'name', reason: 'required' }] }];
  await client.put(
    `${root}process/default/mail/1`,
    JSON.stringify({ version: 'a', keys: 2, revision, refusals, issues: [], kept: ofReport }),
  );
  expect(await keptIn('mail')).toEqual({ name: kept('refused', null, { ...unknown(why), processes: 1, isRemoval: true }) });
  expect((await ops.config.get('mail')).blockers).toHaveLength(ofReport === undefined ? 0 : 1);
});

test('a user without permission for the copies learns that, and gets no problem', async () => {
  const { client, where, change } = await shopWith({ [`${cart}limit`]: '50' });
  await change(`${cart}limit`, '5000');
  for (const [name, starts] of Object.entries({ root: [], reader: [root], narrow: [`${root}shared/`, `${root}secret/`] })) {
    await client.roles.add(name);
    await client.users.add(name, { password: name });
    await client.users.grantRole(name, name);
    for (const start of starts) await client.roles.grantPermission(name, { type: 'read', target: prefix(start) });
  }
  await client.auth.enable();
  await using reader = await connect({ ...where, credentials: { username: 'reader', password: 'reader' } });
  expect(await operations(reader).config.why('cart', 'limit')).toMatchObject({
    kept: kept('refused', null, unknown('the user may not read conclave/last-good/1/default/cart/')),
    problems: [],
  });
  await using narrow = await connect({ ...where, credentials: { username: 'narrow', password: 'narrow' } });
  expect((await operations(narrow).config.get(shared)).problems).toEqual([]);
});
