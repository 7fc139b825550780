import { invalidArgument } from '../core/errors.ts';
import { later } from '../core/time.ts';
import type { Reading } from './job-store.ts';
import { keysOf } from './layout.ts';
import type { LocalJob } from './local-job.ts';
import type { MissedTime, PatternHistory } from './pattern-history.ts';
import { isoOf, type JobRun } from './run.ts';
import { doneOf, emptyRecord, lastOf, type RunRecord } from './run-record.ts';
import type { StoredJob } from './stored-job.ts';

/** Run to make next. */
export interface Plan extends Pick<JobRun, 'dueAt' | 'request'> {
  /** Set if the run has begun before. */
  readonly earlier: JobRun | undefined;
}

/** With `missed: 'skip'`, a run may start this late, however short the period of the job is. */
const lateMs = 60_000;
/** By default, a time that passed before the start may run at most this late. */
const madeUpMsMax = 86_400_000;
/** A skipped time causes a warning if it is at least this old. Shorter outages stay quiet. */
const skipWarnedMs = 30_000;
/** A skipped time of any age causes a warning once this many runs in a row have each skipped one. */
const skipsWarned = 3;
/** A time that passed before the start, and is not made up, causes a warning if the period of the job is at least this long. */
const rarePeriodMs = 3_600_000;
/** Clocks that differ by more than this cause a warning. */
const skewWarnedMs = 10_000;

/** Decides from the clock and the stored keys which run comes next. Warns of times that are left out. */
export class Planner {
  readonly #job: LocalJob;
  readonly #history: PatternHistory;
  /** Asks for a read of the keys, and a new decision. */
  readonly #wake: () => void;
  /** Time at which this process last read its clock. */
  #clockReadAt: number;
  /** Latest scheduled time that has passed. */
  #due: number | undefined;
  /** Latest time that passed before the start, if the default of `missed` decides whether it runs. */
  #missed: MissedTime | undefined;
  /** Latest scheduled time that has run, or was left out on purpose. It never runs here, even if the record is lost. */
  #handled: number | undefined;
  /** Skipped times up to this one need no warning: the process was not running, the job was paused, or it has warned. */
  #quietUntil: number;
  /** Number of runs in a row before which a time was skipped. */
  #skips = 0;
  /** End of the last pause. `at` is no later than the time at which this process read it, because the writer's clock may be ahead. */
  #resumed: { readonly stored: number | undefined; readonly at: number } = { stored: undefined, at: 0 };
  /** Set when the stored record is ahead of this clock. Tells whether the record has stayed unchanged for a whole period. */
  #ahead: { readonly newest: string; isAbandoned: boolean; readonly cancel: () => void } | undefined;
  /** Revision of the latest read or registration; 0 before the start. Keys that were created later belong to a new job. */
  #storedAt = 0n;
  /** Cache of `nextGapMs`, which is needed for each event. A pattern is slow to evaluate. */
  #nextGap: { readonly after: number; readonly ms: number } | undefined;

  constructor(job: LocalJob, history: PatternHistory, wake: () => void) {
    this.#job = job;
    this.#history = history;
    this.#wake = wake;
    this.#clockReadAt = job.client.runtime.wall();
    this.#quietUntil = this.#clockReadAt;
    job.lifetime.signal.addEventListener('abort', () => this.#ahead?.cancel());
  }

  /** Next scheduled time; undefined if the pattern has no further one. */
  get next(): number | undefined {
    return this.#job.timetable.after(this.#clockReadAt);
  }

  /** Time from the latest scheduled time that has passed to the next one; infinite if either is missing. */
  get gapMs(): number {
    return this.#due === undefined ? Number.POSITIVE_INFINITY : this.#periodAfter(this.#due);
  }

  /** Time from the next scheduled time to the one after it. */
  get nextGapMs(): number {
    const { next } = this;
    if (next === undefined) return Number.POSITIVE_INFINITY;
    if (this.#nextGap?.after !== next) this.#nextGap = { after: next, ms: this.#periodAfter(next) };
    return this.#nextGap.ms;
  }

  /** Time of the first use, for a record that replaces a deleted or invalid one. */
  get since(): number {
    return this.#due === undefined ? this.#quietUntil : this.#due - (this.#due === this.#handled ? 0 : 1);
  }

  /** Time of the first use, for the record that a process writes at its start. It does not advance while the store is slow. */
  get startedAt(): number {
    return this.#quietUntil;
  }

  /** Finds the time that was missed before the start. @throws ConclaveError `invalid-argument` if the schedule can never run */
  start(stored: StoredJob, hasOlderProcess: boolean): void {
    const { name, timetable, settings } = this.#job;
    const { record, pause, resumedAt = 0 } = stored;
    if (record === undefined) {
      if (settings.missed === 'skip' && timetable.after(this.#quietUntil) === undefined)
        throw invalidArgument(`the schedule "${name}" never runs: its last time has passed`);
      return;
    }
    this.#history.start(stored, this.#quietUntil, hasOlderProcess);
    const missed = this.#history.latest(lastOf(record), this.#quietUntil);
    if (missed === undefined) return;
    const latest = missed.time;
    if (settings.missed !== 'skip') this.#due ??= latest;
    const isIntended = settings.hasMissed || pause !== undefined || latest <= resumedAt || this.#cameDuringRun(stored, latest);
    if (isIntended) return;
    if (this.#mayMakeUp(stored, missed)) {
      this.#missed = missed;
      this.#due ??= latest;
    } else this.#leaveOut(missed);
  }

  /** Returns whether a time from before the start is recent enough, and nobody has started the job by hand since. */
  #mayMakeUp({ manual: [run] }: StoredJob, { time, gapMs }: MissedTime): boolean {
    if (run !== undefined && Date.parse((run.earlierAttempts[0] ?? run).startedAt) >= time) return false;
    return this.#job.client.runtime.wall() - time <= Math.min(madeUpMsMax, latenessMsOf(gapMs));
  }

  #leaveOut({ time, gapMs }: MissedTime): void {
    if (time === this.#due) this.#handled = time;
    if (gapMs < rarePeriodMs) return;
    const text = "skips a run, because no process was running. Set missed: 'last' to make up for such a run, or 'skip' to accept it";
    this.#job.warn('CONCLAVE_JOB_SKIPPED', text, `it was due at ${isoOf(time)}`);
  }

  /** Notes that the job was in the store at a revision. */
  noteStored(revision: bigint): void {
    if (revision > this.#storedAt) this.#storedAt = revision;
  }

  /** Leaves out the times up to now if the job was removed since the last read. Another process may have run them before that. */
  noteKeys({ kvs, revision }: Reading): void {
    const { record, definition } = keysOf(this.#job.name);
    const created = [record, definition].flatMap((key) => kvs.get(key)?.createRevision ?? []);
    if (this.#storedAt === 0n || revision < this.#storedAt) return;
    if (created.every((createdAt) => createdAt > this.#storedAt)) {
      this.readClock();
      this.#handled = this.#due;
      this.#quietUntil = this.#clockReadAt;
    }
    this.#storedAt = revision;
  }

  /** Notes the scheduled times that have passed since the clock was last read. */
  readClock(): void {
    const { client, timetable } = this.#job;
    const now = client.runtime.wall();
    const latest = timetable.latest(this.#clockReadAt, now);
    this.#clockReadAt = now;
    this.#quietUntil = Math.min(this.#quietUntil, now);
    // The clock was set back.
    if (this.#due !== undefined && this.#due > now) this.#due = undefined;
    this.#due = latest ?? this.#due;
  }

  /**
   * Returns the next run to make; undefined if nothing is left to do.
   *
   * @param isFresh - false if the keys come from watches, which may be behind. Such keys do not prove that a time is left out
   */
  plan(stored: StoredJob, isFresh = true): Plan | undefined {
    this.readClock();
    this.#notePause(stored, isFresh);
    const { scheduled, manual, requests, pause, isManualLast } = stored;
    const [newest] = scheduled;
    const earlier =
      manual.find(({ endedAt }) => endedAt === null) ?? (pause === undefined && newest?.endedAt === null ? newest : undefined);
    if (earlier !== undefined) return { dueAt: earlier.dueAt, request: earlier.request, earlier };
    const time = pause === undefined ? this.#nextTime(stored, isFresh) : undefined;
    const [waiting] = requests;
    // Scheduled and manual runs take turns, so that neither kind waits for ever.
    if (waiting !== undefined && (time === undefined || !isManualLast)) {
      const { dueAt, ...request } = waiting;
      return { dueAt: dueAt ?? request.at ?? isoOf(this.#clockReadAt), request, earlier: undefined };
    }
    return time === undefined ? undefined : { dueAt: isoOf(time), request: null, earlier: undefined };
  }

  /** Notes that this process has recorded the start of a run. Returns whether that run makes up for an older missed time. */
  noteStart({ record }: StoredJob, { dueAt, request, earlier }: Plan): boolean {
    if (request !== null) return false;
    const time = Date.parse(dueAt);
    const expected = record && this.#history.after(lastOf(record));
    if (earlier === undefined) this.#skips = (expected ?? time) < time ? this.#skips + 1 : 0;
    if (time === this.#due) this.#handled = time;
    return time !== this.#due;
  }

  #notePause({ pause, resumedAt }: StoredJob, isFresh: boolean): void {
    const known = this.#resumed.stored === resumedAt ? this.#resumed.at : (resumedAt ?? 0);
    this.#resumed = { stored: resumedAt, at: Math.min(known, this.#clockReadAt) };
    // Only a read proves that a time has come during the pause. The end of the pause may be written by a wrong clock, or not at all.
    if (pause !== undefined && !isFresh && (this.#due ?? 0) > this.#quietUntil) this.#wake();
    const pausedTo = pause !== undefined && isFresh ? this.#clockReadAt : this.#resumed.at;
    this.#quietUntil = Math.max(this.#quietUntil, pausedTo);
    if (this.#job.settings.missed === 'skip' && this.#due !== undefined && this.#due <= pausedTo) this.#handled = this.#due;
  }

  #nextTime(stored: StoredJob, isFresh: boolean): number | undefined {
    const { timetable, settings } = this.#job;
    const due = this.#due;
    const now = this.#clockReadAt;
    const record = stored.record ?? emptyRecord(this.since);
    const last = lastOf(record);
    if (due === last) this.#handled = due;
    if (due === undefined || due === this.#handled) return undefined;
    const done = doneOf(record, timetable);
    const isDone = done.some(([from, to]) => from <= due && due <= to);
    if (last - now > skewWarnedMs || (isDone && last < due)) {
      const text = 'has runs for times that this machine has not reached, so it leaves out runs. Correct the clocks of the machines';
      this.#job.warn('CONCLAVE_JOB_CLOCK', text, `it is ${isoOf(now)} here, and the last run was for ${isoOf(last)}`);
    }
    if (isDone || (last > due && !this.#isAbandoned(record, due))) return undefined;
    const before = done.findLast(([, to]) => to < due)?.[1] ?? Math.min(record.since, due - 1);
    // A clock that was set back can make a time due that lies before the change of the pattern.
    if (settings.missed === 'all') return Math.min(due, this.#history.after(before) ?? due);
    if (this.#cameDuringRun(stored, due)) {
      this.#handled = due;
      this.#quietUntil = due;
      return undefined;
    }
    if (due === this.#missed?.time) {
      if (this.#mayMakeUp(stored, this.#missed)) return due;
      if (isFresh) this.#leaveOut(this.#missed);
      return undefined;
    }
    const isTooLate = settings.missed !== 'last' && now - due > latenessMsOf(this.#periodAfter(due));
    const skipped = timetable.after(Math.max(before, this.#quietUntil));
    const isSkipped = skipped !== undefined && (skipped < due || (isTooLate && skipped === due)) && !this.#cameDuringRun(stored, skipped);
    if (isFresh && isSkipped && (now - skipped >= skipWarnedMs || this.#skips >= skipsWarned)) {
      this.#quietUntil = due;
      const text = "skips runs, because a run took long, the store was away or a clock jumped. Use missed: 'all' to make up for them";
      this.#job.warn('CONCLAVE_JOB_SKIPPED', text, `the first was due at ${isoOf(skipped)}`);
    }
    return isTooLate ? undefined : due;
  }

  /** Returns whether the option `overlap` leaves out a time. An end in the future comes from a wrong clock, and does not count. */
  #cameDuringRun({ scheduled, manual }: StoredJob, time: number): boolean {
    if (this.#job.settings.overlap !== 'skip') return false;
    return [scheduled[0], manual[0]].some((run) => {
      if (!run?.endedAt || Date.parse(run.endedAt) - this.#clockReadAt > skewWarnedMs) return false;
      // A long gap between two attempts is a pause, or a time without any process.
      const gapMs = this.#job.settings.maxRetryDelayMs + lateMs;
      return [...run.earlierAttempts, run].some(({ attempt, startedAt, endedAt }) => {
        const from = attempt > 1 ? Date.parse(startedAt) - gapMs : Date.parse(run.request === null ? run.dueAt : startedAt);
        return from < time && time <= Date.parse(endedAt ?? startedAt);
      });
    });
  }

  /**
   * Returns whether a record that is ahead of the clock has not changed for a whole period. Then no machine is running the schedule
   * by that other clock.
   */
  #isAbandoned(record: RunRecord, due: number): boolean {
    const newest = `${record.runs[0]?.token} ${lastOf(record)}`;
    if (this.#ahead?.newest === newest) return this.#ahead.isAbandoned;
    this.#ahead?.cancel();
    const periodMs = (this.#job.timetable.after(due) ?? due + lateMs) - due;
    // The margin allows for a run of the other machine that starts a little late.
    const cancel = later(this.#job.client.runtime, periodMs + Math.min(5_000, periodMs / 2), () => {
      ahead.isAbandoned = true;
      this.#wake();
    });
    const ahead = { newest, isAbandoned: false, cancel };
    this.#ahead = ahead;
    if (this.#job.lifetime.isClosing) cancel();
    return false;
  }

  #periodAfter(time: number): number {
    return (this.#job.timetable.after(time) ?? Number.POSITIVE_INFINITY) - time;
  }
}

/** Returns how late a run may start, given the time from it to the next one. */
function latenessMsOf(gapMs: number): number {
  return Math.max(lateMs, gapMs / 2);
}
