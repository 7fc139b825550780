// Tests of the requests with which an owner takes and ends a lock: their number, and what can happen between them.
import { lock, type OwnerLock, tryLock, unlock } from '@conclave/recipes';
import { type KeyValue, type Middleware, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

const ada = { owner: 'ada', ttlSeconds: 120 };
const bob = { owner: 'bob', ttlSeconds: 120 };
/** Numbers of transactions that a call at a free name sends before its entry, and before its move. */
const beforeEntry = 1;
const beforeMove = 2;

/** Returns a store with two clients. The requests of `client` are noted, and can be kept back. */
async function fleet() {
  const c = await cluster({ size: 1, delayMs: [20, 20] });
  const calls: string[] = [];
  let trap: { method: string; skips: number; spring(send: () => void): void } | undefined;
  const intercept: Middleware = async ({ kind, method }, next) => {
    if (kind === 'unary') calls.push(method);
    if (trap?.method === method && trap.skips-- === 0) await new Promise<void>(trap.spring);
    next();
  };
  const client = await c.client({ middleware: [intercept] });
  const other = await c.client();
  await c.run(Promise.all([client.get('connected'), other.get('connected')]));
  const timeOf = async (call: () => Promise<unknown>): Promise<number> => {
    const startedAt = c.runtime.monotonic();
    return (await c.run(call().then(() => c.runtime.monotonic()))) - startedAt;
  };
  const roundTripMs = await timeOf(() => client.get('connected'));
  calls.length = 0;
  return {
    c,
    client,
    other,
    calls,
    keys: async () => (await c.run(other.list(prefix('')))).kvs,
    leases: () => c.run(other.lease.list()),
    /** Keeps back a request, after `skips` others of its method. Resolves with a function that sends it. */
    keepBack: (method: string, skips = 0) => new Promise<() => void>((spring) => (trap = { method, skips, spring })),
    /** Returns a function that writes the first key of a lock again, as a second copy of its entry does. */
    async copyOfEntry({ name, token }: OwnerLock) {
      const { kvs } = await c.run(other.list(prefix(`${name}/`), { revision: token }));
      const { key, value, lease } = kvs[0] as KeyValue;
      return () => c.run(other.put(key, value, { lease }));
    },
    roundTrips: async (call: () => Promise<unknown>) => Math.round((await timeOf(call)) / roundTripMs),
    [Symbol.asyncDispose]: () => c.close(),
  };
}

test('an unlock takes two round trips', async () => {
  await using it = await fleet();
  const { c, client, roundTrips } = it;
  await c.run(lock(client, 'cart', ada));
  expect(await roundTrips(() => unlock(client, 'cart', ada))).toBe(2);
});

test('a client that closes right after an unlock still revokes its lease', async () => {
  await using it = await fleet();
  const { c, client, keys, leases, keepBack } = it;
  await c.run(lock(client, 'cart', ada));
  const [held] = await keys();
  const revocation = keepBack('LeaseRevoke');
  const closed = unlock(client, 'cart', ada).then(() => client.close());
  const send = await c.run(revocation);
  await c.advance(500);
  send();
  await c.run(closed);
  expect(await leases()).not.toContain(held?.lease);
});

test.each([[['a']], [['a', 'b']]])("the free names %j take four round trips for a client's first lock, and then three", async (names) => {
  await using it = await fleet();
  const { c, client, roundTrips } = it;
  expect(await roundTrips(() => lock(client, names, ada))).toBe(4);
  for (const take of [lock, tryLock]) {
    await c.run(unlock(client, names, ada));
    expect(await roundTrips(() => take(client, names, ada))).toBe(3);
  }
});

test('a service that locks every 15 s takes three round trips from its third lock on', async () => {
  await using it = await fleet();
  const { c, client, roundTrips } = it;
  const counts: number[] = [];
  for (const name of ['a', 'b', 'c', 'd']) {
    counts.push(await roundTrips(() => lock(client, name, ada)));
    await c.advance(15_000);
  }
  expect(counts).toEqual([4, 4, 3, 3]);
});

test('a call with a token only reads a free name', async () => {
  await using it = await fleet();
  const { c, client, calls } = it;
  expect(await c.run(tryLock(client, 'cart', { ...ada, token: 7n }))).toBeUndefined();
  expect(calls).toEqual(['Txn']);
});

test('a key on the short lease does not count as held, so another call of its owner gives it the full time', async () => {
  await using it = await fleet();
  const { c, client, other, keys, keepBack } = it;
  const move = keepBack('Txn', beforeMove);
  lock(client, 'cart', ada).catch(() => undefined);
  await c.run(move);
  c.crash(client);
  const [entry] = await keys();
  expect(await c.run(tryLock(other, 'cart', { ...ada, token: entry?.createRevision }))).toBeUndefined();
  const { token } = await c.run(lock(other, 'cart', ada));
  await c.advance(119_000);
  expect(await keys()).toMatchObject([{ createRevision: token }]);
});

test('a second copy of an entry is swept from the short lease while a plain lock renews that', async () => {
  await using it = await fleet();
  const { c, client, keys, copyOfEntry } = it;
  const deliver = await copyOfEntry(await c.run(lock(client, 'cart', ada)));
  await c.run(unlock(client, 'cart', ada));
  const plain = await c.run(lock(client, 'stock'));
  await deliver();
  await c.advance(3_000);
  expect(await keys()).toMatchObject([{ key: plain.key }]);
});

test('a sweep spares a second copy of an entry with which its owner has taken the lock meanwhile', async () => {
  await using it = await fleet();
  const { c, client, other, keepBack, copyOfEntry } = it;
  const deliver = await copyOfEntry(await c.run(lock(client, 'cart', ada)));
  await c.run(unlock(client, 'cart', ada));
  await c.run(lock(client, 'stock'));
  await deliver();
  const sweep = await c.run(keepBack('Txn'));
  await c.run(lock(other, 'cart', ada));
  sweep();
  await c.advance(1_000);
  expect(await c.run(tryLock(other, 'cart', bob))).toBeUndefined();
});

test("a second copy of an entry and a late revocation of unlock do not end the owner's next lock", async () => {
  await using it = await fleet();
  const { c, client, other, keepBack, copyOfEntry } = it;
  const deliver = await copyOfEntry(await c.run(lock(client, 'cart', ada)));
  const revocation = keepBack('LeaseRevoke');
  await c.run(unlock(client, 'cart', ada));
  await deliver();
  await c.run(lock(other, 'cart', ada));
  (await c.run(revocation))();
  await c.advance(1_000);
  expect(await c.run(tryLock(other, 'cart', bob))).toBeUndefined();
});

test('a lock lasts its time from the end of a call that was slow', async () => {
  await using it = await fleet();
  const { c, client, keys, keepBack } = it;
  const move = keepBack('Txn', beforeMove);
  const call = lock(client, 'cart', ada);
  const send = await c.run(move);
  await c.advance(3_000);
  send();
  const { token } = await c.run(call);
  await c.advance(119_000);
  expect(await keys()).toMatchObject([{ createRevision: token }]);
});

test.each([lock, tryLock])('$name works after someone has revoked the short lease that its client keeps', async (take) => {
  await using it = await fleet();
  const { c, client, other, leases } = it;
  await c.run(lock(client, 'a', ada));
  for (const id of await leases()) await c.run(other.lease.revoke(id));
  expect(await c.run(take(client, 'b', ada))).toBeDefined();
});

test('a call that loses the race for a free name leaves no lease', async () => {
  await using it = await fleet();
  const { c, client, other, leases, keepBack } = it;
  const entry = keepBack('Txn', beforeEntry);
  const call = tryLock(client, 'cart', ada);
  const send = await c.run(entry);
  await c.run(lock(other, 'cart'));
  send();
  expect(await c.run(call)).toBeUndefined();
  expect(await leases()).toHaveLength(1);
});

test.each(['cancelled', 'client-closed'])(
  'a call at a free name that ends as %s at any moment holds it or leaves nothing',
  async (code) => {
    for (let delayMs = 0; delayMs < 260; delayMs += 20) {
      await using it = await fleet();
      const { c, client, keys, leases } = it;
      const patience = new AbortController();
      const call = lock(client, 'cart', { ...ada, signal: patience.signal }).catch((error: unknown) => error);
      await c.advance(delayMs);
      if (code === 'cancelled') patience.abort();
      else await c.run(client.close());
      const result = await c.run(call);
      const isRefused = result instanceof Error;
      if (isRefused) expect(result).toMatchObject({ code, outcome: 'not-applied' });
      expect(await keys()).toHaveLength(isRefused ? 0 : 1);
      await c.advance(12_000);
      expect(await leases()).toHaveLength(isRefused ? 0 : 1);
    }
  },
);
