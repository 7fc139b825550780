import { chmodSync, chownSync, cpSync, mkdirSync, promises, readdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { join, relative } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { Auth, Permission_Type } from '@conclave/protocol';
import { allKeys, type Client, connect, prefix } from '@conclave/sdk';
import { captureWarnings, RawClient, ScratchDir, systemHas } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { afterAll, beforeAll, expect, test, vi } from 'vitest';
import { AuthTable } from '../auth/auth-table.ts';
import { createDataDir } from '../backup/new-data-dir.ts';
import { inProcessPeers } from '../transport/in-process.ts';
import { startCluster } from './cluster.ts';
import { restoreBackup, verifyBackup } from './restore.ts';
import { type ConclaveServer, startServer } from './server.ts';

const dir = new ScratchDir('restore');
afterAll(() => dir[Symbol.dispose]());

const file = join(dir.path, 'backup.db');
const longKey = 'long'.repeat(1000);
let original: { readonly clusterId: bigint; readonly content: unknown; readonly hash: number };

function clientOf({ name, transport }: ConclaveServer): Promise<Client> {
  return connect({ endpoints: name, transport });
}

/** Returns the keys at each revision of the backup that is not compacted, and the hash of their history. */
async function contentOf(server: ConclaveServer): Promise<unknown> {
  await using client = await clientOf(server);
  const lists = await Promise.all([4n, 5n, 6n, 7n].map(async (revision) => (await client.list(allKeys(), { revision })).kvs));
  return { lists, hash: await client.maintenance.at(server.name).hashKv() };
}

beforeAll(async () => {
  await using server = await startServer();
  await using client = await clientOf(server);
  await client.put('gone', 'soon');
  await client.put('kept', '1');
  await client.delete('gone');
  await client.put('kept', '2');
  await client.put(longKey, 'x');
  await client.put('last', '');
  await client.compact(4n);
  const member = client.maintenance.at(server.name);
  await writeFile(file, member.snapshot());
  original = { clusterId: server.clusterId, content: await contentOf(server), hash: await member.hash() };
});

test('Hash returns the hash of a backup', async () => {
  expect(await verifyBackup(file)).toMatchObject({ hash: original.hash, revision: 7 });
});

test('three restored members form a cluster, and a learner that is added later sends the same backup', async () => {
  const dataDir = join(dir.path, 'three');
  const initialCluster = Object.fromEntries(['m1', 'm2', 'm3'].map((name) => [name, [`http://${name}:2380`]]));
  for (const [name, peerUrls] of Object.entries(initialCluster)) {
    await restoreBackup(file, { dataDir: join(dataDir, name), name, peerUrls, initialCluster, bumpRevision: 0 });
  }
  const shared = { peerNetwork: inProcessPeers(systemRuntime()), strictReconfigCheck: false };
  await using cluster = await startCluster({ ...shared, dataDir });
  await using client = await clientOf(await cluster.leader());
  const peerUrls = ['http://m4:2380'];
  await client.cluster.addLearner(peerUrls);
  // The reads also make every member apply the addition.
  for (const member of cluster.members) expect(await contentOf(member)).toEqual(original.content);
  const joining = { name: 'm4', peerUrls, initialCluster: { ...initialCluster, m4: peerUrls }, initialClusterState: 'existing' } as const;
  await using added = await startServer({ ...shared, ...joining });
  await using learner = await clientOf(added);
  expect(readFileSync(file).equals(await buffer(learner.maintenance.at(added.name).snapshot()))).toBe(true);
  expect((await client.put('next', 'write')).revision).toBe(8n);
});

test('a bump raises the revision and compacts there, and outlasts a restart and another backup', async () => {
  const dataDir = join(dir.path, 'bumped');
  const again = join(dir.path, 'bumped.db');
  const bumped = await restoreBackup(file, { dataDir, bumpRevision: 2 ** 40 });
  const revision = 2 ** 40 + 7;
  await (await startServer({ dataDir })).close();
  await using server = await startServer({ dataDir });
  await using client = await clientOf(server);
  expect(bumped).toMatchObject({ memberId: server.memberId, clusterId: server.clusterId, revision });
  expect(await client.get('kept')).toMatchObject({ value: '2', modRevision: 5n, version: 2n });
  await expect(client.get('kept', { revision: revision - 1 })).rejects.toMatchObject({ code: 'compacted' });
  await writeFile(again, client.maintenance.at(server.name).snapshot());
  expect(await verifyBackup(again)).toMatchObject({ revision });
  expect((await client.put('next', 'write')).revision).toBe(BigInt(revision + 1));
  const second = await restoreBackup(again, { dataDir: join(dir.path, 'bumped again'), bumpRevision: 0 });
  expect(second.revision).toBe(revision);
  // All three have the same URLs and token.
  expect(new Set([original.clusterId, bumped.clusterId, second.clusterId]).size).toBe(3);
});

test('restores from the data dir of a killed member, with the writes that only its log has', async () => {
  const running = join(dir.path, 'running');
  const killed = join(dir.path, 'killed');
  const dataDir = join(dir.path, 'rescued');
  await using old = await startServer({ dataDir: running, storage: { bounds: { flushDelayMs: 3_600_000 } } });
  await using writer = await clientOf(old);
  const lease = await writer.lease.grant({ ttlSeconds: 600 });
  await writer.put('leased', 'in the log', { lease });
  await writer.cluster.addLearner(['http://m2:2380']);
  await expect(restoreBackup(running, { dataDir })).rejects.toMatchObject({ code: 'data-dir-locked' });
  cpSync(running, killed, { recursive: true, filter: (path) => !path.endsWith('.tmp') });
  const state = (): Buffer => readFileSync(join(killed, 'member', 'state', 'data.mdb'));
  const before = state();
  expect(before.includes('in the log')).toBe(false);
  await restoreBackup(killed, { dataDir });
  expect(state().equals(before)).toBe(true);
  await using server = await startServer({ dataDir });
  await using client = await clientOf(server);
  expect(await client.cluster.members()).toHaveLength(1);
  expect((await client.get('leased'))?.value).toBe('in the log');
  await client.lease.revoke(lease.id);
  expect(await client.get('leased')).toBeUndefined();
});

test('restores from a data dir the keys that a compaction has passed before they were indexed', async () => {
  const running = join(dir.path, 'compacting');
  const killed = join(dir.path, 'killed-compacting');
  const dataDir = join(dir.path, 'rescued-compacted');
  await restoreBackup(file, { dataDir: running });
  await using old = await startServer({ dataDir: running, storage: { bounds: { flushDelayMs: 3_600_000 } } });
  await using writer = await clientOf(old);
  await writer.put('older', 'still live');
  await writer.compact((await writer.put('newer', '')).revision);
  cpSync(running, killed, { recursive: true, filter: (path) => !path.endsWith('.tmp') });
  await restoreBackup(killed, { dataDir });
  await using server = await startServer({ dataDir });
  await using client = await clientOf(server);
  expect((await client.get('older'))?.value).toBe('still live');
});

test('refuses a damaged data dir, names its file and the other sources, and creates nothing', async () => {
  const source = join(dir.path, 'damaged');
  const dataDir = join(dir.path, 'not-rescued');
  const database = join(source, 'member', 'state', 'data.mdb');
  await restoreBackup(file, { dataDir: source });
  await writeFile(database, readFileSync(database, 'latin1').replaceAll('kept', 'kepd'), 'latin1');
  const restored = restoreBackup(source, { dataDir: relative('.', dataDir) });
  await expect(restored).rejects.toMatchObject({ code: 'state-corrupt' });
  expect(await restored.catch((error: Error) => error.message.split(': ')[0])).toBe(database);
  await expect(restored).rejects.toThrow('restore from a backup, or from the data dir of another member');
  expect(readdirSync(dir.path)).not.toContain('not-rescued');
});

test('restores from a data dir of another user, and creates nothing in it', async () => {
  const source = join(dir.path, 'foreign');
  await restoreBackup(file, { dataDir: source, bumpRevision: 0 });
  for (const folder of ['', 'member', 'member/state']) chmodSync(join(source, folder), 0o755);
  if (systemHas('root')) chownSync(source, 1000, 1000);
  expect(await restoreBackup(source, { dataDir: join(dir.path, 'own'), bumpRevision: 0 })).toMatchObject({ revision: 7 });
  expect(readdirSync(source)).toEqual(['FORMAT', 'member']);
});

test.runIf(systemHas('posix'))('a restore and a server flush the parent folders that they create', async () => {
  using open = vi.spyOn(promises, 'open');
  const restored = join(dir.path, 'restored');
  const started = join(dir.path, 'started');
  await restoreBackup(file, { dataDir: join(restored, 'cluster', 'm1') });
  await (await startServer({ dataDir: join(started, 'cluster', 'm1') })).close();
  expect(open.mock.calls.map(([path]) => path)).toEqual(expect.arrayContaining([restored, started]));
});

test('users keep their passwords and permissions, and a revoked JWT stays void', async () => {
  const dataDir = join(dir.path, 'users');
  const backup = join(dir.path, 'users.db');
  const secret = join(dir.path, 'secret');
  await writeFile(secret, 'secret'.repeat(10));
  const options = { authToken: `jwt,priv-key=${secret},sign-method=HS256,ttl=1h`, bcryptCost: 4 };
  const as = ({ name, transport }: ConclaveServer, username: string, password: string): Promise<Client> =>
    connect({ endpoints: name, transport, credentials: { username, password } });
  const raw = (server: ConclaveServer): RawClient => new RawClient(server.transport(server.name));
  await using old = await startServer(options);
  await using setup = await clientOf(old);
  for (const name of ['root', 'ann']) {
    await setup.users.add(name, { password: 'first' });
    await setup.roles.add(name);
    await setup.users.grantRole(name, name);
  }
  await setup.roles.grantPermission('ann', { type: 'write', target: prefix('ann/') });
  await setup.auth.enable();
  const { token } = (await raw(old).unary(Auth.methods.authenticate, { name: 'ann', password: 'first' })).response!;
  await using root = await as(old, 'root', 'first');
  await root.users.changePassword('ann', 'second');
  await writeFile(backup, root.maintenance.at(old.name).snapshot());
  await restoreBackup(backup, { dataDir });
  await using server = await startServer({ ...options, dataDir });
  await using ann = await as(server, 'ann', 'second');
  await ann.put('ann/1', '');
  await expect(ann.put('bob/1', '')).rejects.toMatchObject({ code: 'permission-denied' });
  const { message } = await raw(server).unary(Auth.methods.userGet, { name: 'ann' }, { metadata: { token } });
  expect(message).toContain('revision of auth store is old');
});

test('a restored member that has lost its state refuses to start', async () => {
  const dataDir = join(dir.path, 'lost');
  await restoreBackup(file, { dataDir });
  rmSync(join(dataDir, 'member', 'state'), { recursive: true });
  await expect(startServer({ dataDir })).rejects.toMatchObject({ code: 'snapshot-corrupt' });
});

test('neither a server nor another restore takes a folder with an unfinished restore', async () => {
  const dataDir = join(dir.path, 'unfinished');
  const restoring = createDataDir(dataDir, async () => {
    await expect(restoreBackup(file, { dataDir })).rejects.toThrow('another restore is running in it, or was interrupted');
    await expect(startServer({ dataDir })).rejects.toThrow('unfinished-restore');
    throw new Error('given up');
  });
  await expect(restoring).rejects.toThrow(/^given up$/);
});

test.runIf(systemHas('links'))('restores through a link to another disk', async () => {
  const disk = join(dir.path, 'other disk');
  const dataDir = join(dir.path, 'link');
  mkdirSync(disk);
  symlinkSync(disk, dataDir);
  await restoreBackup(file, { dataDir, bumpRevision: 0 });
  await using server = await startServer({ dataDir });
  expect(await contentOf(server)).toEqual(original.content);
});

test('a restore reports its size, and a quota with which the member accepts writes without a warning', async () => {
  const dataDir = join(dir.path, 'sized');
  const backup = join(dir.path, 'sized.db');
  await using old = await startServer();
  await using writer = await clientOf(old);
  for (let n = 0; n < 30; n++) await writer.put(`k${n}`, 'x'.repeat(100_000));
  await writeFile(backup, writer.maintenance.at(old.name).snapshot());
  const { sizeBytes, neededQuotaBytes } = await restoreBackup(backup, { dataDir });
  using warnings = captureWarnings();
  await using server = await startServer({ dataDir, quotaBackendBytes: neededQuotaBytes });
  await using client = await clientOf(server);
  expect((await client.maintenance.at(server.name).status()).dbSizeInUseBytes).toBe(sizeBytes);
  await client.put('next', 'write');
  expect(warnings.all).toEqual([]);
});

test('with users and without a majority, the data dir of the last member restores keys and users', async () => {
  const lost = join(dir.path, 'lost majority');
  const dataDir = join(dir.path, 'from the last member');
  await using cluster = await startCluster({ dataDir: lost, bcryptCost: 4 });
  const last = await cluster.leader();
  await using setup = await clientOf(last);
  await setup.put('kept', '1');
  await setup.users.add('root', { password: 'secret' });
  await setup.roles.add('root');
  await setup.users.grantRole('root', 'root');
  await setup.auth.enable();
  for (const { name } of cluster.members) if (name !== last.name) await cluster.stop(name);
  await cluster.stop(last.name);
  await restoreBackup(join(lost, last.name), { dataDir, bumpRevision: 1000 });
  await using server = await startServer({ dataDir });
  await using root = await connect({
    endpoints: server.name,
    transport: server.transport,
    credentials: { username: 'root', password: 'secret' },
  });
  expect((await root.get('kept'))?.value).toBe('1');
});

test.each([['\0'], ['z'], ['']])('a restored permission from the empty key to %j grants nothing, as in etcd 3.4', async (rangeEnd) => {
  const dataDir = join(dir.path, `empty key ${rangeEnd.charCodeAt(0)}`);
  await using old = await startServer({ bcryptCost: 4 });
  await using setup = await clientOf(old);
  await setup.put('secret', '1');
  for (const name of ['root', 'ann']) {
    await setup.users.add(name, { password: 'pw' });
    await setup.roles.add(name);
    await setup.users.grantRole(name, name);
  }
  // Only etcd 3.4 accepts such a permission, so it is added on its way into the table.
  const { putRole } = AuthTable.prototype;
  using spy = vi.spyOn(AuthTable.prototype, 'putRole').mockImplementationOnce(function (this: AuthTable, role) {
    const odd = { permType: Permission_Type.READWRITE, key: new Uint8Array(0), rangeEnd: Buffer.from(rangeEnd) };
    putRole.call(this, { ...role, keyPermission: [odd, ...role.keyPermission] });
  });
  await setup.roles.grantPermission('ann', { type: 'readwrite', target: prefix('ann/') });
  expect(spy).toHaveBeenCalledOnce();
  await setup.auth.enable();
  const as = ({ name, transport }: ConclaveServer, username: string): Promise<Client> =>
    connect({ endpoints: name, transport, credentials: { username, password: 'pw' } });
  await using root = await as(old, 'root');
  await writeFile(`${dataDir}.db`, root.maintenance.at(old.name).snapshot());
  await restoreBackup(`${dataDir}.db`, { dataDir });
  await using server = await startServer({ dataDir });
  await using ann = await as(server, 'ann');
  await ann.put('ann/1', 'allowed');
  for (const call of [() => ann.put('secret', '2'), () => ann.get('secret'), () => ann.list(allKeys()), () => ann.delete('secret')]) {
    await expect(call()).rejects.toMatchObject({ code: 'permission-denied' });
  }
});
