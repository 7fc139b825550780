// Tests of the maintenance, cluster, user and role requests on every server.
import { createWriteStream, statSync } from 'node:fs';
import { join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { AlarmRequest_AlarmAction, AlarmType, Auth, Maintenance } from '@conclave/protocol';
import { allKeys, type Client, connect, fromKey, type Permission, prefix, range, type SnapshotProgress } from '@conclave/sdk';
import { verifyBackup } from '@conclave/server';
import { etcdBinary, eventually, launchCluster, RawClient, type RunningProcess, ScratchDir, systemHas } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { type Connection, systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { beforeAll, describe, expect, test } from 'vitest';

onEveryTarget('administration', (target) => {
  const isEtcd = target.name.startsWith('etcd');
  let server: RunningProcess;
  let client: Client;

  beforeAll(() => {
    ({ server, client } = target);
  });

  const member = () => client.maintenance.at(server.address);

  describe('maintenance', () => {
    test('returns the status of a member', async () => {
      const { revision } = await client.put('k', 'v');
      const status = await member().status();
      expect(status).toMatchObject({ revision, isLeader: true, isLearner: false, errors: [] });
      expect(status.leader).toBe(status.memberId);
      expect(status.version).toMatch(/^3\.\d+\.\d+/);
      expect(status.dbSizeBytes).toBeGreaterThanOrEqual(status.dbSizeInUseBytes);
      expect(status.raftAppliedIndex).toBeLessThanOrEqual(status.raftIndex);
      expect(status.raftTerm).toBeGreaterThan(0n);
    });

    test('returns the hash of the backend', async () => {
      // A new etcd may still be storing its cluster version.
      await eventually('the hash repeats', async () => new Set([await member().hash(), await member().hash()]).size === 1);
      const before = await member().hash();
      await client.put('hashed', '');
      expect(await member().hash()).not.toBe(before);
    });

    test('takes a snapshot with progress, and saves a valid backup', async () => {
      using scratch = new ScratchDir('snapshot');
      const value = 'x'.repeat(100_000);
      for (let n = 0; n < 40; n++) await client.put(`big/${n}`, value);
      const { revision } = await client.put('last', 'one');
      const { kvs } = await client.list(allKeys());
      const progress: SnapshotProgress[] = [];
      const file = join(scratch.path, 'snapshot.db');
      await pipeline(member().snapshot({ onProgress: (report) => progress.push(report) }), createWriteStream(file));
      expect(statSync(file).size % 512).toBe(32);
      expect(statSync(file).size).toBe(progress.at(-1)?.receivedBytes);
      expect(progress.length).toBeGreaterThan(10);
      expect(progress.at(-1)?.remainingBytes).toBe(0);
      for (const [at, { remainingBytes }] of progress.entries()) {
        // Before the first bytes, the size may be an estimate.
        if (progress[at - 1]?.receivedBytes) expect(remainingBytes).toBeLessThanOrEqual(progress[at - 1]?.remainingBytes ?? 0);
      }
      const found = await verifyBackup(file);
      expect(BigInt(found.revision)).toBe(revision);
      expect(found.totalKeys).toBeGreaterThanOrEqual(kvs.length);
    });

    test('returns the same hash of the keys at a revision after later writes', async () => {
      const { revision } = await client.put('k', 'one');
      const before = await member().hashKv({ revision });
      expect(before).toMatchObject({ hashRevision: revision });
      await client.put('k', 'two');
      expect(await member().hashKv({ revision })).toEqual(before);
      expect((await member().hashKv()).hash).not.toBe(before.hash);
      await expect(member().hashKv({ revision: revision + 1_000n })).rejects.toMatchObject({ code: 'future-revision' });
    });

    test('lists and disarms alarms', async () => {
      const { memberId } = await member().status();
      const raw = new RawClient(grpcTransport({ runtime: systemRuntime() })(server.address));
      const raise = (alarm: (typeof AlarmType)[keyof typeof AlarmType]) =>
        raw.unary(Maintenance.methods.alarm, { action: AlarmRequest_AlarmAction.ACTIVATE, memberId, alarm });
      try {
        expect(await client.maintenance.alarms()).toEqual([]);
        expect(await client.maintenance.disarm()).toEqual([]);
        await raise(AlarmType.NOSPACE);
        await expect(client.put('k', 'v')).rejects.toMatchObject({ code: 'no-space' });
        await raise(AlarmType.CORRUPT);
        expect(await client.maintenance.alarms()).toHaveLength(2);
        expect(await client.maintenance.disarm({ memberId, type: 'corrupt' })).toEqual([{ memberId, type: 'corrupt' }]);
        expect(await client.maintenance.alarms()).toEqual([{ memberId, type: 'nospace' }]);
        expect(await client.maintenance.disarm()).toEqual([{ memberId, type: 'nospace' }]);
        expect(await client.maintenance.alarms()).toEqual([]);
        await client.put('k', 'v');
      } finally {
        raw.connection.close();
      }
    });

    test('rejects a transfer of leadership to an unknown member', async () => {
      await expect(client.maintenance.moveLeader(12_345n)).rejects.toMatchObject({ code: 'bad-leader-transferee', outcome: 'not-applied' });
    });

    test('rejects requests to an address without a server', async () => {
      await expect(client.maintenance.at('127.0.0.1:1').status({ deadlineMs: 300 })).rejects.toMatchObject({ code: 'unavailable' });
    });
  });

  describe('cluster', () => {
    test('lists the members', async () => {
      const { memberId } = await member().status();
      const [only, ...others] = await client.cluster.members();
      expect(others).toEqual([]);
      expect(only).toMatchObject({ id: memberId, name: 'default', clientUrls: [server.clientUrl], isLearner: false });
      expect(await client.cluster.members({ serializable: true })).toEqual([only]);
    });

    test('adds, updates and removes a learner, and does not promote it before it is ready', async () => {
      // etcd 3.4 drops a change of the members that comes right after another. A write in between lets it finish the first.
      const settle = () => client.put('between', '');
      const { member: added, members } = await client.cluster.addLearner(['http://127.0.0.1:1']);
      expect(added).toMatchObject({ name: '', peerUrls: ['http://127.0.0.1:1'], clientUrls: [], isLearner: true });
      expect(members).toHaveLength(2);
      await settle();
      await expect(client.cluster.addLearner(['http://127.0.0.1:1'])).rejects.toMatchObject({ outcome: 'not-applied' });
      await expect(client.cluster.promote(added.id)).rejects.toMatchObject({ code: 'learner-not-ready', outcome: 'not-applied' });
      await settle();
      const updated = await client.cluster.update(added.id, ['http://127.0.0.1:2']);
      expect(updated.find(({ id }) => id === added.id)?.peerUrls).toEqual(['http://127.0.0.1:2']);
      await settle();
      expect(await client.cluster.remove(added.id)).toHaveLength(1);
      await settle();
      await expect(client.cluster.remove(added.id)).rejects.toMatchObject({ code: 'member-not-found', outcome: 'not-applied' });
    });
  });

  test.runIf(systemHas('posix'))('defragments a member', async () => {
    const member = client.maintenance.at(server.address);
    const { revision: first } = await client.put('large', '');
    for (let count = 0; count < 4; count++) await client.put('large', 'x'.repeat(1e6));
    // Waits until the values are in the file.
    await client.compact(first, { physical: true });
    await client.compact((await client.put('large', 'no more')).revision, { physical: true });
    const before = await member.status();
    await member.defragment({ deadlineMs: 60_000 });
    expect((await member.status()).dbSizeBytes).toBeLessThan(Number(before.dbSizeBytes) - 3e6);
  });

  test('validates, enables and cancels a downgrade', async () => {
    const { maintenance } = client;
    if (!isEtcd) {
      const refused = { code: 'downgrade-version-invalid', outcome: 'not-applied', message: expect.stringContaining('has no downgrade') };
      await expect(maintenance.validateDowngrade('3.6')).rejects.toMatchObject(refused);
      await expect(maintenance.enableDowngrade('3.6')).rejects.toMatchObject(refused);
      expect(await maintenance.cancelDowngrade()).toBe('3.7');
      return;
    }
    if (target.name === 'etcd 3.4') {
      await expect(maintenance.validateDowngrade('3.3')).rejects.toMatchObject({ code: 'unimplemented', outcome: 'not-applied' });
      return;
    }
    if (target.name === 'etcd 3.7') {
      expect(await maintenance.validateDowngrade('3.6')).toMatch(/^3\.7/);
      return;
    }
    expect(await maintenance.validateDowngrade('3.4')).toBe('3.5.0');
    await expect(maintenance.validateDowngrade('3.1')).rejects.toMatchObject({ code: 'downgrade-version-invalid' });
    await expect(maintenance.enableDowngrade('low')).rejects.toMatchObject({ code: 'downgrade-version-format', outcome: 'not-applied' });
    await expect(maintenance.cancelDowngrade()).rejects.toMatchObject({ code: 'downgrade-not-in-progress', outcome: 'not-applied' });
    // etcd applies these requests immediately, but never responds. Either side may notice the deadline first.
    const noResponse = { code: expect.stringMatching(/^(deadline-exceeded|request-timeout)$/), outcome: 'unknown' };
    await expect(maintenance.enableDowngrade('3.4', { deadlineMs: 500 })).rejects.toMatchObject(noResponse);
    await expect(maintenance.validateDowngrade('3.4')).rejects.toMatchObject({ code: 'downgrade-in-progress' });
    await expect(maintenance.cancelDowngrade({ deadlineMs: 500 })).rejects.toMatchObject(noResponse);
    expect(await maintenance.validateDowngrade('3.4')).toBe('3.5.0');
  });

  describe('users and roles', () => {
    test('adds, changes and deletes users and roles', async () => {
      const { users, roles } = client;
      await users.add('ann', { password: 'secret' });
      await expect(users.add('ann', { password: 'other' })).rejects.toMatchObject({ code: 'user-exists', outcome: 'not-applied' });
      await expect(users.add('', { password: 'other' })).rejects.toMatchObject({ code: 'user-empty' });
      await users.add('certified', { noPassword: true });
      await users.changePassword('ann', 'better');
      await roles.add('reader');
      await expect(roles.add('reader')).rejects.toMatchObject({ code: 'role-exists' });
      await users.grantRole('ann', 'reader');
      await expect(users.grantRole('ann', 'missing')).rejects.toMatchObject({ code: 'role-not-found' });
      expect(await users.get('ann')).toEqual({ name: 'ann', roles: ['reader'] });
      await expect(users.get('bob')).rejects.toMatchObject({ code: 'user-not-found' });
      expect(await users.list()).toEqual(['ann', 'certified']);
      expect(await roles.list()).toEqual(['reader']);
      await users.revokeRole('ann', 'reader');
      await expect(users.revokeRole('ann', 'reader')).rejects.toMatchObject({ code: 'role-not-granted' });
      await roles.delete('reader');
      await users.delete('ann');
      await users.delete('certified');
      expect([await users.list(), await roles.list()]).toEqual([[], []]);
    });

    test('grants, returns and revokes permissions', async () => {
      const { roles } = client;
      await roles.add('role');
      const bytes = (text: string): Uint8Array => new Uint8Array(Buffer.from(text));
      const permissions: readonly Permission[] = [
        { type: 'readwrite', target: allKeys() },
        { type: 'read', target: range('a', 'c') },
        { type: 'write', target: bytes('k') },
        { type: 'readwrite', target: prefix('p/') },
        { type: 'read', target: fromKey('z') },
      ];
      for (const permission of permissions) await roles.grantPermission('role', permission);
      const role = await roles.get('role');
      const plain = role.permissions.map(({ type, target }) => ({ type, target: plainOf(target) }));
      expect(plain).toEqual(permissions.map(({ type, target }) => ({ type, target: plainOf(target) })));
      await roles.grantPermission('role', { type: 'readwrite', target: 'k' });
      expect((await roles.get('role')).permissions[2]?.type).toBe('readwrite');
      for (const { target } of permissions) await roles.revokePermission('role', target);
      await expect(roles.revokePermission('role', 'k')).rejects.toMatchObject({ code: 'permission-not-granted' });
      expect(await roles.get('role')).toEqual({ name: 'role', permissions: [] });
      await roles.delete('role');
    });

    test('requires a token while authentication is enabled', async () => {
      await expect(client.auth.enable()).rejects.toMatchObject({ code: 'root-user-missing', outcome: 'not-applied' });
      await client.users.add('root', { password: 'secret' });
      await client.roles.add('root');
      await client.users.grantRole('root', 'root');
      await client.auth.enable();
      await expect(client.put('k', 'v')).rejects.toMatchObject({ code: 'user-empty' });
      const transport = grpcTransport({ runtime: systemRuntime() });
      const raw = new RawClient(transport(server.address));
      const token = (await raw.unary(Auth.methods.authenticate, { name: 'root', password: 'secret' })).response?.token ?? '';
      raw.connection.close();
      await using root = await connect({ endpoints: server.address, transport: (address) => withToken(transport(address), token) });
      await root.put('k', 'v');
      if (server.version.startsWith('3.4')) await expect(root.auth.status()).rejects.toMatchObject({ code: 'unimplemented' });
      else expect(await root.auth.status()).toMatchObject({ enabled: true });
      await root.auth.disable();
      await client.put('k', 'w');
    });
  });
});

describe.skipIf(etcdBinary('3.5', 'etcd') === undefined)('three members of etcd 3.5', () => {
  test('transfer leadership, and each returns its own status', async () => {
    await using cluster = await launchCluster({ kind: 'etcd' });
    await using client = await connect({ endpoints: cluster.endpoints });
    const statuses = () => Promise.all(cluster.endpoints.map((endpoint) => client.maintenance.at(endpoint).status()));
    const before = await statuses();
    expect(new Set(before.map(({ memberId }) => memberId)).size).toBe(3);
    expect(before.filter(({ isLeader }) => isLeader)).toHaveLength(1);
    const other = before.find(({ isLeader }) => !isLeader);
    await client.maintenance.moveLeader(other?.memberId ?? 0n, { deadlineMs: 10_000 });
    expect((await cluster.leader()).id).toBe(other?.memberId);
    const { revision } = await client.put('k', 'v');
    // A majority has the write; the third member may receive it later.
    await eventually('every member has the write', async () => (await statuses()).every((status) => status.revision >= revision));
    const hashes = await Promise.all(cluster.endpoints.map((endpoint) => client.maintenance.at(endpoint).hashKv({ revision })));
    expect(new Set(hashes.map(({ hash }) => hash)).size).toBe(1);
  });
});

function plainOf(target: Permission['target']): unknown {
  if (typeof target === 'string' || target instanceof Uint8Array) return Buffer.from(target).toString('latin1');
  return [Buffer.from(target.start).toString('latin1'), target.end && Buffer.from(target.end).toString('latin1')];
}

/** Sends the token with every unary call. */
function withToken(connection: Connection, token: string): Connection {
  const unary: Connection['unary'] = (path, request, options, done) =>
    connection.unary(path, request, { ...options, metadata: { ...options.metadata, token } }, done);
  return new Proxy(connection, {
    get: (target, name) => {
      if (name === 'unary') return unary;
      const value: unknown = Reflect.get(target, name, target);
      return typeof value === 'function' ? value.bind(target) : value;
    },
  });
}
