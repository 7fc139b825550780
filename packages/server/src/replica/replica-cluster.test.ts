import { LeaseGrantRequest } from '@conclave/protocol';
import { StatusError } from '@conclave/wire';
import { describe, expect, it } from 'vitest';
import { type Member, ReplicaCluster } from '../../test/replica-cluster.ts';
import { badDisk } from '../refusal.ts';

/** `state` is the result or the error of the promise, or 'pending'. */
function track<T>(promise: Promise<T>): { state: T | StatusError | 'pending' } {
  const box: { state: T | StatusError | 'pending' } = { state: 'pending' };
  promise.then(
    (value) => {
      box.state = value;
    },
    (error: unknown) => {
      box.state = error as StatusError;
    },
  );
  return box;
}

/** Delay of a packet between the members. */
const linkMs = 1;

const etcdError = (text: string): unknown => expect.objectContaining({ message: `etcdserver: ${text}` });

function puts(cluster: ReplicaCluster): (readonly string[])[] {
  return [...cluster.members.values()].map(({ machine }) => machine.state.puts);
}

async function putAll(cluster: ReplicaCluster, member: Member, count: number): Promise<void> {
  for (let at = 0; at < count; at++) await cluster.runtime.run(cluster.put(member.id, `${member.id}/${at}`));
}

/** Reads all puts behind a read barrier. `state` is the result, the error, or 'pending'. */
function read(member: Member): { state: StatusError | 'pending' | readonly string[] } {
  const box: { state: StatusError | 'pending' | readonly string[] } = { state: 'pending' };
  member.replica.readBarrier((error) => {
    box.state = error ?? member.machine.state.puts;
  });
  return box;
}

describe('commit messages', () => {
  /** Returns a cluster after a stream of 100 puts at one member, and the receivers of its commit messages. */
  async function afterStream(role: 'leader' | 'follower'): Promise<{ cluster: ReplicaCluster; writer: Member; notified: bigint[] }> {
    const cluster = await ReplicaCluster.started();
    const writer = await cluster[role]();
    await cluster.settle();
    const notified: bigint[] = [];
    cluster.onPacket = ({ to, frames }) => {
      if (frames.some((frame) => frame.kind === 'raft' && frame.message.type === 'commit')) notified.push(to);
    };
    await putAll(cluster, writer, 100);
    return { cluster, writer, notified };
  }

  it('are mostly saved during a stream of writes', async () => {
    const { notified } = await afterStream('leader');
    expect(notified.length).toBeLessThan(50);
  });

  it('leave within 3 ms of the end of a stream', async () => {
    const { cluster } = await afterStream('leader');
    await cluster.runtime.advance(3 + linkMs);
    expect(puts(cluster).map(({ length }) => length)).toEqual([100, 100, 100]);
  });

  it('leave at once for a write after a pause', async () => {
    const { cluster, writer } = await afterStream('leader');
    await cluster.runtime.advance(10);
    await putAll(cluster, writer, 1);
    await cluster.runtime.advance(linkMs);
    expect(puts(cluster).map(({ length }) => length)).toEqual([101, 101, 101]);
  });

  it('leave at once for a follower that forwards the writes', async () => {
    const { cluster, writer } = await afterStream('follower');
    const durations = new Set<number>();
    for (let count = 0; count < 40; count++) {
      const startedAt = cluster.runtime.monotonic();
      await putAll(cluster, writer, 1);
      durations.add(cluster.runtime.monotonic() - startedAt);
    }
    expect(durations.size).toBe(1);
  });
});

describe('requests', () => {
  it('answers a request on the member that received it, and applies it on all members', async () => {
    const cluster = await ReplicaCluster.started();
    const results = await cluster.runtime.run(Promise.all([1n, 2n, 3n].map((id) => cluster.put(id, `from ${id}`))));
    expect(results.every((result) => /^put#\d+$/.test(result))).toBe(true);
    await cluster.settle();
    for (const state of puts(cluster)) expect([...state].sort()).toEqual(['from 1', 'from 2', 'from 3']);
  });

  it('limits the unapplied entries of a follower whose state machine is full', async () => {
    const cluster = await ReplicaCluster.started({ limits: { maxUnappliedBytes: 2000 } });
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    follower.machine.isFull = true;
    for (let at = 0; at < 100; at++) await cluster.runtime.run(cluster.put(leader.id, `${at}`.padEnd(100, '.')));
    await cluster.runtime.advance(2000);
    const waiting = follower.replica.committedIndex - follower.replica.appliedIndex;
    expect(waiting * 100).toBeGreaterThan(1000);
    expect(waiting * 100).toBeLessThanOrEqual(2000);
    follower.machine.makeRoom();
    await cluster.settle();
    expect(follower.machine.state.puts).toEqual(leader.machine.state.puts);
    expect(cluster.failures).toEqual([]);
  });

  it('sends the requests of one turn to each member in a single packet', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    await cluster.settle();
    const packets: number[] = [];
    cluster.onPacket = (packet) => {
      if (packet.from !== leader.id) return;
      expect(packet).toMatchObject({ incarnation: 1, durableIndex: 4, commitIndex: 4 });
      packets.push(
        packet.frames.flatMap((frame) => (frame.kind === 'raft' && frame.message.type === 'appendEntries' ? frame.message.entries : []))
          .length,
      );
    };
    for (let at = 0; at < 50; at++) void cluster.put(leader.id, `${at}`);
    await cluster.runtime.advance(0);
    expect(packets).toEqual([50, 50]);
  });

  it('commits a request while the disk of the leader is briefly stuck, without an election', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    await cluster.settle();
    leader.disk.isStuck = true;
    const put = track(cluster.put(leader.id, 'a'));
    await cluster.runtime.advance(600);
    expect(leader.replica.isLeader).toBe(true);
    const others = [...cluster.members.values()].filter(({ id }) => id !== leader.id);
    for (const { machine } of others) expect(machine.state.puts).toEqual(['a']);
    // The leader applies no entry that its own disk does not have.
    expect(put.state).toBe('pending');
    leader.disk.unstick();
    await cluster.runtime.advance(10);
    expect(put.state).toBe('put#5');
  });

  it('proposes requests that were lost with the leader to the next leader, and applies them once', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const others = [...cluster.members.values()].filter(({ id }) => id !== leader.id);
    cluster.crash(leader.id);
    const names = others.map(({ id }) => `lost ${id}`);
    const lost = others.map(({ id }, at) => track(cluster.put(id, names[at]!)));
    await cluster.runtime.advance(4000);
    await cluster.settle();
    for (const { state } of lost) expect(state).toMatch(/^put#/);
    for (const applied of puts(cluster)) expect([...applied].sort()).toEqual([...names].sort());
  });

  it('fails a lost request after the request timeout, with an unknown outcome', async () => {
    const cluster = await ReplicaCluster.started();
    const follower = await cluster.follower();
    cluster.isDelivered = (frame) => frame.kind !== 'raft' || frame.message.type !== 'propose';
    const lost = track(cluster.put(follower.id, 'lost'));
    await cluster.runtime.advance(6999);
    expect(lost.state).toBe('pending');
    await cluster.runtime.advance(200);
    expect(lost.state).toEqual(etcdError('request timed out'));
    expect((lost.state as StatusError).trailers).toEqual({});
  });

  it('forwards a request again that was lost with its connection, until the next connection takes it', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    cluster.link(follower.id, leader.id, { isCut: true, isReported: true });
    const lost = track(cluster.put(follower.id, 'lost'));
    await cluster.runtime.advance(500);
    cluster.heal();
    await cluster.runtime.advance(200);
    expect(lost.state).toMatch(/^put#/);
    for (const applied of puts(cluster)) expect(applied).toEqual(['lost']);
  });

  it('applies a request once that had reached the leader before its connection broke', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    let copies = 0;
    cluster.onPacket = ({ frames }) => {
      copies += frames.filter((frame) => frame.kind === 'raft' && frame.message.type === 'propose').length;
    };
    cluster.link(leader.id, follower.id, { isCut: true });
    const arrived = track(cluster.put(follower.id, 'arrived'));
    await cluster.runtime.advance(100);
    cluster.reportLoss(follower.id, leader.id);
    await cluster.runtime.advance(500);
    cluster.heal();
    await cluster.runtime.advance(500);
    expect(copies).toBe(2);
    expect(arrived.state).toMatch(/^put#/);
    for (const applied of puts(cluster)) expect(applied).toEqual(['arrived']);
  });

  it('does not forward a request again after its deadline', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    cluster.link(follower.id, leader.id, { isCut: true, isReported: true });
    track(follower.replica.propose('put', Uint8Array.of(1), { deadline: cluster.runtime.monotonic() + 200 }));
    await cluster.runtime.advance(500);
    cluster.heal();
    await cluster.runtime.advance(1000);
    for (const applied of puts(cluster)) expect(applied).toEqual([]);
  });

  it('proposes a request that arrives during an election to the next leader', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    cluster.crash(leader.id);
    const [other] = cluster.members.values();
    await cluster.runtime.runUntil(() => other!.replica.leader === 0n);
    expect(await cluster.runtime.run(cluster.put(other!.id, 'a'))).toMatch(/^put#/);
  });

  it('fails a request as not applied when there is no leader for the request timeout', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const [other, another] = [...cluster.members.values()].filter(({ id }) => id !== leader.id);
    cluster.crash(leader.id);
    cluster.crash(another!.id);
    await cluster.runtime.runUntil(() => other!.replica.leader === 0n);
    const put = track(cluster.put(other!.id, 'a'));
    await cluster.runtime.advance(7100);
    expect(put.state).toEqual(etcdError('request timed out'));
    expect((put.state as StatusError).trailers).toEqual({ 'conclave-outcome': 'not-applied' });
  });
});

describe('linearizable reads', () => {
  it('see every acknowledged write, on every member', async () => {
    const cluster = await ReplicaCluster.started();
    cluster.faults = { isCut: false, loss: 0, duplication: 0, delayMs: [1, 30] };
    for (let round = 0; round < 20; round++) {
      const writer = BigInt(1 + (round % 3));
      await cluster.runtime.run(cluster.put(writer, `${round}`));
      const reads = [...cluster.members.values()].map(read);
      await cluster.runtime.advance(300);
      for (const { state } of reads) expect(state).toContain(`${round}`);
    }
  });

  it('are not served by a partitioned leader before it has rejoined', async () => {
    const cluster = await ReplicaCluster.started();
    const old = await cluster.leader();
    cluster.isolate(old.id);
    const stale = read(old);
    const [other] = [...cluster.members.values()].filter(({ id }) => id !== old.id);
    await cluster.runtime.runUntil(() => other!.replica.leader !== old.id && other!.replica.leader !== 0n);
    await cluster.runtime.run(cluster.put(other!.id, 'new'));
    expect(stale.state).toBe('pending');
    cluster.isolate(old.id, false);
    await cluster.runtime.runUntil(() => stale.state !== 'pending');
    expect(stale.state).toEqual(['new']);
  });

  it('are served by a follower with a high latency to the leader', async () => {
    const cluster = await ReplicaCluster.started();
    cluster.faults = { isCut: false, loss: 0, duplication: 0, delayMs: [150, 150] };
    await cluster.runtime.advance(1000);
    await cluster.settle();
    const far = read(await cluster.follower());
    await cluster.runtime.advance(1000);
    expect(far.state).toEqual([]);
  });

  it('recover from a lost response with the next response, or by repeating the request', async () => {
    const cluster = await ReplicaCluster.started();
    const follower = await cluster.follower();
    let lost = 0;
    cluster.isDelivered = (frame) => {
      const isLost = frame.kind === 'raft' && frame.message.type === 'readIndexResponse' && lost++ === 0;
      return !isLost;
    };
    const first = read(follower);
    await cluster.runtime.advance(100);
    expect(first.state).toBe('pending');
    const second = read(follower);
    await cluster.runtime.advance(100);
    expect([first.state, second.state]).toEqual([[], []]);
    lost = 0;
    const third = read(follower);
    await cluster.runtime.advance(300);
    expect(third.state).toBe('pending');
    await cluster.runtime.advance(500);
    expect(third.state).toEqual([]);
  });

  it('are requested again when the leader changes', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    cluster.isDelivered = (frame) => frame.kind !== 'raft' || frame.message.type !== 'readIndexResponse';
    const waiting = read(follower);
    await cluster.runtime.advance(10);
    cluster.isDelivered = () => true;
    cluster.crash(leader.id);
    await cluster.settle();
    await cluster.runtime.advance(10);
    expect(waiting.state).toEqual([]);
  });
});

describe('leases', () => {
  const grant = (id: bigint, ttl: number): Uint8Array => LeaseGrantRequest.encode({ id, ttl });

  async function granted(ttl: number): Promise<{ cluster: ReplicaCluster; leader: Member; follower: Member }> {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    await cluster.runtime.run(leader.replica.propose('leaseGrant', grant(7n, ttl)));
    await cluster.settle();
    return { cluster, leader, follower: await cluster.follower() };
  }

  it('renews a lease and reads its remaining time on any member', async () => {
    const { cluster, leader, follower } = await granted(5);
    const { runtime } = cluster;
    for (let round = 0; round < 5; round++) {
      await runtime.advance(4000);
      const { replica } = round % 2 === 0 ? follower : leader;
      expect((await runtime.run(replica.leaseRemaining(7n)))?.remainingSeconds).toBeLessThanOrEqual(1);
      expect(await runtime.run(replica.renewLease(7n))).toBe(5);
      expect(await runtime.run(replica.leaseRemaining(7n))).toEqual({ remainingSeconds: 4, grantedSeconds: 5 });
    }
    await runtime.advance(5100);
    for (const { machine } of cluster.members.values()) expect(machine.state.leases.size).toBe(0);
    expect(await runtime.run(follower.replica.renewLease(7n))).toBe(0);
    expect(await runtime.run(follower.replica.leaseRemaining(7n))).toBeUndefined();
  });

  it('restarts the TTL plus an election timeout when a new leader is elected', async () => {
    const { cluster, leader } = await granted(5);
    const { runtime } = cluster;
    await runtime.advance(4000);
    cluster.crash(leader.id);
    const next = await cluster.leader();
    await cluster.settle();
    await runtime.advance(5900);
    expect(next.machine.state.leases.size).toBe(1);
    await runtime.advance(300);
    expect(next.machine.state.leases.size).toBe(0);
  });

  it('keeps a renewed lease when a partitioned former leader rejoins', async () => {
    const { cluster, leader } = await granted(5);
    const { runtime } = cluster;
    cluster.isolate(leader.id);
    const [other] = [...cluster.members.values()].filter(({ id }) => id !== leader.id);
    await runtime.runUntil(() => other!.replica.leader !== leader.id && other!.replica.leader !== 0n);
    for (let round = 0; round < 4; round++) {
      await runtime.advance(3000);
      expect(await runtime.run(other!.replica.renewLease(7n))).toBe(5);
    }
    expect(leader.replica.leases.remainingSeconds(7n)).toBeUndefined();
    cluster.isolate(leader.id, false);
    await cluster.settle();
    await runtime.advance(1000);
    for (const { machine } of cluster.members.values()) expect(machine.state.leases.size).toBe(1);
  });

  it('renews a lease on the next leader when the leader crashes', async () => {
    const { cluster, leader, follower } = await granted(10);
    cluster.crash(leader.id);
    const renewal = track(follower.replica.renewLease(7n));
    await cluster.runtime.runUntil(() => renewal.state !== 'pending');
    expect(renewal.state).toBe(10);
  });

  it('rejects a renewal when there is no leader for the request timeout', async () => {
    const { cluster, leader, follower } = await granted(60);
    for (const id of [1n, 2n, 3n]) if (id !== follower.id) cluster.crash(id);
    await cluster.runtime.runUntil(() => follower.replica.leader !== leader.id);
    const renewal = track(follower.replica.renewLease(7n));
    await cluster.runtime.advance(7200);
    expect(renewal.state).toEqual(etcdError('no leader'));
  });
});

describe('leadership transfer', () => {
  it('makes the requested voter the leader, and rejects other targets', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    await cluster.runtime.run(leader.replica.transferLeadership(follower.id));
    expect(follower.replica.isLeader).toBe(true);
    await expect(leader.replica.transferLeadership(follower.id)).rejects.toEqual(etcdError('not leader'));
    await expect(follower.replica.transferLeadership(99n)).rejects.toEqual(etcdError('bad leader transferee'));
    await cluster.runtime.run(follower.replica.transferLeadership(follower.id));
  });

  it('fails when the target is unreachable, and the leader continues to serve requests', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    cluster.isolate(follower.id);
    const moved = track(leader.replica.transferLeadership(follower.id));
    const put = track(cluster.put(leader.id, 'a'));
    await cluster.runtime.runUntil(() => moved.state !== 'pending');
    expect(moved.state).toEqual(etcdError('request timed out, leader transfer took too long'));
    await cluster.runtime.advance(200);
    expect(put.state).toMatch(/^put#/);
  });

  it('happens within 200 ms when the leader is stopped', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    await putAll(cluster, leader, 3);
    const waiting = track(cluster.put(leader.id, 'last'));
    const begin = cluster.runtime.monotonic();
    await cluster.stop(leader.id);
    expect(waiting.state).toMatch(/^put#/);
    const next = [...cluster.members.values()].find(({ replica }) => replica.isLeader);
    expect(next).toBeDefined();
    expect(cluster.runtime.monotonic() - begin).toBeLessThan(200);
  });

  it('happens also when the leader is stopped just after its quorum check', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    cluster.faults = { isCut: false, loss: 0, duplication: 0, delayMs: [40, 40] };
    await cluster.runtime.runUntil(() => leader.replica.progress().every(({ isActive }) => !isActive));
    await cluster.stop(leader.id);
    expect((await cluster.leader()).replica.term).toBe(leader.replica.term);
  });
});

describe('membership changes', () => {
  it('adds a learner, which catches up and is promoted', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    await putAll(cluster, leader, 5);
    expect(await cluster.runtime.run(cluster.change((await cluster.follower()).id, { type: 'addLearner', member: 4n }))).toMatch(
      /^addLearner#/,
    );
    const joiner = cluster.start(4n);
    await cluster.settle();
    expect(joiner.replica.isLearner).toBe(true);
    expect(joiner.machine.state).toEqual(leader.machine.state);
    expect(joiner.events).toContain('membership');
    await cluster.runtime.run(cluster.change(4n, { type: 'addVoter', member: 4n }));
    await cluster.settle();
    expect(joiner.replica.role).toBe('follower');
    expect(leader.machine.state.confState).toEqual({ voters: [1n, 2n, 3n, 4n], learners: [] });
  });

  it('accepts concurrent changes, and applies them one after another', async () => {
    const cluster = await ReplicaCluster.started();
    for (const { id } of [await cluster.leader(), await cluster.follower()]) {
      const first = id * 100n;
      const changes = [0n, 1n, 2n].map((at) => cluster.change(id, { type: 'addLearner', member: first + at }));
      const results = await cluster.runtime.run(Promise.all(changes));
      expect(results.every((result) => result.startsWith('addLearner#'))).toBe(true);
    }
  });

  it('does not report a change that is refused on apply', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    await cluster.runtime.run(cluster.change(leader.id, { type: 'addLearner', member: 4n }));
    expect(await cluster.runtime.run(cluster.change(leader.id, { type: 'addLearner', member: 4n }))).toBe('refused');
    expect(leader.events.filter((event) => event === 'membership')).toHaveLength(4);
  });

  it('removes a follower, which applies and reports its own removal', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const follower = await cluster.follower();
    expect(await cluster.runtime.run(cluster.change(leader.id, { type: 'remove', member: follower.id }))).toMatch(/^remove#/);
    await cluster.runtime.runUntil(() => follower.events.includes('removed'));
    expect(follower.machine.state.removed).toEqual([follower.id]);
    await cluster.stop(follower.id);
    await putAll(cluster, leader, 3);
    await cluster.settle();
  });

  it('removes the leader, and the others elect a new one', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    expect(await cluster.runtime.run(cluster.change(leader.id, { type: 'remove', member: leader.id }))).toMatch(/^remove#/);
    await cluster.runtime.runUntil(() => leader.events.includes('removed'));
    expect(leader.replica.isLeader).toBe(false);
    await cluster.stop(leader.id);
    const next = await cluster.leader();
    expect(next.machine.state.confState.voters).not.toContain(leader.id);
    await putAll(cluster, next, 3);
    await cluster.settle();
  });

  it('informs a member that was removed while it was down, without disturbing the leader', async () => {
    const cluster = await ReplicaCluster.started();
    const leader = await cluster.leader();
    const { id } = await cluster.follower();
    cluster.crash(id);
    await cluster.runtime.run(cluster.change(leader.id, { type: 'remove', member: id }));
    await cluster.settle();
    const { term } = leader.replica;
    const back = cluster.start(id);
    await cluster.runtime.runUntil(() => back.events.includes('removed'));
    await cluster.runtime.advance(5000);
    expect(back.events.filter((event) => event !== 'membership')).toEqual(['removed']);
    expect([leader.replica.isLeader, leader.replica.term]).toEqual([true, term]);
    await expect(back.replica.propose('put', new Uint8Array(1))).rejects.toEqual(etcdError('server stopped'));
  });

  it('makes the last remaining voter the leader at once', async () => {
    const cluster = await ReplicaCluster.started({ size: 2 });
    const leader = await cluster.leader();
    const other = leader.id === 1n ? 2n : 1n;
    await cluster.runtime.run(cluster.change(leader.id, { type: 'remove', member: leader.id }));
    await cluster.runtime.runUntil(() => cluster.member(other).replica.isLeader, { deadlineMs: 300 });
  });
});

describe('calls between members', () => {
  const body = new Uint8Array([1, 2, 3]);

  it('return the response or the error of the called member', async () => {
    const cluster = await ReplicaCluster.started();
    const { replica } = cluster.member(2n);
    replica.onCall('hashKv', (request, from) => Promise.resolve(new Uint8Array([...request, Number(from)])));
    const refused = new StatusError(9, 'etcdserver: can only promote a learner member which is in sync with leader');
    replica.onCall('memberPromote', () => Promise.reject(refused));
    const caller = cluster.member(1n).replica;
    expect(await cluster.runtime.run(caller.call(2n, 'hashKv', body))).toEqual(new Uint8Array([1, 2, 3, 1]));
    const promotion = track(caller.call(2n, 'memberPromote', body));
    await cluster.runtime.advance(10);
    expect(promotion.state).toEqual(etcdError('can only promote a learner member which is in sync with leader'));
  });

  it('fail as a timeout when the called member has a bad disk', async () => {
    const cluster = await ReplicaCluster.started();
    cluster.member(2n).replica.onCall('memberPromote', () => Promise.reject(badDisk('not-applied')));
    const promotion = track(cluster.member(1n).replica.call(2n, 'memberPromote', body));
    await cluster.runtime.advance(10);
    expect(promotion.state).toEqual(etcdError('request timed out'));
  });

  it('are handled once when they arrive twice', async () => {
    const cluster = await ReplicaCluster.started();
    cluster.faults = { isCut: false, loss: 0, duplication: 1, delayMs: [1, 20] };
    let count = 0;
    cluster.member(2n).replica.onCall('hashKv', () => {
      count += 1;
      return Promise.resolve(body);
    });
    await cluster.runtime.run(cluster.member(1n).replica.call(2n, 'hashKv', body));
    await cluster.runtime.advance(100);
    expect(count).toBe(1);
  });

  it('time out when the member is unreachable', async () => {
    const cluster = await ReplicaCluster.started();
    cluster.isolate(2n);
    const call = track(cluster.member(1n).replica.call(2n, 'hashKv', body));
    await cluster.runtime.advance(7200);
    expect(call.state).toEqual(etcdError('request timed out'));
  });
});

describe('a member whose disk was restored to an earlier state', () => {
  interface RestoredDisk {
    readonly cluster: ReplicaCluster;
    readonly leader: Member;
    readonly other: Member;
    /** The member with the restored disk. */
    readonly restored: Member;
  }

  /**
   * Restores the disk of a follower to its state before the last five puts and `restarts` restarts, and starts the follower. If
   * `isNewLeader`, another member has become leader before that.
   */
  async function restoreDisk(restarts: number, isNewLeader = true): Promise<RestoredDisk> {
    const cluster = await ReplicaCluster.started();
    const old = await cluster.leader();
    const { id, disk } = await cluster.follower();
    await putAll(cluster, old, 5);
    await cluster.settle();
    const image = disk.image;
    for (let count = 0; count < restarts; count++) {
      cluster.crash(id);
      cluster.start(id);
      await cluster.settle();
    }
    for (let count = 0; count < 5; count++) await cluster.runtime.run(cluster.put(old.id, `lost ${count}`));
    await cluster.settle();
    await cluster.runtime.advance(3000);
    cluster.crash(id);
    const follower = await cluster.follower();
    if (isNewLeader) await cluster.runtime.run(old.replica.transferLeadership(follower.id));
    await cluster.runtime.advance(3000);
    cluster.replaceDisk(id, image);
    const [leader, other] = isNewLeader ? [follower, old] : [old, follower];
    return { cluster, leader, other, restored: cluster.start(id) };
  }

  // The member starts with a new incarnation after 0 restarts, with the same one after 1, and with an earlier one after 3.
  it.each([0, 1, 3])('receives no entries and does not count for a majority, after %i restarts', async (restarts) => {
    const { cluster, leader, other, restored } = await restoreDisk(restarts);
    const { term } = leader.replica;
    await cluster.runtime.advance(10_000);
    expect(restored.machine.state.puts).not.toContain('lost 0');
    expect([leader.replica.isLeader, leader.replica.term]).toEqual([true, term]);
    expect(new Set(cluster.errors).size).toBe(1);
    expect(cluster.errors[0]).toContain('came back with less than it had');
    const sent: bigint[] = [];
    cluster.onPacket = ({ to }) => sent.push(to);
    await cluster.runtime.advance(3000);
    expect(sent).not.toContain(restored.id);
    // Without the other member, the leader has no majority.
    cluster.crash(other.id);
    const put = track(cluster.put(leader.id, 'not safe'));
    await cluster.runtime.advance(7200);
    expect(put.state).toEqual(etcdError('request timed out'));
  });

  it('stays refused after the other members have restarted', async () => {
    const { cluster, leader, other, restored } = await restoreDisk(1);
    for (const { id } of [leader, other]) {
      cluster.crash(id);
      cluster.start(id);
    }
    await cluster.runtime.advance(10_000);
    expect(restored.machine.state.puts).not.toContain('lost 0');
    expect((await cluster.leader()).id).not.toBe(restored.id);
  });

  it('is refused by the leader that it followed before', async () => {
    const { cluster, leader, restored } = await restoreDisk(0, false);
    await cluster.runtime.advance(10_000);
    expect(restored.machine.state.puts).not.toContain('lost 0');
    expect(leader.replica.progress().find(({ member }) => member === restored.id)?.isActive).toBe(false);
    expect(new Set(cluster.errors).size).toBe(1);
  });

  it('learns of its removal', async () => {
    const { cluster, leader, restored } = await restoreDisk(1);
    await cluster.runtime.advance(5000);
    await cluster.runtime.run(cluster.change(leader.id, { type: 'remove', member: restored.id }));
    await cluster.runtime.advance(10_000);
    expect(restored.events).toContain('removed');
  });
});

it('accepts a member that restarts with its disk intact', async () => {
  const cluster = await ReplicaCluster.started();
  const leader = await cluster.leader();
  const { id } = await cluster.follower();
  for (let count = 0; count < 5; count++) {
    await putAll(cluster, leader, 2);
    cluster.crash(id);
    await cluster.runtime.advance(3000);
    cluster.start(id);
    await cluster.settle();
  }
  expect(cluster.errors).toEqual([]);
});
