import { cpSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { Random } from '@conclave/testing';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { open } from 'lmdb';
import { afterAll, beforeAll, beforeEach, expect, test } from 'vitest';
import { type Change, durableIndexKey, incarnationKey, type Table, watermarkKey } from './backend.ts';
import { BufferedStore, encodeIndex } from './buffered-store.ts';
import { Inventory } from './inventory.ts';
import { environment, LmdbBackend, loadLmdb } from './lmdb.ts';
import { checkLmdb } from './lmdb-check.ts';
import { ShrinkableBackend } from './shrinkable-backend.ts';

await loadLmdb();

const dir = new ScratchDir('inventory');
const intact = join(dir.path, 'intact');
const runtime = systemRuntime();
const row = (table: Table, key: string, value?: string): Change => ({
  table,
  key: Buffer.from(key),
  value: value === undefined ? undefined : Buffer.from(value),
});
const numbers = Array.from({ length: 500 }, (_, at) => 1000 + at);
const damage = (message: RegExp = /./) => expect.objectContaining({ code: 'state-corrupt', message: expect.stringMatching(message) });
let path: string;

beforeAll(async () => {
  const backend = new LmdbBackend({ path: intact, runtime });
  await backend.commit({
    rows: [
      ...numbers.flatMap((n) => [row('head', `lock ${n}/a`, `holder ${n}`), row('log', `event ${n}`, `${n} happened`.padEnd(150))]),
      row('head', '\0', ''),
      row('head', 'long'.repeat(2000), 'large'.repeat(20_000)),
      { table: 'local', key: incarnationKey, value: encodeIndex(5) },
      { table: 'meta', key: durableIndexKey, value: encodeIndex(5) },
      { table: 'meta', key: watermarkKey, value: encodeIndex(5) },
    ],
  });
  await backend.close();
});

beforeEach(({ task }) => {
  path = join(dir.path, task.id);
  cpSync(intact, path, { recursive: true });
});

afterAll(() => dir[Symbol.dispose]());

/** Changes the file in place, wherever it has the text. */
function spoil(text: string, change: (file: Buffer, at: number) => void): void {
  const file = readFileSync(join(path, 'data.mdb'));
  expect(file.includes(text)).toBe(true);
  for (let at = file.indexOf(text); at >= 0; at = file.indexOf(text, at + 1)) change(file, at);
  writeFileSync(join(path, 'data.mdb'), file, { flag: 'r+' });
}

function flip(text: string, offset: number): void {
  spoil(text, (file, at) => file.writeUInt8(file[at + offset]! ^ 0x10, at + offset));
}

function withChecksum(value: Uint8Array): Buffer {
  const stored = Buffer.concat([Buffer.alloc(4), value]);
  stored.writeUInt32LE(crc32(value));
  return stored;
}

/** Writes valid rows and leaves the sums, as an older release does. A lost write has the same result. */
async function writeWithoutSums(rows: readonly Change[]): Promise<void> {
  const root = open(path, environment);
  for (const { table, key, value } of rows) {
    const store = root.openDB({ name: table, keyEncoding: 'binary', encoding: 'binary' });
    if (value === undefined) store.removeSync(key);
    else store.putSync(key, withChecksum(value));
  }
  await root.close();
}

function scrub(backend: LmdbBackend | ShrinkableBackend): number {
  const fatal = (cause: Error): never => {
    throw cause;
  };
  return [...new BufferedStore({ backend, runtime, fatal }).scrub()].length;
}

test('passes an intact database, and leaves its file as it is', async () => {
  await checkLmdb(path);
  const backend = new LmdbBackend({ path, runtime });
  expect(backend.inventory.lacksSums).toBe(false);
  expect(scrub(backend)).toBeGreaterThan(1);
  await backend.close();
  expect(readFileSync(join(path, 'data.mdb')).equals(readFileSync(join(intact, 'data.mdb')))).toBe(true);
});

test('passes values of all sizes, which the engine returns in different kinds of buffers', async () => {
  const backend = new LmdbBackend({ path, runtime });
  const sizes = [0, 5_000, 70_000, 1_500_000, 17_000_000, 10];
  await backend.commit({ rows: sizes.map((size, at) => row('past', `${at}`, 'v'.repeat(size))) });
  await backend.close();
  const reopened = new LmdbBackend({ path, runtime });
  scrub(reopened);
  expect(Array.from(reopened.scan('past', Uint8Array.of(0), undefined), ({ value }) => value.length)).toEqual(sizes);
  await reopened.close();
});

test.for([
  { place: 'a value', text: 'holder 1234', offset: 0, message: /does not match its checksum/ },
  { place: 'a key', text: 'lock 1234', offset: 0, message: /out of order/ },
  { place: 'a key that keeps its place', text: 'lock 1234/a', offset: 10, message: /rows of table head are not those/ },
  { place: 'the name of a table', text: 'head\0', offset: 3, message: /table head is missing/ },
  { place: 'the number of pages of a table', text: 'head\0', offset: 24, message: /count more pages/ },
  { place: 'the size of a row', text: 'lock 1234', offset: -6, message: /invalid row/ },
])('refuses to open a file with a flipped bit in $place', ({ text, offset, message }) => {
  flip(text, offset);
  expect(() => new LmdbBackend({ path, runtime })).toThrow(damage(message));
});

test('fails the commit that would report a damaged size', async () => {
  const backend = new LmdbBackend({ path, runtime });
  const { inUse } = backend.size();
  flip('head\0', 24);
  await expect(backend.commit({ rows: [] })).rejects.toEqual(damage(/count more pages/));
  expect(backend.size().inUse).toBe(inUse);
  await backend.close();
});

test.for([
  { count: 'the pages of the free list', offset: 56, pages: 2 ** 12 },
  { count: 'the pages of the free list', offset: 56, pages: 2 ** 40 },
  { count: 'all pages', offset: 144, pages: 2 ** 12 },
])('neither takes disk space nor waits for it when the count of $count is wrong by $pages', async ({ offset, pages }) => {
  const backend = new LmdbBackend({ path, runtime });
  await backend.commit({ rows: [] });
  backend.waitForRoom(true);
  const file = readFileSync(join(path, 'data.mdb'));
  for (const at of [offset, file.readUInt32LE(48) + offset]) file.writeUIntLE(file.readUIntLE(at, 6) + pages, at, 6);
  writeFileSync(join(path, 'data.mdb'), file, { flag: 'r+' });
  await expect(backend.commit({ rows: [] })).rejects.toEqual(damage());
  expect(backend.size().total).toBe(file.length);
  await backend.close();
});

test('finds no damage after a commit that has freed most of the pages that it took', async () => {
  const keys = Array.from({ length: 8_000 }, (_, at) => `${(at % 1_000) * 8 + Math.floor(at / 1_000)}`.padStart(5));
  for (const value of ['v'.repeat(900), undefined, undefined]) {
    const backend = new LmdbBackend({ path, runtime });
    await backend.commit({ rows: keys.map((key) => row('past', key, value)) });
    expect(backend.count('past')).toBe(value === undefined ? 0 : keys.length);
    await backend.close();
  }
});

test('commits to a file that ends before its last page, as the engine may leave it', async () => {
  await new LmdbBackend({ path, runtime }).close();
  const file = readFileSync(join(path, 'data.mdb'));
  const pageBytes = file.readUInt32LE(48);
  for (const at of [144, pageBytes + 144]) file.writeUInt32LE(file.length / pageBytes + 8, at);
  writeFileSync(join(path, 'data.mdb'), file);
  const backend = new LmdbBackend({ path, runtime });
  await backend.commit({ rows: [row('past', 'key', 'value')] });
  expect(backend.count('past')).toBe(1);
  await backend.close();
});

test.for([true, false])('fails an overdue commit only if a page is damaged: %s', async (isDamaged) => {
  const timers: (() => void)[] = [];
  const timer = (_ms: number, callback: () => void) => {
    timers.push(callback);
    return { cancel: () => undefined };
  };
  const backend = new LmdbBackend({ path, runtime: { ...runtime, timer } });
  // Changes the number of pages of the large value, which begins with its checksum and the length of its key.
  if (isDamaged) flip('\x40\x1f\0\0long', -5);
  const committed = backend.commit({ rows: [] }).catch((error: unknown) => error);
  timers[0]!();
  expect(await committed).toEqual(isDamaged ? damage(/table head has an invalid page/) : undefined);
  await backend.close();
});

const lostWrites = [
  { name: 'a missing row', change: row('head', 'lock 1234/a') },
  { name: 'a row that was deleted', change: row('leases', 'revoked', '10') },
  { name: 'an earlier value', change: row('head', 'lock 1234/a', 'former holder') },
  { name: 'another durable index', change: { table: 'meta', key: durableIndexKey, value: encodeIndex(6) } },
  { name: 'an earlier number of starts', change: { table: 'local', key: incarnationKey, value: encodeIndex(4) } },
] as const;

test.for(lostWrites)('refuses to open a file with $name', async ({ change }) => {
  await writeWithoutSums([change]);
  expect(() => new LmdbBackend({ path, runtime })).toThrow(damage(new RegExp(`rows of table ${change.table} are not those`)));
});

test.for(lostWrites)('answers as before, and finds $name in a scrub', async ({ change }) => {
  const backend = new LmdbBackend({ path, runtime });
  const before = backend.get(change.table, change.key)?.slice();
  await writeWithoutSums([change]);
  await backend.commit({ rows: [] });
  expect(backend.get(change.table, change.key)).toEqual(before);
  expect(() => scrub(backend)).toThrow(damage());
  await backend.close();
});

test.for<{ name: string; rows: Change[] }>([
  { name: 'has no sums', rows: [row('local', 'hashes')] },
  { name: 'an older release has opened', rows: [{ table: 'local', key: incarnationKey, value: encodeIndex(6) }] },
  { name: 'the first release has written', rows: [row('meta', 'indexedRevision'), lostWrites[3].change] },
])('gives new sums to a file that $name', async ({ rows }) => {
  await writeWithoutSums([...rows, row('head', 'lock 1234/a')]);
  const backend = new LmdbBackend({ path, runtime });
  expect(backend.inventory.lacksSums).toBe(true);
  await backend.commit({ rows: [] });
  await backend.close();
  const reopened = new LmdbBackend({ path, runtime });
  expect(reopened.inventory.lacksSums).toBe(false);
  await reopened.close();
});

test.runIf(systemHas('posix')).for([
  { name: 'is hidden', change: () => flip('event 1234', 9) },
  {
    name: 'has another value with a valid checksum',
    change: () => spoil('1234 happened', (file, at) => withChecksum(Buffer.alloc(60)).copy(file, at - 4)),
  },
])('fails every read and every copy of a row that $name', async ({ change }) => {
  const backend = new ShrinkableBackend({ path, runtime });
  const key = Uint8Array.from(Buffer.from('event 1234'));
  change();
  expect(() => backend.get('log', key)).toThrow(damage());
  expect(() => [...backend.view().scan('log', Uint8Array.of(0), undefined)]).toThrow(damage());
  await expect(backend.defragment()).rejects.toMatchObject({ cause: damage() });
  await backend.close();
});

test('fails a read that meets a circle of branches', async () => {
  const backend = new LmdbBackend({ path, runtime });
  const file = readFileSync(join(path, 'data.mdb'));
  const pageBytes = file.readUInt32LE(48);
  for (let page = 2 * pageBytes; page < backend.pagesEnd; page += pageBytes) {
    const isBranch = file.readUInt16LE(page + 18) === 1;
    if (isBranch) file.writeUInt32LE(page / pageBytes, page + 24 + file.readUInt16LE(page + 24));
  }
  writeFileSync(join(path, 'data.mdb'), file, { flag: 'r+' });
  expect(() => backend.get('log', Buffer.from('event 1000'))).toThrow(damage(/MDB_CURSOR_FULL/));
  await backend.close();
});

/** Receives the root page of the list of free pages, and the number of a leaf of `log`. */
type FreeListChange = (page: Buffer, usedPage: bigint) => void;

function spoilFreeList(change: FreeListChange): void {
  const file = readFileSync(join(path, 'data.mdb'));
  const pageBytes = file.readUInt32LE(48);
  const header = file.readUInt32LE(152) > file.readUInt32LE(pageBytes + 152) ? 0 : pageBytes;
  const root = file.readUInt32LE(header + 88);
  const usedPage = BigInt(Math.floor(file.indexOf('1000 happened') / pageBytes));
  change(file.subarray(root * pageBytes, (root + 1) * pageBytes), usedPage);
  writeFileSync(join(path, 'data.mdb'), file);
}

const firstList = (page: Buffer): number => 24 + page.readUInt16LE(24) + 16;

test.for<[string, FreeListChange, RegExp]>([
  ['is of a future transaction', (page) => page.writeUInt8(1, 12), /newer than the last commit/],
  ['is longer than its row', (page) => page.writeUInt32LE(1 << 28, firstList(page)), /invalid row/],
  ['names a page beyond the end', (page) => page.writeBigUInt64LE(1n << 40n, firstList(page) + 8), /invalid page/],
  [
    'names a page in use',
    (page, usedPage) => page.writeBigUInt64LE(usedPage, firstList(page) + 8),
    /log has a page \d+ that is listed as free/,
  ],
])('refuses to open a file whose list of free pages %s', ([, change, message]) => {
  spoilFreeList(change);
  expect(() => new LmdbBackend({ path, runtime })).toThrow(damage(message));
});

test('finds no damage after any commit of a random history with views, replacements and restarts', async () => {
  const random = new Random(Number(process.env['SEED'] ?? 1));
  let backend = new LmdbBackend({ path, runtime });
  for (let round = 0; round < 40; round++) {
    const deletedShare = random.pick([0, 0.3, 1]);
    const value = () => (random.chance(deletedShare) ? undefined : 'v'.repeat(random.below(random.pick([30, 300, 3_000, 30_000]))));
    const change = () => row(random.pick<Table>(['log', 'past']), `${random.below(1_000)}`, value());
    await backend.commit({ rows: Array.from({ length: random.pick([1, 30, 1_000]) }, change), isReplacement: random.chance(0.03) });
    expect(() => [...Inventory.read(join(path, 'data.mdb'))]).not.toThrow();
    if (random.chance(0.1)) backend.view();
    if (random.chance(0.2)) backend.closeViews();
    if (random.chance(0.05)) backend = await backend.close().then(() => new LmdbBackend({ path, runtime }));
  }
  await backend.close();
});

test('finds a header with which the engine cannot open the file, in another process', async () => {
  // Sets the flag of an encrypted file, in both headers.
  const file = readFileSync(join(path, 'data.mdb'));
  for (const header of [0, file.readUInt32LE(48)]) file[header + 53]! ^= 0x20;
  writeFileSync(join(path, 'data.mdb'), file);
  await expect(checkLmdb(path)).rejects.toEqual(damage());
  await expect(checkLmdb(path, AbortSignal.abort())).resolves.toBeUndefined();
});

test('passes a database that does not exist yet', async () => {
  await expect(checkLmdb(join(dir.path, 'missing'))).resolves.toBeUndefined();
});
