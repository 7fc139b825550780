import {
  DowngradeRequest_DowngradeAction as Action,
  type DowngradeInfo,
  type DowngradeRequest,
  type DowngradeResponse,
  etcdClusterVersion,
  MemberPublication,
  StatusCode,
} from '@conclave/protocol';
import { StatusError, sleep } from '@conclave/wire';
import { lastFormat1Version } from '../apply/entry.ts';
import { isDowngrading, isMarked, unmarked } from '../membership/downgrade-mark.ts';
import type { ClusterMember } from '../membership/member-table.ts';
import { refusal } from '../refusal.ts';
import { headerNow } from './header.ts';
import type { ServedMember } from './member.ts';
import { propose, settleClusterVersion } from './propose.ts';
import type { Caller } from './route.ts';

/** Clients know only etcd's version numbers, so the minor version before ours stands for the releases of entry version 2. */
const targetVersion = `${minorOf(etcdClusterVersion, 1)}.0`;

/** Stands for the releases of entry version 3. As a prerelease, it lies between the two versions. */
export const format1Target: string = `${etcdClusterVersion}-format1`;

/** A cancellation waits this many times this many milliseconds for the members to publish their versions again. */
const polls = 100;
const pollMs = 20;

export interface ShownVersions {
  readonly cluster: string;
  /** The target of a downgrade once the previous release can open this member's data. */
  readonly storage: string;
  readonly downgradeInfo: DowngradeInfo;
}

/** Returns the versions for Status and `/version`. */
export function shownVersions(member: Pick<ServedMember, 'memberTable' | 'isDowngradeDurable'>): ShownVersions {
  const enabled = isDowngrading(member.memberTable);
  const keepsMinor = member.memberTable.list().some((each) => isMarked(each) && each.entryVersion === lastFormat1Version);
  const target = keepsMinor ? format1Target : targetVersion;
  return {
    cluster: enabled && !keepsMinor ? targetVersion : etcdClusterVersion,
    storage: enabled && member.isDowngradeDurable() ? target : etcdClusterVersion,
    downgradeInfo: { enabled, targetVersion: enabled ? target : '' },
  };
}

/** Validates, enables or cancels a downgrade. Answers with the cluster version before the request, as etcd does. */
export async function serveDowngrade(
  member: ServedMember,
  { action, version }: DowngradeRequest,
  caller: Caller,
): Promise<DowngradeResponse> {
  if (action !== Action.VALIDATE && action !== Action.ENABLE && action !== Action.CANCEL) {
    throw new StatusError(StatusCode.UNKNOWN, 'etcdserver: unknown method');
  }
  const wanted = action === Action.CANCEL ? undefined : minorOf(version);
  await settleClusterVersion(member);
  const { cluster } = shownVersions(member);
  if (action === Action.CANCEL) {
    await cancel(member);
  } else {
    const kind = version === format1Target ? 'formatDowngrade' : 'downgrade';
    if (kind === 'downgrade' && wanted !== minorOf(cluster, 1)) throw refusal('downgrade-version-invalid');
    member.applier.checkDowngrade(kind);
    if (action === Action.ENABLE) await propose(member, kind, new Uint8Array(0), caller);
  }
  return { header: headerNow(member), version: minorOf(cluster) };
}

/** Removes the members' marks with entries that the previous release applies too. Succeeds without a downgrade, as in etcd. */
async function cancel(member: ServedMember): Promise<void> {
  const { memberTable, replica, runtime } = member;
  const heldBack = memberTable.list().filter(isMarked);
  // Apply refuses only the entry of a member that was removed meanwhile.
  await Promise.all(heldBack.map((other) => replica.propose('memberPublish', MemberPublication.encode(unmarked(other)))));
  // Otherwise the caller's next request, which may need this release, would be refused.
  const isAwaited = ({ id, entryVersion }: ClusterMember): boolean =>
    memberTable.get(id)?.entryVersion === entryVersion && (id === member.memberId || member.connectedSince(id) !== undefined);
  for (let poll = 0; poll < polls && heldBack.some(isAwaited); poll++) await sleep(runtime, pollMs);
}

/**
 * Returns `major.minor` of a version, `before` minor versions earlier.
 *
 * @throws StatusError `downgrade-version-format`
 */
function minorOf(version: string, before = 0): string {
  const parts = /^(\d+)\.(\d+)(?:\.\d+(?:-[\da-z.-]*)?(?:\+[\da-z.-]*)?)?$/i.exec(version);
  if (parts === null) throw refusal('downgrade-version-format');
  return `${Number(parts[1])}.${Number(parts[2]) - before}`;
}
