// A member of 0.8.0 can still begin a downgrade (entry kinds 17 and 20), and converts its own data. This checkout runs beside it.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { Maintenance } from '@conclave/protocol';
import { connect, prefix } from '@conclave/sdk';
import { type ClusterMember, eventually, launchCluster, serverScript } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { checkStoredIndex } from '../../faults/crash/stored-index.ts';
import { checkNoAlarm } from '../../faults/damage/false-alarm.ts';
import { inProcess } from '../../product/cli/conclave.ts';
import { versions } from '../versions.ts';
import { buildRelease } from './release.ts';

const patienceMs = 60_000;
const older = await buildRelease(versions['0.8.0']);

const formatOf = ({ dataDir }: ClusterMember): string => readFileSync(join(dataDir, 'FORMAT'), 'utf8').trim().slice(-1);
const snapshotsOf = ({ output }: ClusterMember): string | undefined =>
  output.split('\n').findLast((line) => line.includes('receiving a snapshot'));

test.skipIf(older === undefined).each(['3.6.0', '3.7.0-format1'])(
  '0.8.0 begins a downgrade to %s, and this checkout cancels it',
  async (target) => {
    await using cluster = await launchCluster({
      kind: 'conclave',
      flags: ['--snapshot-catchup-entries=5'],
      member: (name) => ({ script: () => (name === 'm1' ? older!.script : serverScript()) }),
    });
    const [old, ours, third] = cluster.members as [ClusterMember, ClusterMember, ClusterMember];
    await using ofOld = await connect({ endpoints: old.endpoint, deadlineMs: patienceMs });
    await using ofOurs = await connect({ endpoints: ours.endpoint, deadlineMs: patienceMs });
    const run = async (line: string) => (await inProcess([...line.split(' '), '--timeout', '60s'], { url: ours.endpoint }).ended).stdout;
    let written = 0;
    const write = async (): Promise<void> => {
      for (const end = written + 30; written < end; written++) await ofOurs.put(`key/${written}`, `${written}`);
    };
    const sendSnapshot = async (sender: ClusterMember, receiver: ClusterMember): Promise<void> => {
      const before = snapshotsOf(receiver);
      const leads = async (): Promise<boolean> => {
        const leader = await cluster.leader(patienceMs);
        return leader === sender || (await cluster.moveLeader(leader, sender)).code === 0;
      };
      await eventually(`${sender.name} leads`, leads, patienceMs);
      await receiver.kill();
      const hasReceived = async (): Promise<boolean> => {
        await receiver.stop();
        await write();
        // Flushes the state, after which the log is released.
        await sender.call(Maintenance.methods.defragment, {}, patienceMs);
        await write();
        await receiver.restart();
        await compare();
        return snapshotsOf(receiver) !== before;
      };
      await eventually(`${receiver.name} receives a snapshot`, hasReceived, patienceMs);
    };
    const compare = async (): Promise<void> => {
      const seen = new Set<string>();
      for (const member of cluster.members) {
        await using client = await connect({ endpoints: member.endpoint, deadlineMs: patienceMs });
        const { kvs } = await client.list(prefix('key/'));
        expect(kvs).toHaveLength(written);
        seen.add(
          JSON.stringify([kvs.map(({ value }) => value), (await member.call(Maintenance.methods.hashKv, {}, patienceMs)).response!.hash]),
        );
      }
      expect(seen.size).toBe(1);
    };
    const untilFormat2 = () => eventually('all have format 2', () => cluster.members.every((one) => formatOf(one) === '2'), patienceMs);
    const untilOldIsReady = () => eventually('0.8.0 is ready', async () => (await old.status())?.storageVersion === target, patienceMs);

    await write();
    await untilFormat2();
    await expect(ofOurs.maintenance.enableDowngrade(target)).rejects.toMatchObject({ code: 'downgrade-version-invalid' });
    await ofOld.maintenance.enableDowngrade(target);
    await untilOldIsReady();
    await write();
    await compare();
    expect(cluster.members.map(formatOf)).toEqual(['1', '2', '2']);
    // Rows of format 1 come from 0.8.0, and rows of format 2 go to it.
    await sendSnapshot(old, third);
    await sendSnapshot(ours, old);
    await untilOldIsReady();
    for (const member of [ours, third])
      expect(await member.status()).toMatchObject({ storageVersion: '3.7.0', downgradeInfo: { enabled: true, targetVersion: target } });
    expect(await run('status')).toContain(`A downgrade to ${target} is in progress`);
    expect(await run('doctor')).toContain('a downgrade is in progress');

    expect(await run('members downgrade --cancel --yes')).toContain('The downgrade is cancelled.');
    await untilFormat2();
    await ofOurs.roles.add('possible-again');
    await write();
    await compare();
    for (const member of cluster.members) {
      await member.kill();
      checkNoAlarm(member.output);
      await checkStoredIndex(member.dataDir);
    }
  },
);
