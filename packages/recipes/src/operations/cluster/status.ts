import type { AlarmType, CertificateInfo } from '@conclave/sdk';
import type { Listing } from '../../core/listings/listing.ts';
import type { MachineInfo } from './machines.ts';

/** Member of the cluster. The values that it reports itself are null if it did not answer. */
export interface MemberInfo {
  readonly id: string;
  /** Empty until the member has started for the first time. */
  readonly name: string;
  readonly role: 'leader' | 'follower' | 'learner' | 'unknown';
  /** False for a member that was added, and has never run. */
  readonly isStarted: boolean;
  readonly isReachable: boolean;
  /** Whether another member has a connection to it. Asked only if it is silent and the cluster `isBehindProxy`. */
  readonly isConnected: boolean | null;
  /** Reason why it did not answer, or why it cannot serve. */
  readonly error: string | null;
  /** Address at which it answered, for `client.maintenance.at`: an endpoint of the client, or one of `clientUrls`. */
  readonly address: string | null;
  readonly clientUrls: readonly string[];
  readonly peerUrls: readonly string[];
  /** Version of etcd, or of the etcd API that Conclave serves. */
  readonly version: string | null;
  /** Release of Conclave. Null for etcd, and if its metrics cannot be read. */
  readonly release?: string | null;
  /** Version of its data; null before 3.6. In a downgrade, it becomes the target once the older release can open the data. */
  readonly storageVersion?: string | null;
  /** Target of the downgrade in progress. Null without one, and before 3.6. */
  readonly downgradeVersion?: string | null;
  readonly revision: string | null;
  readonly term: string | null;
  /** Id of the leader that it follows. */
  readonly leader: string | null;
  /** Number of entries that the leader has committed, and this member has not applied. */
  readonly lag: number | null;
  readonly sizeBytes: number | null;
  readonly sizeInUseBytes: number | null;
  /** Null if it has no quota, or does not tell. Before 3.6, it is read from the metrics. */
  readonly quotaBytes: number | null;
  /** Size that counts towards the quota: that of the file for etcd, and the part in use for conclave-server. */
  readonly quotaUsedBytes: number | null;
  /** Limit by which it compacts its history. Null for etcd, and if its metrics cannot be read. */
  readonly autoCompaction?: 'size' | 'retention' | 'none' | null;
  /** Number of keys that exist. Null if its metrics do not tell. In a feed, up to a minute old. */
  readonly keys?: number | null;
  readonly latencyMs: number | null;
  /** Number of calls that it has received since its start. Null if its metrics cannot be read. In a feed, up to a minute old. */
  readonly requests?: number | null;
  /** End of the certificate that it shows to clients, or of an intermediate that ends sooner. */
  readonly certificateExpiresAt: string | null;
}

/** State of the cluster. `isSynced` is false if no member has answered. */
export interface ClusterStatus extends Listing {
  /**
   * `failing` with an outage or an alarm. `degraded` if a member is silent, cut off or behind, or one of `machines` does not serve.
   * `unknown` if none is known to be, but not all could be asked, or a read has timed out. `problems` then names that read.
   */
  readonly health: 'healthy' | 'degraded' | 'failing' | 'unknown';
  /** Null while the cluster serves this client. With `not-serving`, it has a leader. */
  readonly outage: 'unreachable' | 'no-leader' | 'not-serving' | null;
  readonly checkedAt: string;
  readonly clusterId: string | null;
  /** Id of the leader. */
  readonly leader: string | null;
  /** Reason why a read that needs a majority has failed, or why the members could not be listed. Null if all is well. */
  readonly error: string | null;
  /** Smallest quota of a member. */
  readonly quotaBytes: number | null;
  /** History before this revision is gone; `0` if it was never compacted. Null if the user may read no key, or without a leader. */
  readonly compactRevision: string | null;
  readonly alarms: readonly { readonly memberId: string; readonly type: AlarmType }[];
  /** Sorted by name. */
  readonly members: readonly MemberInfo[];
  /** Machines of `conclave serve`, sorted by address. Empty for other clusters. */
  readonly machines?: readonly MachineInfo[];
  /** Certificates of this client and of the CAs that it has used, the first to end first. */
  readonly certificates: readonly CertificateInfo[];
  /** True if a member answers at an endpoint, but not at its own URLs, as behind Docker or a proxy. A silent member may then be well. */
  readonly isBehindProxy: boolean;
}

/** Lag from which a member counts as behind even without an error. It was given time to catch up before. */
const lagMax = 1_000;

export function majorityOf(members: readonly MemberInfo[]): number {
  return Math.floor(members.filter(({ role }) => role !== 'learner').length / 2) + 1;
}

/** Returns whether a member is known or likely to be at fault. */
export function isAtFault({ error, isReachable, isConnected, version, lag }: MemberInfo): boolean {
  if (!isReachable) return isConnected !== true;
  return version !== null && (error !== null || (lag ?? 0) >= lagMax);
}
