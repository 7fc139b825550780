/** `serve restore` and `serve reset` on a simulated disk. The real commands work on the file system. */
import { noMember } from '@conclave/raft';
import type { Runtime } from '@conclave/wire';
import { CallSlicer } from '../../../packages/server/src/api/call-slicer.ts';
import { EtcdDatabase } from '../../../packages/server/src/backup/etcd-database.ts';
import { exportState } from '../../../packages/server/src/backup/export-state.ts';
import { importState } from '../../../packages/server/src/backup/import-state.ts';
import { restoredRevisionOf } from '../../../packages/server/src/backup/restored-revision.ts';
import { openMemberStorage } from '../../../packages/server/src/member/member-storage.ts';
import { StoppedMember } from '../../../packages/server/src/member/stopped-member.ts';
import { foundersOf } from '../../../packages/server/src/membership/founders.ts';
import { currentRevision } from '../../../packages/server/src/mvcc/mvcc.ts';
import { foundingConfigOf } from '../../../packages/server/src/serve/decide.ts';
import { clustersIn } from '../../../packages/server/src/serve/state/recovery.ts';
import type { Host } from '../../../packages/server/src/serve/supervisor.ts';
import type { Site } from './site.ts';
import type { Rows } from './volume.ts';

export interface Source {
  readonly rows: Rows;
  /** Clusters that the source tells of. */
  readonly clusters: readonly string[];
  /** Highest revision of the backups in its folder. */
  readonly highestRevision?: number;
}

/** Restores on a machine that is off, and returns the id of the new cluster. */
export function restore(site: Site, source: Source): Promise<string> {
  return site.command(async ({ runtime, stateFile, serverOptions }) => {
    const before = await stateFile.read();
    const predecessors = [...new Set([...clustersIn(before), ...source.clusters])];
    const empty = await stateFile.emptied({ generation: before?.generation ?? 0, damagedAt: [], predecessors });
    const known = [
      source.highestRevision ?? 0,
      before?.restoredRevision ?? 0,
      ...[source.rows, ...site.volume.allRows].map(currentRevision),
    ];
    const revision = restoredRevisionOf(Math.max(...known), runtime.wall());
    const founders = foundersOf(foundingConfigOf({ localhost: empty.diskId }, 'localhost'));
    await writeMember(runtime, serverOptions(stateFile.folderOf(empty)), { founders, rows: source.rows, revision });
    const { clusterId, memberId } = founders.identity;
    const member = { clusterId: clusterId.toString(16), id: memberId.toString(16), hasLog: true, restoredAt: runtime.wall() };
    await stateFile.write({ ...empty, member, restoredRevision: revision });
    return member.clusterId;
  });
}

/** @param backedUp - the clusters in `--backup-dir` */
export function reset(site: Site, backedUp: readonly string[]): Promise<void> {
  return site.command(async ({ stateFile }) => {
    const before = await stateFile.read();
    const abandoned = [...new Set([...clustersIn(before), ...backedUp])];
    await stateFile.write(await stateFile.emptied({ generation: before?.generation ?? 0, damagedAt: [], predecessors: [], abandoned }));
  });
}

interface Content {
  readonly founders: ReturnType<typeof foundersOf>;
  readonly rows: Rows;
  readonly revision: number;
}

async function writeMember(
  runtime: Runtime,
  place: ReturnType<Host['serverOptions']>,
  { founders, rows, revision }: Content,
): Promise<void> {
  const database = new EtcdDatabase('the source', exportState(rows, new CallSlicer(runtime, { isCancelled: false })));
  const { auth } = await database.check();
  const fatal = (cause: Error): never => {
    throw cause;
  };
  const founder = () => Promise.resolve(founders.identity);
  const storage = await openMemberStorage({ runtime, fatal, dataDir: place.dataDir, founder, ports: place.storage ?? {} });
  const first = { snapshot: { index: 1, term: 1 }, entries: [], hardState: { term: 1, vote: noMember, commit: 1 } };
  await new Promise<void>((resolve) => storage.log.append(first, resolve));
  const { members, applier } = new StoppedMember(storage.store);
  for (const member of founders.members) members.add(member);
  members.setClusterVersion({ version: '0.1.0', entryVersion: 4 });
  applier.applyEmpty(1, 1);
  await importState(database, storage.store, { index: 1, compactRevision: revision, auth });
  await storage.store.flush();
  await storage.log.close();
  await storage.close();
}
