import { ConclaveError } from '@conclave/sdk';
import { isoOf, type JobRun, readRun, requiredTime, runsMax, storedRun } from './run.ts';
import type { Timetable } from './timetable.ts';

/** First and last of consecutive scheduled times, in milliseconds since 1970. */
type Span = readonly [from: number, to: number];

/** Progress of a schedule, in one key for the whole fleet. In a record of 0.1.0, the first run is the progress. */
export interface RunRecord {
  /** Time at which the schedule was first used. */
  readonly since: number;
  /** Scheduled runs; the one that started last comes first. Has more than one only if the writer cannot give them keys. */
  readonly runs: readonly JobRun[];
  /**
   * Times that must not run again, earliest first. A machine whose clock was ahead leaves a gap between two spans, and the others
   * may still run the times in it. A machine whose clock is behind finds its times inside a span, and does not repeat them. Undefined
   * if version 0.1.0 has written the record.
   */
  readonly done: readonly Span[] | undefined;
  /** Whether the process that has written the record marks its presence. A record without a mark proves that the schedule has other processes. */
  readonly hasMark?: boolean;
  /** Number of jobs that the process of the last run had before this one. A process with fewer takes the job. Default: 0. */
  readonly rank?: number;
}

/** Keeps the record small, because every run writes it twice. */
const spansMax = 4;

export function emptyRecord(since: number): RunRecord {
  return { since, runs: [], done: [] };
}

/** Returns the scheduled time of the last run, or the time of the first use. */
export function lastOf({ since, runs: [newest] }: RunRecord): number {
  return newest === undefined ? since : Date.parse(newest.dueAt);
}

/** Adds a run, replacing an earlier one for the same scheduled time. */
export function addRun(record: RunRecord, run: JobRun, timetable: Timetable): RunRecord {
  const dueAt = Date.parse(run.dueAt);
  const runs = [run, ...record.runs.filter((other) => other.dueAt !== run.dueAt)].slice(0, runsMax);
  const done = joined([...doneOf(record, timetable), [dueAt, dueAt]], timetable);
  // Closes the oldest gap, unless the schedule is running the times in it.
  while (done.length > spansMax) {
    const at = (done[0] as Span)[1] === dueAt ? 1 : 0;
    done.splice(at, 2, [(done[at] as Span)[0], (done[at + 1] as Span)[1]]);
  }
  return { since: record.since, runs, done };
}

/** Returns the times that must not run again. Without a stored list, all before the oldest known run count as done. */
export function doneOf({ since, runs, done }: RunRecord, timetable: Timetable): readonly Span[] {
  if (done !== undefined) return done;
  const times = runs.map(({ dueAt }) => Date.parse(dueAt));
  const spans = times.map((time): Span => [time, time]);
  if (runs.length > 0) spans.push([Math.min(since, ...times), Math.min(...times)]);
  return joined(spans, timetable);
}

function joined(spans: readonly Span[], timetable: Timetable): Span[] {
  const all: Span[] = [];
  for (const [from, to] of [...spans].sort(([one], [other]) => one - other)) {
    const last = all.at(-1);
    if (last === undefined || (timetable.after(last[1]) ?? from) < from) all.push([from, to]);
    else all[all.length - 1] = [last[0], Math.max(last[1], to)];
  }
  return all;
}

/** Writes the spans as numbers, which are shorter than text. */
export function writeRecord({ since, runs, done, hasMark, rank }: RunRecord): string {
  return JSON.stringify({
    format: 1,
    since: isoOf(since),
    runs: runs.map(storedRun),
    done,
    hasMark: hasMark || undefined,
    rank: rank || undefined,
  });
}

/** @throws TypeError if the record is invalid; ConclaveError `invalid-value` for a format of a later release */
export function readRecord(json: unknown, key: string): RunRecord {
  const { format, since, runs, done, hasMark, rank } = Object(json) as Record<string, unknown>;
  if (typeof format === 'number' && format > 1) throw laterFormat(key, format);
  if (!Array.isArray(runs) || !(done === undefined || (Array.isArray(done) && done.every(Array.isArray))))
    throw new TypeError('the record of a schedule needs a list of runs, and pairs of times in done');
  const timeOf = (given: unknown): number =>
    Date.parse(requiredTime(typeof given === 'number' ? new Date(given).toJSON() : given, 'a time in done'));
  return {
    since: Date.parse(requiredTime(since, 'since')),
    runs: runs.slice(0, runsMax).map((run) => ({ ...readRun(run), request: null })),
    done: done?.map(([from, to]) => [timeOf(from), timeOf(to)]),
    hasMark: hasMark === true,
    rank: typeof rank === 'number' ? rank : 0,
  };
}

function laterFormat(key: string, format: number): ConclaveError {
  const message = `${key} has format ${format}, but this release supports only format 1: update this process`;
  return new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied', details: { key, issues: [], revision: undefined } });
}
