import { lock, type OwnerLock, tryLock, unlock } from '@conclave/recipes';
import { type Client, prefix, put } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

const ada = { owner: 'ada', ttlSeconds: 120 };
const bob = { owner: 'bob', ttlSeconds: 120 };

async function fleet() {
  const c = await cluster({ size: 1 });
  const [one, two, three] = [await c.client(), await c.client({ identity: false }), await c.client()];
  const keys = async () => (await c.run(three.list(prefix('')))).kvs;
  const isTaken = async (name: string): Promise<boolean> => (await c.run(three.list(prefix(`${name}/`)))).count > 0;
  return { c, one, two, three, keys, isTaken, [Symbol.asyncDispose]: () => c.close() };
}

async function writes(client: Client, { guard }: OwnerLock): Promise<boolean> {
  return (await client.txn().if(guard).then(put('data', '')).commit()).succeeded;
}

test('outlives its client, ends after its time, and is then a new lock', async () => {
  await using it = await fleet();
  const { c, one, two, keys, isTaken } = it;
  const first = await c.run(lock(one, 'cart', ada));
  const [kv] = await keys();
  expect(kv?.key).toBe(`cart/${kv?.lease.toString(16)}`);
  expect(JSON.parse(JSON.stringify(first))).toEqual({ name: 'cart', owner: 'ada', token: `${first.token}` });
  await c.run(one.drain().then(() => one.close()));
  await c.advance(119_000);
  expect(await c.run(two.lease.list())).toEqual([kv?.lease]);
  expect(await c.run(writes(two, first))).toBe(true);
  await c.advance(3_000);
  expect(await isTaken('cart')).toBe(false);
  expect(await c.run(unlock(two, 'cart', { owner: 'ada' }))).toBe(false);
  expect((await c.run(lock(two, 'cart', ada))).token).toBeGreaterThan(first.token);
  expect(await c.run(writes(two, first))).toBe(false);
});

test.each([120, 30, 600])('is extended by %i s from any process, in front of a waiter', async (ttlSeconds) => {
  await using it = await fleet();
  const { c, one, two, three } = it;
  const first = await c.run(lock(one, 'cart', ada));
  let isFree = false;
  void lock(three, 'cart', () => (isFree = true));
  await c.advance(100_000);
  expect((await c.run(tryLock(two, 'cart', { owner: 'ada', ttlSeconds })))?.token).toBe(first.token);
  await c.advance(ttlSeconds * 1_000 - 500);
  expect(isFree).toBe(false);
  expect(await c.run(writes(two, first))).toBe(true);
  await c.advance(3_000);
  expect(isFree).toBe(true);
});

test('is unlocked only by its owner, and leaves nothing behind', async () => {
  await using it = await fleet();
  const { c, one, two, keys } = it;
  await c.run(lock(two, ['b', 'a'], ada));
  await c.run(lock(one, ['a', 'b'], { ...ada, ttlSeconds: 60 }));
  expect(await c.run(tryLock(one, 'a', bob))).toBeUndefined();
  expect(await c.run(unlock(one, ['a', 'b'], { owner: 'bob' }))).toBe(false);
  expect(await c.run(unlock(one, ['a', 'b'], { owner: 'ada' }))).toBe(true);
  expect(await c.run(unlock(one, ['a', 'b'], { owner: 'ada' }))).toBe(false);
  expect(await keys()).toEqual([]);
  // The client has kept its short lease, which now expires.
  await c.advance(11_000);
  expect(await c.run(two.lease.list())).toEqual([]);
});

test.each([120, 600])('is extended by %i s with its token, also as digits, in front of a waiter', async (ttlSeconds) => {
  await using it = await fleet();
  const { c, one, two, three } = it;
  const first = await c.run(lock(one, ['a', 'b'], { ...ada, token: undefined }));
  lock(three, 'a', bob).catch(() => undefined);
  await c.advance(100_000);
  for (const token of [first.token, `${first.token}`, Number(first.token)])
    for (const take of [lock, tryLock])
      expect(await c.run(take(two, ['a', 'b'], { owner: 'ada', ttlSeconds, token }))).toMatchObject({ token: first.token });
  await c.advance(ttlSeconds * 1_000 - 500);
  expect(await c.run(writes(two, first))).toBe(true);
});

test.each<[string, (client: Client) => Promise<unknown>]>([
  ['is free', async () => undefined],
  ['has another owner', (client) => lock(client, 'cart', bob)],
  ['has a plain holder', (client) => lock(client, 'cart')],
  ['was taken anew by its owner', (client) => lock(client, 'cart', ada)],
  ['was taken anew by its owner in a list', (client) => lock(client, ['cart', 'stock'], ada)],
])('writes nothing for the token of an ended grant if the name %s', async (_, meanwhile) => {
  await using it = await fleet();
  const { c, one, two, three } = it;
  const options = { ...ada, token: (await c.run(lock(one, 'cart', ada))).token };
  await c.advance(125_000);
  await c.run(meanwhile(three));
  const state = () => c.run(Promise.all([two.list(prefix('')), two.lease.list()]));
  const before = await state();
  const lost = { code: 'lock-lost', outcome: 'not-applied', message: expect.stringContaining('the owner ada does not hold lock cart') };
  for (const timeoutMs of [undefined, 0, 1_000])
    await expect(c.run(lock(two, 'cart', { ...options, timeoutMs }))).rejects.toMatchObject(lost);
  expect(await c.run(tryLock(two, 'cart', options))).toBeUndefined();
  expect(await c.run(unlock(two, 'cart', options))).toBe(false);
  expect(await state()).toEqual(before);
});

test('is not extended with its token once one key of its list is deleted', async () => {
  await using it = await fleet();
  const { c, one, keys } = it;
  const { token } = await c.run(lock(one, ['a', 'b'], ada));
  await c.run(one.delete(prefix('a/')));
  await expect(c.run(lock(one, ['a', 'b'], { ...ada, token }))).rejects.toMatchObject({ code: 'lock-lost' });
  expect(await keys()).toEqual([]);
});

test.each([120, 60])('is not brought back by a heartbeat of %i s that races with its unlock', async (ttlSeconds) => {
  await using it = await fleet();
  const { c, one, two, keys } = it;
  for (let delayMs = 0; delayMs < 20; delayMs++) {
    const options = { owner: 'ada', ttlSeconds, token: (await c.run(lock(one, 'cart', ada))).token };
    const heartbeat = tryLock(one, 'cart', options);
    await c.advance(delayMs);
    const [wasHeld] = await c.run(Promise.all([unlock(two, 'cart', options), heartbeat]));
    expect(wasHeld).toBe(true);
    expect(await keys()).toEqual([]);
  }
});

test('is unlocked with the options of its lock, but not with a misspelt one', async () => {
  await using it = await fleet();
  const { c, one, two } = it;
  const options = { ...ada, timeoutMs: 0, signal: new AbortController().signal };
  await c.run(lock(one, 'cart', options));
  await expect(c.run(unlock(two, 'cart', { ...options, tokn: 1n } as never))).rejects.toThrow('did you mean "token"');
  expect(await c.run(unlock(two, 'cart', options))).toBe(true);
});

test.each([null, '', 'abc', 0n, 1.5, false, {}])('refuses the token %s, rather than act on any grant', async (token) => {
  for (const call of [lock, tryLock, unlock])
    await expect(Reflect.apply(call, undefined, [undefined, 'a', { ...ada, token, fixed: true }])).rejects.toThrow('token must be');
});

test.each([[['a']], [['a', 'c']], [['a', 'b', 'c']]])('refuses the list %j, which overlaps what the owner holds', async (names) => {
  await using it = await fleet();
  const { c, one, two, keys } = it;
  await c.run(lock(one, ['a', 'b'], ada));
  const refusal = { code: 'conflict', outcome: 'not-applied', message: expect.stringContaining('the owner ada holds a') };
  await expect(c.run(lock(two, names, ada))).rejects.toMatchObject(refusal);
  await expect(c.run(unlock(two, names, { owner: 'ada' }))).rejects.toMatchObject(refusal);
  expect(await keys()).toHaveLength(2);
  expect(await c.run(tryLock(two, 'c', ada))).toBeDefined();
});

test('refuses a waiting list once the owner has got an overlapping one', async () => {
  await using it = await fleet();
  const { c, one, two, three } = it;
  const held = await c.run(lock(three, 'a'));
  const first = lock(one, ['a', 'b'], ada);
  await c.advance(100);
  const second = lock(two, 'a', ada).catch((error: unknown) => error);
  await c.advance(100);
  await c.run(held.release());
  await c.run(first);
  expect(await c.run(second)).toMatchObject({ code: 'conflict' });
});

test('gives concurrent calls of one owner one token, even with a stranger between them', async () => {
  await using it = await fleet();
  const { c, one, two, three, keys } = it;
  const free = await c.run(Promise.all([one, two, one, two].map((client, at) => tryLock(client, 'free', { ...ada, ttlSeconds: 60 + at }))));
  expect(free.map((held) => held?.token)).toEqual(Array(4).fill((await keys())[0]?.createRevision));

  const holder = await c.run(lock(three, 'cart'));
  const first = lock(one, 'cart', ada);
  await c.advance(100);
  const stranger = lock(three, 'cart', bob);
  await c.advance(100);
  const second = lock(two, 'cart', { ...ada, timeoutMs: 5_000 });
  await c.advance(100);
  await c.run(holder.release());
  const { token } = await c.run(first);
  expect((await c.run(second)).token).toBe(token);
  await c.run(unlock(two, 'cart', { owner: 'ada' }));
  expect((await c.run(stranger)).token).toBeGreaterThan(token);
});

test.each([
  ['at once', 0],
  ['after the client has forgotten the queue', 61_000],
])('gives calls of one owner one token with 50 strangers before and between them, %s', async (_, pauseMs) => {
  await using it = await fleet();
  const { c, one, two, three } = it;
  const holder = await c.run(lock(three, 'cart'));
  const calls: Promise<OwnerLock>[] = [];
  const checkOut = async (client: Client, owner: string): Promise<void> => {
    await lock(client, 'cart', { owner, ttlSeconds: 120 });
    await unlock(client, 'cart', { owner });
  };
  const strangers: Promise<void>[] = [];
  for (const [round, client] of [one, two, one, three].entries()) {
    for (let at = 0; at < 50; at++) strangers.push(checkOut(at % 2 === 0 ? one : two, `stranger-${round}-${at}`));
    await c.advance(500);
    calls.push(lock(client, 'cart', ada));
    await c.advance(500 + pauseMs);
  }
  await c.run(holder.release());
  const tokens = (await c.run(Promise.all(calls))).map(({ token }) => token);
  expect(new Set(tokens).size).toBe(1);
  await c.run(unlock(one, 'cart', ada));
  await c.run(Promise.all(strangers));
});

test('a waiter that dies blocks the queue for its short lease only, and its owner not at all', async () => {
  await using it = await fleet();
  const { c, one, two, three } = it;
  const holders = await c.run(Promise.all(['a', 'b'].map((name) => lock(three, name))));
  for (const name of ['a', 'b']) lock(one, name, { ...ada, ttlSeconds: 3_600 }).catch(() => undefined);
  await c.advance(100);
  c.crash(one);
  const calls = [lock(two, 'a', { timeoutMs: 12_000 }), lock(two, 'b', { ...ada, timeoutMs: 1_000 })];
  await c.advance(100);
  await c.run(Promise.all(holders.map((held) => held.release())));
  expect(await c.run(Promise.all(calls))).toHaveLength(2);
});

test.each([0, 1_000])('names the owner after a wait of %i ms, and leaves the queue', async (timeoutMs) => {
  await using it = await fleet();
  const { c, one, two, keys } = it;
  await c.run(lock(two, 'cart', ada));
  const timeout = { code: 'lock-timeout', outcome: 'not-applied', details: { holder: { owner: 'ada', value: '' } } };
  await expect(c.run(lock(one, 'cart', { ...bob, timeoutMs }))).rejects.toMatchObject(timeout);
  await expect(c.run(lock(one, 'cart', { timeoutMs }))).rejects.toThrow('by the owner ada');
  expect(await keys()).toHaveLength(1);
});

test('has ended once one key of its list is deleted', async () => {
  await using it = await fleet();
  const { c, one, keys } = it;
  const { token } = await c.run(lock(one, ['a', 'b'], ada));
  await c.run(one.delete(prefix('a/')));
  expect((await c.run(lock(one, ['a', 'b'], ada))).token).toBeGreaterThan(token);
  await c.run(one.delete(prefix('b/')));
  expect(await c.run(unlock(one, ['a', 'b'], { owner: 'ada' }))).toBe(false);
  expect(await keys()).toEqual([]);
});

test('takes 64 names, and is the same lock through a namespace', async () => {
  await using it = await fleet();
  const { c, one, two } = it;
  const names = Array.from({ length: 64 }, (_, at) => `item-${at}`);
  const full = names.map((name) => `shop/${name}`);
  const held = await c.run(lock(one.namespace('shop/'), names, ada));
  expect((await c.run(lock(two, full, ada))).token).toBe(held.token);
  expect(await c.run(writes(two, held))).toBe(true);
  expect(await c.run(unlock(two, full, { owner: 'ada' }))).toBe(true);
});

test.each([
  ['no ttlSeconds', [{ owner: 'ada' }], 'ttlSeconds'],
  ['an owner of undefined', [{ ...ada, owner: undefined }], 'owner must be text'],
  ['an empty owner', [{ ...ada, owner: '' }], 'owner must be text'],
  ['a body', [ada, () => 1], 'takes no body'],
  ['a session', [{ ...ada, session: {} }], 'cannot be combined'],
  ['a lease', [{ ...ada, lease: {} }], 'cannot be combined'],
])('refuses %s', async (_, given, message) => {
  for (const take of [lock, tryLock]) await expect(Reflect.apply(take, undefined, [undefined, 'a', ...given])).rejects.toThrow(message);
});

test('needs no store with fixed', async () => {
  expect(await lock(undefined, 'a', { ...ada, fixed: true })).toMatchObject({ owner: 'ada', token: 1n });
  expect(await tryLock(undefined, 'a', { ...ada, fixed: 'taken' })).toBeUndefined();
  expect(await unlock(undefined, 'a', { owner: 'ada', fixed: true })).toBe(true);
  expect(await lock(undefined, 'a', { ...ada, token: 7n, fixed: true })).toMatchObject({ token: 7n });
  await expect(lock(undefined, 'a', { ...ada, token: 7n, fixed: 'taken' })).rejects.toMatchObject({ code: 'lock-lost' });
});

test('a call goes on when its owner unlocks at any moment of it', async () => {
  await using it = await fleet();
  const { c, one, two, keys } = it;
  for (let delayMs = 0; delayMs < 40; delayMs++) {
    const call = lock(one, ['a', 'b'], ada);
    await c.advance(delayMs);
    const [wasHeld, held] = await c.run(Promise.all([unlock(two, ['a', 'b'], { owner: 'ada' }), call]));
    if (!wasHeld) expect(await c.run(writes(two, held))).toBe(true);
    await c.run(unlock(two, ['a', 'b'], { owner: 'ada' }));
    expect((await keys()).filter(({ key }) => key !== 'data')).toEqual([]);
  }
});
