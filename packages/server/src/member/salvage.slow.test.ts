import { cpSync, existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Auth, allKeys, Compare_CompareTarget, type Init, KV, Lease, type MethodDescriptor } from '@conclave/protocol';
import { RawClient, ScratchDir } from '@conclave/testkit';
import { silentLog, systemRuntime } from '@conclave/wire';
import { open } from 'lmdb';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { changesToFormat1 } from '../../test/format-1.ts';
import { runBackupCommand } from '../cli/backup-commands.ts';
import { LmdbBackend } from '../storage/backend/lmdb.ts';
import { restoreBackup } from './restore.ts';
import { salvage } from './salvage.ts';
import { startServer } from './server.ts';
import { withStorage } from './stopped-member.ts';

type Call = <I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>, token?: string) => Promise<O>;

const dir = new ScratchDir('salvage');
const runtime = systemRuntime();
const stopped = join(dir.path, 'stopped');
/** Has acknowledged writes that are only in the write-ahead log. */
const killed = join(dir.path, 'killed');
const secured = join(dir.path, 'secured');
const fillers = 100;
const bytes = (text: string): Buffer => Buffer.from(text);
const pair = (key: string, value: string) => ({ key: bytes(key), value: bytes(value) });
const databaseOf = (dataDir: string): string => join(dataDir, 'member', 'state', 'data.mdb');
let copies = 0;

async function serving<T>(dataDir: string, use: (call: Call) => Promise<T>): Promise<T> {
  await using server = await startServer({ dataDir, bcryptCost: 4, storage: { bounds: { flushDelayMs: 600_000 } } });
  const client = new RawClient(server.transport(server.name));
  const call: Call = async (method, request, token) => {
    const { response, message } = await client.unary(method, request, token === undefined ? {} : { metadata: { token } });
    return response ?? Promise.reject(new Error(message));
  };
  return await use(call).finally(() => client.connection.close());
}

async function fill(dataDir: string): Promise<void> {
  await serving(dataDir, async (call) => {
    await call(KV.methods.put, pair('banner', 'outdated'));
    await call(KV.methods.put, pair('banner', 'current'));
    await call(KV.methods.put, pair('price', 'twelve'));
    await call(KV.methods.put, pair('gone', 'deleted'));
    await call(KV.methods.deleteRange, { key: bytes('gone') });
    await call(Lease.methods.leaseGrant, { id: 1n, ttl: 10_000 });
    await call(KV.methods.put, { ...pair('lock', 'holder'), lease: 1n });
    await call(KV.methods.txn, {
      success: Array.from({ length: fillers }, (_, at) => ({ requestPut: pair(`~${at}`, '.'.repeat(200)) })),
    });
  });
  // A second start releases the log, from which a salvage could take the values too.
  await serving(dataDir, (call) => call(KV.methods.put, pair('last', 'stored')));
}

beforeAll(async () => {
  await fill(stopped);
  cpSync(stopped, secured, { recursive: true });
  cpSync(stopped, killed, { recursive: true });
  await serving(secured, async (call) => {
    const compare = [{ ...pair('price', 'twelve'), target: Compare_CompareTarget.VALUE }];
    await call(KV.methods.txn, { compare, success: [{ requestPut: pair('last', 'logged') }] });
    await call(KV.methods.put, pair('~0', 'next to last'));
    await call(KV.methods.put, pair('~0', 'very last'));
    cpSync(join(secured, 'member'), join(killed, 'member'), { recursive: true, filter: (path) => !/lock\.mdb$|\.tmp$/.test(path) });
    await call(Auth.methods.userAdd, { name: 'root', password: 'old' });
    await call(Auth.methods.userGrantRole, { user: 'root', role: 'root' });
    await call(Auth.methods.authEnable, {});
  });
  await serving(secured, () => Promise.resolve());
}, 60_000);
afterAll(() => dir[Symbol.dispose]());

/** Returns a copy of a data dir in whose database a bit has flipped in each copy of these texts. */
function damaged(origin: string, ...texts: readonly string[]): string {
  const copy = join(dir.path, `copy-${copies++}`);
  cpSync(origin, copy, { recursive: true });
  for (const text of texts) expect(flip(databaseOf(copy), text)).toBe(true);
  return copy;
}

function flip(path: string, text: string): boolean {
  const file = readFileSync(path);
  const isFound = file.includes(text);
  for (let at = file.indexOf(text); at >= 0; at = file.indexOf(text)) file[at + text.length - 1]! ^= 1;
  writeFileSync(path, file);
  return isFound;
}

async function salvaged(source: string) {
  const { database, report } = await salvage(source, runtime);
  const values: Record<string, string> = {};
  for await (const rows of database.history())
    for (const { kv } of rows)
      if (/^\w/.test(Buffer.from(kv.key).toString())) values[`${Buffer.from(kv.key)}`] = `${Buffer.from(kv.value)}`;
  return { ...report, values, auth: (await database.check()).auth };
}

const values = { banner: 'current', price: 'twelve', last: 'stored' };
const whole = { keys: fillers + 3, leasedKeys: 1, lostKeys: [], isAnyKeyUncertain: false, areUsersLost: false, findings: [] };

test('the command in the error of a start brings back all keys without a lease, above all revisions, and keeps the source', async () => {
  const source = damaged(stopped, 'outdated');
  const before = readFileSync(databaseOf(source));
  const message = await startServer({ dataDir: source }).then(String, (error: Error) => error.message);
  const words = /"conclave-server restore (.*?)"/.exec(message)![1]!.match(/'.*?'|\S+/g)!;
  const { text } = await runBackupCommand(
    'restore',
    words.map((word) => word.replaceAll("'", '')),
  );
  expect(text).toContain('Every salvaged key has its latest value');
  expect(text).toContain(readFileSync(join(`${source}-salvaged`, 'member', 'salvage.txt'), 'utf8'));
  expect(readFileSync(databaseOf(source)).equals(before)).toBe(true);
  await serving(`${source}-salvaged`, async (call) => {
    const { count, header } = await call(KV.methods.range, allKeys());
    expect(count).toBe(whole.keys);
    expect(header?.revision).toBeGreaterThan(1e14);
    expect((await call(Lease.methods.leaseLeases, {})).leases).toEqual([]);
  });
});

test.each([[[]], [['outdated', 'deleted']], [['gone']], [['holder']]])('loses no key to damage in %j', async (texts) => {
  const found = await salvaged(damaged(stopped, ...texts));
  expect(found.values).toEqual(values);
  expect(found.lostKeys).toEqual([]);
});

test('names a key whose value is damaged, and does not bring back its older value', async () => {
  const found = await salvaged(damaged(stopped, 'current'));
  expect(found).toMatchObject({ lostKeys: ['banner'], isAnyKeyUncertain: false });
  expect(found.values).not.toHaveProperty('banner');
});

test('doubts any key if the index is damaged too', async () => {
  expect(await salvaged(damaged(stopped, 'price'))).toMatchObject({ isAnyKeyUncertain: true });
});

test('keeps keys and users of a database without sums, and doubts any key', async () => {
  const found = await salvaged(damaged(secured, 'hashes', 'outdated'));
  expect(found).toMatchObject({ keys: whole.keys, isAnyKeyUncertain: true, areUsersLost: false, auth: { isEnabled: true } });
});

test('salvages data of format 1', async () => {
  const older = join(dir.path, 'older');
  await fill(older);
  const backend = new LmdbBackend({ path: join(older, 'member', 'state'), runtime });
  await backend.commit(changesToFormat1(backend)).finally(() => backend.close());
  writeFileSync(join(older, 'FORMAT'), 'conclave data format 1\n');
  expect(await salvaged(damaged(older, 'outdated'))).toMatchObject({ ...whole, values });
});

test.each(['appliedTerm', 'clusterVersion'])('leaves a store without users open after damage in %s', async (row) => {
  expect(await salvaged(damaged(stopped, row))).toMatchObject({ values, areUsersLost: false, auth: { isEnabled: false } });
});

test('locks a store that has neither sums nor users, because both may be lost', async () => {
  expect(await salvaged(damaged(stopped, 'hashes'))).toMatchObject({ values, areUsersLost: true, auth: { isEnabled: true } });
});

test('applies the writes that are only in the write-ahead log', async () => {
  expect(readFileSync(databaseOf(killed)).includes('logged')).toBe(false);
  expect(await salvaged(damaged(killed, 'outdated'))).toMatchObject({ ...whole, values: { last: 'logged' } });
});

test('doubts any key if such a write has compared a lost value', async () => {
  expect(await salvaged(damaged(killed, 'twelve'))).toMatchObject({ lostKeys: ['price'], isAnyKeyUncertain: true });
});

test('applies a damaged write-ahead log up to the damage, and doubts keys and users', async () => {
  const source = damaged(killed);
  const log = join(source, 'member', 'wal');
  for (const name of readdirSync(log)) flip(join(log, name), 'next to last');
  await expect(startServer({ dataDir: source })).rejects.toThrow('--salvage');
  expect(await salvaged(source)).toMatchObject({ isAnyKeyUncertain: true, areUsersLost: true, values: { last: 'logged' } });
});

test.each([[['auth/enabled']], [['auth/enabled', 'hashes']], [['auth/', 'hashes']], [['auth/']]])(
  'opens no access after damage in %j',
  async (texts) => {
    expect(await salvaged(damaged(secured, ...texts))).toMatchObject({ areUsersLost: true, auth: { isEnabled: true } });
  },
);

test.each([0, 1])('opens no access if rows of another table take the place of the users, with %i missing', async (missing) => {
  const source = damaged(secured);
  const root = open({ path: join(source, 'member', 'state'), noSubdir: false });
  const meta = root.openDB<Buffer, Buffer>({ name: 'meta', keyEncoding: 'binary', encoding: 'binary' });
  const rows = [...meta.getRange({ start: bytes('auth/'), end: bytes('auth0') })];
  // Takes two commits, because a salvage also tries the one before the last.
  await Promise.all(rows.map(({ key }) => meta.remove(key)));
  await Promise.all(rows.slice(missing).map(({ value }, at) => meta.put(bytes(`shop/${at}`), value)));
  await root.close();
  expect(await salvaged(source)).toMatchObject({ areUsersLost: true, auth: { isEnabled: true } });
});

test('gives root a new password if the users are lost', async () => {
  const dataDir = join(dir.path, 'locked');
  const { rootPassword = '' } = await restoreBackup(damaged(secured, '$04$'), { dataDir, salvage: true });
  await serving(dataDir, async (call) => {
    await expect(call(KV.methods.range, allKeys())).rejects.toThrow('user name is empty');
    await expect(call(Auth.methods.authenticate, { name: 'root', password: 'old' })).rejects.toThrow('authentication failed');
    const { token } = await call(Auth.methods.authenticate, { name: 'root', password: rootPassword });
    expect((await call(KV.methods.range, allKeys(), token)).count).toBe(whole.keys);
  });
});

test('refuses a file that cannot be read, leaves it as it is, and creates nothing', async () => {
  const source = damaged(stopped);
  const dataDir = join(dir.path, 'nothing');
  writeFileSync(databaseOf(source), 'noise');
  await expect(restoreBackup(source, { dataDir, salvage: true })).rejects.toThrow('cannot be salvaged');
  expect(readFileSync(databaseOf(source), 'utf8')).toBe('noise');
  expect(existsSync(dataDir)).toBe(false);
});

test.each([
  ['a long start logs the progress of both checks', 3_000, ['checking the database', 'checking the history']],
  ['a short start logs no progress', 0, []],
])('%s', async (_, stepMs, expected) => {
  const works = new Set<string>();
  let now = 0;
  const log = {
    ...silentLog,
    info: (_fields: object, message: string) => void works.add(/^checking the \w+(?=.*: \d+%$)/.exec(message)?.[0] ?? message),
  };
  const slow = { ...runtime, log, monotonic: () => (now += stepMs) };
  await withStorage({ runtime: slow, dataDir: damaged(stopped, 'hashes'), founder: () => Promise.reject(new Error('no log')) }, () =>
    Promise.resolve(),
  );
  expect([...works]).toEqual(expected);
});
