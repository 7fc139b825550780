import { eventually } from '@conclave/testkit';
import { leaderAndRest, type Scenario } from '../scenario.ts';

/** Pauses members for longer than an election takes, then resumes them. */
export const pauses: readonly Scenario[] = [
  {
    name: 'pause-leader',
    size: 3,
    rounds: 3,
    async run({ cluster, workload, electionMs, rounds, lasts }) {
      for (let round = 0; round < rounds; round++) {
        const { leader, rest } = await leaderAndRest(cluster);
        leader.pause();
        await workload.changesThrough(rest.map(({ endpoint }) => endpoint));
        await lasts(electionMs);
        // The old leader resumes with pending requests, and still believes that it leads.
        leader.resume();
        await workload.changesThrough(cluster.endpoints);
      }
    },
  },
  {
    name: 'pause-majority',
    size: 5,
    rounds: 2,
    async run({ cluster, workload, electionMs, rounds, lasts }) {
      for (let round = 0; round < rounds; round++) {
        const { leader, rest } = await leaderAndRest(cluster);
        const still = [leader, ...rest.slice(0, 2)];
        for (const member of still) member.pause();
        await lasts(3 * electionMs);
        for (const member of still) member.resume();
        await workload.changesThrough(cluster.endpoints);
      }
    },
  },
  {
    name: 'pause-in-turns',
    size: 3,
    async run({ cluster, workload, electionMs, lasts }) {
      // Resumes each member when the next one is paused, so that state from before the pause is always outdated.
      for (const member of [...cluster.members, ...cluster.members]) {
        member.pause();
        await lasts(1.5 * electionMs);
        member.resume();
      }
      await eventually('the cluster has a leader', () => cluster.leader());
      await workload.changesThrough(cluster.endpoints);
    },
  },
];
