import { type ClusterVersion, StatusCode } from '@conclave/protocol';
import { StatusError } from '@conclave/wire';
import { readAuthState } from '../auth/auth-rows.ts';
import type { MemberTable } from '../membership/member-table.ts';
import { currentRevision } from '../mvcc/mvcc.ts';
import { logKey } from '../mvcc/row.ts';
import { refusal } from '../refusal.ts';
import type { Store } from '../storage/backend/store.ts';

export type DowngradeKind = 'downgrade' | 'formatDowngrade';

/** Entry version that each kind of downgrade leads to. {@link obstacleIn} lists what the releases of version 2 lack. */
const targets: Readonly<Record<DowngradeKind, number>> = { downgrade: 2, formatDowngrade: 3 };
/** Ends the `serverVersion` of a member during a downgrade. A member of this release removes it by publishing its own version. */
const mark = '+downgrade';

/**
 * Returns the cluster version after a downgrade, if the older release could run this cluster.
 *
 * @throws StatusError `downgrade-in-progress`, `cluster-version-unavailable`, `not-capable` (an upgrade has not ended), or
 * FAILED_PRECONDITION with the obstacle
 */
function checkDowngrade(store: Store, members: MemberTable, kind: DowngradeKind): ClusterVersion {
  const targetEntryVersion = targets[kind];
  const current = members.clusterVersion;
  if (members.list().some(({ serverVersion }) => serverVersion.endsWith(mark))) throw refusal('downgrade-in-progress');
  if (current === undefined) throw refusal('cluster-version-unavailable');
  if (current.entryVersion <= targetEntryVersion) throw refusal('not-capable');
  const obstacle = kind === 'downgrade' ? obstacleIn(store, members) : undefined;
  if (obstacle !== undefined) throw new StatusError(StatusCode.FAILED_PRECONDITION, `cannot downgrade: the previous release ${obstacle}`);
  return { ...current, entryVersion: targetEntryVersion };
}

/**
 * Applies a downgrade, which only 0.8.0 and earlier propose. Lowers the cluster version, and that of every member.
 *
 * @throws as {@link checkDowngrade}
 */
export function enableDowngrade(store: Store, members: MemberTable, kind: DowngradeKind): void {
  members.setClusterVersion(checkDowngrade(store, members, kind));
  for (const { id, serverVersion } of members.list())
    members.change(id, { entryVersion: targets[kind], serverVersion: serverVersion + mark });
}

function obstacleIn(store: Store, members: MemberTable): string | undefined {
  if (readAuthState(store).isEnabled) return 'would serve all keys to everybody; disable authentication first';
  if (members.list().some(({ peerUrls }) => peerUrls.some((url) => /^(https|unixs):/i.test(url)))) {
    return 'has no TLS; change the peer URLs to http first';
  }
  const revision = currentRevision(store);
  const [lastChange] = store.scan('log', logKey(revision, 0), undefined, { limit: 1, keysOnly: true });
  if (revision > 1 && lastChange === undefined) return 'would lose the revision of the restored backup; write any key first';
  return undefined;
}
