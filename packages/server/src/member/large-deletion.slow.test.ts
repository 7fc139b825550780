import {
  Compare_CompareResult,
  Compare_CompareTarget,
  type Init,
  KV,
  Lease,
  Maintenance,
  type MethodDescriptor,
  Watch,
  type WatchCreateRequest,
  type WatchResponse,
} from '@conclave/protocol';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { VirtualCluster } from '../../test/virtual-cluster.ts';
import type { StoreBounds } from '../storage/backend/buffered-store.ts';

// With these bounds a step deletes one key, and takes a millisecond of virtual time.
const bounds = { deferredChanges: 512 };
const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);
const old = { key: bytes('old/'), rangeEnd: bytes('old0') };
const owner = 7n;

let world: VirtualCluster;
beforeEach(() => {
  world = new VirtualCluster();
});
afterEach(() => world.close());

function start(names: readonly string[], boundsOf: (name: string) => Partial<StoreBounds> = () => bounds): Promise<void> {
  return world.start(names, (name) => {
    const onDisk = world.onDisk(name);
    return { ...onDisk, storage: { ...onDisk.storage!, bounds: boundsOf(name) }, snapshotCatchUpEntries: 1 };
  });
}

/** Writes keys that are attached to the lease `owner`, and returns the revision. */
async function fill(count: number): Promise<number> {
  await world.ask(world.leader, Lease.methods.leaseGrant, { id: owner, ttl: 600 });
  for (let from = 0; from < count; from += 100) {
    const keys = Array.from({ length: 100 }, (_, at) => bytes(`old/${String(from + at).padStart(5, '0')}`));
    await world.ask(world.leader, KV.methods.txn, { success: keys.map((key) => ({ requestPut: { key, value: key, lease: owner } })) });
  }
  await world.runtime.advance(1000);
  return (await seen(world.leader)).revision;
}

async function seen(name: string): Promise<{ readonly count: number; readonly revision: number }> {
  const { count, header } = await world.ask(name, KV.methods.range, { ...old, countOnly: true, serializable: true });
  return { count, revision: header!.revision };
}

/** Starts a call without advancing time. */
function send<I, O>(name: string, method: MethodDescriptor<I, O>, request: Init<I>): { answer?: O | string } {
  const call: { answer?: O | string } = {};
  world.network.transport(name).unary(method.path, method.input.encode(request), {}, (end, response) => {
    call.answer = response === undefined ? end.message : method.output.decode(response);
  });
  return call;
}

function open<I, O>(name: string, { path, input, output }: MethodDescriptor<I, O>, ...requests: readonly Init<I>[]): O[] {
  const responses: O[] = [];
  const onMessage = (message: Uint8Array): void => void responses.push(output.decode(new Uint8Array(message)));
  const stream = world.network.transport(name).stream(path, {}, { onMessage, onEnd: () => undefined });
  for (const request of requests) stream.write(input.encode(request));
  return responses;
}

const watch = (createRequest: Init<WatchCreateRequest>): WatchResponse[] => open(world.follower, Watch.methods.watch, { createRequest });
const renew = (id: bigint): { ttl: number }[] => open(world.follower ?? world.leader, Lease.methods.leaseKeepAlive, { id });
const exists = { ...old, target: Compare_CompareTarget.VERSION, result: Compare_CompareResult.GREATER, version: 0 };

describe.each([
  { by: 'a DeleteRange', remove: () => send(world.leader, KV.methods.deleteRange, { ...old, prevKv: true }) },
  {
    by: 'a txn',
    remove: () => send(world.leader, KV.methods.txn, { compare: [exists], success: [{ requestRange: old }, { requestDeleteRange: old }] }),
  },
  { by: 'a revoke', remove: () => send(world.leader, Lease.methods.leaseRevoke, { id: owner }) },
])('many keys that are deleted by $by', ({ remove }) => {
  it('vanish in one revision, while the members go on serving', async () => {
    await start(['a', 'b', 'c']);
    const revision = await fill(300);
    const call = remove();
    const states = new Set<string>();
    let reads = 0;
    for (; call.answer === undefined; reads++) {
      await world.runtime.advance(10);
      for (const name of world.servers.keys()) states.add(JSON.stringify(await seen(name)));
    }
    await world.runtime.advance(100);
    states.add(JSON.stringify(await seen(world.follower)));
    expect(call.answer).toMatchObject({ header: { revision: revision + 1 } });
    expect(reads).toBeGreaterThan(10);
    expect([...states].map((state) => JSON.parse(state))).toEqual([
      { count: 300, revision },
      { count: 0, revision: revision + 1 },
    ]);
  });

  it('reach watchers in one response, whenever they begin to watch', async () => {
    await start(['a', 'b', 'c']);
    const revision = await fill(300);
    const watchers = [watch({ ...old, prevKv: true })];
    await world.runtime.advance(100);
    const call = remove();
    while (call.answer === undefined) {
      await world.runtime.advance(50);
      // Each has another range, so that it shares no events with earlier ones.
      watchers.push(watch({ key: old.key, rangeEnd: bytes(`old0${watchers.length}`), prevKv: true, startRevision: revision + 1 }));
    }
    await world.runtime.advance(1000);
    for (const responses of watchers) {
      expect(responses.map(({ events }) => events.length)).toEqual([0, 300]);
      expect(new Set(responses[1]!.events.map(({ prevKv }) => String(prevKv!.value))).size).toBe(300);
    }
  });
});

describe.each([{ names: ['a'] }, { names: ['a', 'b', 'c'] }])('during a long deletion on $names', ({ names }) => {
  beforeEach(async () => {
    await start(names);
    await fill(4000);
  });

  // After 2 s of silence the lease has a checkpoint, which the renewal must clear through the log.
  it.each([600, 2600])('a lease of 3 s is renewed every %d ms without delay', async (pauseMs) => {
    await world.ask(world.leader, Lease.methods.leaseGrant, { id: 1n, ttl: 3 });
    const call = send(world.leader, KV.methods.deleteRange, old);
    let renewals = 0;
    for (; call.answer === undefined; renewals++) {
      await world.runtime.advance(pauseMs);
      const answers = renew(1n);
      await world.runtime.advance(100);
      expect(answers).toMatchObject([{ ttl: 3 }]);
    }
    expect(renewals * (pauseMs + 100)).toBeGreaterThan(4000);
  });

  it('the renewal of a lease that is being revoked does not hold up others on its stream', async () => {
    await world.ask(world.leader, Lease.methods.leaseGrant, { id: 1n, ttl: 60 });
    send(world.leader, Lease.methods.leaseRevoke, { id: owner });
    await world.runtime.advance(100);
    const answers = open(world.leader, Lease.methods.leaseKeepAlive, { id: owner }, { id: 1n }, { id: owner });
    await world.runtime.advance(500);
    expect(answers).toMatchObject([{ id: 1n, ttl: 60 }]);
    await world.runtime.advance(6000);
    expect(answers.map(({ ttl }) => ttl)).toEqual([60, 0, 0]);
  });

  it('a lease that expires behind its own revoke does not end the next lease with its id', async () => {
    await world.ask(world.leader, Lease.methods.leaseGrant, { id: 1n, ttl: 2 });
    send(world.leader, KV.methods.deleteRange, old);
    await world.runtime.advance(100);
    send(world.leader, Lease.methods.leaseRevoke, { id: 1n });
    await world.runtime.advance(100);
    send(world.leader, Lease.methods.leaseGrant, { id: 1n, ttl: 60 });
    await world.runtime.advance(6500);
    expect(await world.ask(world.leader, Lease.methods.leaseTimeToLive, { id: 1n })).toMatchObject({ grantedTtl: 60 });
  });

  it('a renewal waits for a revoke or a grant of its lease that is committed before it', async () => {
    await world.ask(world.leader, Lease.methods.leaseGrant, { id: 1n, ttl: 60 });
    send(world.leader, KV.methods.deleteRange, old);
    await world.runtime.advance(100);
    send(world.leader, Lease.methods.leaseRevoke, { id: 1n });
    send(world.leader, Lease.methods.leaseGrant, { id: 2n, ttl: 60 });
    await world.runtime.advance(100);
    const answers = [renew(1n), renew(2n)];
    await world.runtime.advance(6500);
    expect(answers).toMatchObject([[{ ttl: 0 }], [{ ttl: 60 }]]);
  });
});

it('takes a backup, and removes compacted rows, only after an open entry', async () => {
  await start(['a']);
  const revision = await fill(2000);
  send('a', KV.methods.compact, { revision });
  send('a', KV.methods.deleteRange, old);
  const backup = open('a', Maintenance.methods.snapshot, {});
  await world.runtime.advance(10_000);
  expect(backup.at(-1)?.blob).toHaveLength(32);
  expect(await seen('a')).toEqual({ count: 0, revision: revision + 1 });
});

it('ends an open entry before a snapshot replaces the state', async () => {
  // Only c is slow, and it takes no entries while one is open.
  await start(['a', 'b', 'c'], (name) => (name === 'c' ? { ...bounds, generationBytesMax: 1 } : {}));
  if (world.leader === 'c') await world.ask('c', Maintenance.methods.moveLeader, { targetId: world.at('a').memberId });
  const revision = await fill(5000);
  await world.until(async () => (await seen('c')).revision === revision);
  await world.ask(world.leader, KV.methods.deleteRange, old);
  for (let puts = 0; puts < 20; puts++) {
    await world.ask(world.leader, KV.methods.put, { key: bytes('old/new') });
    await world.runtime.advance(100);
  }
  await world.until(async () => typeof (await world.call('c', KV.methods.range, old)) !== 'string');
  expect(await seen('c')).toEqual({ count: 1, revision: revision + 21 });
});

it('ends an open entry before the member stops', async () => {
  await start(['a', 'b', 'c']);
  const revision = await fill(2000);
  const { follower } = world;
  send(world.leader, KV.methods.deleteRange, old);
  await world.runtime.advance(1000);
  expect(await seen(follower)).toEqual({ count: 2000, revision });
  await world.stop(follower);
  await start([follower]);
  expect(await seen(follower)).toEqual({ count: 0, revision: revision + 1 });
});
