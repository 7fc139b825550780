/** The ways out of a cluster that cannot heal: `serve restore` and `serve reset`. Both work on a stopped machine. */
import { randomBytes } from 'node:crypto';
import { createReadStream, createWriteStream } from 'node:fs';
import { type FileHandle, mkdtemp, readdir, rm, stat, symlink } from 'node:fs/promises';
import { join, resolve } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { loggingRuntime, systemRuntime } from '@conclave/wire';
import { restoredRevisionOf } from '../../backup/restored-revision.ts';
import { hasCode } from '../../bind.ts';
import { restoreWithBump } from '../../member/restore.ts';
import type { SalvageReport } from '../../member/salvage-report.ts';
import { currentRevision } from '../../mvcc/mvcc.ts';
import { LmdbBackend, loadLmdb } from '../../storage/backend/lmdb.ts';
import { checkLmdb } from '../../storage/backend/lmdb-check.ts';
import { StorageError } from '../../storage/storage-error.ts';
import { urlOf } from '../address.ts';
import { backupFolderAt, clustersOf } from '../backups/backup-folder.ts';
import { changeDataDir, checkDataDir, stateFileIn } from './data-dir.ts';
import { isMemberFolder, type ServeState } from './state-file.ts';

const runtime = loggingRuntime(systemRuntime(), false);

export interface RestoreSource {
  /** A backup, or the data dir of a member. */
  readonly path: string;
  /** Decrypted content of an encrypted backup. */
  readonly plain?: FileHandle;
  /** Clusters that the restored one replaces, as far as the source tells. */
  readonly clusters: readonly string[];
  /** Highest revision of the backups in its folder. */
  readonly highestRevision?: number;
  /** Takes what is intact from a damaged data dir. */
  readonly isSalvage?: boolean;
}

/** Makes this machine the only member of a new cluster. Its data so far stays in its folder. */
export async function restore(
  dataDir: string,
  source: RestoreSource,
  bumpRevision: number | undefined,
): Promise<{
  readonly clusterId: string;
  readonly revision: number;
  readonly neededQuotaBytes: number;
  readonly predecessors: readonly string[];
  readonly salvage: SalvageReport | undefined;
}> {
  return await changeDataDir(dataDir, async () => {
    const stateFile = stateFileIn(dataDir, runtime);
    const before = await stateFile.read();
    const predecessors = [...new Set([...clustersIn(before), ...source.clusters])];
    const empty = await stateFile.emptied({ generation: before?.generation ?? 0, damagedAt: [], predecessors });
    // The URL is a placeholder: a single member gets its real address when `serve` starts.
    const peerUrls = [urlOf('localhost', 'peer')];
    const options = { runtime, dataDir: stateFile.folderOf(empty), peerUrls, clusterToken: randomBytes(16).toString('hex') };
    const { path, plain, isSalvage = false } = source;
    const known = [
      source.highestRevision ?? 0,
      before?.restoredRevision ?? 0,
      // The engine must not open the file of a salvage, which reads the revision itself.
      ...(bumpRevision === undefined ? await revisionsIn(dataDir, isSalvage ? path : undefined) : []),
    ];
    const bumpOf = (own: number): number => bumpRevision ?? restoredRevisionOf(Math.max(own, ...known), runtime.wall()) - own;
    const restored = await restoreWithBump(plain ? { path, plain } : path, { ...options, salvage: isSalvage }, bumpOf);
    const { clusterId, memberId, revision, neededQuotaBytes, salvage } = restored;
    const member = { clusterId: clusterId.toString(16), id: memberId.toString(16), hasLog: true, restoredAt: runtime.wall() };
    await stateFile.write({ ...empty, member, restoredRevision: Math.max(revision, before?.restoredRevision ?? 0) });
    return { clusterId: member.clusterId, revision, neededQuotaBytes, predecessors, salvage };
  });
}

/** Makes this machine empty, and gives up the clusters that it knows of. Returns the folder in which its data stays, if it has any. */
export async function reset(dataDir: string, backupDir: string | undefined): Promise<string | undefined> {
  await checkDataDir(dataDir);
  // A machine whose disk was wiped has no data dir, but may need to give up the clusters of the backups.
  const [flag, folder] = backupDir === undefined ? ['--data-dir', dataDir] : ['--backup-dir', backupDir];
  await stat(folder).catch((error: Error) => {
    throw new TypeError(`cannot read ${flag} ${folder}: ${error.message}. Name the folder that serve is started with`);
  });
  const backedUp = backupDir === undefined ? [] : clustersOf(await backupFolderAt(backupDir).list());
  return await changeDataDir(dataDir, async () => {
    const stateFile = stateFileIn(dataDir, runtime);
    const before = await stateFile.read();
    const abandoned = [...new Set([...clustersIn(before), ...backedUp.toReversed()])];
    const empty = await stateFile.emptied({ generation: before?.generation ?? 0, damagedAt: [], predecessors: [], abandoned });
    await stateFile.write({ ...empty, ...(before?.restoredRevision !== undefined && { restoredRevision: before.restoredRevision }) });
    return before?.member && stateFile.folderOf(before);
  });
}

/** Returns the revisions of the members' folders, also of those that were set aside. The bump covers the rest of their logs. */
async function revisionsIn(dataDir: string, except: string | undefined): Promise<readonly number[]> {
  await loadLmdb();
  const revisions: number[] = [];
  for (const name of (await readdir(dataDir)).filter(isMemberFolder)) {
    if (resolve(dataDir, name) === except) continue;
    const file = resolve(dataDir, name, 'member', 'state', 'data.mdb');
    // The engine writes its lock file beside the link, so the member's folder stays unchanged.
    const path = await mkdtemp(join(dataDir, '.revision-'));
    try {
      if ((await stat(file)).size === 0) continue;
      await linkOrCopy(file, join(path, 'data.mdb'));
      await checkLmdb(path);
      const backend = new LmdbBackend({ path, runtime });
      try {
        revisions.push(currentRevision(backend));
      } finally {
        await backend.close();
      }
    } catch (error) {
      if (hasCode(error, 'data-dir-unusable')) throw error;
      // Skips a damaged folder, which is a usual reason for a restore. The clock and the other records still raise the revision.
    } finally {
      await rm(path, { recursive: true, force: true });
    }
  }
  return revisions;
}

/**
 * Copies a database where links are refused, as on network shares and for most users of Windows.
 *
 * @throws StorageError `data-dir-unusable` for a failure that is no sign of damage
 */
async function linkOrCopy(file: string, to: string): Promise<void> {
  try {
    // `copyFile` would also set the mode, which such a file system may refuse too.
    await symlink(file, to).catch(() => pipeline(createReadStream(file), createWriteStream(to, { mode: 0o600 })));
  } catch (cause) {
    if (hasCode(cause, 'EIO', 'EISDIR')) throw cause;
    const problem = `cannot link or copy ${file} to read its revision: ${(cause as Error).message}`;
    throw new StorageError('data-dir-unusable', `${problem}. Make room for a copy in the data dir, or pass --bump-revision`, { cause });
  }
}

/** Returns the clusters that a data dir knows of, the present one first. */
export function clustersIn(state: ServeState | undefined): readonly string[] {
  const ids = [state?.member?.clusterId ?? '', state?.formerCluster ?? '', ...(state?.abandoned ?? []), ...(state?.predecessors ?? [])];
  return ids.filter((id) => id !== '');
}
