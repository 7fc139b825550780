import {
  isConclaveError,
  isRetryable,
  KnownOptions,
  key,
  type Namespace,
  onAbort,
  prefix,
  put,
  type RequestOptions,
  retry,
} from '@conclave/sdk';
import { assertClient, namePart, toName } from '../core/arguments.ts';
import { beforeClose, quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { offlineClient } from '../core/offline.ts';
import { later } from '../core/time.ts';
import { type Lock, type LockOptions, lock, underFixedLock } from '../lock/lock.ts';
import { addRun, doneOf, emptyRecord, messageOf, type RunRecord, readRecord, type ScheduledRun, writeRecord } from './run-record.ts';
import { Timetable } from './timetable.ts';
import { retryWhileHeld, writeUnder } from './under-lock.ts';

export interface ScheduleOptions extends Pick<LockOptions, 'ttlSeconds'> {
  /** Time zone of the pattern, such as `Europe/Berlin`. Default: UTC, regardless of the machine's time zone. */
  readonly timezone?: string | undefined;
  /**
   * Handling of scheduled times that could not run when they were due, because no process was running, the store was away or a
   * run took long. `all` runs each of them in order. `last` runs only the latest one. `skip` runs the latest one only if this
   * process saw it pass, and less than a minute or half the time to the next one has gone by. Default: `skip`.
   */
  readonly missed?: 'skip' | 'last' | 'all' | undefined;
  /**
   * Scheduled times for tests. The body runs for each of them immediately, one after the other. The store and the clock are then
   * not used, and the client may be `undefined`. Default: none.
   */
  readonly fixed?: readonly Date[] | undefined;
  /** Ends the schedule in this process when aborted, as {@link Schedule.close} does. */
  readonly signal?: AbortSignal | undefined;
}

type ScheduleBody = (held: Lock, dueAt: Date) => unknown;

const scheduleOptions = new KnownOptions<ScheduleOptions>('schedule', {
  timezone: true,
  missed: true,
  fixed: true,
  signal: true,
  ttlSeconds: true,
});

/** Maximum time between two checks of the clock, because clocks can be changed and machines can be suspended. */
const clockCheckMs = 60_000;
/** Time for which the start waits for the store. If it has not answered by then, the schedule starts in the background. */
const startMs = 2_000;
/** Delay up to which `skip` runs a time, however often the job runs. */
const lateMs = 60_000;
/** Age from which a skipped time is worth a warning. Shorter outages stay quiet. */
const skipWarnedMs = 30_000;
/** Number of runs in a row that each skip a time, from which that is worth a warning at any age. */
const skipsWarned = 3;
/** Period from which a time that passed before the start is worth a warning. */
const rareMs = 3_600_000;
/** Difference between clocks that is worth a warning. */
const skewWarnedMs = 10_000;
/** Number of times that one process repeats a run that ends without its lock. */
const attemptsMax = 3;
const ttlSecondsMax = 9_000_000_000;

/**
 * Runs `body` at the times of a cron pattern, once in the whole fleet. Every process calls `schedule`, and one of them runs the
 * body. If that process stops in the middle, the next one runs the body again, with a higher token. If the body throws, the error
 * is recorded and the body does not run again. Runs do not overlap.
 *
 * @param pattern - minute, hour, day of month, month, day of week; with six fields, the first one is seconds, and a seventh is the
 * year. Or one date, such as `2030-01-31T03:00:00`
 * @throws ConclaveError `invalid-argument` for an invalid pattern or time zone, `permission-denied`, and other errors that a retry
 * cannot cure. Starts also if the store is down or full
 * @example
 * ```ts
 * const nightly = await schedule(client, 'nightly', '0 3 * * *', async (held, dueAt) => {
 *   console.log(`closes the books of ${dueAt.toISOString()}, with the token ${held.token}`);
 * }, { timezone: 'Europe/Berlin', missed: 'last' });
 * console.log(nightly.next, await nightly.runs());
 * ```
 */
export function schedule(
  client: Namespace | undefined,
  name: string,
  pattern: string,
  body: ScheduleBody,
  options: ScheduleOptions = {},
): Promise<Schedule> {
  return quietAtClose(open(client, name, { pattern, body, options }));
}

async function open(
  client: Namespace | undefined,
  name: string,
  { pattern, body, options }: { readonly pattern: string } & Pick<ScheduleInit, 'body' | 'options'>,
): Promise<Schedule> {
  const objection = scheduleOptions.objection(options);
  if (objection !== undefined) throw invalidArgument(objection);
  const { missed = 'skip', fixed, ttlSeconds } = options;
  if (client !== undefined || fixed === undefined) assertClient(client);
  const text = toName(name, 'a schedule');
  if (typeof body !== 'function') throw invalidArgument('schedule needs a function to run, after the pattern');
  if (!['skip', 'last', 'all'].includes(missed)) throw invalidArgument(`missed must be "skip", "last" or "all", not ${String(missed)}`);
  if (ttlSeconds !== undefined && !(Number.isInteger(ttlSeconds) && ttlSeconds >= 1 && ttlSeconds <= ttlSecondsMax))
    throw invalidArgument(`ttlSeconds must be an integer from 1 to ${ttlSecondsMax}, not ${ttlSeconds}`);
  const store = client ?? (await offlineClient());
  const timetable = await Timetable.load(pattern, options.timezone ?? 'UTC', store.runtime);
  const made = new Schedule({ client: store, name: text, timetable, body, options });
  await made.start();
  return made;
}

interface ScheduleInit {
  readonly client: Namespace;
  readonly name: string;
  readonly timetable: Timetable;
  readonly body: ScheduleBody;
  readonly options: ScheduleOptions;
}

/**
 * Schedule in one process of the fleet. Created by {@link schedule}.
 *
 * @example
 * ```ts
 * const reports = await schedule(client, 'reports', '0 * * * *', () => console.log('report'));
 * console.log(reports.next);
 * for (const { dueAt, error } of await reports.runs()) console.log(dueAt, error ?? 'ended well');
 * await reports.close();
 * ```
 */
export class Schedule implements AsyncDisposable {
  readonly name: string;
  readonly #init: ScheduleInit;
  readonly #record: string;
  readonly #queue: string;
  readonly #closing = new AbortController();
  readonly #after = (time: number): number | undefined => this.#init.timetable.after(time);
  /** Time at which this process last looked at its clock. */
  #lookedAt: number;
  /** The latest scheduled time that has passed. */
  #due: number | undefined;
  /** Set when there may be something to run. */
  #isPending = false;
  /** Skipped times up to this one need no warning: the process was not running, or has warned. */
  #accountedTo: number;
  /** Number of runs in a row before which a time was skipped. */
  #skips = 0;
  /** Scheduled time of the run that this process makes or waits for. */
  #busyWith: number | undefined;
  /** A record that is ahead of the clock, and whether it has stayed unchanged for a whole period. */
  #ahead: { readonly newest: string; hasStood: boolean; readonly cancel: () => void } | undefined;
  /** The last run that ended here, until that is recorded. Its body is not called again if it is certain to be complete. */
  #unrecorded: { readonly run: ScheduledRun; readonly isComplete: boolean; readonly attempts: number } | undefined;
  #cancelTimer: () => void = () => undefined;
  #stopListening: () => void = () => undefined;
  /** Tells a closing client, which waits for it, that nothing is running. */
  readonly #letClose: () => void;
  #working: Promise<void> | undefined;
  /** Runs of a schedule with the option `fixed`, which has no store. */
  #fixed: RunRecord | undefined;

  /** @internal */
  constructor(init: ScheduleInit) {
    const { client, name, options } = init;
    this.name = name;
    this.#init = init;
    this.#record = `conclave/schedule/runs/${namePart(name)}`;
    this.#queue = `conclave/schedule/queue/${namePart(name)}`;
    this.#lookedAt = client.runtime.wall();
    this.#accountedTo = this.#lookedAt;
    this.#letClose = beforeClose(client, () => void this.close());
    const { signal } = options;
    if (signal?.aborted) void this.close();
    else if (signal !== undefined) this.#stopListening = onAbort(signal, () => void this.close());
  }

  /** Time of the next run. If the pattern has no further time, its last one, which lies in the past. */
  get next(): Date {
    const { timetable } = this.#init;
    return new Date(timetable.after(this.#lookedAt) ?? (timetable.latest(0, this.#lookedAt) as number));
  }

  /**
   * Returns the latest runs of the whole fleet, newest first, up to 20.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`
   */
  async runs(): Promise<readonly ScheduledRun[]> {
    return (await this.#read())?.runs ?? [];
  }

  /**
   * Ends the schedule in this process, so that no further run starts here. Resolves when the current run has ended, so the
   * body must not await it. Closing the
   * client has the same effect, and waits for up to 2 s.
   */
  async close(): Promise<void> {
    this.#closing.abort();
    this.#cancelTimer();
    this.#ahead?.cancel();
    this.#stopListening();
    await this.#working;
    this.#letClose();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** @internal Starts the schedule. Rejects if the store refuses it; with `fixed`, resolves after the last run. */
  async start(): Promise<void> {
    const { signal } = this.#closing;
    const { fixed } = this.#init.options;
    if (fixed !== undefined) {
      this.#working = this.#runFixed(fixed);
      return await this.#working;
    }
    let rest: (() => Promise<void>) | undefined;
    try {
      await this.#begin(startMs);
    } catch (error) {
      if (!signal.aborted && !isRetryable(error, 'no-space')) {
        await this.close();
        throw error;
      }
      rest = () => this.#begin(undefined);
    }
    if (signal.aborted) return;
    this.#working = this.#work(rest);
    this.#wait();
  }

  /** Checks the permissions, records when the schedule was first used, and finds what is left from before the start. */
  async #begin(deadlineMs: number | undefined): Promise<void> {
    const { client, options, timetable } = this.#init;
    const within = { signal: this.#closing.signal, deadlineMs };
    const first = put(this.#record, writeRecord(emptyRecord(this.#accountedTo)));
    // The server checks the permissions of a branch even if it is not taken.
    const never = key(prefix(`${this.#queue}/`)).version.lessThan(0);
    await client
      .txn()
      .if(never)
      .then(first, put(`${this.#queue}/0`, ''))
      .commit(within);
    const record = await this.#read(within);
    const { missed = 'skip' } = options;
    if (record === undefined) {
      if (missed === 'skip' && this.#after(this.#accountedTo) === undefined)
        throw invalidArgument(`the schedule "${this.name}" never runs: its last time has passed`);
      await client.txn().if(key(this.#record).missing()).then(first).commit(within);
      return;
    }
    const latest = timetable.latest(lastOf(record), this.#accountedTo);
    if (missed !== 'skip') this.#due ??= latest;
    else if (options.missed === undefined && latest !== undefined && (this.#after(latest) ?? Number.POSITIVE_INFINITY) - latest >= rareMs) {
      const text = "skips a run, because no process was running. Set missed: 'last' to make up for such a run, or 'skip' to accept it";
      this.#warn('CONCLAVE_JOB_SKIPPED', text, `it was due at ${new Date(latest).toISOString()}`);
    }
    // The last run may have been cut short.
    this.#isPending = true;
  }

  /** Sets the timer for the next scheduled time, and then for each following one. */
  #wait(): void {
    const { runtime } = this.#init.client;
    const next = this.#after(this.#lookedAt);
    // After its last time, the schedule no longer keeps the process alive.
    if (next === undefined) return;
    this.#cancelTimer = later(runtime, Math.min(clockCheckMs, Math.max(0, next - runtime.wall())), () => {
      this.#look();
      this.#wait();
      this.#warnIfBehind();
      if (this.#isPending) this.#working ??= this.#work();
    });
  }

  #warnIfBehind(): void {
    const waiting = this.#busyWith === undefined ? undefined : this.#after(this.#busyWith);
    if (waiting === undefined || this.#lookedAt - waiting < skipWarnedMs) return;
    const text = 'is behind, because a run hangs or takes longer than the interval. Give the job a time limit, or run it less often';
    this.#warn('CONCLAVE_JOB_LATE', text, `the run for ${new Date(waiting).toISOString()} has not started`);
  }

  /** Notes the scheduled times that have passed since the last look at the clock. */
  #look(): void {
    const { client, timetable } = this.#init;
    const now = client.runtime.wall();
    const latest = timetable.latest(this.#lookedAt, now);
    this.#lookedAt = now;
    this.#accountedTo = Math.min(this.#accountedTo, now);
    if (latest !== undefined) this.#isPending = true;
    // The clock was set back.
    if (this.#due !== undefined && this.#due > now) this.#due = undefined;
    this.#due = latest ?? this.#due;
  }

  async #work(first?: () => Promise<void>): Promise<void> {
    await this.#retry(first);
    while (this.#isPending) {
      this.#isPending = false;
      await this.#retry(() => this.#runDue());
    }
    this.#working = undefined;
  }

  /** Retries `work` until it succeeds or the schedule ends, so that a temporary error does not cost a scheduled run. */
  async #retry(work: (() => Promise<void>) | undefined): Promise<void> {
    const { client, name } = this.#init;
    const { signal } = this.#closing;
    const note = (err: unknown): boolean => {
      // `retry` itself warns of an outage that lasts.
      if (isRetryable(err, 'lock-lost'))
        client.runtime.log.warn({ err, schedule: name }, 'a scheduled run could not be completed; retrying');
      else this.#warn('CONCLAVE_JOB_BLOCKED', 'cannot run until this is corrected; retrying', err);
      return true;
    };
    try {
      if (work !== undefined && !signal.aborted) await retry(client, { signal }, work, note);
    } catch (error) {
      if (!signal.aborted) throw error;
    }
  }

  /** Makes sure that there was a run for the latest scheduled time, in this process or another. */
  async #runDue(): Promise<void> {
    const { client, options } = this.#init;
    const { signal } = this.#closing;
    this.#busyWith = this.#nextOf((await this.#read({ signal })) ?? this.#newRecord());
    if (this.#busyWith === undefined) return;
    await lock(client, this.#queue, { ttlSeconds: options.ttlSeconds, signal }, async (held) => {
      while (!signal.aborted) {
        const record = (await retryWhileHeld(client, held, (within) => this.#read(within))) ?? this.#newRecord();
        this.#look();
        const due = this.#due;
        const dueAt = this.#nextOf(record);
        if (dueAt === undefined || signal.aborted) return;
        this.#busyWith = dueAt;
        this.#skips = (this.#after(lastOf(record)) ?? dueAt) < dueAt ? this.#skips + 1 : 0;
        await this.#run(held, record, dueAt);
        if (dueAt === due) return;
      }
    }).finally(() => {
      this.#busyWith = undefined;
    });
  }

  /** Returns a record in place of one that was deleted or is invalid. */
  #newRecord(): RunRecord {
    return emptyRecord((this.#due ?? this.#lookedAt) - 1);
  }

  /** Returns the next time to run for, or undefined if nothing is left to do. Warns of times that are left out. */
  #nextOf(record: RunRecord): number | undefined {
    const [newest] = record.runs;
    // The run is in progress, or its process has stopped in the middle.
    if (newest !== undefined && newest.endedAt === undefined) return newest.dueAt.getTime();
    const due = this.#due;
    const last = lastOf(record);
    if (due === undefined || due === last) return undefined;
    const { client, options } = this.#init;
    const now = client.runtime.wall();
    const done = doneOf(record, this.#after);
    const isDone = done.some(([from, to]) => from <= due && due <= to);
    if (last - now > skewWarnedMs || (isDone && last < due)) {
      const text = 'has runs for times that this machine has not reached, so it leaves out runs. Correct the clocks of the machines';
      this.#warn(
        'CONCLAVE_JOB_CLOCK',
        text,
        `it is ${new Date(now).toISOString()} here, and the last run was for ${new Date(last).toISOString()}`,
      );
    }
    if (isDone || (last > due && !this.#hasStood(record, due))) return undefined;
    const before = done.findLast(([, to]) => to < due)?.[1] ?? Math.min(record.since.getTime(), due - 1);
    if (options.missed === 'all') return this.#after(before);
    const periodMs = (this.#after(due) ?? Number.POSITIVE_INFINITY) - due;
    const isTooLate = options.missed !== 'last' && now - due > Math.max(lateMs, periodMs / 2);
    const skipped = this.#after(Math.max(before, this.#accountedTo));
    if (
      skipped !== undefined &&
      (skipped < due || (isTooLate && skipped === due)) &&
      (now - skipped >= skipWarnedMs || this.#skips >= skipsWarned)
    ) {
      this.#accountedTo = due;
      const text = "skips runs, because a run took long, the store was away or a clock jumped. Use missed: 'all' to make up for them";
      this.#warn('CONCLAVE_JOB_SKIPPED', text, `the first was due at ${new Date(skipped).toISOString()}`);
    }
    return isTooLate ? undefined : due;
  }

  /**
   * Returns whether a record that is ahead of the clock has not changed for a whole period. Then no machine is running the schedule
   * by that other clock.
   */
  #hasStood({ since, runs: [run] }: RunRecord, due: number): boolean {
    const newest = `${run?.token} ${(run?.dueAt ?? since).getTime()}`;
    if (this.#ahead?.newest === newest) return this.#ahead.hasStood;
    this.#ahead?.cancel();
    const periodMs = (this.#after(due) ?? due + lateMs) - due;
    // The margin allows for a run of the other machine that starts a little late.
    const cancel = later(this.#init.client.runtime, periodMs + Math.min(5_000, periodMs / 2), () => {
      ahead.hasStood = true;
      this.#isPending = true;
      this.#working ??= this.#work();
    });
    const ahead = { newest, hasStood: false, cancel };
    this.#ahead = ahead;
    if (this.#closing.signal.aborted) cancel();
    return false;
  }

  async #run(held: Lock, record: RunRecord, time: number): Promise<void> {
    const { client, body, name } = this.#init;
    const { runtime } = client;
    const earlier =
      this.#unrecorded?.run.token === record.runs[0]?.token && this.#unrecorded?.run.dueAt.getTime() === time
        ? this.#unrecorded
        : undefined;
    if (earlier?.isComplete) return await this.#finish(held, record, earlier.run);
    const dueAt = new Date(time);
    const begun = { dueAt, token: held.token, startedAt: new Date(runtime.wall()), endedAt: undefined, error: undefined };
    await this.#save(held, addRun(record, begun, this.#after));
    let failure: { readonly err: unknown } | undefined;
    try {
      await body(held, new Date(time));
    } catch (err) {
      failure = { err };
    }
    const run = { ...begun, endedAt: new Date(runtime.wall()), error: failure && messageOf(failure.err) };
    const attempts = (earlier?.attempts ?? 0) + 1;
    if (held.isHeld) {
      const message = `the job "${name}" failed; it runs again at its next time`;
      if (failure !== undefined) runtime.log.error({ code: 'CONCLAVE_JOB_FAILED', err: failure.err, schedule: name, dueAt }, message);
      this.#unrecorded = { run, isComplete: true, attempts };
      return await this.#finish(held, record, run);
    }
    // The body may have returned early because of its signal, so the run is repeated.
    const isComplete = attempts >= attemptsMax;
    this.#unrecorded = { run: { ...run, error: run.error ?? `lost its lock in each of ${attempts} attempts` }, isComplete, attempts };
    const text = `lost its lock during a run, which is repeated up to ${attemptsMax} times. If the job blocks the event loop, raise ttlSeconds`;
    if (!this.#closing.signal.aborted) this.#warn('CONCLAVE_JOB_INTERRUPTED', text, held.signal.reason);
    held.assertHeld();
  }

  /** Records the end of a run. Keeps the lock while the store refuses that, because the next holder would repeat the run. */
  async #finish(held: Lock, record: RunRecord, run: ScheduledRun): Promise<void> {
    let ended = addRun(record, run, this.#after);
    const mayRetry = (err: unknown): boolean => {
      if (!held.isHeld || isConclaveError(err, 'lock-lost') || this.#closing.signal.aborted) return false;
      if (isConclaveError(err, 'request-too-large')) ended = withoutTexts(ended);
      else this.#warn('CONCLAVE_JOB_BLOCKED', 'cannot record the end of a run until this is corrected; retrying', err);
      return true;
    };
    await retry(this.#init.client, { signal: held.signal }, () => this.#save(held, ended), mayRetry);
    this.#unrecorded = undefined;
  }

  async #runFixed(times: readonly Date[]): Promise<void> {
    this.#fixed = emptyRecord(this.#lookedAt);
    for (const [at, time] of times.entries()) {
      await underFixedLock(this.name, BigInt(at + 1), async (held) => {
        if (!this.#closing.signal.aborted) await this.#run(held, this.#fixed as RunRecord, time.getTime());
      });
    }
  }

  async #save(held: Lock, record: RunRecord): Promise<void> {
    if (this.#fixed === undefined) await writeUnder(this.#init.client, held, put(this.#record, writeRecord(record)));
    else this.#fixed = record;
  }

  async #read(options?: RequestOptions): Promise<RunRecord | undefined> {
    if (this.#fixed !== undefined) return this.#fixed;
    const { client } = this.#init;
    const stored = await client.get(this.#record, options);
    return stored === undefined ? undefined : readRecord(stored, client.runtime.log);
  }

  #warn(code: string, text: string, err: unknown): void {
    const { client, name } = this.#init;
    client.runtime.log.warn({ code, err, schedule: name }, `the job "${name}" ${text}`);
  }
}

/** Returns the scheduled time of the last run, or the time of the first use. */
function lastOf({ since, runs }: RunRecord): number {
  return (runs[0]?.dueAt ?? since).getTime();
}

/** Returns the smallest record that keeps the last run from being repeated, for a server with a very low limit on requests. */
function withoutTexts(record: RunRecord): RunRecord {
  return { ...record, runs: record.runs.slice(0, 1).map((run) => Object.assign(run, { error: run.error?.slice(0, 50) })) };
}
