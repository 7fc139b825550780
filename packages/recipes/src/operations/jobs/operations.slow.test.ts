import { type Lock, once, type ScheduleOptions, schedule } from '@conclave/recipes';
import { type JobAnswer, type JobInfo, operations } from '@conclave/recipes/operations';
import { type Client, connect, type Namespace, prefix, put } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster, type TestCluster } from '@conclave/testing';
import { captureWarnings, eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { loopback, systemRuntime } from '@conclave/wire';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

const never = '0 0 3 1 1 * 2999';
const lastNight = '2020-01-31T03:00:00.000Z';
const identity = { application: 'shop', host: 'web-1', pid: 41 };

onEveryTarget('ops.jobs', (target) => {
  test('lists a job, pauses it, runs it once in the fleet, and undoes the pause', async () => {
    const ran: string[] = [];
    const start = async () => {
      const client = await target.connect({ identity, namespace: target.space, log: false });
      return await schedule(client, 'books/close', never, { timezone: 'Europe/Berlin' }, (_, dueAt) => {
        ran.push(dueAt.toISOString());
        throw new Error('no paper');
      });
    };
    const one = await start();
    const other = await start();
    const ops = operations(target.namespace, { by: 'ada' });
    const seen: unknown[] = [];
    const feed = ops.jobs.watch().subscribe(({ jobs }) => void seen.push(jobs[0]?.runs[0]?.result));

    const paused = await ops.jobs.pause('books/close', { reason: 'moving' });
    const { revision } = await ops.jobs.run('books/close', { dueAt: '2020-01-31T04:00:00+01:00', by: 'bob' });
    await eventually('the feed shows the run', () => seen.includes('failed'));
    feed.unsubscribe();
    const list = await ops.jobs.list();
    expect(JSON.parse(JSON.stringify(list))).toEqual(list);
    expect(list).toMatchObject({ problems: [], jobs: [(await ops.jobs.get('books/close')).job] });
    expect(list.jobs[0]).toMatchObject({
      name: 'books/close',
      definition: { pattern: never, timezone: 'Europe/Berlin' },
      nextAt: '2999-01-01T02:00:00.000Z',
      pause: { by: 'ada', reason: 'moving' },
      requests: [],
      running: null,
      isOverdue: false,
      isFailing: true,
      runs: [{ dueAt: lastNight, process: identity, attempt: 1, error: 'no paper', request: { by: 'bob', revision } }],
    });
    await eventually('both processes know', () => [one, other].every(({ state }) => state.pause?.by === 'ada' && state.isFailing));

    await expect(ops.changes.undo(revision)).rejects.toThrow('no longer waits');
    const resumed = await ops.changes.undo(paused.revision);
    expect((await ops.jobs.get('books/close')).job.pause).toBeNull();
    await ops.changes.undo(resumed.revision);
    expect((await ops.jobs.get('books/close')).job.pause?.reason).toBe('moving');
    const { changes } = await ops.changes.list({ kind: 'job' });
    expect(changes.map(({ action, subject, by }) => `${action} ${subject} ${by}`)).toEqual([
      'undo books/close ada',
      'undo books/close ada',
      'run books/close bob',
      'pause books/close ada',
    ]);
    expect(ran).toEqual([lastNight]);
  });

  test('lists runs of once while they run and afterwards, and forgets one', async () => {
    const client = await target.connect({ identity, namespace: target.space });
    const ops = operations(target.namespace);
    const { token, result } = await once(client, 'migrations/42', { keepSeconds: Number.POSITIVE_INFINITY }, () => ops.jobs.listOnce());
    const common = {
      name: 'migrations/42',
      token: `${token}`,
      process: identity,
      startedAt: expect.any(String),
      waiting: 0,
      expires: false,
    };
    expect(result?.runs).toEqual([{ ...common, state: 'running', endedAt: null }]);
    for await (const { runs } of ops.jobs.watchOnce()) {
      expect(runs).toEqual([{ ...common, state: 'done', endedAt: expect.any(String) }]);
      break;
    }
    await expect(ops.jobs.forgetOnce('migration/42')).rejects.toThrow('did you mean "migrations/42"');
    const { revision } = await ops.jobs.forgetOnce('migrations/42');
    await expect(ops.changes.undo(revision)).rejects.toThrow('can be undone');
    expect((await once(client, 'migrations/42', { keepSeconds: 86_400 }, () => undefined)).ran).toBe(true);
  });
});

onEveryTarget('a schedule with authentication', (target) => {
  test('runs, retries and keeps its history with only the record and the queue, and has all features with the keys of its guide', async () => {
    const { users, roles, auth } = target.client;
    const grants = {
      root: [],
      old: ['conclave/schedule/runs/old', prefix('conclave/schedule/queue/old/')],
      new: ['conclave/schedule/runs/new', ...['queue', 'jobs', 'control'].map((part) => prefix(`conclave/schedule/${part}/new/`))],
    };
    for (const [name, targets] of Object.entries(grants)) {
      await roles.add(name);
      for (const keys of targets) await roles.grantPermission(name, { type: 'readwrite', target: keys });
      await users.add(name, { password: 'secret' });
      await users.grantRole(name, name);
    }
    await auth.enable();
    using warnings = captureWarnings();
    const as = (username: string): Promise<Client> => target.connect({ credentials: { username, password: 'secret' } });
    await using limited = await schedule(
      await as('old'),
      'old',
      '* * * * * *',
      { retries: 1, retryDelayMs: 0, missed: 'all' },
      (_, __, run) => {
        if (run.attempt === 1) throw new Error('no paper');
      },
    );
    const client = await as('new');
    await using full = await schedule(client, 'new', never, () => undefined);
    await full.run();
    await eventually(
      'both have run',
      async () => (await limited.runs())[1] !== undefined && (await full.runs())[0]?.result === 'succeeded',
    );
    expect((await limited.runs())[1]).toMatchObject({ result: 'succeeded', attempt: 2 });
    expect([limited.state.issues, full.state.issues]).toMatchObject([[{ code: 'CONCLAVE_JOB_LIMITED' }], []]);
    await expect(limited.pause()).rejects.toMatchObject({ code: 'permission-denied' });
    expect(warnings.codes()).toEqual(['CONCLAVE_JOB_LIMITED', 'CONCLAVE_CHANGE_NOT_RECORDED']);
    expect(await operations(client).jobs.list()).toMatchObject({ jobs: [{ name: 'new' }], problems: [{ code: 'permission-denied' }] });
    await expect(operations(client).jobs.get('old')).rejects.toMatchObject({ code: 'permission-denied' });
  });
});

test('a daily job that has run is not overdue after its store restarts empty', async () => {
  const system = systemRuntime();
  let aheadMs = Date.UTC(2030, 0, 1, 2) - system.wall();
  const runtime = Object.assign(Object.create(system), { wall: () => system.wall() + aheadMs });
  const network = loopback({ runtime: system });
  const serve = () => startServer({ name: 'store', network, log: false });
  await using first = await serve();
  await using client = await connect({ endpoints: 'store', transport: network.transport, runtime, log: false });
  const listed = async () => (await operations(client).jobs.list()).jobs[0];
  const job = await schedule(client, 'nightly', '0 3 * * *', { timezone: 'UTC' }, () => undefined);
  aheadMs += 3_660_000;
  // A change of its keys makes the schedule read the clock.
  await client.put('conclave/schedule/jobs/nightly/first', '');
  await eventually('the job has run', async () => (await listed())?.runs[0]?.result === 'succeeded');
  await first.close();
  await using _second = await serve();
  await eventually('the job is stored again', async () => (await listed())?.definition != null);
  expect(await listed()).toMatchObject({ runs: [], overdueSince: null });
  await job.close();
  aheadMs += 86_400_000;
  expect(await listed()).toMatchObject({ overdueSince: '2030-01-02T03:00:00.000Z' });
});

describe('in virtual time', () => {
  const minute = 60_000;
  const start = Date.UTC(2000, 0, 1);
  let c: TestCluster;
  let warnings: ReturnType<typeof captureWarnings>;
  let operator: Namespace;
  let jobs: ReturnType<typeof operations>['jobs'];
  /** Time that each run received, in minutes since the start. */
  let ran: number[];

  beforeEach(async () => {
    [warnings, ran] = [captureWarnings(), []];
    c = await cluster({ heartbeatMs: 1_000, electionMs: 5_000 });
    operator = await c.client();
    ({ jobs } = operations(operator));
  });

  afterEach(async () => {
    await c.close();
    warnings[Symbol.dispose]();
  });

  const at = (minutes: number): Date => new Date(start + minutes * minute);
  const advanceTo = (minutes: number): Promise<void> => c.advance(at(minutes).getTime() - c.runtime.wall());
  const shown = async () => (await c.run(jobs.get('job'))).job;

  async function join(pattern: string, options: ScheduleOptions = {}, takesMs = 0) {
    const client = await c.client();
    const body = (_: Lock, dueAt: Date): Promise<void> => {
      ran.push((dueAt.getTime() - start) / minute);
      return new Promise((resolve) => client.runtime.timer(takesMs, resolve));
    };
    return { client, job: await c.run(schedule(client, 'job', pattern, options, body)) };
  }

  test.each([
    ['skip', [1, 5]],
    ['last', [1, 4, 5]],
    ['all', [1, 2, 3, 4, 5]],
  ] as const)('the times of a pause follow missed: %s, without a warning', async (missed, times) => {
    const { job } = await join('* * * * *', { missed });
    await advanceTo(1.5);
    await c.run(job.pause());
    expect(job.state.pause).not.toBeNull();
    await advanceTo(4.2);
    await join('* * * * *', { missed });
    expect([ran, (await shown()).isOverdue, job.state.isOverdue]).toEqual([[1], false, false]);
    await c.run(job.resume());
    await advanceTo(4.9);
    expect((await shown()).isOverdue).toBe(false);
    await advanceTo(5.5);
    expect([ran, warnings.all]).toEqual([times, []]);
  });

  test('a process that was cut off during a whole pause does not run its time', async () => {
    const { client } = await join('1 * * * *');
    c.isolate(client);
    await c.run(jobs.pause('job'));
    await advanceTo(1.2);
    await c.run(jobs.resume('job'));
    c.heal();
    await advanceTo(3);
    expect(ran).toEqual([]);
  });

  test('requests wait for the run in progress, equal ones count once, and none changes the scheduled times', async () => {
    for (const _ of [1, 2, 3]) await join('*/2 * * * *', {}, 20_000);
    await advanceTo(2.1);
    const revisions: string[] = [];
    for (const minutes of [-7, 4, -7]) revisions.push((await c.run(jobs.run('job', { dueAt: at(minutes) }))).revision);
    expect(revisions[2]).toBe(revisions[0]);
    expect([ran, await shown()]).toMatchObject([[2], { running: { dueAt: at(2).toJSON() }, requests: [{ dueAt: at(-7).toJSON() }, {}] }]);
    await expect(c.run(jobs.remove('job'))).rejects.toMatchObject({ code: 'conflict' });
    await advanceTo(4.5);
    expect(ran).toEqual([2, -7, 4, 4]);
    expect((await shown()).runs.map(({ request }) => request?.revision)).toEqual([undefined, revisions[1], revisions[0], undefined]);
  });

  /** Each returns the step that takes later keys of the job away. */
  const losses = {
    'its removal': async () => () => jobs.remove('job'),
    'the deletion of its record': async () => () => operator.delete('conclave/schedule/runs/job'),
    'a restore': async () => {
      const { kvs } = await operator.list(prefix('conclave/schedule/'));
      return async () => {
        await operator.delete(prefix('conclave/schedule/control/'));
        await operator
          .txn()
          .then(...kvs.map(({ key, value }) => put(key, value)))
          .commit();
      };
    },
  };

  test.each(Object.entries(losses))(
    'a time that has run is not overdue after %s, but a later one without a process is',
    async (_, prepare) => {
      const { job } = await join('*/10 * * * *');
      await advanceTo(11);
      const lose = await c.run<() => Promise<unknown>>(prepare());
      await advanceTo(22);
      await c.run(lose());
      await advanceTo(22.1);
      expect(await shown()).toMatchObject({ overdueSince: null });
      expect(job.state.isOverdue).toBe(false);
      await c.run(job.close());
      await advanceTo(31);
      expect(await shown()).toMatchObject({ overdueSince: at(30).toJSON() });
      expect(ran).toEqual([10, 20]);
    },
  );

  test.each(['was run by hand', 'fell into a pause'])('a time that %s is not overdue after a removal', async (how) => {
    const { job } = await join('10 * * * *', { missed: 'skip' });
    await c.run(jobs.pause('job'));
    await advanceTo(12);
    await c.run(how === 'was run by hand' ? jobs.run('job', { dueAt: at(10) }) : jobs.resume('job'));
    await advanceTo(13);
    await c.run(jobs.remove('job'));
    await advanceTo(13.1);
    expect(await shown()).toMatchObject({ overdueSince: null });
    expect(job.state.isOverdue).toBe(false);
  });

  test('a time that nobody has run stays overdue when the record is lost', async () => {
    const { client, job } = await join('*/10 * * * *', { missed: 'skip' });
    await advanceTo(19);
    c.isolate(client);
    await c.run(operator.delete('conclave/schedule/runs/job'));
    await advanceTo(26);
    c.heal();
    await advanceTo(28);
    expect(await shown()).toMatchObject({ overdueSince: at(20).toJSON() });
    expect(job.state.isOverdue).toBe(true);
  });

  test('a resume with ifRevision ends only that pause, whenever a new one arrives', async () => {
    await join('30 * * * *');
    const outcomes = new Set<string>();
    for (let startMs = 0; startMs < 30; startMs++) {
      await c.run(jobs.pause('job'));
      const ifRevision = (await shown()).pause?.revision;
      const resuming = new Promise<void>((resolve) => c.runtime.timer(15, resolve))
        .then(() => jobs.resume('job', { ifRevision }))
        .then(({ revision }) => (revision === '0' ? 'unchanged' : 'resumed'))
        .catch(({ code }) => code);
      await c.advance(startMs);
      await c.run(operator.put('conclave/schedule/control/job/pause', '{}'));
      outcomes.add(await c.run(resuming));
      expect((await shown()).pause).not.toBeNull();
    }
    expect([...outcomes]).toEqual(['conflict', 'resumed']);
  });

  test('a request that no process takes makes the job overdue, and can be withdrawn', async () => {
    await c.run((await join('30 * * * *')).job.close());
    const feed = c.record<JobAnswer<JobInfo | null>>(jobs.watchOne('job'));
    const { revision } = await c.run(jobs.run('job', { reason: 'again' }));
    await c.advance(32_000);
    expect(feed.values.at(-1)?.job).toMatchObject({ isOverdue: true, requests: [{ reason: 'again', revision }] });
    await c.run(operations(operator).changes.undo(revision));
    await join('30 * * * *');
    await c.advance(2_000);
    expect([ran, feed.values.at(-1)?.job]).toMatchObject([[], { isOverdue: false, requests: [] }]);
  });

  test('a job without processes is overdue until a manual run makes up for its time, or it is removed', async () => {
    await c.run((await join('1,3 * * * *')).job.close());
    await advanceTo(2);
    expect(await shown()).toMatchObject({ isOverdue: true, overdueSince: at(1).toJSON(), nextAt: at(3).toJSON() });
    const { job } = await join('1,3 * * * *');
    await c.run(job.run({ dueAt: at(1) }));
    await c.advance(1_000);
    expect([ran, (await shown()).isOverdue, job.state.isOverdue]).toEqual([[1], false, false]);
    await c.run(job.close());
    await c.run(jobs.remove('job'));
    expect((await c.run(operator.list(prefix('conclave/schedule/')))).count).toBe(0);
    expect((await c.run(operations(operator).changes.list())).changes.map(({ action }) => action)).toEqual(['remove', 'run']);
  });

  test('removing a job that a process still has repeats no run', async () => {
    for (const _ of [1, 2]) await join('* * * * *', { missed: 'all' });
    await advanceTo(1.2);
    await c.run(jobs.remove('job'));
    await advanceTo(2.5);
    expect([ran, await shown()]).toMatchObject([[1, 2], { definition: { pattern: '* * * * *' }, runs: [{ result: 'succeeded' }] }]);
  });

  test('a rare job that is removed while a process has it is listed again, and can be paused', async () => {
    await join('0 3 1 6 *');
    await c.run(jobs.remove('job'));
    await advanceTo(0.2);
    await c.run(jobs.pause('job'));
    expect(await shown()).toMatchObject({ definition: { pattern: '0 3 1 6 *' }, pause: {} });
  });

  test('a process warns when it runs a job that another has with a different pattern', async () => {
    await join('1 * * * *');
    await join('2 * * * *');
    expect(warnings.codes()).toEqual([]);
    await advanceTo(1.5);
    expect(warnings.codes()).toEqual(['CONCLAVE_JOB_PATTERN_DIFFERS']);
  });

  test('the runs in a record of an earlier release stay, and a pause of such a job warns', async () => {
    const run = (minutes: number) => ({
      dueAt: at(minutes),
      token: `${100 + minutes}`,
      startedAt: at(minutes),
      endedAt: at(minutes),
      error: 'x'.repeat(30_000),
    });
    const runs = Array.from({ length: 20 }, (_, index) => run(-index));
    await c.run(operator.put('conclave/schedule/runs/job', JSON.stringify({ format: 1, since: at(-50), runs })));
    expect(await shown()).toMatchObject({ definition: null, nextAt: null, isFailing: true, runs: runs.map(() => ({ process: null })) });
    await c.run(jobs.pause('job'));
    await c.run(jobs.resume('job'));
    expect(warnings.codes()).toEqual(['CONCLAVE_JOB_LIMITED']);
    const { job } = await join('* * * * *');
    await advanceTo(2.5);
    expect((await c.run(job.runs())).map(({ dueAt }) => dueAt)).toEqual(runs.map((_, index) => at(2 - index)));
    expect(JSON.parse((await c.run(operator.get('conclave/schedule/runs/job')))?.value ?? '').runs).toHaveLength(1);
  });

  test('invalid keys are reported, and stop neither a list nor the job', async () => {
    await join('* * * * *');
    const values = ['', 'null', '[]', '{"dueAt":"x","token":{}}', '{"__proto__":{"token":"1"}}', '['.repeat(9_000), 'x'.repeat(600_000)];
    const bad = values.flatMap((value, index) =>
      [
        `runs/other${index}`,
        `jobs/other${index}/definition`,
        `jobs/job/runs/${index}`,
        `jobs/job/manual/${index}`,
        `control/job/run/x${index}`,
      ]
        .slice(0, value.length > 100_000 ? 1 : undefined)
        .map((key) => [key, value]),
    );
    bad.push(['control/job/paused', ''], ['queue/zone/x', ''], ['runs/%zz', '{}'], ['runs/later', '{"format":2}']);
    bad.push(['jobs/zone/definition', JSON.stringify({ pattern: '* * * * *', timezone: 'Nowhere', since: at(0) })]);
    for (const [key, value] of bad) await c.run(operator.put(`conclave/schedule/${key}`, value as string));
    const { problems, jobs: listed } = await c.run(jobs.list());
    expect(problems.map(({ key }) => key).sort()).toEqual(bad.map(([key]) => `conclave/schedule/${key}`).sort());
    expect(listed[0]).toMatchObject({ name: 'job', requests: [], runs: [] });
    await advanceTo(1.5);
    await c.run(operator.put('conclave/schedule/control/job/pause', 'by hand'));
    await advanceTo(2.5);
    expect([ran, (await shown()).pause]).toEqual([[1], { at: null, by: null, reason: null, revision: expect.any(String) }]);
  });

  test('bad input is rejected with its cure, and writes nothing', async () => {
    await c.run(schedule(operator, 'nightly', '0 3 * * *', () => undefined));
    const { revision } = await c.run(jobs.list());
    for (const call of [jobs.get, jobs.run, jobs.pause, jobs.resume, jobs.remove])
      await expect(c.run<unknown>(call.call(jobs, 'nigthly'))).rejects.toThrow('there is no schedule "nigthly"; did you mean "nightly"?');
    for (const dueAt of ['yesterday', '2020-02-30T03:00:00Z', '2020-01-31T03:00:00', new Date(Number.NaN), 5, null])
      await expect(c.run(jobs.run('nightly', { dueAt } as never))).rejects.toThrow('dueAt must be a valid Date');
    await expect(c.run(jobs.run('nightly', new Date() as never))).rejects.toThrow('run takes an options object, not a Date');
    await expect(c.run(jobs.pause('nightly', { reson: 'x' } as never))).rejects.toThrow('did you mean "reason"');
    expect(() => (jobs.watch as (name: string) => unknown)('nightly')).toThrow('use watchOne');
    await expect(c.run(jobs.pause(''))).rejects.toMatchObject({ code: 'invalid-argument' });
    expect(await c.run(jobs.resume('nightly'))).toEqual({ revision: '0' });
    expect((await c.run(jobs.list())).revision).toBe(revision);
  });
});
