// Tests of schedule(), once() and lead() with outages, slow runs, wrong clocks, crashes and shutdowns.
import { setTimeout as sleep } from 'node:timers/promises';
import { campaign, type Lock, lead, lock, once, type ScheduleOptions, schedule, tryLock } from '@conclave/recipes';
import type { Client } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

const minute = 60_000;
/** Virtual time begins here. */
const start = Date.UTC(2000, 0, 1);
const everyMinute = '* * * * *';

let c: TestCluster;
let warnings: ReturnType<typeof captureWarnings>;
/** The scheduled time of each run in the fleet, in minutes since the start. */
let ran: number[];

beforeEach(async () => {
  warnings = captureWarnings();
  ran = [];
  // Fewer heartbeats make the virtual hours cheaper.
  c = await cluster({ heartbeatMs: 1_000, electionMs: 5_000 });
});

afterEach(async () => {
  await c.close();
  warnings[Symbol.dispose]();
});

const wait = (client: Client, ms: number): Promise<void> => new Promise((resolve) => client.runtime.timer(ms, resolve));
const advanceTo = (minutes: number): Promise<void> => c.advance(start + minutes * minute - c.runtime.wall());
const range = (from: number, to: number): number[] => Array.from({ length: to - from + 1 }, (_, at) => from + at);

/** Starts a process of the fleet. */
async function join(pattern: string, options: ScheduleOptions & { clockMs?: number; work?: (client: Client) => unknown } = {}) {
  const { clockMs = 0, work, ...rest } = options;
  const client = await c.client();
  c.stepWall(client, clockMs);
  const body = (_: Lock, dueAt: Date): unknown => {
    ran.push((dueAt.getTime() - start) / minute);
    return work?.(client);
  };
  return { client, job: await c.run(schedule(client, 'job', pattern, body, rest)) };
}

describe('times that pass while the store is away or a run takes long', () => {
  const expected = [
    ['skip', [1, 11, 12]],
    ['last', [1, 11, 12]],
    ['all', range(1, 12)],
  ] as const;

  test.each(expected)('follow missed: %s after an outage', async (missed, times) => {
    const { client } = await join(everyMinute, { missed });
    await advanceTo(1.5);
    c.isolate(client);
    await advanceTo(11.5);
    c.heal();
    await advanceTo(12.5);
    expect(ran).toEqual(times);
    expect(warnings.codes()).toEqual(['CONCLAVE_STORE_UNAVAILABLE', ...(missed === 'all' ? [] : ['CONCLAVE_JOB_SKIPPED'])]);
  });

  test.each(expected)('follow missed: %s after one slow run', async (missed, times) => {
    await join(everyMinute, { missed, work: (client) => ran.length === 1 && wait(client, 10.5 * minute) });
    await advanceTo(12.5);
    expect(ran).toEqual(times);
  });

  test('do not pile up behind a job that always takes longer than its interval', async () => {
    await join(everyMinute, { work: (client) => wait(client, 1.5 * minute) });
    await advanceTo(10.2);
    expect(ran).toEqual([1, 2, 4, 5, 7, 8, 10]);
  });

  test.each([
    ['skip', 12, [10]],
    ['skip', 17, []],
    ['last', 17, [10]],
  ] as const)('with missed: %s and a store that is back at minute %d, leave the runs %j', async (missed, back, times) => {
    const { client } = await join('*/10 * * * *', { missed });
    await advanceTo(9.9);
    c.isolate(client);
    await advanceTo(back);
    c.heal();
    await advanceTo(19);
    expect([ran, warnings.codes().includes('CONCLAVE_JOB_SKIPPED')]).toEqual([times, times.length === 0]);
  });

  test('are warned of by every process while a run hangs', async () => {
    for (const _ of [1, 2]) await join(everyMinute, { work: () => new Promise(() => {}) });
    await advanceTo(3.5);
    expect([ran, warnings.all.map(({ code }) => code)]).toEqual([[1], ['CONCLAVE_JOB_LATE', 'CONCLAVE_JOB_LATE']]);
  });

  test('are warned of if every run skips some, however recent they are', async () => {
    await join('*/5 * * * * *', { work: (client) => wait(client, 22_000) });
    await advanceTo(2);
    expect(warnings.codes()).toEqual(['CONCLAVE_JOB_SKIPPED']);
  });

  test.each([
    [{}, [1]],
    [{ missed: 'skip' }, []],
  ] as const)('leave, after a restart across the time of a rare job with the options %j, the runs %j', async (options, times) => {
    await c.run((await join('1 0 * * *')).job.close());
    await advanceTo(1.05);
    await join('1 0 * * *', options);
    await advanceTo(2);
    expect([ran, warnings.codes()]).toEqual([times, []]);
  });

  test('print nothing if the outage is short', async () => {
    const { client } = await join('*/5 * * * * *');
    await advanceTo(0.5);
    c.isolate(client);
    await c.advance(20_000);
    c.heal();
    await advanceTo(2);
    expect([ran.at(-1), warnings.all]).toEqual([expect.closeTo(2, 0), []]);
  });
});

describe('a wrong clock', () => {
  test.each([
    ['skip', 1],
    ['last', 25],
  ] as const)('that was a day ahead lets the others go on, with missed: %s after %d of its runs', async (missed, runs) => {
    await join(everyMinute, { missed });
    await advanceTo(1.5);
    const ahead = await join(everyMinute, { clockMs: 1_440 * minute + 1_000 });
    await advanceTo(1.5 + runs);
    await c.run(ahead.job.close());
    await advanceTo(5.5 + runs);
    expect(ran).toEqual([1, ...range(1_441, 1_441 + runs), ...range(2 + runs, 5 + runs)]);
    expect(warnings.all[0]).toEqual({ code: 'CONCLAVE_JOB_CLOCK', message: expect.stringContaining('Correct the clocks') });
  });

  test('that jumps ahead and back costs the only process two runs, and repeats none', async () => {
    const { client } = await join(everyMinute);
    await advanceTo(1.5);
    c.stepWall(client, 6 * minute);
    await advanceTo(2.5);
    c.stepWall(client, -6 * minute);
    await advanceTo(9.5);
    expect(ran).toEqual([1, 8, 5, 6, 7, 9]);
  });

  test('that is behind never repeats a run, also one that the record no longer lists', async () => {
    const right = await join(everyMinute);
    await advanceTo(25.5);
    await join(everyMinute, { clockMs: -24 * minute });
    await advanceTo(27.5);
    await c.run(right.job.close());
    await advanceTo(53.5);
    expect(ran).toEqual(range(1, 29));
    expect(warnings.codes()).toEqual(['CONCLAVE_JOB_CLOCK']);
  });

  test('is survived with a record of an earlier release', async () => {
    const at = (minutes: number): Date => new Date(start + minutes * minute);
    const run = (minutes: number) => ({ dueAt: at(minutes), token: '5', startedAt: at(minutes), endedAt: at(minutes) });
    const record = JSON.stringify({ format: 1, since: at(-5), runs: [run(4), run(-1)] });
    await c.run((await c.client()).put('conclave/schedule/runs/job', record));
    await join(everyMinute);
    await advanceTo(5.5);
    expect(ran).toEqual([2, 3, 5]);
  });
});

describe('schedule()', () => {
  test.each(['2000-01-01T00:02:00', '0 2 0 1 1 * 2000'])('runs "%s" once, and ends quietly', async (pattern) => {
    const { job } = await join(pattern);
    await advanceTo(5);
    expect([ran, job.next, warnings.all]).toEqual([[2], new Date(start + 2 * minute), []]);
    await expect(c.run(schedule(await c.client(), 'new', pattern, () => undefined))).rejects.toThrow('its last time has passed');
    await join(pattern);
    await join(pattern, { missed: 'last' });
    await advanceTo(6);
    expect(ran).toEqual([2]);
  });

  test('accepts a step from a number, and gives runs that can be written as JSON', async () => {
    const { job } = await join('0/2 * * * *');
    await advanceTo(4.5);
    expect(ran).toEqual([2, 4]);
    expect(JSON.parse(JSON.stringify(await c.run(job.runs())))[0]).toMatchObject({
      dueAt: '2000-01-01T00:04:00.000Z',
      token: expect.stringMatching(/^\d+$/),
    });
  });

  test.each([
    ['a message of 2 MB', new Error('x'.repeat(2_000_000)), `${'x'.repeat(999)}…`],
    ['an object without a text', Object.create(null), '[Object: null prototype] {}'],
  ])('records %s, and runs each time once', async (_, thrown, error) => {
    const { job } = await join(everyMinute, { work: () => Promise.reject(thrown) });
    await advanceTo(3.5);
    expect([ran, (await c.run(job.runs()))[0]?.error]).toEqual([[1, 2, 3], error]);
    expect(warnings.codes()).toEqual(['CONCLAVE_JOB_FAILED']);
  });

  test('does not repeat a finished run whose end could not be recorded in time', async () => {
    await join(everyMinute, { work: (client) => ran.length === 1 && c.isolate(client) });
    await advanceTo(1.4);
    c.heal();
    await advanceTo(2.5);
    expect(ran).toEqual([1, 2]);
  });

  test('gives up a run that loses its lock every time, and says so', async () => {
    const work = async (client: Client): Promise<void> => {
      await c.evict('conclave/schedule/queue/job');
      await wait(client, 1_000);
    };
    const { job } = await join('1 * * * *', { work });
    await advanceTo(3);
    expect([ran, (await c.run(job.runs()))[0]?.error]).toEqual([[1, 1, 1], 'lost its lock in each of 3 attempts']);
    expect(warnings.codes()).toEqual(['CONCLAVE_JOB_INTERRUPTED']);
  });

  test.each([
    ['1 * * * *', 'skip'],
    ['1 * * * *', 'last'],
    ['2000-01-01T00:01:00', 'skip'],
  ] as const)('repeats at its start a run of "%s" that a crash cut short, with missed: %s', async (pattern, missed) => {
    const first = await join(pattern, { missed, work: () => new Promise(() => {}) });
    await advanceTo(1.1);
    c.crash(first.client);
    await join(pattern, { missed });
    await advanceTo(2);
    expect(ran).toEqual([1, 1]);
  });

  test('runs on a store whose writes take longer than its start waits', async () => {
    await using slow = await cluster({ delayMs: [1_100, 1_100] });
    const client = await slow.client({ deadlineMs: 20_000, keepaliveTimeoutMs: 20_000 });
    await slow.run(schedule(client, 'job', everyMinute, () => void ran.push(1), { ttlSeconds: 30 }));
    await slow.until(() => ran.length > 0, { deadlineMs: 2 * minute });
  });

  test('rejects an invalid ttlSeconds, and a day that does not exist, at its start', async () => {
    await expect(join('2000-02-30T03:00:00')).rejects.toThrow('the day 2000-02-30 does not exist');
    await expect(join(everyMinute, { ttlSeconds: 0.5 })).rejects.toMatchObject({ code: 'invalid-argument' });
  });
});

test.each([Number.POSITIVE_INFINITY, Number.MAX_SAFE_INTEGER])(
  'once() with keepSeconds: %d records its run without a lease',
  async (keepSeconds) => {
    const client = await c.client();
    await c.run(once(client, 'migration', () => undefined, { keepSeconds }));
    expect((await c.run(client.get('conclave/once/done/migration')))?.lease).toBe(0n);
  },
);

test.each([
  ['returns', (signal: AbortSignal) => new Promise<void>((resolve) => signal.addEventListener('abort', () => resolve()))],
  ['ends with an AbortError', (signal: AbortSignal) => sleep(3_600_000, undefined, { signal })],
])('lead() resolves quietly when the client closes, in a candidate and in a leader whose body %s', async (_, work) => {
  const lines: string[] = [];
  const note = (_fields: object, message: string): void => void lines.push(message);
  const client = await c.client({ log: { debug() {}, info() {}, warn: note, error: note } });
  const leading = Promise.all([1, 2].map(() => lead(client, 'boss', ({ signal }) => work(signal))));
  await c.advance(1_000);
  await client.close();
  expect([await c.run(leading), lines]).toEqual([[undefined, undefined], []]);
});

test('a lock that waits for its own holder is warned of', async () => {
  const client = await c.client();
  const nested = lock(client, 'stock', () => lock(client, 'stock', { timeoutMs: 11_000 }));
  await expect(c.run(nested)).rejects.toMatchObject({ code: 'lock-timeout' });
  expect(warnings.all).toEqual([{ code: 'CONCLAVE_LOCK_NESTED', message: expect.stringContaining('lock stock was taken here') }]);
});

// An unhandled rejection would fail this file.
test('calls that nobody waits for end quietly when the client closes, and those that are awaited reject', async () => {
  const client = await c.client();
  const other = await c.client();
  const work = ({ signal }: Lock): Promise<void> => sleep(3_600_000, undefined, { signal });
  await c.run(lock(other, 'taken'));
  const calls = [
    lock(client, 'taken'),
    campaign(client, 'taken'),
    lock(client, 'a', work),
    tryLock(client, 'b', work),
    once(client, 'c', { keepSeconds: 86_400 }, work),
  ];
  await c.advance(1_000);
  void schedule(client, 'job', everyMinute, () => undefined);
  await client.close();
  await c.advance(1_000);
  expect((await Promise.allSettled(calls)).map(({ status }) => status)).toEqual(calls.map(() => 'rejected'));
  expect(warnings.all).toEqual([]);
});
