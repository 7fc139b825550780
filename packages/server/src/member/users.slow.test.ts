// Users on members that lag, restart or install a snapshot. test/etcd/conformance has the rules themselves.
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  Auth,
  Cluster,
  Election,
  type Init,
  KV,
  Lease,
  Maintenance,
  type MethodDescriptor,
  Permission_Type,
  Watch,
} from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { RawClient, ScratchDir } from '@conclave/testkit';
import { type Logger, type Runtime, systemRuntime } from '@conclave/wire';
import { describe, expect, test } from 'vitest';
import { inProcessPeers } from '../transport/in-process.ts';
import type { PeerNetwork } from '../transport/network.ts';
import { type ClusterOptions, startCluster } from './cluster.ts';
import { type ConclaveServer, startServer } from './server.ts';

const m = {
  ...Auth.methods,
  ...Cluster.methods,
  ...Election.methods,
  ...KV.methods,
  ...Lease.methods,
  ...Maintenance.methods,
  ...Watch.methods,
};
const key = Buffer.from('a/1');
const granted = { key: Buffer.from('a/'), rangeEnd: Buffer.from('a0') };
const denied = 'permission denied';
const anonymous = 'user name is empty';
const invalid = 'invalid auth token';
const passwordOf = (name: string): string => `password of ${name}`;

/** Calls one member with one token. */
class Caller {
  readonly token: string | undefined;
  readonly #server: ConclaveServer;
  readonly #runtime: Runtime;
  readonly #raw: RawClient;

  constructor(server: ConclaveServer, runtime: Runtime, token?: string) {
    this.token = token;
    this.#server = server;
    this.#runtime = runtime;
    this.#raw = new RawClient(server.transport(server.name), runtime);
  }

  at(server: ConclaveServer): Caller {
    return new Caller(server, this.#runtime, this.token);
  }

  async as(name: string): Promise<Caller> {
    return new Caller(this.#server, this.#runtime, (await this.ok(m.authenticate, { name, password: passwordOf(name) })).token);
  }

  async ok<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>): Promise<O> {
    const { response, message } = await this.#raw.unary(method, request, this.#options);
    if (response === undefined) throw new Error(`${method.path}: ${message}`);
    return response;
  }

  /** Returns the text of the error; empty on success. */
  async error<I, O>(method: MethodDescriptor<I, O>, request: Init<I>): Promise<string> {
    const { message } = method.serverStreaming
      ? await this.open(method, request).ended
      : (await this.#raw.unaryBytes(method.path, method.input.encode(request), this.#options)).end;
    return message.replace('etcdserver: ', '');
  }

  open<I, O>(method: MethodDescriptor<I, O>, ...requests: readonly Init<I>[]) {
    const stream = this.#raw.stream(method, this.#options);
    for (const request of requests) stream.send(request);
    stream.halfClose();
    return stream;
  }

  /** Adds root, and ann who may use the granted keys. Enables authentication. */
  async secure(): Promise<void> {
    for (const name of ['root', 'ann']) {
      await this.ok(m.userAdd, { name, password: passwordOf(name) });
      await this.ok(m.roleAdd, { name });
      await this.ok(m.userGrantRole, { user: name, role: name });
    }
    await this.ok(m.roleGrantPermission, { name: 'ann', perm: { permType: Permission_Type.READWRITE, ...granted } });
    await this.ok(m.authEnable, {});
  }

  get #options() {
    return this.token === undefined ? {} : { metadata: { token: this.token } };
  }
}

function logTo(lines: string[]): Logger {
  const write = (fields: object, message: string): void => void lines.push(`${message} ${Object.values(fields).join(' ')}`);
  return { debug: write, info: write, warn: write, error: write };
}

interface Scene {
  /** Callers of the leader. */
  readonly nobody: Caller;
  readonly root: Caller;
  readonly ann: Caller;
  readonly follower: ConclaveServer;
  readonly log: readonly string[];
  /** Drops all packets to the follower for a while. */
  lag(ms: number): void;
  wait(ms: number): Promise<void>;
}

/** Runs a test on three members with users, in virtual time. */
async function onCluster(body: (scene: Scene) => Promise<void>, options: ClusterOptions = {}): Promise<void> {
  const log: string[] = [];
  const runtime = new VirtualRuntime({ log: logTo(log) });
  const network = inProcessPeers(runtime);
  let deaf = { id: 0n, until: 0 };
  const open: PeerNetwork['open'] = async (self) => {
    const peers = await network.open(self);
    const send = peers.send.bind(peers);
    peers.send = (packet) => {
      if (packet.to !== deaf.id || runtime.monotonic() >= deaf.until) send(packet);
    };
    return peers;
  };
  const run = async (): Promise<void> => {
    await using cluster = await startCluster({ runtime, peerNetwork: { ...network, open }, bcryptCost: 4, ...options });
    const nobody = new Caller(await cluster.leader(), runtime);
    await nobody.secure();
    const follower = cluster.members.find(({ isLeader }) => !isLeader)!;
    const wait = (ms: number) => new Promise<void>((resolve) => runtime.timer(ms, resolve));
    const lag = (ms: number): void => {
      deaf = { id: follower.memberId, until: runtime.monotonic() + ms };
    };
    const root = await nobody.as('root');
    const ann = await nobody.as('ann');
    await wait(200);
    await body({ nobody, root, ann, follower, log, lag, wait });
  };
  await runtime.run(run());
}

describe('a member that lags', () => {
  test('accepts a token that another has just issued, and keeps the order of a stream meanwhile', () =>
    onCluster(async ({ nobody, root, follower, lag }) => {
      await root.ok(m.leaseGrant, { id: 1n, ttl: 60 });
      lag(300);
      const ann = (await nobody.as('ann')).at(follower);
      const renewals = ann.open(m.leaseKeepAlive, { id: 1n }, { id: 2n });
      const errors = [ann.error(m.put, { key }), ann.error(m.range, { key, serializable: true }), ann.error(m.rangeStream, { key })];
      expect(await Promise.all(errors)).toEqual(['', '', '']);
      expect([(await renewals.next()).ttl, (await renewals.next()).ttl, (await renewals.ended).code]).toEqual([60, 0, 0]);
    }));

  test('refuses reads and writes whose permission another has just revoked', () =>
    onCluster(async ({ root, ann, follower, lag }) => {
      const { id } = await root.ok(m.leaseGrant, { ttl: 60 });
      await ann.at(follower).ok(m.put, { key, lease: id });
      lag(300);
      await root.ok(m.roleDelete, { role: 'ann' });
      const late = ann.at(follower);
      const errors = await Promise.all([
        late.error(m.put, { key }),
        late.error(m.deleteRange, { key }),
        late.error(m.txn, { success: [{ requestPut: { key } }] }),
        late.error(m.leaseRevoke, { id }),
        late.error(m.range, { key }),
        late.error(m.rangeStream, { key }),
        late.error(m.txn, { success: [{ requestRange: { key } }] }),
        late.error(m.leaseTimeToLive, { id, keys: true }),
        late.error(m.leader, { name: Buffer.from('a') }),
        late.error(m.roleGet, { role: 'ann' }),
      ]);
      expect(errors).toEqual(errors.map(() => denied));
    }));

  test('refuses a write of an auth revision before the password changed, but not before other changes', () =>
    onCluster(async ({ root, ann, follower, lag }) => {
      lag(300);
      await root.ok(m.userChangePassword, { name: 'ann', password: 'new' });
      const errors = [ann, root].map((caller) => caller.at(follower).error(m.put, { key }));
      expect(await Promise.all(errors)).toEqual(['revision of auth store is old', '']);
    }));

  test('refuses anonymous requests that race with AuthEnable', () =>
    onCluster(async ({ nobody, root, follower, lag }) => {
      await root.at(follower).ok(m.authDisable, {});
      lag(300);
      await nobody.ok(m.authEnable, {});
      const late = nobody.at(follower);
      const errors = await Promise.all([
        late.error(m.put, { key }),
        late.error(m.range, { key }),
        late.error(m.leaseGrant, { ttl: 60 }),
        late.error(m.compact, { revision: 1 }),
        late.error(m.authDisable, {}),
        late.error(m.userList, {}),
        late.error(m.alarm, {}),
        late.error(m.memberList, { linearizable: true }),
        late.error(m.memberUpdate, { id: follower.memberId, peerUrls: ['http://other:2380'] }),
      ]);
      expect(errors).toEqual(errors.map(() => anonymous));
    }));

  test('takes over users from a snapshot, and ends forbidden watches before they see its keys', () =>
    onCluster(
      async ({ root, ann, follower, log, lag, wait }) => {
        const watch = ann.at(follower).open(m.watch, { createRequest: granted });
        await watch.next();
        lag(10_000);
        await root.ok(m.roleRevokePermission, { role: 'ann', ...granted });
        await root.ok(m.userChangePassword, { name: 'root', password: passwordOf('root') });
        const writer = await root.as('root');
        for (let n = 0; n < 30; n++) await writer.ok(m.put, { key }).then(() => wait(500));
        expect(log.join()).toContain('snapshot transferred');
        expect(await watch.next()).toMatchObject({ canceled: true, events: [] });
        expect(await ann.at(follower).error(m.range, { key })).toBe(denied);
        expect(await root.at(follower).error(m.range, { key })).toBe(invalid);
      },
      { snapshotCatchUpEntries: 2 },
    ));
});

test('revoking a permission ends the watches and observations that need it, and no others', () =>
  onCluster(async ({ root, ann }) => {
    const kept = Buffer.from('a/2');
    await root.ok(m.roleGrantPermission, { name: 'ann', perm: { key: kept } });
    await root.ok(m.put, { key });
    const watch = ann.open(m.watch, { createRequest: { ...granted, key: kept } }, { createRequest: { key: kept } });
    const observed = ann.open(m.observe, { name: Buffer.from('a') });
    for (const stream of [watch, watch, observed]) await stream.next();
    await Promise.all([
      root.ok(m.roleRevokePermission, { role: 'ann', ...granted }),
      root.ok(m.put, { key: kept }),
      root.ok(m.put, { key }),
    ]);
    expect(await watch.next()).toMatchObject({ watchId: 0n, canceled: true, cancelReason: expect.stringContaining(denied), events: [] });
    expect(await watch.next()).toMatchObject({ watchId: 1n, events: [{ kv: { version: 1 } }] });
    await expect(observed.next()).rejects.toThrow(denied);
    expect(watch.pending).toBe(0);
  }));

test('a stream of watches ends as unavailable when the password changes, or authentication is enabled', () =>
  onCluster(async ({ nobody, root, ann }) => {
    const named = ann.open(m.watch, { createRequest: granted });
    await named.next();
    await root.ok(m.userChangePassword, { name: 'ann', password: 'new' });
    await expect(named.next()).rejects.toThrow('the stream ended: 14');
    await root.ok(m.authDisable, {});
    const unnamed = nobody.open(m.watch, { createRequest: granted });
    await unnamed.next();
    await nobody.ok(m.authEnable, {});
    await expect(unnamed.next()).rejects.toThrow('the stream ended: 14');
  }));

test('a login fails if the password changes while it is checked', () =>
  onCluster(async ({ root, nobody }) => {
    const login = nobody.as('ann');
    await root.ok(m.userChangePassword, { name: 'ann' });
    await expect(login).rejects.toThrow('authentication failed');
  }));

test('a login ignores the rest of a long password, and is refused at once if it is huge', () =>
  onCluster(async ({ root }) => {
    await root.ok(m.userChangePassword, { name: 'ann', password: 'p'.repeat(72) });
    await root.ok(m.authenticate, { name: 'ann', password: 'p'.repeat(8_000) });
    expect(await root.error(m.authenticate, { name: 'ann', password: 'p'.repeat(9_000) })).toBe('request is too large');
  }));

test('a simple token expires only when it is not used, and its watches go on', () =>
  onCluster(
    async ({ root, ann, wait }) => {
      const watch = ann.open(m.watch, { createRequest: granted });
      await watch.next();
      for (let n = 0; n < 3; n++) await wait(1_500).then(() => root.ok(m.roleAdd, { name: `${n}` }));
      expect([await ann.error(m.put, { key }), await root.error(m.put, { key })]).toEqual([invalid, '']);
      expect((await watch.next()).events).toHaveLength(1);
    },
    { authTokenTtlSeconds: 2 },
  ));

test('a simple token that is used on one member stays valid on the others, until it is idle', () =>
  onCluster(
    async ({ ann, follower, wait }) => {
      for (let n = 0; n < 10; n++) await wait(3_000).then(() => ann.ok(m.range, { key }));
      expect(await ann.at(follower).error(m.range, { key })).toBe('');
      await wait(10_200);
      expect([await ann.error(m.range, { key }), await ann.at(follower).error(m.range, { key })]).toEqual([invalid, invalid]);
    },
    { authTokenTtlSeconds: 10 },
  ));

test.each([
  ['a change of the password', (root: Caller) => root.ok(m.userChangePassword, { name: 'ann', password: 'another' })],
  ['authentication was disabled', (root: Caller) => root.ok(m.authDisable, {}).then(() => root.ok(m.authEnable, {}))],
])('a member that lags does not bring back a simple token after %s', (_, revoke) =>
  onCluster(
    async ({ root, ann, follower, lag, wait }) => {
      await wait(6_000);
      lag(500);
      await revoke(root);
      expect(await ann.at(follower).error(m.range, { key, serializable: true })).toBe('');
      await wait(2_000);
      expect([await ann.error(m.range, { key }), await ann.at(follower).error(m.range, { key })]).toEqual([invalid, invalid]);
    },
    { authTokenTtlSeconds: 10 },
  ),
);

test('the server expires leases, compacts and raises alarms without a user', () =>
  onCluster(
    async ({ root, ann, wait }) => {
      await ann.ok(m.put, { key, lease: (await ann.ok(m.leaseGrant, { ttl: 2 })).id });
      await wait(10_000);
      expect((await ann.ok(m.range, { key })).count).toBe(0);
      expect(await ann.error(m.range, { key, revision: 2 })).toContain('compacted');
      expect(await ann.error(m.put, { key, value: new Uint8Array(1_100_000) })).toContain('space exceeded');
      expect((await root.ok(m.alarm, {})).alarms).toHaveLength(1);
    },
    { autoCompactionRetention: 1_000, quotaBackendBytes: 1_000_000 },
  ));

test('users survive a restart, and neither the data dir nor the log has a password or a token', async () => {
  using dir = new ScratchDir('users');
  const log: string[] = [];
  const runtime = systemRuntime(logTo(log));
  const options = { runtime, dataDir: dir.path, bcryptCost: 4 };
  await using first = await startServer(options);
  const nobody = new Caller(first, runtime);
  await nobody.secure();
  const root = await nobody.as('root');
  await root.ok(m.userChangePassword, { name: 'ann', password: passwordOf('ann') });
  await root.ok(m.userAdd, { name: 'long'.repeat(1_000), password: passwordOf('none'), options: { noPassword: true } });
  await expect(nobody.as('stranger')).rejects.toThrow('authentication failed');
  const { authRevision } = await nobody.ok(m.authStatus, {});
  const { users } = await root.ok(m.userList, {});
  await first.close();

  const files = readdirSync(dir.path, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile());
  const written = [Buffer.from(log.join()), ...files.map(({ parentPath, name }) => readFileSync(join(parentPath, name)))];
  const found = ['$2b$04$', 'stranger', passwordOf(''), `${root.token}`].filter((text) => written.some((bytes) => bytes.includes(text)));
  expect(found).toEqual(['$2b$04$', 'stranger']);

  await using second = await startServer(options);
  const again = nobody.at(second);
  expect(await again.ok(m.authStatus, {})).toMatchObject({ enabled: true, authRevision });
  expect(await (await again.as('root')).ok(m.userList, {})).toMatchObject({ users });
  const ann = await again.as('ann');
  expect([await ann.error(m.put, { key }), await ann.error(m.put, { key: granted.rangeEnd })]).toEqual(['', denied]);
});

describe('after a restart, a simple token', () => {
  const ttlMs = 300_000;

  /** Returns the error of a put with a token from before the restart. */
  async function errorAfter(downMs: number, before: (root: Caller) => Promise<unknown> = async () => {}): Promise<string> {
    using dir = new ScratchDir('tokens');
    const runtime = systemRuntime(logTo([]));
    const options = { runtime, dataDir: dir.path, bcryptCost: 4 };
    await using first = await startServer(options);
    const nobody = new Caller(first, runtime);
    await nobody.secure();
    const ann = await nobody.as('ann');
    await before(await nobody.as('root'));
    await first.close();
    await using second = await startServer({ ...options, runtime: { ...runtime, wall: () => runtime.wall() + downMs } });
    return await ann.at(second).error(m.put, { key });
  }

  test('is still valid', async () => {
    expect(await errorAfter(1_000)).toBe('');
  });

  test('has expired if the member was down for its time to live, or the clock was set back', async () => {
    expect([await errorAfter(ttlMs + 1_000), await errorAfter(-ttlMs)]).toEqual([invalid, invalid]);
  });

  test('stays invalid if the password was changed, or authentication was disabled', async () => {
    expect(await errorAfter(0, (root) => root.ok(m.userChangePassword, { name: 'ann', password: 'another' }))).toBe(invalid);
    expect(await errorAfter(0, (root) => root.ok(m.authDisable, {}).then(() => root.ok(m.authEnable, {})))).toBe(invalid);
  });
});

test('an empty --auth-token turns logins by password off', async () => {
  await using server = await startServer({ authToken: '', bcryptCost: 4 });
  const nobody = new Caller(server, systemRuntime());
  await nobody.secure();
  await expect(nobody.as('root')).rejects.toThrow('authentication failed');
});

test('a denied txn is validated only if it is small', () =>
  onCluster(async ({ nobody, ann }) => {
    const twice = (bytes: number) => ({ success: [{ requestPut: { key } }, { requestPut: { key, value: new Uint8Array(bytes) } }] });
    expect(await nobody.error(m.txn, twice(1))).toContain('duplicate key');
    expect(await nobody.error(m.txn, twice(20_000))).toBe(anonymous);
    expect(await ann.error(m.txn, twice(20_000))).toContain('duplicate key');
  }));
