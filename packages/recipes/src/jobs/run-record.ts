import { inspect } from 'node:util';
import { ConclaveError, isConclaveError, type KeyValue, type Logger } from '@conclave/sdk';

/** Run of a schedule, by any process of the fleet. */
export interface ScheduledRun {
  /** Scheduled time of the run. */
  readonly dueAt: Date;
  readonly token: bigint;
  readonly startedAt: Date;
  /** Undefined while the run is in progress. If its process has stopped, another process runs it again. */
  readonly endedAt: Date | undefined;
  /** Message of the error that ended the run, cut to 1000 characters; undefined if it succeeded. */
  readonly error: string | undefined;
}

/** First and last of consecutive scheduled times, in milliseconds since 1970. */
type Span = readonly [from: number, to: number];

/** Returns the scheduled time that follows `time`. */
type After = (time: number) => number | undefined;

/** History of a schedule, stored in one key for the whole fleet. */
export interface RunRecord {
  /** Time at which the schedule was first used. */
  readonly since: Date;
  /** The run that started last comes first. */
  readonly runs: readonly ScheduledRun[];
  /**
   * Times that must not run again, earliest first. The gap between two spans tells a clock that was ahead, after which the others
   * go on, from a clock that is behind, which must not repeat runs. Undefined in a record of an earlier release.
   */
  readonly done: readonly Span[] | undefined;
}

/** Record in its stored form. */
interface StoredRecord {
  readonly format: number;
  readonly since: string;
  readonly runs: readonly (Record<'dueAt' | 'token' | 'startedAt', string> & Partial<Record<'endedAt' | 'error', string>>)[];
  readonly done?: readonly (readonly [string, string])[];
}

const runsMax = 20;
const spansMax = 6;
const errorCharactersMax = 1_000;

export function emptyRecord(wall: number): RunRecord {
  return { since: new Date(wall), runs: [], done: [] };
}

/** Adds a run, replacing an earlier one for the same scheduled time. */
export function addRun(record: RunRecord, run: ScheduledRun, after: After): RunRecord {
  const dueAt = run.dueAt.getTime();
  const runs = [run, ...record.runs.filter((other) => other.dueAt.getTime() !== dueAt)].slice(0, runsMax).map(toRun);
  const done = joined([...doneOf(record, after), [dueAt, dueAt]], after);
  // Gives up the oldest gap, but not the one that the schedule is working through.
  while (done.length > spansMax) {
    const at = (done[0] as Span)[1] === dueAt ? 1 : 0;
    done.splice(at, 2, [(done[at] as Span)[0], (done[at + 1] as Span)[1]]);
  }
  return { since: record.since, runs, done };
}

/** Returns the times that must not run again. Without a stored list, all before the oldest known run count as done. */
export function doneOf({ since, runs, done }: RunRecord, after: After): readonly Span[] {
  if (done !== undefined) return done;
  const times = runs.map(({ dueAt }) => dueAt.getTime());
  const spans = times.map((time): Span => [time, time]);
  if (runs.length >= runsMax) spans.push([Math.min(since.getTime(), ...times), Math.min(...times)]);
  return joined(spans, after);
}

function joined(spans: readonly Span[], after: After): Span[] {
  const all: Span[] = [];
  for (const [from, to] of [...spans].sort(([one], [other]) => one - other)) {
    const last = all.at(-1);
    if (last === undefined || (after(last[1]) ?? from) < from) all.push([from, to]);
    else all[all.length - 1] = [last[0], Math.max(last[1], to)];
  }
  return all;
}

export function writeRecord({ since, runs, done }: RunRecord): string {
  return JSON.stringify({ format: 1, since, runs, done: done?.map((span) => span.map((time) => new Date(time))) });
}

/**
 * Parses a record. Returns undefined if it is invalid and warns of it; the schedule then starts a new record.
 *
 * @throws ConclaveError `invalid-value` for a format of a later release
 */
export function readRecord({ key, value, modRevision }: KeyValue, log: Logger): RunRecord | undefined {
  try {
    const { format, since, runs, done } = JSON.parse(value) as StoredRecord;
    if (format > 1) throw laterFormat(key, format);
    return {
      since: toDate(since),
      runs: runs.map(({ dueAt, token, startedAt, endedAt, error }) =>
        toRun({
          dueAt: toDate(dueAt),
          token: BigInt(token),
          startedAt: toDate(startedAt),
          endedAt: endedAt === undefined ? undefined : toDate(endedAt),
          error,
        }),
      ),
      done: done?.map(([from, to]) => [toDate(from).getTime(), toDate(to).getTime()]),
    };
  } catch (err) {
    if (isConclaveError(err)) throw err;
    const message = `the runs of a schedule cannot be read from ${key}; starting a new record, so its last run may be repeated`;
    log.warn({ code: 'CONCLAVE_JOB_RECORD_INVALID', err, key, revision: modRevision }, message);
    return undefined;
  }
}

/** Returns the message of anything that was thrown. */
export function messageOf(error: unknown): string {
  if (typeof error !== 'object' || error === null) return String(error);
  const { message, name } = error as Partial<Error>;
  return String(message || name || inspect(error, { depth: 1, breakLength: Number.POSITIVE_INFINITY }));
}

/** Cuts the error, and adds the form for JSON. That is not enumerable, so the run still compares as a plain object. */
function toRun(run: ScheduledRun): ScheduledRun {
  const isLong = run.error !== undefined && run.error.length > errorCharactersMax;
  const cut = { ...run, error: isLong ? `${run.error.slice(0, errorCharactersMax - 1)}…` : run.error };
  return Object.defineProperty(cut, 'toJSON', { value: () => ({ ...cut, token: `${cut.token}` }) });
}

function toDate(text: string): Date {
  const date = new Date(text);
  if (Number.isNaN(date.getTime())) throw new TypeError(`"${text}" is not a date`);
  return date;
}

function laterFormat(key: string, format: number): ConclaveError {
  const message = `${key} has format ${format}, but this release supports only format 1: update this process`;
  return new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied', details: { key, issues: [], revision: undefined } });
}
