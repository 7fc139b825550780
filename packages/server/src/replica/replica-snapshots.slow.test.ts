import { describe, expect, it } from 'vitest';
import { type LinkFaults, type Member, ReplicaCluster } from '../../test/replica-cluster.ts';
import type { SnapshotChunk } from '../transport/packet.ts';

const unreliableLink: LinkFaults = { isCut: false, loss: 0.25, duplication: 0.3, delayMs: [1, 20] };

interface Lagging {
  readonly cluster: ReplicaCluster;
  readonly leader: Member;
  /** A stopped member that needs a snapshot when it starts. */
  readonly id: bigint;
}

/** Stops a member, and writes until the others have compacted the entries that it lacks. */
async function lagging(
  options: { readonly seed?: number; readonly count?: number; readonly bytes?: number; readonly catchUpBytes?: number } = {},
): Promise<Lagging> {
  const { seed = 1, count = 30, bytes = 1, catchUpBytes = 1 << 24 } = options;
  const cluster = await ReplicaCluster.started({ seed, limits: { catchUpEntries: 5, catchUpBytes } });
  const leader = await cluster.leader();
  const { id } = await cluster.follower();
  cluster.crash(id);
  await write(cluster, leader, count, bytes);
  return { cluster, leader, id };
}

let written = 0;

async function write(cluster: ReplicaCluster, leader: Member, count: number, bytes = 1): Promise<void> {
  const puts = Array.from({ length: count }, () => {
    written += 1;
    return cluster.put(leader.id, `${written}`.padEnd(bytes, '.'));
  });
  await cluster.runtime.run(Promise.all(puts));
  // After a pause the applied state is durable, and the next put compacts the log.
  await cluster.runtime.advance(200);
  written += 1;
  await cluster.runtime.run(cluster.put(leader.id, `${written}`));
}

/** Snapshot operations of a member: open, close, received, abandoned or restored. */
const logOf = (member: Member, operation: string): string[] => member.snapshots.log.filter((line) => line.startsWith(operation));

function recordChunks(cluster: ReplicaCluster): SnapshotChunk[] {
  const chunks: SnapshotChunk[] = [];
  cluster.onPacket = ({ frames }) => {
    for (const frame of frames) if (frame.kind === 'snapshotChunk') chunks.push(frame);
  };
  return chunks;
}

async function expectCatchUp(cluster: ReplicaCluster, member: Member): Promise<void> {
  await cluster.settle();
  expect(logOf(member, 'restored')).not.toEqual([]);
  for (const other of cluster.members.values()) expect(member.machine.state).toEqual(other.machine.state);
  expect([...cluster.members.values()].flatMap(({ failures }) => failures)).toEqual([]);
}

describe('a member that lags behind the compacted log', () => {
  it('receives a snapshot, reports the restore, and continues from there', async () => {
    const { cluster, leader, id } = await lagging();
    const back = cluster.start(id);
    await expectCatchUp(cluster, back);
    expect(back.events.filter((event) => event !== 'membership')).toEqual([`restored ${leader.machine.appliedIndex}`]);
    await write(cluster, leader, 3);
    await cluster.settle();
    expect(logOf(leader, 'open')).toHaveLength(1);
    expect(logOf(leader, 'close')).toHaveLength(1);
  });

  it('needs one snapshot although the leader is written to all the time', async () => {
    const { cluster, leader, id } = await lagging({ count: 100 });
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => logOf(back, 'restored').length > 0);
    // The member continues from the snapshot, but takes no entries for a while, as when it has no room to apply them.
    cluster.isDelivered = (frame, { to }) =>
      to !== id || frame.kind !== 'raft' || frame.message.type !== 'appendEntries' || frame.message.entries.length === 0;
    for (let step = 0; step < 40; step++) {
      if (step === 20) cluster.isDelivered = () => true;
      await cluster.runtime.run(Promise.all([1, 2, 3, 4].map((n) => cluster.put(leader.id, `load ${step} ${n}`))));
      await cluster.runtime.advance(50);
    }
    await expectCatchUp(cluster, back);
    expect(logOf(leader, 'open')).toHaveLength(1);
  });

  it('never reports a lower durable index while the snapshot replaces its log', async () => {
    const { cluster, id } = await lagging();
    const reported: number[] = [];
    cluster.onPacket = ({ from, durableIndex }) => {
      if (from === id) reported.push(durableIndex);
    };
    await expectCatchUp(cluster, cluster.start(id));
    expect(reported.length).toBeGreaterThan(3);
    expect(reported).toEqual(reported.toSorted((a, b) => a - b));
  });

  it('does not report its uncommitted entries as committed while the snapshot replaces its log', async () => {
    const cluster = await ReplicaCluster.started({ limits: { catchUpEntries: 5 } });
    const old = await cluster.leader();
    const committed = old.replica.committedIndex;
    cluster.isolate(old.id);
    for (let count = 0; count < 40; count++) cluster.put(old.id, `alone ${count}`).catch(() => {});
    await cluster.runtime.runUntil(() => [...cluster.members.values()].some(({ id, replica }) => id !== old.id && replica.isLeader));
    await cluster.runtime.runUntil(() => !old.replica.isLeader);
    await write(cluster, await cluster.leader(), 60);
    const reported: number[] = [];
    cluster.onPacket = ({ from, durableIndex, commitIndex }) => {
      if (from === old.id && old.disk.image.marker === undefined) reported.push(Math.min(durableIndex, commitIndex));
    };
    cluster.heal();
    await expectCatchUp(cluster, old);
    expect(Math.max(...reported)).toBe(committed);
  });

  it.each([1, 2, 3, 4, 5, 6, 7, 8])(
    'receives the whole snapshot over a network that loses, duplicates and reorders packets, seed %i',
    async (seed) => {
      const { cluster, id } = await lagging({ seed, count: 100 });
      cluster.faults = unreliableLink;
      const back = cluster.start(id);
      await expectCatchUp(cluster, back);
    },
  );

  it('has at most 2.5 MB of a snapshot in transfer at any time', async () => {
    const { cluster, id } = await lagging({ count: 60, bytes: 100_000 });
    let sent = 0;
    let confirmed = 0;
    let maxInTransfer = 0;
    const ends: number[] = [];
    cluster.onPacket = ({ frames }) => {
      for (const frame of frames) {
        if (frame.kind === 'snapshotChunk') {
          sent += frame.bytes.length;
          ends[frame.sequence] = sent;
        }
        if (frame.kind === 'snapshotAck') confirmed = Math.max(confirmed, ends[frame.next - 1] ?? 0);
        maxInTransfer = Math.max(maxInTransfer, sent - confirmed);
      }
    };
    await expectCatchUp(cluster, cluster.start(id));
    expect(sent).toBeGreaterThan(5_500_000);
    expect(maxInTransfer).toBeLessThan(2_500_000);
  });

  it('continues the transfer when its connection recovers', async () => {
    const { cluster, leader, id } = await lagging({ count: 60, bytes: 100_000 });
    const chunks = recordChunks(cluster);
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => chunks.length > 15);
    cluster.isolate(id);
    await cluster.runtime.advance(5000);
    cluster.isolate(id, false);
    await expectCatchUp(cluster, back);
    expect(logOf(leader, 'open')).toHaveLength(1);
    expect(chunks.length).toBeLessThan(100);
  });

  it('receives a new snapshot after a crash during the transfer', async () => {
    const { cluster, leader, id } = await lagging({ count: 60, bytes: 100_000 });
    const chunks = recordChunks(cluster);
    cluster.start(id);
    await cluster.runtime.runUntil(() => chunks.length > 30);
    cluster.crash(id);
    await cluster.runtime.advance(500);
    await expectCatchUp(cluster, cluster.start(id));
    expect(logOf(leader, 'open')).toHaveLength(2);
  });

  it('receives a new snapshot from the next leader when leadership is transferred', async () => {
    const { cluster, leader, id } = await lagging({ count: 60, bytes: 100_000 });
    const chunks = recordChunks(cluster);
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => chunks.length > 15);
    const next = [...cluster.members.values()].find((member) => member.id !== leader.id && member.id !== id)!;
    await cluster.runtime.run(leader.replica.transferLeadership(next.id));
    expect(logOf(leader, 'close')).toHaveLength(1);
    await expectCatchUp(cluster, back);
    expect(logOf(back, 'received')).toHaveLength(1);
    expect(logOf(next, 'open')).toHaveLength(1);
  });

  it('refuses a damaged snapshot, and accepts a later one that is intact', async () => {
    const { cluster, id } = await lagging();
    const back = cluster.start(id);
    back.disk.isDamaging = true;
    await cluster.runtime.advance(3000);
    expect(logOf(back, 'received')).toEqual([]);
    expect(cluster.errors[0]).toContain('refused a damaged snapshot');
    back.disk.isDamaging = false;
    await expectCatchUp(cluster, back);
  });

  it('applies nothing and serves no reads while it restores the snapshot', async () => {
    const { cluster, leader, id } = await lagging();
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => logOf(back, 'received').length > 0);
    back.disk.isStuck = true;
    const before = back.machine.state;
    let seen: readonly string[] | undefined;
    back.replica.readBarrier(() => {
      seen = back.machine.state.puts;
    });
    await write(cluster, leader, 3);
    await cluster.runtime.advance(1000);
    expect([back.machine.state, seen]).toEqual([before, undefined]);
    back.disk.unstick();
    await expectCatchUp(cluster, back);
    expect(seen!.length).toBeGreaterThanOrEqual(30);
  });

  it('does not serve reads from its old state while it restores the snapshot', async () => {
    const cluster = await ReplicaCluster.started({ limits: { catchUpEntries: 5 } });
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    await write(cluster, leader, 3);
    await cluster.settle();
    // The ReadIndex response arrives during the restore, with an index that the old state has applied.
    cluster.link(leader.id, follower.id, { delayMs: [400, 400] });
    const { index } = follower.machine.state;
    const begin = cluster.runtime.monotonic();
    let seen = 0;
    follower.replica.readBarrier(() => {
      seen = follower.machine.state.index;
    });
    await cluster.runtime.advance(20);
    cluster.link(leader.id, follower.id, {});
    cluster.isDelivered = (frame, { to }) => to !== follower.id || frame.kind !== 'raft' || frame.message.type !== 'appendEntries';
    await write(cluster, leader, 30);
    cluster.isDelivered = () => true;
    await cluster.runtime.runUntil(() => logOf(follower, 'received').length > 0);
    follower.disk.isStuck = true;
    expect(cluster.runtime.monotonic() - begin).toBeLessThan(400);
    await cluster.runtime.advance(500);
    expect([follower.machine.state.index, seen]).toEqual([index, 0]);
    follower.disk.unstick();
    await cluster.runtime.runUntil(() => seen > 0);
    expect(seen).toBeGreaterThan(index);
  });

  it('drops its unapplied entries when it restores the snapshot', async () => {
    const cluster = await ReplicaCluster.started({ limits: { catchUpEntries: 5 } });
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    follower.machine.isFull = true;
    await write(cluster, leader, 3);
    cluster.isolate(follower.id);
    await write(cluster, leader, 30);
    cluster.isolate(follower.id, false);
    await cluster.runtime.runUntil(() => logOf(follower, 'restored').length > 0);
    await cluster.runtime.advance(10);
    follower.machine.makeRoom();
    await expectCatchUp(cluster, follower);
  });

  it('finishes a restore that a crash interrupted', async () => {
    const { cluster, id } = await lagging();
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => back.disk.image.marker !== undefined);
    expect(logOf(back, 'restored')).toEqual([]);
    const { marker, state } = cluster.crash(id);
    expect(state.index).toBeLessThan(marker!.index);
    const again = cluster.start(id);
    expect(again.replica.appliedIndex).toBe(marker!.index);
    await cluster.settle();
    expect(again.failures).toEqual([]);
  });

  it('sends its final confirmation again when it was lost', async () => {
    const { cluster, leader, id } = await lagging();
    let lost = 0;
    cluster.isDelivered = (frame, { from }) => {
      if (from !== id || frame.kind !== 'snapshotAck' || frame.next < 30 || lost >= 3) return true;
      lost += 1;
      return false;
    };
    await expectCatchUp(cluster, cluster.start(id));
    await cluster.runtime.advance(2000);
    expect(lost).toBe(3);
    expect(logOf(leader, 'open')).toHaveLength(1);
    expect(cluster.warnings).toEqual([]);
  });

  it('is sent no more chunks once it has caught up, even without a confirmation', async () => {
    const { cluster, leader, id } = await lagging();
    const chunks = recordChunks(cluster);
    cluster.isDelivered = (frame) => frame.kind !== 'snapshotAck';
    const back = cluster.start(id);
    // Confirmations of the snapshot are lost, responses of raft are not.
    await cluster.settle();
    await cluster.runtime.advance(1000);
    const { length } = chunks;
    await cluster.runtime.advance(20_000);
    expect(chunks).toHaveLength(length);
    expect(logOf(leader, 'close')).toHaveLength(1);
    expect(back.machine.state).toEqual(leader.machine.state);
  });
});

describe('a leader that sends snapshots', () => {
  it('keeps the log entries after a snapshot in transfer', async () => {
    const { cluster, leader, id } = await lagging({ count: 40, bytes: 100_000 });
    const chunks = recordChunks(cluster);
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => chunks.length > 2);
    cluster.isolate(id);
    await write(cluster, leader, 50);
    cluster.isolate(id, false);
    await expectCatchUp(cluster, back);
    expect(logOf(leader, 'open')).toHaveLength(1);
  });

  it('keeps the log entries after a delivered snapshot until the receiver has restored it', async () => {
    const { cluster, leader, id } = await lagging();
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => logOf(back, 'received').length > 0);
    back.disk.isStuck = true;
    for (let round = 0; round < 5; round++) await write(cluster, leader, 10);
    expect(logOf(leader, 'close')).toHaveLength(1);
    back.disk.unstick();
    await expectCatchUp(cluster, back);
    expect(logOf(leader, 'open')).toHaveLength(1);
  });

  it('starts a transfer over when too much is written during it', async () => {
    const { cluster, leader, id } = await lagging({ count: 40, bytes: 100_000, catchUpBytes: 100_000 });
    const chunks = recordChunks(cluster);
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => chunks.length > 2);
    cluster.isolate(id);
    await write(cluster, leader, 10, 100_000);
    expect(logOf(leader, 'close')).toHaveLength(1);
    cluster.isolate(id, false);
    await expectCatchUp(cluster, back);
    expect(logOf(leader, 'open').length).toBeGreaterThan(1);
  });

  it('sends at most two snapshots at once', async () => {
    const { cluster, leader } = await lagging({ count: 20, bytes: 100_000 });
    const learners = [11n, 12n, 13n, 14n];
    for (const member of learners) await cluster.runtime.run(cluster.change(leader.id, { type: 'addLearner', member }));
    for (const member of learners) cluster.start(member);
    let maxOpen = 0;
    const count = (): boolean => {
      maxOpen = Math.max(maxOpen, logOf(leader, 'open').length - logOf(leader, 'close').length);
      return learners.every((member) => logOf(cluster.member(member), 'restored').length > 0);
    };
    await cluster.runtime.runUntil(count);
    expect(maxOpen).toBe(2);
    await cluster.settle();
  });

  it('sends no snapshot to a member that lags by a few entries, even after a restart', async () => {
    const cluster = await ReplicaCluster.started({ limits: { catchUpEntries: 5 } });
    const leader = await cluster.leader();
    await write(cluster, leader, 20);
    const { id } = await cluster.follower();
    cluster.crash(id);
    await cluster.runtime.run(cluster.put(leader.id, 'a'));
    await cluster.runtime.run(cluster.put(leader.id, 'b'));
    for (const other of [1n, 2n, 3n]) {
      if (other === id) continue;
      cluster.crash(other);
      cluster.start(other);
    }
    await cluster.leader();
    const back = cluster.start(id);
    await cluster.settle();
    expect(logOf(back, 'received')).toEqual([]);
    expect(back.machine.state.puts).toContain('b');
  });
});
