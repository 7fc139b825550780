import { campaign, lock, tryLock } from '@conclave/recipes';
import { spans } from '@conclave/sdk/opentelemetry';
import { promMetrics } from '@conclave/sdk/prom-client';
import { cluster } from '@conclave/testing';
import { context } from '@opentelemetry/api';
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks';
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';
import { Registry } from 'prom-client';
import { expect, onTestFinished, test } from 'vitest';

test('metrics have the times waited for and held, and the leaderships', async () => {
  await using c = await cluster({ size: 1 });
  const register = new Registry();
  const client = await c.client({ metrics: promMetrics({ register }), log: false });
  const value = async (series: string): Promise<number> => {
    const line = (await register.metrics())
      .split('\n')
      .find((one) => one.replace('client="default",', '').startsWith(`conclave_client_${series} `));
    return Number(line?.split(' ').at(-1));
  };
  const first = await c.run(lock(client, 'accounts/1'));
  const waiting = lock(client, 'accounts/1');
  await c.advance(3_000);
  await c.run(tryLock(client, 'accounts/1'));
  await expect(c.run(lock(client, 'accounts/1', { timeoutMs: 1_000 }))).rejects.toThrow();
  await c.run(first.release());
  await c.run(client.delete((await c.run(waiting)).key));
  await c.advance(1_000);
  expect(await value('lock_wait_seconds_sum{lock="accounts",code="ok"}')).toBeCloseTo(4, 0);
  expect(await value('lock_wait_seconds_count{lock="accounts",code="taken"}')).toBe(1);
  expect(await value('lock_wait_seconds_sum{lock="accounts",code="lock-timeout"}')).toBeCloseTo(1, 0);
  expect(await value('lock_hold_seconds_sum{lock="accounts",end="released"}')).toBeCloseTo(4, 0);
  expect(await value('lock_hold_seconds_count{lock="accounts",end="lost"}')).toBe(1);

  const leadership = await c.run(campaign(client, 'boss'));
  expect(await value('leader{election="boss"}')).toBe(1);
  await c.run(leadership.resign());
  expect([await value('leader{election="boss"}'), await value('leaderships_total{election="boss"}')]).toEqual([0, 1]);

  for (let at = 0; at < 110; at++) await c.run(lock(client, `order-${at}`, async () => undefined));
  expect(await value('lock_wait_seconds_count{lock="other",code="ok"}')).toBe(11);
});

test('a Metrics without the methods of the recipes, or with one that throws, does not disturb a lock', async () => {
  await using c = await cluster({ size: 1 });
  const { lockWaited: _, ...metrics } = promMetrics({ register: new Registry() });
  const lockHeld = (): never => {
    throw new Error('broken');
  };
  const client = await c.client({ metrics: { ...metrics, lockHeld }, log: false });
  expect(await c.run(lock(client, 'a', async () => 'done'))).toBe('done');
});

test('the spans of a lock are the parents of its calls and of those of its body', async () => {
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  onTestFinished(() => context.disable());
  const exporter = new InMemorySpanExporter();
  const tracer = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] }).getTracer('test');
  await using c = await cluster({ size: 1 });
  const client = await c.client({ middleware: [spans({ tracer })] });
  const body = async (): Promise<void> => {
    await client.put('balance', '1');
    await lock(client, 'a', { timeoutMs: 100 }).catch(() => undefined);
  };
  await c.run(lock(client, 'a', body));
  const all = exporter.getFinishedSpans();
  const parentOf = (name: string): string | undefined =>
    all.find((span) => span.spanContext().spanId === all.find((one) => one.name === name)?.parentSpanContext?.spanId)?.name;
  expect([parentOf('etcdserverpb.KV/Txn'), parentOf('etcdserverpb.KV/Put')]).toEqual(['lock wait', 'lock hold']);
  expect(
    all
      .filter(({ name }) => name.startsWith('lock'))
      .map(({ name, attributes }) => [name, attributes['conclave.name'], attributes['error.type']]),
  ).toEqual([
    ['lock wait', 'a', undefined],
    ['lock wait', 'a', 'lock-timeout'],
    ['lock hold', 'a', undefined],
  ]);
});
