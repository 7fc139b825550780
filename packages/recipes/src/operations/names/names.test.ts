import { campaign, config, lock, once, register, rollout, schedule } from '@conclave/recipes';
import { type NameKind, operations } from '@conclave/recipes/operations';
import { type Client, prefix, put } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { barrier, counter, ids, latch, queue, rateLimit, semaphore, shards } from '../../kit.ts';

async function putAll(client: Client, keys: readonly string[]): Promise<void> {
  for (let at = 0; at < keys.length; at += 100)
    await client
      .txn()
      .then(...keys.slice(at, at + 100).map((key) => put(key, '')))
      .commit();
}

test('lists the names of every recipe', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ identity: { application: 'cart', host: 'web-1' } });
  const ops = operations(client);
  const name = 'eu/50%';
  expect(await c.run(ops.names.list())).toMatchObject({ names: [], incomplete: [], problems: [] });
  const use = async (): Promise<void> => {
    await lock(client, name);
    await campaign(client, 'scheduler', { value: 'web-1' });
    await once(client, name, { keepSeconds: 86_400 }, () => undefined);
    await schedule(client, name, '0 3 * * *', () => undefined);
    await register(client, name, { address: '10.0.0.7:80' });
    await config(client, 'cart', { schema: z.object({ http: z.object({ retries: z.number().default(1) }).prefault({}) }), report: true });
    await ops.config.set({ layer: 'shared' }, 'region', 'eu', { force: true, reason: 'moved' });
    await ops.flags.set('shop', name, rollout({ percent: 5 }));
    await semaphore(client, name, { limit: 1 });
    await shards(client, name, [], () => undefined);
    await barrier(client, name, { parties: 2, participant: 'eu' });
    await latch(client, name, { count: 2 });
    await (await counter(client, name)).add(1);
    await (await ids(client, name)).next();
    await (await rateLimit(client, name, { limit: 1, perMs: 1_000 })).take();
    await (await queue(client, name)).add('item');
  };
  await c.run(use());
  await c.advance(2_000);

  const { names, incomplete } = await c.run(ops.names.list());
  const plain = ['barrier', 'counter', 'ids', 'job', 'latch', 'lock', 'once', 'queue', 'rate-limit', 'semaphore', 'service', 'shards'];
  expect(names.filter(({ kind }) => plain.includes(kind))).toEqual(plain.map((kind) => ({ kind, name })));
  expect(names.filter(({ kind }) => !plain.includes(kind))).toEqual([
    { kind: 'application', name: 'cart' },
    { kind: 'election', name: 'scheduler' },
    { kind: 'flag', name, project: 'shop' },
    { kind: 'host', name: 'web-1', owner: 'cart' },
    { kind: 'instance', name: '10.0.0.7:80', owner: name },
    { kind: 'setting', name: 'http.retries', target: { layer: 'service', environment: 'default', service: 'cart' } },
    { kind: 'setting', name: 'region', target: { layer: 'shared' } },
  ]);
  expect(incomplete).toEqual([]);
});

test('skips the items of a long queue, and says where it has stopped', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const items = Array.from({ length: 1_000 }, (_, at) => `conclave/queue/1/mail/values/${at}`);
  await c.run(putAll(client, [...items, 'conclave/queue/1/mail-eu/added', 'conclave/queue/1/mail0/added']));
  let keysRead = 0;
  const list: Client['list'] = async (target, options) => {
    const result = await client.list(target, options);
    keysRead += result.kvs.length;
    return result;
  };
  const counting = Object.assign(client.namespace(''), { list });
  const all = await c.run(operations(counting).names.list({ kinds: ['queue'] }));
  expect(all.names.map(({ name }) => name)).toEqual(['mail', 'mail-eu', 'mail0']);
  expect(keysRead).toBe(17);

  const { names } = operations(client);
  expect(await c.run(names.list({ kinds: ['queue', 'job'], limit: 2 }))).toMatchObject({ names: { length: 2 }, incomplete: ['queue'] });
  await c.run(Promise.all(Array.from({ length: 101 }, () => client.lease.grant({ ttlSeconds: 600 }))));
  expect((await c.run(names.list({ kinds: ['lock'], limit: 1 }))).incomplete).toEqual(['lock']);
  expect((await c.run(names.list({ kinds: ['lock'] }))).incomplete).toEqual([]);
  await expect(names.list({ kinds: ['locks' as NameKind] })).rejects.toThrow('kinds must be a list of');
});

test('lists only the names that the user may read', async () => {
  await using c = await cluster({ size: 1 });
  const root = await c.client();
  const prepare = async (): Promise<void> => {
    for (const name of ['cart/mail', 'payroll']) {
      await (await queue(root, name)).add('item');
      await lock(root, name, { ttlSeconds: 600 });
    }
    await root.users.add('root', { password: 'secret' });
    await root.users.grantRole('root', 'root');
    await root.roles.add('cart');
    for (const start of ['cart/', 'conclave/queue/1/cart'])
      await root.roles.grantPermission('cart', { type: 'read', target: prefix(start) });
    await root.users.add('cart', { password: 'secret' });
    await root.users.grantRole('cart', 'cart');
    await root.auth.enable();
  };
  await c.run(prepare());
  const limited = await c.client({ credentials: { username: 'cart', password: 'secret' } });
  const { names, incomplete, problems } = await c.run(operations(limited).names.list({ kinds: ['lock', 'queue'] }));
  expect(names).toEqual([
    { kind: 'lock', name: 'cart/mail' },
    { kind: 'queue', name: 'cart/mail' },
  ]);
  expect(incomplete).toContain('queue');
  expect(problems).toContainEqual(expect.objectContaining({ code: 'permission-denied', key: 'conclave/queue/1/', readable: 'some' }));
});
