import { allKeys, Election, KV, Lease, Lock } from '@conclave/protocol';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { VirtualCluster } from '../../test/virtual-cluster.ts';

const { lock, unlock } = Lock.methods;
const { campaign, proclaim, observe } = Election.methods;
const name = Buffer.from('n');

let world: VirtualCluster;
beforeEach(async () => {
  world = new VirtualCluster();
  await world.start(['a', 'b', 'c']);
  await world.ask('a', Lease.methods.leaseGrant, { id: 1n, ttl: 30 });
  await world.ask('a', Lease.methods.leaseGrant, { id: 2n, ttl: 600 });
  await world.ask('a', lock, { name, lease: 1n });
});
afterEach(() => world.close());

const keys = async (): Promise<string[]> =>
  (await world.ask(world.leader, KV.methods.range, allKeys())).kvs.map(({ key }) => Buffer.from(key).toString());

/** Lets the second lease wait for the lock. The result gets the status when the call ends. */
async function wait(member: string, timeoutMs = 600_000): Promise<{ code?: number }> {
  const result: { code?: number } = {};
  const deadline = world.runtime.monotonic() + timeoutMs;
  world.network.transport(member).unary(lock.path, lock.input.encode({ name, lease: 2n }), { deadline }, ({ code }) => {
    result.code = code;
  });
  await world.runtime.advance(100);
  expect(await keys()).toEqual(['n/1', 'n/2']);
  return result;
}

test('a waiter outlasts the leader and the request timeout, and gets the lock when the lease of the holder expires', async () => {
  const waiter = await wait(world.follower);
  await world.stop(world.leader);
  await world.runtime.advance(29_000);
  expect(waiter).toEqual({});
  await world.runtime.advance(5_000);
  expect([waiter, await keys()]).toEqual([{ code: 0 }, ['n/2']]);
});

test('a waiter whose deadline passes leaves the queue', async () => {
  const waiter = await wait(world.follower, 1000);
  await world.runtime.advance(1100);
  expect([waiter, await keys()]).toEqual([{ code: 4 }, ['n/1']]);
});

test('a stopping member does not wait for its waiters, and takes them out of the queue', async () => {
  const waiter = await wait(world.follower);
  const before = world.runtime.monotonic();
  await world.stop(world.follower);
  expect(world.runtime.monotonic() - before).toBeLessThan(1000);
  expect([waiter, await keys()]).toEqual([{ code: 14 }, ['n/1']]);
});

test('a waiter whose key was deleted and written again does not get the lock', async () => {
  const waiter = await wait('a');
  await world.ask('a', unlock, { key: Buffer.from('n/2') });
  for (const key of ['n/other', 'n/2']) await world.ask('a', KV.methods.put, { key: Buffer.from(key) });
  await world.ask('a', unlock, { key: Buffer.from('n/1') });
  await world.runtime.advance(100);
  expect(waiter).toEqual({ code: 2 });
});

test('an observer that does not read is sent nothing more, and continues with the current value after a compaction', async () => {
  const { leader } = await world.ask('a', campaign, { name, lease: 1n });
  const versions: unknown[] = [];
  const onMessage = (bytes: Uint8Array): void => void versions.push(observe.output.decode(bytes).kv?.version);
  const stream = world.network.transport('a').stream(observe.path, {}, { onMessage, onEnd: () => {} });
  stream.write(observe.input.encode({ name }));
  await world.runtime.advance(100);
  stream.pause();
  for (let round = 0; round < 10; round++) await world.ask('a', proclaim, { leader, value: Buffer.alloc(500_000) });
  await world.ask('a', KV.methods.compact, { revision: 12 });
  stream.resume();
  await world.runtime.advance(100);
  expect([versions[0], versions.includes(10), versions.at(-1)]).toEqual([1, false, 11]);
});

describe.each([
  ['Lock', lock],
  ['Campaign', campaign],
] as const)('%s with the lease of an earlier call', (_name, { path }) => {
  /** Starts a call of the second lease. Without a value, the requests of both services have the same bytes. */
  async function call(member: string, value = ''): Promise<{ code?: number; cancel(): Promise<void> }> {
    const request = campaign.input.encode({ name, lease: 2n, value: Buffer.from(path === lock.path ? '' : value) });
    const pending = world.network.transport(member).unary(path, request, {}, ({ code }) => void Object.assign(result, { code }));
    const result = {
      async cancel() {
        pending.cancel();
        await world.runtime.advance(100);
      },
    };
    await world.runtime.advance(100);
    return result;
  }

  async function release(): Promise<void> {
    await world.ask('a', unlock, { key: Buffer.from('n/1') });
    await world.runtime.advance(100);
  }

  test.each(['ab', 'aa', 'abc', 'aba'])('keeps its key when the earlier calls fail, at the members %s', async (members) => {
    const calls = [];
    for (const member of members) calls.push(await call(member));
    const last = calls.pop();
    for (const earlier of calls) await earlier.cancel();
    await release();
    expect(last?.code).toBe(0);
    expect(await keys()).toEqual(['n/2']);
  });

  test('leaves the queue when the retry fails too', async () => {
    for (const one of [await call('a', 'old'), await call('b', 'new')]) await one.cancel();
    expect(await keys()).toEqual(['n/1']);
  });

  test('fails if a later call has taken the key out of the queue', async () => {
    const earlier = await call('a');
    await (await call('b')).cancel();
    await release();
    expect(earlier.code).toBe(2);
  });
});
