// Loses more than a cluster of `conclave serve` can heal, and follows the cure that its message names.
import { existsSync, readdirSync } from 'node:fs';
import { Maintenance } from '@conclave/protocol';
import { lock } from '@conclave/recipes';
import { connect, prefix } from '@conclave/sdk';
import { eventually, type ServeMachine } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { command } from './command.ts';
import { damageState, memberFolderOf } from './damage.ts';
import { type Drill, runDrill, service } from './drill.ts';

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
async function nextBackup({ backupDir }: Drill): Promise<void> {
  const backups = (): string[] => readdirSync(backupDir, { recursive: true, encoding: 'utf8' }).filter((name) => name.endsWith('.db'));
  for (let count = 0; count < 2; count++) {
    const before = backups();
    await eventually('there is a new backup', () => backups().some((name) => !before.includes(name)), 300_000);
  }
}

/** Checks that the restored cluster has the old keys and users, and goes on above every old revision and fencing token. */
async function expectRestored(drill: Drill, oldRevision: bigint): Promise<void> {
  const { endpoints } = drill.cluster;
  await using client = await connect({ endpoints, tls: drill.machine(1).root.tls, credentials: service, deadlineMs: 120_000 });
  expect((await client.list(prefix('cold/'))).kvs).toHaveLength(120);
  expect((await client.put('after', 'the restore')).revision).toBeGreaterThan(oldRevision);
  await using held = await lock(client, 'lock/one');
  expect(held.token).toBeGreaterThan(oldRevision);
}

describe.concurrent('a cluster that cannot heal', () => {
  test('stops after two disks are wiped, and goes on from the survivor', () =>
    runDrill('survivor', {}, async (drill) => {
      const { cluster } = drill;
      await drill.start(3);
      const survivor = await drill.follower();
      const wiped = cluster.machines.filter((machine) => machine !== survivor);
      const oldId = await clusterIdOf(survivor);
      const { tls } = survivor.root;
      await using lasting = await connect({ endpoints: cluster.endpoints, tls, credentials: service, log: false });
      await lasting.put('before', 'the loss');
      await drill.workload.changesThrough([survivor.address]);
      await all(wiped, (machine) => machine.wipe());
      await all(wiped, (machine) => machine.start());
      await all(cluster.machines, (machine) => machine.until('stopped', lostMajority));
      const oldRevision = await drill.abandonLoad();

      await all(cluster.machines, (machine) => machine.stop());
      await command('serve', 'restore', '--data-dir', survivor.dataDir, '--yes');
      await all(cluster.machines, (machine) => machine.start());
      await cluster.whole();
      expect(await clusterIdOf(survivor)).not.toBe(oldId);
      await expectRestored(drill, oldRevision);
      // A service that has run all the time needs no restart.
      expect(await eventually('the old client reads', () => lasting.get('before').catch(() => undefined))).toMatchObject({
        value: 'the loss',
      });
      await drill.startLoad();
      await drill.judge();
    }));

  test('goes on from the latest backup, and an old member that comes back stops until it is reset', () =>
    runDrill('backup', { hasBackups: true }, async (drill) => {
      const { cluster } = drill;
      await drill.start(3);
      const old = drill.machine(3);
      const wiped = [drill.machine(1), drill.machine(2)];
      await (await drill.workload.client()).put('before', 'the backup');
      await nextBackup(drill);
      await all(wiped, (machine) => machine.wipe());
      await all(wiped, (machine) => machine.start());
      await all(cluster.machines, (machine) => machine.until('stopped', lostMajority));
      const oldRevision = await drill.abandonLoad();

      await all(cluster.machines, (machine) => machine.stop());
      await command('serve', 'restore', drill.backupDir, '--data-dir', drill.machine(1).dataDir, '--yes');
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
      await using root = await drill.root(old);
      expect((await root.get('before'))?.value).toBe('the backup');
      await expectRestored(drill, oldRevision);
      await drill.startLoad();
      await drill.judge();
    }));

  test('founds nothing on wiped disks beside its backups, until a restore or a reset', () =>
    runDrill('all wiped', { hasBackups: true }, async (drill) => {
      const { cluster, backupDir } = drill;
      const wipeAll = async (): Promise<void> => {
        await nextBackup(drill);
        await all(cluster.machines, (machine) => machine.wipe());
        await all(cluster.machines, (machine) => machine.start());
        await all(cluster.machines, (machine) => machine.until('stopped', clusterExisted));
      };
      await drill.start(3);
      await wipeAll();
      const oldRevision = await drill.abandonLoad();
      await drill.machine(2).stop();
      await command('serve', 'restore', backupDir, '--data-dir', drill.machine(2).dataDir, '--yes');
      await drill.machine(2).start();
      await cluster.whole();
      await expectRestored(drill, oldRevision);

      await wipeAll();
      for (const machine of cluster.machines) {
        await machine.stop();
        await command('serve', 'reset', '--data-dir', machine.dataDir, '--backup-dir', backupDir, '--yes');
        await machine.start();
      }
      await cluster.whole();
      await using root = await drill.root();
      expect((await root.list(prefix(''))).kvs).toEqual([]);
    }));

  test('leaves out a machine that is damaged three times, until it is reset', () =>
    runDrill('suspect', {}, async (drill) => {
      await drill.start(3);
      const machine = await drill.follower();
      for (let damages = 0; damages < 3; damages++) {
        await drill.recovered();
        await machine.stop();
        damageState(memberFolderOf(machine), 'header');
        await machine.start();
      }
      await machine.until('stopped', /its disk is suspect.*"conclave serve reset"/);
      await drill.workload.changes(20);
      await machine.stop();
      await command('serve', 'reset', '--data-dir', machine.dataDir, '--yes');
      await machine.start();
      await drill.judge();
    }));
});
