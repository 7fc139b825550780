// Tests of the times that pass while no process is running, without the option `missed`.
import { type ScheduleInterval, type ScheduleOptions, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

const hour = 3_600_000;
/** Virtual time begins here, on a Saturday. */
const start = Date.UTC(2000, 0, 1);
const nightly = '0 3 * * *';
const skipped = ['CONCLAVE_JOB_SKIPPED'];

/** Returns a fleet whose job has had its first process. All times are hours since the start. */
async function fleet(pattern: string | ScheduleInterval, firstAt = 0) {
  const c = await cluster({ size: 1 });
  const ran: (number | 'manual')[] = [];
  const warnings: string[] = [];
  const warn = ({ code }: { code?: string }): void => void (code && warnings.push(code));
  const clientAt = async (at: number) => {
    const client = await c.client({ log: { debug() {}, info() {}, warn, error: warn } });
    c.stepWall(client, start + at * hour - client.runtime.wall());
    return client;
  };
  const open = async (at: number, options: ScheduleOptions, own: typeof pattern, count: number) => {
    const clients = [];
    while (clients.length < count) clients.push(await clientAt(at));
    const calls = clients.map((client) =>
      schedule(client, 'job', own, options, (_, dueAt, { isManual }) => void ran.push(isManual ? 'manual' : (+dueAt - start) / hour)),
    );
    return await c.run(Promise.all(calls));
  };
  /** Runs processes for 5 s. */
  const live = async (at: number, { options = {}, own = pattern, count = 1 } = {}): Promise<void> => {
    const jobs = await open(at, options, own, count);
    await c.advance(5_000);
    await c.run(Promise.all(jobs.map((job) => job.close())));
  };
  const operate = async (at: number, action: 'pause' | 'resume' | 'run') => await c.run(operations(await clientAt(at)).jobs[action]('job'));
  await live(firstAt);
  return { ran, warnings, live, operate, [Symbol.asyncDispose]: () => c.close() };
}

test.for([
  { pattern: nightly, at: 3.01, ran: [3] },
  { pattern: nightly, at: 14.9, ran: [3] },
  { pattern: nightly, at: 15.1, ran: [] },
  { pattern: nightly, at: 52, ran: [51] },
  { pattern: '0 3 * * SAT', at: 26.9, ran: [3] },
  { pattern: '0 3 * * SAT', at: 27.1, ran: [] },
  { pattern: '2000-01-01T03:00:00', at: 26.9, ran: [3] },
  { pattern: '2000-01-01T03:00:00', at: 27.1, ran: [] },
  { pattern: { intervalMs: 2 * hour }, at: 4.9, ran: [4] },
  { pattern: { intervalMs: 2 * hour }, at: 5.1, ran: [] },
])('a start of $pattern at the hour $at makes up $ran, or warns', async ({ pattern, at, ran }) => {
  await using f = await fleet(pattern);
  await f.live(at);
  expect(f.ran).toEqual(ran);
  expect(f.warnings).toEqual(ran.length === 0 ? skipped : []);
});

test('processes that start together or later make up a time once', async () => {
  await using f = await fleet(nightly);
  await f.live(4, { count: 4 });
  await f.live(5);
  expect(f.ran).toEqual([3]);
  expect(f.warnings).toEqual([]);
});

test('a new job runs nothing from before its first start', async () => {
  await using f = await fleet(nightly, 4);
  await f.live(5, { count: 2 });
  expect(f.ran).toEqual([]);
  expect(f.warnings).toEqual([]);
});

test("a process with missed: 'skip' makes up nothing, and leaves the time to one without it", async () => {
  await using f = await fleet(nightly);
  await f.live(4, { options: { missed: 'skip' } });
  expect(f.ran).toEqual([]);
  await f.live(5);
  expect(f.ran).toEqual([3]);
  expect(f.warnings).toEqual([]);
});

test('a time of the former pattern may be as late as that pattern allows', async () => {
  await using f = await fleet(nightly);
  await f.live(10, { own: '0 11 * * *' });
  expect(f.ran).toEqual([3]);
});

test('the times of a pause stay left out', async () => {
  await using f = await fleet(nightly);
  await f.operate(2, 'pause');
  await f.live(4);
  await f.operate(5, 'resume');
  await f.live(6);
  expect(f.ran).toEqual([]);
  expect(f.warnings).toEqual([]);
});

test.for([{}, { missed: 'skip' }])('a manual run after the time replaces it, if a process with %j makes that run', async (options) => {
  await using f = await fleet(nightly);
  await f.operate(4, 'run');
  await f.live(5, { options });
  await f.live(6);
  expect(f.ran).toEqual(['manual']);
  expect(new Set(f.warnings)).toEqual(new Set(skipped));
});

test('a manual run before the time does not replace it', async () => {
  await using f = await fleet(nightly);
  await f.operate(1, 'run');
  await f.live(2);
  await f.live(4);
  expect(f.ran).toEqual(['manual', 3]);
});
