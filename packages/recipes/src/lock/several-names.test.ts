import { lock, tryLock } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { prefix, put } from '@conclave/sdk';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

onEveryTarget('a lock of several names', (target) => {
  test('takes 64 names with one token, and excludes each single lock', async () => {
    const client = target.namespace;
    const names = Array.from({ length: 64 }, (_, at) => `accounts/${at}`);
    const before = await lock(client, 'accounts/63');
    const waiting = lock(client, names);
    await expect.poll(async () => (await client.list(prefix('accounts/'))).count, { timeout: 60_000 }).toBe(65);
    await before.release();
    const held = await waiting;
    expect(new Set((await client.list(prefix('accounts/'))).kvs.map(({ createRevision }) => createRevision))).toEqual(
      new Set([held.token]),
    );
    expect(await tryLock(client, 'accounts/40')).toBeUndefined();
    expect(await tryLock(client, ['free', 'accounts/40'])).toBeUndefined();
    expect((await client.txn().if(held.guard).then(put('done', '')).commit()).succeeded).toBe(true);
    await held.release();
    expect(await tryLock(client, names, async () => 'free')).toBe('free');
    expect((await client.list(prefix(''))).kvs.map(({ key }) => key)).toEqual(['done']);
  });
});

test('callers that name the same locks in opposite orders do not deadlock', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  const orders = [['a', 'b'], ['b', 'a'], ['c', 'b', 'a'], ['b', 'c'], ['c'], ['a', 'a']];
  const inUse = new Set<string>();
  const transfers = Array.from({ length: 60 }, (_, at) => {
    const names = orders[at % orders.length] as string[];
    return lock(at % 4 === 0 ? client : other, names, async () => {
      expect(names.filter((name) => inUse.has(name))).toEqual([]);
      for (const name of names) inUse.add(name);
      await other.get('anything');
      for (const name of names) inUse.delete(name);
    });
  });
  await store.run(Promise.all(transfers));
  expect(await rig.keys()).toEqual([]);
});

test.each([
  [['a', 'b', 'a/1'], 'the names a and a/1 cannot be locked together'],
  [
    Array.from({ length: 65 }, (_, at) => `${at}`),
    'not 65: for more, use one name that stands for all of them. Every caller must then take that name',
  ],
  [[], 'the list is empty'],
  [['a', undefined], 'needs a name'],
])('a lock refuses a bad list of names without a call: %#', async (names, message) => {
  await using rig = await notedCluster();
  rig.calls.length = 0;
  await expect(lock(rig.client, names as string[])).rejects.toMatchObject({
    code: 'invalid-argument',
    message: expect.stringContaining(message),
  });
  expect(rig.calls).toEqual([]);
});

test('a timeout names the holder that was in the way, and leaves all queues', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  const held = await store.run(lock(other, 'b'));
  await expect(store.run(lock(client, ['a', 'b'], { timeoutMs: 1_000 }))).rejects.toMatchObject({
    code: 'lock-timeout',
    details: { holder: { key: held.key } },
  });
  expect(await rig.keys()).toEqual([held.key]);
});

test.each(['its own', 'a shared'])(
  'on %s lease, the loss of one name ends the lock, and the others stay until the body has ended',
  async (kind) => {
    await using rig = await notedCluster();
    const { store, client, other } = rig;
    const options = kind === 'a shared' ? { session: await store.run(client.session()) } : {};
    const running = lock(client, ['a', 'b'], options, async ({ signal, token, guard }) => {
      await operations(other).locks.release('b', { token });
      await new Promise((resolve) => (signal.aborted ? resolve(undefined) : signal.addEventListener('abort', resolve)));
      expect((await client.txn().if(guard).commit()).succeeded).toBe(false);
      expect(await tryLock(other, 'a')).toBeUndefined();
    });
    await expect(store.run(running)).rejects.toMatchObject({ code: 'lock-lost' });
    expect(await store.run(tryLock(client, ['a', 'b'], options, async () => 'free'))).toBe('free');
  },
);

test('a fixed lock of several names needs no store', async () => {
  expect(await lock(undefined, ['a', 'b'], { fixed: true }, async ({ name }) => name)).toBe('a, b');
});
