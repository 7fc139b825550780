import type { ProcessInfo } from '../../core/identity.ts';
import type { Listing } from '../../core/listings/listing.ts';
import type { BarrierInfo } from '../barrier/operations.ts';
import type { SettingsUse } from '../config/refusing-services.ts';
import type { ElectionList } from '../election/operations.ts';
import type { JobList } from '../jobs/operations.ts';
import type { LockList } from '../lock/operations.ts';
import type { WorkQueueInfo } from '../queue/operations.ts';
import type { SemaphoreInfo } from '../semaphore/operations.ts';
import type { ServiceList } from '../services/operations.ts';
import type { ShardGroupList } from '../shards/operations.ts';
import type { Area, Examination } from './finding.ts';

export interface RecordedJobs extends Omit<JobList, keyof Listing> {
  /** Process that has last started or stopped each job. No other key names a process before the first run. */
  readonly lastProcesses: ReadonlyMap<string, ProcessInfo>;
}

/** Lists that name processes, by area. A list is missing if it could not be read. */
export interface Lists {
  readonly locks?: Pick<LockList, 'locks' | 'deadlocks'>;
  readonly leaders?: Omit<ElectionList, keyof Listing>;
  readonly services?: Omit<ServiceList, keyof Listing>;
  readonly settings?: { readonly uses: readonly SettingsUse[] };
  readonly jobs?: RecordedJobs;
  readonly queues?: { readonly queues: readonly WorkQueueInfo[] };
  readonly semaphores?: { readonly semaphores: readonly SemaphoreInfo[] };
  readonly shards?: Omit<ShardGroupList, keyof Listing>;
  readonly barriers?: { readonly barriers: readonly BarrierInfo[] };
}

/** Everything that the doctor has read. The applications are derived from it, and so need no lists of their own. */
export interface Survey extends Pick<Listing, 'revision' | 'isSynced'> {
  /** True while areas are still being read. */
  readonly isPending: boolean;
  /** Areas that have neither answered nor failed yet. */
  readonly unread: ReadonlySet<Area>;
  /** Reason why the cluster does not serve. */
  readonly outage: string | undefined;
  readonly lists: Lists;
  /** Latest examination of each area with all its faults, also during an outage. An area that was not read has only a `gap`. */
  readonly areas: ReadonlyMap<Area, Examination>;
}
