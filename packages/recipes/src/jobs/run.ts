import type { JobResult } from '@conclave/sdk';
import { type ProcessInfo, processIn, timeIn } from '../core/identity.ts';
import { withDigits } from '../core/json-text.ts';
import { backoffMs, type RetryRule } from '../core/retry-rule.ts';

/**
 * State or result of a run. `retrying` waits for its next attempt. `interrupted` has lost its process or its lock, and is
 * repeated. `given-up` was interrupted in the last attempt that `maxAttempts` allows.
 */
export type RunResult = 'running' | 'retrying' | 'interrupted' | 'succeeded' | 'failed' | 'timed-out' | 'given-up';

/** Attempt that did not end its run. */
export interface JobAttempt {
  readonly attempt: number;
  readonly process: ProcessInfo | null;
  readonly startedAt: string;
  /** Null if its process has stopped or lost the lock. */
  readonly endedAt: string | null;
  readonly result: Exclude<JobResult, 'succeeded'>;
  /** Message of the error, cut to 200 characters. */
  readonly error: string | null;
}

/** Time, author and reason of a pause or a request. All are null if the key was written by hand. */
export interface JobOrder {
  readonly at: string | null;
  readonly by: string | null;
  readonly reason: string | null;
}

/** Request for a manual run. */
export interface JobRequest extends JobOrder {
  /** Revision with which `run` has resolved. */
  readonly revision: string;
}

/** Run of a schedule as plain data. `token`, `process` and `startedAt` are those of its latest attempt. */
export interface JobRun {
  /** Time that the body receives. */
  readonly dueAt: string;
  /** Null for a scheduled run. */
  readonly request: JobRequest | null;
  readonly result: RunResult;
  /** Message of the error, cut to 1000 characters. */
  readonly error: string | null;
  /** Number of the latest attempt, from 1. */
  readonly attempt: number;
  /** Number of attempts that threw or passed the time limit. `retries` limits these. */
  readonly failures: number;
  /** Number of attempts that were cut short by closing the schedule or its client. `maxAttempts` does not count these. */
  readonly handovers: number;
  readonly token: string;
  /** Null for a run that 0.1.0 has recorded, or with `identity: false`. */
  readonly process: ProcessInfo | null;
  readonly startedAt: string;
  /** Null until no further attempt follows. */
  readonly endedAt: string | null;
  /** Time of the next attempt, while the result is `retrying`. */
  readonly retryAt: string | null;
  /** Last 10 attempts that did not end the run, oldest first. */
  readonly earlierAttempts: readonly JobAttempt[];
}

/** Run of a schedule, by any process of the fleet. `token`, `process` and `startedAt` are those of its latest attempt. */
export interface ScheduledRun {
  /** Scheduled time of the run. */
  readonly dueAt: Date;
  readonly token: bigint;
  readonly startedAt: Date;
  /** Undefined until no further attempt follows. If its process has stopped, another process runs it again. */
  readonly endedAt: Date | undefined;
  /** Message of the error of the latest attempt, cut to 1000 characters; undefined if it succeeded. */
  readonly error: string | undefined;
  readonly result: RunResult;
  /** Number of the latest attempt, from 1. */
  readonly attempt: number;
  /** Undefined for a run that 0.1.0 has recorded, or with `identity: false`. */
  readonly process: ProcessInfo | undefined;
  /** Whether `run` has requested it. */
  readonly isManual: boolean;
}

/** Number of scheduled runs, and of manual runs, that the store keeps. */
export const runsMax = 20;
const earlierAttemptsMax = 10;
const errorCharactersMax = 1_000;
const earlierErrorCharactersMax = 200;
const endResults: readonly unknown[] = ['succeeded', 'failed', 'timed-out', 'given-up'];

/** Returns a run in its first attempt, or the next attempt of `earlier`. */
export function begunRun(begin: Pick<JobRun, 'dueAt' | 'request' | 'token' | 'process' | 'startedAt'>, earlier?: JobRun): JobRun {
  const { attempt = 0, failures = 0, handovers = 0, earlierAttempts = [] } = earlier ?? {};
  return {
    ...begin,
    result: 'running',
    error: null,
    attempt: attempt + 1,
    failures,
    handovers,
    endedAt: null,
    retryAt: null,
    earlierAttempts: earlier?.result === 'running' ? withAttempt(earlier, { result: 'interrupted', endedAt: null }) : earlierAttempts,
  };
}

/** Returns the run after an attempt that its process saw end. Here `interrupted` means that the schedule or its client was closed. */
export function afterAttempt(begun: JobRun, end: { result: JobResult; error: string | null; wall: number }, rule: RetryRule): JobRun {
  const { result, wall } = end;
  const endedAt = isoOf(wall);
  const run = { ...begun, error: cut(end.error, errorCharactersMax) };
  if (result === 'succeeded') return { ...run, result, endedAt };
  const earlierAttempts = withAttempt(run, { result, endedAt });
  if (result === 'interrupted') return { ...run, result, handovers: run.handovers + 1, earlierAttempts };
  const failures = run.failures + 1;
  if (failures > rule.retries || !hasAttemptsLeft(run, rule)) return { ...run, result, failures, endedAt };
  return { ...run, result: 'retrying', failures, retryAt: isoOf(wall + backoffMs(rule, failures)), earlierAttempts };
}

/** Number of hand-overs that are not counted as attempts. The run itself may be the reason why its processes shut down. */
const handoversMax = 10;

export function hasAttemptsLeft({ attempt, handovers }: JobRun, { maxAttempts }: RetryRule): boolean {
  return attempt - Math.min(handovers, handoversMax) < maxAttempts;
}

export function givenUp(run: JobRun, wall: number): JobRun {
  const { attempt, failures, handovers } = run;
  const attempts = failures + handovers === 0 && attempt > 1 ? `each of ${attempt} attempts` : `attempt ${attempt}, which was the last`;
  return { ...run, result: 'given-up', error: run.error ?? `lost its lock in ${attempts}`, endedAt: isoOf(wall), retryAt: null };
}

function withAttempt(run: JobRun, end: Pick<JobAttempt, 'result' | 'endedAt'>): JobAttempt[] {
  const { attempt, process, startedAt } = run;
  const error = cut(run.error, earlierErrorCharactersMax);
  return [...run.earlierAttempts, { attempt, process, startedAt, ...end, error }].slice(-earlierAttemptsMax);
}

/** Returns the stored form. Leaves out every field that {@link readRun} can infer. */
export function storedRun(run: JobRun): object {
  const { dueAt, token, startedAt, endedAt, error, result, attempt, failures, handovers, retryAt, request, earlierAttempts } = run;
  return {
    dueAt,
    token,
    startedAt,
    endedAt: endedAt ?? undefined,
    error: error ?? undefined,
    result: result === plainResult(endedAt, error) ? undefined : result,
    attempt: attempt === 1 ? undefined : attempt,
    failures: failures || undefined,
    handovers: handovers || undefined,
    retryAt: retryAt ?? undefined,
    ...run.process,
    request: request ?? undefined,
    earlierAttempts: earlierAttempts.length === 0 ? undefined : earlierAttempts.map(({ process, ...rest }) => ({ ...rest, ...process })),
  };
}

/** Returns the run without the fields that grow, for the record, and for a server with a very low limit on requests. */
export function briefRun(run: JobRun, errorCharacters: number = earlierErrorCharactersMax): JobRun {
  const request = run.request && { ...run.request, by: null, reason: null };
  return { ...run, error: cut(run.error, errorCharacters), process: null, request, earlierAttempts: [] };
}

/** Parses a stored run, also one of version 0.1.0. @throws TypeError */
export function readRun(json: unknown): JobRun {
  const stored = Object(json) as Record<string, unknown>;
  const { token, result, request, earlierAttempts } = stored;
  if (!isDigits(token)) throw new TypeError('a run needs a token of digits');
  const endedAt = stored['endedAt'] === undefined ? null : requiredTime(stored['endedAt'], 'endedAt');
  const error = cut(stored['error'], errorCharactersMax);
  const isStated = endedAt === null ? result === 'retrying' || result === 'interrupted' : endResults.includes(result);
  const revision: unknown = Object(request).revision;
  return {
    dueAt: requiredTime(stored['dueAt'], 'dueAt'),
    request: isDigits(revision) ? { ...orderIn(request), revision: `${revision}` } : null,
    result: isStated ? (result as RunResult) : plainResult(endedAt, error),
    error,
    attempt: countIn(stored['attempt']) || 1,
    failures: countIn(stored['failures']),
    handovers: countIn(stored['handovers']),
    token: `${token}`,
    process: processIn(stored),
    startedAt: requiredTime(stored['startedAt'], 'startedAt'),
    endedAt,
    retryAt: timeIn(stored['retryAt']),
    earlierAttempts: Array.isArray(earlierAttempts) ? earlierAttempts.slice(-earlierAttemptsMax).map(readAttempt) : [],
  };
}

function readAttempt(json: unknown): JobAttempt {
  const { attempt, startedAt, endedAt, result, error } = Object(json) as Record<string, unknown>;
  return {
    attempt: countIn(attempt),
    process: processIn(json),
    startedAt: requiredTime(startedAt, 'startedAt'),
    result: result === 'failed' || result === 'timed-out' ? result : 'interrupted',
    endedAt: timeIn(endedAt),
    error: cut(error, earlierErrorCharactersMax),
  };
}

export function orderIn(json: unknown): JobOrder {
  const { at, by, reason } = Object(json) as Record<string, unknown>;
  return { at: timeIn(at), by: cut(by, 2_000), reason: cut(reason, 2_000) };
}

export function toScheduledRun({ dueAt, token, startedAt, endedAt, error, result, attempt, process, request }: JobRun): ScheduledRun {
  return withDigits({
    dueAt: new Date(dueAt),
    token: BigInt(token),
    startedAt: new Date(startedAt),
    endedAt: endedAt === null ? undefined : new Date(endedAt),
    error: error ?? undefined,
    result,
    attempt,
    process: process ?? undefined,
    isManual: request !== null,
  });
}

export function isoOf(time: number): string {
  return new Date(time).toISOString();
}

/** @throws TypeError */
export function requiredTime(given: unknown, name: string): string {
  const time = timeIn(given);
  if (time === null) throw new TypeError(`${name} is not a date`);
  return time;
}

function plainResult(endedAt: string | null, error: string | null): RunResult {
  if (endedAt === null) return 'running';
  return error === null ? 'succeeded' : 'failed';
}

function isDigits(given: unknown): given is string | number {
  return (typeof given === 'string' || typeof given === 'number') && /^\d{1,19}$/.test(`${given}`);
}

function countIn(given: unknown): number {
  return Number.isSafeInteger(given) ? Math.max(0, given as number) : 0;
}

function cut(text: unknown, charactersMax: number): string | null {
  if (typeof text !== 'string') return null;
  return text.length > charactersMax ? `${text.slice(0, charactersMax - 1)}…` : text;
}
