// Passes points in time, and values that only look like one, wherever a caller may pass a Date.
import { runInNewContext } from 'node:vm';
import { lock, schedule, type TimeLike } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

let c: TestCluster;
let client: Client;

beforeEach(async () => {
  c = await cluster({ size: 1 });
  client = await c.client();
});

afterEach(() => c.close());

const nothing = (): void => undefined;
const yearly = '0 3 1 6 *';

describe.each<[string, (ms: number) => TimeLike]>([
  ['a Date', (ms) => new Date(ms)],
  ['an Instant', (ms) => Temporal.Instant.fromEpochMilliseconds(ms)],
  ['a ZonedDateTime', (ms) => Temporal.Instant.fromEpochMilliseconds(ms).toZonedDateTimeISO('Asia/Tokyo')],
  ['an Instant of another realm', (ms) => runInNewContext(`Temporal.Instant.fromEpochMilliseconds(${ms})`)],
  ['an Instant of a polyfill', (ms) => ({ epochMilliseconds: ms, [Symbol.toStringTag]: 'Temporal.Instant' })],
])('%s', (_, timeOf) => {
  const inSeconds = (seconds: number): number => (Math.ceil(c.runtime.wall() / 1_000) + seconds) * 1_000;

  test('sets the time of an item', async () => {
    const mails = await c.run(queue(client, 'mails'));
    const seen: unknown[] = [];
    await c.run(mails.consume(({ value }) => void seen.push(value)));
    await c.run(mails.add('ada', { at: timeOf(inSeconds(10)) }));
    await c.advance(9_000);
    expect(seen).toEqual([]);
    await c.advance(3_000);
    expect(seen).toEqual(['ada']);
  });

  test('sets the time of a schedule, of a run and of a fixed run', async () => {
    const ms = inSeconds(5);
    const seen: Date[] = [];
    const note = (_held: unknown, dueAt: Date): void => void seen.push(dueAt);
    await c.run(schedule(client, 'once', timeOf(ms), { timezone: 'Europe/Berlin' }, note));
    await c.run(schedule(client, 'fixed', yearly, { fixed: [timeOf(ms)] }, note));
    const job = await c.run(schedule(client, 'job', yearly, note));
    await c.run(job.run({ dueAt: timeOf(ms) }));
    await c.advance(10_000);
    await c.run(operations(client).jobs.run('job', { dueAt: timeOf(ms + 1) }));
    await c.advance(10_000);
    expect(seen).toEqual([ms, ms, ms, ms + 1].map((one) => new Date(one)));
  });

  test('limits a list of changes', async () => {
    const job = await c.run(schedule(client, 'job', yearly, nothing));
    await c.run(job.pause());
    const since = timeOf(inSeconds(1));
    await c.advance(5_000);
    await c.run(job.resume());
    const { changes } = await c.run(operations(client).changes.list({ since }));
    expect(changes.map(({ action }) => action)).toEqual(['resume']);
  });
});

describe.each<[string, unknown]>([
  ['a Temporal.PlainDate', Temporal.PlainDate.from('2030-01-31')],
  ['a Temporal.PlainDateTime', Temporal.PlainDateTime.from('2030-01-31T03:00')],
  ['a Temporal.Duration', Temporal.Duration.from({ minutes: 1 })],
  ['an invalid Date', new Date(Number.NaN)],
  ['an object', { epochMilliseconds: 5 }],
])('the refusal of %s names it', (type, value) => {
  test.each<[string, (given: never) => unknown]>([
    ['at', async (at) => (await queue(client, 'mails')).add('ada', { at })],
    ['the pattern', (time) => schedule(client, 'job', time, nothing)],
    ['fixed', (time) => schedule(client, 'job', yearly, { fixed: [new Date(0), time] }, nothing)],
    ['dueAt', (dueAt) => operations(client).jobs.run('job', { dueAt })],
    ['since', (since) => operations(client).changes.list({ since })],
    ['delayMs', async (delayMs) => (await queue(client, 'mails')).add('ada', { delayMs })],
    ['timeoutMs', (timeoutMs) => lock(client, 'stock', { timeoutMs }, nothing)],
    ['timeoutMs of drain', (timeoutMs) => client.drain({ timeoutMs })],
    ['deadlineMs', (deadlineMs) => client.get('k', { deadlineMs })],
    ['ttlSeconds', (ttlSeconds) => client.put('k', 'v', { ttlSeconds })],
    ['staleAfterMs', (staleAfterMs) => client.view('k', { staleAfterMs })],
    ['maxStaleMs', async (maxStaleMs) => (await client.view('k')).get('k', { maxStaleMs })],
    ['keepaliveMs', (keepaliveMs) => c.client({ keepaliveMs })],
    ['sync.intervalMs', (intervalMs) => c.client({ sync: { intervalMs } })],
  ])('as %s', async (_, call) => {
    const refusal = { code: 'invalid-argument', message: expect.stringMatching(`not (a list with )?${type}$`) };
    await expect(c.run(async () => await call(value as never))).rejects.toMatchObject(refusal);
  });
});
