import { execFileSync } from 'node:child_process';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import {
  closeSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  readSync,
  rmSync,
  statfsSync,
  statSync,
  truncateSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { inspect } from 'node:util';
import { Worker } from 'node:worker_threads';
import { Random } from '@conclave/testing';
import { eventually, lmdbPageBytes, systemHas } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { open } from 'lmdb';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { type Change, type Row, tables } from './backend.ts';
import { ChunkPacker } from './chunk-packer.ts';
import { environment, LmdbBackend, loadLmdb } from './lmdb.ts';
import { type WriterData, type WriterRequest, writerProgram } from './lmdb-writer.ts';
import { StateCorruptionError } from './state-corruption-error.ts';

await loadLmdb();

let path: string;
beforeEach(() => {
  path = mkdtempSync(join(tmpdir(), 'conclave-lmdb.'));
});
afterEach(() => rmSync(path, { recursive: true }));

const openBackend = (mapBytes = 1 << 20): LmdbBackend => new LmdbBackend({ path, runtime: systemRuntime(), mapBytes });
const fileOf = (): string => join(path, 'data.mdb');
const overwrite = (bytes: Uint8Array): void => writeFileSync(fileOf(), bytes, { flag: 'r+' });
const emptyKey = new Uint8Array(0);

function key(number: number): Uint8Array {
  const bytes = Buffer.alloc(8);
  bytes.writeUInt32BE(number, 4);
  return bytes;
}

function rowsOf(count: number, size: number): Change[] {
  return Array.from({ length: count }, (_, i) => ({ table: 'head', key: key(i), value: new Uint8Array(size).fill(i) }));
}

async function fill(changes: Change[]): Promise<void> {
  const backend = openBackend();
  await backend.commit({ rows: changes });
  await backend.close();
}

test('reads many values on the thread of the writer, and leaves out those that are missing, damaged or too much', async () => {
  await fill([...rowsOf(2, 100), { table: 'head', key: key(3), value: Buffer.from('to be damaged'.padEnd(100)) }]);
  const file = readFileSync(fileOf());
  const backend = openBackend();
  overwrite(file.fill(0, file.indexOf('to be damaged'), file.indexOf('to be damaged') + 1));
  const read = (...numbers: number[]) => backend.getMany('head', Uint8Array.from(Buffer.concat(numbers.map(key))), 8);
  const committed = backend.commit({ rows: [{ table: 'head', key: key(4), value: new Uint8Array(300_000) }] });
  expect(read(0)).toBeUndefined();
  await committed;
  const values = await read(1, 2, 3, 4, 4, 0);
  expect(values?.ends).toEqual(Int32Array.of(100, 100, 100, 300_100, 300_100, 300_100));
  expect(values?.bytes.slice(0, 100)).toEqual(new Uint8Array(100).fill(1).buffer);
  // Answered reads leave the backlog.
  for (let round = 0; round < 20; round++) expect((await read(0, 1))?.bytes.slice(0, 200)).toEqual(new Uint8Array(200).fill(1, 100).buffer);
  const last = read(0);
  await backend.close();
  expect((await last)?.ends).toHaveLength(1);
});

/** Expects `act` to throw a StateCorruptionError. */
function expectCorrupt(act: () => unknown): void {
  let caught: unknown;
  try {
    act();
  } catch (error) {
    caught = error;
  }
  expect(caught).toBeInstanceOf(StateCorruptionError);
  expect(caught).toMatchObject({ code: 'state-corrupt' });
}

describe('damaged LMDB file', () => {
  let sound: Buffer | undefined;
  const soundFile = async (): Promise<Buffer> => {
    await fill(rowsOf(1000, 2000));
    // Leaves out the reserve, whose loss is no damage.
    return readFileSync(fileOf()).subarray(0, endOfPages(fileOf()));
  };

  const cases: [string, (file: Buffer) => Uint8Array][] = [
    ['contains text', () => Buffer.from('not a database\n'.repeat(1000))],
    ['contains only zeroes', (file) => Buffer.alloc(file.length)],
    ['has lost its first header', (file) => file.fill(0, 0, pageBytesOf(file))],
    ['has lost its second header', (file) => file.fill(0, pageBytesOf(file), 2 * pageBytesOf(file))],
    ['ends within the first header', (file) => file.subarray(0, 100)],
    ['ends after the first header', (file) => file.subarray(0, pageBytesOf(file))],
    ['ends after the headers', (file) => file.subarray(0, 2 * pageBytesOf(file))],
    ['has lost most of its pages', (file) => file.subarray(0, file.length >> 2)],
    ['has an invalid page size', (file) => file.fill(3, 48, 52)],
    ['has only zeroes after its headers', (file) => file.fill(0, 2 * pageBytesOf(file))],
  ];

  test.each(cases)('refuses to open a file that %s', async (_, damage) => {
    sound ??= await soundFile();
    writeFileSync(fileOf(), damage(Buffer.from(sound)));
    expectCorrupt(() => openBackend());
  });

  test('opens an empty file, which a crash during the first open leaves, as a new store', async () => {
    writeFileSync(fileOf(), '');
    const backend = openBackend();
    expect(backend.count('head')).toBe(0);
    await backend.close();
  });

  test.each([25, 100_000])('detects a changed byte in a stored value of %i bytes in every read', async (size) => {
    const marked = Buffer.alloc(size, 'unmistakable');
    await fill([
      ...rowsOf(10, 50),
      { table: 'log', key: key(1), value: marked },
      { table: 'log', key: new Uint8Array(3000), value: marked },
    ]);
    const file = readFileSync(fileOf());
    for (let at = file.indexOf(marked); at >= 0; at = file.indexOf(marked, at + 1)) file[at + (size >> 1)]! ^= 0x01;
    const backend = openBackend();
    overwrite(file);
    expectCorrupt(() => backend.get('log', key(1)));
    expectCorrupt(() => backend.get('log', new Uint8Array(3000)));
    expectCorrupt(() => [...backend.scan('log', emptyKey, undefined)]);
    expect(backend.get('head', key(1))).toHaveLength(50);
    await backend.close();
    expectCorrupt(() => openBackend());
  });
});

test('creates a file that only its owner can access, also in a folder with a dot in its name', async () => {
  const folder = join(path, 'node.etcd');
  mkdirSync(folder);
  const backend = new LmdbBackend({ path: folder, runtime: systemRuntime() });
  await backend.close();
  if (systemHas('posix')) expect(statSync(join(folder, 'data.mdb')).mode & 0o077).toBe(0);
});

test('reads on while the file outgrows its map', async () => {
  const backend = openBackend(1 << 17);
  const value = new Uint8Array(4000).fill(7);
  for (let round = 0; round < 20; round++) {
    const rows = Array.from({ length: 300 }, (_, i): Change => ({ table: 'log', key: key(round * 300 + i), value }));
    const committed = backend.commit({ rows });
    let isDone = false;
    void committed.then(() => {
      isDone = true;
    });
    while (!isDone) {
      const found = [...backend.scan('log', emptyKey, undefined, { limit: 50, reverse: true })];
      expect(found.every((row) => Buffer.compare(row.value, value) === 0)).toBe(true);
      await new Promise((resolve) => setImmediate(resolve));
    }
    expect(backend.count('log')).toBe((round + 1) * 300);
  }
  expect(backend.size().total).toBeGreaterThan(20 << 20);
  await backend.close();
});

test('shows a commit in the turn in which it resolves, even if that turn has read before', async () => {
  const backend = openBackend();
  for (let i = 0; i < 50; i++) {
    const committed = backend.commit({ rows: [{ table: 'head', key: key(1), value: Uint8Array.of(i) }] });
    let reads = 0;
    const readOn = (): void => {
      backend.get('head', key(1));
      if (reads++ < 5) setImmediate(readOn);
    };
    readOn();
    await committed;
    expect(backend.get('head', key(1))).toEqual(Uint8Array.of(i));
  }
  await backend.close();
});

test('hands a large commit over in slices that become visible together', async () => {
  const backend = openBackend();
  let turns = 0;
  let isDone = false;
  const seen = new Set<number>();
  const turn = (): void => {
    if (isDone) return;
    turns++;
    seen.add(backend.count('head'));
    setImmediate(turn);
  };
  setImmediate(turn);
  await backend.commit({ rows: rowsOf(20_000, 100) });
  isDone = true;
  expect(turns).toBeGreaterThanOrEqual(20);
  expect([...seen].filter((count) => count !== 0 && count !== 20_000)).toEqual([]);
  await backend.close();
});

test('refuses a second commit while one is in progress', async () => {
  const backend = openBackend();
  const first = backend.commit({ rows: rowsOf(10, 10) });
  await expect(backend.commit({ rows: [] })).rejects.toThrow('already in progress');
  await first;
  await backend.close();
});

test('refuses every commit after one that failed', async () => {
  const backend = openBackend();
  const broken = function* (): Generator<Change> {
    yield* rowsOf(5000, 10);
    throw new Error('the rows ended early');
  };
  await expect(backend.commit({ rows: broken() })).rejects.toThrow('cannot hand the changes');
  await expect(backend.commit({ rows: rowsOf(1, 1) })).rejects.toThrow('earlier commit');
  expect(backend.count('head')).toBe(0);
  await backend.close();
  const reopened = openBackend();
  expect(reopened.count('head')).toBe(0);
  await reopened.close();
});

test('keeps nothing of a commit that the engine refuses, and closes even if the writer has exited', async () => {
  await fill(Array.from({ length: 1000 }, (_, i) => ({ table: 'log', key: key(i), value: Buffer.alloc(100, 'unmistakable') })));
  const file = readFileSync(fileOf());
  const pageBytes = pageBytesOf(file);
  for (let page = 2 * pageBytes; page < file.length; page += pageBytes) {
    if (file.subarray(page, page + pageBytes).includes('unmistakable')) file.fill(0, page + 8, page + 40);
  }
  let hasExited = false;
  const onWorker = (message: unknown): void => {
    (message as { worker: Worker }).worker.once('exit', () => {
      hasExited = true;
    });
  };
  subscribe('worker_threads', onWorker);
  const backend = openBackend();
  overwrite(file);
  const refused = backend.commit({ rows: [...rowsOf(10, 10), { table: 'log', key: key(500), value: key(0) }] }).catch(inspect);
  expect(await refused).toMatch(/StateCorruptionError: .* table log has an invalid page/);
  expect(backend.count('head')).toBe(0);
  unsubscribe('worker_threads', onWorker);
  await eventually('the writer is gone', () => hasExited);
  await backend.close();
});

test('keeps nothing of a commit that fails while its rows are listed for the engine', async () => {
  const engine = JSON.stringify(createRequire(import.meta.url).resolve('lmdb'));
  const broken = `
    const lmdb = require(${engine});
    exports.open = (...args) => {
      const root = lmdb.open(...args);
      const openDB = root.openDB.bind(root);
      const put = () => { throw new RangeError('Array buffer allocation failed'); };
      root.openDB = (options) => Object.assign(openDB(options), options.name === 'log' && { put });
      return root;
    };`;
  mkdirSync(join(path, 'node_modules', 'lmdb'), { recursive: true });
  writeFileSync(join(path, 'node_modules', 'lmdb', 'index.js'), broken);
  const table = { keyEncoding: 'binary', encoding: 'binary' } as const;
  const root = { ...table, path, noSubdir: false, maxDbs: tables.length, overlappingSync: false };
  const backlog = new Int32Array(1);
  const workerData: WriterData = { requireFrom: pathToFileURL(join(path, 'program.js')).href, path, root, table, tables, backlog };
  const worker = new Worker(writerProgram(), { eval: true, workerData });
  const exit = new Promise((resolve) => worker.once('exit', resolve));
  const refused = new Promise((resolve) => worker.once('error', resolve).on('message', ({ kind }) => kind === 'failed' && resolve(kind)));
  const rows: Change[] = [...rowsOf(10, 10), { table: 'log', key: key(1), value: key(1) }];
  const chunk = new ChunkPacker(rows, (long) => long).next();
  worker.postMessage({ kind: 'chunk', chunk, isLast: true, lastPage: 0 } satisfies WriterRequest);
  await refused;
  worker.postMessage({ kind: 'close' } satisfies WriterRequest);
  await exit;
  const backend = openBackend();
  expect(backend.count('head')).toBe(0);
  await backend.close();
});

test('refuses to continue a scan after a commit, instead of taking the new rows for damage', async () => {
  const backend = openBackend();
  await backend.commit({ rows: rowsOf(10, 100) });
  const scan: Iterator<Row> = backend.scan('head', emptyKey, undefined)[Symbol.iterator]();
  scan.next();
  await backend.commit({ rows: rowsOf(10, 200) });
  expect(() => scan.next()).toThrow('a catalog was read after a later commit had freed it');
  const unchanged: Iterator<Row> = backend.scan('head', emptyKey, undefined)[Symbol.iterator]();
  unchanged.next();
  await backend.commit({ rows: [] });
  expect(() => unchanged.next()).toThrow('a read of head was continued');
  await backend.close();
});

test('reads the earlier rows until a commit has resolved, also in a view that opens meanwhile', async () => {
  await fill(rowsOf(1, 100));
  const backend = openBackend();
  const headers = (): Buffer => headersOf(fileOf());
  await backend.commit({ rows: [] });
  const before = headers();
  const committed = backend.commit({ rows: rowsOf(1, 200) });
  // Blocks, so that the writer's reply cannot arrive.
  while (headers().equals(before)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
  const view = backend.view();
  expect(backend.get('head', key(0))).toHaveLength(100);
  await committed;
  expect(view.get('head', key(0))).toHaveLength(100);
  expect(backend.get('head', key(0))).toHaveLength(200);
  await backend.close();
});

test('keeps freed pages from being reused only while a view is open', async () => {
  const backend = openBackend();
  // The reserve at the end of the file is counted in pages, so the rows must grow with them.
  const rows = rowsOf(100, lmdbPageBytes(path) / 4 - 24);
  const rewrite = async (times: number): Promise<number> => {
    for (let time = 0; time < times; time++) await backend.commit({ rows });
    return backend.size().total;
  };
  const before = await rewrite(10);
  for (let time = 0; time < 20; time++) {
    const view = backend.view();
    // Leaves a scan unfinished in this turn and in a later one, as a reader of snapshot chunks does.
    for (const _ of view.scan('head', emptyKey, undefined)) break;
    await rewrite(1);
    for (const _ of view.scan('head', emptyKey, undefined)) break;
    view.close();
  }
  expect(await rewrite(10)).toBeLessThan(1.5 * before);
  const held = backend.view();
  expect(await rewrite(20)).toBeGreaterThan(3 * before);
  held.close();
  const after = await rewrite(2);
  expect(await rewrite(20)).toBeLessThan(1.1 * after);
  await backend.close();
});

test.skipIf(statfsSync(tmpdir()).bavail * statfsSync(tmpdir()).bsize < 2 ** 31).each([
  { pageKib: 4, valueBytes: 300, count: 10_000, share: 2 },
  { pageKib: 4, valueBytes: 300, count: 10_000, share: 10 },
  { pageKib: 16, valueBytes: 3_000, count: 2_000, share: 2 },
  { pageKib: 64, valueBytes: 300, count: 10_000, share: 10 },
  { pageKib: 64, valueBytes: 12_000, count: 1_300, share: 10 },
])(
  'keeps pages of $pageKib KiB well filled with values of $valueBytes bytes when one row of log in $share is replaced again and again',
  async ({ pageKib, valueBytes, count, share }) => {
    await open(path, { ...environment, pageSize: pageKib << 10 }).close();
    expect(lmdbPageBytes(path)).toBe(pageKib << 10);
    const random = new Random(share);
    const rowAt = (number: number): Change => ({ table: 'log', key: key(number), value: new Uint8Array(valueBytes).fill(number) });
    let live = Array.from({ length: count }, (_, number) => number);
    const backend = openBackend();
    await backend.commit({ rows: live.map(rowAt) });
    const full = backend.size().inUse;
    for (let round = 0; round < 2 * share; round++) {
      const removed = new Set(live.filter(() => random.chance(1 / share)));
      const added = Array.from(removed, (_, at) => count * (round + 1) + at);
      const deletions = Array.from(removed, (number): Change => ({ table: 'log', key: key(number), value: undefined }));
      await backend.commit({ rows: [...deletions, ...added.map(rowAt)] });
      live = [...live.filter((number) => !removed.has(number)), ...added];
    }
    const stored = Array.from(backend.scan('log', emptyKey, undefined), (row) => `${row.key.join()} ${row.value[valueBytes - 1]}`);
    expect(stored).toEqual(live.map((number) => `${key(number).join()} ${number % 256}`));
    expect(backend.size().inUse / full).toBeLessThan(1.55);
    await backend.close();
  },
);

test('closes open views when it is closed', async () => {
  const backend = openBackend();
  await backend.commit({ rows: rowsOf(10, 10) });
  const view = backend.view();
  await backend.close();
  expect(() => [...view.scan('head', emptyKey, undefined)]).toThrow('the view is closed');
});

test('waits for the current commit when it is closed', async () => {
  const backend = openBackend();
  const committed = backend.commit({ rows: rowsOf(3000, 100) });
  const closed = backend.close();
  await committed;
  await closed;
  const reopened = openBackend();
  expect(reopened.count('head')).toBe(3000);
  await reopened.close();
});

describe.runIf(systemHas('mounts'))('LMDB on a full disk', () => {
  let mounted: string;
  const smallBackend = (): LmdbBackend => new LmdbBackend({ path: join(mounted, 'state'), runtime: systemRuntime() });
  const resize = (size: string): void => void execFileSync('mount', ['-o', `remount,size=${size}`, mounted]);

  beforeEach(() => {
    mounted = join(path, 'small');
    mkdirSync(mounted);
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=3m', 'tmpfs', mounted]);
  });
  afterEach(() => void execFileSync('umount', ['--lazy', mounted]));

  test('refuses a commit before the engine begins it, and accepts it once there is space', async () => {
    const backend = smallBackend();
    await backend.commit({ rows: rowsOf(10, 10) });
    // Each value fills a page of its own. Rows that share pages need more room, because they may split them.
    const pageBytes = lmdbPageBytes(mounted);
    const rows = rowsOf((4 << 20) / pageBytes, pageBytes - 96);
    await expect(backend.commit({ rows })).rejects.toMatchObject({ code: 'ENOSPC' });
    expect(backend.count('head')).toBe(10);
    resize('20m');
    await backend.commit({ rows });
    expect(backend.count('head')).toBe(rows.length);
    await backend.close();
  });

  test('holds a commit that may wait until there is space, and refuses it when it may no longer wait', async () => {
    const shortages: (string | undefined)[] = [];
    const onShortage = (shortage: Error | undefined): void => void shortages.push(shortage && 'short');
    const backend = new LmdbBackend({ path: join(mounted, 'state'), runtime: systemRuntime(), onShortage });
    backend.waitForRoom(true);
    const committed = backend.commit({ rows: rowsOf(1000, 4000) });
    await eventually('the shortage is reported', () => shortages.length > 0);
    resize('40m');
    await committed;
    await eventually('the end of the shortage is reported', () => shortages.length > 1);
    expect(shortages).toEqual(['short', undefined]);
    const refused = expect(backend.commit({ rows: rowsOf(9000, 4000) })).rejects.toMatchObject({ code: 'ENOSPC' });
    backend.waitForRoom(false);
    await refused;
    await backend.close();
  });

  test('reports a shortage that affects only pages within the file, and continues the commit once it is over', async () => {
    const shortages: (string | undefined)[] = [];
    const onShortage = (shortage: Error | undefined): void => void shortages.push(shortage && 'short');
    const backend = new LmdbBackend({ path: join(mounted, 'state'), runtime: systemRuntime(), onShortage });
    backend.waitForRoom(true);
    await backend.commit({ rows: rowsOf(10, 10) });
    truncateSync(join(mounted, 'state', 'data.mdb'), 8 << 20);
    fillUp(join(mounted, 'other'));
    const committed = backend.commit({ rows: rowsOf(10, 10) });
    await eventually('the shortage is reported', () => shortages.length > 0);
    resize('20m');
    await committed;
    expect(shortages).toEqual(['short', undefined]);
    await backend.close();
  });

  test.for([
    { count: 'the pages of the free list', offset: 56 },
    { count: 'all pages', offset: 144 },
  ])('ends a shortage without reserving space for a wrong count of $count, and fails the next commit', async ({ offset }) => {
    const shortages: (Error | undefined)[] = [];
    const backend = new LmdbBackend({ path: mounted, runtime: systemRuntime(), onShortage: (shortage) => shortages.push(shortage) });
    await expect(backend.commit({ rows: rowsOf(1000, 4000) })).rejects.toMatchObject({ code: 'ENOSPC' });
    const file = readFileSync(join(mounted, 'data.mdb'));
    for (const at of [offset, file.readUInt32LE(48) + offset]) file.writeUInt32LE(2 ** 13, at);
    writeFileSync(join(mounted, 'data.mdb'), file, { flag: 'r+' });
    resize('100m');
    await eventually('the end of the shortage is reported', () => shortages.includes(undefined));
    expect(backend.size().total).toBeLessThan(16 << 20);
    await expect(backend.commit({ rows: [] })).rejects.toThrow(StateCorruptionError);
    await backend.close();
  });

  test('writes no commit beyond the space that was reserved for it', async () => {
    resize('200m');
    const backend = smallBackend();
    const chance = new Random(7);
    const random = (below: number): number => chance.below(below);
    const rowOf = (): Change => {
      const table = tables[random(tables.length)]!;
      const key = Buffer.alloc([8, 8, 30, 1900, 2500][random(5)]!, `${random(3000)}/`);
      const value = random(4) === 0 ? undefined : Buffer.alloc([0, 20, 300, 1500, 2500, 30_000][random(6)]! + random(50));
      return { table, key, value };
    };
    const tails: number[] = [];
    for (let round = 0; round < 40; round++) {
      const rows = Array.from({ length: [1, 10, 300][random(3)]! }, rowOf);
      await backend.commit({ rows, isReplacement: random(20) === 0 });
      const file = join(mounted, 'state', 'data.mdb');
      tails.push(statSync(file).size - endOfPages(file));
    }
    expect(Math.min(...tails)).toBeGreaterThan(0);
    await backend.close();
  });
});

function fillUp(file: string): void {
  const handle = openSync(file, 'w');
  try {
    for (;;) writeSync(handle, Buffer.alloc(4096));
  } catch (error) {
    expect(error).toMatchObject({ code: 'ENOSPC' });
  } finally {
    closeSync(handle);
  }
}

/** Returns the size of a page, which depends on the machine: 16 KiB on a Mac with Apple silicon, and at most 64 KiB. */
function pageBytesOf(file: Buffer): number {
  return file.readUInt32LE(48);
}

function headersOf(file: string): Buffer {
  const headers = Buffer.alloc(2 * 65_536);
  const handle = openSync(file, 'r');
  readSync(handle, headers, 0, headers.length, 0);
  closeSync(handle);
  return headers.subarray(0, 2 * pageBytesOf(headers));
}

/** Returns the end of the last page according to the newer of the two headers. */
function endOfPages(file: string): number {
  const headers = headersOf(file);
  const pageBytes = pageBytesOf(headers);
  const newer = headers.readBigUInt64LE(pageBytes + 152) > headers.readBigUInt64LE(152) ? pageBytes : 0;
  return Number(headers.readBigUInt64LE(newer + 144) + 1n) * pageBytes;
}
