// Tests that every package refuses unknown options, and accepts the healthy programs that look most alike.
import { existsSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { startWebhook } from '@conclave/dashboard/internal';
import { registerServer } from '@conclave/frameworks';
import conclavePlugin from '@conclave/frameworks/fastify';
import { ConclaveModule, Locked, WhileLeading } from '@conclave/frameworks/nestjs';
import { lock, once, schedule } from '@conclave/recipes';
import { queue, shards } from '@conclave/recipes/kit';
import { type Client, put, type RequestOptions, withPolicy } from '@conclave/sdk';
import { spans } from '@conclave/sdk/opentelemetry';
import { promMetrics } from '@conclave/sdk/prom-client';
import { restoreBackup, startCluster } from '@conclave/server';
import { cluster, type TestCluster } from '@conclave/testing';
import { ScratchDir } from '@conclave/testkit';
import Fastify from 'fastify';
import { NEVER } from 'rxjs';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

let c: TestCluster;
let client: Client;

beforeEach(async () => {
  c = await cluster();
  client = await c.client();
});

afterEach(() => c.close());

const nothing = async (): Promise<void> => undefined;

/** Returns the service of a Fastify application that uses no store, and has not started. */
async function service() {
  const app = Fastify();
  await app.register(conclavePlugin, { name: 'cart', fixed: {}, prefix: '/shop', logLevel: 'warn' });
  return app.conclave;
}

test.each<[string, string, (options: never) => unknown]>([
  ['ttl', 'ttlSeconds', (options) => client.txn().once('id', options)],
  ['iftaken', 'ifTaken', async (options) => (await client.session()).hold('k', 'v', options)],
  ['timeout', 'deadlineMs', async (options) => (await client.session()).hold('k', 'v').placed(options)],
  ['timeout', 'deadlineMs', async (options) => (await client.session()).hold('k', 'v').update('w', options)],
  ['timeout', 'deadlineMs', async (options) => (await client.session()).handOver(options)],
  ['timeout', 'deadlineMs', async (options) => (await client.session()).takeBack(options)],
  ['timeout', 'deadlineMs', async (options) => (await client.lease.grant({ ttlSeconds: 5 })).renew(options)],
  ['timeout', 'deadlineMs', async (options) => (await client.lease.grant({ ttlSeconds: 5 })).revoke(options)],
  ['atleast', 'atLeast', async (options) => (await client.view('k')).get('k', options)],
  ['oder', 'order', (options: object) => client.list('k', { sort: { by: 'key', ...options } })],
  ['passwort', 'password', (options: object) => client.users.add('ann', { noPassword: true, ...options })],
  ['propogate', 'propagate', (options) => spans(options)],
  ['registry', 'register', (options) => promMetrics(options)],
  ['timeZone', 'timezone', (options) => schedule(client, 'job', '0 9 * * *', nothing, options)],
  ['abrot', 'abort', async (options) => (await schedule(client, 'job', '0 9 * * *', nothing)).close(options)],
  ['timeZone', 'timezone', async (options) => (await service()).schedule('job', '0 9 * * *', nothing, options)],
  ['ttl', 'ttlSeconds', async (options) => (await service()).lead('boss', nothing, options)],
  ['requiresStore', 'requireStore', async (options) => (await service()).health(options)],
  ['timeout', 'timeoutMs', (options) => Locked('stock', options)],
  ['import', 'imports', (options) => ConclaveModule.forRootAsync(options)],
  ['shutdownTimeout', 'shutdownTimeoutMs', (options) => registerServer(client, 'cart', createServer(), options)],
  ['nameSpace', 'namespace', (options) => startWebhook(client, options)],
  ['sead', 'seed', (options) => cluster(options)],
  ['member', 'members', (options) => c.client(options)],
  ['timeout', 'deadlineMs', (options) => c.until(() => true, options)],
  ['isOneway', 'isOneWay', (options) => c.partition([1], [client], options)],
  ['value', 'values', (options) => c.expectMarbles(NEVER, '-', options)],
  ['datadir', 'dataDir', (options) => restoreBackup('backup.db', options)],
])('refuses %s, and suggests %s (case %#)', async (written, meant, call) => {
  await expect(c.run(() => call({ [written]: 1 } as never))).rejects.toThrow(`has no option "${written}": did you mean "${meant}"?`);
});

describe.each<[string, object]>([
  ['a Date', new Date('2040-01-01')],
  ['a Temporal.Instant', Temporal.Instant.from('2040-01-01T00:00Z')],
  ['a Temporal.Duration', Temporal.Duration.from({ minutes: 1 })],
])('%s in place of the options', (type, time) => {
  test.each<[string, (options: never) => unknown]>([
    ['put', (options) => client.put('k', 'v', options)],
    [
      'a put in a transaction',
      (options) =>
        client
          .txn()
          .then(put('k', 'v', options))
          .commit(),
    ],
    ['add', async (options) => (await queue(client, 'mails')).add('ada', options)],
    ['lock, before the body', (options) => lock(client, 'stock', options, nothing)],
    ['lock, after the body', (options) => lock(client, 'stock', nothing, options)],
    ['lock, beside other options', (options) => Reflect.apply(lock, undefined, [client, 'stock', options, nothing, {}])],
    ['schedule', (options) => schedule(client, 'job', '0 9 * * *', options, nothing)],
    ['close of a schedule', async (options) => (await schedule(undefined, 'job', '0 9 * * *', nothing, { fixed: [] })).close(options)],
    ['queue of a service', async (options) => (await service()).queue('mails', options)],
    ['WhileLeading', (options) => WhileLeading('boss', options)],
    ['startCluster', (options) => startCluster(options)],
  ])('is refused by %s, which writes nothing', async (_, call) => {
    const before = await c.run(client.list('k'));
    await expect(c.run(async () => await call(time as never))).rejects.toThrow(`takes an options object, not ${type}`);
    expect((await c.run(client.list('k'))).revision).toBe(before.revision);
  });
});

test('startCluster refuses an unknown option before it creates its folder', async () => {
  using dir = new ScratchDir('unknown-options');
  const options = { dataDir: join(dir.path, 'data'), sizes: 1 };
  await expect(startCluster(options)).rejects.toThrow('startCluster has no option "sizes": did you mean "size"?');
  expect(existsSync(options.dataDir)).toBe(false);
});

describe('an object that Conclave hands out', () => {
  type Use = (subject: RequestOptions) => Promise<void>;
  const direct = { execute: <T>(attempt: (context: { signal: AbortSignal }) => Promise<T>) => attempt(new AbortController()) };

  /** Resolves with the result of the first call of a body. */
  const firstCall = (use: Use, start: (body: Use) => unknown): Promise<void> =>
    new Promise((resolve, reject) => void start((subject) => use(subject).then(resolve, reject)));

  test.each<[string, (use: Use) => Promise<unknown>]>([
    ['a held lock', (use) => lock(client, 'stock', use)],
    ['the lock of a job', (use) => once(client, 'import', { keepSeconds: 60 }, use)],
    ['a lease', async (use) => use(await client.lease.grant({ ttlSeconds: 60 }))],
    ['a session', async (use) => use(await client.session())],
    ['a shard', (use) => firstCall(use, (body) => shards(client, 'tenants', 1, body))],
    ['the service of a framework', async (use) => use(await service())],
  ])('counts as its signal: %s', async (_, give) => {
    await c.run(() =>
      give(async (subject) => {
        await client.get('k', subject);
        await client.txn().commit(subject);
        await client.cluster.members(subject);
        await withPolicy(client, direct).list('k', subject);
        await lock(client, 'inner', subject, nothing);
        await (await service()).lock('inner', nothing, subject);
      }),
    );
  });

  test('cancels a call when its signal aborts', async () => {
    const held = await c.run(lock(client, 'stock'));
    await c.run(held.release());
    await expect(c.run(client.put('k', 'v', held))).rejects.toMatchObject({ code: 'cancelled' });
  });

  test('lends a new item neither its id nor its priority', async () => {
    const mails = await c.run(queue<string>(client, 'mails'));
    const seen: string[] = [];
    await c.run(mails.add('first', { id: 'ada' }));
    await c.run(
      mails.consume(async (item) => {
        seen.push(item.value);
        if (item.value === 'first') await mails.add('second', item);
      }),
    );
    await c.advance(10_000);
    expect(seen).toEqual(['first', 'second']);
  });

  test('is refused if it is a lease in place of the options of a put, whose key would stay for good', async () => {
    const lease = await c.run(client.lease.grant({ ttlSeconds: 60 }));
    await expect(c.run(client.put('k', 'v', lease))).rejects.toThrow('write { lease }');
  });
});

test.each([new Event('abort'), 'SIGTERM', 0, new Error('gone'), { type: 'shutdown' }])(
  'close and release work as listeners of %o',
  async (event) => {
    const job = await c.run(schedule(client, 'job', '0 9 * * *', nothing));
    const held = await c.run(lock(client, 'stock'));
    for (const listener of [job.close.bind(job), held.release.bind(held)]) await c.run(Reflect.apply(listener, undefined, [event]));
    expect(held.isHeld).toBe(false);
    await expect(c.run(job.close())).resolves.toBeUndefined();
  },
);
