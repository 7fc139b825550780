// The last release without intervals meets a job that has one.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { type Lock, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { eventually, launchServer } from '@conclave/testkit';
import { test } from 'vitest';
import { versions } from '../versions.ts';
import { buildCommand, loadRecipes } from './release.ts';

const commit = versions['0.5.0'];
const patienceMs = 60_000;
const release = await loadRecipes<{ operations: typeof operations }>(commit, "export { operations } from '@conclave/recipes/operations';");

test('the command and the operations of 0.5.0 find no fault in a job with an interval, and control it', async ({ skip, expect }) => {
  const earlier = release ?? skip(`the checkout lacks ${commit}`);
  const script = (await buildCommand(commit)) ?? skip(`the checkout lacks ${commit}`);
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address });
  await using client = await connect({ endpoints: server.address });
  const oldOps = earlier.operations(old);
  const command = async (line: string): Promise<string> => {
    const env = { ...process.env, CONCLAVE_URL: server.address };
    const { stdout, stderr } = await promisify(execFile)(process.execPath, [script, ...line.split(' ')], { env });
    expect(stdout + stderr).not.toMatch(/warning|delete|remove|forget|not valid|overdue/i);
    return stdout;
  };
  // The job has had another interval before, which its definition lists too.
  await (await schedule(client, 'sync', { intervalMs: 7 * 60_000 }, () => undefined)).close();
  await using job = await schedule(client, 'sync', { intervalMs: 90 * 60_000 }, () => undefined);
  await using _shortest = await schedule(client, 'shortest', { intervalMs: 1_001 }, () => undefined);
  await using _longest = await schedule(client, 'longest', { intervalMs: 366 * 86_400_000 }, () => undefined);

  expect(await command('jobs')).toMatch(/^sync +1970-01-01T01:30:00.000Z /m);
  expect(await command('jobs run sync --wait')).toContain('succeeded');
  expect(await command('jobs sync')).toContain('succeeded');
  expect(await command('doctor')).toContain('3 scheduled');

  // The dashboard shows these feeds, and makes these changes.
  const lists: { readonly problems: readonly unknown[] }[] = [];
  const feeds = [
    oldOps.jobs.watch().subscribe((list) => lists.push(list)),
    oldOps.jobs.watchOne('sync').subscribe((one) => lists.push(one)),
  ];
  await eventually('both feeds emit', () => lists.some((one) => 'job' in one) && lists.some((one) => 'jobs' in one), patienceMs);
  await oldOps.jobs.pause('sync');
  await eventually('the pause', () => job.state.pause !== null, patienceMs);
  await oldOps.jobs.resume('sync');
  await eventually('the end of the pause', () => job.state.pause === null, patienceMs);
  for (const feed of feeds) feed.unsubscribe();
  expect(lists.flatMap(({ problems }) => problems)).toEqual([]);
  expect((await oldOps.doctor.check({ deadlineMs: patienceMs })).findings).toEqual([]);
  expect((await operations(client).jobs.get('sync')).job.definition?.intervalMs).toBe(90 * 60_000);
});

test('a job goes from a pattern in 0.5.0 to an interval and back, and runs no time twice', async ({ skip, expect }) => {
  const earlier = release ?? skip(`the checkout lacks ${commit}`);
  const intervalMs = 1_300;
  const codes = new Set<string>();
  const warn = ({ code }: { code?: string }): void => void (code && codes.add(code));
  const log = { debug() {}, info() {}, warn, error: warn };
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address, log });
  await using client = await connect({ endpoints: server.address, log });
  const runs: { readonly time: number; readonly by: string }[] = [];
  let running = 0;
  let overlaps = 0;
  const start = (by: 'old' | 'new') => {
    const body = async (_: Lock, dueAt: Date): Promise<void> => {
      overlaps += running++;
      runs.push({ time: dueAt.getTime(), by });
      await client.put('work', by);
      running--;
    };
    const options = { missed: 'last', ttlSeconds: 60 } as const;
    return by === 'old'
      ? earlier.schedule(old, 'job', '* * * * * *', body, options)
      : schedule(client, 'job', { intervalMs }, body, options);
  };
  const furtherRun = async (by: 'old' | 'new'): Promise<void> => {
    const from = runs.length;
    await eventually(`a run by the ${by} process`, () => runs.slice(from).some((run) => run.by === by), patienceMs);
    for (const ops of [earlier.operations(old), operations(client)]) expect((await ops.jobs.list()).problems).toEqual([]);
  };

  let current = await start('old');
  await furtherRun('old');
  for (const by of ['new', 'old'] as const) {
    const next = await start(by);
    await Promise.all([furtherRun('old'), furtherRun('new')]);
    expect([...current.state.issues, ...next.state.issues]).toEqual([]);
    await current.close();
    current = next;
    await furtherRun(by);
    expect((await operations(client).jobs.get('job')).job.definition?.intervalMs).toBe(by === 'new' ? intervalMs : undefined);
  }
  await current.close();

  expect(overlaps).toBe(0);
  expect(new Set(runs.map(({ time }) => time)).size).toBe(runs.length);
  // The new process may make up for a time of the pattern.
  expect(runs.filter(({ time, by }) => time % 1_000 !== 0 && (by === 'old' || time % intervalMs !== 0))).toEqual([]);
  // A busy machine may skip times.
  expect([...codes].filter((code) => code !== 'CONCLAVE_JOB_SKIPPED')).toEqual(['CONCLAVE_JOB_PATTERN_DIFFERS']);
});
