import { execFileSync } from 'node:child_process';
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Random } from '@conclave/testing';
import { eventually, lmdbPageBytes, ScratchDir, systemHas } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { type Backend, type Change, type Changes, tables } from './backend.ts';
import { BufferedStore } from './buffered-store.ts';
import { loadLmdb } from './lmdb.ts';
import { MemoryBackend } from './memory.ts';
import { RollingCopy } from './rolling-copy.ts';
import { ShrinkableBackend } from './shrinkable-backend.ts';

await loadLmdb();

const keyOf = (number: number): Buffer => Buffer.from(String(number).padStart(6, '0'));

function rowsOf(count: number, value: Uint8Array | undefined, first = 0): Change[] {
  return Array.from({ length: count }, (_, at) => ({ table: 'log', key: keyOf(first + at), value }));
}

/** Returns puts and deletions in all tables, some with long keys. Now and then they replace the state, as a snapshot does. */
function randomChanges(random: Random, count: number): Changes {
  const rows = Array.from({ length: count }, () => ({
    table: tables[random.below(tables.length)]!,
    key: Buffer.concat([Buffer.alloc(random.below(30) === 0 ? 2000 : 0, 'k'), keyOf(random.below(20))]),
    value: random.below(3) === 0 ? undefined : Buffer.alloc(random.below(100), random.below(256)),
  }));
  return { rows, isReplacement: random.below(20) === 0 };
}

function contentOf(backend: Pick<Backend, 'scan'>): string[] {
  const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString('latin1');
  return tables.flatMap((table) =>
    Array.from(backend.scan(table, new Uint8Array(0), undefined), (row) => `${table} ${text(row.key)} ${text(row.value)}`),
  );
}

describe('a rolling copy', () => {
  test('equals its source at the end, whatever is committed between its steps', async () => {
    for (let seed = 1; seed <= 60; seed++) {
      const random = new Random(seed);
      const source = new MemoryBackend();
      const target = new MemoryBackend();
      await source.commit(randomChanges(random, 200));
      const copy = new RollingCopy(source, 200);
      while (!copy.isComplete) {
        for (let commits = seed % 3; commits > 0; commits--) await source.commit(copy.follow(randomChanges(random, 8)));
        await target.commit(copy.step());
      }
      expect(contentOf(target), `seed ${seed}`).toEqual(contentOf(source));
    }
  });

  test('ends although the source grows by more than the smallest step each time', async () => {
    const source = new MemoryBackend();
    const target = new MemoryBackend();
    const value = Buffer.alloc(100);
    await source.commit({ rows: rowsOf(50, value) });
    const copy = new RollingCopy(source, 1000);
    for (let step = 1; step <= 20 && !copy.isComplete; step++) {
      await source.commit(copy.follow({ rows: rowsOf(50, value, 50 * step) }));
      await target.commit(copy.step());
    }
    expect(target.count('log')).toBe(source.count('log'));
  });
});

describe.runIf(systemHas('posix'))('defragmentation', () => {
  const runtime = systemRuntime();
  let dir: ScratchDir;
  let path: string;
  beforeEach(() => {
    dir = new ScratchDir('defragment');
    path = join(dir.path, 'state');
  });
  afterEach(() => dir[Symbol.dispose]());

  const openBackend = (stepBytes = 1 << 20): ShrinkableBackend => new ShrinkableBackend({ path, runtime, stepBytes });
  const untilCopying = (): Promise<unknown> => eventually('the copy exists', () => existsSync(join(path, 'defragment')));
  const onlyTheDatabase = ['data.mdb', 'lock.mdb'];

  test('shrinks the file beside commits and reads, and leaves an open view its rows', async () => {
    const backend = openBackend(4000);
    const model = new MemoryBackend();
    const random = new Random(3);
    const commit = async (changes: Changes): Promise<void> => {
      await backend.commit(changes);
      await model.commit(changes);
    };
    // Even a file with few rows takes some dozens of pages, so all sizes grow with the page.
    const scale = lmdbPageBytes(path) / 4096;
    await commit({ rows: rowsOf(80, Buffer.alloc(100_000 * scale)) });
    await commit({ rows: rowsOf(80, undefined) });
    await commit(randomChanges(random, 400));
    expect(backend.size().total).toBeGreaterThan(8_000_000 * scale);
    const view = backend.view();
    const viewed = contentOf(model);
    let isDone = false;
    const done = backend.defragment().finally(() => {
      isDone = true;
    });
    for (let after = 0; after < 3; after += isDone ? 1 : 0) {
      await commit(randomChanges(random, 10));
      expect(contentOf(backend)).toEqual(contentOf(model));
    }
    await done;
    expect(backend.size().total).toBeLessThan(2_000_000 * scale);
    expect(contentOf(view)).toEqual(viewed);
    await backend.close();
    expect(() => contentOf(view)).toThrow('the view is closed');
    expect(readdirSync(path)).toEqual(onlyTheDatabase);
    const reopened = openBackend();
    expect(contentOf(reopened)).toEqual(contentOf(model));
    await reopened.close();
  });

  test('leaves the rows and no copy when it is ended by a shutdown or a crash', async () => {
    const backend = openBackend(1);
    await backend.commit({ rows: rowsOf(20_000, Buffer.from('value')) });
    const ended = backend.defragment().catch(String);
    await untilCopying();
    const crashed = join(dir.path, 'crashed');
    cpSync(path, crashed, { recursive: true });
    await backend.close();
    expect(await ended).toBe('Error: the backend is closed');
    expect(readdirSync(path)).toEqual(onlyTheDatabase);
    for (const folder of [path, crashed]) {
      const reopened = new ShrinkableBackend({ path: folder, runtime });
      expect([reopened.count('log'), readdirSync(folder)]).toEqual([20_000, onlyTheDatabase]);
      await reopened.close();
    }
  });

  test('ends the member at a damaged value, instead of copying it with a new checksum', async () => {
    const backend = openBackend();
    await backend.commit({ rows: rowsOf(1, Buffer.from('precious'.padEnd(100))) });
    const bytes = readFileSync(join(path, 'data.mdb'));
    bytes[bytes.indexOf('precious')]! ^= 1;
    writeFileSync(join(path, 'data.mdb'), bytes, { flag: 'r+' });
    const fatal = (cause: Error): never => {
      throw new Error(`fatal: ${cause.message}`);
    };
    const store = new BufferedStore({ backend, runtime, fatal });
    await expect(store.defragment()).rejects.toThrow(/^fatal: .* does not match its checksum/);
    await store.close();
  });

  // Only root may mount a small disk.
  test.runIf(systemHas('mounts'))('gives way when the disk fills up, and works once there is space', async () => {
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=48m,mode=700', 'tmpfs', dir.path]);
    const ballast = join(dir.path, 'ballast');
    const backend = openBackend(1);
    try {
      backend.waitForRoom(true);
      await backend.commit({ rows: rowsOf(20_000, Buffer.from('value')) });
      const ended = backend.defragment().catch((error: unknown) => error);
      await untilCopying();
      // This commit is too large for the disk, and waits with the turn.
      const tooLarge = backend.commit({ rows: rowsOf(48, Buffer.alloc(1 << 20)) });
      expect(await ended).toMatchObject({ code: 'ENOSPC' });
      expect(readdirSync(path)).toEqual(onlyTheDatabase);
      await Promise.all([backend.close(), expect(tooLarge).rejects.toMatchObject({ code: 'ENOSPC' })]);

      const reopened = openBackend();
      const { bavail, bsize } = statfsSync(path);
      writeFileSync(ballast, Buffer.alloc(bavail * bsize - 10_000_000));
      await expect(reopened.defragment()).rejects.toThrow(/^\d+ bytes are needed, \d+ are free$/);
      rmSync(ballast);
      await reopened.defragment();
      expect(reopened.count('log')).toBe(20_000);
      await reopened.close();
    } finally {
      await backend.close();
      execFileSync('umount', ['--lazy', dir.path]);
    }
  });
});
