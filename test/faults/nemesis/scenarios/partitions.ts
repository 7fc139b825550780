import type { ClusterMember, PeerLinks, ProcessCluster } from '@conclave/testkit';
import { leaderAndRest, linksOf, type Scenario } from '../scenario.ts';

interface Sides {
  readonly leader: string;
  readonly rest: readonly string[];
}

/** Blocks connections between members, in one or both directions. Clients still reach all members. */
export const partitions: readonly Scenario[] = [
  // Clients still reach the old leader. It must not serve stale reads to them.
  partition('partition-leader', 3, (links, { leader, rest }) => links.partition([leader], rest)),
  partition('partition-leader-cut', 3, (links, { leader, rest }) => links.partition([leader], rest, 'cut')),
  partition('partition-minority-of-5', 5, (links, { leader, rest }) => links.partition([leader, ...rest.slice(0, 1)], rest.slice(1))),
  // The leader receives messages, but its own are lost.
  partition('mute-leader', 3, (links, { leader, rest }) => links.block([leader], rest)),
  // The leader's heartbeats arrive, but the responses are lost.
  partition('deaf-leader', 3, (links, { leader, rest }) => links.block(rest, [leader])),
  // The follower must not depose the leader, neither by elections that it cannot win nor when it reconnects.
  partition('deaf-follower', 3, (links, { leader, rest }) => links.block([leader, ...rest.slice(1)], rest.slice(0, 1))),
  // Every member reaches a majority, each a different one.
  partition('majorities-ring', 5, (links, { leader, rest }) => {
    const ring = [leader, ...rest];
    ring.forEach((name, at) => {
      const far = [ring[(at + 2) % 5] as string, ring[(at + 3) % 5] as string];
      links.partition([name], far);
    });
  }),
  // The leader and one follower do not reach each other, but both reach the third member.
  partition('partial-partition', 3, (links, { leader, rest }) => links.partition([leader], rest.slice(0, 1))),
  {
    name: 'slow-links',
    size: 3,
    prepare: () => ({ cluster: { hasLinks: true } }),
    async run({ cluster, workload }) {
      for (const from of cluster.names) for (const to of cluster.names) linksOf(cluster).setRule(from, to, { delayMs: 50, jitterMs: 50 });
      await workload.changes(200);
      linksOf(cluster).heal();
      await workload.changesThrough(cluster.endpoints);
    },
  },
];

function partition(name: string, size: number, apply: (links: PeerLinks, sides: Sides) => void): Scenario {
  return {
    name,
    size,
    rounds: 2,
    prepare: () => ({ cluster: { hasLinks: true } }),
    async run({ cluster, workload, electionMs, rounds, lasts, note }) {
      const gaps: number[] = [];
      for (let round = 0; round < rounds; round++) {
        const { leader, rest } = await leaderAndRest(cluster);
        apply(linksOf(cluster), { leader: leader.name, rest: rest.map((member) => member.name) });
        const begunAt = performance.now();
        await progress(cluster, workload.changes(50));
        gaps.push(performance.now() - begunAt);
        await lasts(3 * electionMs);
        // Blocked messages are delivered late in even rounds, and lost in odd ones.
        linksOf(cluster).heal({ isLost: round % 2 === 1 });
        await workload.changesThrough(cluster.endpoints);
      }
      note(`50 changes took ${gaps.map((ms) => `${ms.toFixed(0)} ms`).join(', ')}`);
    },
  };
}

/** Waits for changes, which all these partitions leave possible: some majority of the members can always elect a leader. */
async function progress({ members }: ProcessCluster, changes: Promise<void>): Promise<void> {
  try {
    await changes;
  } catch (error) {
    const statuses = await Promise.all(members.map((member: ClusterMember) => member.status()));
    const views = statuses.map((status, at) => `${members[at]?.name}: term ${status?.raftTerm}, leader ${status?.leader.toString(16)}`);
    throw new Error(`no majority elected a leader (${views.join('; ')})`, { cause: error });
  }
}
