import { randomBytes } from 'node:crypto';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { noMember } from '@conclave/raft';
import { KnownOptions, type Runtime, systemRuntime } from '@conclave/wire';
import { CallSlicer } from '../api/call-slicer.ts';
import type { AuthState } from '../auth/auth-rows.ts';
import { BackupError } from '../backup/backup-error.ts';
import { type BackupSource, withBackupFile } from '../backup/backup-file.ts';
import { type DatabaseSummary, EtcdDatabase } from '../backup/etcd-database.ts';
import { exportState } from '../backup/export-state.ts';
import { importState } from '../backup/import-state.ts';
import { copyDataDir, createDataDir, isDataDir } from '../backup/new-data-dir.ts';
import { bumpedRevisionMax, restoredRevisionOf } from '../backup/restored-revision.ts';
import { generatedPasswordOf } from '../login/generated-password.ts';
import { hashGenerated } from '../login/passwords.ts';
import { type Founders, foundersOf } from '../membership/founders.ts';
import { restoredClusterIdOf } from '../membership/ids.ts';
import { checkPath } from '../settings.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import { syncDirectory } from '../storage/node-disk.ts';
import { CorruptionError } from '../storage/storage-error.ts';
import { salvage } from './salvage.ts';
import { type SalvageReport, salvageLines } from './salvage-report.ts';
import { firstStartOf, type ServerOptions } from './server-options.ts';
import { StoppedMember, withStorage } from './stopped-member.ts';

/** Options of {@link verifyBackup}. */
export interface VerifyOptions extends Pick<ServerOptions, 'runtime'> {
  /** Accepts a file whose checksum is missing or wrong. A copy of etcd's `member/snap/db` has none. Default: false. */
  readonly skipHashCheck?: boolean;
}

/** The figures that `etcdctl snapshot status` shows for a backup. */
export interface BackupStatus {
  /** CRC-32C of all rows. */
  readonly hash: number;
  /** Revision of the last change that the backup holds; 0 without one. */
  readonly revision: number;
  /** Number of rows: versions of keys, deletions, leases, users, roles, and a few of bookkeeping. */
  readonly totalKeys: number;
  /** Size of the database, without its checksum. */
  readonly totalBytes: number;
}

/** Options of {@link restoreBackup}. Names, URLs and the token describe the new cluster, as they do for `startServer`. */
export interface RestoreOptions extends VerifyOptions, Pick<ServerOptions, 'name' | 'peerUrls' | 'initialCluster' | 'clusterToken'> {
  /** Data directory to create. It must be missing or empty. */
  readonly dataDir: string;
  /**
   * Raises the revision by this number and compacts there. Revisions and fencing tokens then stay above those that were handed
   * out after the backup, and watchers start over. 0 keeps the revision and the history, for a move that loses no writes. Default:
   * derived from the clock, so that tokens have 15 digits. Several members need the same number, and the error without one suggests it.
   */
  readonly bumpRevision?: number;
  /**
   * Takes what is intact from a damaged data dir, for a single member without a backup. Drops the history, and leases with their
   * keys. Raises the revision by the clock also with a `bumpRevision` of 0. Holds all live keys and values
   * in memory, and blocks the thread while it reads them. Default: false.
   */
  readonly salvage?: boolean;
}

/** A member whose data directory is ready for `startServer`. */
export interface RestoredMember {
  readonly memberId: bigint;
  /** Equal on members that were restored from the same backup, with the same cluster, token and bump. */
  readonly clusterId: bigint;
  readonly revision: number;
  /** Bytes that count towards the quota. */
  readonly sizeBytes: number;
  /**
   * Smallest `quotaBackendBytes` to start the member with: it leaves more than half of the quota free. A quota ends the compaction by
   * size, so set `autoCompactionRetention` with it.
   */
  readonly neededQuotaBytes: number;
  /** Set after a salvage. The new data dir has it as text, in `member/salvage.txt`. */
  readonly salvage?: SalvageReport;
  /** New password of root, if a salvage has lost the users. Only its hash is stored. */
  readonly rootPassword?: string;
}

const verifyOptions = new KnownOptions<VerifyOptions>('verifyBackup', { runtime: true, skipHashCheck: true });
const restoreOptions = new KnownOptions<RestoreOptions>('restoreBackup', {
  runtime: true,
  skipHashCheck: true,
  name: true,
  peerUrls: true,
  initialCluster: true,
  clusterToken: true,
  dataDir: true,
  bumpRevision: true,
  salvage: true,
});

/**
 * Checks a backup of Conclave or etcd: its checksum, its pages and every row.
 *
 * @throws BackupError `backup-unreadable`, `backup-foreign`, `backup-corrupt`, `backup-unchecked`
 *
 * @example
 * const { revision } = await verifyBackup('backup.db');
 */
export async function verifyBackup(file: string, options: VerifyOptions = {}): Promise<BackupStatus> {
  verifyOptions.check(options);
  const { runtime = systemRuntime(), skipHashCheck = false } = options;
  const slicer = new CallSlicer(runtime, { isCancelled: false });
  return await withBackupFile(file, { skipHashCheck, slicer }, async ({ database, totalBytes }) => {
    const { hash, lastRevision, rows } = await database.check();
    return { hash, revision: lastRevision, totalKeys: rows, totalBytes };
  });
}

/**
 * Creates the data directory of one member of a new cluster, completely or not at all. The source stays unchanged.
 *
 * @param source - a backup of Conclave or etcd, or the data directory of a stopped member of Conclave
 * @throws BackupError; StorageError `data-dir-locked` if the source is in use; StateCorruptionError if it is a damaged data dir, or
 * cannot be salvaged; TypeError for an invalid option, or for several members without `bumpRevision`
 *
 * @example
 * await restoreBackup('backup.db', { dataDir: 'restored' });
 * await using server = await startServer({ dataDir: 'restored' });
 */
export async function restoreBackup(source: string, options: RestoreOptions): Promise<RestoredMember> {
  restoreOptions.check(options);
  const { bumpRevision, runtime = systemRuntime() } = options;
  if (!options.dataDir) throw new TypeError('restoreBackup needs the option dataDir');
  checkPath('dataDir', options.dataDir);
  checkPath('the source of restoreBackup', source);
  if (!Number.isSafeInteger(bumpRevision ?? 0) || (bumpRevision ?? 0) < 0)
    throw new TypeError('bumpRevision must be a whole number of at least 0');
  if (typeof (options.salvage ?? false) !== 'boolean') throw new TypeError('salvage must be true or false');
  const rootPassword = generatedPasswordOf(randomBytes(32));
  const bumpByClock = (own: number): number => {
    const bump = restoredRevisionOf(own, runtime.wall()) - own;
    if (options.salvage === true || Object.keys(firstStartOf(options).initialCluster).length === 1) return bump;
    throw new TypeError(
      `all members must raise the revision by the same number, or fencing tokens repeat: restore each with --bump-revision ${bump} ` +
        '(the option bumpRevision). For a move that loses no writes, 0 keeps the revision',
    );
  };
  const member = await restoreWithBump(source, { ...options, rootPassword }, (own) => bumpRevision ?? bumpByClock(own));
  return member.salvage?.areUsersLost === true ? { ...member, rootPassword } : member;
}

/** Restores with a bump that depends on the revision of the source. */
export async function restoreWithBump(
  source: BackupSource,
  options: RestoreOptions & Pick<NewMember, 'rootPassword'>,
  bumpOf: NewMember['bumpOf'],
): Promise<RestoredMember> {
  const { runtime = systemRuntime(), skipHashCheck = false } = options;
  const founders = foundersOf(firstStartOf(options));
  if (options.salvage === true) {
    const path = typeof source === 'string' ? source : source.path;
    const { rootPassword } = options;
    return await createDataDir(options.dataDir, ({ dataDir }) => writeSalvaged(path, { runtime, dataDir, founders, bumpOf, rootPassword }));
  }
  return await createDataDir(options.dataDir, ({ dataDir, scratchDir }) =>
    withSource(source, { runtime, skipHashCheck, scratchDir }, (database) => writeMember(database, { runtime, dataDir, founders, bumpOf })),
  );
}

/** Keeps a backup open during `use`, or a copy of a data dir, which it makes in `scratchDir`. Only a data dir knows its cluster. */
export async function withSource<T>(
  source: BackupSource,
  { runtime, skipHashCheck, scratchDir }: { readonly runtime: Runtime; readonly skipHashCheck: boolean; readonly scratchDir: string },
  use: (database: EtcdDatabase, clusterId?: bigint) => Promise<T>,
): Promise<T> {
  const slicer = new CallSlicer(runtime, { isCancelled: false });
  if (typeof source !== 'string' || !isDataDir(source))
    return withBackupFile(source, { skipHashCheck, slicer }, ({ database }) => use(database));
  await copyDataDir(source, scratchDir);
  const founder = () => Promise.reject(new BackupError('backup-foreign', `${source} has no data: no member has ever run in it`));
  let isOpen = false;
  try {
    return await withStorage({ runtime, dataDir: scratchDir, founder }, async ({ store, recovered, identity }) => {
      isOpen = true;
      const member = new StoppedMember(store);
      // Also beyond the commit index: a write may be acknowledged before that index is stored.
      for (const entry of recovered.entries) await member.apply(entry);
      return use(new EtcdDatabase(source, exportState(member.mvcc.index.tables, slicer)), identity.clusterId);
    });
  } catch (error) {
    if (error instanceof CorruptionError) error.message += `. ${damagedSourceCure}`;
    if (isOpen || !(error instanceof StateCorruptionError)) throw error;
    // The message names the copy.
    const finding = error.message.replace(/^.*(?=[\\/]member[\\/]state[\\/]data\.mdb)/, () => source);
    throw new StateCorruptionError(`${finding}. ${damagedSourceCure}`);
  }
}

export const damagedSourceCure =
  'The source is damaged: restore from a backup, or from the data dir of another member. Without either, add --salvage, or "salvage: true"';

/** Returns the revision that the store had. */
export function revisionOf({ lastRevision, compactRevision }: DatabaseSummary): number {
  return Math.max(1, lastRevision, compactRevision);
}

/** The restored state counts as a snapshot at the start of the log, so a member that joins later receives it as one. */
const start = { index: 1, term: 1 } as const;

/**
 * A restored cluster begins at this version, so that users can log in before all members have started. It also
 * keeps out older releases.
 */
const restoredVersion = { version: '0.1.0', entryVersion: 4 } as const;

const mib = 2 ** 20;

interface NewMember {
  readonly runtime: Runtime;
  readonly dataDir: string;
  readonly founders: Founders;
  readonly bumpOf: (revision: number) => number;
  /** Password for a root that replaces lost users. Serve needs none, because its secret has a user of its own. */
  readonly rootPassword?: string | undefined;
}

async function writeSalvaged(source: string, member: NewMember): Promise<RestoredMember> {
  const { runtime, dataDir } = member;
  const { database, report } = await salvage(source, runtime);
  // The latest revisions may be lost, so fencing tokens could repeat without a bump.
  const bumpOf = (own: number): number => member.bumpOf(own) || restoredRevisionOf(own, runtime.wall()) - own;
  const restored = await writeMember(database, { ...member, bumpOf, rootPassword: report.areUsersLost ? member.rootPassword : undefined });
  // The report appears together with the data, so an interruption cannot hide it.
  await writeFile(join(dataDir, 'member', 'salvage.txt'), `${salvageLines(report).join('\n')}\n`, { mode: 0o600, flush: true });
  await syncDirectory(join(dataDir, 'member'));
  return { ...restored, salvage: report };
}

function withPassword(auth: AuthState, password: string): AuthState {
  const login = { password: Buffer.from(hashGenerated(password)), options: { noPassword: false } };
  return { ...auth, users: auth.users.map((user) => ({ ...user, ...login })) };
}

async function writeMember(
  database: EtcdDatabase,
  { runtime, dataDir, founders, bumpOf, rootPassword }: NewMember,
): Promise<RestoredMember> {
  const summary = await database.check();
  const auth = rootPassword === undefined ? summary.auth : withPassword(summary.auth, rootPassword);
  const bumpRevision = bumpOf(revisionOf(summary));
  const revision = revisionOf(summary) + bumpRevision;
  if (bumpRevision > 0 && revision > bumpedRevisionMax) {
    throw new TypeError(`a bump of ${bumpRevision} raises the revision above ${bumpedRevisionMax}: choose a smaller one`);
  }
  const compactRevision = bumpRevision > 0 ? revision : summary.compactRevision;
  const identity = { ...founders.identity, clusterId: restoredClusterIdOf(founders.identity.clusterId, summary.hash, revision) };
  const sizeBytes = await withStorage({ runtime, dataDir, founder: () => Promise.resolve(identity) }, async ({ store, log }) => {
    const hardState = { term: start.term, vote: noMember, commit: start.index };
    await new Promise<void>((resolve) => log.append({ snapshot: start, entries: [], hardState }, resolve));
    const { members, applier } = new StoppedMember(store);
    for (const member of founders.members) members.add(member);
    members.setClusterVersion(restoredVersion);
    applier.applyEmpty(start.index, start.term);
    await importState(database, store, { index: start.index, compactRevision, auth });
    await store.flush();
    return store.size().inUse;
  });
  return { ...identity, revision, sizeBytes, neededQuotaBytes: (Math.ceil((2 * sizeBytes) / mib) + 1) * mib };
}
