import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Entry } from '@conclave/raft';
import { VirtualRuntime } from '@conclave/testing';
import { eventually, systemHas } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { exitCodeOf } from '../../cli/exit-code.ts';
import { DiskRoom } from '../disk-room.ts';
import { NodeDisk } from '../node-disk.ts';
import { type OpenedWal, openWal } from './open.ts';

const identity = { clusterId: 1n, memberId: 2n };
const segmentBytes = { first: 16 * 1024, max: 64 * 1024 };
let around: string;

beforeEach(() => {
  around = fs.mkdtempSync(join(tmpdir(), 'conclave-wal-'));
});

afterEach(() => fs.rmSync(around, { recursive: true, force: true }));

describe.each(['inline', 'worker'] as const)('write-ahead log on a real disk, flush mode %s', (flush) => {
  let disk: NodeDisk;

  beforeEach(() => {
    disk = new NodeDisk({ runtime: new VirtualRuntime(), flush });
  });

  afterEach(() => disk.close());

  const open = (appliedIndex: number): Promise<OpenedWal> => {
    const fatal = (cause: Error): never => {
      throw cause;
    };
    return openWal({ disk, dir: join(around, 'wal'), runtime: new VirtualRuntime(), fatal, identity, appliedIndex, segmentBytes });
  };

  test('leaves the calling thread free after several large entries have come together, and keeps their order', async () => {
    const { wal } = await open(0);
    const durable: number[] = [];
    let index = 0;
    const append = (...sizes: number[]): boolean => {
      const entries = sizes.map((size) => ({ ...entry(++index), data: new Uint8Array(size) }));
      const last = index;
      wal.append({ entries, hardState: undefined }, () => durable.push(last));
      return durable.includes(last);
    };
    expect([append(10, 10), append(5_000)]).toEqual([flush === 'inline', flush === 'inline']);
    expect([append(5_000, 5_000), append(10)]).toEqual([false, false]);
    await wal.close();
    expect(durable).toEqual([2, 3, 5, 6]);
    const reopened = await open(0);
    expect(reopened.recovered.entries.map(({ data }) => data.length)).toEqual([10, 10, 5_000, 5_000, 5_000, 10]);
    await reopened.wal.close();
  });

  test('recovers its entries after every restart while segments are created, recycled and removed', async () => {
    const inodes = new Map<number, Set<string>>();
    let index = 0;
    for (let restart = 0; restart < 5; restart++) {
      const { wal, recovered } = await open(Math.max(0, index - 10));
      expect(recovered.entries.map((entry) => [entry.index, Buffer.from(entry.data).toString()])).toEqual(
        expectedEntries(Math.max(1, index - 9), index),
      );
      for (const until = index + 200; index < until;) {
        index++;
        await new Promise<void>((resolve) => {
          wal.append({ entries: [entry(index)], hardState: { term: 1, vote: 2n, commit: index } }, resolve);
        });
        wal.release(index - 10);
        // Yields to the event loop, so that the next segment is prepared a little further.
        await new VirtualRuntime().advance(0);
        if (index % 5 === 0) noteInodes(join(around, 'wal'), inodes);
      }
      await wal.close();
    }
    const { wal, recovered } = await open(index);
    expect(recovered.hardState).toEqual({ term: 1, vote: 2n, commit: 1000 });
    await wal.close();
    const recycled = [...inodes.values()].filter((names) => [...names].filter((name) => name.endsWith('.wal')).length > 1);
    expect(recycled.length).toBeGreaterThan(0);
    expect(fs.readdirSync(join(around, 'wal')).length).toBeLessThanOrEqual(4);
    if (systemHas('posix')) expect((fs.statSync(join(around, 'wal')).mode & 0o777).toString(8)).toBe('700');
  });
});

describe.each(['inline', 'worker'] as const)('write-ahead log on a disk that fills up, flush mode %s', (flush) => {
  test.runIf(systemHas('mounts'))('stops at the first write that does not fit, and keeps everything acknowledged', async () => {
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=512k', 'tmpfs', around]);
    const disk = new NodeDisk({ runtime: new VirtualRuntime(), flush });
    try {
      const dir = join(around, 'wal');
      const causes: Error[] = [];
      const { promise: failure, resolve: failed } = Promise.withResolvers<void>();
      const fatal = (cause: Error): never => {
        causes.push(cause);
        failed();
        throw cause;
      };
      const open = (): Promise<OpenedWal> =>
        openWal({ disk, dir, runtime: new VirtualRuntime(), fatal, identity, appliedIndex: 0, segmentBytes });
      const { wal } = await open();
      let durable = 0;
      for (let index = 1; causes.length === 0; index++) {
        const data = new Uint8Array(3000).fill(index);
        const append = (done: () => void): void => {
          // `append` throws the cause when the write fails synchronously.
          try {
            wal.append({ entries: [{ index, term: 1, type: 'normal', data }], hardState: undefined }, done);
          } catch {
            failed();
          }
        };
        await Promise.race([failure, new Promise<void>((resolve) => append(resolve)).then(() => (durable = index))]);
      }
      expect(causes).toEqual([expect.objectContaining({ code: 'ENOSPC' })]);
      expect(exitCodeOf(causes[0])).toBe(5);
      expect(durable).toBeGreaterThan(50);
      const lost: number[] = [];
      expect(() => wal.append({ entries: [], hardState: { term: 1, vote: 2n, commit: durable } }, () => lost.push(1))).toThrow();
      await wal.close();
      execFileSync('mount', ['-o', 'remount,size=4m', around]);
      const { wal: after, recovered } = await open();
      expect(recovered.entries.length).toBeGreaterThanOrEqual(durable);
      expect(recovered.entries.length).toBeLessThanOrEqual(durable + 1);
      expect(recovered.entries.every(({ index, data }) => data.length === 3000 && data[0] === index % 256)).toBe(true);
      await after.close();
      expect([lost, causes.length]).toEqual([[], 1]);
    } finally {
      await disk.close();
      execFileSync('umount', ['--lazy', around]);
    }
  });
});

describe.each(['inline', 'worker'] as const)('write-ahead log that waits for disk space, flush mode %s', (flush) => {
  test.runIf(systemHas('mounts'))('continues when there is space again, and closes on a full disk', async () => {
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=512k', 'tmpfs', around]);
    const disk = new NodeDisk({ runtime: new VirtualRuntime(), flush });
    try {
      const runtime = new VirtualRuntime();
      const room = new DiskRoom(runtime, around);
      room.waitWhile(() => true);
      let isRefused = false;
      vi.spyOn(room, 'report').mockImplementation((part, shortage) => {
        if (part === 'log') isRefused = shortage !== undefined;
        DiskRoom.prototype.report.call(room, part, shortage);
      });
      const fatal = (cause: Error): never => {
        throw cause;
      };
      const open = (): Promise<OpenedWal> =>
        openWal({ disk, dir: join(around, 'wal'), runtime, fatal, room, identity, appliedIndex: 0, segmentBytes });
      const { wal } = await open();
      let durable = 0;
      let last = 0;
      const appendUntilRefused = async (): Promise<void> => {
        while (!isRefused) {
          const index = ++last;
          wal.append(
            { entries: [{ index, term: 1, type: 'normal', data: new Uint8Array(3000).fill(index) }], hardState: undefined },
            () => {
              durable = index;
            },
          );
          await eventually('the entry is durable, or the disk is full', () => durable === index || isRefused);
        }
      };
      await appendUntilRefused();
      await runtime.advance(5_000);
      expect([room.isShort, durable]).toEqual([true, last - 1]);
      execFileSync('mount', ['-o', 'remount,size=1m', around]);
      await eventually('the refused entry is durable', async () => {
        await runtime.advance(1_000);
        return durable === last;
      });
      await eventually('the shortage is over', async () => {
        await runtime.advance(1_000);
        return !room.isShort;
      });
      await appendUntilRefused();
      await wal.close();
      execFileSync('mount', ['-o', 'remount,size=4m', around]);
      const { wal: after, recovered } = await open();
      expect([durable, last]).toContain(recovered.entries.length);
      expect(recovered.entries.every(({ index, data }) => data.length === 3000 && data[0] === index % 256)).toBe(true);
      await after.close();
    } finally {
      await disk.close();
      execFileSync('umount', ['--lazy', around]);
    }
  });
});

function entry(index: number): Entry {
  return { index, term: 1, type: 'normal', data: Buffer.from(`value ${index}`) };
}

function expectedEntries(first: number, last: number): [number, string][] {
  return Array.from({ length: Math.max(0, last - first + 1) }, (_, at) => [first + at, `value ${first + at}`]);
}

/** Records the names that each file was seen under. */
function noteInodes(dir: string, inodes: Map<number, Set<string>>): void {
  for (const name of fs.readdirSync(dir)) {
    // The file may have been renamed since the folder was read.
    const found = fs.statSync(join(dir, name), { throwIfNoEntry: false });
    if (found === undefined) continue;
    const names = inodes.get(found.ino) ?? new Set();
    inodes.set(found.ino, names.add(name));
  }
}
