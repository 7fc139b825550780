import type { LiveValue } from '@conclave/sdk/internal';
import type { Authorship } from '../core/journal/journal.ts';
import type { ChangeOptions } from '../core/operator.ts';
import type { JobOrder, JobRun } from './run.ts';

/** Reason why a schedule does not work as it should. */
export interface ScheduleIssue {
  /** Code of the warning, such as `CONCLAVE_JOB_BLOCKED`. */
  readonly code: string;
  readonly message: string;
}

/** State of a schedule in the whole fleet, as this process knows it. */
export interface ScheduleState {
  /** False until the store has answered, and after a read has failed. The schedule reads after about a minute without news. */
  readonly isSynced: boolean;
  readonly issues: readonly ScheduleIssue[];
  /** Time, author and reason of the pause; null if the job is not paused. */
  readonly pause: JobOrder | null;
  /** Whether a process of the fleet is running the body. */
  readonly isRunning: boolean;
  /** Whether a scheduled time or a request has waited for 30 s without its run. */
  readonly isOverdue: boolean;
  /** Whether the latest run that has a result has failed. */
  readonly isFailing: boolean;
}

/** Runs a job for a `Schedule`: in a fleet, or without a store for the option `fixed`. */
export interface Runner {
  readonly state: LiveValue<ScheduleState>;
  /** Next scheduled time; undefined if there is none. */
  readonly next: number | undefined;
  start(): Promise<void>;
  /** Resolves when nothing is running, after the job was closed. */
  stopped(): Promise<void>;
  /**
   * Removes the stopped job from the store, unless another process has it.
   *
   * @param isReopened - returns whether the client has a new schedule of this name
   */
  forget(isReopened: () => boolean): Promise<void>;
  /** Returns the latest runs, newest first. */
  runs(): Promise<readonly JobRun[]>;
  /** Applies a command. Resolves with the revision of the change. */
  control(command: Command, options: ChangeOptions): Promise<bigint>;
}

/** Change that a person makes to a job. With `ifRevision`, a resume ends only the pause of that revision. */
export type Command = Authorship &
  ({ readonly action: 'pause' | 'resume'; readonly ifRevision?: bigint } | { readonly action: 'run'; readonly dueAt: string | null });

export const initialState: ScheduleState = {
  isSynced: false,
  issues: [],
  pause: null,
  isRunning: false,
  isOverdue: false,
  isFailing: false,
};
