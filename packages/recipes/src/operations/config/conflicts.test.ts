import { config } from '@conclave/recipes';
import { type Operations, operations } from '@conclave/recipes/operations';
import { type Client, connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';

type Step = (ops: Operations, client: Client) => Promise<unknown>;

const shared = { layer: 'shared' } as const;
const environment = { layer: 'environment' } as const;
const conflict = { code: 'conflict', outcome: 'not-applied' };
const staged = { stages: ['100%'], soakMs: 600_000 };
const schema = z.object({ db: z.object({ poolSize: z.number().default(1), host: z.string().default('a') }).prefault({}) });

/** Returns a store whose environment has `db`, and the revision at which somebody has looked at the service. */
async function open(prepare?: Step) {
  const server = await startServer({ log: false });
  const client = await connect({ endpoints: 'memory', transport: server.transport, log: false });
  onTestFinished(async () => {
    await client.close();
    await server.close();
  });
  const settings = await config(client, 'cart', { schema, report: true });
  await eventually('the process has reported', () => settings.state.isReported === true);
  const ops = operations(client, { by: 'ada' });
  await ops.config.set(environment, 'db', { poolSize: 5, host: 'a' });
  await prepare?.(ops, client);
  return { client, settings, ops, ifRevision: (await ops.config.get('cart')).revision };
}

test.each<[string, Step]>([
  ['a parent', (ops) => ops.config.set('cart', 'db', { poolSize: 7 })],
  ['a lower layer', (ops) => ops.config.set(environment, 'db.poolSize', 7)],
  ['a parent in a lower layer', (ops) => ops.config.set(environment, 'db', { poolSize: 7, host: 'a' })],
  ['the removal of a parent', (ops) => ops.config.unset(environment, 'db')],
  ['a deletion by another client', (_, client) => client.delete('conclave/config/1/environment/default/db')],
  ['a higher layer', (ops) => ops.config.set({ service: 'cart', instance: 'one' }, 'db.poolSize', 7, { force: true })],
  ['a new trial', (ops) => ops.trials.start('cart', { 'db.poolSize': 7 }, staged)],
])('ifRevision notices a change through %s', async (_, change) => {
  const { client, ops, ifRevision } = await open();
  await change(ops, client);
  await expect(ops.config.set('cart', 'db.poolSize', 9, { ifRevision })).rejects.toMatchObject(conflict);
  await expect(ops.config.unset('cart', 'db.poolSize', { ifRevision })).rejects.toMatchObject(conflict);
  await expect(ops.config.check('cart', 'db.poolSize', 9, { ifRevision })).rejects.toMatchObject(conflict);
  await expect(ops.trials.start('cart', { 'db.poolSize': 9 }, { ...staged, ifRevision })).rejects.toMatchObject(conflict);
});

test.each<[string, Step]>([
  ['a sibling', (ops) => ops.config.set('cart', 'db.host', 'b')],
  ['a sibling through the parent', (ops) => ops.config.set(environment, 'db', { poolSize: 5, host: 'b' })],
  ['a new parent without the setting', (ops) => ops.config.set('cart', 'db', { host: 'b' })],
  ['an overridden layer', (ops) => ops.config.set(shared, 'db.poolSize', 7)],
  ['another service', (ops) => ops.config.set('mailer', 'db.poolSize', 7)],
  ['a trial of a sibling', (ops) => ops.trials.start('cart', { 'db.host': 'b' }, staged)],
])('ifRevision ignores a change of %s', async (_, change) => {
  const { client, ops, ifRevision } = await open();
  await change(ops, client);
  await ops.config.set('cart', 'db.poolSize', 9, { ifRevision });
  expect((await ops.config.why('cart', 'db.poolSize')).value).toBe(9);
});

test('a removal depends on the value that it uncovers, and a write does not', async () => {
  const { ops, settings, ifRevision } = await open((ops) => ops.config.set('cart', 'db.poolSize', 6));
  await ops.config.set(environment, 'db.poolSize', 7, { by: 'bob' });
  const message = expect.stringMatching(/^db.poolSize in environment\/default was changed at revision \d+ by bob/);
  await expect(ops.config.unset('cart', 'db.poolSize', { ifRevision })).rejects.toMatchObject({ ...conflict, message });
  await expect(settings.set('db.poolSize', undefined, { layer: 'service', ifRevision })).rejects.toMatchObject(conflict);
  await settings.set('db.poolSize', 9, { layer: 'service', ifRevision });
});

test('a change with ifRevision ends a trial that was running then', async () => {
  const { ops, ifRevision } = await open((ops) => ops.trials.start('cart', { 'db.poolSize': 7 }, staged));
  await ops.config.set('cart', 'db.poolSize', 9, { ifRevision });
});

test('after a compaction, ifRevision takes any write of a parent as a conflict', async () => {
  const { client, ops, ifRevision } = await open();
  await client.compact(BigInt((await ops.config.set('cart', 'db.host', 'b')).revision));
  await ops.config.check('cart', 'db.poolSize', 9, { ifRevision });
  await ops.config.set(environment, 'db', { poolSize: 7 });
  await expect(ops.config.set('cart', 'db.poolSize', 9, { ifRevision })).rejects.toMatchObject(conflict);
});

test('the revision 0 asks only that this layer has never had the setting', async () => {
  const { ops } = await open();
  await ops.config.set('cart', 'db.poolSize', 9, { ifRevision: 0 });
  await expect(ops.config.set('cart', 'db.poolSize', 8, { ifRevision: 0 })).rejects.toMatchObject(conflict);
});
