// Reads the keys and caches that earlier releases wrote. `testdata/README.md` explains how they were made.
import { cpSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { config, discover, flags, leader, once, schedule, tryLock, unlock } from '@conclave/recipes';
import { counter, ids, latch, queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, del, put } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { ScratchDir } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { stateIn, stateKey } from '../../../packages/dashboard/src/webhook/state.ts';
import { cartOptions, type FrozenRevision, folderOf, isSince, mailOptions } from './frozen.ts';

const releases = readdirSync(join(import.meta.dirname, 'testdata')).filter((name) => /^\d/.test(name));
const leaseSeconds = 600;
const cartValue = { pool: { max: 3 }, login: 'example' };

/** Repeats the writes of a release, each at its revision. */
async function replay(version: string, client: Client, file = 'keys.jsonl'): Promise<void> {
  const lines = readFileSync(join(folderOf(version), file), 'utf8');
  const history = lines.split('\n').flatMap((line): FrozenRevision[] => (line === '' ? [] : [JSON.parse(line)]));
  for (const id of new Set(history.flat().flatMap(([, , lease]) => lease ?? []))) await client.lease.grantById(BigInt(id), leaseSeconds);
  for (const [at, writes] of history.entries()) {
    const steps = writes.map(([key, value, lease]) =>
      value === undefined ? del(key) : put(key, value, lease ? { lease: BigInt(lease) } : {}),
    );
    const { revision } = await client
      .txn()
      .then(...steps)
      .commit();
    expect(revision).toBe(BigInt(at + 2));
  }
}

describe.for(releases)('the data of %s', (version) => {
  const since = (first: string): boolean => isSince(version, first);
  const writer = since('0.2.0') ? { application: 'shop', host: 'web-1', pid: 41 } : null;

  interface Scene {
    readonly c: TestCluster;
    readonly client: Client;
    readonly ops: ReturnType<typeof operations>;
    /** Returns the path of a copy of a cache. */
    cache(name: string): string;
  }

  function reads(title: string, first: string, body: (scene: Scene) => Promise<void>): void {
    if (!since(first)) return;
    test(title, async () => {
      using dir = new ScratchDir('stored');
      cpSync(folderOf(version), dir.path, { recursive: true });
      await using c = await cluster({ size: 1 });
      const client = await c.client({ log: false });
      await c.run(replay(version, client));
      await c.run(body({ c, client, ops: operations(client), cache: (name) => join(dir.path, `${name}.json`) }));
    });
  }

  reads('has no key that a list cannot read', '0.1.0', async ({ ops }) => {
    const { locks, leaders, jobs, services, config, flags, changes, semaphores, shards, queues, counters, rateLimits, barriers } = ops;
    for (const part of [locks, leaders, jobs, services, config, flags, changes, semaphores, shards, queues, counters, rateLimits, barriers])
      expect((await part.list()).problems).toEqual([]);
  });

  reads('keeps a lock held, a leader elected, and a run of once done', '0.1.0', async ({ client, ops }) => {
    expect(await tryLock(client, 'invoice')).toBeUndefined();
    expect((await ops.locks.list({ name: 'invoice' })).locks).toMatchObject([{ holder: { process: writer } }]);
    expect(await leader(client, 'boss')).toMatchObject({ value: 'web-1' });
    expect(await once(client, 'migration', { keepSeconds: 86_400 }, () => undefined)).toMatchObject({ ran: false });
  });

  reads('has the runs of its jobs', '0.1.0', async ({ client, ops }) => {
    expect((await ops.jobs.get('failing')).job.runs).toMatchObject([{ result: 'failed', error: 'no database', process: writer }]);
    const { runs } = (await ops.jobs.get('ticking')).job;
    expect(runs.map(({ result }) => result)).toEqual(['succeeded', 'succeeded']);
    await using job = await schedule(client, 'ticking', '* * * * * *', () => undefined);
    expect((await job.runs()).map(({ dueAt }) => dueAt.toISOString())).toEqual(expect.arrayContaining(runs.map(({ dueAt }) => dueAt)));
  });

  reads('has its settings with their history', '0.1.0', async ({ client }) => {
    await using cart = await config(client, 'cart', cartOptions);
    expect(cart.value).toEqual(cartValue);
    expect(cart.state.issues).toEqual([]);
    expect(await cart.history()).toMatchObject([
      { path: 'login', value: undefined, by: 'ada' },
      { path: 'pool.max', old: 2, value: 3, by: 'bob' },
      { path: 'pool.max', value: 2, by: 'ada' },
    ]);
  });

  reads('has its flags with their history', '0.1.0', async ({ client }) => {
    await using shop = await flags(client, 'shop');
    expect(['pro', 'free'].map((plan) => shop.boolean('dark', false, { plan }))).toEqual([true, false]);
    expect(shop.boolean('risky', true)).toBe(false);
    expect(shop.state.issues).toEqual([]);
    expect((await shop.history('risky')).map(({ action, by }) => `${action} ${by}`)).toEqual(['kill bob', 'set ada']);
  });

  reads('has its instances', '0.1.0', async ({ client }) => {
    await using cart = await discover(client, 'cart');
    expect(cart.instances).toMatchObject([
      { id: 'a', address: '192.0.2.1:80', zone: 'north', state: 'up', weight: since('0.2.0') ? 5 : 2 },
    ]);
  });

  reads('starts processes from its caches without the store', '0.1.0', async ({ c, client, cache }) => {
    c.isolate(client);
    await using cart = await config(client, 'cart', { ...cartOptions, cache: cache('config') });
    expect(cart.value).toEqual(cartValue);
    await using shop = await flags(client, 'shop', { cache: cache('flags') });
    expect(shop.list().map(({ name, state }) => `${name} ${state}`)).toEqual(['dark enabled', 'risky killed']);
    await using callers = await discover(client, 'cart', { cache: cache('services') });
    expect(callers.instances).toMatchObject([{ id: 'a', address: '192.0.2.1:80', zone: 'north', weight: 2 }]);
  });

  reads('has a pause, a request, and a journal whose changes can be undone', '0.2.0', async ({ client, ops }) => {
    expect((await ops.jobs.get('failing')).job.pause).toMatchObject({ by: 'ada', reason: 'repair' });
    expect((await ops.jobs.get('ticking')).job.requests).toMatchObject([{ by: 'ada' }]);
    const { changes } = await ops.changes.list({ limit: 100 });
    expect(changes.map(({ action }) => action)).toEqual(expect.arrayContaining(['set', 'kill', 'pause', 'run', 'weight']));
    await ops.changes.undo(changes.find(({ kind, by }) => kind === 'setting' && by === 'bob')?.revision ?? '');
    await using cart = await config(client, 'cart', cartOptions);
    expect(cart.value.pool.max).toBe(2);
  });

  reads('has the state of the kit', '0.2.0', async ({ client, ops }) => {
    expect((await ops.semaphores.list()).semaphores).toMatchObject([{ name: 'exports', limit: 2, holders: [{ process: writer }] }]);
    expect(await tryLock(client, 'catalogue')).toBeUndefined();
    expect(await (await counter(client, 'visits')).add()).toBe(8);
    expect(await (await ids(client, 'orders')).next()).toBe(1_001);
    expect((await ops.rateLimits.list()).rateLimits).toMatchObject([{ name: 'api', limit: 10, perMs: 60_000 }]);
    expect((await ops.barriers.list()).barriers).toMatchObject([{ name: 'start' }, { name: 'warm' }]);
    const warm = await latch(client, 'warm', { count: 2 });
    await warm.countDown('b');
    await warm.wait({ timeoutMs: 0 });
    expect((await ops.shards.list()).groups).toMatchObject([{ name: 'tenants', members: [{ process: writer }] }]);
  });

  reads('has the items of a queue', '0.2.0', async ({ client, ops }) => {
    const mails = await queue<string>(client, 'mails');
    expect(await mails.counts()).toMatchObject({ waiting: 1, delayed: 1, dead: 1 });
    expect((await ops.queues.items('mails', { state: 'dead' })).items).toMatchObject([{ id: 'dead', error: 'Error: no such address' }]);
    expect(await new Promise((resolve) => void mails.consume(({ value }) => resolve(value)))).toBe('waiting');
  });

  reads('tells a process that has stopped from one that has died', '0.3.0', async ({ client, ops }) => {
    for (const id of await client.lease.list()) await client.lease.revoke(id);
    expect((await ops.services.list()).absent).toMatchObject([{ name: 'cart', state: 'died' }]);
    expect((await ops.jobs.list()).absent).toContainEqual(expect.objectContaining({ name: 'ticking', state: 'stopped' }));
  });

  reads('has a trial that runs, and one that has failed', '0.3.0', async ({ ops }) => {
    expect((await ops.config.get('search')).trial).toMatchObject({ by: 'ada', stages: ['100%'], processes: [{ state: 'trying' }] });
    expect((await ops.config.history('search')).changes).toMatchObject([{ reason: expect.stringContaining('failed at stage 1') }]);
  });

  reads('has a report of flags', '0.4.0', async ({ ops }) => {
    const list = await ops.flags.list({ project: 'shop' });
    expect(list.flags[0]).toMatchObject({ name: 'dark', declaredBy: ['shop'] });
    expect(list.mismatches).toContainEqual(expect.objectContaining({ name: 'banner', kind: 'missing' }));
  });

  reads('has the position of the webhook', '0.4.0', async ({ client, ops }) => {
    const { changes } = await ops.config.history('posted');
    expect(Number(stateIn((await client.get(stateKey))?.value, 0n).cursor)).toBeGreaterThanOrEqual(Number(changes[0]?.revision));
  });

  reads('lets an import replace the manual changes that it has adopted', '0.5.0', async ({ ops }) => {
    expect(await ops.config.import('billing', { name: 'billing.json', text: '{ "days": 14 }' })).toMatchObject({
      settings: [{ path: 'days' }],
    });
    expect((await ops.flags.import('billing', { flags: { paper: false } })).differences).toMatchObject([{ name: 'paper' }]);
  });

  reads('has an interval', '0.6.0', async ({ ops }) => {
    expect((await ops.jobs.get('sync')).job.definition).toMatchObject({ pattern: 'every 90 minutes', intervalMs: 90 * 60_000 });
  });

  reads(
    'stops a start without a cache while a setting is invalid, and has the change whole once it is corrected',
    '0.6.0',
    async ({ client }) => {
      await expect(config(client, 'mail', mailOptions)).rejects.toMatchObject({ code: 'invalid-value' });
      await client.put('conclave/config/1/service/default/mail/port', '26');
      await using mail = await config(client, 'mail', mailOptions);
      expect(mail.value).toEqual({ host: 'new', port: 26 });
    },
  );

  reads('starts from its cache while a setting is invalid', '0.6.0', async ({ client, cache }) => {
    for (const id of await client.lease.list()) await client.lease.revoke(id);
    await using mail = await config(client, 'mail', { ...mailOptions, cache: cache('refused') });
    expect(mail.value).toEqual({ host: 'old', port: 25 });
  });

  reads('has the reported default of a flag', '0.8.0', async ({ ops }) => {
    expect((await ops.flags.list({ project: 'shop' })).flags[0]?.declaredDefaults).toMatchObject({ hasTrue: false });
  });

  reads("keeps an owner's lock until that owner ends it", '0.9.0', async ({ client, ops }) => {
    expect((await ops.locks.list({ name: 'cart/42' })).locks).toMatchObject([{ holder: { owner: 'checkout-7' } }]);
    expect(await tryLock(client, 'stock/7')).toBeUndefined();
    expect(await unlock(client, ['cart/42', 'stock/7'], { owner: 'checkout-7' })).toBe(true);
    expect(await tryLock(client, 'stock/7')).toBeDefined();
  });

  reads('names an invalid setting after its processes have died', '0.9.0', async ({ client, ops }) => {
    for (const id of await client.lease.list()) await client.lease.revoke(id);
    expect(await ops.config.get('mail')).toMatchObject({ problems: [], issues: [{ path: 'port' }] });
  });

  reads('has a default report, whose schema checks changes only while its process runs', '0.9.0', async ({ client, ops }) => {
    await expect(ops.config.set('bare', 'max', 'many')).rejects.toMatchObject({ code: 'invalid-value' });
    for (const id of await client.lease.list()) await client.lease.revoke(id);
    await expect(ops.config.set('bare', 'max', 'many')).resolves.toMatchObject({ revision: expect.any(String) });
  });

  reads('starts a program from its last good copy while a setting is invalid', '0.10.0', async ({ c }) => {
    const client = await c.client({ log: false, identity: { application: 'shop' } });
    await using mail = await config(client, 'mail', mailOptions);
    expect(mail.value).toEqual({ host: 'old', port: 25 });
  });

  reads('has a failed start, which the doctor reports', '0.10.0', async ({ ops }) => {
    const evidence = (await ops.doctor.check()).findings.flatMap((finding) => finding.evidence);
    expect(evidence).toContainEqual(expect.stringMatching(/the start of worker .* has failed/));
  });

  reads('runs the replacement of an item whose consumer has died', '0.10.0', async ({ client }) => {
    for (const id of await client.lease.list()) await client.lease.revoke(id);
    const timers = await queue<string>(client, 'timers');
    expect(await new Promise((resolve) => void timers.consume(({ value }) => resolve(value)))).toBe('new');
  });

  if (since('0.9.0'))
    test('refuses ids that went back, until they are raised', async () => {
      await using c = await cluster({ size: 1 });
      const client = await c.client();
      await c.run(replay(version, client, 'ids.jsonl'));
      const { counters } = operations(client);
      expect(await c.run(counters.list())).toMatchObject({ ids: [{ name: 'orders' }], problems: [] });
      const orders = await ids(client, 'orders');
      await expect(c.run(orders.next())).rejects.toMatchObject({ code: 'ids-went-back' });
      await c.run(counters.raise('orders', 100));
      expect(await c.run(orders.next())).toBe(101);
    });
});
