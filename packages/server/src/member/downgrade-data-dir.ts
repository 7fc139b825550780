import { existsSync, statSync } from 'node:fs';
import { stat } from 'node:fs/promises';
import { dirname, join, resolve } from 'node:path';
import { ClusterVersion, MemberPublication } from '@conclave/protocol';
import type { Entry } from '@conclave/raft';
import { type Runtime, systemRuntime } from '@conclave/wire';
import { format1Target } from '../api/downgrade.ts';
import { decodeEntry, lastFormat1Version, versionOf } from '../apply/entry.ts';
import { isOlderThanMembers } from '../apply/founding.ts';
import { isDataDir } from '../backup/new-data-dir.ts';
import { StorageError } from '../storage/storage-error.ts';
import type { MemberStorage } from './member-storage.ts';
import { StoppedMember, withStorage } from './stopped-member.ts';

/**
 * Returns the data dir of a stopped member to format 1 and entry version 3. Every step is one that a start could continue from, and
 * FORMAT falls last, so it can be interrupted and repeated. Resolves with the bytes that count towards the quota.
 *
 * @throws StorageError `data-dir-locked`, `data-dir-unusable`, `format-newer`, `format-unknown`; Error if the member's cluster has
 * not agreed to the downgrade
 */
export async function downgradeDataDir(dataDir: string, runtime: Runtime = systemRuntime()): Promise<number> {
  if (!isDataDir(dataDir)) throw new StorageError('format-unknown', `${dataDir} is not a data dir: ${whyNoDataDir(dataDir)}`);
  await checkOwner(dataDir);
  const founder = () => Promise.reject(new StorageError('data-dir-unusable', `${dataDir} has no data: no member has ever run in it`));
  return await withStorage({ runtime, dataDir, founder }, async (storage) => {
    const { store, identity, formatMark } = storage;
    const member = new StoppedMember(store);
    const undecided = await applyDecided(member, storage);
    if (isAlone(member, identity.memberId)) lowerVersions(member);
    else checkAgreed(member, undecided, dataDir);
    const { mvcc, applier } = member;
    applier.maintain(() => mvcc.index.setFormat(1, mvcc.revision));
    while (mvcc.index.format === 2) {
      applier.maintain(() => mvcc.index.convert(mvcc.isCompacted));
      if (!mvcc.isCompacted) applier.compactStep(mvcc.index.stepRows);
      if (store.isFull) await store.flush();
    }
    await store.flush();
    await formatMark.lower();
    return store.size().inUse;
  }).catch((error: unknown) => {
    if (!(error instanceof StorageError) || error.code !== 'data-dir-locked') throw error;
    throw new StorageError(error.code, `${error.message}: stop the member first`);
  });
}

function whyNoDataDir(path: string): string {
  if (!existsSync(path)) return 'it does not exist, or this user may not see it. Pass the --data-dir of the member';
  const parent = dirname(resolve(path));
  if (isDataDir(parent)) return `it is a part of one. Pass ${parent}`;
  return `${statSync(path).isDirectory() ? 'it has no file FORMAT' : 'it is a file'}. Pass the --data-dir of the member`;
}

/** Opening the log adds a file, which the server could not read if it belonged to another user. */
async function checkOwner(dataDir: string): Promise<void> {
  const { uid } = await stat(join(dataDir, 'FORMAT'));
  if (process.getuid?.() !== 0 || uid === 0) return;
  throw new StorageError('data-dir-unusable', `${dataDir} belongs to user ${uid}: run the command as that user, not as root`);
}

function isAlone({ members }: StoppedMember, id: bigint): boolean {
  return members.list().length === 1 && members.get(id) !== undefined;
}

/** Applies the entries that no leader can replace, and returns the others. */
async function applyDecided(member: StoppedMember, { recovered, identity }: MemberStorage): Promise<readonly Entry[]> {
  const { entries, hardState } = recovered;
  // Such a log has no newer entries, and only a start can complete its state.
  if (isOlderThanMembers(member.members, member.applier.appliedIndex, entries)) return [];
  for (const [at, entry] of entries.entries()) {
    if (entry.index > (hardState?.commit ?? 0) && !isAlone(member, identity.memberId)) return entries.slice(at);
    await member.apply(entry);
  }
  return [];
}

/** Changes the state without the log, which only a member without peers may do. This release raises the versions again if it starts. */
function lowerVersions({ members, leases, applier }: StoppedMember): void {
  const lowered = <T extends { readonly entryVersion: number }>(versions: T): T => ({
    ...versions,
    entryVersion: Math.min(versions.entryVersion, lastFormat1Version),
  });
  applier.maintain(() => {
    if (members.clusterVersion !== undefined) members.setClusterVersion(lowered(members.clusterVersion));
    for (const member of members.list()) members.change(member.id, lowered(member));
    leases.dropCheckpoints();
  });
}

/**
 * Checks that the cluster stays below entry version 4. Lowered on one member alone, that member would acknowledge renewals
 * without clearing the checkpoints that the others have.
 */
function checkAgreed({ members }: StoppedMember, undecided: readonly Entry[], dataDir: string): void {
  const isNewer = ({ entryVersion }: { readonly entryVersion: number }): boolean => entryVersion > lastFormat1Version;
  const isRising = ({ type, data }: Entry): boolean => {
    if (type === 'confChange' || data.length === 0) return false;
    const { kind, body } = decodeEntry(data);
    if (kind === 'clusterVersion') return isNewer(ClusterVersion.decode(body));
    if (kind === 'memberPublish') return isNewer(MemberPublication.decode(body));
    return versionOf(kind) > lastFormat1Version;
  };
  const { clusterVersion } = members;
  const hasRisen = clusterVersion !== undefined && isNewer(clusterVersion);
  const isDue = members.list().length > 0 && members.list().every(isNewer);
  if (!hasRisen && !isDue && !undecided.some(isRising)) return;
  throw new Error(
    `${dataDir} belongs to a cluster of ${members.list().length} members, which must agree to a downgrade. Start them with this ` +
      `release, and run "conclave members downgrade ${format1Target}" unless a downgrade is in progress: each member then converts ` +
      'its own data. If this release cannot run, restore a backup with the older one',
  );
}
