import { type ScheduleInterval, type ScheduleOptions, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { describe, expect, test } from 'vitest';

const minute = 60_000;
const day = 86_400_000;
/** Virtual time begins here. Counted from 1970, the next multiples of 7 minutes come 4, 11 and 18 minutes later. */
const start = Date.UTC(2000, 0, 1);
const sevenMinutes = { intervalMs: 7 * minute };
const definitionKey = 'conclave/schedule/jobs/job/definition';

/** Returns a fleet with one job. All times are minutes since the start. */
async function fleet(options: ScheduleOptions = {}, workMinutes = 0) {
  const c = await cluster({ size: 1, heartbeatMs: 5_000, electionMs: 25_000 });
  const ran: number[] = [];
  const warnings: string[] = [];
  const warn = ({ code }: { code?: string }): void => void (code && warnings.push(code));
  const advanceTo = (at: number): Promise<void> => c.advance(start + at * minute - c.runtime.wall());
  const body = async (_: unknown, dueAt: Date): Promise<void> => {
    ran.push((dueAt.getTime() - start) / minute);
    await new Promise<void>((resolve) => c.runtime.timer(workMinutes * minute, resolve));
  };
  const join = async (at: number, pattern: string | ScheduleInterval = sevenMinutes) => {
    await advanceTo(at);
    const client = await c.client({ log: { debug() {}, info() {}, warn, error: warn } });
    const job = await c.run(schedule(client, 'job', pattern, { ttlSeconds: 60, ...options }, body));
    return { client, job, crashAt: (end: number) => advanceTo(end).then(() => c.crash(client)) };
  };
  const live = async (from: number, to: number, pattern?: string | ScheduleInterval) => (await join(from, pattern)).crashAt(to);
  const show = async () => c.run(operations(await c.client()).jobs.get('job'));
  return { c, ran, warnings, advanceTo, join, live, show, [Symbol.asyncDispose]: () => c.close() };
}

test('processes that start at different times run each multiple of the interval since 1970 once', async () => {
  await using f = await fleet();
  const first = await f.join(0.5);
  await f.join(3);
  await first.crashAt(6);
  const { job } = await f.join(8);
  await f.advanceTo(20);
  expect(f.ran).toEqual([4, 11, 18]);
  expect(job.next).toEqual(new Date(start + 25 * minute));
  expect(f.warnings).toEqual([]);
});

describe.each([
  ['skip', []],
  ['last', [11]],
  ['all', [4, 11]],
] as const)('with missed: %s', (missed, madeUp) => {
  test('an interval handles the times at which no process ran', async () => {
    await using f = await fleet({ missed });
    await f.live(0.5, 1);
    await f.live(13, 20);
    expect(f.ran).toEqual([...madeUp, 18]);
  });

  test('an interval handles the times of a pause, during which a manual run starts', async () => {
    await using f = await fleet({ missed });
    const { job } = await f.join(0.5);
    await f.c.run(job.pause());
    await f.c.run(job.run({ dueAt: new Date(start) }));
    await f.advanceTo(13);
    await f.c.run(job.resume());
    await f.advanceTo(20);
    expect(f.ran).toEqual([0, ...madeUp, 18]);
  });
});

test.each([
  ['wait', [4, 11, 18]],
  ['skip', [4, 18]],
] as const)('a run that outlasts the interval follows overlap: %s', async (overlap, ran) => {
  await using f = await fleet({ overlap }, 7.5);
  await f.live(0.5, 21);
  expect(f.ran).toEqual(ran);
});

test.each([
  ['another interval', sevenMinutes, { intervalMs: 2 * minute }, [4, 10]],
  ['a pattern', sevenMinutes, '*/2 * * * *', [4, 10]],
  ['an interval', '3 * * * *', { intervalMs: 2 * minute }, [3, 10]],
])('a change to %s makes up for the old times only, also after a pause and a further deploy', async (_, before, after, ran) => {
  await using f = await fleet({ missed: 'all' });
  const old = await f.join(0.5, before);
  await f.c.run(old.job.pause());
  await old.crashAt(1);
  await f.live(8.5, 8.6, after);
  await f.c.run((await f.join(9, after)).job.resume());
  await f.advanceTo(11);
  expect(f.ran).toEqual(ran);
});

test('the operations describe an interval, and show when it is overdue', async () => {
  await using f = await fleet();
  await f.live(0.5, 1);
  await f.advanceTo(6);
  const { job, problems } = await f.show();
  expect(problems).toEqual([]);
  expect(job).toMatchObject({
    definition: { pattern: 'every 7 minutes', timezone: 'UTC', intervalMs: 7 * minute },
    overdueSince: '2000-01-01T00:04:00.000Z',
    nextAt: '2000-01-01T00:11:00.000Z',
  });
});

test.each([
  [1_000, 'every second'],
  [1_500, 'every 1500 milliseconds'],
  [90 * minute, 'every 90 minutes'],
  [36 * 60 * minute, 'every 36 hours'],
  [366 * day, 'every 366 days'],
])('an interval of %i ms is shown as "%s"', async (intervalMs, text) => {
  await using f = await fleet();
  await f.join(0.5, { intervalMs });
  expect((await f.show()).job.definition?.pattern).toBe(text);
});

test('a further process with the same interval does not write the definition', async () => {
  await using f = await fleet();
  await f.join(0.5);
  const { client } = await f.join(1);
  await f.advanceTo(6);
  expect((await f.c.run(client.get(definitionKey)))?.version).toBe(1n);
});

test('the definition of a pattern is stored without a field for intervals', async () => {
  await using f = await fleet();
  const { client } = await f.join(0.5, '0 3 * * *');
  expect((await f.c.run(client.get(definitionKey)))?.value).toMatch(/^{"pattern":"0 3 \* \* \*","timezone":"UTC","missed":"skip",/);
});

test('a stored interval of zero is listed as a problem, and replaced by the next process', async () => {
  await using f = await fleet({ missed: 'all' });
  await f.live(0.5, 1);
  const damaged = JSON.stringify({ pattern: '* * * * *', timezone: 'UTC', intervalMs: 0, since: new Date(start) });
  await f.c.run((await f.c.client()).put(definitionKey, damaged));
  expect((await f.show()).problems).toMatchObject([{ key: definitionKey, message: expect.stringContaining('intervalMs') }]);
  await f.live(2, 6);
  expect(f.ran).toEqual([4]);
});

describe('without a store', () => {
  const open = (pattern: unknown, options?: ScheduleOptions) =>
    schedule(undefined, 'job', pattern as ScheduleInterval, { fixed: [], ...options }, () => undefined);

  test('an interval runs the times of fixed', async () => {
    const ran: Date[] = [];
    const fixed = [new Date(start)];
    await using job = await schedule(undefined, 'job', sevenMinutes, { fixed, timezone: 'UTC' }, (_, dueAt) => ran.push(dueAt));
    expect(ran).toEqual(fixed);
    expect(job.next.getTime() % sevenMinutes.intervalMs).toBe(0);
  });

  test.each([0, -1_000, 999, 1_000.5, Number.NaN, Number.POSITIVE_INFINITY, 366 * day + 1, '60000', undefined, null])(
    'rejects an interval of %s',
    async (intervalMs) => {
      await expect(open({ intervalMs })).rejects.toMatchObject({
        code: 'invalid-argument',
        message: expect.stringContaining('intervalMs must be a whole number from 1000 to 31622400000'),
      });
    },
  );

  test.each([60_000, { everyMs: 60_000 }, null])('rejects the pattern %j, and shows the form of an interval', async (pattern) => {
    await expect(open(pattern)).rejects.toThrow('an interval such as { intervalMs: 60_000 }');
  });

  test('rejects a time zone beside an interval', async () => {
    await expect(open(sevenMinutes, { timezone: 'Europe/Berlin' })).rejects.toThrow('remove the option "timezone"');
  });

  test('refuses an option inside the interval', async () => {
    await expect(open({ ...sevenMinutes, missed: 'all' })).rejects.toThrow('has no option "missed"');
  });
});

onEveryTarget('an interval', (target) => {
  test('runs each of its times once in two processes', async () => {
    const intervalMs = 1_001;
    const ticks: number[] = [];
    const open = async () =>
      schedule(await target.connect(), 'job', { intervalMs }, { missed: 'all' }, (_, dueAt) => ticks.push(dueAt.getTime() / intervalMs));
    const jobs = await Promise.all([open(), open()]);
    await eventually('two runs', () => ticks.length >= 2, 60_000);
    await Promise.all(jobs.map((job) => job.close()));
    expect(ticks).toEqual(ticks.map((_, at) => Math.round(ticks[0] ?? 0) + at));
  });
});
