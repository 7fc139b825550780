import { type ClusterMember, eventually } from '@conclave/testkit';
import { Crossings, type IndexStage } from '../../../../packages/server/test/index-check.ts';
import { checkStoredIndex } from '../../crash/stored-index.ts';
import { leaderAndRest, type Scenario } from '../scenario.ts';

/** Rounds after which a run that has not met every kind of unfinished work is invalid. */
const roundsMax = 60;
/** A running cluster converts nothing. `crash/kill.proof.ts` kills a server in its conversions. */
const stages: readonly IndexStage[] = ['deferred rows', 'half a batch'];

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
    for (let round = 0; round < rounds || crossings.missing(stages).length > 0; round++) {
      if (round === rounds + roundsMax) throw new Error(`invalid: no kill met ${crossings.missing(stages).join(' or ')}`);
      const victim = (await leaderAndRest(cluster)).rest[0]!;
      await untilRemoving(victim);
      await lasts(Math.random() * 20);
      await victim.kill();
      await checkStoredIndex(victim.dataDir, crossings);
      await victim.restart();
      await workload.changesThrough(cluster.endpoints);
    }
    note(`kills that met unfinished work: ${crossings}`);
  },
};

/** Waits until a member removes compacted versions. */
async function untilRemoving({ name, endpoint }: ClusterMember): Promise<void> {
  const removed = async (): Promise<string | undefined> =>
    /^etcd_debugging_mvcc_db_compaction_keys_total (.*)$/m.exec(await (await fetch(`http://${endpoint}/metrics`)).text())?.[1];
  const before = await removed();
  await eventually(`${name} removes compacted versions`, async () => (await removed()) !== before, 60_000);
}
