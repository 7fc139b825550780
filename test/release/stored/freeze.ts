// Runs the recipes of a release, and saves the keys and caches that they write. See testdata/README.md.
import { once } from 'node:events';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { syncBuiltinESMExports } from 'node:module';
import type { AddressInfo } from 'node:net';
import os from 'node:os';
import { join } from 'node:path';
import type { startWebhook } from '@conclave/dashboard/internal';
import type * as kit from '@conclave/recipes/kit';
import type { operations } from '@conclave/recipes/operations';
import { type Client, connect, prefix, put } from '@conclave/sdk';
import { eventually, launchServer } from '@conclave/testkit';
import { conclaveVersion } from '@conclave/wire';
import { loadRecipes } from '../upgrade/release.ts';
import { type Version, versions } from '../versions.ts';
import { cartOptions, type FrozenRevision, folderOf, isSince, mailOptions, searchOptions } from './frozen.ts';

const version = process.argv[2] ?? '';
const commit = version === conclaveVersion ? 'HEAD' : versions[version as Version];
const since = (first: string): boolean => isSince(version, first);
os.hostname = () => 'web-1';
syncBuiltinESMExports();

const more = [
  since('0.2.0') && "export * from '@conclave/recipes/kit'; export { operations } from '@conclave/recipes/operations';",
  since('0.4.0') && `export { startWebhook } from '@conclave/dashboard${since('0.9.0') ? '/internal' : ''}';`,
];
type More = typeof kit & { operations: typeof operations; startWebhook: typeof startWebhook };
const release = await loadRecipes<More>(commit, more.filter(Boolean).join(' '));
if (release === undefined) throw new Error(`the checkout lacks ${version}: run git fetch --unshallow`);
const dir = folderOf(version);
mkdirSync(dir);
await using server = await launchServer();
const identity = { application: 'shop', host: 'web-1', pid: 41 };
const client = await release.connect({ endpoints: server.address, ...(since('0.2.0') && { identity }) });
const reader = await connect({ endpoints: server.address });
const has = (start: string, count = 1): Promise<unknown> =>
  eventually(start, async () => (await reader.list(prefix(start))).count >= count, 60_000);
const ada = { by: 'ada' };
const report = since('0.2.0') && { report: true };

await release.lock(client, 'invoice');
await release.campaign(client, 'boss', { value: 'web-1' });
await release.once(client, 'migration', { keepSeconds: 86_400 }, () => undefined);
const failing = await release.schedule(client, 'failing', '* * * * * *', () => Promise.reject(new Error('no database')));
await eventually('a failed run', async () => (await failing.runs())[0]?.error !== undefined, 60_000);
await failing.close();
const ticking = await release.schedule(client, 'ticking', '* * * * * *', () => undefined);
await eventually('two runs', async () => (await ticking.runs()).length >= 2, 60_000);
await ticking.close();

await release.register(client, 'cart', { id: 'a', address: '192.0.2.1:80', weight: 2, zone: 'north' });
const callers = await release.discover(client, 'cart', { cache: join(dir, 'services.json') });
await callers.close();

const cart = await release.config(client, 'cart', { ...cartOptions, ...report, cache: join(dir, 'config.json') });
await cart.set('pool.max', 2, { layer: 'service', ...ada });
await cart.set('pool.max', 3, { layer: 'service', by: 'bob' });
await cart.set('login', 'example', { layer: 'instance', ...ada });
await cart.close();

const reportOfFlags = since('0.4.0') && { defaults: { dark: false, banner: 'hello' }, report: true };
const shop = await release.flags(client, 'shop', { ...reportOfFlags, cache: join(dir, 'flags.json') });
const flag = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on' } as const;
await shop.set('dark', { ...flag, targeting: { if: [{ '==': [{ var: 'plan' }, 'pro'] }, 'on', 'off'] } }, ada);
await shop.set('risky', flag, ada);
await shop.kill('risky', { by: 'bob' });
if (since('0.4.0')) await has('conclave/flag-reports/');
await shop.close();

if (since('0.2.0')) {
  const ops = release.operations(client, ada);
  await ops.jobs.pause('failing', { reason: 'repair' });
  await ops.jobs.run('ticking');
  await ops.services.weight('cart', 'a', 5);
  await release.semaphore(client, 'exports', { limit: 2 });
  await new Promise(
    (held) => void release.readLock(client, 'catalogue', ({ signal }) => Promise.all([Promise.resolve(held(true)), once(signal, 'abort')])),
  );
  await (await release.counter(client, 'visits')).add(7);
  await (await release.ids(client, 'orders')).next();
  const api = await release.rateLimit(client, 'api', { limit: 10, perMs: 60_000 });
  await api.take(4);
  await api.close();
  await has('conclave/rate-limit/');
  await (await release.latch(client, 'warm', { count: 2 })).countDown('a');
  void (await release.barrier(client, 'start', { parties: 2, participant: 'a' })).wait();
  await has('conclave/barrier/');
  await release.shards(client, 'tenants', 2, ({ signal }) => once(signal, 'abort'));
  const mails = await release.queue<string>(client, 'mails');
  await mails.add('dead', { id: 'dead' });
  const consumer = await mails.consume({ maxAttempts: 1 }, () => Promise.reject(new Error('no such address')));
  await eventually('a dead letter', async () => (await mails.counts()).dead === 1, 60_000);
  await consumer.close();
  await mails.add('waiting', { id: 'waiting' });
  await mails.add('delayed', { id: 'delayed', delayMs: 86_400_000 });

  if (since('0.3.0')) {
    const search = await release.config(client, 'search', { ...searchOptions, report: true, verify: ({ max }) => max !== 66 });
    await eventually('the report', () => search.state.isReported, 60_000);
    await (await ops.trials.start('search', { max: 66 }, { stages: ['100%'], soakMs: 600_000 })).result;
    const trial = await ops.trials.start('search', { max: 4 }, { stages: ['100%'], soakMs: 600_000 });
    await eventually('the trial soaks', () => trial.state.phase === 'soaking', 60_000);
  }
  if (since('0.5.0')) {
    await ops.config.set('billing', 'days', 30);
    await ops.config.import('billing', { name: 'billing.json', text: '{ "days": 30 }' });
    await ops.flags.set('billing', 'paper', flag);
    await ops.flags.import('billing', { flags: { paper: flag } });
  }
  if (since('0.6.0')) {
    await release.schedule(client, 'sync', { intervalMs: 90 * 60_000 }, () => undefined);
    const mail = await release.config(client, 'mail', { ...mailOptions, report: true, cache: join(dir, 'refused.json') });
    await mail.set('host', 'old', { layer: 'service' });
    await mail.set('port', 25, { layer: 'service' });
    if (since('0.10.0')) {
      const copies = prefix('conclave/last-good/1/default/mail/');
      await eventually('the copy', async () => (await reader.list(copies)).kvs.some(({ value }) => value.includes('mail/port')), 60_000);
    }
    const keyOf = (path: 'host' | 'port'): string => mail.why(path)?.key ?? '';
    await reader
      .txn()
      .then(put(keyOf('host'), '"new"'), put(keyOf('port'), '-1'))
      .commit();
    const reports = prefix('conclave/config/1/process/default/mail/');
    const inReport = since('0.10.0') ? '"kept"' : '"refused"';
    const inCache = since('0.10.0') ? 'mail/port' : '"refused"';
    await eventually('the report', async () => (await reader.list(reports)).kvs.some(({ value }) => value.includes(inReport)), 60_000);
    await eventually('the cache', () => readFileSync(join(dir, 'refused.json'), 'utf8').includes(inCache), 60_000);
  }
  if (since('0.9.0')) {
    await release.lock(client, ['cart/42', 'stock/7'], { owner: 'checkout-7', ttlSeconds: 120 });
    if (!since('0.10.0')) await has('conclave/config/1/process/default/mail/.refused-');
    await release.config(client, 'bare', searchOptions);
    await has('conclave/config/1/process/default/bare/');
  }
  if (since('0.10.0')) {
    const other = await release.connect({ endpoints: server.address, identity: { ...identity, application: 'worker' } });
    await release.config(other, 'mail', mailOptions).catch(() => undefined);
    await has('conclave/config/1/process/default/mail/stopped-');

    const timers = await release.queue<string>(client, 'timers');
    await timers.consume(({ signal }) => once(signal, 'abort'));
    await timers.add('old', { id: 'timer' });
    await eventually('a running item', async () => (await timers.counts()).running === 1, 60_000);
    await timers.add('new', { id: 'timer', replace: true });
  }
  if (since('0.4.0')) {
    const receiver = createServer((request, response) => request.resume().on('end', () => response.end()));
    await once(receiver.listen(0, '127.0.0.1'), 'listening');
    const stop = await release.startWebhook(client, { url: `http://127.0.0.1:${(receiver.address() as AddressInfo).port}`, name: 'shop' });
    const { revision } = await ops.config.set('posted', 'limit', 1);
    const position = async (): Promise<number> => Number(JSON.parse((await reader.get('conclave/webhook/1/state'))?.value ?? '{}').cursor);
    await eventually('the position', async () => (await position()) >= Number(revision), 60_000);
    await stop();
  }
}

// The processes still hold their keys now.
await saveHistory(reader, 'keys.jsonl');
await server[Symbol.asyncDispose]();

if (since('0.9.0')) {
  await using restored = await launchServer();
  const own = await release.connect({ endpoints: restored.address, identity });
  const orders = await release.ids(own, 'orders', { batch: 1 });
  await orders.next();
  await own.delete(prefix('conclave/ids/'));
  const isRefused = ({ code }: { code?: string }): boolean => code === 'ids-went-back';
  await eventually('the refusal', () => orders.next().then(() => false, isRefused), 60_000);
  await saveHistory(await connect({ endpoints: restored.address }), 'ids.jsonl');
}
process.exit(0);

async function saveHistory(store: Client, file: string): Promise<void> {
  // The last write tells the watch where to end.
  const end = await store.put('end', new Date().toISOString());
  const history: FrozenRevision[] = [];
  for await (const { kv, type } of store.watch(prefix(''), { startRevision: 2n })) {
    history[Number(kv.modRevision) - 2] ??= [];
    history.at(-1)?.push(type === 'delete' ? [kv.key] : kv.lease === 0n ? [kv.key, kv.value] : [kv.key, kv.value, `${kv.lease}`]);
    if (kv.modRevision === end.revision) break;
  }
  writeFileSync(join(dir, file), history.map((writes) => `${JSON.stringify(writes)}\n`).join(''));
}
