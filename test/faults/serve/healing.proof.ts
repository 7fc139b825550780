// Damages the disks of real processes of `conclave serve` under load. No command is run: the cluster must heal by itself.
import { cpSync, existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';
import { AlarmRequest_AlarmAction, AlarmType, Maintenance } from '@conclave/protocol';
import { eventually, type ServeMachine } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { damageLog, damageState, flipBits, memberFolderOf, offsetsOf, type PlaceInState, stateFileOf } from './damage.ts';
import { isSample, onStage, type Stage } from './drill.ts';

/** Members find damage in rows that nobody reads when they compare their data. The default is once an hour. */
const oftenCompared = { args: ['--', '--corrupt-check-time', '2s'] };
/** Starts after which a machine counts as caught in a loop. */
const restartsMax = 2;

/**
 * Applies a fault, and waits until the machine has a new member in a whole cluster. Starts a process that ends again, as systemd
 * would. Returns the folder of the old member.
 */
async function heals(stage: Stage, machine: ServeMachine, fault: (folder: string) => Promise<void> | void): Promise<string> {
  const oldId = await eventually('the member tells its id', () => machine.id());
  const folder = memberFolderOf(machine);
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
  await stage.recovered();
  return folder;
}

/** Checks the same for a fault that leaves the files, which must still be there afterwards. */
async function setsAside(stage: Stage, machine: ServeMachine, fault: (folder: string) => Promise<void> | void): Promise<void> {
  const folder = await heals(stage, machine, fault);
  expect(memberFolderOf(machine)).not.toBe(folder);
  expect(existsSync(stateFileOf(folder))).toBe(true);
}

test('the leader heals after its disk is wiped', () =>
  onStage('wiped leader', {}, async (stage) => {
    await stage.start(3);
    const leader = await stage.cluster.leader();
    await heals(stage, leader, () => leader.wipe());
    await stage.judge();
  }));

describe.skipIf(isSample).concurrent('a member heals', () => {
  test('after each disk is wiped in turn', () =>
    onStage('wiped in turn', {}, async (stage) => {
      await stage.start(3);
      for (const machine of stage.cluster.machines) await heals(stage, machine, () => machine.wipe());
      await stage.judge();
    }));

  test('after bits flip in its log, while it is stopped or runs', () =>
    onStage('damaged log', {}, async (stage) => {
      await stage.start(3);
      const follower = await stage.follower();
      await setsAside(stage, follower, async (folder) => {
        await follower.stop();
        damageLog(folder);
      });
      const leader = await stage.cluster.leader();
      await setsAside(stage, leader, async (folder) => {
        damageLog(folder);
        await leader.kill();
      });
      await stage.judge();
    }));

  const places: readonly PlaceInState[] = ['header', 'values', 'kinds of pages', 'offsets of rows', 'sizes of rows', 'links between pages'];

  test.for(places)('after bits flip in the %s of its state while it is stopped', (place) =>
    onStage(`damaged ${place} stopped`, {}, async (stage) => {
      await stage.start(3);
      const follower = await stage.follower();
      await setsAside(stage, follower, async (folder) => {
        await follower.stop();
        damageState(folder, place);
      });
      await stage.judge();
    }),
  );

  test.for(places)('after bits flip in the %s of its state while it leads', (place) =>
    onStage(`damaged ${place} running`, oftenCompared, async (stage) => {
      await stage.start(3);
      const leader = await stage.cluster.leader();
      await setsAside(stage, leader, async (folder) => {
        damageState(folder, place);
        // Only a start reads this part of the header.
        if (place === 'header') await leader.kill();
      });
      // Pages have no checksums, so a member that reads a damaged one may end, or give wrong answers until it is found out.
      await stage.judge(place === 'header' || place === 'values' ? 'everything' : 'the outcome');
    }),
  );

  test('after its full disk is replaced', () =>
    onStage('full disk', {}, async (stage) => {
      await stage.start(3);
      const follower = await stage.follower();
      const leader = await stage.cluster.leader();
      const alarm = { action: AlarmRequest_AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE, memberId: (await follower.id())! };
      await heals(stage, follower, async () => {
        await follower.wipe();
        expect((await leader.call(Maintenance.methods.alarm, alarm)).response?.alarms).toHaveLength(1);
      });
      await stage.judge();
    }));

  test('after an old copy of its disk is put back', () =>
    onStage('old disk', {}, async (stage) => {
      await stage.start(3);
      const machine = await stage.cluster.leader();
      const copy = join(stage.dir.path, 'copy');
      const putBack = async (): Promise<void> => {
        await machine.wipe();
        cpSync(copy, machine.dataDir, { recursive: true });
      };
      await machine.stop();
      cpSync(machine.dataDir, copy, { recursive: true });
      await machine.start();
      await stage.recovered();
      await setsAside(stage, machine, putBack);
      // By now, the member of the copy has been removed.
      await heals(stage, machine, putBack);
      await stage.judge();
    }));

  test('after its folder is deleted, or serve.json is damaged or deleted', () =>
    onStage('lost files', {}, async (stage) => {
      await stage.start(3);
      await heals(stage, stage.machine(1), async (folder) => {
        await stage.machine(1).kill();
        rmSync(folder, { recursive: true });
      });
      await setsAside(stage, stage.machine(2), async () => {
        await stage.machine(2).kill();
        flipBits(join(stage.machine(2).dataDir, 'serve.json'), (bytes) => offsetsOf(bytes, 'hasLog'), 0x01);
      });
      await setsAside(stage, stage.machine(3), async () => {
        await stage.machine(3).kill();
        rmSync(join(stage.machine(3).dataDir, 'serve.json'));
      });
      await stage.judge();
    }));
});
