import { type Dashboard, dashboard } from '@conclave/dashboard';
import { lock, register, schedule } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, onTestFinished, test } from 'vitest';
import { LastHour } from './last-hour.ts';
import { Sampler } from './sampler.ts';

const token = 'a-token-of-some-length';

async function open() {
  const store = await cluster({ size: 1 });
  onTestFinished(() => store.close());
  const calls: string[] = [];
  const own = await store.client({
    log: false,
    middleware: [
      ({ method }, next) => {
        calls.push(method);
        next();
      },
    ],
  });
  const app = await store.client({ log: false });
  const scrape = (board: Dashboard, bearer = token): Promise<string> =>
    store.run(async () => {
      const request = new Request('http://localhost/?route=metrics', { headers: { authorization: `Bearer ${bearer}` } });
      return await (await board.fetch(request)).text();
    });
  return { store, own, app, calls, scrape };
}

function startSampler(client: Client): Sampler {
  const sampler = new Sampler({ namespace: client, ops: operations(client) }, (error) => error as never);
  sampler.start(async () => undefined);
  return sampler;
}

test('reads nothing until the first page has loaded', async () => {
  const { store, own, calls } = await open();
  const sampler = new Sampler({ namespace: own, ops: operations(own) }, (error) => error as never);
  onTestFinished(() => sampler.close());
  let load = (): void => undefined;
  sampler.start(() => new Promise((resolve) => (load = resolve)));
  calls.length = 0;
  await store.advance(4_000);
  expect(calls).toEqual([]);
  load();
  await store.advance(1_000);
  expect(sampler.chartOf('locks', undefined).times).toHaveLength(1);
});

test('reads nothing before the first request that it admits, and nothing after it has closed', async () => {
  const { store, own, calls, scrape } = await open();
  const board = dashboard(own, { token });
  calls.length = 0;
  expect(await scrape(board, 'a-wrong-token-of-some-length')).not.toContain('conclave_');
  await store.advance(30_000);
  expect(calls).toEqual([]);
  expect(await scrape(board)).toContain('conclave_store_up 1\n');
  calls.length = 0;
  await store.advance(15_000);
  expect(calls).not.toEqual([]);
  board.close();
  calls.length = 0;
  await store.advance(30_000);
  expect(calls).toEqual([]);
});

test('serves findings and figures, leaves them out during an outage, and serves them again after it', async () => {
  const { store, own, app, scrape } = await open();
  await store.run(async () => (await queue(app, 'mails')).add('hello'));
  await store.advance(40_000);
  const board = dashboard(own, { token });
  const finding = 'conclave_doctor_findings{area="queues",code="queue-unattended",severity="critical",subject="mails"} 1\n';
  const before = await scrape(board);
  expect(before).toContain(finding);
  expect(before).toContain('conclave_queue_items{name="mails",state="waiting"} 1\n');
  store.crash(1);
  await store.advance(15_000);
  const during = await scrape(board);
  expect(during).toContain('conclave_store_up 0\n');
  expect(during).toContain('conclave_sample_ok{source="queues"} 0\n');
  expect(during).toContain('code="cluster-unreachable"');
  expect(during).not.toMatch(/mails|conclave_lock|conclave_store_revision/);
  await store.restart(1);
  await store.advance(25_000);
  expect(await scrape(board)).toContain(finding);
});

test('counts no instances for a service that has died or stopped', async () => {
  const { store, own, app, scrape } = await open();
  await store.run(async () => {
    await register(app, 'dead', { address: 'a:1' });
    await (await register(own, 'stopped', { address: 'a:1', drainMs: 0 })).close();
  });
  store.crash(app);
  await store.advance(15_000);
  expect((await scrape(dashboard(own, { token }))).match(/^conclave_service_instances.*/gm)).toEqual([
    'conclave_service_instances{name="dead"} 0',
    'conclave_service_instances{name="stopped"} 0',
  ]);
});

test('serves the metrics at /metrics, says how to send the token, and leaves a browser the page', async () => {
  const { store, own } = await open();
  const board = dashboard(own, { token });
  const get = (headers: Record<string, string>) =>
    store.run(async () => await (await board.fetch(new Request('http://localhost/metrics', { headers }))).text());
  expect(await get({ authorization: `Bearer ${token}` })).toContain('conclave_store_up 1\n');
  expect(await get({})).toMatch(/^Conclave: .*Authorization: Bearer/);
  expect(await get({ accept: 'text/html' })).toMatch(/^<!doctype html>/);
});

test('bounds the names in its metrics, escapes them, and hides their passwords', async () => {
  const { store, own, app, scrape } = await open();
  await store.run(async () => {
    await Promise.all(Array.from({ length: 204 }, (_, at) => register(app, `service-${at}`, { address: 'a:1' })));
    for (const address of ['a:1', 'b:1']) await register(app, 'the-largest', { address });
    for (const name of ['a"b\\c\nd', 'amqp://app:hunter2@broker']) await (await queue(app, name)).add(1);
    await lock(app, 'accounts/17');
  });
  const page = await scrape(dashboard(own, { token }));
  expect(page.match(/^conclave_service_instances/gm)).toHaveLength(200);
  expect(page).toContain('conclave_service_instances{name="the-largest"} 2\n');
  expect(page).toContain('conclave_sample_omitted_names{source="services"} 5\n');
  expect(page).toContain('conclave_queue_added_total{name="a\\"b\\\\c\\nd"} 1\n');
  expect(page).toContain('conclave_locks_held 1\n');
  expect(page).not.toMatch(/hunter2|accounts/);
});

test('charts the depth and throughput of a queue, waiters, instances and each run once', async () => {
  const { store, own, app } = await open();
  const mails = await store.run(() => queue(app, 'mails'));
  await store.run(async () => {
    await mails.add(0);
    await schedule(app, 'report', '0 0 1 1 *', () => new Promise<void>((resolve) => app.runtime.timer(2_000, resolve)));
  });
  const sampler = startSampler(own);
  await store.advance(4_000);
  await store.run(async () => {
    for (let item = 1; item <= 20; item++) await mails.add(item);
    await lock(app, 'busy');
    lock(app, 'busy').catch(() => undefined);
    await register(app, 'cart', { address: 'a:1' });
    await operations(app).jobs.run('report');
  });
  await store.advance(10_000);
  await store.run(() => mails.consume(() => undefined));
  await store.advance(10_000);
  expect(sampler.chartOf('queues', 'mails').lines).toMatchObject({
    waiting: [1, 21, 0],
    addRate: [null, expect.closeTo(2, 1), 0],
    finishRate: [null, 0, expect.closeTo(2.1, 1)],
  });
  expect(sampler.chartOf('locks', 'busy').lines).toEqual({ waiters: [0, 1, 1] });
  expect(sampler.chartOf('services', 'cart').lines).toEqual({ instances: [0, 1, 1], available: [0, 1, 1] });
  expect(sampler.chartOf('jobs', 'report').lines['succeededMs']).toEqual([null, expect.closeTo(2_000, -2), null]);
  expect(sampler.chartOf('cluster', undefined).lines['writeRate']?.[1]).toBeGreaterThan(2);
});

test.each(['the store was down', 'its process stood still'])('leaves a gap for the time in which %s', async (cause) => {
  const { store, own } = await open();
  const sampler = startSampler(own);
  const party = cause === 'the store was down' ? 1 : own;
  await store.advance(15_000);
  store.pause(party);
  await store.advance(40_000);
  store.resume(party);
  await store.advance(30_000);
  expect(JSON.stringify(sampler.chartOf('locks', undefined).lines['waiters'])).toMatch(/^\[0,0(,null)+(,0)+\]$/);
});

test('reads a source less often the longer its read takes', async () => {
  const { store, own, app } = await open();
  await store.run(() => Promise.all(Array.from({ length: 150 }, async (_, at) => (await queue(app, `queue-${at}`)).add(1))));
  const sampler = startSampler(own);
  await store.advance(60_000);
  expect(sampler.chartOf('locks', undefined).times).toHaveLength(6);
  expect(sampler.chartOf('queues', undefined).times.length).toBeLessThan(4);
});

const figuresOf = (size: number, omitted = 0) => ({ rows: new Map([['a', { size }]]), total: { size }, omitted });

test.each([
  [1_000, 360],
  [60_000, 60],
])('keeps at most an hour and 360 samples, at one in %i ms', (stepMs, length) => {
  const lastHour = new LastHour(['size'], 0);
  for (let at = 0; at < 500; at++) lastHour.add(at * stepMs, figuresOf(at));
  expect(lastHour.seriesOf('a').lines['size']).toEqual(Array.from({ length }, (_, at) => 500 - length + at));
});

test('shows a name that was left out as a gap, and drops the samples of a clock that was ahead', () => {
  const lastHour = new LastHour(['size'], 0);
  lastHour.add(10, figuresOf(1));
  lastHour.add(90, figuresOf(1));
  lastHour.add(20, figuresOf(1, 1));
  expect(lastHour.seriesOf('b')).toEqual({ times: [10, 20], lines: { size: [0, null] } });
});
