// Starts the built program, so it needs a build.
import type { ChildProcess } from 'node:child_process';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { once } from 'node:events';
import { readdirSync } from 'node:fs';
import { VirtualRuntime } from '@conclave/testing';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { backupBlobs } from '../../backup/backup-file.ts';
import { boltImage } from '../../backup/bolt-writer.ts';
import { exportState } from '../../backup/export-state.ts';
import { MemoryBackend } from '../../storage/backend/memory.ts';
import { BackupProcess } from './backup-process.ts';

const slicer = { isSpent: () => false, nextSlice: () => Promise.resolve() };
const backup = { clusterId: 7n, memberId: 1n, at: 0, slicer, isPending: false };

async function* blobs(): AsyncGenerator<Uint8Array> {
  yield* backupBlobs((await boltImage(exportState(new MemoryBackend(), slicer))).pages);
}

function start() {
  const dir = new ScratchDir('backup-process');
  const runtime = new VirtualRuntime();
  const folder = new BackupProcess(runtime, dir.path);
  const children: ChildProcess[] = [];
  const note = (message: unknown): void => void children.push((message as { process: ChildProcess }).process);
  subscribe('child_process', note);
  onTestFinished(() => {
    unsubscribe('child_process', note);
    folder.close();
    dir[Symbol.dispose]();
  });
  return { path: dir.path, runtime, folder, children };
}

test('one process stores, lists and removes backups, and keeps nothing of one that fails', async () => {
  const { path, folder, children } = start();
  const stored = await folder.store({ ...backup, blobs: blobs() });
  expect((await folder.list()).backups).toEqual([stored]);
  await folder.remove([stored.path]);

  async function* damaged(isAbandoned: boolean): AsyncGenerator<Uint8Array> {
    yield Buffer.alloc(544, 1);
    if (isAbandoned) throw new Error('stopped');
  }
  await expect(folder.store({ ...backup, blobs: damaged(false) })).rejects.toThrow('is not a backup');
  await expect(folder.store({ ...backup, blobs: damaged(true) })).rejects.toThrow(/^stopped$/);
  expect(readdirSync(path)).toEqual([]);
  expect(children).toHaveLength(1);
});

test.runIf(systemHas('posix'))('a backup that hangs fails with cause and cure, and a new process goes on', async () => {
  const { path, runtime, folder, children } = start();
  await folder.check();
  const child = children[0]!;
  const ended = once(child, 'exit');
  child.kill('SIGSTOP');
  const storing = folder.store({ ...backup, blobs: blobs() }).catch(String);
  await runtime.advance(11 * 60_000);
  expect(await storing).toContain(`the backup folder ${path} has not answered for 10m. Check its mount`);
  await ended;
  await expect(folder.store({ ...backup, blobs: blobs() })).resolves.toMatchObject({ clusterId: 7n });
});
