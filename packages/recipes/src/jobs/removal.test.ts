// Tests of close({ forget: true }).
import { once } from 'node:events';
import { type ScheduleOptions, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const forget = { forget: true };
const periodMs = 600_000;

async function fleet() {
  const n = await notedCluster();
  const { store } = n;
  const runs: number[] = [];
  const open = (client: Client, options: ScheduleOptions = {}, work = (): unknown => undefined) =>
    store.run(
      schedule(client, 'digest', { intervalMs: periodMs }, options, async (_, dueAt) => {
        runs.push(dueAt.getTime());
        await work();
      }),
    );
  const tick = () => store.advance(periodMs - (store.runtime.wall() % periodMs) + 2_000);
  const cutOff = (client: Client): void => {
    store.isolate(client);
    store.disconnect(client);
  };
  const jobs = async () => (await store.run(operations(n.other).jobs.list())).jobs;
  return { ...n, runs, open, tick, cutOff, jobs };
}

test('the last process to forget a job removes it, and the others run it until then', async () => {
  await using f = await fleet();
  const first = await f.open(f.client);
  const last = await f.open(f.other);
  await f.tick();
  await f.store.run(first.close(forget));
  await f.tick();
  expect(await f.jobs()).toMatchObject([{ runs: { length: 2 } }]);
  await f.store.run(last.pause());
  await f.store.run(last.close(forget));
  expect(await f.keys()).toEqual([]);
  expect(f.warnings).toEqual([]);
});

test('processes may forget a job at the same time, twice, and right after its start', async () => {
  await using f = await fleet();
  const all = [await f.open(f.client), await f.open(f.other)];
  await f.store.run(Promise.all([...all, ...all].map((one) => one.close(forget))));
  expect(await f.keys()).toEqual([]);
});

test('a plain close keeps the job', async () => {
  await using f = await fleet();
  await f.store.run((await f.open(f.client)).close({ forget: false }));
  expect(await f.jobs()).toHaveLength(1);
});

test('a run in progress ends before its job is removed, and a drain waits for the removal', async () => {
  await using f = await fleet();
  const end = new AbortController();
  const running = await f.open(f.client, {}, () => once(end.signal, 'abort'));
  await f.tick();
  const idle = await f.open(f.other);
  void running.close(forget);
  await f.store.run(idle.close(forget));
  await f.store.advance(20_000);
  expect(await f.jobs()).toMatchObject([{ running: { result: 'running' } }]);
  end.abort();
  await f.store.run(f.client.drain());
  expect(await f.keys()).toEqual([]);
  expect(f.runs).toHaveLength(1);
});

test('a body can forget its own job', async () => {
  await using f = await fleet();
  const job = await f.open(f.client, {}, (): Promise<void> => job.close(forget));
  await f.tick();
  expect(await f.keys()).toEqual([]);
});

test('close does not wait for a dead process, and the job goes with its lease', async () => {
  await using f = await fleet();
  const dead = await f.store.client({ log: false });
  await f.open(dead, {}, () => new Promise(() => {}));
  await f.tick();
  const job = await f.open(f.client);
  f.cutOff(dead);
  await f.store.run(job.close(forget), { deadlineMs: 1_000 });
  await f.store.advance(25_000);
  expect(await f.keys()).toEqual([]);
  expect(f.runs).toHaveLength(1);
});

test.for([
  ['stays removed', false, 'skip'],
  ['stays removed', false, 'all'],
  ['was created again', true, 'last'],
] as const)('a process that was cut off repeats no run of a job that %s', async ([, isCreated, missed]) => {
  await using f = await fleet();
  const away = await f.store.client({ log: false });
  const late = await f.open(away, { missed });
  const job = await f.open(f.client, { missed });
  f.cutOff(away);
  await f.store.advance(20_000);
  await f.tick();
  const before = [...f.runs];
  await f.store.run(job.close(forget));
  expect(await f.keys()).toEqual([]);
  if (isCreated) await f.store.run((await f.open(f.client, { missed })).close());
  f.store.heal();
  await f.store.advance(120_000);
  expect(f.runs).toEqual(before);
  await f.tick();
  expect(f.runs).toHaveLength(before.length + 1);
  await f.store.run(late.close(forget));
  expect(await f.keys()).toEqual([]);
});

test('a removal that waits spares a job that has started again, even after its plain close', async () => {
  await using f = await fleet();
  const dead = await f.store.client({ log: false });
  await f.open(dead);
  const job = await f.open(f.client);
  await f.store.advance(1_000);
  f.cutOff(dead);
  await f.store.run(job.close(forget));
  const again = await f.open(f.other);
  await f.store.advance(100);
  await f.store.run(again.close());
  await f.store.advance(60_000);
  expect(await f.jobs()).toHaveLength(1);
});

test('close rejects in an outage, and the job is removed after it, although the lease of its mark goes on', async () => {
  await using f = await fleet();
  const options = { ttlSeconds: 60 };
  await f.store.run(schedule(f.client, 'kept', '0 3 * * *', options, () => undefined));
  const job = await f.open(f.client, options);
  await f.store.advance(1_000);
  f.cutOff(f.client);
  await expect(f.store.run(job.close(forget))).rejects.toMatchObject({ code: expect.stringMatching(/unavailable|deadline/) });
  f.store.heal();
  await f.store.advance(30_000);
  expect((await f.keys()).filter((key) => key.includes('digest'))).toEqual([]);
});

test('forget takes only a boolean, and needs no client with fixed', async () => {
  const job = await schedule(undefined, 'digest', '0 3 * * *', { fixed: [] }, () => undefined);
  await expect(job.close({ forget: 'yes' as never })).rejects.toMatchObject({ code: 'invalid-argument' });
  await job.close(forget);
});
