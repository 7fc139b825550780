import { lock, unlock } from '@conclave/recipes';
import { type LockList, operations } from '@conclave/recipes/operations';
import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, it, test, vi } from 'vitest';

const ada = { owner: 'ada', ttlSeconds: 600 };
const bob = { owner: 'bob', ttlSeconds: 600 };

onEveryTarget('operations on locks of owners', (target) => {
  it.each([false, { application: 'cart' }] as const)(
    'lists keys that are not named after their lease, with identity %j',
    async (identity) => {
      const cart = (await target.connect({ identity })).namespace(target.space);
      const ops = operations(target.namespace);
      await lock(cart, 'a', ada);
      await lock(cart, 'a', { ...ada, ttlSeconds: 7_200 });
      await using lease = await cart.lease.grant({ ttlSeconds: 60 });
      await cart.put('data/123456789abcdef', '{"owner":"eve"}', { lease });
      const waiting = lock(cart, 'a', bob);
      await eventually('a waiter', async () => (await cart.list(prefix('a/'))).count === 2);
      const expected = { name: 'a', kind: 'lock', blockedBy: null, holder: { owner: 'ada', process: null, value: '' } };
      for (const filter of [{}, { name: 'a' }, { prefix: ['a', 'data'] }]) {
        const { locks, deadlocks } = await ops.locks.list(filter);
        expect(locks).toMatchObject([{ ...expected, waiters: [{ owner: 'bob', process: identity || null }] }]);
        expect((Date.parse(locks[0]?.holder?.expiresAt ?? '') - Date.now()) / 3_600_000).toBeCloseTo(2, 1);
        expect(deadlocks).toEqual([]);
      }
      expect((await ops.leaders.list()).elections).toEqual([]);
      await unlock(cart, 'a', { owner: 'ada' });
      await expect(ops.leaders.depose('a', { token: (await waiting).token })).rejects.toThrow('is a lock');
      await unlock(cart, 'a', { owner: 'bob' });
    },
  );

  it.each([2, 32, 64])('frees all %i names in one transaction, and records that', async (length) => {
    const client = target.namespace;
    const ops = operations(client);
    const names = Array.from({ length }, (_, at) => `n${100 + at}`);
    await lock(client, names, ada);
    const { token } = await lock(client, names, { ...ada, ttlSeconds: 900 });
    const [{ lease } = { lease: 0n }] = (await client.list(prefix('n'))).kvs;
    expect(await ops.locks.release('n100', { token, preview: true })).toMatchObject({ owner: 'ada', otherLocks: names.slice(1) });
    const revision = BigInt((await ops.locks.release('n100', { token })).revision);
    expect((await client.list(prefix('n'), { revision: revision - 1n })).count).toBe(length);
    expect((await client.list(prefix('n'), { revision })).count).toBe(0);
    expect(await client.lease.timeToLive(lease)).toBeUndefined();
    const { changes } = await ops.changes.list({ kind: 'lock' });
    expect(changes).toMatchObject([{ subject: 'n100', edits: names.map((name) => ({ name, summary: 'taken from the owner ada' })) }]);
  });
});

onEveryTarget('operations on locks of owners with few permissions', (target) => {
  it('lists them, and refuses to free only some names', async () => {
    const { client } = target;
    await client.roles.add('cart');
    await client.roles.grantPermission('cart', { type: 'readwrite', target: prefix('cart/') });
    for (const name of ['cart', 'root']) {
      await client.users.add(name, { password: 'secret' });
      await client.users.grantRole(name, name);
    }
    await client.auth.enable();
    const root = await target.connect({ credentials: { username: 'root', password: 'secret' } });
    const ops = operations(await target.connect({ credentials: { username: 'cart', password: 'secret' }, log: false }));
    await lock(root, ['cart/1', 'hidden'], ada);
    const { token } = await lock(root, ['cart/1', 'hidden'], { ...ada, ttlSeconds: 900 });
    const own = await lock(root, ['cart/2', 'cart/3'], bob);
    await expect(ops.locks.release('cart/1', { token })).rejects.toThrow('together with names that the user may not read');
    await ops.locks.release('cart/2', { token: own.token });
    expect((await ops.locks.list()).locks).toMatchObject([{ name: 'cart/1', holder: { owner: 'ada', expiresAt: expect.any(String) } }]);
  });
});

test('the doctor and the applications see no process and no fault in an owner, but a circle of owners', async () => {
  await using c = await cluster({ size: 1 });
  const gone = await c.client({ identity: { application: 'gone' } });
  const client = await c.client({ identity: { application: 'cart' } });
  const ops = operations(client);
  const faults = async () => (await c.run(ops.doctor.check())).findings.filter(({ area }) => area === 'locks');
  await c.run(lock(gone, 'a', { ...ada, ttlSeconds: 3_600 }));
  await c.run(gone.close());
  await c.run(lock(client, 'b', { ...bob, ttlSeconds: 3_600 }));
  lock(client, 'b').catch(() => undefined);
  lock(client, 'a', bob).catch(() => undefined);
  await c.advance(310_000);
  expect(await faults()).toEqual([]);
  expect(JSON.stringify(await c.run(ops.doctor.check()))).toMatch(/the owner ada holds it until \d{4}-/);
  expect((await c.run(ops.apps.list())).apps.map(({ name }) => name)).toEqual(['cart']);
  lock(client, 'b', ada).catch(() => undefined);
  await c.advance(11_000);
  expect(await faults()).toMatchObject([{ code: 'possible-deadlock' }]);
});

test('finds a key that moves to a new lease while the leases are searched', async () => {
  await using c = await cluster({ size: 1 });
  const [client, other] = [await c.client(), await c.client()];
  await c.run(lock(other, 'a', ada));
  const timeToLive = client.lease.timeToLive.bind(client.lease);
  vi.spyOn(client.lease, 'timeToLive').mockImplementationOnce(async (id, options) => {
    await lock(other, 'a', { ...ada, ttlSeconds: 900 });
    return await timeToLive(id, options);
  });
  expect((await c.run(operations(client).locks.list())).locks).toMatchObject([{ holder: { owner: 'ada' } }]);
});

test('asks for 500 times at once, and a feed gets the rest and follows an extension', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  for (let at = 0; at < 700; at++) await c.run(lock(client, `a${at}`, ada));
  const asked = vi.spyOn(client.lease, 'timeToLive');
  const { locks } = operations(client);
  expect((await c.run(locks.list())).locks).toHaveLength(700);
  expect(asked).toHaveBeenCalledTimes(500);
  const seen: LockList[] = [];
  const subscription = locks.watch().subscribe((list) => seen.push(list));
  await c.advance(20_000);
  expect(seen.at(-1)?.locks.filter(({ holder }) => holder?.expiresAt)).toHaveLength(700);
  expect(asked).toHaveBeenCalledTimes(1_200);
  await c.run(lock(client, 'a0', ada));
  await c.advance(1_000);
  expect(Date.parse(seen.at(-1)?.locks[0]?.holder?.expiresAt ?? '') - client.runtime.wall()).toBeGreaterThan(595_000);
  subscription.unsubscribe();
});
