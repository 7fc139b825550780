// Tests of what clients and members do first when everybody comes back at once.
import { config, lock, register, schedule } from '@conclave/recipes';
import { type Client, type Middleware, prefix } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';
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

describe('an instance whose leases have run out during an outage', () => {
  /** Starts an instance that registers, reports its settings and has a schedule. */
  async function instance(store: TestCluster) {
    const calls: string[] = [];
    const record: Middleware = ({ method }, next) => {
      calls.push(method);
      next();
    };
    const client = await store.client({ log: false, middleware: [record] });
    const registration = await store.run(register(client, 'cart', { address: '10.0.0.1:80', drainMs: 0 }));
    await store.run(config(client, 'cart', { schema: z.object({}), report: true }));
    const job = await store.run(schedule(client, 'leap-day', '0 0 29 2 *', () => undefined));
    await store.advance(5_000);
    const observer = await store.client({ log: false });
    const leased = async () => {
      const { kvs } = await store.run(observer.list(prefix('')));
      return kvs.filter(({ lease }) => lease !== 0n).map(({ key, lease, createRevision }) => `${key} ${lease} ${createRevision}`);
    };
    calls.length = 0;
    return { registration, job, calls, leased, before: await leased() };
  }

  test('uses them again, and keeps all its keys in place', async () => {
    await using store = await cluster({ size: 3 });
    const { calls, leased, before } = await instance(store);
    await outage(store, 12_000);
    await store.advance(40_000);
    expect(await leased()).toEqual(before);
    expect(calls.filter((method) => method === 'LeaseGrant' || method === 'LeaseRevoke')).toEqual([]);
  });

  test('gets new ones if the store no longer has them', async () => {
    await using store = await cluster({ size: 1 });
    const client = await store.client({ log: false });
    await store.run(register(client, 'cart', { address: '10.0.0.1:80' }));
    const observer = await store.client();
    const entries = async () => (await store.run(observer.list(prefix('conclave/services/')))).count;
    const before = await entries();
    store.pause(client);
    await store.advance(15_000);
    expect(await entries()).toBe(before - 1);
    store.resume(client);
    await store.advance(3_000);
    expect(await entries()).toBe(before);
  });

  test.each([
    ['shorter', 4_000],
    ['longer', 20_000],
  ])('leaves no mark of a schedule that was closed in an outage %s than the TTL', async (_, ms) => {
    await using store = await cluster({ size: 3 });
    const { job, leased, before } = await instance(store);
    for (const member of members) store.crash(member);
    await store.run(job.close());
    await outage(store, ms);
    await store.advance(15_000);
    expect(before.filter((key) => key.includes('leap-day'))).toHaveLength(1);
    expect((await leased()).filter((key) => key.includes('leap-day'))).toEqual([]);
  });

  test('leaves no entry if it was closed meanwhile', async () => {
    await using store = await cluster({ size: 3 });
    const { registration, leased } = await instance(store);
    for (const member of members) store.crash(member);
    await store.advance(12_000);
    await store.run(registration.close().catch(() => undefined));
    await store.restart(...members);
    await store.advance(15_000);
    expect((await leased()).filter((key) => key.startsWith('conclave/services/'))).toEqual([]);
  });
});

test('a session that regains its leases does not keep a key that was released during the outage', async () => {
  await using store = await cluster({ size: 3 });
  const client = await store.client({ log: false });
  const session = await store.run(client.session({ regains: true }));
  const [kept, released] = [session.hold('held/kept', ''), session.hold('held/released', '')];
  await store.run(Promise.all([kept.placed(), released.placed()]));
  for (const member of members) store.crash(member);
  await store.advance(12_000);
  released.release().catch(() => undefined);
  await outage(store, 10_000);
  await store.advance(15_000);
  expect((await store.run(client.list(prefix('held/')))).kvs.map(({ key }) => key)).toEqual(['held/kept']);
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

  test('renews first also if it has slept through the outage', async () => {
    await using store = await cluster({ size: 3, delayMs: [50, 50] });
    const { client, opened } = await reopenings(store);
    await store.advance(11_000);
    store.pause(client);
    await outage(store, 11_000);
    await store.advance(4_000);
    store.resume(client);
    await store.advance(12_000);
    expect(opened.get('Watch')! - opened.get('LeaseKeepAlive')!).toBeGreaterThanOrEqual(200);
  });

  test('watches its lock as soon as it renews it, also on a slow store', async () => {
    await using store = await cluster({ size: 3, delayMs: [150, 150] });
    const opened: [string, number][] = [];
    const record: Middleware = (call, next) => {
      if (call.kind === 'stream') call.onAttempt(() => opened.push([call.method, store.runtime.monotonic()]));
      next();
    };
    const held = await store.run(lock(await store.client({ log: false, middleware: [record] }), 'export', { ttlSeconds: 60 }));
    await store.advance(15_000);
    await outage(store, 11_000);
    await store.advance(12_000);
    const { Watch, LeaseKeepAlive } = Object.fromEntries(opened);
    expect(held.isHeld).toBe(true);
    expect(Watch).toBe(LeaseKeepAlive);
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

test('a client with a lease has all its streams on one member', async () => {
  await using store = await cluster({ size: 3 });
  const endpoints: string[] = [];
  const record: Middleware = (call, next) => {
    if (call.kind === 'stream') call.onAttempt(({ endpoint }) => endpoints.push(endpoint));
    next();
  };
  const client = await store.client({ middleware: [record] });
  await store.run(client.lease.grant({ ttlSeconds: 10 }));
  for (const name of ['a', 'b', 'c']) await store.run(client.view(prefix(name)));
  await store.advance(5_000);
  expect(endpoints).toHaveLength(4);
  expect(new Set(endpoints).size).toBe(1);
});

test('a crowded member answers a request for progress at once if no renewal came with it', async () => {
  await using fleet = await CountedFleet.start(100);
  const store = fleet.cluster;
  const [client] = await fleet.each(async (own) => store.run(own.lease.grant({ ttlSeconds: 10 })).then(() => own));
  const view = await store.run((client as Client).view(prefix('settings/')));
  const { revision } = await store.run((await fleet.client()).put('elsewhere', ''));
  await store.advance(20_000);
  expect(view.revision).toBe(revision);
  const later = await store.run((await fleet.client()).put('elsewhere', ''));
  const askedAt = store.runtime.monotonic();
  await store.run(view.reach({ atLeast: later.revision }));
  expect(store.runtime.monotonic() - askedAt).toBeLessThan(50);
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
