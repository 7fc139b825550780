import { existsSync } from 'node:fs';
import { chmod, cp, mkdir, mkdtemp, readdir, rename, rm, rmdir, stat } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { lockForReading, makeParents, openDataDir, stagingPrefix, syncParent } from '../storage/data-dir.ts';
import { syncDirectory } from '../storage/node-disk.ts';
import { StorageError } from '../storage/storage-error.ts';
import { BackupError } from './backup-error.ts';

/** Paths that do not exist yet, on the disk of the new data dir. */
export interface Staging {
  /** Becomes the new data dir. */
  readonly dataDir: string;
  /** Is removed at the end. */
  readonly scratchDir: string;
}

/**
 * Creates a data dir in a missing or empty folder. `fill` works in a subfolder, because the folder itself may be a mount point,
 * which cannot be renamed. FORMAT moves into place last: a server refuses a folder that has the subfolder or `member`, and no FORMAT, so an
 * interrupted restore never starts as a member.
 *
 * @throws BackupError `data-dir-not-empty`; StorageError `data-dir-unusable`
 */
export async function createDataDir<T>(path: string, fill: (staging: Staging) => Promise<T>): Promise<T> {
  const isNew = await makeEmptyFolder(path);
  const staging = await mkdtemp(join(path, stagingPrefix));
  try {
    // A server or another restore may have begun in the meantime.
    await refuseFiles(path, basename(staging));
    const dataDir = join(staging, 'data');
    const result = await fill({ dataDir, scratchDir: join(staging, 'scratch') });
    await chmod(path, 0o700).catch(() => {
      // The root of a volume may belong to another user. The data is in `member`, which is private.
    });
    for (const name of ['member', 'FORMAT']) {
      await rename(join(dataDir, name), join(path, name));
      await syncDirectory(path);
    }
    await syncParent(path);
    return result;
  } finally {
    await rm(staging, { recursive: true, force: true });
    if (isNew && (await readdir(path)).length === 0) await rmdir(path);
  }
}

export function isDataDir(path: string): boolean {
  return existsSync(join(path, 'FORMAT'));
}

/**
 * Copies the data dir of a stopped member, and keeps the member from starting meanwhile.
 *
 * @throws StorageError `data-dir-locked`, `data-dir-unusable`, `format-newer`, `format-unknown`
 */
export async function copyDataDir(from: string, to: string): Promise<void> {
  const lock = await lockForReading(from);
  try {
    await (await openDataDir(to)).close();
    await cp(join(from, 'member'), join(to, 'member'), { recursive: true, dereference: true });
  } finally {
    await lock.close();
  }
}

/** Returns true if the folder had to be created. */
async function makeEmptyFolder(path: string): Promise<boolean> {
  if (!existsSync(path)) {
    await makeParents(path);
    await mkdir(path, { recursive: true, mode: 0o700 });
    return true;
  }
  if (!(await stat(path)).isDirectory()) {
    throw new StorageError('data-dir-unusable', `${path} is a file: restore into a new folder`);
  }
  await refuseFiles(path);
  return false;
}

async function refuseFiles(path: string, except?: string): Promise<void> {
  const names = (await readdir(path)).filter((name) => name !== except && name !== 'lost+found');
  if (names.length === 0) return;
  const isUnfinished = !isDataDir(path) && names.some((name) => name.startsWith(stagingPrefix));
  const remedy = isUnfinished
    ? 'another restore is running in it, or was interrupted. If none is running, empty the folder'
    : `it contains ${names[0]}. Restore into a new folder, or move this one away`;
  throw new BackupError('data-dir-not-empty', `data dir ${path} is not empty: ${remedy}`);
}
