// Holds the operations of all recipes to one shape.
import { lock, once, rollout, schedule } from '@conclave/recipes';
import { type CallOptions, type NameFilter, type Operations, operations, withoutSecrets } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { queue } from './kit.ts';

interface List {
  readonly title: string;
  create(name: string, ops: Operations, client: Client): Promise<unknown>;
  read(ops: Operations, options: NameFilter & CallOptions): Promise<readonly { readonly name: string }[]>;
}

const lists: readonly List[] = [
  {
    title: 'locks',
    create: (name, _, client) => lock(client, name),
    read: async (ops, options) => (await ops.locks.list(options)).locks,
  },
  {
    title: 'semaphores',
    create: (name, ops) => ops.semaphores.setLimit(name, 1),
    read: async (ops, options) => (await ops.semaphores.list(options)).semaphores,
  },
  {
    title: 'counters',
    create: (name, ops) => ops.counters.set(name, 1),
    read: async (ops, options) => (await ops.counters.list(options)).counters,
  },
  {
    title: 'jobs',
    create: (name, _, client) => schedule(client, name, '0 3 * * *', () => undefined),
    read: async (ops, options) => (await ops.jobs.list(options)).jobs,
  },
  {
    title: 'runs of once',
    create: (name, _, client) => once(client, name, { keepSeconds: 86_400 }, () => undefined),
    read: async (ops, options) => (await ops.jobs.listOnce(options)).runs,
  },
  {
    title: 'queues',
    create: async (name, _, client) => await (await queue(client, name)).add('item'),
    read: async (ops, options) => (await ops.queues.list(options)).queues,
  },
];

test.for(lists)('the list of $title takes a name, a prefix or several prefixes', async ({ create, read }) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const ops = operations(client);
  for (const name of ['eu/mail', 'eu/mails', 'us/mail', 'zone']) await c.run(create(name, ops, client));
  const namesFor = async (options: NameFilter & CallOptions) => (await c.run(read(ops, options))).map(({ name }) => name);

  expect(await namesFor({ name: 'eu/mail' })).toEqual(['eu/mail']);
  expect(await namesFor({ prefix: 'eu/', timeoutMs: 1_000 })).toEqual(['eu/mail', 'eu/mails']);
  expect(await namesFor({ prefix: ['us', 'z'] })).toEqual(['us/mail', 'zone']);
  await expect(namesFor({ name: 'zone', prefix: 'z' })).rejects.toThrow('name cannot be combined with prefix');
  await expect(namesFor({ prefx: 'eu/' } as NameFilter)).rejects.toThrow('did you mean "prefix"');
});

test('a change has the summaries of its recipe, and is undone with the result of the call', async () => {
  await using c = await cluster({ size: 1 });
  const ops = operations(await c.client());
  await c.run(ops.counters.set('sold', 7));
  await c.run(ops.config.set({ service: 'eu/cart', environment: 'prod' }, 'limit', 20, { force: true }));
  await c.run(ops.flags.set('shop', 'sale', rollout({ percent: 10 })));
  const raised = await c.run(ops.flags.setPercent('shop', 'sale', 50));

  const [flag, , setting, counter] = (await c.run(ops.changes.list())).changes;
  expect(flag).toMatchObject({ canUndo: true, edits: [{ summary: 'on 10% → on 50%', undoSummary: 'on 50% → on 10%' }] });
  expect(setting?.subjectParts).toEqual({ layer: 'service', environment: 'prod', service: 'eu/cart' });
  expect(counter).toMatchObject({ canUndo: false, edits: [{ summary: '(none) → 7' }] });
  await c.run(ops.changes.undo(raised));
  expect((await c.run(ops.flags.list())).flags[0]?.percent).toBe(10);
});

test('withoutSecrets hides a summary that quotes the beginning of a secret', () => {
  const value = `"postgres://shop:hunter2${'0'.repeat(40)}@db"`;
  const edit = { name: 'db', key: 'db', old: null, value, hidden: null, summary: `(none) → ${value.slice(0, 39)}…` };
  expect(JSON.stringify(withoutSecrets({ ...edit, undoSummary: edit.summary }))).not.toContain('hunter2');
});

test('withoutSecrets hides the differences of an import by the name of their flag', async () => {
  await using c = await cluster({ size: 1 });
  const { flags } = operations(await c.client());
  await c.run(flags.import('shop', { flags: { 'api-token': 'hunter2' } }));
  const { differences } = withoutSecrets(await c.run(flags.import('shop', { flags: { 'api-token': 'hunter2-next' } })));
  expect(differences).toEqual([
    { kind: 'flag', name: 'api-token', action: 'change', old: '(secret)', value: '(secret)', summary: '(secret)' },
  ]);
});

test('withoutSecrets hides the value in the sentences of a plain flag only if it is secret', async () => {
  await using c = await cluster({ size: 1 });
  const { flags } = operations(await c.client());
  const url = `postgres://app:${'hunter2'.repeat(10)}@db/shop`;
  const imported = await c.run(flags.import('shop', { flags: { database: url } }));
  await c.run(flags.import('shop', { flags: { 'api-token': 'hunter2', size: 30 } }));
  await c.run(flags.kill('shop', 'api-token'));
  const listed = withoutSecrets(await c.run(flags.list()));
  expect(JSON.stringify([listed, withoutSecrets(imported)])).not.toContain('hunter2');
  expect(listed.flags.map(({ audience }) => audience)).toEqual([
    'Everyone gets the default in the code while the flag is killed; after that, "(secret)" for everyone.',
    '"postgres://app:***@db/shop" for everyone.',
    '30 for everyone.',
  ]);
});
