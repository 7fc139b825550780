import { type Lock, lock, tryLock } from '@conclave/recipes';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { eventually, TcpProxy } from '@conclave/testkit';
import { firstValueFrom, Subject } from 'rxjs';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

/** Returns the key without reading `key`, which would end the lease with the release. */
const keyOf = async ({ guard }: Lock): Promise<string> => guard.target as string;
const leaseOf = (key: string): bigint => BigInt(`0x${key.split('/').at(-1)}`);

test('a warm client takes and releases a lock in two calls, and finds a taken one in one', async () => {
  await using rig = await notedCluster();
  const { store, client, other, calls } = rig;
  await store.run(lock(client, 'a', keyOf));
  await store.run(lock(other, 'taken'));
  calls.length = 0;
  await store.run(lock(client.namespace('other/'), 'b', keyOf));
  expect(await store.run(tryLock(client, 'taken'))).toBeUndefined();
  await store.run(tryLock(client, 'a', keyOf));
  expect(calls).toEqual(['Txn', 'Txn', 'Txn', 'Txn', 'Txn']);
});

test('releases of one turn share requests, and each finds out whether its own key was still there', async () => {
  await using rig = await notedCluster();
  const { store, client, other, calls } = rig;
  const gate = new Subject<void>();
  const all = Array.from({ length: 40 }, (_, at) => lock(client, `a/${at}`, () => firstValueFrom(gate)));
  await store.advance(20);
  expect((await store.run(other.delete(prefix('a/7/')))).deleted).toBe(1);
  calls.length = 0;
  gate.next();
  const results = await store.run(Promise.allSettled(all));
  expect(results.flatMap((one, at) => (one.status === 'rejected' ? [[at, one.reason.code]] : []))).toEqual([[7, 'lock-lost']]);
  expect(calls).toEqual(['Txn', 'Txn', 'Txn', 'LeaseRevoke']);
  expect((await store.run(other.list(prefix('a/')))).count).toBe(0);
});

test('releases whose shared request is refused are sent alone, and still find a loss', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0', maxTxnOps: 4 });
  await using client = await connect(server.endpoints[0] ?? '');
  const gate = new Subject<void>();
  const keys: string[] = [];
  const body = async (held: Lock): Promise<void> => {
    keys.push(await keyOf(held));
    await firstValueFrom(gate);
  };
  const all = Promise.allSettled(Array.from({ length: 10 }, (_, at) => lock(client, `a/${at}`, body)));
  await eventually('all are held', () => keys.length === 10);
  await client.delete(keys[7] as string);
  gate.next();
  expect((await all).flatMap((one) => (one.status === 'rejected' ? [one.reason.code] : []))).toEqual(['lock-lost']);
  expect((await client.list(prefix('a/'))).count).toBe(0);
  // A release without an answer would have revoked its lease.
  expect(await client.lease.list()).toHaveLength(9);
});

test('releases that share a request revoke their leases if its response was lost', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  await using proxy = await TcpProxy.to(server.endpoints[0] ?? '');
  await using client = await connect({ endpoints: proxy.address, deadlineMs: 60_000 });
  const all = await Promise.all(['a/1', 'a/2', 'a/3'].map((name) => lock(client, name, { ttlSeconds: 60 })));
  proxy.loseResponse();
  await Promise.all(all.map((held) => held.release()));
  await eventually('the response is lost', () => proxy.cuts === 1);
  expect(await client.lease.list()).toEqual([]);
  expect((await client.list(prefix('a/'))).count).toBe(0);
});

test('at most 64 leases stay idle, and they expire without a call or a warning', async () => {
  await using rig = await notedCluster();
  const { store, client, other, calls, warnings } = rig;
  const all = await store.run(Promise.all(Array.from({ length: 100 }, (_, at) => lock(client, `a${at}`))));
  await store.run(Promise.all(all.map((held) => held.release())));
  expect(await store.run(other.lease.list())).toHaveLength(64);
  calls.length = 0;
  await store.advance(12_000);
  expect(await store.run(other.lease.list())).toEqual([]);
  expect(calls).toEqual([]);
  await store.run(lock(client, 'a', keyOf));
  expect(warnings).toEqual([]);
});

test('a lease is not reused for another TTL, after a third of its TTL, or if its TTL is above a minute', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  const first = await store.run(lock(client, 'a', keyOf));
  expect(await store.run(lock(client, 'a', { ttlSeconds: 11 }, keyOf))).not.toBe(first);
  await store.advance(3_000);
  expect(await store.run(lock(client, 'a', keyOf))).toBe(first);
  await store.advance(400);
  expect(await store.run(lock(client, 'a', keyOf))).not.toBe(first);
  const long = await store.run(lock(client, 'a', { ttlSeconds: 61 }, keyOf));
  expect(await store.run(other.lease.list())).not.toContain(leaseOf(long));
});

test('a reused lease is renewed as early as any other', async () => {
  await using rig = await notedCluster();
  const { store, client } = rig;
  const first = await store.run(lock(client, 'a', keyOf));
  await store.advance(3_000);
  const held = await store.run(lock(client, 'a'));
  expect(held.key).toBe(first);
  for (let step = 0; step < 200; step++) {
    await store.advance(100);
    expect(held.remaining()).toBeGreaterThan(6_000);
  }
});

test('a lock takes a new lease if someone has revoked the idle one', async () => {
  await using rig = await notedCluster();
  const { store, client, other, warnings } = rig;
  const first = await store.run(lock(client, 'a', keyOf));
  await store.run(other.lease.revoke(leaseOf(first)));
  expect(await store.run(lock(client, 'a', keyOf))).not.toBe(first);
  expect(warnings).toEqual([]);
});

test('with an idle lease, lock() still outlasts an outage that is longer than the TTL, and tryLock() rejects', async () => {
  await using rig = await notedCluster();
  const { store, client } = rig;
  await store.run(Promise.all([lock(client, 'a', keyOf), lock(client, 'b', keyOf)]));
  store.crash(1);
  const waiting = lock(client, 'a', async () => 'ran');
  const startedAt = store.runtime.monotonic();
  await expect(store.run(tryLock(client, 'b'))).rejects.toMatchObject({ code: 'unavailable' });
  expect(store.runtime.monotonic() - startedAt).toBeLessThan(7_000);
  await expect(store.run(lock(client, 'c', { timeoutMs: 1_000 }))).rejects.toThrow('no server has answered');
  await store.advance(30_000);
  await store.restart(1);
  expect(await store.run(waiting)).toBe('ran');
});

test.each(['request', 'release'])('a lease is revoked if the response to the %s was lost', async (lost) => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  await using proxy = await TcpProxy.to(server.endpoints[0] ?? '');
  await using client = await connect({ endpoints: proxy.address, deadlineMs: 60_000 });
  const options = { ttlSeconds: 60 };
  client.lease.putIdle(await client.lease.grant(options));
  if (lost === 'request') proxy.loseResponse();
  const held = await lock(client, 'a', options);
  if (lost === 'release') proxy.loseResponse();
  await held.release();
  await eventually('the response is lost', () => proxy.cuts === 1);
  expect(await client.lease.list()).toEqual([]);
  expect((await client.list(prefix('a/'))).count).toBe(0);
});

test.each(['its own', 'a shared', 'a long'])(
  'the release finds that the key on %s lease was deleted before its watch began',
  async (kind) => {
    await using rig = await notedCluster();
    const { store, client, other, warnings } = rig;
    const options =
      kind === 'a shared'
        ? { lease: await store.run(client.lease.grant({ ttlSeconds: 10 })) }
        : { ttlSeconds: kind === 'a long' ? 600 : 10 };
    const body = lock(client, 'a', options, async (held) => {
      await other.delete(held.key);
      expect(held.isHeld).toBe(true);
    });
    await expect(store.run(body)).rejects.toMatchObject({ code: 'lock-lost', outcome: 'unknown' });
    expect(warnings).toEqual([]);
    const held = await store.run(lock(client, 'a', options));
    await store.run(other.delete(held.key).then(() => held.release()));
    expect(warnings).toEqual([expect.stringContaining('CONCLAVE_LOCK_LOST')]);
  },
);

test('the signal of a lock reports within 50 ms that its key was deleted right after it was taken', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  const { signal, key } = await store.run(lock(client, 'a'));
  void other.delete(key);
  await store.advance(50);
  expect(signal.reason).toMatchObject({ code: 'lock-lost' });
});

test('a released lock stays released when its lease ends under a later lock', async () => {
  await using rig = await notedCluster();
  const { store, client } = rig;
  const first = await store.run(lock(client, 'a'));
  await store.run(first.release());
  const second = await store.run(lock(client, 'a'));
  expect(second.key).toBe(first.key);
  await store.run(first.release());
  expect([first.isHeld, second.isHeld]).toEqual([false, true]);
  await store.expireLease(leaseOf(second.key));
  await store.until(() => !second.isHeld);
  expect([first.signal.reason.code, second.signal.reason.code]).toEqual(['lock-released', 'lock-lost']);
});

test.each([
  ['one client', 1, 1],
  ['two clients', 2, 2],
])('a hand-over within %s costs a fixed number of calls, however many wait', async (_, clients, each) => {
  await using rig = await notedCluster();
  const { store, client, calls } = rig;
  // A second object for the same keys knows nothing of the first one's places.
  const sides = [client.namespace('x/'), client.namespace('x/')];
  const first = await store.run(lock(sides[0], 'a'));
  const waiters: Promise<string>[] = [];
  for (let at = 1; at <= 50; at++) {
    waiters.push(lock(sides[at % clients], 'a', keyOf));
    await store.advance(20);
  }
  calls.length = 0;
  await store.run(Promise.all([first.release(), ...waiters]));
  expect(calls).toHaveLength(1 + each * 50);
});

test('a waiter whose key was deleted gets no lock from the release of its predecessor in the same client', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  const first = await store.run(lock(client, 'a'));
  const second = lock(client, 'a', keyOf).catch((error: unknown) => error);
  const third = lock(client, 'a', keyOf);
  await store.advance(10);
  const { kvs } = await store.run(other.list(prefix('a/'), { sort: { by: 'createRevision' } }));
  await store.run(other.delete(kvs[1]?.key ?? '').then(() => first.release()));
  expect(await store.run(Promise.allSettled([second, third]))).toMatchObject([{ value: { code: 'lock-lost' } }, { value: kvs[2]?.key }]);
});

test('a waiter gets the lock within 60 ms if its predecessor in the same client loses its key', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  const first = await store.run(lock(client, 'a'));
  const second = lock(client, 'a', keyOf);
  await store.advance(10);
  const startedAt = store.runtime.monotonic();
  await store.run(Promise.all([other.delete(first.key), second]));
  expect(store.runtime.monotonic() - startedAt).toBeLessThan(60);
});

test('a client keeps the stacks of 100 locks a second, and still knows that it holds the others', async () => {
  await using rig = await notedCluster();
  const { store, client } = rig;
  const causeFor = (name: string): Promise<unknown> =>
    store.run(lock(client, name, { timeoutMs: 100 })).catch(({ message, cause }) => [message.includes('holds it itself'), cause?.message]);
  const all = await store.run(Promise.all(Array.from({ length: 101 }, (_, at) => lock(client, `a${at}`))));
  const causes = [await causeFor('a0'), await causeFor(all.reduce((one, other) => (one.token > other.token ? one : other)).name)];
  expect(causes).toEqual([
    [true, 'lock a0 was taken here'],
    [true, undefined],
  ]);
});

test('no lease outlives its TTL after a timeout, a cancel, a failed body, a lost lock or a try', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  const [held, lost] = await store.run(Promise.all([lock(other, 'taken'), lock(client, 'lost')]));
  const cancel = new AbortController();
  const calls = [
    lock(client, 'taken', { timeoutMs: 0 }),
    lock(client, 'taken', { timeoutMs: 500 }),
    lock(client, 'taken', { signal: cancel.signal }),
    lock(client, 'free', () => Promise.reject(new Error('of the body'))),
    tryLock(client, 'taken'),
    other.delete(lost.key),
  ];
  store.runtime.timer(200, () => cancel.abort());
  await store.run(Promise.allSettled(calls));
  await store.advance(12_000);
  expect(await store.run(other.lease.list())).toEqual([leaseOf(held.key)]);
});

test('no lease is renewed for ever, at whichever step a call is cancelled', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  const grant = client.lease.grant.bind(client.lease);
  for (let steps = 0; steps < 12; steps++) {
    const cancel = new AbortController();
    client.lease.grant = (options) => {
      const granted = grant(options);
      let later: Promise<unknown> = granted;
      for (let step = 0; step < steps; step++) later = later.then();
      void later.then(() => cancel.abort());
      return granted;
    };
    await store.run(lock(client, 'a', { ttlSeconds: 2 + steps, signal: cancel.signal }, keyOf).catch(() => undefined));
  }
  await store.advance(20_000);
  expect(await store.run(other.lease.list())).toEqual([]);
});

test('a lease is not reused once it was renewed', async () => {
  await using rig = await notedCluster();
  const { store, client } = rig;
  const held = await store.run(lock(client, 'a'));
  await store.advance(3_500);
  await store.run(held.release());
  expect(await store.run(lock(client, 'a', keyOf))).not.toBe(held.key);
});

test.each([1, 2, 3])('a release reaches another member within 2 s if member %i hangs', async (member) => {
  await using store = await cluster({ size: 3 });
  const client = await store.client({ log: false });
  await store.moveLeader((member % 3) + 1);
  const all = await store.run(Promise.all(['a', 'b', 'c'].map((name) => lock(client, name))));
  store.pause(member);
  const startedAt = store.runtime.monotonic();
  await store.run(Promise.all(all.map((held) => held.release())));
  expect(store.runtime.monotonic() - startedAt).toBeLessThan(2_000);
  store.resume(member);
});

test.each(['the holder', 'another process'])('a key that %s has put on the lease of a lock ends with the release', async (writer) => {
  await using rig = await notedCluster();
  const { store, client, other, keys } = rig;
  await store.run(
    lock(client, 'deploy', async (held) => {
      if (writer === 'another process') await other.put('by', 'ada', { lease: leaseOf(held.key) });
      else await client.put('by', 'ada', { lease: (await client.list(prefix('deploy/'))).kvs[0]?.lease });
    }),
  );
  expect(await keys()).toEqual([]);
});

test('a place that comes back on a session is removed, and does not keep the session itself out', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  await store.run(async () => {
    const session = await client.session({ ttlSeconds: 4 });
    const key = await lock(client, 'a', { session }, keyOf);
    const bringBack = () => other.put(key, '', { lease: session.lease.id });
    const stray = await bringBack();
    expect(await lock(client, 'a', { session }, async ({ token }) => token)).toBeGreaterThan(stray.revision);
    await store.advance(120_000);
    await bringBack();
    expect(await lock(other, 'a', { timeoutMs: 5_000 }, async () => 'ran')).toBe('ran');
  });
});

test('a waiter on a reused lease keeps its place if the response to its request is lost', async () => {
  await using rig = await notedCluster();
  const { store, client, other } = rig;
  await store.run(lock(client, 'a', keyOf));
  const first = await store.run(lock(other, 'a'));
  const waiting = lock(client, 'a', async ({ token }) => token);
  // The request takes 1 ms to arrive.
  store.runtime.timer(1.5, () => store.isolate(client));
  await store.advance(100);
  const { revision, count } = await store.run(other.list(prefix('a/')));
  expect(count).toBe(2);
  store.disconnect(client);
  store.heal();
  await store.advance(3_000);
  await store.run(first.release());
  expect(await store.run(waiting)).toBe(revision);
});
