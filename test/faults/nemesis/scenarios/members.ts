import { type ClusterMember, eventually, within } from '@conclave/testkit';
import { leaderAndRest, linksOf, type Scenario, type ScenarioContext } from '../scenario.ts';

/** Adds, removes and moves members, and leaves members behind until they need a snapshot. */
export const members: readonly Scenario[] = [
  { name: 'replace-members', size: 3, rounds: 50, roundsInShort: 4, run: replace },
  { name: 'move-members', size: 3, rounds: 3, run: move },
  {
    name: 'snapshot-while-compacting',
    size: 3,
    rounds: 6,
    roundsInShort: 2,
    oursOnly: 'etcd keeps 5,000 entries for members that lag behind',
    workload: { historyKept: 60, padding: 2000 },
    prepare: () => ({ cluster: { hasLinks: true, flags: ['--snapshot-count', '20', '--snapshot-catchup-entries', '10'] } }),
    run: leaveBehind,
  },
];

/**
 * Replaces the oldest member, in turns in three ways: adds a learner and promotes it before the old member is removed, removes
 * the old member after killing it, or removes it while it runs. A removed member must not rejoin.
 */
async function replace(context: ScenarioContext): Promise<void> {
  const { cluster, workload, rounds, note } = context;
  const tookMs: number[] = [];
  for (let round = 0; round < rounds; round++) {
    const begunAt = performance.now();
    const old = cluster.members[0] as ClusterMember;
    if (round % 3 === 0) {
      const learner = await cluster.add({ isLearner: true });
      await cluster.promote(learner);
      await welcome(context, learner);
      await leave(context, old);
    } else {
      if (round % 3 === 1) await old.kill();
      await leave(context, old);
      await welcome(context, await cluster.add());
    }
    if (round < 3) await mustStayOut(old);
    await workload.changesThrough(cluster.endpoints);
    tookMs.push(performance.now() - begunAt);
  }
  const sorted = tookMs.toSorted((a, b) => a - b);
  note(
    `${rounds} members replaced, each in ${sorted[Math.floor(rounds / 2)]?.toFixed(0)} ms (median), at most ${sorted.at(-1)?.toFixed(0)} ms`,
  );
}

/**
 * Changes the peer addresses of the members, one at a time. Then kills another member, so that the moved one is needed for the
 * majority.
 */
async function move({ cluster, workload, rounds }: ScenarioContext): Promise<void> {
  for (let round = 0; round < rounds; round++) {
    const moved = cluster.members[round % cluster.members.length];
    const other = cluster.members[(round + 1) % cluster.members.length];
    if (moved === undefined || other === undefined) throw new Error('the cluster needs at least two members');
    await cluster.move(moved);
    await other.kill();
    const running = cluster.members.filter(({ isRunning }) => isRunning);
    await workload.changesThrough(running.map(({ endpoint }) => endpoint));
    await other.restart();
  }
}

async function welcome({ workload }: ScenarioContext, member: ClusterMember): Promise<void> {
  await workload.addMember(member.endpoint);
}

async function leave({ cluster, workload }: ScenarioContext, member: ClusterMember): Promise<void> {
  workload.removeMember(member.endpoint);
  await cluster.remove(member);
}

/**
 * Restarts a removed member, which must end by itself. It learns of its removal from its own log, or from the other members if it
 * was down at the time.
 */
async function mustStayOut(removed: ClusterMember): Promise<void> {
  // The member may report that it is ready before it learns of its removal, or end earlier.
  removed.restart().catch(() => {});
  await eventually(`${removed.name} restarts`, () => removed.isRunning);
  await within(`the removed member ${removed.name} ends after its restart`, removed.exited);
}

/** Lets a member miss so many entries that it needs a snapshot, which is transferred while the history is being compacted. */
async function leaveBehind({ cluster, workload, rounds, note }: ScenarioContext): Promise<void> {
  for (let round = 0; round < rounds; round++) {
    const { leader, rest } = await leaderAndRest(cluster);
    // Alternates between a killed member and a partitioned one, which clients still reach, and between a follower and the leader.
    const behind = round % 4 < 2 ? (rest[0] as ClusterMember) : leader;
    const others = cluster.members.filter((member) => member !== behind);
    if (round % 2 === 0) await behind.kill();
    else
      linksOf(cluster).partition(
        [behind.name],
        others.map(({ name }) => name),
      );
    await workload.changesThrough(others.map(({ endpoint }) => endpoint));
    await workload.changes(200);
    linksOf(cluster).heal({ isLost: true });
    if (round % 2 === 0) await behind.restart();
    await workload.changesThrough(cluster.endpoints);
  }
  const installed = cluster.members.reduce((sum, { output }) => sum + output.split('snapshot transferred').length - 1, 0);
  note(`${installed} snapshots were transferred`);
  if (installed === 0) throw new Error('invalid: no snapshot was ever needed');
}
