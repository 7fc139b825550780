// Moves data between our server and real etcd through backups, with the stock tools, and compares their hashes of it.
import { execFile } from 'node:child_process';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { allKeys, type Init, KV, Lease, Maintenance, type MethodDescriptor, Watch } from '@conclave/protocol';
import { restoreBackup, startServer } from '@conclave/server';
import { VirtualRuntime } from '@conclave/testing';
import { type EtcdLine, etcdBinary, launchEtcd, proofSize, RawClient, ScratchDir, serverScript } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { afterAll, describe, expect, test } from 'vitest';

const methods = { ...KV.methods, ...Lease.methods, ...Maintenance.methods };
const leaseIds = [7n, -5n, 2n ** 62n];

const dir = new ScratchDir('backups');
afterAll(() => dir[Symbol.dispose]());
let paths = 0;
const newPath = (): string => join(dir.path, String(paths++));

/** A running server with a connection to it. */
class Side implements AsyncDisposable {
  readonly address: string;
  readonly #server: AsyncDisposable;
  readonly #client: RawClient;

  constructor(server: AsyncDisposable, address: string) {
    this.address = address;
    this.#server = server;
    this.#client = new RawClient(grpcTransport({ runtime: systemRuntime() })(address));
  }

  async call<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>): Promise<O> {
    const { response, message } = await this.#client.unary(method, request, { timeoutMs: 60_000 });
    if (response === undefined) throw new Error(`${method.name}: ${message}`);
    return response;
  }

  async revision(): Promise<number> {
    return (await this.call(methods.status, {})).header?.revision ?? 0;
  }

  async hashKv(revision = 0): Promise<{ readonly hash: number; readonly compactRevision: number }> {
    const { hash, compactRevision } = await this.call(methods.hashKv, { revision });
    return { hash, compactRevision };
  }

  /** Returns the keys now and at the compact revision, all events since, the leases with their keys, and the hash, as lines. */
  async content(): Promise<string[]> {
    const revision = await this.revision();
    const hash = await this.hashKv();
    const found: unknown[] = [revision, hash];
    for (const at of [hash.compactRevision, 0]) found.push(...(await this.call(methods.range, { ...allKeys(), revision: at })).kvs);
    using watch = this.#client.stream(Watch.methods.watch);
    let seen = Math.max(1, hash.compactRevision);
    watch.send({ createRequest: { ...allKeys(), startRevision: seen + 1 } });
    while (seen < revision) {
      const { events } = await watch.next();
      found.push(...events);
      seen = events.at(-1)?.kv?.modRevision ?? seen;
    }
    for (const id of leaseIds) {
      const { grantedTtl, keys } = await this.call(methods.leaseTimeToLive, { id, keys: true });
      found.push({ id, grantedTtl, keys: keys.sort(Buffer.compare) });
    }
    return found.map(shown);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#client.connection.close();
    await this.#server[Symbol.asyncDispose]();
  }
}

function shown(value: unknown): string {
  if (value instanceof Uint8Array) return Buffer.from(value).toString('latin1');
  return typeof value === 'object' && value !== null ? `(${Object.values(value).map(shown).join(' ')})` : String(value);
}

async function startOurs(dataDir: string): Promise<Side> {
  const server = await startServer({ dataDir, listen: '127.0.0.1:0', bcryptCost: 4 });
  return new Side(server, server.endpoints[0]!);
}

/** Makes seeded puts, deletions and transactions over the given number of keys, among them binary and long ones. */
async function write(side: Side, { seed, steps, keys }: { seed: number; steps: number; keys: number }): Promise<void> {
  const runtime = new VirtualRuntime({ seed });
  const below = (limit: number): number => Math.floor(runtime.random() * limit);
  const keyOf = (n: number): Buffer => Buffer.from(`${['k', '\0\xff', 'long'.repeat(600)][n % 3]}${n}`, 'latin1');
  const put = (n: number) => ({ key: keyOf(n), value: Buffer.alloc(below(4) ** 7, below(256)), lease: leaseIds[below(6)] ?? 0n });
  for (let step = 0; step < steps; step++) {
    const n = below(keys);
    const kind = below(10);
    const remove = { key: keyOf((n + 1) % keys) };
    if (kind < 4) await side.call(methods.put, put(n));
    else if (kind < 7) await side.call(methods.txn, { success: [{ requestPut: put(n) }, { requestDeleteRange: remove }] });
    else await side.call(methods.deleteRange, kind === 9 && keys < 5 ? allKeys() : remove);
  }
}

async function grantLeases(side: Side): Promise<void> {
  for (const [at, id] of leaseIds.entries()) await side.call(methods.leaseGrant, { id, ttl: 3600 + at });
}

async function output(command: string, ...args: string[]): Promise<string> {
  return (await promisify(execFile)(command, args, { env: { ETCDCTL_API: '3' } })).stdout;
}

const conclaveServer = (...args: string[]): Promise<string> => output(process.execPath, serverScript(), ...args);

const lines = (['3.7', '3.5', '3.4'] satisfies EtcdLine[]).filter((line) => etcdBinary(line, 'etcd') !== undefined);

describe.each(lines)('backups and etcd %s', (line) => {
  const etcdctl = etcdBinary(line, 'etcdctl')!;
  const offlineTool = line === '3.7' ? join(dirname(etcdctl), 'etcdutl') : etcdctl;

  async function startEtcd(dataDir: string): Promise<Side> {
    const flags = ['--data-dir', dataDir, '--heartbeat-interval=10', '--election-timeout=100', '--bcrypt-cost=4'];
    const server = await launchEtcd({ version: line, flags });
    return new Side(server, server.address);
  }

  async function save(side: Side, ...flags: string[]): Promise<string> {
    const file = newPath();
    await output(etcdctl, '--endpoints', side.address, '--dial-timeout=60s', ...flags, 'snapshot', 'save', file);
    return file;
  }

  async function restoreInEtcd(file: string, ...flags: string[]): Promise<Side> {
    const dataDir = newPath();
    await output(offlineTool, 'snapshot', 'restore', file, '--data-dir', dataDir, ...flags);
    return startEtcd(dataDir);
  }

  async function restoreInOurs(file: string, options: { skipHashCheck?: boolean; bumpRevision?: number } = {}): Promise<Side> {
    const dataDir = newPath();
    await restoreBackup(file, { dataDir, bumpRevision: 0, ...options });
    return startOurs(dataDir);
  }

  test('ours, etcd and ours again have equal keys, revisions, versions, history, leases and hashes', async () => {
    const size = { steps: proofSize(100, 3000), keys: proofSize(40, 300) };
    await using first = await startOurs(newPath());
    await grantLeases(first);
    await write(first, { seed: 1, ...size });
    const compacted = await first.revision();
    // More than a hundred leaves, so that the tree has three levels.
    for (let n = 0; n < 105; n++) await first.call(methods.put, { key: Buffer.from('large'), value: Buffer.alloc(17_000, n) });
    await write(first, { seed: 2, ...size });
    await first.call(methods.compact, { revision: compacted });
    const ours = await save(first);
    await using etcd = await restoreInEtcd(ours);
    expect(await etcd.content()).toEqual(await first.content());

    // etcd goes on in our file: it splits and merges our pages.
    const revision = await first.revision();
    for (const side of [first, etcd]) {
      await write(side, { seed: 3, ...size });
      await side.call(methods.leaseRevoke, { id: 7n });
      await side.call(methods.compact, { revision, physical: true });
    }
    const theirs = await save(etcd);
    const dataDir = newPath();
    expect(await conclaveServer('restore', theirs, '--data-dir', dataDir, '--bump-revision=0')).toContain(
      `at revision ${await etcd.revision()} `,
    );
    await using last = await startOurs(dataDir);
    const expected = await first.content();
    expect(expected.length).toBeGreaterThan(size.steps);
    expect(await etcd.content()).toEqual(expected);
    expect(await last.content()).toEqual(expected);

    // `snapshot status` also runs bbolt's own check of all pages. etcdutl counts keys differently from etcdctl.
    const [ourFormat, theirFormat] = ({ '3.7': ['simple', 'simple'], '3.5': ['simple', 'json'], '3.4': ['fields', 'table'] } as const)[
      line
    ];
    const comparable = (text: string): string => (line === '3.7' ? text.split(', ').slice(0, 2).join() : text);
    for (const args of [
      [ours, '-w', ourFormat],
      [theirs, '-w', theirFormat],
    ]) {
      expect(comparable(await conclaveServer('verify', ...args))).toBe(
        comparable(await output(offlineTool, 'snapshot', 'status', ...args)),
      );
    }
  });

  test("HashKV has etcd's value at every revision, and a copy of etcd's database restores", async () => {
    const dataDir = newPath();
    await using ours = await startOurs(newPath());
    await using etcd = await startEtcd(dataDir);
    for (const side of [ours, etcd]) await grantLeases(side);
    let compacted = 0;
    for (let seed = 0; seed < proofSize(12, 300); seed++) {
      await Promise.all([ours, etcd].map((side) => write(side, { seed, steps: 10, keys: 3 })));
      const revision = await etcd.revision();
      for (let at = compacted + 1; at <= revision; at++) expect(await ours.hashKv(at), `revision ${at}`).toEqual(await etcd.hashKv(at));
      if (revision - (seed % 4) <= compacted) continue;
      compacted = revision - (seed % 4);
      for (const side of [ours, etcd]) await side.call(methods.compact, { revision: compacted, physical: side === etcd || seed % 3 > 0 });
    }
    // Older releases of etcd keep no row at all after this.
    await etcd.call(methods.put, { key: Buffer.from('last') });
    await etcd.call(methods.deleteRange, allKeys());
    await etcd.call(methods.compact, { revision: await etcd.revision(), physical: true });
    const expected = await etcd.content();
    await etcd[Symbol.asyncDispose]();
    await using restored = await restoreInOurs(join(dataDir, 'member', 'snap', 'db'), { skipHashCheck: true });
    expect(await restored.content()).toEqual(expected);
  });

  test('users, passwords and roles carry over in both directions', async () => {
    const run = (side: Side, command: string): Promise<string> =>
      output(etcdctl, '--endpoints', side.address, '--command-timeout=60s', '--dial-timeout=60s', ...command.split(' '));
    const root = '--user=root:secret';
    await using first = await startOurs(newPath());
    const setup = ['user add root:secret', 'user add änn:hers', 'role add app', 'role grant-permission app write app/ --prefix'];
    for (const command of [...setup, 'user grant-role änn app', 'auth enable']) await run(first, command);
    await using etcd = await restoreInEtcd(await save(first, root));
    for (const command of ['user add bob:his', 'user grant-role bob app']) await run(etcd, `${root} ${command}`);
    await using last = await restoreInOurs(await save(etcd, root));
    for (const side of [etcd, last]) {
      for (const user of ['änn:hers', 'bob:his']) expect(await run(side, `--user=${user} put app/1 x`)).toBe('OK\n');
      await expect(run(side, '--user=bob:his put other x')).rejects.toThrow('permission denied');
      await expect(run(side, 'put app/1 x')).rejects.toThrow('user name is empty');
    }
  });

  test('a bumped revision carries over in both directions', async () => {
    await using first = await startOurs(newPath());
    await first.call(methods.put, { key: Buffer.from('a') });
    // `serve restore` makes revisions of this size.
    await using bumped = await restoreInOurs(await save(first), { bumpRevision: 4e15 });
    const file = await save(bumped);
    await using same = await restoreInEtcd(file);
    expect(await same.content()).toEqual(await bumped.content());
    // etcdctl 3.4 cannot bump.
    const flags = line === '3.4' ? [] : ['--bump-revision=500', '--mark-compacted'];
    await using etcd = await restoreInEtcd(file, ...flags);
    await using last = await restoreInOurs(await save(etcd));
    const revision = 4e15 + (flags.length === 0 ? 2 : 502);
    expect([await last.revision(), (await last.hashKv()).compactRevision]).toEqual([revision, revision]);
    expect((await last.call(methods.range, allKeys())).kvs.map(shown)).toEqual(['(a 2 2 1  0)']);
  });
});
