import { type ClusterVersion, StatusCode } from '@conclave/protocol';
import { StatusError } from '@conclave/wire';
import { readAuthState } from '../auth/auth-rows.ts';
import { isDowngrading, marked } from '../membership/downgrade-mark.ts';
import type { MemberTable } from '../membership/member-table.ts';
import { currentRevision } from '../mvcc/mvcc.ts';
import { logKey } from '../mvcc/row.ts';
import { refusal } from '../refusal.ts';
import type { Store } from '../storage/backend/store.ts';

/**
 * Entry version that a downgrade leads to. {@link obstacleIn} lists what its release lacks. A downgrade to another version needs
 * its own list, and its own kind of entry.
 */
const targetEntryVersion = 2;

/**
 * Returns the cluster version after a downgrade, if the release before could run this cluster.
 *
 * @throws StatusError `downgrade-in-progress`, `cluster-version-unavailable`, `not-capable` (an upgrade has not ended), or
 * FAILED_PRECONDITION with the obstacle
 */
export function checkDowngrade(store: Store, members: MemberTable): ClusterVersion {
  const current = members.clusterVersion;
  if (isDowngrading(members)) throw refusal('downgrade-in-progress');
  if (current === undefined) throw refusal('cluster-version-unavailable');
  if (current.entryVersion <= targetEntryVersion) throw refusal('not-capable');
  const obstacle = obstacleIn(store, members);
  if (obstacle !== undefined) throw new StatusError(StatusCode.FAILED_PRECONDITION, `cannot downgrade: the previous release ${obstacle}`);
  return { ...current, entryVersion: targetEntryVersion };
}

/**
 * Lowers the cluster version, and that of every member, so that no leader of either release raises it again.
 *
 * @throws as {@link checkDowngrade}
 */
export function enableDowngrade(store: Store, members: MemberTable): void {
  members.setClusterVersion(checkDowngrade(store, members));
  for (const member of members.list()) members.change(member.id, marked(member, targetEntryVersion));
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
