// Processes of the last release and of today share locks and elections.

import { once } from 'node:events';
import * as today from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, type KeyValue, prefix } from '@conclave/sdk';
import { eventually, launchServer } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { lastRelease } from '../versions.ts';
import { loadRecipes } from './release.ts';

test('processes of the last release and of today hold a lock one at a time', async ({ skip }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const tokens: bigint[] = [];
  let holders = 0;
  const body = async ({ token }: today.Lock): Promise<void> => {
    expect(++holders).toBe(1);
    tokens.push(token);
    await client.put('work', `${token}`);
    holders--;
  };
  await Promise.all(Array.from({ length: 20 }, () => [earlier.lock(old, 'shared', body), today.lock(client, 'shared', body)]).flat());
  expect(tokens).toHaveLength(40);
  expect(tokens).toEqual(tokens.toSorted((one, other) => Number(one - other)));
});

test('the operations show and release a lock of the last release, and both releases follow one election', async ({ skip }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const ops = operations(client);
  const held = await earlier.lock(old, 'shared');
  const lost = once(held.signal, 'abort');
  expect((await ops.locks.list()).locks).toMatchObject([{ name: 'shared', holder: { process: { pid: process.pid } } }]);
  await ops.locks.release('shared', { token: held.token });
  await lost;
  await using ours = await today.lock(client, 'shared');
  // On a busy machine, the time can be over before the call has seen the holder.
  const result = await eventually('a call that sees the holder', () =>
    earlier.lock(old, 'shared', { timeoutMs: 200 }).catch((error) => error.details?.holder !== undefined && error),
  );
  expect(result).toMatchObject({ details: { holder: { key: ours.key } } });

  const first = await earlier.campaign(old, 'boss', { value: 'old' });
  const next = today.campaign(client, 'boss', { value: 'new' });
  expect((await today.leader(client, 'boss'))?.value).toBe('old');
  await first.resign();
  await using _second = await next;
  expect((await earlier.leader(old, 'boss'))?.value).toBe('new');
});

test("the last release and today share the queue of a lock, and extend the owners' locks of each other", async ({ skip }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const tokens: bigint[] = [];
  let holders = 0;
  const body = async ({ token }: Pick<today.Lock, 'token'>): Promise<void> => {
    expect(++holders).toBe(1);
    tokens.push(token);
    await client.put('work', `${token}`);
    holders--;
  };
  const ours = { recipes: today, client };
  const theirs = { recipes: earlier, client: old };
  // One release takes and ends the lock, and the other extends it in between.
  const checkOut = async (at: number): Promise<void> => {
    const owner = `checkout-${at}`;
    const taker = at % 2 === 0 ? ours : theirs;
    const extender = at % 2 === 0 ? theirs : ours;
    await taker.recipes.lock(taker.client, 'shared', { owner, ttlSeconds: 600 });
    await body(await extender.recipes.lock(extender.client, 'shared', { owner, ttlSeconds: 900 }));
    expect(await taker.recipes.unlock(taker.client, 'shared', { owner })).toBe(true);
  };
  await Promise.all(Array.from({ length: 20 }, (_, at) => [earlier.lock(old, 'shared', body), checkOut(at)]).flat());
  expect(tokens).toHaveLength(40);
  expect(tokens).toEqual(tokens.toSorted((one, other) => Number(one - other)));
});

test.for(['today', 'the last release'])(
  'calls of one owner from both releases get one token among strangers, if %s asks first',
  async (first, { skip }) => {
    const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
    await using server = await launchServer();
    await using old = await earlier.connect({ endpoints: server.address });
    await using client = await connect({ endpoints: server.address });
    const ours = { recipes: today, client };
    const theirs = { recipes: earlier, client: old };
    const queued = (count: number) => eventually(`${count} keys`, async () => (await client.list(prefix('shared/'))).count === count);
    const checkOut = async ({ recipes, client: own }: typeof ours | typeof theirs, owner: string): Promise<void> => {
      await recipes.lock(own, 'shared', { owner, ttlSeconds: 600 });
      await recipes.unlock(own, 'shared', { owner });
    };
    const holder = await today.lock(client, 'shared');
    const strangers: Promise<void>[] = [];
    const calls: Promise<today.OwnerLock>[] = [];
    for (const caller of first === 'today' ? [ours, theirs, ours] : [theirs, ours, theirs]) {
      for (let at = 0; at < 50; at++) strangers.push(checkOut(at % 2 === 0 ? ours : theirs, `stranger-${strangers.length}`));
      await queued(1 + strangers.length + calls.length);
      calls.push(caller.recipes.lock(caller.client, 'shared', { owner: 'ada', ttlSeconds: 600 }));
      await queued(1 + strangers.length + calls.length);
    }
    await holder.release();
    expect(new Set((await Promise.all(calls)).map(({ token }) => token)).size).toBe(1);
    expect(await earlier.unlock(old, 'shared', { owner: 'ada' })).toBe(true);
    await Promise.all(strangers);
  },
);

test('the last release shares a free lock with today, and takes a second copy of its entry to a new lease', async ({ skip }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const ada = { owner: 'ada', ttlSeconds: 600 };
  for (let round = 0; round < 20; round++) {
    const [ours, theirs] = await Promise.all([today.lock(client, `race-${round}`, ada), earlier.lock(old, `race-${round}`, ada)]);
    expect(ours.token).toBe(theirs.token);
  }

  const { token } = await today.lock(client, 'cart', ada);
  const entry = (await client.list(prefix('cart/'), { revision: token })).kvs[0] as KeyValue;
  const unlocked = await client.get(entry.key);
  expect(await earlier.unlock(old, 'cart', { owner: 'ada' })).toBe(true);
  await client.put(entry.key, entry.value, { lease: await client.lease.grant({ ttlSeconds: 600 }) });
  await earlier.lock(old, 'cart', ada);
  const held = await client.get(entry.key);
  expect(held?.value).toContain('"isHeld":true');
  expect(held?.lease).not.toBe(unlocked?.lease);
});
