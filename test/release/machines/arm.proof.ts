// Runs the Arm builds of Node and of the native modules under QEMU. Emulation keeps the memory order of the host, so a race that needs
// a real Arm processor does not show.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { Maintenance } from '@conclave/protocol';
import { eventually, ScratchDir, type ServeMachine } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { type Drill, runDrill } from '../../faults/serve/drill.ts';
import { run } from '../package/program.ts';
import { type Arm, installArm } from './arm.ts';

const dir = new ScratchDir('arm');
let arm: Arm;

beforeAll(async () => {
  arm = await installArm(dir.path);
});
afterAll(() => dir[Symbol.dispose]());

/** Starts the machine on this processor, and kills an earlier process. */
function startOn(processor: 'arm64' | 'x64', machine: ServeMachine): Promise<void> {
  machine.node = processor === 'arm64' ? arm.node : undefined;
  machine.script = processor === 'arm64' ? join(arm.checkout, 'packages/cli/bin/conclave.js') : undefined;
  return machine.start();
}

/** Returns for each machine the processor whose build of LMDB its process has loaded. */
function processorsOf({ cluster }: Drill): (string | undefined)[] {
  return cluster.machines.map(({ pid }) => /lmdb-linux-(\w+)/.exec(readFileSync(`/proc/${pid}/maps`, 'utf8'))?.[1]);
}

function idsOf({ cluster }: Drill): Promise<bigint[]> {
  return Promise.all(cluster.machines.map((machine) => eventually(`${machine.name} tells its id`, () => machine.id())));
}

/** Writes keys on both sides of LMDB's limit, with values on both sides of a page. The load has only small ones. */
async function writeLargeEntries(drill: Drill): Promise<void> {
  await using root = await drill.root();
  for (const keyBytes of [20, 1_900, 2_000, 9_000])
    for (const valueBytes of [0, 2_000, 4_100, 70_000])
      await root.put(`large/${valueBytes}/`.padEnd(keyBytes, 'k'), 'v'.repeat(valueBytes));
}

/** Runs a scenario under load, with the first of three machines on Arm. Then judges the history, and compares the members' hashes. */
function runMixed(name: string, scenario: (drill: Drill) => Promise<void>): Promise<void> {
  return runDrill(`arm ${name}`, { hasOutages: true }, async (drill) => {
    for (const [at, machine] of (await drill.cluster.add(3)).entries()) await startOn(at === 0 ? 'arm64' : 'x64', machine);
    await drill.cluster.whole();
    expect(processorsOf(drill)).toEqual(['arm64', 'x64', 'x64']);
    const ids = await idsOf(drill);
    await writeLargeEntries(drill);
    await drill.startLoad();
    await scenario(drill);
    await drill.judge();
    // A member that takes its data for damaged is replaced, and then has the right hash too.
    expect(await idsOf(drill)).toEqual(ids);
  });
}

describe('a member on Arm keeps the same data as two on x64', () => {
  test('when it is killed and catches up', () =>
    runMixed('kill', async (drill) => {
      await drill.machine(1).kill();
      await drill.workload.changes(50);
      await drill.machine(1).start();
    }));

  test('when it leads and defragments', () =>
    runMixed('leader', async (drill) => {
      const machine = drill.machine(1);
      const targetId = await eventually('it tells its id', () => machine.id());
      await eventually('it leads', async () => {
        const leader = await drill.cluster.leader();
        if (leader !== machine) await leader.call(Maintenance.methods.moveLeader, { targetId });
        return leader === machine;
      });
      await drill.recovered();
      await using root = await drill.root();
      await root.maintenance.at(machine.address).defragment();
    }));

  test('when it is killed and trades its folder with one of them', () =>
    runMixed('trade', async (drill) => {
      await startOn('x64', drill.machine(1));
      await drill.recovered();
      await startOn('arm64', drill.machine(2));
      await drill.recovered();
      expect(processorsOf(drill)).toEqual(['x64', 'arm64', 'x64']);
    }));
});

test('the emulated Node starts its children on Arm too', async () => {
  const program = `child_process.execFileSync(process.execPath, ['-p', 'process.arch'], { encoding: 'utf8' })`;
  expect((await run(arm.node, ['-p', program])).trim()).toBe('arm64');
});

test('the tour passes on Arm', async () => {
  expect(await run(arm.node, ['examples/tour/dist/main.js'], { cwd: arm.checkout })).toMatch(/All \d+ checks passed/);
});
