import type { ProcessInfo } from '../../core/identity.ts';
import type { Change } from '../../core/journal/history.ts';
import type { Listing } from '../../core/listings/listing.ts';
import type { Absence } from '../core/absence.ts';
import type { Area, Finding, Notice } from '../doctor/finding.ts';
import type { JobInfo } from '../jobs/job-list.ts';
import type { WorkQueueInfo } from '../queue/operations.ts';
import type { InstanceInfo } from '../services/service-list.ts';

/**
 * Severity of the worst finding that concerns an application. Without one, it is `stopped` if its services, jobs and groups were shut down
 * and no process is left, and `unknown` if a part of the store could not be examined.
 */
export type AppHealth = 'critical' | 'warning' | 'unknown' | 'healthy' | 'stopped';

/** Application at a glance. */
export interface AppSummary {
  readonly name: string;
  readonly health: AppHealth;
  /** Title of the worst finding. */
  readonly trouble: string | null;
  /** Up to 10 notices about processes that it has lost while others go on. They do not change `health`. Missing if there are none. */
  readonly losses?: readonly Notice[];
  /** Names of its services, also of those without an instance. */
  readonly serviceNames: readonly string[];
  /** Versions of its processes, the most frequent first. Processes without a version are left out. */
  readonly versions: readonly { readonly version: string; readonly processes: number }[];
  readonly counts: {
    readonly findings: number;
    readonly processes: number;
    readonly instances: number;
    /** Instances that get calls. */
    readonly available: number;
    /** Instances that its services have lost, which `instances` does not count. Missing if there are none. */
    readonly lostInstances?: number;
    /** Locks that its processes hold. */
    readonly locks: number;
    readonly leaderships: number;
    readonly jobs: number;
    readonly consumers: number;
  };
}

/** Running process, which the store knows by an instance, a lock, a report of settings or another key on a lease. */
export interface AppProcess {
  readonly host: string;
  readonly pid: number;
  /** Version of its instance, else that of its `identity`. */
  readonly version: string | null;
  /** Time at which it registered or loaded its settings, by its own clock. */
  readonly since: string | null;
}

export interface AppService {
  readonly name: string;
  /** Instances of this application, sorted by id. Empty if the service has none left. */
  readonly instances: readonly InstanceInfo[];
  /** True if its last instance was shut down on purpose. */
  readonly isStopped: boolean;
}

/** Something that a process holds, or waits for. */
export interface AppHolding {
  /**
   * The kind `shards` stands for the membership in a group, and `barrier` for the participation in a barrier or latch.
   * Later releases may add kinds.
   */
  readonly kind: 'lock' | 'leadership' | 'semaphore' | 'shards' | 'barrier';
  readonly name: string;
  readonly isWaiting: boolean;
  /** Null for a leadership whose value fits several processes of the application. */
  readonly process: ProcessInfo | null;
  /** Time at which the process asked for a lock or a permit. */
  readonly askedAt: string | null;
  /** For shards, the number of items that the process owns. */
  readonly items: number | null;
}

/** Queue with the consumers of one application. Its counts of items are those of the whole queue. */
export interface AppQueue extends Pick<WorkQueueInfo, 'name' | 'waiting' | 'dead' | 'consumers'> {}

/** Settings of a service in one environment. */
export interface AppSettings {
  readonly environment: string;
  readonly service: string;
  /** Number of processes of the application that report on them. */
  readonly processes: number;
  /** Number of those that refuse a setting in the store. */
  readonly refusing: number;
}

/** Service, job, group of shards or election whose last process belonged to the application. */
export interface AppAbsence extends Absence {
  /** Later releases may add kinds. */
  readonly kind: 'service' | 'job' | 'shards' | 'election';
}

/** Everything that the store knows about an application. */
export interface AppInfo extends AppSummary {
  /** Findings of the doctor about anything below, worst first. */
  readonly findings: readonly Finding[];
  /** Sorted by host and pid. */
  readonly processes: readonly AppProcess[];
  readonly services: readonly AppService[];
  /** Sorted by kind and name, holders before waiters. */
  readonly holdings: readonly AppHolding[];
  /** Jobs that it has run or scheduled last, each with its latest run only. */
  readonly jobs: readonly JobInfo[];
  readonly queues: readonly AppQueue[];
  readonly settings: readonly AppSettings[];
  /** Services, jobs, groups and elections that have died or stopped, in this order. Missing if there are none. */
  readonly absent?: readonly AppAbsence[];
}

/** Part of the store that an answer lacks in whole or in part. */
export interface HiddenPart {
  readonly area: Area | 'changes';
  /** True if the user may not read it. Otherwise it has failed, or is still being read. */
  readonly isDenied: boolean;
  readonly reason: string;
  /** Set in a feed until the first answer or failure of the area. */
  readonly isUnread?: boolean;
}

/** `problems` is empty: a missing permission is in `hidden`. */
export interface AppList extends Listing {
  /** Sorted by name. */
  readonly apps: readonly AppSummary[];
  readonly hidden: readonly HiddenPart[];
  /** True in the first answers of a feed, while a large store is still being read. */
  readonly isPending: boolean;
}

export interface AppDetails extends Omit<AppList, 'apps'> {
  /** Null if the store shows nothing of it. */
  readonly app: AppInfo | null;
  /** Up to 10 recorded changes that concern it, newest first, from the latest 200 of the store. */
  readonly changes: readonly Change[];
  /** Number of elections in the store whose leader belongs to no application, because neither its keys nor its value name a process. */
  readonly unknownLeaders: number;
}
