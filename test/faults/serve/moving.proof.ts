// Moves the data of a cluster of conclave-server to `conclave serve`.
import { join } from 'node:path';
import { KV, StatusCode } from '@conclave/protocol';
import { connect, prefix } from '@conclave/sdk';
import { launchCluster, RawClient, type ServeMachine, writeTlsFiles } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { describe, expect, test } from 'vitest';
import { command } from './command.ts';
import { type Drill, runDrill } from './drill.ts';

const ann = { username: 'ann', password: 'the password of ann' };
const oldRoot = { username: 'root', password: 'the old password of root' };

/** Reads without a login again and again, with TLS and without, until `work` ends. Returns the codes of the answers. */
async function anonymousCodes(machines: readonly ServeMachine[], work: () => Promise<void>): Promise<ReadonlySet<number>> {
  const codes = new Set<number>();
  let isOver = false;
  const read = async (address: string, tls: ServeMachine['root']['tls'] | undefined): Promise<void> => {
    const transport = grpcTransport({ runtime: systemRuntime(), tls });
    for (let isLast = false; !isLast;) {
      isLast = isOver;
      const connection = transport(address);
      codes.add((await new RawClient(connection).unary(KV.methods.range, { key: Buffer.from('shop/a'), serializable: true })).code);
      connection.close();
      await new Promise((resolve) => setTimeout(resolve, tls === undefined ? 500 : 50));
    }
  };
  const readers = machines.flatMap(({ address, root }) => [read(address, root.tls), read(address, undefined)]);
  try {
    await work();
  } finally {
    isOver = true;
    await Promise.all(readers);
  }
  return codes;
}

/** Starts the machines, and checks that they refuse a read without a login from the first moment. */
async function startClosed({ cluster }: Drill): Promise<void> {
  const codes = await anonymousCodes(cluster.machines, async () => {
    for (const machine of cluster.machines) await machine.start();
    await cluster.whole();
  });
  expect(codes).not.toContain(StatusCode.OK);
  // This is the code of etcd for a missing user.
  expect(codes).toContain(StatusCode.INVALID_ARGUMENT);
}

describe.concurrent('serve', () => {
  test('answers nobody without a login while it founds a cluster', () =>
    runDrill('closed founding', {}, async (drill) => {
      await drill.cluster.add(3);
      await startClosed(drill);
    }));

  test.for([
    { title: 'without TLS and users, by a backup', isSecure: false, source: 'backup' },
    { title: 'without TLS and users, by a data dir', isSecure: false, source: 'data dir' },
    { title: 'with TLS and users, by a backup', isSecure: true, source: 'backup' },
  ])('takes over a cluster of conclave-server $title', ({ title, isSecure, source }) =>
    runDrill(`move ${title}`, {}, async (drill) => {
      const files = isSecure ? writeTlsFiles(drill.dir.path) : undefined;
      const tls = files && { ca: files.caFile, cert: files.certFile, key: files.keyFile };
      await using old = await launchCluster({ kind: 'conclave', ...(files && { tls: files }) });
      await using client = await connect({ endpoints: old.endpoints, tls, deadlineMs: 120_000, log: false });
      const lease = await client.lease.grant({ ttlSeconds: 3600 });
      await client.put('shop/a', 'first');
      await client.put('shop/a', 'second');
      await client.put('shop/leased', 'third', { lease });
      const before = await client.list(prefix(''));
      if (isSecure) {
        await client.roles.add('shop');
        await client.roles.grantPermission('shop', { target: prefix('shop/'), type: 'read' });
        for (const { username, password } of [oldRoot, ann]) await client.users.add(username, { password });
        await client.users.grantRole('root', 'root');
        await client.users.grantRole('ann', 'shop');
        await client.auth.enable();
      }
      const leader = await old.leader();
      const path = source === 'backup' ? join(drill.dir.path, 'moved.db') : leader.dataDir;
      const login = tls ? ['--cacert', tls.ca, '--cert', tls.cert, '--key', tls.key, '--user', `root:${oldRoot.password}`] : [];
      if (source === 'backup') await command('backup', '--timeout', '60s', path, '--url', leader.endpoint, ...login);
      await Promise.all(old.members.map((member) => member.stop()));

      await drill.cluster.add(3);
      await command('serve', 'restore', path, '--data-dir', drill.machine(2).dataDir, '--bump-revision', '0', '--yes');
      await startClosed(drill);
      await using root = await drill.root();
      const after = await root.list(prefix(''));
      expect(after.kvs).toEqual(before.kvs);
      expect(after.revision).toBe(before.revision);
      expect(await root.lease.list()).toEqual([lease.id]);
      expect((await root.get('shop/a', { revision: before.revision - 2n }))?.value).toBe('first');
      if (isSecure) {
        await using user = await connect({ endpoints: drill.cluster.endpoints, ...drill.machine(1).root, credentials: ann });
        expect((await user.get('shop/a'))?.value).toBe('second');
        await expect(user.put('shop/a', 'more')).rejects.toMatchObject({ code: 'permission-denied' });
      }
      await root.lease.revoke(lease.id);
      await drill.startLoad();
      await drill.judge();
    }),
  );
});
