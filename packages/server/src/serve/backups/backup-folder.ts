import { createHash, randomUUID } from 'node:crypto';
import { createReadStream } from 'node:fs';
import { type FileHandle, mkdir, open, readdir, rename, rm, stat, statfs, writeFile } from 'node:fs/promises';
import { join, resolve } from 'node:path';
import { type BackupSource, withBackupFile } from '../../backup/backup-file.ts';
import { messageWithCauses } from '../../message-with-causes.ts';
import type { Slicer } from '../../mvcc/slicer.ts';
import { isFullDisk } from '../../storage/disk-room.ts';
import { syncDirectory, syncFile } from '../../storage/node-disk.ts';
import { encrypted, openUnnamedFile } from './backup-encryption.ts';

/** A backup of `serve`, as its name describes it: `conclave-2026-03-01T14-00-00.000Z-<cluster id>-r<revision>.db`, or `.db.age`. */
export interface StoredBackup {
  readonly path: string;
  readonly clusterId: bigint;
  /** Milliseconds since 1970, on the clock of the member that made it. */
  readonly at: number;
  readonly revision: number;
}

/** A file that stands for a member's work on a backup: `conclave-<time>-<cluster id>-<member id>.partial` or `.pending`. */
export interface WorkFile extends Omit<StoredBackup, 'revision'> {
  readonly memberId: bigint;
}

export interface FolderContents {
  /** Oldest first. Within a cluster the revision decides, because a clock may have been wrong. */
  readonly backups: readonly StoredBackup[];
  /** Backups that exist only under a longer name, as after `gzip`, in the same order. They are never read or removed. */
  readonly renamed: readonly StoredBackup[];
  /** Backups that a member is writing, or left behind in a crash. */
  readonly partials: readonly WorkFile[];
  /** Empty files. Each says that `--backup-command` has not succeeded yet for the backup with the same time. */
  readonly pending: readonly WorkFile[];
}

export interface NewBackup extends Omit<WorkFile, 'path'> {
  readonly blobs: AsyncIterable<Uint8Array>;
  readonly slicer: Slicer;
  /** Leaves a file `.pending` beside the backup. */
  readonly isPending: boolean;
  readonly encryption?: Encryption | undefined;
}

interface Encryption {
  /** Public keys of age. */
  readonly recipients: readonly string[];
  /** The plain text is verified on the disk of this folder. */
  readonly dataDir: string;
}

/** The space on the disk of the folder. */
export interface FolderRoom {
  readonly freeBytes: number;
  readonly totalBytes: number;
  /** The data dir is on the same file system. */
  readonly hasData: boolean;
  /** Bytes of each backup, by its path. */
  readonly sizes: ReadonlyMap<string, number>;
}

/** A write has met the end of the disk, or of a quota. */
export class FullFolderError extends Error {}

/** A failure of the data's disk, for which the backup folder is not to blame. */
class DataDiskError extends Error {}

/** The folder of `--backup-dir`. Every call rejects with cause and fix. */
export interface BackupFolder {
  readonly path: string;
  /** Creates the folder for its owner alone if it is missing, and tries to write in it. */
  check(): Promise<void>;
  /** Lists the files by their names. A missing folder has none. */
  list(): Promise<FolderContents>;
  /** Writes a backup, and gives it its name once it is durable and verified. A missing folder is an error: it may be a lost mount. */
  store(backup: NewBackup): Promise<StoredBackup>;
  /** Removes files. Another member may have removed them already. */
  remove(paths: readonly string[]): Promise<void>;
  /** Returns undefined if the file system does not tell. */
  room(dataDir: string): Promise<FolderRoom | undefined>;
}

const stemPattern = /^(.*?)conclave-(\d{4}-\d\d-\d\dT\d\d)-(\d\d)-(\d\d\.\d{3}Z)-([0-9a-f]{16})-(.+)$/;
/** Matches the end of a backup's name with any extension, other than those of checksums, signatures and notes. */
const renamedPattern = /^r(\d{1,16})(?!\d|.*\.(?:md5|sha\d*|b2)(?:sum)?$|.*\.(?:sig|minisig|txt|json|log|done|ok)$)/;
/** Bytes after which a file is flushed. Many dirty pages at once would delay the flushes of a log on the same disk. */
const flushBytes = 4 * 2 ** 20;
const dayMs = 86_400_000;
const kept = { latest: 24, days: 7, weeks: 4 } as const;

/** Uses the folder from this process, which hangs if the folder does. A process with a member takes a `BackupProcess` instead. */
export function backupFolderAt(path: string): BackupFolder {
  return {
    path,
    check: () => checkFolder(path),
    list: () => listFolder(path),
    store: (backup) => storeBackup(path, backup),
    remove: (paths) => removeFiles(path, paths),
    room: (dataDir) => measureRoom(path, dataDir),
  };
}

async function checkFolder(path: string): Promise<void> {
  const probe = join(path, `.conclave-probe-${randomUUID()}`);
  try {
    await mkdir(path, { recursive: true, mode: 0o700 });
    await readdir(path);
    await createFile(probe, (file) => writeFlushed(file, [Buffer.alloc(64 * 1024, 1)])).finally(() => rm(probe, { force: true }));
  } catch (cause) {
    throw folderError(path, cause);
  }
}

async function listFolder(folder: string): Promise<FolderContents> {
  const names = await readdir(folder).catch((cause: unknown) => {
    if (codeOf(cause) === 'ENOENT') return [];
    throw folderError(folder, cause);
  });
  const own = names.filter((name) => stemPattern.exec(name)?.[1] === '');
  const workFiles = (pattern: RegExp): WorkFile[] =>
    filesOf(folder, own, pattern).map(({ ending, ...file }) => ({ ...file, memberId: BigInt(`0x${ending}`) }));
  // A backup counts once if its encrypted copy lies beside it.
  const copies = new Set(own.map((name) => `${name}.age`));
  const originals = own.filter((name) => !copies.has(name));
  const backups = backupsOf(folder, originals, /^r(\d{1,16})\.db(?:\.age)?$/);
  const stemOf = ({ clusterId, at }: StoredBackup): string => `${clusterId} ${at}`;
  const present = new Set(backups.map(stemOf));
  return {
    backups,
    renamed: backupsOf(folder, names, renamedPattern).filter((backup) => !present.has(stemOf(backup))),
    partials: workFiles(/^([0-9a-f]{16})\.partial$/),
    pending: workFiles(/^([0-9a-f]{16})\.pending$/),
  };
}

function backupsOf(folder: string, names: readonly string[], pattern: RegExp): readonly StoredBackup[] {
  return inOrder(filesOf(folder, names, pattern).map(({ ending, ...file }) => ({ ...file, revision: Number(ending) })));
}

export function isEncrypted({ path }: StoredBackup): boolean {
  return path.endsWith('.db.age');
}

/** Returns the backups with the renamed ones, oldest first. */
export function allBackupsOf({ backups, renamed }: FolderContents): readonly StoredBackup[] {
  return inOrder([...backups, ...renamed]);
}

/** Returns the backup of a cluster with the highest revision. It may be renamed. */
export function latestBackupOf(contents: FolderContents, clusterId: bigint): StoredBackup | undefined {
  return allBackupsOf(contents).findLast((backup) => backup.clusterId === clusterId);
}

/** Returns the ids of the clusters that the folder proves to have existed. */
export function clustersOf({ backups, renamed }: FolderContents): readonly string[] {
  return [...new Set([...backups, ...renamed].map(({ clusterId }) => clusterId.toString(16)))];
}

function inOrder(backups: readonly StoredBackup[]): readonly StoredBackup[] {
  const byTime = backups.toSorted((a, b) => a.at - b.at);
  const stacks = new Map(byTime.map(({ clusterId }): [bigint, StoredBackup[]] => [clusterId, []]));
  for (const backup of byTime.toSorted((a, b) => a.revision - b.revision).reverse()) stacks.get(backup.clusterId)?.push(backup);
  // Sorts by time across clusters, but by revision within each cluster.
  return byTime.flatMap(({ clusterId }) => stacks.get(clusterId)?.pop() ?? []);
}

async function measureRoom(folder: string, dataDir: string): Promise<FolderRoom | undefined> {
  // A write reports a folder that cannot be used.
  const [disk, own, data] = await Promise.all([statfs(folder), stat(folder), stat(dataDir)]).catch(() => []);
  if (disk === undefined || disk.blocks === 0) return undefined;
  const sizes = new Map<string, number>();
  // Another member may have removed a file meanwhile.
  for (const { path } of (await listFolder(folder)).backups) sizes.set(path, (await stat(path).catch(() => undefined))?.size ?? 0);
  return { freeBytes: disk.bavail * disk.bsize, totalBytes: disk.blocks * disk.bsize, hasData: own?.dev === data?.dev, sizes };
}

async function storeBackup(folder: string, backup: NewBackup): Promise<StoredBackup> {
  const { clusterId, memberId, at, isPending, encryption } = backup;
  const stem = resolve(folder, `conclave-${new Date(at).toISOString().replaceAll(':', '-')}-${hex(clusterId)}`);
  const partial = `${stem}-${hex(memberId)}.partial`;
  try {
    const revision = await (encryption ? writeEncrypted(partial, backup, encryption) : writePlain(partial, backup));
    const path = `${stem}-r${revision}.db${encryption ? '.age' : ''}`;
    // Writes the marker before the rename. Otherwise a crash could leave a backup for which `--backup-command` seems to have succeeded.
    if (isPending) await writeFile(`${stem}-${hex(memberId)}.pending`, '', { flag: 'wx', mode: 0o600 });
    await rename(partial, path);
    await syncDirectory(folder);
    return { path, clusterId, at, revision };
  } catch (cause) {
    // The first error says more, and the next attempt removes the file.
    await rm(partial, { force: true }).catch(() => undefined);
    throw cause instanceof DataDiskError ? cause : folderError(folder, cause);
  }
}

/** Writes a backup, verifies it, and returns its revision. */
async function writePlain(path: string, { blobs, slicer }: NewBackup): Promise<number> {
  await createFile(path, (file) => writeFlushed(file, blobs));
  return await verifiedRevisionOf(path, slicer);
}

/** Verifies a backup on the data's disk, writes it encrypted, and returns its revision. */
async function writeEncrypted(path: string, { blobs, slicer }: NewBackup, { recipients, dataDir }: Encryption): Promise<number> {
  const blameDataDisk = (cause: unknown): never => {
    const problem = `cannot verify the backup in ${dataDir} before it is encrypted (${messageWithCauses(cause)})`;
    throw new DataDiskError(`${problem}. Check that disk and its free space`, { cause });
  };
  const written = createHash('sha256');
  async function* chunksOf(plain: FileHandle): AsyncGenerator<Uint8Array> {
    for await (const chunk of encrypted(plain, recipients)) {
      written.update(chunk);
      yield chunk;
      if (slicer.isSpent()) await slicer.nextSlice();
    }
  }
  // The file comes first, because it tells other members that a backup is under way.
  const revision = await createFile(path, async (file) => {
    const plain = await openUnnamedFile(dataDir).catch(blameDataDisk);
    try {
      await writeFlushed(plain, blobs).catch(blameDataDisk);
      const verified = await verifiedRevisionOf({ path: 'the copy', plain }, slicer).catch(blameDataDisk);
      await writeFlushed(file, chunksOf(plain));
      return verified;
    } finally {
      await plain.close();
    }
  });
  // A member cannot decrypt the file, but it can compare the bytes.
  const stored = createHash('sha256');
  for await (const chunk of createReadStream(path)) stored.update(chunk);
  if (!stored.digest().equals(written.digest())) throw new Error(`${path} does not have the bytes that were written`);
  return revision;
}

function verifiedRevisionOf(source: BackupSource, slicer: Slicer): Promise<number> {
  return withBackupFile(source, { skipHashCheck: false, slicer }, async ({ database }) => (await database.check()).lastRevision);
}

async function removeFiles(folder: string, paths: readonly string[]): Promise<void> {
  try {
    for (const path of paths) await rm(path, { force: true });
  } catch (cause) {
    throw folderError(folder, cause);
  }
}

/**
 * Returns the backups that are neither among the latest, nor the last of a recent day or week. Only days and weeks that have a
 * backup count, so neither a pause nor a jump of the clock makes the earlier ones expire.
 *
 * @param backups - of one cluster, oldest first
 */
export function surplusOf(backups: readonly StoredBackup[], latest: number = kept.latest): readonly StoredBackup[] {
  // The two orders differ if a clock was wrong, or if the data has gone back in time. The names do not tell which.
  const needed = new Set([backups, backups.toSorted((a, b) => a.at - b.at)].flatMap((order) => neededOf(order, latest)));
  return backups.filter((backup) => !needed.has(backup));
}

function neededOf(backups: readonly StoredBackup[], latest: number): readonly StoredBackup[] {
  const lastOfEach = (periodOf: (at: number) => number): StoredBackup[] => [
    ...new Map(backups.map((backup) => [periodOf(backup.at), backup])).values(),
  ];
  const dayOf = (at: number): number => Math.floor(at / dayMs);
  // 1970 began on a Thursday, and a week begins on Monday.
  const weekOf = (at: number): number => Math.floor((dayOf(at) + 3) / 7);
  return [...backups.slice(-latest), ...lastOfEach(dayOf).slice(-kept.days), ...lastOfEach(weekOf).slice(-kept.weeks)];
}

/** Lists the files whose names have our stem and this ending. `ending` is the pattern's group. */
function filesOf(folder: string, names: readonly string[], endingPattern: RegExp): (Omit<StoredBackup, 'revision'> & { ending: string })[] {
  return names.flatMap((name) => {
    const [, , hour, minute, second, cluster, rest = ''] = stemPattern.exec(name) ?? [];
    const ending = endingPattern.exec(rest)?.[1];
    const at = Date.parse(`${hour}:${minute}:${second}`);
    if (ending === undefined || Number.isNaN(at)) return [];
    return [{ path: resolve(folder, name), clusterId: BigInt(`0x${cluster}`), at, ending }];
  });
}

async function createFile<T>(path: string, write: (file: FileHandle) => Promise<T>): Promise<T> {
  const file = await open(path, 'wx', 0o600);
  return await write(file).finally(() => file.close());
}

async function writeFlushed(file: FileHandle, blobs: AsyncIterable<Uint8Array> | Iterable<Uint8Array>): Promise<void> {
  let dirtyBytes = 0;
  for await (const blob of blobs) {
    for (let at = 0; at < blob.length;) at += (await file.write(blob, at)).bytesWritten;
    dirtyBytes += blob.length;
    if (dirtyBytes < flushBytes) continue;
    await syncFile(file);
    dirtyBytes = 0;
  }
  await syncFile(file);
}

function folderError(folder: string, cause: unknown): Error {
  const Kind = isFullDisk(cause) ? FullFolderError : Error;
  return new Kind(`the backup folder ${folder} ${problemOf(cause)}, or choose another --backup-dir`, { cause });
}

function problemOf(error: unknown): string {
  if (isFullDisk(error)) return 'is full. Free some space';
  switch (codeOf(error)) {
    case 'EEXIST':
    case 'ENOTDIR':
      return 'is a file, or lies below one. Move that file away';
    case 'EROFS':
      return 'is read-only. Mount it for writing';
    case 'EACCES':
    case 'EPERM':
      return 'is read-only or closed for this user. Let the user of conclave serve read and write it';
    case 'ENOENT':
      return 'is gone. Mount or create it again';
    default:
      return `cannot be used (${messageWithCauses(error)}). Check its disk`;
  }
}

function codeOf(error: unknown): unknown {
  return (error as NodeJS.ErrnoException | undefined)?.code;
}

function hex(id: bigint): string {
  return id.toString(16).padStart(16, '0');
}
