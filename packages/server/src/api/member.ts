import type { Runtime } from '@conclave/wire';
import type { Applied, Applier } from '../apply/apply.ts';
import type { StateView } from '../backup/export-state.ts';
import type { LeaseTable } from '../lease/lease-table.ts';
import type { Passwords } from '../login/passwords.ts';
import type { MemberTable } from '../membership/member-table.ts';
import type { Mvcc } from '../mvcc/mvcc.ts';
import type { WatchHub } from '../mvcc/watch/watch-hub.ts';
import type { Replica } from '../replica/replica.ts';
import type { Access } from './access.ts';
import type { LeaderGuard } from './leader-guard.ts';
import type { MemoryBudget } from './memory-budget.ts';

/** The parts of the member that the services use. The services themselves keep no state between calls. */
export interface ServedMember {
  readonly runtime: Runtime;
  readonly clusterId: bigint;
  readonly memberId: bigint;
  readonly replica: Pick<
    Replica<Applied>,
    | 'propose'
    | 'proposeMembership'
    | 'readBarrier'
    | 'leases'
    | 'leader'
    | 'isLeader'
    | 'term'
    | 'committedIndex'
    | 'appliedIndex'
    | 'progress'
    | 'call'
    | 'isLearner'
    | 'standsAside'
    | 'flushWaitMs'
    | 'asideMs'
    | 'isHung'
    | 'isAboutToApply'
    | 'leaseRemaining'
    | 'renewLease'
    | 'transferLeadership'
    | 'onCall'
  >;
  readonly mvcc: Pick<Mvcc, 'revision' | 'range' | 'rangeParts' | 'hashKv'>;
  readonly applier: Pick<Applier, 'readTxn' | 'betweenEntries' | 'alarms' | 'allows' | 'auth' | 'permissions'>;
  readonly leases: Pick<LeaseTable, 'has' | 'ids' | 'keysOf' | 'ttlSeconds'>;
  readonly watches: Pick<WatchHub, 'open'>;
  readonly access: Access;
  readonly budget: MemoryBudget;
  readonly passwords: Passwords;
  readonly leaderGuard: LeaderGuard;
  /** Streams to move to other members: all if the disk hangs, and those that their client reopens if it is only slow. */
  readonly movableStreams: Set<{ readonly survivesRefusal: boolean; fail(error: Error): void }>;
  /** Functions that end the calls which wait for a lock or an election. A stopping member calls them instead of waiting. */
  readonly waitingCalls: Set<(error: Error) => void>;
  /** Create revisions of the keys with which recent Lock and Campaign calls have had their turn here, by the checksum of the key. */
  readonly settledContenders: Map<number, number>;
  readonly memberTable: Pick<MemberTable, 'list' | 'get' | 'clusterVersion'>;
  /** Returns since when the other member has been connected, on `runtime.monotonic()`; undefined: it is not connected. */
  connectedSince(id: bigint): number | undefined;
  /** Returns the bytes of the database file and how many of them are in use; both above 0. */
  databaseSize(): { readonly total: number; readonly inUse: number };
  /** Returns a view of everything that is applied now. The caller closes it. */
  stateView(): StateView;
  /** Whether the disk is full and the cluster needs this member for its majority. Writes that need space are refused then. */
  isOutOfRoom(): boolean;
  /** Resolves once all rows that were compacted before the call are removed from storage, durably. */
  compactionDone(): Promise<void>;
  /** Returns the unused part of the database file to the file system. Rejects with StatusError. */
  defragment(): Promise<void>;
  readonly limits: ServiceLimits;
}

interface ServiceLimits {
  /** Maximum operations in a txn. */
  readonly maxTxnOps: number;
  /** Maximum bytes of a request, and the target size of a RangeStream's chunks. */
  readonly maxRequestBytes: number;
  readonly maxResponseBytes: number;
  readonly maxWatchesPerStream: number;
  /** Maximum bytes in use in the database; 0: no limit. */
  readonly quotaBytes: number;
  readonly strictReconfigCheck: boolean;
  readonly maxLearners: number;
  /** Refuses to turn authentication off. */
  readonly requiresAuth?: boolean;
}
