import { VirtualRuntime } from '@conclave/testing';
import { expect, test } from 'vitest';
import { FormatKeeper, type FormatKeeperOptions } from './format-keeper.ts';

test.each([
  { isCancelled: true, marks: [2] },
  { isCancelled: false, marks: [2, 1] },
])('FORMAT goes through $marks in a downgrade (cancelled before its rows are durable: $isCancelled)', async ({ isCancelled, marks }) => {
  const members = { clusterVersion: { entryVersion: 1 }, listen() {} };
  const index = { format: 2 };
  const written = [2];
  const write = async (format: number): Promise<void> => {
    if (mark.format !== format) written.push(format);
    mark.format = format;
  };
  const mark = { format: 2, raise: () => write(2), lower: () => write(1) };
  const setFormat = async (format: number): Promise<boolean> => {
    index.format = format;
    if (isCancelled) members.clusterVersion.entryVersion = 4;
    return format === 2 || !isCancelled;
  };
  const parts = { members, index, mark, indexer: { setFormat, abandonUnless() {} }, usedBytes: () => 0, freeBytes: () => 1 };
  await new FormatKeeper({ ...parts, runtime: new VirtualRuntime() } as unknown as FormatKeeperOptions).settled();
  expect(written).toEqual(marks);
});
