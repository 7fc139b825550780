// Tests of what clients and members do first when everybody comes back at once.
import { type Client, type Middleware, prefix } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { describe, expect, test } from 'vitest';
import { CountedFleet } from './counted-fleet.ts';

const members = [1, 2, 3];

async function outage(store: TestCluster, ms: number): Promise<void> {
  for (const member of members) store.crash(member);
  await store.advance(ms);
  await store.restart(...members);
}

describe('a session whose lease has run out during an outage', () => {
  /** Holds a key. The store is too busy for its grants from the outage on, until `isBusy` is cleared. */
  async function holder(store: TestCluster) {
    const busy = { isBusy: false };
    const dropGrants: Middleware = ({ method }, next) => {
      if (!busy.isBusy || method !== 'LeaseGrant') next();
    };
    const client = await store.client({ log: false, middleware: [dropGrants] });
    const session = await store.run(client.session({ ttlSeconds: 10 }));
    await store.run(session.hold('instance', 'up').placed());
    const observer = await store.client({ log: false });
    const createdAt = async () => (await store.run(observer.get('instance')))?.createRevision;
    const before = await createdAt();
    const { lease } = session;
    busy.isBusy = true;
    await outage(store, 12_000);
    expect(lease.state).toBe('lost');
    return { busy, session, createdAt, before };
  }

  test('keeps its keys while it waits for the next lease', async () => {
    await using store = await cluster({ size: 3 });
    const { busy, session, createdAt, before } = await holder(store);
    await store.advance(15_000);
    expect(session.state.state).toBe('lost');
    busy.isBusy = false;
    await store.until(() => session.state.state === 'live');
    expect(await createdAt()).toBe(before);
  });

  test('removes its keys when it is closed', async () => {
    await using store = await cluster({ size: 3 });
    const { session, createdAt } = await holder(store);
    await store.advance(5_000);
    await store.run(session.close());
    await store.advance(1_000);
    expect(await createdAt()).toBeUndefined();
  });

  test('lets the lease expire if it gets no other', async () => {
    await using store = await cluster({ size: 3 });
    const { createdAt } = await holder(store);
    await store.advance(25_000);
    expect(await createdAt()).toBeUndefined();
  });
});

describe('after an outage, a client', () => {
  /** Returns the times at which the client has opened its streams again, counted from the first. */
  async function reopenings(store: TestCluster): Promise<{ readonly client: Client; readonly opened: Map<string, number> }> {
    const opened = new Map<string, number>();
    const record: Middleware = (call, next) => {
      if (call.kind === 'stream') call.onAttempt(() => opened.set(call.method, store.runtime.monotonic()));
      next();
    };
    const client = await store.client({ log: false, middleware: [record] });
    await store.run(client.view(prefix('settings/')));
    await store.run(client.lease.grant({ ttlSeconds: 30 }));
    return { client, opened };
  }

  async function waitsOfWatches(delayMs: number): Promise<number[]> {
    await using store = await cluster({ size: 3, delayMs: [delayMs, delayMs] });
    const fleet = [];
    for (let at = 0; at < 8; at++) fleet.push(await reopenings(store));
    await store.advance(11_000);
    await outage(store, 11_000);
    await store.advance(12_000);
    return fleet.map(({ opened }) => opened.get('Watch')! - opened.get('LeaseKeepAlive')!);
  }

  test('resumes its watches after its renewal, and spreads them more if the store is slow', async () => {
    const slow = await waitsOfWatches(50);
    expect(Math.min(...slow)).toBeGreaterThanOrEqual(200);
    expect(Math.max(...slow) - Math.min(...slow)).toBeGreaterThan(200);
    const quick = await waitsOfWatches(1);
    expect(Math.min(...quick)).toBeGreaterThan(0);
    expect(Math.max(...quick)).toBeLessThan(50);
  });

  test('connects to all members again', async () => {
    await using store = await cluster({ size: 3, delayMs: [50, 50] });
    const { client } = await reopenings(store);
    await outage(store, 11_000);
    await store.advance(12_000);
    expect(client.state.endpoints.map(({ state }) => state)).toEqual(['ready', 'ready', 'ready']);
  });
});

test('sessions spread their return if a slow store keeps losing their leases, and not if a quick one does', async () => {
  async function longestReturnMs(delayMs: number): Promise<number> {
    await using fleet = await CountedFleet.start(1);
    const store = fleet.cluster;
    const client = await fleet.client();
    fleet.queuedMs = delayMs;
    let longestMs = 0;
    const session = await store.run(client.session({ ttlSeconds: 10 }));
    for (let round = 0; round < 8; round++) {
      await store.expireLease(session.lease);
      await store.until(() => session.state.state === 'lost');
      const lostAt = store.runtime.monotonic();
      await store.until(() => session.state.state === 'live', { deadlineMs: 30_000 });
      // Leaves out the two requests that a return needs.
      longestMs = Math.max(longestMs, store.runtime.monotonic() - lostAt - 2 * delayMs);
    }
    return longestMs;
  }

  expect(await longestReturnMs(800)).toBeGreaterThan(3_000);
  expect(await longestReturnMs(0)).toBeLessThan(700);
});

test('a member serves thousands of watches and lists that arrive at once', async () => {
  await using store = await cluster({ size: 1, delayMs: [1, 1] });
  const client = await store.client();
  const { revision } = await store.run(client.put('key', 'first'));
  let events = 0;
  for (let at = 0; at < 1_500; at++) client.watch('key', { startRevision: revision }).subscribe(() => events++);
  const lists = await store.run(Promise.all(Array.from({ length: 500 }, () => client.list(prefix('k')))));
  expect(lists.filter(({ count }) => count === 1)).toHaveLength(500);
  await store.run(client.put('key', 'second'));
  await store.advance(1_000);
  expect(events).toBe(3_000);
});

test('a client sends the renewals of its leases together', async () => {
  await using store = await cluster({ size: 1, delayMs: [1, 1] });
  const client = await store.client();
  const leases = [];
  for (const pauseMs of [700, 1_100, 900]) {
    await store.advance(pauseMs);
    leases.push(await store.run(client.lease.grant({ ttlSeconds: 10 })));
  }
  let leastMs = Number.POSITIVE_INFINITY;
  for (let step = 0; step < 300; step++) {
    await store.advance(100);
    leastMs = Math.min(leastMs, ...leases.map((lease) => lease.remaining()));
  }
  expect(new Set(leases.map((lease) => Math.round(lease.remaining()))).size).toBe(1);
  // No renewal came later than after a third of the TTL.
  expect(leastMs).toBeGreaterThan(6_050);
});
