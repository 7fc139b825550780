import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { systemHas } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import type { DiskFile } from './disk.ts';
import { NodeDisk } from './node-disk.ts';

const runtime = systemRuntime();
let dir: string;

beforeEach(() => {
  dir = fs.mkdtempSync(join(tmpdir(), 'conclave-disk-'));
});

afterEach(() => fs.rmSync(dir, { recursive: true, force: true }));

describe.each(['inline', 'worker'] as const)('NodeDisk in flush mode %s', (flush) => {
  let disk: NodeDisk;

  beforeEach(() => {
    disk = new NodeDisk({ runtime, flush });
  });

  afterEach(() => disk.close());

  test('writes at any offset, grows the file, and reads it back', async () => {
    const file = await disk.create(join(dir, 'f'));
    await flushed(file, 4096, Buffer.from('there'));
    await flushed(file, 0, Buffer.from('here'));
    expect(await file.size()).toBe(4101);
    expect(String(await file.read(0, 4))).toBe('here');
    expect(String(await file.read(4096, 100))).toBe('there');
    await file.close();
    if (systemHas('posix')) expect((fs.statSync(join(dir, 'f')).mode & 0o777).toString(8)).toBe('600');
  });

  test('closes a file that its user has left open', async () => {
    const file = await disk.create(join(dir, 'f'));
    await disk.close();
    await expect(file.size()).rejects.toMatchObject({ code: 'EBADF' });
  });

  test('completes flushes in the order of the calls', async () => {
    const files = await Promise.all(['a', 'b', 'c'].map((name) => disk.create(join(dir, name))));
    const done: number[] = [];
    await Promise.all(files.map((file, at) => flushed(file, 0, Buffer.from('x')).then(() => done.push(at))));
    expect(done).toEqual([0, 1, 2]);
    await Promise.all(files.map((file) => file.close()));
  });

  test.each([2 * 2 ** 20, 2 * 2 ** 20 + 1, 5 * 2 ** 20])('writes a flush of %d bytes whole', async (length) => {
    const file = await disk.create(join(dir, 'f'));
    const bytes = randomBytes(length + 3).subarray(3);
    await flushed(file, 7, bytes);
    expect(fs.readFileSync(join(dir, 'f')).subarray(7).equals(bytes)).toBe(true);
    await file.close();
  });

  test('gives each of many flushes its own outcome, and only after its write', async () => {
    const [file, closed] = await Promise.all([disk.create(join(dir, 'f')), disk.create(join(dir, 'closed'))]);
    await closed.close();
    for (let round = 100; round < 300; round++) {
      let content = '';
      const outcomes = await Promise.allSettled([
        flushed(closed, 0, Buffer.from('bad')),
        flushed(file, 0, Buffer.from(`${round}`), () => {
          content = fs.readFileSync(join(dir, 'f'), 'utf8');
        }),
      ]);
      expect([...outcomes.map(({ status }) => status), content]).toEqual(['rejected', 'fulfilled', `${round}`]);
    }
    await file.close();
  });

  test('completes a flush before it returns in mode inline only', async () => {
    const file = await disk.create(join(dir, 'f'));
    let isDone = false;
    const completed = new Promise<void>((resolve) => {
      file.flush(0, Buffer.from('x'), () => {
        isDone = true;
        resolve();
      });
    });
    expect(isDone).toBe(flush === 'inline');
    await completed;
    await file.close();
  });

  test('passes errors of the system to the caller', async () => {
    const file = await disk.create(join(dir, 'f'));
    await file.close();
    await expect(flushed(file, 0, Buffer.from('x'))).rejects.toThrow();
    await expect(disk.open(join(dir, 'none'))).rejects.toMatchObject({ code: 'ENOENT' });
    await expect(disk.create(join(dir, 'f'))).rejects.toMatchObject({ code: 'EEXIST' });
    await expect(disk.list(join(dir, 'none'))).rejects.toMatchObject({ code: 'ENOENT' });
  });

  test.runIf(systemHas('posix'))('opens no file through a link', async () => {
    fs.writeFileSync(join(dir, 'f'), '');
    fs.symlinkSync(join(dir, 'f'), join(dir, 'link'));
    await expect(disk.open(join(dir, 'link'))).rejects.toMatchObject({ code: 'ELOOP' });
  });

  test('overwrites existing content with zeroes', async () => {
    const file = await disk.create(join(dir, 'f'));
    await flushed(file, 0, Buffer.from('old'));
    await file.fillZero(3 * 1024 * 1024 + 5);
    expect(await file.size()).toBe(3 * 1024 * 1024 + 5);
    expect(fs.readFileSync(join(dir, 'f')).every((byte) => byte === 0)).toBe(true);
    await file.close();
  });

  test('creates, lists, renames and removes names', async () => {
    await disk.makeDir(join(dir, 'd'));
    await disk.makeDir(join(dir, 'd'));
    await (await disk.create(join(dir, 'd', 'x'))).close();
    await disk.rename(join(dir, 'd', 'x'), join(dir, 'd', 'y'));
    await disk.syncDir(join(dir, 'd'));
    expect(await disk.list(join(dir, 'd'))).toEqual(['y']);
    await disk.unlink(join(dir, 'd', 'y'));
    expect(await disk.list(join(dir, 'd'))).toEqual([]);
  });
});

test('NodeDisk fails flushes after its worker was closed', async () => {
  const disk = new NodeDisk({ runtime, flush: 'worker' });
  const file = await disk.create(join(dir, 'f'));
  await disk.close();
  await expect(flushed(file, 0, Buffer.from('x'))).rejects.toThrow('the thread that flushes the log ended');
  await file.close();
});

test('NodeDisk uses a new flush mode from the next flush on', async () => {
  // The clock stands still, because a slow disk would move the last flush to the worker.
  const disk = new NodeDisk({ runtime: { monotonic: () => 0 }, flush: 'inline' });
  const file = await disk.create(join(dir, 'f'));
  expect(await isDoneAtOnce(file, 0, 'in')).toBe(true);
  disk.setFlush('worker');
  expect(await isDoneAtOnce(file, 2, 'be')).toBe(false);
  disk.setFlush('inline');
  expect(await isDoneAtOnce(file, 4, 'in')).toBe(true);
  expect(String(await file.read(0, 6))).toBe('inbein');
  await file.close();
  await disk.close();
});

test('NodeDisk lets a slow disk block the calling thread once in 20 seconds', async () => {
  let now = 0;
  let flushMs = 0;
  // Called before and after each flush.
  const monotonic = (): number => {
    now += flushMs;
    return now;
  };
  const disk = new NodeDisk({ runtime: { monotonic }, flush: 'inline' });
  const file = await disk.create(join(dir, 'f'));
  expect(await isDoneAtOnce(file, 0, 'quick')).toBe(true);
  flushMs = 70;
  expect(await isDoneAtOnce(file, 0, 'slow')).toBe(true);
  flushMs = 0;
  expect(await isDoneAtOnce(file, 0, 'after')).toBe(false);
  now += 20_000;
  expect(await isDoneAtOnce(file, 0, 'quick')).toBe(true);
  expect(await isDoneAtOnce(file, 0, 'again')).toBe(true);
  expect(String(await file.read(0, 5))).toBe('again');
  await file.close();
  await disk.close();
});

/** Flushes, and returns true if the flush was complete when the call returned. */
async function isDoneAtOnce(file: DiskFile, offset: number, text: string): Promise<boolean> {
  let isDone = false;
  const done = flushed(file, offset, Buffer.from(text), () => {
    isDone = true;
  });
  const wasDone = isDone;
  await done;
  return wasDone;
}

function flushed(file: DiskFile, offset: number, bytes: Uint8Array, onDone = (): void => {}): Promise<void> {
  return new Promise((resolve, reject) => {
    file.flush(offset, bytes, (error) => {
      onDone();
      if (error === undefined) resolve();
      else reject(error);
    });
  });
}
