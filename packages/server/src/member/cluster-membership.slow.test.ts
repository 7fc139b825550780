import { AlarmRequest_AlarmAction, AlarmType, Cluster, KV, Maintenance } from '@conclave/protocol';
import { SimulatedDisk } from '@conclave/testing/simulation';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { urlOf, VirtualCluster } from '../../test/virtual-cluster.ts';
import { firstEntryVersion, entryVersion as newestEntryVersion } from '../apply/entry.ts';
import type { ServerOptions } from './server-options.ts';

const encoder = new TextEncoder();

let world: VirtualCluster;
beforeEach(() => {
  world = new VirtualCluster();
});
afterEach(() => world.close());

const { memberAdd, memberPromote, memberRemove, memberUpdate } = Cluster.methods;

/** Adds a member that was removed again, with an empty data dir, and checks that it serves. */
async function addAgain(name: string): Promise<void> {
  world.lose(name);
  await world.until(async () => typeof (await world.call('a', memberAdd, { peerUrls: [urlOf(name)] })) !== 'string');
  await world.start([name], () => world.onDisk(name));
  expect(await world.list(name)).toHaveLength(3);
}

describe('a cluster', () => {
  it('starts with its founders, and each lists all of them', async () => {
    await world.start(['a', 'b', 'c']);
    const lists = [await world.list('a'), await world.list('b'), await world.list('c')];
    expect(lists[0]!.map(({ name }) => name).sort()).toEqual(['a', 'b', 'c']);
    expect(lists[1]).toEqual(lists[0]);
    expect(lists[2]).toEqual(lists[0]);
  });

  it.each(['leader', 'follower'] as const)('adds a learner, promotes it and removes a member, through a %s', async (role) => {
    await world.start(['a', 'b', 'c']);
    const door = world[role];
    await world.ask(door, KV.methods.put, { key: encoder.encode('before'), value: encoder.encode('1') });
    const { member } = await world.ask(door, memberAdd, { peerUrls: [urlOf('d')], isLearner: true });
    const id = member!.id;
    expect(await world.call(door, memberPromote, { id })).toBe('can only promote a learner member which is in sync with leader');
    await world.start(['d']);
    expect(world.at('d').memberId).toBe(id);
    expect((await world.ask('d', KV.methods.range, { key: encoder.encode('before'), serializable: true })).kvs).toHaveLength(1);
    expect(await world.call('d', KV.methods.range, { key: encoder.encode('before') })).toBe('rpc not supported for learner');
    const promoted = await world.ask(door, memberPromote, { id });
    expect(promoted.members.find((each) => each.id === id)).toMatchObject({ name: 'd', isLearner: false });
    expect((await world.ask('d', KV.methods.range, { key: encoder.encode('before') })).kvs).toHaveLength(1);

    const gone = [...world.servers.keys()].find((name) => name !== door && name !== 'd')!;
    const removed = await world.ask(door, memberRemove, { id: world.at(gone).memberId });
    expect(removed.members).toHaveLength(3);
    await expect(world.runtime.run(world.at(gone).failed)).rejects.toThrow('has been permanently removed from the cluster');
    await world.ask('d', KV.methods.put, { key: encoder.encode('after'), value: encoder.encode('1') });
    expect(await world.call(door, memberRemove, { id: world.at(gone).memberId })).toBe('member not found');
  });

  it('continues after its leader removes itself, and the leader answers the request first', async () => {
    await world.start(['a', 'b', 'c']);
    const { leader, follower } = world;
    const { memberId, failed } = world.at(leader);
    const { members } = await world.ask(leader, memberRemove, { id: memberId });
    expect(members).toHaveLength(2);
    await expect(world.runtime.run(failed)).rejects.toThrow(`member ${memberId.toString(16)} has been permanently removed`);
    await world.ask(follower, KV.methods.put, { key: encoder.encode('a'), value: encoder.encode('1') });
    expect(await world.list(follower)).toHaveLength(2);
  });

  it('changes the URLs of a member and nothing else', async () => {
    await world.start(['a', 'b']);
    const { memberId } = world.at('b');
    const before = (await world.list('a')).find(({ id }) => id === memberId)!;
    await world.ask('a', memberUpdate, { id: memberId, peerUrls: ['http://b:2381', 'http://b:2380'] });
    const after = (await world.list('b')).find(({ id }) => id === memberId)!;
    expect(after).toEqual({ ...before, peerUrls: ['http://b:2381', 'http://b:2380'] });
    expect(await world.call('a', memberUpdate, { id: memberId, peerUrls: [] })).toBe('given member URLs are invalid');
    expect(await world.call('a', memberUpdate, { id: memberId, peerUrls: ['nonsense'] })).toBe('given member URLs are invalid');
    expect(await world.call('a', memberUpdate, { id: memberId, peerUrls: [urlOf('a')] })).toBe('Peer URLs already exists');
  });

  it('grows from one member to three', async () => {
    await world.start(['a']);
    for (const name of ['b', 'c']) {
      const { member } = await world.ask('a', memberAdd, { peerUrls: [urlOf(name)] });
      await world.start([name]);
      expect(world.at(name).memberId).toBe(member!.id);
    }
    expect((await world.list('c')).map(({ name }) => name).sort()).toEqual(['a', 'b', 'c']);
    const { leader } = await world.ask('b', Maintenance.methods.status, {});
    expect(leader).toBe(world.at('a').memberId);
  });

  it('accepts an entry of a new version as soon as all members are ready', async () => {
    const names = ['a', 'b', 'c'];
    await world.start(names, (name) => world.onDisk(name, new SimulatedDisk({ runtime: world.runtime, latencyMs: () => 5 })));
    const raise = { action: AlarmRequest_AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE, memberId: 1n };
    expect(await world.call(world.follower, Maintenance.methods.alarm, raise)).toMatchObject({ alarms: [{ memberId: 1n }] });
  });

  it('logs no entry of a new version until all members are of the new release', async () => {
    const raise = { action: AlarmRequest_AlarmAction.ACTIVATE, alarm: AlarmType.NOSPACE, memberId: 1n };
    const options = (name: string, entryVersion: number): ServerOptions => ({ ...world.onDisk(name), entryVersion });
    await world.start(['a', 'b', 'c'], (name) => options(name, name === 'c' ? firstEntryVersion : newestEntryVersion));
    for (const name of ['a', 'b', 'c']) expect(await world.call(name, Maintenance.methods.alarm, raise)).toBe('not capable');
    await world.ask('c', KV.methods.put, { key: encoder.encode('a'), value: encoder.encode('1') });

    await world.stop('c');
    await world.start(['c'], (name) => options(name, newestEntryVersion));
    await world.until(async () => typeof (await world.call('a', Maintenance.methods.alarm, raise)) !== 'string');
    expect(await world.call('c', KV.methods.put, { key: encoder.encode('a') })).toBe('mvcc: database space exceeded');

    // The older release can no longer start: it would fail at entries that it does not know.
    await world.stop('c');
    await expect(world.start(['c'], (name) => options(name, firstEntryVersion))).rejects.toThrow(
      'the cluster has entries up to version 4, this program knows 1',
    );
  });

  it.each([
    ['the log', 5000],
    ['a snapshot', 5],
  ])('refuses a new member of a release that is too old for its entries, received by %s', async (_, snapshotCatchUpEntries) => {
    const raise = { alarm: AlarmType.NOSPACE, memberId: 1n };
    await world.start(['a', 'b', 'c'], () => ({ snapshotCatchUpEntries }));
    await world.until(
      async () =>
        typeof (await world.call('a', Maintenance.methods.alarm, { ...raise, action: AlarmRequest_AlarmAction.ACTIVATE })) !== 'string',
    );
    await world.ask('a', Maintenance.methods.alarm, { ...raise, action: AlarmRequest_AlarmAction.DEACTIVATE });
    for (let count = 0; count < 120; count++)
      await world.ask('a', KV.methods.put, { key: encoder.encode('a'), value: new Uint8Array(20_000) });
    await world.ask('a', memberAdd, { peerUrls: [urlOf('d')], isLearner: true });
    await expect(world.start(['d'], () => ({ snapshotCatchUpEntries, entryVersion: firstEntryVersion }))).rejects.toThrow(
      'the cluster has entries up to version 4, this program knows 1',
    );
  });

  it('reports its removal to a member that was down, when it starts again', async () => {
    await world.start(['a', 'b', 'c'], (name) => world.onDisk(name));
    const { memberId } = world.at('c');
    await world.stop('c');
    await world.ask('a', memberRemove, { id: memberId });
    for (const _ of ['told by the others', 'known by itself']) {
      await expect(world.start(['c'], (name) => world.onDisk(name))).rejects.toThrow('has been permanently removed from the cluster');
    }
    await world.ask('b', KV.methods.put, { key: encoder.encode('a'), value: encoder.encode('1') });
    await addAgain('c');
  });

  it.each([1, 2])(
    "is founded by the next start after a power failure left %i sectors of the founders' first write",
    async (sectorsKept) => {
      const names = ['a', 'b', 'c'];
      const cut = new Map<string, SimulatedDisk>();
      const watched = (name: string): SimulatedDisk => {
        const disk: SimulatedDisk = new SimulatedDisk({
          onOperation: ({ kind, path }) => {
            // The log file exists now; the next write has the founding entries.
            const isFirst = kind === 'write' && !cut.has(name) && disk.names('/data').includes('wal');
            if (isFirst && path.includes('/wal')) cut.set(name, disk.fork());
          },
        });
        return disk;
      };
      await world.start(names, (name) => world.onDisk(name, watched(name)));
      await world.close();

      world = new VirtualCluster();
      for (const disk of cut.values()) {
        disk.cutPower({
          keepsName: () => true,
          sector: (_path, offset) => (offset % 4096 < 512 * sectorsKept ? 'keep' : 'drop'),
          garbage: (length) => new Uint8Array(length),
        });
      }
      await world.start(names, (name) => world.onDisk(name, cut.get(name)));
      expect((await world.list('a')).map(({ name }) => name).sort()).toEqual(names);
    },
  );

  it('raises an alarm for the member whose data differs from the others, and refuses writes', async () => {
    await world.start(['a', 'b', 'c'], (name) => ({ ...world.onDisk(name), corruptCheckMs: 1000 }));
    const put = { key: encoder.encode('a'), value: encoder.encode('1') };
    await world.ask('a', KV.methods.put, put);
    await world.runtime.advance(5000);
    const standing = async () => (await world.ask('b', Maintenance.methods.alarm, {})).alarms;
    expect(await standing()).toEqual([]);
    const { follower } = world;
    await world.rot(follower);
    await world.until(async () => (await standing()).length > 0);
    expect(await standing()).toEqual([{ memberId: world.at(follower).memberId, alarm: AlarmType.CORRUPT }]);
    expect(await world.call('a', KV.methods.put, put)).toBe('corrupt cluster');
  });

  it('refuses a founder that lost its data, until it is replaced', async () => {
    const options = (name: string): ServerOptions => ({ ...world.onDisk(name), advertise: [`http://${name}:2379`] });
    await world.start(['a', 'b', 'c'], options);
    const { memberId } = world.at('c');
    await world.stop('c');
    world.lose('c');
    const again = world.start(['c'], (name) => ({ ...options(name), initialClusterState: 'new' }));
    await expect(again).rejects.toThrow('has already been bootstrapped');
    await world.ask('a', memberRemove, { id: memberId });
    await addAgain('c');
  });

  it('refuses a new member with the configuration of another cluster', async () => {
    await world.start(['a', 'b', 'c']);
    await expect(world.start(['d'])).rejects.toThrow('member count is unequal');
  });
});

describe('the alarm NOSPACE', () => {
  const { alarm } = Maintenance.methods;
  const { ACTIVATE, DEACTIVATE } = AlarmRequest_AlarmAction;
  const large = { key: encoder.encode('a'), value: new Uint8Array(100_000) };
  const raisedBy = async (): Promise<bigint[]> => {
    await world.runtime.advance(6000);
    return (await world.ask('a', alarm, {})).alarms.map(({ memberId }) => memberId);
  };

  it('is raised by a member that reaches its quota through puts to others, and after a disarm only by the next put', async () => {
    await world.start(['a', 'b', 'c'], (name) => ({ quotaBackendBytes: name === 'c' ? 50_000 : 0 }));
    const { memberId } = world.at('c');
    for (let round = 0; round < 2; round++) {
      await world.ask('a', KV.methods.put, large);
      expect(await raisedBy()).toEqual([memberId]);
      expect(await world.call('b', KV.methods.put, large)).toBe('mvcc: database space exceeded');
      await world.ask('b', alarm, { action: DEACTIVATE, alarm: AlarmType.NOSPACE, memberId });
      expect(await raisedBy()).toEqual([]);
    }
  });

  it('outlasts a restart and the removal of its member, until it is disarmed', async () => {
    await world.start(['a', 'b', 'c'], (name) => world.onDisk(name));
    const { memberId } = world.at('c');
    await world.ask('a', alarm, { action: ACTIVATE, alarm: AlarmType.NOSPACE, memberId });
    await world.stop('c');
    await world.start(['c'], (name) => world.onDisk(name));
    expect(await raisedBy()).toEqual([memberId]);
    await world.stop('c');
    await world.ask('a', memberRemove, { id: memberId });
    expect(await raisedBy()).toEqual([memberId]);
    await world.ask('b', alarm, { action: DEACTIVATE, alarm: AlarmType.NOSPACE, memberId });
    expect(await raisedBy()).toEqual([]);
  });
});
