import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { DowngradeRequest_DowngradeAction as Action, Maintenance } from '@conclave/protocol';
import { type ClusterMember, eventually } from '@conclave/testkit';
import { Crossings, indexStages } from '../../../../packages/server/test/index-check.ts';
import { checkStoredIndex } from '../../crash/stored-index.ts';
import { leaderAndRest, type Scenario } from '../scenario.ts';

/** Rounds after which a run that has not met every kind of unfinished work is invalid. */
const roundsMax = 60;

/** Kills a follower until it has left each kind of unfinished work on the index of keys, and checks its files each time. */
export const indexWork: Scenario = {
  name: 'kill-amid-index-work',
  size: 3,
  oursOnly: 'the index of keys is ours',
  rounds: 20,
  bounds: { flushDelayMs: 1, deferredChanges: 2_000 },
  workload: { historyKept: 100 },
  async run({ cluster, workload, rounds, lasts, note }) {
    const crossings = new Crossings();
    const downgrade = (action: number): Promise<unknown> =>
      cluster.call(Maintenance.methods.downgrade, { action, version: '3.7.0-format1' });
    /** Returns whether the member had format 1 when it was killed. */
    const killAfter = async (victim: ClusterMember, msMax: number): Promise<boolean> => {
      await lasts(Math.random() * msMax);
      await victim.kill();
      await checkStoredIndex(victim.dataDir, crossings);
      const isConverted = hasFormat(victim, 1);
      await victim.restart();
      await workload.changesThrough(cluster.endpoints);
      return isConverted;
    };
    // The time of a conversion depends on the machine and its load, so the kills search for it.
    let conversionMs = 30;
    for (let round = 0; round < rounds || crossings.missing(indexStages).length > 0; round++) {
      if (round === rounds + roundsMax) throw new Error(`invalid: no kill met ${crossings.missing(indexStages).join(' or ')}`);
      const victim = (await leaderAndRest(cluster)).rest[0]!;
      if (round < rounds || crossings.missing(['conversion to 1', 'conversion to 2']).length > 0) {
        await downgrade(Action.ENABLE);
        conversionMs *= (await killAfter(victim, conversionMs)) ? 0.25 : 4;
        await untilFormat(victim, 1);
        await downgrade(Action.CANCEL);
        await untilFormat(victim, 2);
        await killAfter(victim, 10);
      }
      await untilRemoving(victim);
      await killAfter(victim, 20);
    }
    note(`kills that met unfinished work: ${crossings}`);
  },
};

function hasFormat({ dataDir }: ClusterMember, format: number): boolean {
  return readFileSync(join(dataDir, 'FORMAT'), 'utf8').includes(`format ${format}`);
}

/** Waits until the file FORMAT names a format. It rises just before a conversion, and falls just after one. */
async function untilFormat(member: ClusterMember, format: number): Promise<void> {
  await eventually(`${member.name} has format ${format}`, () => hasFormat(member, format), 60_000);
}

/** Waits until a member removes compacted versions. */
async function untilRemoving({ name, endpoint }: ClusterMember): Promise<void> {
  const removed = async (): Promise<string | undefined> =>
    /^etcd_debugging_mvcc_db_compaction_keys_total (.*)$/m.exec(await (await fetch(`http://${endpoint}/metrics`)).text())?.[1];
  const before = await removed();
  await eventually(`${name} removes compacted versions`, async () => (await removed()) !== before, 60_000);
}
