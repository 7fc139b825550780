import { invalidArgument } from '../core/errors.ts';
import { OptionTable, oneOf, rule, shared } from '../core/options.ts';
import { type RetryRule, retryRuleOf, retryRules } from '../core/retry-rule.ts';
import { aTime, type TimeLike } from '../core/time-like.ts';
import type { Lock, LockOptions } from '../lock/lock.ts';

export interface ScheduleOptions extends Pick<LockOptions, 'ttlSeconds'> {
  /** Time zone of the pattern, such as `Europe/Berlin`. Default: UTC, regardless of the machine's time zone. An interval accepts no other. */
  readonly timezone?: string | undefined;
  /**
   * Handling of scheduled times that could not run when they were due, because no process was running, the store was away, a run
   * took long or the job was paused. `all` runs each of them in order. `last` runs only the latest one. `skip` runs the latest one
   * only if this process saw it pass, the job was not paused, and less than a minute or half the time to the next one has gone by.
   * Default: as `skip`, but a start also makes up the latest time that passed before it, within the same lateness and at most 24
   * hours late, unless a manual run has begun since.
   */
  readonly missed?: 'skip' | 'last' | 'all' | undefined;
  /**
   * Handling of a time that comes during a run. With `wait` it is a missed time when the run ends. With `skip` it is left out,
   * which contradicts `missed: 'all'`. Default: `wait`.
   */
  readonly overlap?: 'wait' | 'skip' | undefined;
  /** Number of times that a run is repeated after its body threw or passed its time limit. Default: 0. */
  readonly retries?: number | undefined;
  /** Time before the first retry, in milliseconds. Doubles with each further one. Default: 1000. */
  readonly retryDelayMs?: number | undefined;
  /** Longest time before a retry, in milliseconds, up to a year. Default: a minute, or `retryDelayMs` if that is longer. */
  readonly maxRetryDelayMs?: number | undefined;
  /**
   * Number of attempts after which a run is given up, including those whose process died or lost its lock. Must be above `retries`,
   * and may be `Infinity`. Default: `retries` + 3.
   */
  readonly maxAttempts?: number | undefined;
  /**
   * Time after which an attempt has failed and its `held.signal` aborts with `job-timeout`, in milliseconds. The lock stays held
   * until the body ends. Default: no limit.
   */
  readonly timeLimitMs?: number | undefined;
  /**
   * Scheduled times for tests. The body runs for each of them immediately, one after the other, and is retried without a delay.
   * The store is then not used, and the client may be `undefined`. Default: none.
   */
  readonly fixed?: readonly TimeLike[] | undefined;
  /** Ends the schedule in this process when aborted, as {@link Schedule.close} does. */
  readonly signal?: AbortSignal | undefined;
  /** Returns without waiting for the store. A missing permission then is a warning instead of an error. Default: false. */
  readonly lazy?: boolean | undefined;
}

/** Third argument of the body of a schedule. */
export interface RunInfo {
  /** Number of this attempt, from 1. */
  readonly attempt: number;
  /** Whether `run` has requested this run. */
  readonly isManual: boolean;
}

export type ScheduleBody = (held: Lock, dueAt: Date, run: RunInfo) => unknown;

/** Options with their defaults. */
export interface Settings extends RetryRule, Pick<ScheduleOptions, 'ttlSeconds' | 'fixed' | 'signal' | 'lazy'> {
  readonly timezone: string;
  readonly missed: 'skip' | 'last' | 'all';
  /** Whether the caller has chosen `missed`. The default is stored as `skip`, from which it differs only at the start. */
  readonly hasMissed: boolean;
  readonly overlap: 'wait' | 'skip';
}

const scheduleOptions = new OptionTable<ScheduleOptions>('schedule', {
  // The timetable checks the time zone when it is loaded.
  timezone: rule('a name such as "Europe/Berlin"', (value) => typeof value === 'string' || !value),
  missed: oneOf('skip', 'last', 'all'),
  overlap: oneOf('wait', 'skip'),
  ...retryRules,
  fixed: rule(`a list of dates, each ${aTime.expected}`, (value) => Array.isArray(value) && value.every(aTime.accepts)),
  signal: shared.signal,
  lazy: shared.lazy,
  ttlSeconds: shared.ttlSeconds,
});

/** @throws ConclaveError `invalid-argument` */
export function settingsOf(given: ScheduleOptions): Settings {
  const { timeoutMs } = given as { readonly timeoutMs?: unknown };
  if (timeoutMs !== undefined && timeoutMs !== null)
    throw invalidArgument('schedule has no option "timeoutMs", because it waits for at most 2 s; to limit a run, use "timeLimitMs"');
  const options = scheduleOptions.check(given);
  const { timezone = 'UTC', missed = 'skip', overlap = 'wait', ttlSeconds, fixed, signal, lazy } = options;
  if (overlap === 'skip' && missed === 'all')
    throw invalidArgument("overlap: 'skip' leaves out times, and missed: 'all' runs every time: remove one of them");
  const hasMissed = options.missed !== undefined;
  return { ...retryRuleOf(options), timezone, missed, hasMissed, overlap, ttlSeconds, fixed, signal, lazy };
}
