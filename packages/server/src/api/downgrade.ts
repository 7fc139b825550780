import {
  DowngradeRequest_DowngradeAction as Action,
  type DowngradeInfo,
  type DowngradeRequest,
  type DowngradeResponse,
  etcdClusterVersion,
  MemberPublication,
  StatusCode,
  wireErrors,
} from '@conclave/protocol';
import { StatusError, sleep } from '@conclave/wire';
import { lastFormat1Version } from '../apply/entry.ts';
import { isDowngrading, isMarked, unmarked } from '../membership/downgrade-mark.ts';
import type { ClusterMember } from '../membership/member-table.ts';
import { refusal } from '../refusal.ts';
import { headerNow } from './header.ts';
import type { ServedMember } from './member.ts';
import { settleClusterVersion } from './propose.ts';

/** Targets of a downgrade that 0.8.0 began: to entry version 2, and to entry version 3. */
const targetVersion = '3.6.0';
const format1Target = '3.7.0-format1';

const versionPattern = /^\d+\.\d+(?:\.\d+(?:-[\da-z.-]*)?(?:\+[\da-z.-]*)?)?$/i;
const remedy = 'Conclave has no downgrade. To roll back to the previous release, restart one member at a time with it';

/** A cancellation waits this many times this many milliseconds for the members to publish their versions again. */
const polls = 100;
const pollMs = 20;

export interface ShownVersions {
  readonly cluster: string;
  /** Never the target of a downgrade, which would say that an older release can open this member's data. */
  readonly storage: string;
  readonly downgradeInfo: DowngradeInfo;
}

/** Returns the versions for Status and `/version`. */
export function shownVersions(member: Pick<ServedMember, 'memberTable'>): ShownVersions {
  const enabled = isDowngrading(member.memberTable);
  const keepsMinor = member.memberTable.list().some((each) => isMarked(each) && each.entryVersion === lastFormat1Version);
  const target = keepsMinor ? format1Target : targetVersion;
  return {
    cluster: enabled && !keepsMinor ? targetVersion : etcdClusterVersion,
    storage: etcdClusterVersion,
    downgradeInfo: { enabled, targetVersion: enabled ? target : '' },
  };
}

/** Cancels a downgrade that 0.8.0 began, and refuses every target. Answers with the cluster version before the request, as etcd does. */
export async function serveDowngrade(member: ServedMember, { action, version }: DowngradeRequest): Promise<DowngradeResponse> {
  if (action === Action.VALIDATE || action === Action.ENABLE) {
    if (!versionPattern.test(version)) throw refusal('downgrade-version-format');
    const { code, message } = wireErrors['downgrade-version-invalid'];
    throw new StatusError(code, `${message}; ${remedy}`);
  }
  if (action !== Action.CANCEL) throw new StatusError(StatusCode.UNKNOWN, 'etcdserver: unknown method');
  await settleClusterVersion(member);
  const { cluster } = shownVersions(member);
  await cancel(member);
  return { header: headerNow(member), version: cluster.split('.', 2).join('.') };
}

/** Removes the members' marks. Succeeds without a downgrade, as in etcd. */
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
