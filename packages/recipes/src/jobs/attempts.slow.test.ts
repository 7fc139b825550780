// Tests of retries, time limits, the limit of attempts, overlaps and closing, in virtual time.
import { type Lock, once, type RunInfo, type Schedule, type ScheduleOptions, type ScheduleState, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, type Metrics, prefix, put, type WatchEvent } from '@conclave/sdk';
import { spans } from '@conclave/sdk/opentelemetry';
import { cluster, type TestCluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

/** Virtual time begins here. */
const start = Date.UTC(2000, 0, 1);
const atMinuteOne = '1 * * * *';

let c: TestCluster;
let warnings: ReturnType<typeof captureWarnings>;
/** Attempts of the fleet: the second at which each began, its number, and its host. */
let began: [second: number, attempt: number, host: string][];
let measured: string[];

beforeEach(async () => {
  [warnings, began, measured] = [captureWarnings(), [], []];
  c = await cluster({ heartbeatMs: 1_000, electionMs: 5_000 });
});

afterEach(async () => {
  await c.close();
  warnings[Symbol.dispose]();
});

const wait = (client: Client, ms: number): Promise<void> => new Promise((resolve) => client.runtime.timer(ms, resolve));
const aborted = ({ signal }: Lock): Promise<void> => new Promise((resolve) => signal.addEventListener('abort', () => resolve()));
const advanceTo = (second: number): Promise<void> => c.advance(start + second * 1_000 - c.runtime.wall());
const seconds = (): number[] => began.map(([second]) => second);
const lastRun = async () => (await c.run(operations(await c.client()).jobs.get('job'))).job.runs[0];
const fail = (): never => {
  throw new Error('no paper');
};

type Work = (scene: { client: Client; held: Lock; job: Schedule } & RunInfo) => unknown;

async function join(host: string, pattern: string, options: ScheduleOptions, work: Work) {
  const own: Partial<Metrics> = {
    jobRan: (name, result, took) => void measured.push(`${name} ${result} ${Math.round(took)}`),
    jobOverdue: (name, isOverdue) => void measured.push(`${name} overdue ${isOverdue}`),
  };
  const metrics = new Proxy(own, { get: (_, name: keyof Metrics) => own[name] ?? (() => () => undefined) }) as Metrics;
  const client = await c.client({ identity: { application: 'shop', host, pid: 7 }, metrics });
  const job: Schedule = await c.run(
    schedule(client, 'job', pattern, options, (held, _, info) => {
      began.push([Math.floor((c.runtime.wall() - start) / 1_000), info.attempt, host]);
      return work({ client, held, job, ...info });
    }),
  );
  return { client, job };
}

test('the error of a run is stored without the password of a URL', async () => {
  await join('a', atMinuteOne, {}, () => Promise.reject(new Error('no postgres://app:hunter2@db/shop')));
  await advanceTo(70);
  expect((await lastRun())?.error).toBe('no postgres://app:***@db/shop');
});

describe('retries', () => {
  test('are off by default', async () => {
    const { job } = await join('a', atMinuteOne, {}, fail);
    await advanceTo(200);
    expect([seconds(), warnings.codes(), job.state.isFailing]).toEqual([[60], ['CONCLAVE_JOB_FAILED'], true]);
  });

  test('double their delay up to the maximum, and warn only after the last one', async () => {
    await join('a', atMinuteOne, { retries: 4, retryDelayMs: 2_000, maxRetryDelayMs: 10_000 }, fail);
    await advanceTo(70);
    expect(await lastRun()).toMatchObject({ result: 'retrying', attempt: 3, endedAt: null, retryAt: expect.stringContaining('00:01:14') });
    expect(warnings.all).toEqual([]);
    await advanceTo(200);
    expect([seconds(), warnings.codes()]).toEqual([[60, 62, 66, 74, 84], ['CONCLAVE_JOB_FAILED']]);
    expect(await lastRun()).toMatchObject({ result: 'failed', attempt: 5, failures: 5, error: 'no paper', retryAt: null });
  });

  test('go on in another process with their count and their time, and keep the errors of earlier attempts', async () => {
    const options = { retries: 2, retryDelayMs: 30_000 };
    const first = await join('a', atMinuteOne, options, fail);
    await advanceTo(61);
    const { job } = await join('b', atMinuteOne, options, () => undefined);
    c.crash(first.client);
    await advanceTo(200);
    expect(began).toEqual([
      [60, 1, 'a'],
      [90, 2, 'b'],
    ]);
    expect(await c.run(job.runs())).toMatchObject([{ result: 'succeeded', attempt: 2, error: undefined, process: { host: 'b' } }]);
    expect((await lastRun())?.earlierAttempts).toMatchObject([{ attempt: 1, result: 'failed', error: 'no paper', process: { host: 'a' } }]);
    expect([job.state.isFailing, warnings.all]).toEqual([false, []]);
  });

  test('do not delay close()', async () => {
    const { job } = await join('a', atMinuteOne, { retries: 1, retryDelayMs: 600_000 }, fail);
    await advanceTo(61);
    await c.run(job.close());
    expect(c.runtime.wall() - start).toBeLessThan(62_000);
  });

  test('wait during a pause, which lets a manual run pass', async () => {
    const { job } = await join(
      'a',
      atMinuteOne,
      { retries: 1, retryDelayMs: 20_000 },
      ({ attempt, isManual }) => isManual || attempt > 1 || fail(),
    );
    await advanceTo(61);
    await c.run(job.pause());
    await advanceTo(70);
    await c.run(job.run());
    await advanceTo(120);
    await c.run(job.resume());
    await advanceTo(200);
    expect(began.map(([second, attempt]) => `${second} ${attempt}`)).toEqual(['60 1', '70 1', '120 2']);
  });
});

describe('a run that kills its process', () => {
  test.each([
    [{}, 3],
    [{ maxAttempts: 1 }, 1],
    [{ retries: 1 }, 4],
  ])('is given up with the options %j after %d processes, and the next time runs', async (options, count) => {
    const work: Work = ({ client }) => {
      if (c.runtime.wall() - start > 170_000) return undefined;
      c.crash(client);
      return new Promise(() => undefined);
    };
    for (const host of 'abcdef') await join(host, '1,3 * * * *', options, work);
    await advanceTo(170);
    expect(new Set(began.map(([, , host]) => host)).size).toBe(count);
    expect(await lastRun()).toMatchObject({ result: 'given-up', attempt: count, error: expect.stringContaining('lost its lock') });
    expect(warnings.all).toEqual([{ code: 'CONCLAVE_JOB_INTERRUPTED', message: expect.stringContaining('gave up a run') }]);
    await advanceTo(190);
    expect(await lastRun()).toMatchObject({ result: 'succeeded', attempt: 1 });
  });

  test('is given up also if it was requested by hand', async () => {
    const work: Work = ({ client }) => new Promise(() => c.crash(client));
    for (const host of 'abcd') await join(host, '30 * * * *', { maxAttempts: 2 }, work);
    await c.run(operations(await c.client()).jobs.run('job'));
    await advanceTo(100);
    expect([began.length, await lastRun()]).toMatchObject([2, { result: 'given-up', request: { by: null } }]);
  });

  test('is given up also if it makes each process close its client', async () => {
    const work: Work = ({ client, held }) => {
      const stopped = aborted(held);
      void client.close();
      return stopped;
    };
    for (const host of 'abcdefghijklm') await join(host, atMinuteOne, { maxAttempts: 1 }, work);
    await advanceTo(170);
    expect([began.length, (await lastRun())?.result]).toEqual([11, 'given-up']);
  });

  test('is not confused with a deploy that closes one client after the other', async () => {
    for (const host of 'abcde') {
      const { client } = await join(host, atMinuteOne, {}, ({ held }) => aborted(held));
      await c.until(() => began.at(-1)?.[2] === host, { deadlineMs: 100_000 });
      await c.run(client.close());
    }
    await join('f', atMinuteOne, {}, () => undefined);
    await c.advance(1_000);
    expect([await lastRun(), warnings.all]).toMatchObject([{ result: 'succeeded', attempt: 6, handovers: 5 }, []]);
  });
});

describe('a time limit', () => {
  test('aborts the signal, and the lock with its token and guard stays until the body ends', async () => {
    const seen: unknown[] = [];
    const work: Work = async ({ client, held }) => {
      if (began.length > 1) return;
      await aborted(held);
      seen.push(Math.floor((c.runtime.wall() - start) / 1_000), held.signal.reason.code);
      await wait(client, 70_000);
      seen.push(
        held.isHeld,
        (
          await client
            .txn()
            .if(held.guard)
            .then(put('last', `${held.token}`))
            .commit()
        ).succeeded,
      );
    };
    const { job } = await join('a', '* * * * *', { timeLimitMs: 5_000 }, work);
    await join('b', '* * * * *', { timeLimitMs: 5_000 }, work);
    await advanceTo(140);
    expect([seen, seconds()]).toEqual([
      [65, 'job-timeout', true, true],
      [60, 135],
    ]);
    expect((await c.run(job.runs()))[1]).toMatchObject({ result: 'timed-out', error: expect.stringContaining('time limit of 5000 ms') });
    expect([warnings.codes(), measured.slice(2)]).toEqual([['CONCLAVE_JOB_TIMED_OUT'], ['job timed-out 75', 'job succeeded 0']]);
  });

  test('applies to each attempt, with a new signal', async () => {
    await join('a', atMinuteOne, { timeLimitMs: 5_000, retries: 1 }, ({ held }) => aborted(held));
    await advanceTo(100);
    expect([seconds(), await lastRun()]).toMatchObject([[60, 66], { result: 'timed-out', attempt: 2 }]);
  });

  test('also applies to a body that blocks the event loop', async () => {
    const block = (): void => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
    const job = await schedule(undefined, 'job', atMinuteOne, { fixed: [new Date(start)], timeLimitMs: 1 }, block);
    expect(await job.runs()).toMatchObject([{ result: 'timed-out' }]);
  });

  test('makes once() reject, and the next call runs the body and gets its result', async () => {
    const client = await c.client();
    await expect(c.run(once(client, 'import', { keepSeconds: 86_400, timeLimitMs: 1_000 }, aborted))).rejects.toMatchObject({
      code: 'job-timeout',
    });
    expect(await c.run(once(client, 'import', { keepSeconds: 86_400 }, async () => 42))).toMatchObject({ ran: true, result: 42 });
    expect((await c.run(once(client, 'import', { keepSeconds: 86_400 }, async () => 43))).result).toBeUndefined();
  });
});

test.each([
  ['wait', [60, 150, 240]],
  ['skip', [60, 180]],
] as const)('with overlap: %s, a job that takes one and a half periods starts at the seconds %j', async (overlap, expected) => {
  for (const host of 'ab') await join(host, '* * * * *', { overlap, timeLimitMs: 100_000 }, ({ client }) => wait(client, 90_000));
  await advanceTo(290);
  expect(seconds()).toEqual(expected);
  if (overlap === 'skip') expect([warnings.all, measured.filter((line) => line.endsWith('true'))]).toEqual([[], []]);
});

test('being overdue is a state and a metric in every process, until the run that hangs has ended', async () => {
  const work: Work = ({ client }) => began.length === 1 && wait(client, 100_000);
  const jobs = [(await join('a', '* * * * *', {}, work)).job, (await join('b', '* * * * *', {}, work)).job];
  const states = c.record<ScheduleState>((jobs[1] as Schedule).status());
  await advanceTo(149);
  expect(jobs.map(({ state }) => state)).toMatchObject(jobs.map(() => ({ isSynced: true, isRunning: true, isOverdue: false })));
  await advanceTo(151);
  expect(jobs.map(({ state }) => state.isOverdue)).toEqual([true, true]);
  await advanceTo(170);
  expect(measured.filter((line) => line.includes('overdue')).map((line) => line.endsWith('true'))).toEqual([
    false,
    false,
    true,
    true,
    false,
    false,
  ]);
  expect(states.values.map(({ isOverdue }) => isOverdue)).toContain(true);
  expect(jobs[1]?.state).toEqual({ isSynced: true, issues: [], pause: null, isRunning: false, isOverdue: false, isFailing: false });
});

test('a request that waits behind a run that hangs makes the job overdue', async () => {
  const { job } = await join('a', atMinuteOne, {}, ({ held }) => aborted(held));
  await advanceTo(100);
  await c.run(job.run());
  await advanceTo(125);
  expect(job.state.isOverdue).toBe(false);
  await advanceTo(135);
  expect(job.state.isOverdue).toBe(true);
});

test("with overlap: 'skip', a time that passed while a crashed run had no process is made up for", async () => {
  const options = { overlap: 'skip', missed: 'last' } as const;
  const first = await join('a', '1,3 * * * *', options, () => new Promise(() => undefined));
  await advanceTo(61);
  c.crash(first.client);
  await advanceTo(400);
  await join('b', '1,3 * * * *', options, () => undefined);
  await advanceTo(410);
  expect(began.map(([, attempt, host]) => `${host}${attempt}`)).toEqual(['a1', 'b2', 'b1']);
});

test("with missed: 'all', the times of an outage at the very first start all run", async () => {
  const client = await c.client();
  c.isolate(client);
  const minutes: number[] = [];
  await c.run(schedule(client, 'job', '* * * * *', { missed: 'all' }, (_, dueAt) => void minutes.push(dueAt.getUTCMinutes())));
  await advanceTo(190);
  c.heal();
  await advanceTo(230);
  expect(minutes).toEqual([1, 2, 3]);
});

test('a lazy schedule of a closed client ends without a warning', async () => {
  const client = await c.client();
  await c.run(client.close());
  const job = await c.run(schedule(client, 'job', atMinuteOne, { lazy: true }, fail));
  await advanceTo(200);
  expect([job.state.issues, warnings.all]).toEqual([[], []]);
});

test('each attempt of a schedule and of once() is a span', async () => {
  const exporter = new InMemorySpanExporter();
  const tracer = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] }).getTracer('test');
  const client = await c.client({ middleware: [spans({ tracer })] });
  await c.run(once(client, 'import', { keepSeconds: 86_400 }, () => undefined));
  await c.run(schedule(client, 'job', '1 * * * * *', { retries: 1 }, (_, __, { attempt }) => attempt > 1 || fail()));
  await advanceTo(65);
  const runs = exporter.getFinishedSpans().filter(({ name }) => name === 'job run');
  const shown = runs.map(({ attributes }) => [attributes['conclave.name'], attributes['conclave.job.attempt'], 'error.type' in attributes]);
  expect(shown.slice(0, 3)).toEqual([
    ['import', undefined, false],
    ['job', 1, true],
    ['job', 2, false],
  ]);
});

describe('close()', () => {
  test('with abort tells the body to stop, and another process repeats the run', async () => {
    const codes: string[] = [];
    const { job } = await join('a', atMinuteOne, { maxAttempts: 1 }, ({ held }) =>
      aborted(held).then(() => codes.push(held.signal.reason.code)),
    );
    await advanceTo(61);
    await join('b', atMinuteOne, { maxAttempts: 1 }, () => undefined);
    await c.run(job.close({ abort: true }));
    await advanceTo(63);
    expect([codes, await lastRun(), warnings.all]).toMatchObject([['cancelled'], { result: 'succeeded', process: { host: 'b' } }, []]);
    expect(measured).toContain('job interrupted 1');
  });

  test('can be awaited by the body, whose run then ends well', async () => {
    await join('a', '* * * * *', {}, ({ client, job }) => wait(client, 1_000).then(() => job.close()));
    await advanceTo(130);
    expect([seconds(), (await lastRun())?.result]).toEqual([[60], 'succeeded']);
  });
});

test('with three processes a tick takes the lock once, writes less than 1,200 bytes, and leaves a bounded history', async () => {
  for (const host of 'abc') await join(`${host}.eu-west-1.compute.internal`, '*/2 * * * * *', {}, () => undefined);
  await advanceTo(45);
  const client = await c.client();
  const events = c.record<WatchEvent>(client.watch(prefix('conclave/')));
  await advanceTo(65);
  const bytes = events.values.reduce((sum, { kv }) => sum + kv.key.length + kv.valueBytes.length, 0);
  expect(events.values.filter(({ key, type }) => type === 'put' && key.includes('/queue/'))).toHaveLength(10);
  expect(bytes / 10).toBeLessThan(1_200);
  expect((await c.run(client.list(prefix('conclave/schedule/jobs/job/runs/')))).count).toBe(20);
});

test('with lazy, a schedule starts at once while the store is away, and runs when it is back', async () => {
  const client = await c.client();
  c.isolate(client);
  const before = c.runtime.wall();
  const job = await c.run(schedule(client, 'job', atMinuteOne, { lazy: true }, () => void began.push([0, 0, 'a'])));
  expect([c.runtime.wall() - before, job.state.isSynced]).toEqual([0, false]);
  c.heal();
  await advanceTo(61);
  expect([began.length, job.state.isSynced]).toEqual([1, true]);
});

test('with fixed, retries, time limits, pauses and manual runs need no store', async () => {
  const calls: RunInfo[] = [];
  const options = { fixed: [new Date(0)], retries: 2, retryDelayMs: 3_600_000 };
  await using job = await schedule(undefined, 'job', atMinuteOne, options, (_held, _dueAt, info) => {
    calls.push(info);
    return info.isManual || info.attempt === 3 || fail();
  });
  await using slow = await schedule(undefined, 'slow', atMinuteOne, { fixed: [new Date(0)], timeLimitMs: 1 }, (held) => aborted(held));
  expect(await slow.runs()).toMatchObject([{ result: 'timed-out' }]);
  await job.pause({ by: 'ada' });
  await job.run({ dueAt: new Date(5) });
  expect([calls.map(({ attempt }) => attempt), job.state.pause?.by]).toEqual([[1, 2, 3, 1], 'ada']);
  expect(await job.runs()).toMatchObject([
    { dueAt: new Date(5), isManual: true },
    { result: 'succeeded', attempt: 3 },
  ]);
  expect(await once(undefined, 'a', { fixed: { ran: true, token: 7n } }, () => 'done')).toEqual({ ran: true, token: 7n, result: 'done' });
});

test.each([
  [{ timeoutMs: 5 }, 'use "timeLimitMs"'],
  [{ timeLimitMs: 0 }, 'timeLimitMs must be a number above 0'],
  [{ retries: -1 }, 'retries must be a whole number'],
  [{ retries: '3' }, 'retries must be a whole number'],
  [{ retries: 3, maxAttempts: 3 }, 'above retries (3)'],
  [{ retryDelayMs: Number.NaN }, 'retryDelayMs must be'],
  [{ maxRetryDelayMs: -1 }, 'maxRetryDelayMs must be'],
  [{ overlap: 'allow' }, 'overlap must be'],
  [{ overlap: 'skip', missed: 'all' }, 'remove one of them'],
  [{ fixed: ['today'] }, 'fixed must be a list of dates'],
])('schedule() rejects the options %j and writes nothing', async (options, message) => {
  const client = await c.client();
  await expect(c.run(schedule(client, 'job', atMinuteOne, options as ScheduleOptions, fail))).rejects.toThrow(message);
  expect((await c.run(client.list(prefix('conclave/')))).count).toBe(0);
});
