import { closeSync, openSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { ScratchDir } from '@conclave/testkit';
import { afterAll, expect, test } from 'vitest';
import type { Row } from '../storage/backend/backend.ts';
import { pageTypes, readPageHeader } from './bolt-format.ts';
import { BoltReader } from './bolt-reader.ts';
import { boltImage } from './bolt-writer.ts';
import { sumBuckets } from './etcd-schema.ts';

const dir = new ScratchDir('bolt');
afterAll(() => dir[Symbol.dispose]());

const page = 4096;

function bucketsOf(count: number, valueBytes: number, onRow: () => void = () => {}) {
  const value = Buffer.alloc(valueBytes, 'value');
  function* rows(): Generator<Row[]> {
    for (let n = 0; n < count; n++) {
      onRow();
      yield [{ key: Buffer.from(String(n).padStart(8, '0')), value }];
    }
  }
  return new Map([['rows', rows]]);
}

async function fileOf(count: number, valueBytes: number): Promise<Buffer> {
  const { pages, totalBytes } = await boltImage(bucketsOf(count, valueBytes));
  const bytes = await buffer(pages);
  expect(bytes.length).toBe(totalBytes);
  return bytes;
}

async function sumOf(bytes: Buffer): ReturnType<typeof sumBuckets> {
  const path = join(dir.path, 'db');
  writeFileSync(path, bytes);
  const fd = openSync(path, 'r');
  try {
    const reader = new BoltReader({ path, fd, size: bytes.length }, { isSpent: () => false, nextSlice: async () => {} });
    return await sumBuckets(await reader.buckets());
  } finally {
    closeSync(fd);
  }
}

test.for([
  [0, 0],
  [1, 0],
  [5000, 10],
  [2, 300_000],
  [203, 17_000],
] as const)('reads back %i rows of %i bytes', async ([count, valueBytes]) => {
  expect(await sumOf(await fileOf(count, valueBytes))).toEqual(await sumBuckets(bucketsOf(count, valueBytes)));
});

test.for([2, 100, 101, 102, 201])('writes no branch with a single child above %i leaves', async (leaves) => {
  const counts: number[] = [];
  for await (const node of (await boltImage(bucketsOf(leaves, 17_000))).pages) {
    const { type, count } = readPageHeader(Buffer.from(node));
    if (type === pageTypes.branch) counts.push(count);
  }
  expect(Math.min(...counts)).toBeGreaterThan(1);
  expect(counts.reduce((sum, count) => sum + count)).toBe(leaves + counts.length - 1);
});

test('reads rows only as far as the pages are consumed', async () => {
  let read = 0;
  const { pages } = await boltImage(bucketsOf(1000, 17_000, () => read++));
  read = 0;
  let taken = 0;
  for await (const _ of pages) if (++taken === 10) break;
  expect(read).toBeLessThanOrEqual(10);
});

test.for([0, 1])('uses the other meta page if page %i is damaged', async (id) => {
  const bytes = await fileOf(3, 10);
  expect(await sumOf(bytes.fill(0xff, id * page + 30, id * page + 40))).toMatchObject({ rows: 3 });
});

// Two rows of 17,000 bytes make leaves at the pages 3 and 8, their branch at 13, and the list of buckets at 14.
test.for([
  ['page 13 is part of a cycle', 13 * page + 24, 13],
  ['page 3 has keys out of order', 13 * page + 40, 3],
  ['page 99 lies beyond its end', 13 * page + 24, 99],
  ['page 2 is neither a branch nor a leaf', 13 * page + 24, 2],
  ['page 8 has an invalid header', 8 * page, 0],
  ['page 8 has an invalid header', 8 * page + 14, 0xffff],
  ['page 8 is empty', 8 * page + 10, 0],
  ['page 8 has more elements than fit into it', 8 * page + 10, 0xffff],
  ['page 8 has a misplaced row', 8 * page + 10, 2],
  ['page 8 has a row that reaches beyond it', 8 * page + 30, 0xffff],
  ['a bucket has no root', 14 * page + 28, 3],
] as const)('refuses a file in which %s', async ([reason, at, value]) => {
  const bytes = await fileOf(2, 17_000);
  bytes.writeUInt16LE(value, at);
  await expect(sumOf(bytes)).rejects.toMatchObject({ code: 'backup-corrupt', message: expect.stringContaining(reason) });
});
