import { KnownOptions } from '@conclave/sdk';
import { assertStart, rejectUnknownOptions } from '../core/arguments.ts';
import { invalidArgument } from '../core/errors.ts';
import type { Lock, LockOptions } from '../lock/lock.ts';
import { assertTimeLimit } from './attempt.ts';
import type { RetryRule } from './run.ts';

export interface ScheduleOptions extends Pick<LockOptions, 'ttlSeconds'> {
  /** Time zone of the pattern, such as `Europe/Berlin`. Default: UTC, regardless of the machine's time zone. */
  readonly timezone?: string | undefined;
  /**
   * Handling of scheduled times that could not run when they were due, because no process was running, the store was away, a run
   * took long or the job was paused. `all` runs each of them in order. `last` runs only the latest one. `skip` runs the latest one
   * only if this process saw it pass, the job was not paused, and less than a minute or half the time to the next one has gone by.
   * Default: `skip`.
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
  readonly fixed?: readonly Date[] | undefined;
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
export interface Settings extends RetryRule, Pick<ScheduleOptions, 'ttlSeconds' | 'timeLimitMs' | 'fixed' | 'signal' | 'lazy'> {
  readonly timezone: string;
  readonly missed: 'skip' | 'last' | 'all';
  /** Whether the caller has chosen `missed`. */
  readonly hasMissed: boolean;
  readonly overlap: 'wait' | 'skip';
}

const scheduleOptions = new KnownOptions<ScheduleOptions>('schedule', {
  timezone: true,
  missed: true,
  overlap: true,
  retries: true,
  retryDelayMs: true,
  maxRetryDelayMs: true,
  maxAttempts: true,
  timeLimitMs: true,
  fixed: true,
  signal: true,
  lazy: true,
  ttlSeconds: true,
});

const ttlSecondsMax = 9_000_000_000;
const retryDelayMsMax = 365 * 24 * 3_600_000;

/** @throws ConclaveError `invalid-argument` */
export function settingsOf(options: ScheduleOptions): Settings {
  if (typeof options !== 'object') throw invalidArgument(`the options of schedule must be an object, not a ${typeof options}`);
  if ((options as { timeoutMs?: unknown }).timeoutMs !== undefined)
    throw invalidArgument('schedule has no option "timeoutMs", because it waits for at most 2 s; to limit a run, use "timeLimitMs"');
  rejectUnknownOptions(scheduleOptions, options);
  const { missed = 'skip', overlap = 'wait', retries = 0, retryDelayMs = 1_000, fixed, ttlSeconds, timeLimitMs, lazy } = options;
  const { maxAttempts = retries + 3, maxRetryDelayMs = Math.max(60_000, retryDelayMs) } = options;
  const signal = options.signal ?? undefined;
  const assert = (isValid: boolean, rule: string, given: unknown): void => {
    if (!isValid) throw invalidArgument(`${rule}, not ${typeof given === 'string' ? JSON.stringify(given) : String(given)}`);
  };
  assert(['skip', 'last', 'all'].includes(missed), 'missed must be "skip", "last" or "all"', missed);
  assert(['wait', 'skip'].includes(overlap), 'overlap must be "wait" or "skip"', overlap);
  if (overlap === 'skip' && missed === 'all')
    throw invalidArgument("overlap: 'skip' leaves out times, and missed: 'all' runs every time: remove one of them");
  assert(Number.isSafeInteger(retries) && retries >= 0, 'retries must be an integer of 0 or more', retries);
  const isCount = Number.isInteger(maxAttempts) || maxAttempts === Number.POSITIVE_INFINITY;
  assert(isCount && maxAttempts > retries, `maxAttempts must be an integer above retries (${retries}), or Infinity`, maxAttempts);
  const isDelay = (ms: number, min: number): boolean => typeof ms === 'number' && ms >= min && ms <= retryDelayMsMax;
  assert(isDelay(retryDelayMs, 0), 'retryDelayMs must be a number from 0 to a year', retryDelayMs);
  assert(
    isDelay(maxRetryDelayMs, retryDelayMs),
    `maxRetryDelayMs must be a number from retryDelayMs (${retryDelayMs}) to a year`,
    maxRetryDelayMs,
  );
  const isTtl = ttlSeconds === undefined || (Number.isInteger(ttlSeconds) && ttlSeconds >= 1 && ttlSeconds <= ttlSecondsMax);
  assert(isTtl, `ttlSeconds must be an integer from 1 to ${ttlSecondsMax}`, ttlSeconds);
  const isTime = (time: Date): boolean => Number.isFinite(time?.getTime?.());
  assert(fixed === undefined || (Array.isArray(fixed) && fixed.every(isTime)), 'fixed must be a list of dates', fixed);
  assertTimeLimit(timeLimitMs);
  assertStart({ signal, lazy });
  const [timezone, hasMissed] = [options.timezone ?? 'UTC', options.missed !== undefined];
  return {
    timezone,
    missed,
    hasMissed,
    overlap,
    retries,
    retryDelayMs,
    maxRetryDelayMs,
    maxAttempts,
    ttlSeconds,
    timeLimitMs,
    fixed,
    signal,
    lazy,
  };
}
