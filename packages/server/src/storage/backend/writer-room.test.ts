import { describe, expect, test } from 'vitest';
import { tables } from './backend.ts';
import { ChunkPacker } from './chunk-packer.ts';
import * as format from './row-format.ts';
import type { WriterContext } from './writer-context.ts';
import { writerRoom } from './writer-room.ts';
import { writerRows } from './writer-rows.ts';

const kib = 1 << 10;
const mib = 1 << 20;
const pageSize = 4 * kib;
const filePages = 1_000;
const fileBytes = filePages * pageSize;
/** Need of the commit below, one small row in a tree of depth 3, if free pages can be reused and if they cannot. */
const usualBytes = 22 * pageSize;
const mostBytes = 32 * pageSize;

const defaults = {
  /** Free space that the file system reports. */
  available: 1_000 * mib,
  /** Size of the file beyond which writes fail with `code`. */
  sizeMax: Number.POSITIVE_INFINITY,
  code: 'ENOSPC',
  type: 0xef53,
  size: fileBytes,
  syncedSize: fileBytes,
  holes: 0,
  lastPageNumber: filePages - 1,
  freeTreePages: 0,
};

function setUp(overrides: Partial<typeof defaults> = {}) {
  const disk = { ...defaults, ...overrides };
  const fs = {
    fstatSync: () => ({ size: disk.size, blocks: (disk.size - disk.holes) / 512 }),
    statfsSync: () => ({ bavail: disk.available, bsize: 1, type: disk.type }),
    writeSync(...[, , , length, at]: [number, Buffer, number, number, number]) {
      if (at !== disk.size) throw new Error(`a write at ${at} does not append`);
      if (at >= disk.sizeMax) throw Object.assign(new Error(`${disk.code}: refused`), { code: disk.code });
      disk.size = Math.min(disk.sizeMax, at + length);
      return disk.size - at;
    },
    fdatasyncSync() {
      disk.syncedSize = disk.size;
    },
    ftruncateSync(_: number, size: number) {
      disk.size = size;
    },
  };
  const free = () => ({ treeBranchPageCount: 0, treeLeafPageCount: disk.freeTreePages, overflowPages: 0 });
  const root = { getStats: () => ({ pageSize, lastPageNumber: disk.lastPageNumber, free: free() }), resetReadTxn() {} };
  const stores = tables.map(() => ({ getStats: () => ({ treeDepth: 3, treeBranchPageCount: 10, treeLeafPageCount: 900 }) }));
  const context = { fs, format, path: '/state', root, tables, stores } as unknown as WriterContext;
  const reports: (string | undefined)[] = [];
  const room = writerRoom(context, 3, (shortage) => reports.push(shortage?.code));
  const commit = ({ valueBytes = 100, lastPage = filePages - 1 } = {}) => {
    const rows = writerRows(context);
    rows.chunks.push(new ChunkPacker([{ table: 'head', key: Uint8Array.of(1), value: new Uint8Array(valueBytes) }], (key) => key).next());
    return room(rows, lastPage, true);
  };
  return { disk, reports, commit, check: () => room(writerRows(context), filePages - 1, false) };
}

describe.skipIf(process.platform === 'win32')('reserving disk space in the file', () => {
  test('appends the usual need and a spare durably if the disk is roomy', () => {
    const { disk, reports, commit } = setUp();
    expect(commit()).toBe('reserved');
    expect(disk.syncedSize).toBe(fileBytes + usualBytes + 512 * kib);
    expect(reports).toEqual([]);
  });

  test('appends the largest need if less than 256 MiB more are free', () => {
    const { disk, commit } = setUp({ available: 256 * mib });
    expect(commit()).toBe('reserved');
    expect(disk.size).toBe(fileBytes + mostBytes + 512 * kib);
  });

  test('counts the pages of a large value', () => {
    const { disk, commit } = setUp();
    commit({ valueBytes: 100 * pageSize });
    expect(disk.size).toBe(fileBytes + usualBytes + 101 * pageSize + 512 * kib);
  });

  test('leaves the file as it is until half of the spare is used', () => {
    const { disk, commit } = setUp({ size: fileBytes + usualBytes + 256 * kib });
    commit();
    expect(disk.size).toBe(fileBytes + usualBytes + 256 * kib);
    disk.lastPageNumber++;
    commit();
    expect(disk.size).toBe(fileBytes + pageSize + usualBytes + 512 * kib);
  });

  test('lets a commit pass, but reports a shortage, if only the spare does not fit', () => {
    const { disk, reports, commit } = setUp({ available: mostBytes });
    expect(commit()).toBe('reserved');
    expect(disk.size).toBe(fileBytes + mostBytes);
    expect(reports).toEqual(['ENOSPC']);
  });

  test('writes nothing if too little space is free, and reports the shortage once', () => {
    const { disk, reports, commit } = setUp({ available: mostBytes - 1 });
    commit();
    expect(commit()).toEqual({ code: 'ENOSPC', error: `ENOSPC: ${mostBytes - 1} bytes are free in /state` });
    expect(disk.size).toBe(fileBytes);
    expect(reports).toEqual(['ENOSPC']);
  });

  test.each(['ENOSPC', 'EDQUOT'])('restores the size of the file if a write fails with %s', (code) => {
    const { disk, reports, commit } = setUp({ code, sizeMax: fileBytes + pageSize });
    expect(commit()).toEqual({ code, error: `${code}: refused` });
    expect(disk.size).toBe(fileBytes);
    expect(reports).toEqual([code]);
  });

  test('throws any other error of a write', () => {
    expect(setUp({ code: 'EIO', sizeMax: fileBytes }).commit).toThrow('EIO');
  });

  test('ends a shortage only when a spare of 8 MiB fits', () => {
    const { disk, reports, commit, check } = setUp({ available: 0 });
    commit();
    disk.available = 7 * mib;
    check();
    expect(reports).toEqual(['ENOSPC']);
    disk.available = 9 * mib;
    check();
    expect(reports).toEqual(['ENOSPC', undefined]);
  });

  test('refuses a commit until the holes in the file could be filled', () => {
    const { disk, commit } = setUp({ size: 20 * mib, holes: 2 * mib, available: 2 * mib });
    expect(commit()).toMatchObject({ code: 'ENOSPC' });
    disk.available++;
    expect(commit()).toBe('reserved');
  });
});

test.each([
  ['Btrfs', 0x9123683e],
  ['ZFS', 0x2fc12fc1],
  ['bcachefs', 0xca451a4e],
])('asks %s for twice the largest need and 4 MiB, and writes no zeroes', (_, type) => {
  const { disk, reports, commit } = setUp({ type, available: 2 * mostBytes + 4 * mib });
  expect(commit()).toMatchObject({ code: 'ENOSPC' });
  disk.available++;
  expect(commit()).toBe('reserved');
  expect(disk.size).toBe(fileBytes);
  expect(reports).toEqual(['ENOSPC', undefined]);
});

describe.each([
  ['all pages', { lastPageNumber: 100 * filePages }],
  ['the pages of the free list', { freeTreePages: 100 * filePages }],
])('an implausible count of %s', (_, counts) => {
  test('refuses a commit as damaged, and reserves nothing', () => {
    const { disk, commit } = setUp(counts);
    expect(commit()).toBe('damaged');
    expect(disk.size).toBe(fileBytes);
  });

  test('is ignored by a check between commits', () => {
    const { disk, check } = setUp(counts);
    expect(check()).toBe('reserved');
    expect(disk.size).toBeLessThan(fileBytes + mib);
  });
});

test('accepts a last page beyond the end of the file if the previous commit had it', () => {
  expect(setUp({ lastPageNumber: 2 * filePages }).commit({ lastPage: 2 * filePages })).toBe('reserved');
});
