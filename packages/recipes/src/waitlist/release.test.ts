import { inspect } from 'node:util';
import { type Lock, lock } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

test.each<[string, (held: Lock) => string]>([
  ['util.inspect', (held) => inspect(held)],
  ['its name and token', ({ name, token }) => `${name} ${token}`],
])('a lock that is logged with %s still costs two requests', async (_, format) => {
  await using rig = await notedCluster();
  const { store, client, calls } = rig;
  await store.run(lock(client, 'a', async (held) => format(held)));
  calls.length = 0;
  await store.run(lock(client, 'a', async (held) => format(held)));
  expect(calls).toEqual(['Txn', 'Txn']);
});

test.each<[string, (held: Lock) => { readonly key: string }]>([
  ['JSON', (held) => JSON.parse(JSON.stringify(held))],
  ['a copy', (held) => Object.assign({}, held)],
])('a release deletes the keys of another process that has learned the lease from %s of the lock', async (_, send) => {
  await using rig = await notedCluster();
  const { store, client, other, keys } = rig;
  await store.run(lock(client, 'a', (held) => other.put('by', 'ada', { lease: BigInt(`0x${send(held).key.slice('a/'.length)}`) })));
  expect(await keys()).toEqual([]);
});

test('a successor in the same client begins before the caller of the release goes on', async () => {
  await using rig = await notedCluster();
  const { store, client } = rig;
  const order: string[] = [];
  const held = await store.run(lock(client, 'a'));
  const next = lock(client, 'a', async () => order.push('successor'));
  await store.advance(20);
  await store.run(Promise.all([held.release().then(() => order.push('caller')), next]));
  expect(order).toEqual(['successor', 'caller']);
});
