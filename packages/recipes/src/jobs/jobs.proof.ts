// Schedules in real processes that are killed and paused in the middle of runs. Each run records its begin and end in the store,
// in transactions guarded by its lock.
import { type ChildProcess, spawn } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { schedule } from '@conclave/recipes';
import { type Client, connect, prefix } from '@conclave/sdk';
import { eventually, proofSize, sampleOf, testTargets } from '@conclave/testkit';
import { expect, test } from 'vitest';

const ttlSeconds = 5;
/** Number of undisturbed runs between two faults. */
const quietRuns = 8;

// A run reports its begin and waits for the answer, so that a fault always comes in the middle of it, however busy the test is.
const member = `
import { once } from 'node:events';
import { schedule } from '@conclave/recipes';
import { connect, put } from '@conclave/sdk';
const client = await connect(process.argv[2]);
await schedule(client, 'often', '* * * * * *', async (held, dueAt) => {
  const run = { token: String(held.token), due: dueAt.getTime() / 1000, pid: process.pid };
  const record = (event) => client.txn().if(held.guard).then(put([event, run.token, run.due].join('/'), JSON.stringify(run))).commit();
  await record('begun');
  process.send('begun');
  await once(process, 'message');
  await record('ended');
}, { missed: 'all', ttlSeconds: ${ttlSeconds} });
`;

interface Run {
  readonly token: string;
  /** Due time in seconds. */
  readonly due: number;
  readonly pid: number;
}

/** Returns runs in the order of their tokens. Missed runs that one process catches up on share a token. */
async function runsIn(client: Client, event: 'begun' | 'ended'): Promise<readonly Run[]> {
  const { kvs } = await client.list(prefix(`${event}/`));
  const runs = kvs.map(({ value }) => JSON.parse(value) as Run);
  return runs.sort((one, other) => Number(one.token) - Number(other.token) || one.due - other.due);
}

const idOf = ({ token, due }: Run): string => `${token}/${due}`;

test.concurrent.each(testTargets().filter(({ skip }) => skip === undefined))(
  'five processes that are killed and paused run each due time of a schedule, and repeat only interrupted runs, on $name',
  async ({ name, start }) => {
    const times = proofSize(25, 1_000);
    mkdirSync('.cache', { recursive: true });
    const dir = mkdtempSync(join('.cache', 'fleet-'));
    const program = join(dir, 'member.mjs');
    writeFileSync(program, member);
    await using server = await start();
    await using client = await connect(server.address);
    const members = new Set<ChildProcess>();
    const interrupted: (number | undefined)[] = [];
    let quiet = 0;
    const startMember = (): void => {
      const child = spawn(process.execPath, [program, server.address], { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] });
      members.add(child.on('message', () => onBegun(child)));
    };
    const onBegun = (runner: ChildProcess): void => {
      if (!members.has(runner)) return;
      // The callback takes the error of a process that the end of the test has killed.
      const proceed = (): void => void runner.send('proceed', () => {});
      if (quiet++ < quietRuns) {
        proceed();
        return;
      }
      quiet = 0;
      interrupted.push(runner.pid);
      if (interrupted.length % 2 === 0) {
        runner.kill('SIGSTOP');
        setTimeout(() => runner.kill('SIGCONT') && proceed(), (ttlSeconds + 3) * 1_000);
      } else {
        runner.kill('SIGKILL');
        members.delete(runner);
        startMember();
      }
    };
    try {
      for (let count = 0; count < 5; count++) startMember();
      await eventually('all due times have run', async () => (await client.list(prefix('ended/'))).count >= times, times * 2_000 + 60_000);
      const begun = await runsIn(client, 'begun');
      const ended = new Set((await runsIn(client, 'ended')).map(idOf));
      let repeated = 0;
      begun.reduce((before, run) => {
        if (run.due === before.due) {
          repeated++;
          expect(interrupted).toContain(before.pid);
          expect(Number(run.token)).toBeGreaterThan(Number(before.token));
        } else expect([run.due - before.due, ended.has(idOf(before))]).toEqual([1, true]);
        return run;
      });
      console.log(`${name}: ${ended.size} runs, ${interrupted.length} processes interrupted, ${repeated} runs repeated`);
      expect(repeated).toBeGreaterThan(0);
      expect(repeated).toBeLessThanOrEqual(interrupted.length);
    } finally {
      for (const child of members) child.kill('SIGKILL');
      members.clear();
      rmSync(dir, { recursive: true, force: true });
    }
  },
  3_600_000,
);

// The servers take turns, because the clients of three leave a busy machine no moment without a run.
test.each(
  sampleOf(
    testTargets().filter(({ skip }) => skip === undefined),
    1,
  ),
)(
  'a tick of three processes adds at most 2.5 KB to the database of $name',
  async ({ name, start }) => {
    const jobs = 20;
    await using server = await start();
    const options = { endpoints: server.address, identity: { application: 'checkout', host: 'checkout-7d9f8b6c5d-x2k4p', pid: 12_345 } };
    await using first = await connect(options);
    await using second = await connect(options);
    await using third = await connect(options);
    // The most costly case: a full history, which also deletes a run with each tick, and the most gaps that a record keeps.
    const day = (count: number): Date => new Date(Date.UTC(2020, 0, count));
    const runs = Array.from({ length: 20 }, (_, at) => ({
      dueAt: day(20 - at),
      token: '1',
      startedAt: day(20 - at),
      endedAt: day(20 - at),
    }));
    const record = JSON.stringify({ format: 1, since: day(0), runs, done: [1, 4, 8, 12, 16, 20].map((count) => [day(count), day(count)]) });
    let ticks = 0;
    for (let job = 0; job < jobs; job++) {
      await first.put(`conclave/schedule/runs/nightly-report-${job}`, record);
      for (const client of [first, second, third])
        await schedule(client, `nightly-report-${job}`, '* * * * * *', { missed: 'skip' }, () => void ticks++);
    }
    const sizeAfter = async (count: number): Promise<readonly [bytes: number, ticks: number]> => {
      const goal = ticks + count * jobs;
      await eventually(`${count} runs of each job`, () => ticks >= goal, 600_000);
      // A run in progress is counted, but has not written its end.
      await eventually('no run is in progress', async () => (await first.list(prefix('conclave/schedule/queue/'))).count === 0, 600_000);
      return [(await first.maintenance.at(server.address).status()).dbSizeInUseBytes, ticks];
    };
    const before = await sizeAfter(3);
    const after = await sizeAfter(proofSize(25, 100));
    const bytes = Math.round((after[0] - before[0]) / (after[1] - before[1]));
    console.log(`${name}: ${bytes} bytes for each tick`);
    expect(bytes).toBeGreaterThan(0);
    expect(bytes).toBeLessThanOrEqual(2_500);
  },
  3_600_000,
);
