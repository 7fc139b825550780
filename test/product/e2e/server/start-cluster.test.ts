import { Maintenance } from '@conclave/protocol';
import { connect } from '@conclave/sdk';
import { type ConclaveCluster, startCluster } from '@conclave/server';
import { RawClient, ScratchDir } from '@conclave/testkit';
import { describe, expect, it } from 'vitest';

/** Fast elections, because the tests wait for several. */
const quick = { heartbeatMs: 20, electionMs: 200 } as const;

function client(cluster: ConclaveCluster, names: readonly string[] = cluster.endpoints) {
  return connect({ endpoints: names, transport: cluster.network.transport });
}

describe('startCluster', () => {
  it('runs three members that all serve reads and writes', async () => {
    await using cluster = await startCluster(quick);
    expect(cluster.endpoints).toEqual(['m1', 'm2', 'm3']);
    await using writer = await client(cluster, ['m1']);
    const { revision } = await writer.put('greeting', 'hello');
    for (const name of cluster.endpoints) {
      await using reader = await client(cluster, [name]);
      expect(await reader.get('greeting')).toMatchObject({ value: 'hello', modRevision: revision });
      await reader.put(`from/${name}`, name);
    }
    expect((await writer.list('from/m2')).count).toBe(1);
    expect(new Set(cluster.members.map(({ clusterId }) => clusterId)).size).toBe(1);
    expect(cluster.members.filter(({ isLeader }) => isLeader)).toHaveLength(1);
  });

  it('elects another leader when the leader stops, and brings it up to date when it returns', async () => {
    using dir = new ScratchDir('cluster');
    await using cluster = await startCluster({ ...quick, dataDir: dir.path });
    await using writer = await client(cluster);
    await writer.put('before', '1');
    const first = await cluster.leader();
    await cluster.stop(first.name);
    await writer.put('after', '2');
    expect((await cluster.leader()).name).not.toBe(first.name);
    await cluster.start(first.name);
    await using back = await client(cluster, [first.name]);
    expect([(await back.get('before'))?.value, (await back.get('after'))?.value]).toEqual(['1', '2']);
  });

  it('keeps its data when all members restart', async () => {
    using dir = new ScratchDir('cluster');
    {
      await using cluster = await startCluster({ ...quick, dataDir: dir.path });
      await using writer = await client(cluster);
      await writer.put('kept', 'yes');
    }
    await using cluster = await startCluster({ ...quick, dataDir: dir.path });
    await using reader = await client(cluster);
    expect((await reader.get('kept'))?.value).toBe('yes');
  });

  it('transfers leadership, and returns an empty response as etcd does', async () => {
    await using cluster = await startCluster(quick);
    const first = await cluster.leader();
    const next = cluster.members.find(({ isLeader }) => !isLeader);
    const connection = cluster.network.transport(first.name);
    const { path, input } = Maintenance.methods.moveLeader;
    const { end, response } = await new RawClient(connection).unaryBytes(path, input.encode({ targetId: next?.memberId }));
    connection.close();
    expect([end.code, response?.length]).toEqual([0, 0]);
    expect((await cluster.leader()).name).toBe(next?.name);
  });

  it('listens on TCP sockets if `listen` is set', async () => {
    await using cluster = await startCluster({ ...quick, size: 1, listen: true });
    await using writer = await connect({ endpoints: cluster.endpoints });
    await writer.put('a', 'b');
    expect((await writer.get('a'))?.value).toBe('b');
  });

  it('rejects an invalid size, and members that it cannot start or stop', async () => {
    await expect(startCluster({ size: 0 })).rejects.toThrow('a cluster has 1 to 7 members, got 0');
    await using cluster = await startCluster({ ...quick, size: 1 });
    await expect(cluster.start('m1')).rejects.toThrow('member m1 is already running');
    await expect(cluster.start('m9')).rejects.toThrow('there is no member m9');
    await cluster.stop('m1');
    await expect(cluster.stop('m1')).rejects.toThrow('member m1 is not running');
    await expect(cluster.start('m1')).rejects.toThrow('kept its data in memory');
  });
});
