import type { MemberPublication } from '@conclave/protocol';
import type { ClusterMember, MemberTable } from './member-table.ts';

/**
 * Ends the `serverVersion` of a member that acts as one of the release before. That release knows nothing of downgrades, but it
 * stores this field, and replaces it when it starts. So all members agree on a downgrade, and it ends with the last replacement.
 */
const mark = '+downgrade';

type Versions = Pick<ClusterMember, 'entryVersion' | 'serverVersion'>;

export function isMarked({ serverVersion }: Versions): boolean {
  return serverVersion.endsWith(mark);
}

/** Returns whether a downgrade is in progress: some member is still to be replaced. */
export function isDowngrading(members: Pick<MemberTable, 'list'>): boolean {
  return members.list().some(isMarked);
}

/** Returns the versions of a member during a downgrade to `entryVersion`. */
export function marked({ serverVersion }: Versions, entryVersion: number): Versions {
  return { entryVersion, serverVersion: serverVersion + mark };
}

/** Returns the publication that removes a member's mark. Its entry version stays low: only the member knows what it runs by now. */
export function unmarked({ id, name, clientUrls, entryVersion, serverVersion }: ClusterMember): MemberPublication {
  return { id, name, clientUrls: [...clientUrls], entryVersion, serverVersion: serverVersion.replace(mark, '') };
}

/** Returns the publication with which the member list gets a member's attributes; undefined if it has them. Keeps a mark. */
export function duePublication(members: Pick<MemberTable, 'get'>, own: MemberPublication): MemberPublication | undefined {
  const known = members.get(own.id);
  const isHeldBack = known !== undefined && isMarked(known) && known.entryVersion < own.entryVersion;
  const due = isHeldBack ? { ...own, ...marked(own, known.entryVersion) } : own;
  const isPublished =
    known?.name === due.name &&
    known.clientUrls.join() === due.clientUrls.join() &&
    known.entryVersion === due.entryVersion &&
    known.serverVersion === due.serverVersion;
  return isPublished ? undefined : due;
}
