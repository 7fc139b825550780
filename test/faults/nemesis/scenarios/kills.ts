import type { ClusterMember } from '@conclave/testkit';
import { leaderAndRest, type Scenario, type ScenarioContext } from '../scenario.ts';

/** Kills members and restarts them. */
export const kills: readonly Scenario[] = [
  scenario('kill-follower', 3, ({ rest }) => rest.slice(0, 1)),
  scenario('kill-leader', 3, ({ leader }) => [leader]),
  scenario('kill-majority', 3, ({ leader, rest }) => [leader, ...rest.slice(0, 1)]),
  scenario('kill-all', 3, ({ leader, rest }) => [leader, ...rest]),
  scenario('kill-leader-of-5', 5, ({ leader }) => [leader]),
  scenario('kill-majority-of-5', 5, ({ leader, rest }) => [leader, ...rest.slice(0, 2)]),
  { name: 'rolling-restart', size: 3, run: restartOneByOne },
];

function scenario(
  name: string,
  size: number,
  victimsOf: (cluster: { readonly leader: ClusterMember; readonly rest: readonly ClusterMember[] }) => readonly ClusterMember[],
): Scenario {
  return {
    name,
    size,
    rounds: 3,
    async run({ cluster, workload, electionMs, rounds, lasts, note }) {
      const waits: number[] = [];
      for (let round = 0; round < rounds; round++) {
        const victims = victimsOf(await leaderAndRest(cluster));
        const others = cluster.members.filter((member) => !victims.includes(member));
        await Promise.all(victims.map((member) => member.kill()));
        const killedAt = performance.now();
        if (victims.length * 2 < cluster.members.length) {
          await workload.changesThrough(others.map(({ endpoint }) => endpoint));
          waits.push(performance.now() - killedAt);
        } else {
          // Without a majority nothing can be served, and the clients' calls fail for a while.
          await lasts(electionMs);
        }
        await Promise.all(victims.map((member) => member.restart()));
        await workload.changesThrough(cluster.endpoints);
      }
      if (waits.length > 0) note(`all other members served again after ${waits.map((ms) => `${ms.toFixed(0)} ms`).join(', ')}`);
    },
  };
}

/** Stops and restarts each member, as for an upgrade. A stopping leader hands over its leadership. */
async function restartOneByOne({ cluster, workload, note }: ScenarioContext): Promise<void> {
  const waits: number[] = [];
  for (const member of cluster.members) {
    const others = cluster.members.filter((other) => other !== member).map(({ endpoint }) => endpoint);
    await member.stop();
    const stoppedAt = performance.now();
    await workload.changesThrough(others);
    waits.push(performance.now() - stoppedAt);
    await member.restart();
    await workload.changesThrough(cluster.endpoints);
  }
  note(`the other members served again after ${waits.map((ms) => `${ms.toFixed(0)} ms`).join(', ')}`);
}
