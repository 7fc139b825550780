import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from '@conclave/sdk';
import { type ConclaveCluster, startCluster } from '@conclave/server';
import { eventually, ScratchDir } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { expect, test } from 'vitest';

/** Fast elections, and so few log entries for lagging followers that they need a snapshot. */
const settings = { heartbeatMs: 20, electionMs: 200, snapshotCatchUpEntries: 5 } as const;

function client(cluster: ConclaveCluster, names: readonly string[] = cluster.endpoints) {
  return connect({ endpoints: names, transport: cluster.network.transport });
}

test('a member that lags too far receives a snapshot, writes it to disk, and counts towards the majority again', async () => {
  using dir = new ScratchDir('snapshot');
  const messages: string[] = [];
  const log = (_: object, message: string): void => void messages.push(message);
  const runtime = systemRuntime({ debug: log, info: log, warn: log, error: log });
  await using cluster = await startCluster({ ...settings, runtime, dataDir: dir.path });
  await using writer = await client(cluster);
  await writer.put('before', '1');
  const leader = await cluster.leader();
  const lagging = cluster.members.find(({ name }) => name !== leader.name)!.name;
  await cluster.stop(lagging);
  await using others = await client(cluster);
  for (let i = 0; i < 60; i++) await others.put(`key${i % 20}`, `${i} `.padEnd(60_000, 'v'));
  await others.delete('before');
  const { revision } = await others.put('last', 'one');
  // A member drops entries only when it applies one, and only those that its database holds. Any member may lead by now.
  for (const [at, { name }] of cluster.members.filter((member) => member.name !== lagging).entries()) {
    await using one = await client(cluster, [name]);
    await one.compact(revision - 11n + BigInt(at), { physical: true });
  }
  await others.put('last', 'two');
  await cluster.start(lagging);
  await eventually('the member receives a snapshot', () => messages.includes('receiving a snapshot'));
  await using back = await client(cluster, [lagging]);
  expect((await back.get('last'))?.value).toBe('two');
  expect(await back.get('before')).toBeUndefined();
  expect((await back.get('key7'))?.value).toBe('47 '.padEnd(60_000, 'v'));
  await expect(back.get('key7', { revision: revision - 11n })).rejects.toThrow('compacted');
  expect(readdirSync(join(dir.path, lagging, 'member', 'snap'))).toEqual([]);
  // Without one of the other members, a write needs this one.
  await cluster.stop(cluster.members.find(({ name }) => name !== lagging && name !== leader.name)!.name);
  await using two = await client(cluster);
  await two.put('after', '2');
  expect((await two.get('after'))?.value).toBe('2');
});
