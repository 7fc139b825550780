// Loses more than a cluster of `conclave serve` can heal, and follows the cure that its message names.
import { existsSync, readdirSync } from 'node:fs';
import { Maintenance } from '@conclave/protocol';
import { lock } from '@conclave/recipes';
import { connect, prefix } from '@conclave/sdk';
import { eventually, type ServeMachine } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { command } from './command.ts';
import { damageState, memberFolderOf } from './damage.ts';
import { isSample, onStage, type Stage, service } from './drill.ts';

const lostMajority = /lost its majority.*Stop serve on all machines, run "conclave serve restore".*Acknowledged writes may be lost/;
const clusterExisted = /a cluster existed.*"conclave serve restore".*"conclave serve reset"/;

async function all(machines: readonly ServeMachine[], act: (machine: ServeMachine) => Promise<unknown>): Promise<void> {
  await Promise.all(machines.map(act));
}

async function clusterIdOf(machine: ServeMachine): Promise<bigint> {
  return await eventually('the cluster tells its id', async () => {
    return (await machine.call(Maintenance.methods.status, {})).response?.header?.clusterId;
  });
}

/** Waits for a backup that was begun after this call. The next one may be under way already. */
async function nextBackup({ backupDir }: Stage): Promise<void> {
  const backups = (): string[] => readdirSync(backupDir, { recursive: true, encoding: 'utf8' }).filter((name) => name.endsWith('.db'));
  for (let count = 0; count < 2; count++) {
    const before = backups();
    await eventually('there is a new backup', () => backups().some((name) => !before.includes(name)), 300_000);
  }
}

/** Checks that the restored cluster has the old keys and users, and goes on above every old revision and fencing token. */
async function expectRestored(stage: Stage, oldRevision: bigint): Promise<void> {
  const { endpoints } = stage.cluster;
  await using client = await connect({ endpoints, tls: stage.machine(1).root.tls, credentials: service, deadlineMs: 120_000 });
  expect((await client.list(prefix('cold/'))).kvs).toHaveLength(120);
  expect((await client.put('after', 'the restore')).revision).toBeGreaterThan(oldRevision);
  await using held = await lock(client, 'lock/one');
  expect(held.token).toBeGreaterThan(oldRevision);
}

describe.skipIf(isSample).concurrent('a cluster that cannot heal', () => {
  test('stops after two disks are wiped, and goes on from the survivor', () =>
    onStage('survivor', {}, async (stage) => {
      const { cluster } = stage;
      await stage.start(3);
      const survivor = await stage.follower();
      const wiped = cluster.machines.filter((machine) => machine !== survivor);
      const oldId = await clusterIdOf(survivor);
      const { tls } = survivor.root;
      await using lasting = await connect({ endpoints: cluster.endpoints, tls, credentials: service, log: false });
      await lasting.put('before', 'the loss');
      await stage.workload.changesThrough([survivor.address]);
      await all(wiped, (machine) => machine.wipe());
      await all(wiped, (machine) => machine.start());
      await all(cluster.machines, (machine) => machine.until('stopped', lostMajority));
      const oldRevision = await stage.abandonLoad();

      await all(cluster.machines, (machine) => machine.stop());
      await command('serve', 'restore', '--data-dir', survivor.dataDir, '--yes');
      await all(cluster.machines, (machine) => machine.start());
      await cluster.whole();
      expect(await clusterIdOf(survivor)).not.toBe(oldId);
      await expectRestored(stage, oldRevision);
      // A service that has run all the time needs no restart.
      expect(await eventually('the old client reads', () => lasting.get('before').catch(() => undefined))).toMatchObject({
        value: 'the loss',
      });
      await stage.startLoad();
      await stage.judge();
    }));

  test('goes on from the latest backup, and an old member that comes back stops until it is reset', () =>
    onStage('backup', { hasBackups: true }, async (stage) => {
      const { cluster } = stage;
      await stage.start(3);
      const old = stage.machine(3);
      const wiped = [stage.machine(1), stage.machine(2)];
      await (await stage.workload.client()).put('before', 'the backup');
      await nextBackup(stage);
      await all(wiped, (machine) => machine.wipe());
      await all(wiped, (machine) => machine.start());
      await all(cluster.machines, (machine) => machine.until('stopped', lostMajority));
      const oldRevision = await stage.abandonLoad();

      await all(cluster.machines, (machine) => machine.stop());
      await command('serve', 'restore', stage.backupDir, '--data-dir', stage.machine(1).dataDir, '--yes');
      await all(wiped, (machine) => machine.start());
      await cluster.whole(wiped);
      const folder = memberFolderOf(old);
      await old.start();
      await old.until('stopped', /replaced its cluster.*"conclave serve reset"/);
      expect(await old.id()).toBeUndefined();

      await old.stop();
      await command('serve', 'reset', '--data-dir', old.dataDir, '--yes');
      await old.start();
      await cluster.whole();
      expect(existsSync(folder)).toBe(true);
      await using root = await stage.root(old);
      expect((await root.get('before'))?.value).toBe('the backup');
      await expectRestored(stage, oldRevision);
      await stage.startLoad();
      await stage.judge();
    }));

  test('founds nothing on wiped disks beside its backups, until a restore or a reset', () =>
    onStage('all wiped', { hasBackups: true }, async (stage) => {
      const { cluster, backupDir } = stage;
      const wipeAll = async (): Promise<void> => {
        await nextBackup(stage);
        await all(cluster.machines, (machine) => machine.wipe());
        await all(cluster.machines, (machine) => machine.start());
        await all(cluster.machines, (machine) => machine.until('stopped', clusterExisted));
      };
      await stage.start(3);
      await wipeAll();
      const oldRevision = await stage.abandonLoad();
      await stage.machine(2).stop();
      await command('serve', 'restore', backupDir, '--data-dir', stage.machine(2).dataDir, '--yes');
      await stage.machine(2).start();
      await cluster.whole();
      await expectRestored(stage, oldRevision);

      await wipeAll();
      for (const machine of cluster.machines) {
        await machine.stop();
        await command('serve', 'reset', '--data-dir', machine.dataDir, '--backup-dir', backupDir, '--yes');
        await machine.start();
      }
      await cluster.whole();
      await using root = await stage.root();
      expect((await root.list(prefix(''))).kvs).toEqual([]);
    }));

  test('leaves out a machine that is damaged three times, until it is reset', () =>
    onStage('suspect', {}, async (stage) => {
      await stage.start(3);
      const machine = await stage.follower();
      for (let damages = 0; damages < 3; damages++) {
        await stage.recovered();
        await machine.stop();
        damageState(memberFolderOf(machine), 'header');
        await machine.start();
      }
      await machine.until('stopped', /its disk is suspect.*"conclave serve reset"/);
      await stage.workload.changes(20);
      await machine.stop();
      await command('serve', 'reset', '--data-dir', machine.dataDir, '--yes');
      await machine.start();
      await stage.judge();
    }));
});
