import { lock } from '@conclave/recipes';
import type { VirtualRuntime } from '@conclave/testing';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

/** Takes two locks with a pause between them, and waits until their own leases have expired. */
async function afterTwoLocks(pauseMs = 15_000) {
  const rig = await notedCluster();
  const { store, client, other } = rig;
  for (const ms of [pauseMs, 15_000]) {
    await store.run(lock(client, 'a', async () => undefined));
    await store.advance(ms);
  }
  rig.calls.length = 0;
  return Object.assign(rig, { leases: () => store.run(other.lease.list()) });
}

test.for([1_000, 61_000])('two locks that are %i ms apart leave no spare lease', async (pauseMs) => {
  await using rig = await afterTwoLocks(pauseMs);
  expect(await rig.leases()).toEqual([]);
});

test('the spare lease serves only one lock', async () => {
  await using rig = await afterTwoLocks();
  const { store, client } = rig;
  const [spare] = await rig.leases();
  const both = await store.run(Promise.all([lock(client, 'a'), lock(client, 'b')]));
  expect(both.map(({ key }) => key.endsWith(`/${spare?.toString(16)}`))).toEqual([true, false]);
});

test('frequent locks cause no further spare leases until they pause', async () => {
  await using rig = await afterTwoLocks();
  const { store, client, calls } = rig;
  for (let second = 0; second < 40; second++) {
    await store.run(lock(client, 'a', async () => undefined));
    await store.advance(1_000);
  }
  expect(calls.filter((method) => method === 'LeaseGrant')).toHaveLength(10);
  await store.advance(15_000);
  expect(await rig.leases()).toHaveLength(1);
});

test('the spare lease ends a minute after the last lock, without a call or a warning', async () => {
  await using rig = await afterTwoLocks();
  await rig.store.advance(44_000);
  expect(await rig.leases()).toHaveLength(1);
  await rig.store.advance(12_000);
  expect(await rig.leases()).toEqual([]);
  expect(rig.calls).toEqual([]);
  expect(rig.warnings).toEqual([]);
});

test.for([0, 5_000])('a lock works %i ms after someone has revoked the spare lease, without a warning', async (ms) => {
  await using rig = await afterTwoLocks();
  const { store, client, other } = rig;
  for (const id of await rig.leases()) await store.run(other.lease.revoke(id));
  await store.advance(ms);
  expect(await store.run(lock(client, 'a', async () => 'ran'))).toBe('ran');
  expect(rig.warnings).toEqual([]);
});

test('a lock on the spare lease outlasts a short outage', async () => {
  await using rig = await afterTwoLocks();
  const { store, client } = rig;
  const held = await store.run(lock(client, 'a'));
  store.crash(1);
  await store.advance(3_500);
  await store.restart(1);
  await store.advance(70_000);
  expect(held.isHeld).toBe(true);
});

test('a lock does not take a spare lease that has aged while the machine was suspended', async () => {
  await using rig = await afterTwoLocks();
  const { store, client } = rig;
  (store.runtime as VirtualRuntime).suspend(5_000);
  expect((await store.run(lock(client, 'a'))).remaining()).toBeGreaterThan(9_000);
});
