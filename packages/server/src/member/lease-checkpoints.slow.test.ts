import { AlarmRequest_AlarmAction, AlarmType, KV, Lease, Maintenance } from '@conclave/protocol';
import { SimulatedDisk } from '@conclave/testing/simulation';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { beginDowngrade } from '../../test/begin-downgrade.ts';
import { VirtualCluster } from '../../test/virtual-cluster.ts';
import type { ServerOptions } from './server-options.ts';

const three = ['a', 'b', 'c'];
const ttlMs = 10_000;

let world: VirtualCluster;
beforeEach(() => {
  world = new VirtualCluster();
});
afterEach(() => world.close());

const now = (): number => world.runtime.monotonic();
const start = (names: readonly string[], options: ServerOptions = {}): Promise<void> =>
  world.start(names, (name) => ({ ...world.onDisk(name, new SimulatedDisk({ runtime: world.runtime, latencyMs: () => 5 })), ...options }));
const grant = (id: bigint, ttl = ttlMs / 1000): Promise<unknown> => world.ask(world.leader, Lease.methods.leaseGrant, { id, ttl });
const secondsLeft = async (id: bigint): Promise<number> => (await world.ask(world.leader, Lease.methods.leaseTimeToLive, { id })).ttl;
const isAlive = async (id: bigint): Promise<boolean> => (await secondsLeft(id)) >= 0;
const lastIndex = async (): Promise<number> => (await world.ask(world.leader, Maintenance.methods.status, {})).raftIndex;

/** Resolves with the TTL that the renewal was answered with. */
function renew(id: bigint, name = world.follower ?? world.leader): Promise<number> {
  const { path, input, output } = Lease.methods.leaseKeepAlive;
  const answer = new Promise<number>((resolve, reject) => {
    const onMessage = (bytes: Uint8Array): void => {
      resolve(output.decode(bytes).ttl);
      stream.cancel();
    };
    const stream = world.network.transport(name).stream(path, {}, { onMessage, onEnd: ({ message }) => reject(new Error(message)) });
    stream.write(input.encode({ id }));
  });
  return world.runtime.run(answer);
}

async function moveLeader(to = world.follower): Promise<void> {
  await world.ask(world.leader, Maintenance.methods.moveLeader, { targetId: world.at(to).memberId });
}

async function restartLeader(): Promise<void> {
  const { leader } = world;
  await world.stop(leader);
  await start([leader]);
}

/** Changes the leader every `termMs` until the lease has ended. Returns the time that this took; stops after ten TTLs. */
async function timeToEnd(id: bigint, termMs: number, change: () => Promise<void>): Promise<number> {
  const since = now();
  for (let changedAt = since; now() - since < 10 * ttlMs && (await isAlive(id)); await world.runtime.advance(100)) {
    if (now() - changedAt < termMs) continue;
    await change();
    changedAt = now();
  }
  return now() - since;
}

describe.each([
  { changes: 'leadership moves', names: three, change: () => moveLeader() },
  { changes: 'the leader restarts', names: three, change: restartLeader },
  { changes: 'the only member restarts', names: ['a'], change: restartLeader },
])('when $changes again and again', ({ names, change }) => {
  beforeEach(async () => {
    await start(names);
    await world.runtime.advance(60_000);
    await grant(1n);
  });

  it.each([1200, 3000, 7000])('a dead holder loses its lease, with terms of %d ms', async (termMs) => {
    const lastedMs = await timeToEnd(1n, termMs, change);
    expect(lastedMs).toBeGreaterThanOrEqual(ttlMs);
    expect(lastedMs).toBeLessThan(2.5 * ttlMs);
  });

  it('a holder that renews at the last moment keeps its lease', async () => {
    for (let round = 0; round < 6; round++) {
      const renewedAt = now();
      while (now() - renewedAt < ttlMs - 3000) {
        await change();
        await world.runtime.advance(2000);
      }
      await world.runtime.advance(renewedAt + ttlMs - 100 - now());
      expect(await renew(1n)).toBe(10);
    }
  });
});

describe('a lease of 10 s', () => {
  beforeEach(async () => {
    await start(three, { snapshotCatchUpEntries: 1 });
    await world.runtime.advance(60_000);
  });

  it('has a full TTL after a renewal at any moment around its checkpoint', async () => {
    for (let silentMs = 5490; silentMs < 5520; silentMs += 2) {
      const id = BigInt(silentMs);
      await grant(id);
      await world.runtime.advance(silentMs);
      await renew(id, world.leader);
      await moveLeader();
      expect(await secondsLeft(id)).toBeGreaterThanOrEqual(10);
      await world.runtime.advance(20_000);
    }
  });

  it('causes no entries while it is renewed as by the client of Go, also after a change of leader', async () => {
    await grant(1n);
    const before = await lastIndex();
    for (let round = 0; round < 20; round++) {
      await world.runtime.advance(ttlMs / 3 + 500);
      if (round === 10) await moveLeader();
      await renew(1n);
    }
    expect(await lastIndex()).toBe(before + 1);
  });

  it('costs one entry for many leases that are left to expire', async () => {
    for (let id = 1n; id <= 20n; id++) await grant(id);
    const before = await lastIndex();
    await world.runtime.advance(ttlMs - 1000);
    expect((await lastIndex()) - before).toBeLessThanOrEqual(2);
  });

  it('loses no time while there is no leader, and leaves its holder time to find the next', async () => {
    await grant(1n);
    await world.runtime.advance(9000);
    for (const name of three) await world.stop(name);
    await world.runtime.advance(60_000);
    await start(three);
    expect(await secondsLeft(1n)).toBeLessThan(7);
    await world.runtime.advance(2500);
    expect(await renew(1n)).toBe(10);
  });

  it('keeps its checkpoint in a snapshot', async () => {
    const { follower } = world;
    await world.stop(follower);
    await grant(1n, 100);
    await world.runtime.advance(70_000);
    for (let count = 0; count < 20; count++) await world.ask(world.leader, KV.methods.put, { key: Uint8Array.of(1) });
    await world.runtime.advance(10_000);
    await start([follower]);
    await moveLeader(follower);
    expect(await secondsLeft(1n)).toBeLessThan(55);
  });

  it('ends, or is renewed, under the alarm NOSPACE', async () => {
    await grant(1n);
    await grant(2n, 60);
    const raise = { action: AlarmRequest_AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE, memberId: 1n };
    await world.ask(world.leader, Maintenance.methods.alarm, raise);
    expect(await timeToEnd(1n, 3000, moveLeader)).toBeLessThan(2.5 * ttlMs);
    expect(await secondsLeft(2n)).toBeLessThan(55);
    expect(await renew(2n)).toBe(60);
  });

  it('loses its checkpoint in a downgrade, after which renewals clear none', async () => {
    await grant(1n);
    await world.runtime.advance(8000);
    await beginDowngrade(world, 'downgrade');
    const before = await lastIndex();
    expect(await renew(1n)).toBe(10);
    expect(await lastIndex()).toBe(before);
    await moveLeader();
    expect(await secondsLeft(1n)).toBeGreaterThanOrEqual(10);
  });
});

describe('a long lease', () => {
  const slowBeat = { heartbeatMs: 1000, electionMs: 5000 };

  describe.each([
    { changes: 'leadership moves', names: three, change: () => moveLeader() },
    { changes: 'the only member restarts', names: ['a'], change: restartLeader },
  ])('when $changes', ({ names, change }) => {
    it.each([100, 155, 1200, 3300])('after %d s of an hour gets at most two minutes more', async (passedSeconds) => {
      await start(names, slowBeat);
      await world.runtime.advance(300_000);
      await grant(1n, 3600);
      await world.runtime.advance(passedSeconds * 1000);
      await change();
      const addedSeconds = (await secondsLeft(1n)) - (3600 - passedSeconds);
      expect(addedSeconds).toBeGreaterThanOrEqual(0);
      expect(addedSeconds).toBeLessThanOrEqual(120);
    });
  });

  it('counts from its last renewal, which has cleared a checkpoint', async () => {
    await start(three, slowBeat);
    await grant(1n, 3600);
    await world.runtime.advance(600_000);
    await renew(1n);
    await world.runtime.advance(600_000);
    await moveLeader();
    const leftSeconds = await secondsLeft(1n);
    expect(leftSeconds).toBeGreaterThanOrEqual(3000);
    expect(leftSeconds).toBeLessThanOrEqual(3120);
  });

  it('costs about one entry a minute while nobody renews it', async () => {
    await start(['a'], slowBeat);
    await grant(1n, 3600);
    const before = await lastIndex();
    await world.runtime.advance(3_500_000);
    expect((await lastIndex()) - before).toBeLessThanOrEqual(60);
  });

  it.each([60, 300])('of %d s causes no entries while it is renewed as by the client of Go', async (ttl) => {
    await start(['a'], slowBeat);
    await grant(1n, ttl);
    const before = await lastIndex();
    for (let round = 0; round < 6; round++) {
      await world.runtime.advance((ttl * 1000) / 3 + 500);
      await renew(1n);
    }
    expect(await lastIndex()).toBe(before);
  });
});

it('writes no checkpoint while a member runs the release before', async () => {
  await world.start(three, (name) => (name === 'c' ? { entryVersion: 3 } : {}));
  if (world.leader === 'c') await moveLeader();
  await grant(1n);
  await world.runtime.advance(1000);
  const before = await lastIndex();
  await world.runtime.advance(8000);
  expect(await renew(1n)).toBe(10);
  expect(await lastIndex()).toBe(before);
});
