// Schedules in real processes that are killed and paused in the middle of runs. Each run records its begin and end in the store,
// in transactions guarded by its lock.
import { type ChildProcess, spawn } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Client, connect, prefix } from '@conclave/sdk';
import { eventually, proofSize, testTargets } from '@conclave/testkit';
import { expect, test } from 'vitest';

const ttlSeconds = 5;
/** Number of undisturbed runs between two faults. */
const quietRuns = 8;

const member = `
import { schedule } from '@conclave/recipes';
import { connect, put } from '@conclave/sdk';
const client = await connect(process.argv[2]);
await schedule(client, 'often', '* * * * * *', async (held, dueAt) => {
  const run = { token: String(held.token), due: dueAt.getTime() / 1000, pid: process.pid };
  const record = (event) => client.txn().if(held.guard).then(put([event, run.token, run.due].join('/'), JSON.stringify(run))).commit();
  await record('begun');
  await new Promise((resolve) => setTimeout(resolve, 200));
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
    const members = new Map<number | undefined, ChildProcess>();
    const startMember = (): void => {
      const child = spawn(process.execPath, [program, server.address], { stdio: 'inherit' });
      members.set(child.pid, child);
    };
    const interrupted: number[] = [];
    let quiet = 0;
    const interrupt = (pid: number): void => {
      const victim = members.get(pid);
      if (victim === undefined || quiet++ < quietRuns) return;
      quiet = 0;
      interrupted.push(pid);
      if (interrupted.length % 2 === 0) {
        victim.kill('SIGSTOP');
        setTimeout(() => victim.kill('SIGCONT'), (ttlSeconds + 3) * 1_000);
      } else {
        victim.kill('SIGKILL');
        members.delete(pid);
        startMember();
      }
    };
    try {
      client.watch(prefix('begun/')).subscribe((event) => {
        if (event.type === 'put') interrupt((JSON.parse(event.value) as Run).pid);
      });
      for (let count = 0; count < 5; count++) startMember();
      await eventually('all due times have run', async () => (await client.list(prefix('ended/'))).count >= times, times * 2_000 + 60_000);
      const [begun, ended] = [await runsIn(client, 'begun'), new Set((await runsIn(client, 'ended')).map(idOf))];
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
      for (const child of members.values()) child.kill('SIGKILL');
      rmSync(dir, { recursive: true, force: true });
    }
  },
  3_600_000,
);
