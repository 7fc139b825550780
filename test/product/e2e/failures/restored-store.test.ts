// Tests of clients whose store is replaced by an older or another one while they run.
import { config, discover, flags, lock, observe, once } from '@conclave/recipes';
import { type Client, type Middleware, prefix, put, type WatchOptions } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { z } from 'zod';
import { VirtualStore } from '../virtual-store.ts';

let store: VirtualStore;
let client: Client;
let warnings: ReturnType<typeof captureWarnings>;

beforeEach(async () => {
  warnings = captureWarnings();
  store = new VirtualStore();
  await store.start();
  client = await store.connect();
});

afterEach(async () => {
  await store[Symbol.asyncDispose]();
  warnings[Symbol.dispose]();
});

async function write(writer: Client, key: string, value: string, times = 1): Promise<void> {
  for (let count = 0; count < times; count++) await store.run(writer.put(key, value));
}

/** Replaces the store by an empty one, and fills that through another client. No time passes, so `client` is not back before. */
async function replace(fill: (writer: Client) => Promise<unknown>, clusterToken = 'etcd-cluster'): Promise<Client> {
  await store.start({ clusterToken });
  const writer = await store.connect();
  await fill(writer);
  await store.time.advance(3_000);
  return writer;
}

function watch(options: Pick<WatchOptions, 'onCompacted'> = {}): { values: string[]; error?: unknown } {
  const seen: { values: string[]; error?: unknown } = { values: [] };
  client.watch(prefix('k/'), options).subscribe({
    next: (event) => void seen.values.push('value' in event ? event.value : ''),
    error: (error) => Object.assign(seen, { error }),
  });
  return seen;
}

function relisted(startRevision?: bigint): string[] {
  const seen: string[] = [];
  client.watch(prefix('k/'), { onCompacted: 'relist', startRevision }).subscribe({
    next: (event) => void seen.push('key' in event ? `${event.type} ${event.key}` : event.type),
    error: () => void seen.push('error'),
  });
  return seen;
}

describe('a store that is behind a revision that the client has seen', () => {
  test('ends a lease without keepalive that it lacks, and a lock on it', async () => {
    await write(client, 'k/a', 'old', 5);
    const lease = await store.run(client.lease.grant({ ttlSeconds: 3_600, keepAlive: false }));
    const { signal } = await store.run(lock(client, 'report', { lease }));
    await replace((writer) => write(writer, 'k/a', 'new'));
    await store.run(client.get('k/a'));
    await store.time.advance(5_000);
    expect(signal.reason).toMatchObject({ code: 'lock-lost' });
    expect(lease.state).toBe('lost');
  });

  test('is read again by a view that makes no other call, also where a key has the same revision', async () => {
    await write(client, 'k/same', 'old');
    await write(client, 'k/gone', 'old', 20);
    const view = await store.run(client.view(prefix('k/')));
    const changes: string[] = [];
    view.changes().subscribe(({ type }) => changes.push(type));
    const writer = await replace((other) => write(other, 'k/same', 'new'));
    expect([[...view.values()].map(({ key, value }) => `${key}=${value}`), view.state.state]).toEqual([['k/same=new'], 'synced']);
    expect(changes).toEqual(['resync', 'removed', 'changed']);
    await write(writer, 'k/later', 'yes');
    await store.time.advance(10);
    expect(view.get('k/later')?.value).toBe('yes');
    expect(warnings.all).toEqual([{ code: 'CONCLAVE_STORE_WENT_BACK', message: expect.stringContaining('fencing tokens may repeat') }]);
  });

  test('does not count as reached by a view that still has the old content', async () => {
    await write(client, 'k/a', 'old', 20);
    const view = await store.run(client.view(prefix('k/')));
    await store.start();
    const read = client.put('k/a', 'new').then(({ revision }) => view.get('k/a', { atLeast: revision }));
    expect((await store.run(read))?.value).toBe('new');
  });

  test.each([{}, { onCompacted: 'relist' }] as const)('ends a watch with the options %j', async (options) => {
    await write(client, 'other', '', 20);
    const seen = watch(options);
    await store.time.advance(10);
    await replace(async () => {});
    expect(seen.error).toMatchObject({ code: 'compacted', message: expect.stringContaining('the store went back in time') });
  });

  test('is followed by settings, flags, discovery and the observers of an election', async () => {
    const flag = JSON.stringify({ state: 'ENABLED', variants: { on: true }, defaultVariant: 'on' });
    const fill = async (writer: Client, limit: string): Promise<void> => {
      await write(writer, 'conclave/config/1/shared/limit', limit);
      await write(writer, 'conclave/flags/1/shop/flag/new', flag);
      await write(writer, 'conclave/services/1/cart/instances/one', `{"address":"10.0.0.${limit}:80"}`);
      await store.run(writer.put('boss/1', limit, { ttlSeconds: 3_600 }));
    };
    await fill(client, '1');
    await write(client, 'other', '', 20);
    const settings = await store.run(config(client, 'cart', { schema: z.object({ limit: z.number() }) }));
    const shop = await store.run(flags(client, 'shop'));
    const cart = await store.run(discover(client, 'cart'));
    const leaders: (string | undefined)[] = [];
    observe(client, 'boss').subscribe((leader) => leaders.push(leader?.value));
    await store.time.advance(10);
    await replace(async (writer) => {
      await fill(writer, '2');
      await write(writer, 'conclave/flags/1/shop/kill/new', 'on call');
    });
    expect([settings.value.limit, shop.boolean('new', false), cart.instances.map(({ address }) => address)]).toEqual([
      2,
      false,
      ['10.0.0.2:80'],
    ]);
    expect([settings.state.isSynced, shop.state.isSynced, leaders]).toEqual([true, true, ['1', '2']]);
    await store.run(settings.set('limit', 3, { layer: 'shared' }));
    expect(settings.value.limit).toBe(3);
  });

  test('takes a held lock away long before its lease is due, and gives a session its keys back', async () => {
    await write(client, 'other', '', 20);
    const held = await store.run(lock(client, 'job', { ttlSeconds: 3_600 }));
    const session = await store.run(client.session({ ttlSeconds: 3_600 }));
    await store.run(session.hold('workers/7', 'here').placed());
    const writer = await replace(async () => {});
    expect(held.signal.reason).toMatchObject({ code: 'lock-lost' });
    expect((await store.run(writer.get('workers/7')))?.value).toBe('here');
  });

  test('lets once() record runs, although the lease that they shared is gone', async () => {
    await store.run(once(client, 'a', { keepSeconds: 86_400 }, () => undefined));
    await replace(async () => {});
    expect(await store.run(once(client, 'b', { keepSeconds: 86_400 }, () => undefined))).toMatchObject({ ran: true });
    expect(await store.run(once(client, 'b', { keepSeconds: 86_400 }, () => undefined))).toMatchObject({ ran: false });
  });

  test('is consumed from the cursor that it has', async () => {
    await write(client, 'other', '', 20);
    const seen: string[] = [];
    const stop = new AbortController();
    const consuming = client.consume(prefix('k/'), { cursor: 'cursor', signal: stop.signal }, (delivery) => {
      seen.push(...(delivery.type === 'resync' ? delivery.kvs : delivery.events).map(({ value }) => value));
      return [];
    });
    await store.time.advance(10);
    await write(client, 'k/1', 'before');
    await store.time.advance(10);
    await write(await replace((writer) => write(writer, 'k/1', 'restored')), 'k/2', 'after');
    await store.time.advance(10);
    expect(seen).toEqual(['before', 'restored', 'after']);
    stop.abort();
    await store.run(consuming);
  });

  test('answers the serializable reads of an ordered client again', async () => {
    const ordered = await store.connect({ ordered: true });
    await write(ordered, 'k/a', 'old', 20);
    await replace((writer) => write(writer, 'k/a', 'new'));
    expect((await store.run(ordered.get('k/a', { serializable: true })))?.value).toBe('new');
  });
});

test('a new cluster id makes views read again and locks check their key, and ends a watch or makes it relist', async () => {
  await write(client, 'k/a', 'old');
  await write(client, 'k/gone', 'old');
  const held = await store.run(lock(client, 'job', { ttlSeconds: 3_600 }));
  const view = await store.run(client.view(prefix('k/')));
  const plain = watch();
  const relisting = relisted();
  await store.time.advance(10);
  await replace(async (writer) => {
    await write(writer, 'k/a', 'new');
    await write(writer, 'other', '', 5);
    await write(writer, 'k/b', 'later');
  }, 'restored');
  expect([view.get('k/a')?.value, held.isHeld, plain.values]).toEqual(['new', false, []]);
  await write(client, 'k/c', 'last');
  await store.time.advance(10);
  expect(relisting).toEqual(['resync', 'put k/a', 'put k/b', 'delete k/gone', 'put k/c']);
  expect(plain.error).toMatchObject({ code: 'compacted', message: expect.stringContaining('the cluster has a new id') });
  expect(warnings.codes()).not.toContain('CONCLAVE_STORE_WENT_BACK');
});

test('a watch that starts at a revision of the old cluster relists in the new one', async () => {
  const { revision } = await store.run(client.put('k/a', 'old'));
  await store.start({ clusterToken: 'restored' });
  const writer = await store.connect();
  await write(writer, 'k/a', 'new');
  await write(writer, 'other', '', 5);
  const seen = relisted(revision + 1n);
  await store.time.advance(3_000);
  expect(seen).toEqual(['resync', 'put k/a']);
});

test.each([
  ['puts', (split: Client) => split.put('k/a', 'v')],
  [
    'transactions and reads',
    (split: Client) =>
      split
        .txn()
        .then(put('k/a', 'v'))
        .commit()
        .then(() => split.get('k/a')),
  ],
])('servers that each run alone under one cluster id are found by %s, and only one stays in use', async (_, use) => {
  for (const name of ['a', 'b', 'c']) await store.start({ name, initialCluster: { [name]: ['http://localhost:2380'] } });
  const split = await store.connect({ endpoints: 'a,b,c' });
  expect(split.state.state).toBe('ready');
  for (let count = 0; count < 12; count++) await store.run<unknown>(use(split));
  await store.time.advance(10);
  expect(split.state).toMatchObject({ state: 'degraded', reason: expect.stringContaining('holds other data than') });
  expect(split.state.endpoints.filter(({ state }) => state === 'ready')).toHaveLength(1);
  expect(warnings.codes()).toEqual(['CONCLAVE_ENDPOINTS_DISAGREE']);
});

test('a view on one of the servers that each run alone finds out that a write went to another', async () => {
  for (const name of ['a', 'b']) await store.start({ name, initialCluster: { [name]: ['http://localhost:2380'] } });
  const split = await store.connect({ endpoints: 'a,b' });
  const views = await store.run(Promise.all([1, 2].map(() => split.view(prefix('k/')))));
  await write(split, 'k/a', 'v');
  await store.time.advance(10_000);
  expect([views.map((view) => view.get('k/a')?.value), split.state.state]).toEqual([['v', 'v'], 'degraded']);
});

test('a member that only lags is not taken for a restored store', async () => {
  await using c = await cluster({ size: 3 });
  await c.run(async () => {
    let calls = 0;
    const counting: Middleware = ({ method }, next) => {
      if (method === 'Range') calls++;
      next();
    };
    const reader = await c.client({ middleware: [counting] });
    const lagging = ((await c.leader()) % 3) + 1;
    const seen: unknown[] = [];
    reader.watch('k').subscribe({ next: ({ value }) => seen.push(value), error: (error) => seen.push(error) });
    await c.advance(100);
    c.partition(
      [lagging],
      [1, 2, 3].filter((member) => member !== lagging),
    );
    const writer = await c.client({ members: [await c.leader()] });
    await writer.put('k', '1');
    const values = new Set<string | undefined>();
    for (let count = 0; count < 6; count++) values.add((await reader.get('k', { serializable: true }))?.value);
    expect(values).toEqual(new Set(['1', undefined]));
    // Each old response raises a doubt, but the member is checked by one call at a time.
    for (let count = 0; count < 90; count++) await reader.get('k', { serializable: true }).then(() => c.advance(400));
    expect(calls - 96).toBeLessThan(40);
    c.disconnect(reader);
    await c.advance(5_000);
    c.heal();
    await c.advance(10_000);
    expect([seen, reader.state.state, warnings.all]).toEqual([['1'], 'ready', []]);
  });
});
