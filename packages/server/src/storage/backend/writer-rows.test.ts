import { crc32 } from 'node:zlib';
import { describe, expect, test } from 'vitest';
import { tables } from './backend.ts';
import { ChunkPacker, type PackedChange } from './chunk-packer.ts';
import { filedKey } from './long-keys.ts';
import * as format from './row-format.ts';
import type { WriterContext } from './writer-context.ts';
import { writerRefill } from './writer-refill.ts';
import { type WriterRows, writerRows } from './writer-rows.ts';

const keyOf = (number: number): Buffer => Buffer.from(String(number).padStart(4, '0'));
const put = (key: Uint8Array, checksum?: number): PackedChange => ({ table: 'log', key, value: Buffer.from('value'), checksum });
const deletion = (key: Uint8Array): PackedChange => ({ table: 'log', key, value: undefined });
const range = (start: number, end: number): number[] => Array.from({ length: end - start }, (_, at) => start + at);

/** Fakes an engine whose `log` has the keys 0 to 999, with invalid checksums. All long keys get the same digest. */
function setUp({ freeBytes = 1 << 30, storedBytes = 20 } = {}) {
  const cleared: string[] = [];
  const listed: { readonly key: Buffer; readonly stored?: Buffer }[] = [];
  const committed = Buffer.alloc(storedBytes, 7);
  const stores = tables.map((name) => ({
    clearAsync: () => cleared.push(name),
    put: (key: Uint8Array, stored: Uint8Array) => listed.push({ key: Buffer.from(key), stored: Buffer.from(stored) }),
    remove: (key: Uint8Array) => listed.push({ key: Buffer.from(key) }),
    getRange: () => [],
    getKeys: ({ start, end }: Record<'start' | 'end', Buffer>) => range(Number(start), Number(end)).map(keyOf),
    getBinaryFast: () => committed,
    getStats: () => ({ pageSize: 4_096, entryCount: 1_000, treeLeafPageCount: 10 }),
  }));
  const fs = { statfsSync: () => ({ bavail: freeBytes, bsize: 1 }) };
  const context = { fs, crc32, format, root: { resetReadTxn() {} }, tables, stores } as unknown as WriterContext;
  const rowsOf = (changes: PackedChange[]): WriterRows => {
    const rows = writerRows(context);
    const packer = new ChunkPacker(changes, (key) => filedKey(key, () => new Uint8Array(32)));
    while (!packer.isDone) rows.chunks.push(packer.next());
    return rows;
  };
  return { cleared, listed, committed, rowsOf, refill: writerRefill(context) };
}

describe('the rows of a commit', () => {
  const long = (last: number): Buffer => Buffer.alloc(3_000).fill(last, 2_999);

  test('are listed in their order across chunks', () => {
    const { listed, rowsOf } = setUp();
    const keys = range(0, 2_500).reverse().map(keyOf);
    void rowsOf(keys.map((key) => put(key))).write();
    expect(listed.map(({ key }) => key).join()).toBe(keys.join());
  });

  test('get a checksum unless they have one', () => {
    const { listed, rowsOf } = setUp();
    void rowsOf([put(keyOf(1)), put(keyOf(2), 42)]).write();
    expect(listed.map(({ stored }) => stored?.readUInt32LE(0))).toEqual([crc32('value'), 42]);
  });

  test('empty only the tables that are marked', () => {
    const { cleared, rowsOf } = setUp();
    const rows = rowsOf([]);
    rows.isEmptied = tables.map((name) => name === 'head');
    void rows.write();
    expect(cleared).toEqual(['head']);
  });

  test('keep a long key in its slot, and give a new one with the same digest the lowest free slot', () => {
    const { listed, rowsOf } = setUp();
    void rowsOf([put(long(1)), put(long(2)), deletion(long(1)), put(long(2)), put(long(3))]).write();
    expect(listed.map(({ key }) => key.at(-1))).toEqual([0, 1, 0, 1, 0]);
  });

  test('leave out the deletion of a long key that does not exist', () => {
    const { listed, rowsOf } = setUp();
    void rowsOf([put(long(1)), deletion(long(2))]).write();
    expect(listed).toHaveLength(1);
  });

  test('list nothing if more than 256 long keys share a digest', () => {
    const { listed, rowsOf } = setUp();
    const rows = rowsOf(range(0, 257).map((number) => put(Buffer.concat([long(0), keyOf(number)]))));
    expect(() => rows.write()).toThrow('more than 256 long keys');
    expect(listed).toEqual([]);
  });
});

describe('refilling the pages of log', () => {
  /** Deletes every fifth row. A run needs a credit of 256, which the 103rd deletion reaches, at key 510. */
  const deletions = range(0, 200).map((number) => deletion(keyOf(5 * number)));

  function movesOf({ listed, rowsOf, refill }: ReturnType<typeof setUp>, changes = deletions) {
    const rows = rowsOf(changes);
    refill(rows);
    void rows.write();
    return listed.splice(0).slice(changes.length);
  }

  test('deletes a run of unchanged neighbours, and then puts each back with its stored checksum', () => {
    const engine = setUp();
    const moves = movesOf(engine, [...deletions, put(keyOf(512))]);
    const run = range(510, 1_000).filter((number) => number % 5 !== 0 && number !== 512);
    const keys = run.slice(0, 257).map(keyOf);
    expect(moves.slice(0, 257)).toEqual(keys.map((key) => ({ key })));
    const puts = moves.slice(257).sort((one, other) => one.key.compare(other.key));
    expect(puts).toEqual(keys.map((key) => ({ key, stored: engine.committed })));
  });

  test('puts five rows of eight back first', () => {
    const puts = movesOf(setUp()).filter(({ stored }) => stored !== undefined);
    expect(puts.slice(0, 6).map(({ key }) => Number(key))).toEqual([511, 513, 516, 517, 519, 521]);
  });

  test('saves the credit of small commits for a later one', () => {
    const engine = setUp();
    expect(movesOf(engine, deletions.slice(0, 100))).toEqual([]);
    expect(movesOf(engine, deletions.slice(100))).not.toEqual([]);
  });

  test('moves no value that has its own pages', () => {
    expect(movesOf(setUp({ storedBytes: 1_899 }))).not.toEqual([]);
    expect(movesOf(setUp({ storedBytes: 1_900 }))).toEqual([]);
  });

  test('moves nothing if less than 1 GiB is free', () => {
    expect(movesOf(setUp({ freeBytes: (1 << 30) - 1 }))).toEqual([]);
  });

  test('moves nothing into a table that is emptied', () => {
    const { rowsOf, refill } = setUp();
    const rows = rowsOf(deletions);
    rows.isEmptied = tables.map(() => true);
    refill(rows);
    expect(rows.chunks).toHaveLength(1);
  });
});
