import { isConclaveError, type KeyValue } from '@conclave/sdk';
import { timeIn } from '../core/identity.ts';
import { parseJson } from '../core/json-text.ts';
import { type Problem, parseRecord } from '../core/listings/listing.ts';
import type { JobKeys } from './layout.ts';
import { type Pattern, readPattern } from './pattern.ts';
import { type JobOrder, type JobRequest, type JobRun, orderIn, readRun, requiredTime, runsMax } from './run.ts';
import { lastOf, type RunRecord, readRecord } from './run-record.ts';
import type { Timetable } from './timetable.ts';

/** Pattern and options of a schedule, as its processes have stored them. */
export interface JobDefinition {
  /** Cron pattern or date. For an interval, a description such as `every 90 minutes`. */
  readonly pattern: string;
  /** `UTC` for an interval. */
  readonly timezone: string;
  /** Set only for an interval. */
  readonly intervalMs?: number;
  readonly missed: 'skip' | 'last' | 'all';
  readonly overlap: 'wait' | 'skip';
  readonly retries: number;
  /** Null for no limit. */
  readonly maxAttempts: number | null;
  /** Null for no limit. */
  readonly timeLimitMs: number | null;
  /** Time from which the pattern and the time zone have applied. It moves past the runs that the store has lost, as in a restore. */
  readonly since: string;
}

/** Pattern that a job had after `from` and up to `to`, in milliseconds since 1970. */
export interface FormerPattern extends Pattern {
  readonly from: number;
  readonly to: number;
}

/** Request that no process has taken yet. */
export interface WaitingRequest extends JobRequest {
  /** Time that the body will receive; null for the time of the request. */
  readonly dueAt: string | null;
}

/** Keys of one schedule at one revision. A process and an operator read them alike. */
export interface StoredJob {
  /** All keys that were read, valid or not. */
  readonly kvs: ReadonlyMap<string, KeyValue>;
  /** Undefined if it is missing or invalid. */
  readonly record: RunRecord | undefined;
  /** Set if the record has the format of a later release. */
  readonly formatError: Error | undefined;
  readonly definition: JobDefinition | undefined;
  /** Patterns before that of the definition, oldest first. */
  readonly former: readonly FormerPattern[];
  /** Scheduled runs, newest first. */
  readonly scheduled: readonly JobRun[];
  /** Keys of the scheduled runs that have one, by their `dueAt`. */
  readonly slots: ReadonlyMap<string, string>;
  /** Runs of `scheduled` that only the record has. */
  readonly withoutKey: readonly JobRun[];
  /** Manual runs, newest first. */
  readonly manual: readonly JobRun[];
  /** Whether the last run was a manual one. */
  readonly isManualLast: boolean;
  readonly pause: JobOrder | undefined;
  /** Time at which the last pause ended. */
  readonly resumedAt: number | undefined;
  /** Waiting requests, oldest first. */
  readonly requests: readonly WaitingRequest[];
  /** First key in the queue. */
  readonly holder: Pick<KeyValue, 'createRevision'> | undefined;
}

/** Time for which a scheduled time or a request may wait before the job is overdue. */
export const overdueMs = 30_000;

/** Parses the keys of a schedule. Adds the invalid ones to `problems`. */
export function storedJob(keys: JobKeys, all: readonly KeyValue[], problems: Problem[]): StoredJob {
  const kvs = new Map(all.map((kv) => [kv.key, kv]));
  const parse = <T>(key: string, read: (json: unknown) => T): T | undefined => {
    const kv = kvs.get(key);
    return kv && parseRecord(kv, problems, read);
  };
  const oldestFirst = (start: string): KeyValue[] =>
    all.filter(({ key }) => key.startsWith(start)).sort((one, other) => Number(one.createRevision - other.createRevision));
  const runsUnder = (start: string): KeyedRun[] =>
    oldestFirst(start)
      .flatMap(({ key, modRevision }) => parse(key, (json) => ({ key, modRevision, run: runAt(key, keys, json) })) ?? [])
      .sort(newestFirst);

  const { record, formatError } = recordIn(kvs.get(keys.record), problems);
  const defined = parse(keys.definition, (json) => ({ definition: readDefinition(json), former: readFormer(json) }));
  const manual = runsUnder(keys.manual);
  const scheduled = runsUnder(keys.scheduled);
  const resumedAt = parse(keys.resumed, orderIn)?.at ?? undefined;
  const requests = oldestFirst(keys.requests).flatMap(({ key, modRevision }): WaitingRequest[] => {
    const id = key.slice(keys.requests.length);
    const dueAt = timeIn(id);
    if (id === 'now' || id === dueAt) return [{ ...orderIn(parse(key, Object)), revision: `${modRevision}`, dueAt }];
    problems.push({
      code: 'invalid-value',
      key,
      message: 'a request ends in now, or in a time such as 2030-01-31T03:00:00.000Z: delete the key',
    });
    return [];
  });
  for (const { key, lease } of all) {
    const isControl = key === keys.pause || key === keys.resumed || key.startsWith(keys.requests);
    if (key.startsWith(keys.control) && !isControl)
      problems.push({ code: 'invalid-value', key, message: 'the key has no effect: a job is paused by the key pause' });
    if (key.startsWith(`${keys.queue}/`) && lease === 0n)
      problems.push({ code: 'invalid-value', key, message: 'the key has no lease, and blocks the job: delete it' });
  }
  return {
    kvs,
    record,
    formatError,
    definition: defined?.definition,
    former: defined?.former ?? [],
    ...scheduledRuns(record, scheduled),
    manual: manual.map(({ run }) => run),
    isManualLast: (manual[0]?.modRevision ?? 0n) > (kvs.get(keys.record)?.modRevision ?? 0n),
    // Any value pauses the job.
    pause: kvs.has(keys.pause) ? orderIn(parse(keys.pause, Object)) : undefined,
    resumedAt: resumedAt === undefined ? undefined : Date.parse(resumedAt),
    requests,
    holder: oldestFirst(`${keys.queue}/`)[0],
  };
}

/** Parses the record at any size. Version 0.1.0 did not cut errors, and ignoring its record would repeat a run. */
function recordIn(kv: KeyValue | undefined, problems: Problem[]): Pick<StoredJob, 'record' | 'formatError'> {
  try {
    return { record: kv && readRecord(parseJson(kv.value), kv.key), formatError: undefined };
  } catch (error) {
    const formatError = isConclaveError(error) ? error : undefined;
    const fault = (error as Error).name === 'SyntaxError' ? 'the value is not JSON' : (error as Error).message;
    problems.push({ code: 'invalid-value', key: kv?.key ?? '', message: formatError?.message ?? `${fault}: correct or delete the key` });
    return { record: undefined, formatError };
  }
}

interface KeyedRun extends Pick<KeyValue, 'key' | 'modRevision'> {
  readonly run: JobRun;
}

/** Runs that were moved out of the record together have the same revision. */
function newestFirst(one: KeyedRun, other: KeyedRun): number {
  const later = other.modRevision - one.modRevision || BigInt(other.run.token) - BigInt(one.run.token);
  return Number(later) || Date.parse(other.run.dueAt) - Date.parse(one.run.dueAt);
}

/** Returns all keys that scheduled runs can have. */
export function slotsOf(keys: JobKeys): string[] {
  return Array.from({ length: runsMax }, (_, number) => keys.scheduled + number);
}

function runAt(key: string, keys: JobKeys, json: unknown): JobRun {
  const run = readRun(json);
  const isInPlace = run.request === null ? slotsOf(keys).includes(key) : key === keys.manual + run.request.revision;
  if (!isInPlace) throw new TypeError('the run belongs under another key');
  return run;
}

/** Joins the runs of the record with those that have keys. The record decides, because a limited role writes nothing else. */
function scheduledRuns(record: RunRecord | undefined, keyed: readonly KeyedRun[]): Pick<StoredJob, 'scheduled' | 'slots' | 'withoutKey'> {
  const slots = new Map(keyed.map(({ key, run }) => [run.dueAt, key]));
  const withoutKey: JobRun[] = [];
  // Deleting the record forgets all runs.
  if (record === undefined) return { scheduled: [], slots, withoutKey };
  const others = new Map(keyed.map(({ run }) => [run.dueAt, run]));
  const recorded = record.runs.map((run) => {
    const detailed = others.get(run.dueAt);
    others.delete(run.dueAt);
    if (detailed?.token === run.token && detailed.endedAt === run.endedAt) return detailed;
    // The run's own key is missing or out of date, because a process that cannot write it has taken the run over.
    const taken = detailed === undefined || run.attempt > 1 ? run : { ...detailed, ...run, ...countsAfter(detailed) };
    withoutKey.push(taken);
    return taken;
  });
  return { scheduled: [...recorded, ...others.values()], slots, withoutKey };
}

function countsAfter({ attempt, failures, handovers, earlierAttempts }: JobRun): Partial<JobRun> {
  return { attempt: attempt + 1, failures, handovers, earlierAttempts };
}

function readFormer(json: unknown): FormerPattern[] {
  const { former = [] } = Object(json) as Record<string, unknown>;
  const isTime = (given: unknown): boolean => typeof given === 'number' && new Date(given).getTime() >= 0;
  if (!Array.isArray(former) || !former.every((one) => isTime(one?.from) && isTime(one.to)))
    throw new TypeError('each former pattern of a schedule needs the times from and to');
  return former.map((one) => ({ ...readPattern(one), from: one.from, to: one.to }));
}

function readDefinition(json: unknown): JobDefinition {
  const { missed, overlap, retries, maxAttempts, timeLimitMs, since } = Object(json) as Record<string, unknown>;
  const numberIn = (given: unknown): number | null => (Number.isFinite(given) && (given as number) > 0 ? (given as number) : null);
  return {
    ...readPattern(json),
    missed: missed === 'last' || missed === 'all' ? missed : 'skip',
    overlap: overlap === 'skip' ? overlap : 'wait',
    retries: numberIn(retries) ?? 0,
    maxAttempts: numberIn(maxAttempts),
    timeLimitMs: numberIn(timeLimitMs),
    since: requiredTime(since, 'since'),
  };
}

/** Returns the scheduled and the manual runs, newest first. A run whose process no longer has the lock is `interrupted`. */
export function runsOf({ scheduled, manual, holder }: StoredJob): JobRun[] {
  const runs = scheduled.slice(0, runsMax);
  for (const run of manual.slice(0, runsMax).reverse()) {
    const at = runs.findIndex(({ startedAt }) => startedAt <= run.startedAt);
    runs.splice(at < 0 ? runs.length : at, 0, run);
  }
  return runs.map((run) =>
    run.result === 'running' && run.token !== `${holder?.createRevision}` ? { ...run, result: 'interrupted' } : run,
  );
}

/** Returns whether the latest run that has a result has failed. */
export function isFailing(runs: readonly JobRun[]): boolean {
  const latest = runs.find(({ endedAt, failures }) => endedAt !== null || failures > 0);
  return latest !== undefined && latest.result !== 'succeeded';
}

/** Returns the run that a process is working on, or waiting to retry. */
export function activeRun({ scheduled, manual, holder }: StoredJob): JobRun | undefined {
  return holder && [manual[0], scheduled[0]].find((run) => run?.endedAt === null);
}

/**
 * Returns the earliest time at which a run should start, which may lie in the future; undefined if none should. The job is overdue
 * from {@link overdueMs} later on.
 */
export function expectedAt(job: StoredJob, definition: JobDefinition | undefined, timetable: Timetable | undefined): number | undefined {
  const { pause, scheduled, manual, requests } = job;
  const current = activeRun(job);
  const endOf = (run: JobRun | undefined): number | undefined => (run?.endedAt ? Date.parse(run.endedAt) : undefined);
  const times: number[] = [];
  const timeLimitMs = definition?.timeLimitMs ?? null;
  const limit = current === undefined || timeLimitMs === null ? undefined : Date.parse(current.retryAt ?? current.startedAt) + timeLimitMs;
  const free = latestOf([endOf(scheduled[0]), endOf(manual[0]), limit, current && Date.parse(current.startedAt)]);
  for (const { at } of requests) if (at !== null) times.push(latestOf([Date.parse(at), free]));
  if (pause === undefined && definition !== undefined) {
    const { since, overlap } = definition;
    const skipped = overlap === 'skip' ? [endOf(scheduled[0]), endOf(manual[0]), limit] : [];
    const next = timetable?.after(latestOf([Date.parse(since), settledUntil(job), ...skipped]));
    if (next !== undefined) times.push(next);
  }
  return times.length === 0 ? undefined : times.reduce((one, other) => Math.min(one, other));
}

/** Returns the time up to which the keys expect no scheduled run any more; 0 if they have none. */
export function settledUntil({ record, resumedAt, manual }: StoredJob): number {
  // A manual run makes up for the times up to its own.
  const madeUp = manual.map(({ dueAt, startedAt }) => Math.min(Date.parse(dueAt), Date.parse(startedAt)));
  return latestOf([record && lastOf(record), resumedAt, ...madeUp]);
}

function latestOf(times: readonly (number | undefined)[]): number {
  return times.reduce<number>((latest, time) => Math.max(latest, time ?? latest), 0);
}
