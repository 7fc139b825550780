import { isDeepStrictEqual } from 'node:util';
import type { KeyValue, Namespace } from '@conclave/sdk';
import { namePart } from '../../core/arguments.ts';
import { type ProcessInfo, processIn, timeIn } from '../../core/identity.ts';
import { isReadable, type ListQuery, type Problem, parseRecord } from '../../core/listings/listing.ts';
import type { Selection } from '../../core/listings/name-filter.ts';
import { presenceRootOf } from '../../core/presence/presence.ts';
import { keysOf, nameIn, onceDoneRoot, onceQueueRoot, scheduleRoot } from '../../jobs/layout.ts';
import { tokenOfMark } from '../../jobs/once.ts';
import { isoOf, type JobOrder, type JobRun } from '../../jobs/run.ts';
import { lastOf } from '../../jobs/run-record.ts';
import {
  expectedAt,
  isFailing,
  type JobDefinition,
  overdueMs,
  runsOf,
  type StoredJob,
  storedJob,
  type WaitingRequest,
} from '../../jobs/stored-job.ts';
import { Timetable } from '../../jobs/timetable.ts';
import { askerIn } from '../../waitlist/holder.ts';
import { type Absences, absencesIn, type Listed, lastProcessesIn, withoutRecords } from '../core/absence.ts';

/** Schedule as the store shows it. */
export interface JobInfo {
  readonly name: string;
  /** Pattern and options. Null if only processes that ignore pauses and requests have run the job. */
  readonly definition: JobDefinition | null;
  /** Next time of the pattern, also during a pause. Null if there is none, or if the pattern is not known. */
  readonly nextAt: string | null;
  /** Null if the job is not paused. Its revision is for the option `ifRevision` of `resume`. */
  readonly pause: (JobOrder & { readonly revision: string }) | null;
  /** Number of runs that the end of the pause would start now, by the option `missed`. Counts up to 100. */
  readonly runsAtResume: number;
  /** Requests that no process has taken yet, oldest first. */
  readonly requests: readonly WaitingRequest[];
  /** Run whose body is running now. */
  readonly running: JobRun | null;
  /** Whether a scheduled time or a request has waited for 30 s without its run, by the clock of this machine. */
  readonly isOverdue: boolean;
  /** Time at which that run should have started; null if the job is not overdue. */
  readonly overdueSince: string | null;
  /** Whether the latest run that has a result has failed. */
  readonly isFailing: boolean;
  /** Last 20 scheduled and last 20 manual runs, newest first. */
  readonly runs: readonly JobRun[];
}

/** Call of `once` that is running, or has finished and is remembered. */
export interface OnceInfo {
  readonly name: string;
  readonly state: 'running' | 'done';
  readonly token: string;
  /** Null for a mark of 0.1.0, a mark written by hand, and a client with `identity: false`. */
  readonly process: ProcessInfo | null;
  /** While the body runs, the time at which its process asked for the lock. */
  readonly startedAt: string | null;
  readonly endedAt: string | null;
  /** Number of callers that wait for the run. */
  readonly waiting: number;
  /** Whether the store forgets the run after its `keepSeconds`. False while it runs. */
  readonly expires: boolean;
}

/** Interval at which a feed checks what is next and what is overdue. */
const refreshMs = 1_000;
/** Most times of a pause that are counted. */
const pausedTimesMax = { skip: 0, last: 1, all: 100 };

/** Keys of a job in their parsed form, which stays valid for as long as they do not change. */
interface Parsed {
  readonly kvs: readonly KeyValue[];
  readonly stored: StoredJob;
  readonly runs: readonly JobRun[];
  readonly timetable: Timetable | undefined;
  readonly problems: readonly Problem[];
  readonly expectedAt: number | undefined;
  /** Times of the pattern that have passed in the pause. Kept, because the library is slow. */
  readonly pausedTimes: number[];
}

export function jobQuery(selection: Selection, client: Namespace): ListQuery<{ readonly jobs: readonly JobInfo[] } & Absences> {
  let known = new Map<string, Parsed>();
  return {
    subject: selection.name === undefined ? 'the jobs' : `the job "${selection.name}"`,
    prefixes: [...schedulePrefixes(selection), ...selection.below(presenceRootOf('job'))],
    refreshMs,
    async build(all, problems) {
      const parsed = new Map<string, Parsed>();
      for (const [name, kvs] of byName(selected(withoutRecords(all), selection), problems)) {
        const before = known.get(name);
        const isSame = before?.kvs.length === kvs.length && kvs.every((kv, at) => kv === before.kvs[at]);
        parsed.set(name, isSame ? before : await parse(client, name, kvs));
      }
      known = parsed;
      for (const job of parsed.values()) for (const problem of job.problems) problems.push(problem);
      const marked = lastProcessesIn(all);
      const listed = [...parsed].map(([name, { stored }]) => listedOf(name, stored, marked.get(name)));
      const { absent = [], ...unknown } = absencesIn(all, listed, problems);
      // The record of a job stays if a process with an older role has removed the job.
      const kept = absent.filter(({ name }) => parsed.has(name));
      const jobs = [...parsed].map(([name, job]) => infoOf(name, job, client.runtime.wall()));
      return { jobs, ...(kept.length > 0 && { absent: kept }), ...unknown };
    },
  };
}

/**
 * A process without a mark shows itself only by its writes. Those before the last recorded start do not tell whether it is still there.
 *
 * @param marked - process of that start
 */
function listedOf(
  name: string,
  { kvs, record, holder, manual: [manual], isManualLast }: StoredJob,
  marked: ProcessInfo | undefined,
): Listed {
  const keys = keysOf(name);
  const manualKv = isManualLast ? kvs.get(keys.manual + manual?.request?.revision) : undefined;
  // The manual runs that 0.3.0 has recorded do not say whether their process had a mark.
  const isManualUnmarked =
    manualKv !== undefined && !(parseRecord(manualKv, [], Object)?.hasMark ?? isDeepStrictEqual(manual?.process ?? undefined, marked));
  const lastRun = isManualUnmarked ? manualKv : record?.runs[0] && kvs.get(keys.record);
  const ranAt = record?.hasMark === false ? (lastRun?.modRevision ?? 0n) : 0n;
  return {
    name,
    hasProcess: (recordedAt) => ranAt > recordedAt || (holder !== undefined && record?.hasMark !== true),
    revisions: [...kvs.values()].map(({ modRevision }) => modRevision),
    mayHaveProcess: record?.hasMark === false || isManualUnmarked,
  };
}

async function parse({ runtime }: Namespace, name: string, kvs: readonly KeyValue[]): Promise<Parsed> {
  const keys = keysOf(name);
  const problems: Problem[] = [];
  const stored = storedJob(keys, kvs, problems);
  const { definition } = stored;
  let timetable: Timetable | undefined;
  try {
    timetable = definition && (await Timetable.load(definition, runtime));
  } catch {
    problems.push({ code: 'invalid-value', key: keys.definition, message: 'the pattern or the time zone is not valid: delete the key' });
  }
  return { kvs, stored, runs: runsOf(stored), timetable, problems, expectedAt: expectedAt(stored, definition, timetable), pausedTimes: [] };
}

function runsAtResume({ stored: { pause, definition, record }, timetable, pausedTimes }: Parsed, now: number): number {
  if (pause === undefined || definition === undefined) return 0;
  // A pause that was written by hand has no time.
  const start = pause.at === null ? ((record && lastOf(record)) ?? Date.parse(definition.since)) : Date.parse(pause.at);
  while (pausedTimes.length < pausedTimesMax[definition.missed]) {
    const next = timetable?.after(pausedTimes.at(-1) ?? start);
    if (next === undefined || next > now) break;
    pausedTimes.push(next);
  }
  return pausedTimes.length;
}

function infoOf(name: string, job: Parsed, now: number): JobInfo {
  const { stored, runs, timetable, expectedAt: expected } = job;
  const next = timetable?.after(now);
  const isOverdue = expected !== undefined && now - expected >= overdueMs;
  return {
    name,
    definition: stored.definition ?? null,
    nextAt: next === undefined ? null : isoOf(next),
    pause: stored.pause ? { ...stored.pause, revision: `${stored.kvs.get(keysOf(name).pause)?.modRevision}` } : null,
    runsAtResume: runsAtResume(job, now),
    requests: stored.requests,
    running: runs.find(({ result }) => result === 'running') ?? null,
    isOverdue,
    overdueSince: isOverdue ? isoOf(expected) : null,
    isFailing: isFailing(runs),
    runs,
  };
}

export function onceQuery(selection: Selection): ListQuery<{ readonly runs: readonly OnceInfo[] }> {
  const marks = selection.name === undefined ? selection.below(onceDoneRoot) : [onceDoneRoot + namePart(selection.name)];
  return {
    subject: 'the runs of once',
    prefixes: [...marks, ...selection.below(onceQueueRoot)],
    build: (all, problems) => ({ runs: byName(selected(all, selection), problems).map(([name, kvs]) => onceOf(name, kvs, problems)) }),
  };
}

function schedulePrefixes({ name, prefixes }: Selection): string[] {
  if (name === undefined && prefixes.includes('')) return [scheduleRoot];
  const prefixesOfName = (one: string): string[] => {
    const { record, queue, details, control } = keysOf(one);
    return [record, `${queue}/`, details, control];
  };
  // Without its last slash, the prefix of a name also covers the longer names.
  return name === undefined ? prefixes.flatMap(prefixesOfName).map((one) => one.replace(/\/$/, '')) : prefixesOfName(name);
}

/** Leaves out the records of longer names, which the prefix of one record also covers. */
function selected(kvs: readonly KeyValue[], { name }: Selection): readonly KeyValue[] {
  return name === undefined ? kvs : kvs.filter(({ key }) => nameIn(key) === name);
}

function onceOf(name: string, kvs: readonly KeyValue[], problems: Problem[]): OnceInfo {
  const mark = kvs.find(({ key }) => key.startsWith(onceDoneRoot));
  if (mark === undefined) {
    const holder = kvs.reduce((one, other) => (one.createRevision < other.createRevision ? one : other));
    const { process = null, askedAt: startedAt = null } = askerIn(holder.value) ?? {};
    return {
      name,
      state: 'running',
      token: `${holder.createRevision}`,
      process,
      startedAt,
      endedAt: null,
      waiting: kvs.length - 1,
      expires: false,
    };
  }
  let record: Record<string, unknown> = {};
  try {
    if (isReadable(mark, problems)) record = Object(JSON.parse(mark.value));
  } catch {
    // Any value marks a run as finished.
  }
  const times = { startedAt: timeIn(record['startedAt']), endedAt: timeIn(record['endedAt']) };
  return {
    name,
    state: 'done',
    token: `${tokenOfMark(mark)}`,
    process: processIn(record),
    ...times,
    waiting: 0,
    expires: mark.lease !== 0n,
  };
}

/** Groups keys by the name of their job, sorted by name. */
function byName(kvs: readonly KeyValue[], problems: Problem[]): [string, KeyValue[]][] {
  const groups = new Map<string, KeyValue[]>();
  for (const kv of kvs) {
    const name = nameIn(kv.key);
    if (name === undefined) problems.push({ code: 'invalid-value', key: kv.key, message: 'the key belongs to no job: delete it' });
    else groups.getOrInsert(name, []).push(kv);
  }
  return [...groups].sort(([one], [other]) => (one < other ? -1 : 1));
}
