// Damages the disks of real processes of `conclave serve` under load. No command is run: the cluster must heal by itself.
import { cpSync, existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';
import { AlarmRequest_AlarmAction, AlarmType, Maintenance } from '@conclave/protocol';
import { eventually, type ServeMachine } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { damageLog, damageState, flipBits, memberFolderOf, offsetsOf, type PlaceInState, stateFileOf } from './damage.ts';
import { type Drill, runDrill } from './drill.ts';

/** Members find damage in rows that nobody reads when they compare their data. The default is once an hour. */
const oftenCompared = { args: ['--', '--corrupt-check-time', '2s'] };
/** Starts after which a machine counts as caught in a loop. */
const restartsMax = 2;

/**
 * Applies a fault, and waits until the machine has a new member in a whole cluster. Starts a process that ends again, as systemd
 * would. Checks that the other machines keep their members. Returns the folder of the old member.
 */
async function heals(drill: Drill, machine: ServeMachine, fault: (folder: string) => Promise<void> | void): Promise<string> {
  const oldId = await eventually('the member tells its id', () => machine.id());
  const folder = memberFolderOf(machine);
  const others = drill.cluster.machines.filter((other) => other !== machine);
  const otherFolders = others.map(memberFolderOf);
  await fault(folder);
  if (!machine.isRunning) await machine.start();
  let restarts = 0;
  const isReplaced = async (): Promise<boolean> => {
    // Each check costs a handshake and a login.
    await pause(500);
    if (machine.isRunning) return ((await machine.id()) ?? oldId) !== oldId;
    if (++restarts > restartsMax) throw new Error(`${machine.name} ends again and again: ${JSON.stringify(await machine.exited)}`);
    await machine.start();
    return false;
  };
  await eventually(`${machine.name} has a new member`, isReplaced, 300_000);
  await drill.recovered();
  expect(others.map(memberFolderOf)).toEqual(otherFolders);
  return folder;
}

/** Checks the same for a fault that leaves the files, which must still be there afterwards. */
async function setsAside(drill: Drill, machine: ServeMachine, fault: (folder: string) => Promise<void> | void): Promise<void> {
  const folder = await heals(drill, machine, fault);
  expect(memberFolderOf(machine)).not.toBe(folder);
  expect(existsSync(stateFileOf(folder))).toBe(true);
}

test('the leader heals after its disk is wiped', () =>
  runDrill('wiped leader', {}, async (drill) => {
    await drill.start(3);
    const leader = await drill.cluster.leader();
    await heals(drill, leader, () => leader.wipe());
    await drill.judge();
  }));

describe.concurrent('a member heals', () => {
  test('after each disk is wiped in turn', () =>
    runDrill('wiped in turn', {}, async (drill) => {
      await drill.start(3);
      for (const machine of drill.cluster.machines) await heals(drill, machine, () => machine.wipe());
      await drill.judge();
    }));

  test('after bits flip in its log, after a stop or a crash', () =>
    runDrill('damaged log', {}, async (drill) => {
      await drill.start(3);
      const follower = await drill.follower();
      await setsAside(drill, follower, async (folder) => {
        await follower.stop();
        damageLog(folder);
      });
      const leader = await drill.cluster.leader();
      await setsAside(drill, leader, async (folder) => {
        // A running member would write and apply further entries, and its next start would skip the damaged ones.
        await leader.kill();
        damageLog(folder);
      });
      await drill.judge();
    }));

  const places: readonly PlaceInState[] = ['header', 'values', 'kinds of pages', 'offsets of rows', 'sizes of rows', 'links between pages'];

  test.for<PlaceInState>([...places, 'index entry of a held lock'])('after bits flip in the %s of its state while it is stopped', (place) =>
    runDrill(`damaged ${place} stopped`, {}, async (drill) => {
      await drill.start(3);
      const follower = await drill.follower();
      await setsAside(drill, follower, async (folder) => {
        await follower.stop();
        damageState(folder, place);
      });
      await drill.judge();
    }),
  );

  test.for(places)('after bits flip in the %s of its state while it leads', (place) =>
    runDrill(`damaged ${place} running`, oftenCompared, async (drill) => {
      await drill.start(3);
      const leader = await drill.cluster.leader();
      await setsAside(drill, leader, async (folder) => {
        damageState(folder, place);
        // Only a start reads this part of the header.
        if (place === 'header') await leader.kill();
      });
      // The engine may end a process that reads a damaged page.
      await drill.judge(place === 'header' || place === 'values' ? undefined : leader);
    }),
  );

  test('after its full disk is replaced', () =>
    runDrill('full disk', {}, async (drill) => {
      await drill.start(3);
      const follower = await drill.follower();
      const leader = await drill.cluster.leader();
      const alarm = { action: AlarmRequest_AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE, memberId: (await follower.id())! };
      await heals(drill, follower, async () => {
        await follower.wipe();
        expect((await leader.call(Maintenance.methods.alarm, alarm)).response?.alarms).toHaveLength(1);
      });
      await drill.judge();
    }));

  test('after an old copy of its disk is put back', () =>
    runDrill('old disk', {}, async (drill) => {
      await drill.start(3);
      const machine = await drill.cluster.leader();
      const copy = join(drill.dir.path, 'copy');
      const putBack = async (): Promise<void> => {
        await machine.wipe();
        cpSync(copy, machine.dataDir, { recursive: true });
      };
      await machine.stop();
      cpSync(machine.dataDir, copy, { recursive: true });
      await machine.start();
      await drill.recovered();
      await setsAside(drill, machine, putBack);
      // By now, the member of the copy has been removed.
      await heals(drill, machine, putBack);
      await drill.judge();
    }));

  test('after its folder is deleted, or serve.json is damaged or deleted', () =>
    runDrill('lost files', {}, async (drill) => {
      await drill.start(3);
      await heals(drill, drill.machine(1), async (folder) => {
        await drill.machine(1).kill();
        rmSync(folder, { recursive: true });
      });
      await setsAside(drill, drill.machine(2), async () => {
        await drill.machine(2).kill();
        flipBits(join(drill.machine(2).dataDir, 'serve.json'), (bytes) => offsetsOf(bytes, 'hasLog'), 0x01);
      });
      await setsAside(drill, drill.machine(3), async () => {
        await drill.machine(3).kill();
        rmSync(join(drill.machine(3).dataDir, 'serve.json'));
      });
      await drill.judge();
    }));
});
