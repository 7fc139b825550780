import type { FoundingRecord, KnownBackup, Mark, Pause, Start } from '../state/state-file.ts';

/**
 * The report that `serve` on each machine gives the others. It is JSON, and ids are hexadecimal. Neighbouring releases read each
 * other's reports, so fields may be added but never changed. `parse-report.ts` drops unknown fields and verdicts.
 */
export interface Report {
  /** Entry of the list of peers that stands for this machine. It is also the name of its member. */
  readonly address: string;
  readonly peers: readonly string[];
  /** Release of Conclave. */
  readonly release: string;
  /** Public ids of the secrets that it accepts. */
  readonly secrets: readonly string[];
  readonly activity: Activity;
  /** Missing without `--backup-dir`. */
  readonly backup?: BackupState;
  /** Missing if there are none. */
  readonly warnings?: readonly Warning[];
  /** Clusters that a restore has replaced. */
  readonly predecessors: readonly string[];
  /** Random, and new for each process. */
  readonly processId: string;
  /** Time of the report, in milliseconds since 1970. */
  readonly clock: number;
  /** Missing without a member, and after a halt. */
  readonly claim?: Claim;
  /** Id of this machine's cluster, if the machine has halted because a restore has replaced that cluster. */
  readonly replacedCluster?: string;
  /** Missing without data that a restore can use. */
  readonly copy?: Copy;
  /**
   * Set for a machine without a member. A halted machine reports neither `empty` nor `member`. Nor does a restored machine, until it has
   * polled the others.
   */
  readonly empty?: EmptyReport;
  readonly member?: MemberReport;
  /** Decisions of the leader, by the address of the machine. Only the leader has them. */
  readonly notes?: Notes;
}

/** The store that a machine serves, or wants to serve. Times are by its own clock, until `peer-poller.ts` converts them. */
export interface Claim {
  readonly clusterId: string;
  readonly id: string;
  /** Its predecessors, also before it publishes them. */
  readonly replaces: readonly string[];
  readonly restoredAt?: number;
  /** Set for a restore that has never served. */
  readonly isUnused: boolean;
  /** Its port is open, and it hears a majority. */
  readonly isWorking: boolean;
  /** Last time at which it was working. */
  readonly servedAt?: number;
  /** The revision has risen since its port was opened. */
  readonly hasWrites: boolean;
  /** Its latest times out of service. */
  readonly pauses: readonly Pause[];
  /** Missing until a quorum has confirmed it. */
  readonly revision?: number;
}

/** The data of a machine, for a person who must choose between several. It decides nothing. */
export interface Copy {
  readonly revision?: number;
  /** Last time at which it was working, by its own clock. */
  readonly servedAt?: number;
}

/** A machine without a member. */
export interface EmptyReport {
  readonly diskId: string;
  /** Clusters that it has been part of, or has backups of. An empty id stands for data whose `serve.json` was lost. */
  readonly knownClusters: readonly string[];
  /** Clusters that a reset has given up. */
  readonly abandons: readonly string[];
  /** Reason why it cannot tell whether there are backups. It may then join, but not bootstrap. */
  readonly obstacle?: string;
  /** Token of the cluster that it has agreed to bootstrap. */
  readonly founds?: string;
  /** Id of the cluster that it wants to join. */
  readonly joins?: string;
}

export interface MemberReport {
  readonly clusterId: string;
  readonly id: string;
  readonly founders?: FoundingRecord;
  /** True until the member has learned of its promotion. */
  readonly isLearner: boolean;
  /** The member cannot run on its data. */
  readonly isDamaged: boolean;
  readonly hasLeader: boolean;
  /** Members as it has applied them. Empty while it does not run. */
  readonly members: readonly ListedMember[];
  /** Members that it ignores, because their disks went back in time. */
  readonly refuses: readonly string[];
  /** Its latest starts. Empty until it has opened its data. */
  readonly starts: readonly Start[];
  /** Marks of the other voters. */
  readonly marks: readonly Mark[];
  readonly defragmentation?: 'due' | 'running';
  /** Backup of its cluster with the highest revision that its folder had at the start. */
  readonly latestBackup?: KnownBackup;
  /** Set if the cluster's revision, confirmed by a quorum, is below that of this backup. */
  readonly behind?: KnownBackup;
}

export interface ListedMember {
  readonly id: string;
  readonly address: string;
  readonly isLearner: boolean;
  /** Set once the member has written its release to the list of members. */
  readonly hasStarted: boolean;
}

export type Notes = Readonly<Record<string, Note>>;

/** A decision of the leader about one member id, which a machine has or wants. */
export interface Note {
  readonly id: string;
  /**
   * For an empty machine: `start` as a learner; the id is `spent`; the address is `barred`. For a member: `renew` the id and the
   * data; `defragment`. For both: `wait`; `stop`, because the majority is lost.
   */
  readonly verdict: 'start' | 'spent' | 'barred' | 'renew' | 'defragment' | 'wait' | 'stop';
  /** Cause of `renew`: `damaged` counts against the disk. */
  readonly cause?: 'damaged' | 'removed';
  readonly message: string;
}

/** The report of a machine, or the reason why there is none, as the rest of a sentence that begins with its address. */
export type Answer = Report | { readonly problem: string };

export const isStarting = 'is starting';
export const anotherSecret = 'has another secret: copy the same secret file to every machine';

/** The current work of `serve`, for people and metrics. */
export interface Activity {
  /** `waiting` ends by itself once the others are there. `stopped` needs a person, and serves no client. */
  readonly state: 'starting' | 'waiting' | 'founding' | 'joining' | 'healing' | 'serving' | 'defragmenting' | 'stopped';
  /** A sentence that names the cause, and the fix if there is one. */
  readonly message: string;
}

/** A fault that does not keep the machine from serving. The doctor makes a finding of it. The message is shown without a login. */
export interface Warning {
  readonly code: string;
  /** A sentence with the cause, followed by the fix. */
  readonly message: string;
}

/** The backups of this cluster in a member's folder. */
export interface BackupState {
  /** Time of the latest one, in milliseconds since 1970. Missing before the first. */
  readonly latestAt?: number;
  readonly intervalMs: number;
  /** Set while no backup is younger than two intervals, although this member has served for long enough to make one. */
  readonly isLate: boolean;
  /** Cause and fix, if the last attempt or its `--backup-command` failed. */
  readonly failure?: string;
  /** Hash of the keys to which they are encrypted. Missing without encryption. */
  readonly recipients?: string;
}

/** All machines as one of them sees them, itself included. */
export type Overview = readonly ({ readonly address: string } & (
  | { readonly report: Pick<Report, 'release' | 'activity' | 'backup' | 'warnings'> }
  | { readonly problem: string }
))[];
