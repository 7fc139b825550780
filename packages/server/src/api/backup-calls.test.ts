import { KV, Maintenance, type SnapshotRequest, type SnapshotResponse, StatusCode } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { RawClient, type RawStream } from '@conclave/testkit';
import { expect, test, vi } from 'vitest';
import { type ClusterOptions, startCluster } from '../member/cluster.ts';
import type { Backend } from '../storage/backend/backend.ts';
import { inProcessPeers } from '../transport/in-process.ts';
import type { PeerNetwork } from '../transport/network.ts';
import { CallSlicer } from './call-slicer.ts';

type Snapshot = RawStream<SnapshotRequest, SnapshotResponse>;

/** Starts a cluster in virtual time, whose backends count their open views and can hold back their commits. */
async function start(options: ClusterOptions = {}) {
  const runtime = new VirtualRuntime();
  const disk = { views: 0, room: Promise.resolve() };
  const backend = (usual: () => Backend): Backend => {
    const inner = usual();
    const view = inner.view.bind(inner);
    const commit = inner.commit.bind(inner);
    inner.commit = (changes) => disk.room.then(() => commit(changes));
    inner.view = () => {
      const opened = view();
      const close = opened.close.bind(opened);
      disk.views++;
      opened.close = () => {
        disk.views--;
        close();
      };
      return opened;
    };
    return inner;
  };
  /** Members that receive no packets. */
  const deaf = new Set<bigint>();
  const network = inProcessPeers(runtime);
  const peerNetwork: PeerNetwork = {
    ...network,
    async open(self) {
      const peers = await network.open(self);
      const send = peers.send.bind(peers);
      peers.send = (packet) => (deaf.has(packet.to) ? undefined : send(packet));
      return peers;
    },
  };
  const cluster = await runtime.run(startCluster({ size: 1, runtime, peerNetwork, storage: { backend }, ...options }));
  const clients = new Map(cluster.endpoints.map((name) => [name, new RawClient(cluster.network.transport(name), runtime)]));
  const client = clients.get('m1')!;
  const put = async (key: string, bytes = 1): Promise<void> => {
    const { code } = await runtime.run(client.unary(KV.methods.put, { key: Buffer.from(key), value: Buffer.alloc(bytes, key) }));
    expect(code).toBe(StatusCode.OK);
  };
  const open = (name = 'm1'): Snapshot => {
    const stream = clients.get(name)!.stream(Maintenance.methods.snapshot, { timeoutMs: 3_600_000 });
    stream.pause();
    stream.send({});
    stream.halfClose();
    return stream;
  };
  const read = async (stream: Snapshot): Promise<Buffer> => {
    stream.resume();
    const { code, message } = await runtime.run(stream.ended);
    if (code !== StatusCode.OK) throw new Error(message);
    const blobs: Uint8Array[] = [];
    while (stream.pending > 0) blobs.push((await stream.next()).blob);
    return Buffer.concat(blobs);
  };
  return { runtime, cluster, client, disk, deaf, put, open, read, [Symbol.asyncDispose]: () => runtime.run(cluster.close()) };
}

test('a snapshot waits for its reader, and shows nothing that is written or compacted meanwhile', async () => {
  await using world = await start();
  const { runtime, client, disk, put, open, read } = world;
  for (const key of 'abcdab') await put(key, 500_000);
  const before = await read(open());
  const slow = open();
  await runtime.advance(10);
  for (const key of 'abcd') await put(key);
  await runtime.run(client.unary(KV.methods.compact, { revision: 11, physical: true }));
  expect(disk.views).toBe(1);
  expect((await read(slow)).equals(before)).toBe(true);
  expect(disk.views).toBe(0);
  expect((await read(open())).length).toBeLessThan(100_000);
});

test('a snapshot has all writes while the backend cannot commit', async () => {
  await using world = await start();
  const { promise: room, resolve: makeRoom } = Promise.withResolvers<void>();
  world.disk.room = room;
  await world.put('in the waiting commit');
  await world.runtime.advance(1000);
  await world.put('behind it');
  const file = await world.read(world.open()).finally(makeRoom);
  expect([file.includes('in the waiting commit'), file.includes('behind it')]).toEqual([true, true]);
});

test('16 snapshots run at a time, and end when they are cancelled or not read for five minutes', async () => {
  await using world = await start({ heartbeatMs: 5000, electionMs: 50_000 });
  const { runtime, disk, put, open, read } = world;
  for (const key of 'abcdef') await put(key, 500_000);
  const streams = Array.from({ length: 16 }, () => open());
  await runtime.advance(10);
  await expect(read(open())).rejects.toThrow('too many requests');
  streams[0]!.cancel();
  await runtime.advance(299_000);
  expect(disk.views).toBe(15);
  await runtime.advance(2000);
  expect(disk.views).toBe(0);
  await expect(read(streams[1]!)).rejects.toThrow('has not read the snapshot for 5 minutes');
});

test('all members send the same file, also the last one of a cluster without a majority', async () => {
  await using world = await start({ size: 3 });
  const { runtime, cluster, put, open, read } = world;
  await put('acknowledged');
  const files: Buffer[] = [];
  for (const stream of cluster.endpoints.map(open)) files.push(await read(stream));
  for (const name of ['m1', 'm2']) await runtime.run(cluster.stop(name));
  files.push(await read(open('m3')));
  expect(files.map((file) => file.includes('acknowledged') && file.equals(files[0]!))).toEqual([true, true, true, true]);
});

test('a member that has not applied an acknowledged write sends its snapshot only afterwards', async () => {
  await using world = await start({ size: 3 });
  const { runtime, cluster, deaf, put, open, read } = world;
  const lagging = cluster.members.find(({ name, isLeader }) => name !== 'm1' && !isLeader)!;
  deaf.add(lagging.memberId);
  await put('acknowledged');
  runtime.timer(200, () => deaf.clear());
  expect((await read(open(lagging.name))).includes('acknowledged')).toBe(true);
});

test('a snapshot that takes long to measure begins with an empty message after a second', async () => {
  await using world = await start();
  const { runtime, put, open, read } = world;
  await put('a');
  const quick = await read(open());
  using _spent = vi.spyOn(CallSlicer.prototype, 'isSpent').mockReturnValue(true);
  using _slow = vi
    .spyOn(CallSlicer.prototype, 'nextSlice')
    .mockImplementation(() => new Promise((resolve) => runtime.timer(5000, resolve)));
  const stream = open();
  stream.resume();
  await runtime.advance(1100);
  const { blob, remainingBytes } = await stream.next();
  expect([blob.length, remainingBytes > 0]).toEqual([0, true]);
  expect((await read(stream)).equals(quick)).toBe(true);
});
