// Processes of the last release and of today share schedules and runs of once.
import * as today from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { eventually, launchServer } from '@conclave/testkit';
import { test } from 'vitest';
import { lastRelease } from '../versions.ts';
import { loadRecipes } from './release.ts';

const everySecond = '* * * * * *';

test.concurrent('processes of the last release and of today run each time of a schedule once', async ({ skip, expect }) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address, identity: { application: 'old' }, log: false });
  await using client = await connect({ endpoints: server.address, log: false });
  const ops = operations(client);
  const runs: { readonly second: number; readonly by: string }[] = [];
  let running = 0;
  let overlaps = 0;
  const start = (by: 'old' | 'new'): Promise<today.Schedule> => {
    const body = async (_: today.Lock, dueAt: Date): Promise<void> => {
      overlaps += running++;
      runs.push({ second: dueAt.getTime() / 1_000, by });
      await client.put('work', by);
      running--;
    };
    return (by === 'old' ? earlier : today).schedule(by === 'old' ? old : client, 'job', everySecond, body, { missed: 'all' });
  };
  const further = async (count: number): Promise<void> => {
    const goal = runs.length + count;
    await eventually(`${count} more runs`, () => runs.length >= goal, 60_000);
  };

  // The fleet is updated, rolled back, and updated again. In between, both releases run together.
  let current = await start('old');
  await further(2);
  for (const by of ['new', 'old', 'new'] as const) {
    const next = await start(by);
    if (by === 'old') await ops.jobs.run('job', { dueAt: new Date(0) });
    await further(2);
    await eventually('the request is taken', async () => (await ops.jobs.get('job')).job.requests.length === 0, 60_000);
    await current.close();
    current = next;
    await further(1);
    expect((await current.runs()).length).toBeGreaterThan(0);
  }
  await current.close();

  const scheduled = runs.filter(({ second }) => second > 0);
  expect(scheduled.map(({ second }) => second)).toEqual(scheduled.map((_, at) => (scheduled[0]?.second ?? 0) + at));
  expect([overlaps, runs.length - scheduled.length]).toEqual([0, 1]);
  const { job, problems } = await ops.jobs.get('job');
  const listed = job.runs.filter(({ request }) => request === null);
  expect(problems).toEqual([]);
  expect(
    listed.map(({ dueAt, process }) => ({ second: Date.parse(dueAt) / 1_000, by: process?.application === 'old' ? 'old' : 'new' })),
  ).toEqual(scheduled.toReversed().slice(0, 20));
});

test.concurrent('a process of the last release finishes a run that waits for its retry, and shares runs of once', async ({
  skip,
  expect,
}) => {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const failing = await today.schedule(client, 'job', everySecond, { retries: 1, retryDelayMs: 600_000 }, () =>
    Promise.reject(new Error('x')),
  );
  await eventually('the run has failed', async () => (await failing.runs())[0]?.result === 'retrying', 60_000);
  await failing.close();
  const times: Date[] = [];
  // A process waits for a stored retry no longer than its own longest delay.
  const delays = { retries: 1, retryDelayMs: 100, maxRetryDelayMs: 100 };
  const finishing = await earlier.schedule(old, 'job', everySecond, delays, (_, dueAt) => void times.push(dueAt));
  await eventually('it has run', () => times.length > 0, 60_000);
  await finishing.close();
  expect((await failing.runs()).at(-1)).toMatchObject({ dueAt: times[0], result: 'succeeded', attempt: 2 });

  const first = await today.once(client, 'new', { keepSeconds: 86_400 }, () => undefined);
  expect(await earlier.once(old, 'new', { keepSeconds: 86_400 }, () => undefined)).toEqual({ ran: false, token: first.token });
  const second = await earlier.once(old, 'old', { keepSeconds: 86_400 }, () => undefined);
  expect(await today.once(client, 'old', { keepSeconds: 86_400 }, () => undefined)).toEqual({ ran: false, token: second.token });
});
