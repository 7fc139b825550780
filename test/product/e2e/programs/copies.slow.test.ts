// Two copies of the packages in one process, as under Next.js. Each test also runs with one copy.
import 'reflect-metadata';
import { createServer } from 'node:http';
import { eventually, ScratchDir } from '@conclave/testkit';
import { Registry } from 'prom-client';
import { describe, expect, onTestFinished, test, vi } from 'vitest';

async function loadCopy() {
  vi.resetModules();
  const copy = {
    ...(await import('@conclave/sdk')),
    ...(await import('@conclave/sdk/opentelemetry')),
    ...(await import('@conclave/sdk/prom-client')),
    ...(await import('@conclave/recipes')),
    ...(await import('@conclave/recipes/kit')),
    ...(await import('@conclave/frameworks')),
    ...(await import('../../../../packages/frameworks/src/nestjs/decorators.ts')),
    ...(await import('../../../../packages/recipes/src/core/presence/own-instances.ts')),
    ...(await import('../../../../packages/server/src/storage/data-dir.ts')),
    testing: await import('@conclave/testing'),
    server: await import('@conclave/server'),
  };
  await copy.preload();
  return copy;
}

const first = await loadCopy();
const second = await loadCopy();

/** Connects the first copy to a new server. */
async function open(options: NonNullable<Parameters<typeof first.connect>[1]> = {}): ReturnType<typeof first.connect> {
  const server = await first.server.startServer();
  const client = await first.connect({ endpoints: 'memory', transport: server.transport, log: false, ...options });
  onTestFinished(() => client.close().then(() => server.close()));
  return client;
}

test('the copies have classes of their own', () => {
  expect(second.ConclaveError).not.toBe(first.ConclaveError);
});

test('a subclass of ConclaveError accepts only its own instances', () => {
  class OwnError extends first.ConclaveError {}
  const init = { code: 'own', message: 'own', outcome: 'unknown' } as const;
  expect(new OwnError(init)).toBeInstanceOf(OwnError);
  expect(new OwnError(init)).toBeInstanceOf(first.ConclaveError);
  expect(new first.ConclaveError(init)).not.toBeInstanceOf(OwnError);
});

test.each([null, undefined, 'text', new Error('plain'), { name: 'ConclaveError' }])('%s is no ConclaveError', (value) => {
  expect(value instanceof first.ConclaveError).toBe(false);
});

describe.each([
  ['one copy', first],
  ['two copies', second],
])('with %s', (_, other) => {
  test('instanceof recognises an error of the client', async () => {
    await expect((await open()).get('key', { revision: 1_000 })).rejects.toBeInstanceOf(other.ConclaveError);
  });

  const errorNames = Object.keys(first.server).filter((name) => /^[A-Z]\w+Error$/.test(name));
  test.each(errorNames)('instanceof tells a %s from the other errors of the server', (name) => {
    const error = Reflect.construct(Reflect.get(first.server, name), ['any']);
    expect(errorNames.filter((one) => error instanceof Reflect.get(other.server, one))).toEqual([name]);
  });

  test('a rollout keeps the description of its flag', async () => {
    const shop = await first.flags(await open(), 'shop');
    await shop.set('new', { ...first.rollout({ percent: 1 }), description: 'The new checkout' });
    await shop.set('new', other.rollout({ percent: 50 }));
    expect(shop.export().file.flags['new']).toMatchObject({ description: 'The new checkout' });
  });

  test('the sweep for stray keys spares a lock that was taken again on the same lease', async () => {
    const client = await open();
    const lease = await client.lease.grant({ ttlSeconds: 60 });
    await first.lock(client, 'stock', { lease }, async () => {});
    const stray = await first.lock(client, 'stray', { lease }, async ({ key }) => key);
    const held = await other.lock(client, 'stock', { lease });
    // The second sweep shows that the first is complete.
    for (const sweep of ['first', 'second']) {
      await client.put(stray, '', { lease });
      await eventually(`the ${sweep} sweep`, async () => (await client.get(stray)) === undefined, 120_000);
    }
    expect(await client.get(held.key)).toBeDefined();
  });

  test('a write lock is refused within its read lock', async () => {
    const client = await open();
    const nested = first.readLock(client, 'stock', async () => await other.writeLock(client, 'stock', { timeoutMs: 100 }, async () => {}));
    await expect(nested).rejects.toMatchObject({ code: 'lock-nested' });
  });

  test('a timeout says that this process holds the lock', async () => {
    const client = await open();
    await first.lock(client, 'stock');
    await expect(other.lock(client, 'stock', { timeoutMs: 0 })).rejects.toThrow('this process holds it itself');
  });

  test('a trial sees the instances of its client', async () => {
    const client = await open();
    await first.register(client, 'cart', { address: '127.0.0.1:8080' });
    expect(other.ownInstances(client).size).toBe(1);
  });

  test('clients share the metrics of a registry', async () => {
    const register = new Registry();
    for (const { promMetrics } of [first, other]) promMetrics({ register }).leaseLost?.();
    expect(await register.metrics()).toContain('conclave_client_leases_lost_total{client="default"} 2');
  });

  test('a client counts the timers of all clients, and explains a nested transaction of another', async () => {
    await using server = await other.server.startServer();
    await using foreign = await other.connect({ endpoints: 'memory', transport: server.transport });
    const client = await open();
    const before = client.context?.pendingTimers ?? 0;
    onTestFinished(foreign.runtime.timer(60_000, () => {}).cancel);
    expect(client.context?.pendingTimers).toBe(before + 1);
    await expect(async () =>
      client
        .txn()
        .then(foreign.txn() as never)
        .commit(),
    ).rejects.toThrow('cannot be nested');
  });

  test('instanceof recognises a Random, as a simulated disk needs', () => {
    expect(new first.testing.Random(1)).toBeInstanceOf(other.testing.Random);
  });

  test('recipes get spans', async () => {
    expect((await open({ middleware: [other.spans()] })).context?.startSpan).toBeDefined();
  });

  test('a space refuses a value that JSON loses', async () => {
    const carts = (await open({})).space('carts/', other.json());
    await expect(carts.put('ada', { items: new Set([1]) } as never)).rejects.toMatchObject({ code: 'invalid-value' });
  });

  test('servers share one listener for signals, and the last of them closes their client', async () => {
    const client = await open();
    const listeners = process.listenerCount('SIGTERM');
    await using shop = await first.registerServer(client, 'shop', createServer().listen(0, '127.0.0.1'), { drainMs: 0 });
    await using admin = await other.registerServer(client, 'admin', createServer().listen(0, '127.0.0.1'), { drainMs: 0 });
    expect(process.listenerCount('SIGTERM')).toBe(listeners + 1);
    await shop.close();
    await expect(client.get('key')).resolves.toBeUndefined();
    await admin.close();
    await expect(client.get('key')).rejects.toMatchObject({ code: 'client-closed' });
  });

  test('the NestJS module finds a decorated method', () => {
    const provider = { report(): void {} };
    other.Scheduled('report', '* * * * *')(provider, 'report', { value: provider.report });
    expect(first.dutiesOf(provider)).toHaveLength(1);
  });

  test('a data dir stays closed after a fatal error', async () => {
    using dir = new ScratchDir('copies');
    const dataDir = await first.openDataDir(dir.path);
    dataDir.poison();
    await dataDir.close();
    await expect(other.openDataDir(dir.path)).rejects.toMatchObject({ code: 'data-dir-unusable' });
  });
});
