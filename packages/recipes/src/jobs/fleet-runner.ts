import { isConclaveError, isRetryable, prefix, type RequestOptions, type WatchEvent } from '@conclave/sdk';
import { describeError, type LiveValue, retry } from '@conclave/sdk/internal';
import type { ChangeOptions } from '../core/operator.ts';
import { LeasedPresence } from '../core/presence/leased-presence.ts';
import { presenceKeysOf } from '../core/presence/presence.ts';
import { atWallTime, later } from '../core/time.ts';
import { tryLockIf } from '../lock/lock.ts';
import { warnOfStray } from '../waitlist/holder.ts';
import { lockKind } from '../waitlist/kind.ts';
import { control } from './control.ts';
import { busyMs, JobAffinity } from './job-affinity.ts';
import { JobCopy } from './job-copy.ts';
import { JobStore, type Reading, unchanged } from './job-store.ts';
import { type JobKeys, keysOf } from './layout.ts';
import type { LocalJob } from './local-job.ts';
import { isSamePattern } from './pattern.ts';
import { PatternHistory } from './pattern-history.ts';
import { Planner } from './planner.ts';
import { Removal } from './removal.ts';
import { isoOf, type JobRun } from './run.ts';
import { type Command, initialState, type Runner, type ScheduleIssue, type ScheduleState } from './runner.ts';
import { activeRun, expectedAt, isFailing, overdueMs, runsOf, type StoredJob, storedJob } from './stored-job.ts';
import { Worker } from './worker.ts';

/** Maximum time between two checks of the clock, because clocks can be changed and machines can be suspended. */
const checkMs = 60_000;
/** Time without an event after which the keys are read, in case a watch is behind. A job that runs every minute never reaches it. */
const silenceMs = 62_000;
/** Time for which the start waits for the store. If it has not answered by then, the schedule starts in the background. */
const startMs = 2_000;
/** Time after which a failed watch is replaced. */
const rewatchMs = 1_000;
/** Shortest TTL of the mark of a process. A short `ttlSeconds` is meant for the lock of a run, and would cost renewals all day. */
const markTtlSecondsMin = 10;
/** Waits before a process replaces an older or a newer pattern in the stored definition by its own. Jitter can double them. */
const olderPatternMs = 500;
const newerPatternMs = 60_000;

/** Wait for another process to start a run that is due. */
interface Wait {
  /** Result of {@link progressOf} when the wait began. The wait ends when that changes. */
  readonly progress: string;
  /** Set once a read has shown that nobody has started the run. This process may then try the lock. */
  isOver: boolean;
  cancel(): void;
}

/** A process is `working` while it tries or holds the lock. It keeps its wait meanwhile, so that it need not wait again after a failure. */
type Activity =
  | { readonly name: 'idle'; readonly wait?: undefined }
  | { readonly name: 'waiting'; readonly wait: Wait }
  | { readonly name: 'working'; readonly wait: Wait | undefined; readonly done: Promise<void> };

/** One read at a time is in flight, or waits for its retry. Meanwhile, only the result of a read starts a run. */
interface Reads {
  readonly name: 'reading';
  /** False if the next read must check the permissions. */
  isOpen: boolean;
  /** Set if the keys may have changed since the read in flight began. Another read follows then. */
  isRepeated: boolean;
  /** Number of changes by this process that the copy may lack. While there are any, the copy is not used. */
  ownChanges: number;
  done?: Promise<void>;
}

/**
 * Runs a job together with the other processes of a fleet. Follows the keys by watches, and tries the lock if a run is due, the lock is
 * free, and no other process starts the run. It never queues, because each key in a queue adds to the history of the store.
 */
export class FleetRunner implements Runner {
  readonly state: LiveValue<ScheduleState>;
  readonly #job: LocalJob;
  readonly #keys: JobKeys;
  readonly #store: JobStore;
  readonly #copy: JobCopy;
  readonly #planner: Planner;
  readonly #affinity: JobAffinity;
  readonly #presence: LeasedPresence;
  readonly #worker: Worker;
  readonly #issues = new Map<string, ScheduleIssue>();
  /** Keys as they were last taken from the copy, with a pause or resume of this process on top. */
  #stored: StoredJob;
  /** State of the copy. It is `unopened` until a read has checked the permissions, and `current` while the watches alone keep it. */
  #copyState: { readonly name: 'unopened' | 'current' } | Reads = { name: 'unopened' };
  #activity: Activity = { name: 'idle' };
  /** Set once the definition was stored. The planner looks for missed times only before that. */
  #hasStarted = false;
  /** Set by a read that succeeds. Cleared by one that fails, and by an outage at the lock. */
  #isSynced = false;
  /** Set from the first event of a turn until its end, when all of them are taken together. */
  #hasNewEvents = false;
  /** Monotonic time of the last event or read. */
  #heardAt = 0;
  /** Ends the watches, or the pause after their failure. While it is undefined, the next read starts them. */
  #stopWatching: (() => void) | undefined;
  #cancelCheck: (() => void) | undefined;
  #cancelOverdue: (() => void) | undefined;
  /** Pending write of this process's pattern, with the revision of the stored definition that it would replace. */
  #restoring: { readonly revision: bigint | undefined; cancel(): void } | undefined;

  constructor(job: LocalJob) {
    const { client, name, pattern, timetable, settings } = job;
    const { missed, overlap, retries } = settings;
    const finite = (limit: number | undefined): number | null => (Number.isFinite(limit) ? (limit as number) : null);
    const limits = { maxAttempts: finite(settings.maxAttempts), timeLimitMs: finite(settings.timeLimitMs) };
    const definition = { ...pattern, missed, overlap, retries, ...limits, since: isoOf(client.runtime.wall()) };
    const history = new PatternHistory(definition, timetable);
    this.#job = job;
    this.state = job.lifetime.state(initialState, { isRunning: false });
    this.#keys = keysOf(name);
    this.#stored = storedJob(this.#keys, [], []);
    this.#presence = new LeasedPresence(client, presenceKeysOf('job', name), Math.max(markTtlSecondsMin, settings.ttlSeconds ?? 0));
    this.#store = new JobStore({
      client,
      keys: this.#keys,
      timetable,
      definition,
      history,
      hasMark: () => !this.#presence.isRefused,
      rank: () => this.#affinity.rank,
    });
    this.#copy = new JobCopy(this.#keys, this.#store.watchesSlots);
    this.#planner = new Planner(job, history, () => void this.#refresh());
    this.#affinity = new JobAffinity({
      job,
      keys: this.#keys,
      store: this.#store,
      gapMs: () => this.#planner.nextGapMs,
      onChange: () => this.#act(false),
    });
    const onBlocked = (text: string, err: unknown): void => this.#addIssue('CONCLAVE_JOB_BLOCKED', text, err);
    this.#worker = new Worker({
      job,
      store: this.#store,
      planner: this.#planner,
      onBlocked,
      onBegun: (token) => {
        this.#issues.delete('CONCLAVE_JOB_BLOCKED');
        this.#affinity.noteRun(token);
      },
    });
    job.lifetime.signal.addEventListener('abort', () => this.#onClose());
  }

  get next(): number | undefined {
    return this.#planner.next;
  }

  /** Rejects if the store refuses the schedule. */
  async start(): Promise<void> {
    const { client, name, lifetime, settings } = this.#job;
    if (!lifetime.isClosing) this.#presence.start();
    try {
      if (settings.lazy !== true) this.#onRead(await this.#copy.replace(() => this.#open(startMs)));
    } catch (error) {
      if (!lifetime.isClosing && !isRetryable(error, 'no-space')) throw error;
    }
    if (lifetime.isClosing) return;
    if (!this.state.value.isOverdue) client.context.metrics?.jobOverdue?.(name, false);
    this.#checkLater();
    this.#updateState();
    if (!this.#isOpen) void this.#refresh();
  }

  async stopped(): Promise<void> {
    await (this.#activity.name === 'working' ? this.#activity.done : undefined);
    await Promise.all([this.#affinity.leave(), this.#presence.stop()]);
  }

  forget(isReopened: () => boolean): Promise<void> {
    return new Removal({ job: this.#job, stopWritten: this.#presence.stopWritten, isReopened }).start();
  }

  async runs(): Promise<readonly JobRun[]> {
    const reading = await this.#store.readFully().catch(async (error: unknown) => {
      // The start has not yet found out which keys the user may read.
      if (this.#isOpen || !isConclaveError(error, 'permission-denied')) throw error;
      return await this.#store.open({});
    });
    return runsOf(reading);
  }

  async control(command: Command, options: ChangeOptions): Promise<bigint> {
    const revision = await control(this.#job.client, this.#job.name, command, options);
    // The caller expects the state to show its own change.
    if (command.action !== 'run') {
      const { by = null, reason = null } = command;
      const pause = this.#stored.pause ?? { at: isoOf(this.#job.client.runtime.wall()), by, reason };
      this.#stored = { ...this.#stored, pause: command.action === 'pause' ? pause : undefined };
      this.#updateState();
    }
    void this.#refresh(command.action === 'run' ? undefined : 'own-change');
    return revision;
  }

  // ---- following the keys -------------------------------------------------------------------------------------------------------

  get #isOpen(): boolean {
    return this.#copyState.name === 'reading' ? this.#copyState.isOpen : this.#copyState.name === 'current';
  }

  /** Checks the permissions, stores the definition, and finds the runs that were missed before the start. */
  async #open(deadlineMs: number | undefined): Promise<Reading> {
    const options = { signal: this.#job.lifetime.signal, deadlineMs };
    const reading = await this.#store.open(options);
    this.#warnOfInvalid(reading);
    this.#planner.noteKeys(reading);
    if (!this.#hasStarted) this.#planner.start(reading, await this.#hasOlderProcess(reading, options));
    const registeredAt = await this.#store.register(reading, this.#hasStarted ? this.#planner.since : this.#planner.startedAt, options);
    // Without the definition, a removal looks like a deleted record, after which the job must go on.
    if (this.#store.limitedBy === undefined) this.#planner.noteStored(registeredAt);
    this.#hasStarted = true;
    if (this.#copyState.name === 'reading') this.#copyState.isOpen = true;
    else this.#copyState = { name: 'current' };
    this.#unwatch();
    this.#issues.delete('CONCLAVE_JOB_LIMITED');
    if (this.#store.limitedBy !== undefined) {
      const { details, control: controls } = this.#keys;
      const text = `runs, but ignores pauses and requests: grant its user read and write permission for the prefixes ${details} and ${controls}, and restart it`;
      this.#addIssue('CONCLAVE_JOB_LIMITED', text, this.#store.limitedBy);
    }
    return reading;
  }

  /** Returns whether the stored pattern is another one, and a process that started before it was written still runs. */
  async #hasOlderProcess({ definition, kvs }: StoredJob, options: RequestOptions): Promise<boolean> {
    const { client, name, pattern } = this.#job;
    if (definition === undefined || isSamePattern(definition, pattern)) return false;
    const maxCreateRevision = kvs.get(this.#keys.definition)?.modRevision;
    try {
      const marks = prefix(presenceKeysOf('job', name).marks);
      return (await client.list(marks, { ...options, maxCreateRevision, limit: 1, keysOnly: true })).kvs.length > 0;
    } catch (error) {
      // A role of an earlier release may lack the marks.
      if (isConclaveError(error, 'permission-denied')) return false;
      throw error;
    }
  }

  /** Reads the keys, and again if that is asked for in the meantime. Resolves when a read has succeeded, or the schedule has ended. */
  #refresh(cause?: 'own-change' | 'denied'): Promise<void> {
    if (this.#copyState.name !== 'reading') this.#copyState = { name: 'reading', isOpen: this.#isOpen, isRepeated: false, ownChanges: 0 };
    const reads = this.#copyState;
    reads.isRepeated = true;
    if (cause === 'denied') reads.isOpen = false;
    if (cause === 'own-change') reads.ownChanges++;
    reads.done ??= this.#readUntilCurrent(reads);
    return reads.done;
  }

  async #readUntilCurrent(reads: Reads): Promise<void> {
    do await this.#retry(() => this.#read(reads));
    while (reads.isRepeated && !this.#job.lifetime.signal.aborted);
    this.#copyState = { name: reads.isOpen ? 'current' : 'unopened' };
    // Events or a scheduled time may have come since the last read was applied.
    this.#act(false);
  }

  async #read(reads: Reads): Promise<void> {
    const { signal } = this.#job.lifetime;
    const { isOpen: wasOpen, ownChanges } = reads;
    reads.isRepeated = false;
    try {
      const reading = await this.#copy.replace(() => (wasOpen ? this.#store.read({ signal }) : this.#open(undefined)));
      if (wasOpen) this.#planner.noteKeys(reading);
      // A job that was removed while it runs must stay visible, so that it can be paused.
      if (wasOpen && !reading.kvs.has(this.#keys.definition)) await this.#restore(reading);
      reads.ownChanges -= ownChanges;
      if (reads.ownChanges === 0) this.#onRead(reading);
    } catch (error) {
      this.#isSynced = false;
      if (isConclaveError(error, 'permission-denied')) reads.isOpen = false;
      this.#updateState();
      throw error;
    }
  }

  async #restore(reading: Reading): Promise<void> {
    const revision = await this.#store.restoreDefinition(reading, { signal: this.#job.lifetime.signal });
    if (revision !== undefined) this.#planner.noteStored(revision);
  }

  #onRead({ kvs, revision }: Reading): void {
    const { client, lifetime } = this.#job;
    if (lifetime.isClosing) return;
    this.#isSynced = true;
    this.#heardAt = client.runtime.monotonic();
    const queue = [...kvs.values()].filter(({ key }) => key.startsWith(`${this.#keys.queue}/`));
    warnOfStray({ client, kind: lockKind, name: this.#keys.queue }, [queue]);
    if (this.#activity.name !== 'working') this.#issues.delete('CONCLAVE_JOB_BLOCKED');
    this.#takeCopy();
    this.#act(true);
    if (!this.#isOver()) this.#stopWatching ??= this.#watch(revision);
  }

  #onEvent(event: WatchEvent): void {
    const { runtime } = this.#job.client;
    this.#copy.add(event);
    this.#heardAt = runtime.monotonic();
    if (event.type === 'delete' && event.key === this.#keys.definition) void this.#refresh();
    if (this.#hasNewEvents) return;
    this.#hasNewEvents = true;
    runtime.endOfTurn(() => {
      this.#hasNewEvents = false;
      if ((this.#copyState.name === 'reading' && this.#copyState.ownChanges > 0) || this.#job.lifetime.isClosing) return;
      this.#takeCopy();
      this.#act(false);
    });
  }

  #takeCopy(): void {
    const copy = this.#copy.parse();
    // The read fails, and reports the error.
    if (copy.formatError !== undefined) {
      void this.#refresh();
      return;
    }
    this.#stored = copy;
    this.#store.noteProgress(copy);
    this.#warnOfInvalid(copy);
    if (copy.pause !== undefined && activeRun(copy)?.request === null) this.#worker.wake();
  }

  /** Starts the watches, and the reads after their silence. Returns the function that ends both. */
  #watch(revision: bigint): () => void {
    const { client, name } = this.#job;
    const checkSilence = (): void => {
      const leftMs = Math.floor(silenceMs - this.#silentMs);
      if (leftMs <= 0 && this.#copyState.name !== 'reading') void this.#refresh();
      cancelCheck = later(client.runtime, leftMs > 0 ? leftMs : silenceMs, checkSilence, { background: true });
    };
    const onError = (err: unknown): void => {
      client.runtime.log.warn({ err, schedule: name }, 'the watch of a schedule has ended; reading its keys again');
      this.#unwatch();
      this.#stopWatching = later(client.runtime, rewatchMs, () => {
        this.#unwatch();
        void this.#refresh();
      });
    };
    let cancelCheck = later(client.runtime, silenceMs, checkSilence, { background: true });
    const stopWatches = this.#store.watch(revision, (event) => this.#onEvent(event), onError);
    return () => {
      cancelCheck();
      stopWatches();
    };
  }

  get #silentMs(): number {
    return this.#job.client.runtime.monotonic() - this.#heardAt;
  }

  #unwatch(): void {
    this.#stopWatching?.();
    this.#stopWatching = undefined;
  }

  // ---- starting runs ------------------------------------------------------------------------------------------------------------

  /**
   * Starts a run or a wait if one is due, and updates the state.
   *
   * @param isFresh - whether the keys have just been read
   */
  #act(isFresh: boolean): void {
    if (this.#job.lifetime.isClosing) return;
    if (isFresh || this.#copyState.name !== 'reading') {
      // If all processes tried the lock of a busy store whenever it is free, they would keep the store busy.
      const isOutrun = this.#stored.holder !== undefined && this.#affinity.isStoreBusy;
      if (isOutrun || this.#activity.wait?.progress !== progressOf(this.#stored, this.#keys)) this.#endWait();
      this.#affinity.update(this.#stored, this.next);
      if (this.#activity.name !== 'working' && this.#stored.holder === undefined) this.#startIfDue(isFresh);
      this.#restorePatternLater();
      if (this.#isOver()) {
        this.#unwatch();
        void this.#presence.stop();
      }
    }
    this.#updateState();
  }

  /**
   * Writes this process's pattern again if the stored definition has another. The definition must have the newest pattern that still has a
   * process, because the next start finds the missed times by it. Also writes a `since` that has moved past lost runs.
   */
  #restorePatternLater(): void {
    const { client, name, lifetime } = this.#job;
    const { runtime } = client;
    const stored = this.#stored;
    const revision = stored.kvs.get(this.#keys.definition)?.modRevision;
    if (this.#restoring?.revision === revision) return;
    this.#restoring?.cancel();
    this.#restoring = undefined;
    const own = this.#store.definitionIn(stored);
    if (stored.definition === undefined || (isSamePattern(stored.definition, own) && stored.definition.since === own.since)) return;
    const restore = (): void => {
      if (this.#isOver()) return;
      this.#store.restoreDefinition(stored, { signal: lifetime.signal }).catch((err: unknown) => {
        if (this.#restoring?.revision === revision) this.#restoring = undefined;
        if (!lifetime.isClosing) runtime.log.warn({ err, schedule: name }, 'the pattern of a schedule could not be stored; retrying');
      });
    };
    const waitMs = stored.definition.since < own.since ? olderPatternMs : newerPatternMs;
    this.#restoring = { revision, cancel: later(runtime, waitMs * (1 + runtime.random()), restore, { background: true }) };
  }

  /** Returns whether the last time has passed and nothing is left to do. The schedule then no longer keeps the process alive. */
  #isOver(): boolean {
    const { holder, pause, scheduled } = this.#stored;
    const mayRunAfterPause = pause !== undefined && (this.#job.settings.missed !== 'skip' || scheduled[0]?.endedAt === null);
    return this.next === undefined && holder === undefined && this.#activity.name === 'idle' && !mayRunAfterPause;
  }

  #startIfDue(isFresh: boolean): void {
    const plan = this.#planner.plan(this.#stored, isFresh);
    const isTakeover = plan?.earlier !== undefined;
    const { wait } = this.#activity;
    if (plan === undefined) this.#endWait();
    else if (this.#affinity.mayTryAtOnce(isTakeover) || wait?.isOver === true)
      this.#activity = { name: 'working', wait, done: this.#work(isTakeover) };
    else this.#activity = { name: 'waiting', wait: wait ?? this.#startWait() };
  }

  /** Gives the first process time to start the run. Then reads the keys, which is cheaper than the lock if only the events are late. */
  #startWait(): Wait {
    const { runtime, context } = this.#job.client;
    const affinity = this.#affinity;
    const readLater = (isLong: boolean): (() => void) =>
      later(runtime, isLong ? affinity.longWaitMs() : affinity.waitMs(this.#planner.gapMs), () => void read(isLong));
    let reads = 0;
    const read = async (isLast: boolean): Promise<void> => {
      // The client holds back its watches after an outage. A read by every process would compete with the fleet's lease renewals.
      if (context.isRecovering) {
        wait.cancel = readLater(false);
        return;
      }
      const startedAt = runtime.monotonic();
      await this.#refresh();
      if (this.#activity.wait !== wait) return;
      // `isStoreBusy` turns true only after a second slow answer, so a slow first read is repeated.
      const isUnclear = ++reads === 1 && runtime.monotonic() - startedAt >= busyMs;
      wait.isOver = isLast || !(isUnclear || affinity.isStoreBusy);
      if (wait.isOver) this.#act(false);
      else wait.cancel = readLater(affinity.isStoreBusy);
    };
    const wait: Wait = { progress: progressOf(this.#stored, this.#keys), isOver: false, cancel: readLater(false) };
    return wait;
  }

  #endWait(): void {
    this.#activity.wait?.cancel();
    this.#activity = this.#activity.name === 'working' ? { ...this.#activity, wait: undefined } : { name: 'idle' };
  }

  async #work(isTakeover: boolean): Promise<void> {
    const { client, settings, lifetime } = this.#job;
    const options = { ttlSeconds: settings.ttlSeconds, signal: lifetime.signal };
    // A read follows each failure, so the keys are fresh unless that read has failed too.
    const isDue = (): boolean => this.#stored.holder === undefined && this.#planner.plan(this.#stored, this.#isSynced) !== undefined;
    await this.#retry(async (attempt) => {
      if (attempt > 0 && !isDue()) return;
      // Another process may have made the whole run since the keys were read.
      const target = { client, name: this.#keys.queue, onlyIf: unchanged(this.#stored, this.#keys.record) };
      try {
        await tryLockIf(target, options, (held) => {
          // No event shows the new holder of a run that waits for its retry.
          if (isTakeover) void this.#refresh();
          return this.#worker.work(held);
        });
      } catch (error) {
        if (isRetryable(error)) this.#isSynced = false;
        this.#updateState();
        void this.#refresh(isConclaveError(error, 'permission-denied') ? 'denied' : undefined);
        throw error;
      }
    });
    if (this.#affinity.isStoreBusy) this.#endWait();
    const { wait } = this.#activity;
    this.#activity = wait === undefined ? { name: 'idle' } : { name: 'waiting', wait };
    void this.#refresh('own-change');
  }

  /** Retries `work` until it succeeds or the schedule ends, so that a temporary error does not cost a scheduled run. */
  async #retry(work: (attempt: number) => Promise<void>): Promise<void> {
    const { client, name, lifetime } = this.#job;
    const { signal } = lifetime;
    const mayRetry = (err: unknown): boolean => {
      // The client was already closed when the schedule was created.
      if (isConclaveError(err, 'client-closed')) void lifetime.close('client-closed');
      if (signal.aborted) return false;
      // `retry` itself warns of an outage that lasts.
      if (isRetryable(err, 'lock-lost'))
        client.runtime.log.warn({ err, schedule: name }, 'a scheduled run could not be completed; retrying');
      else this.#addIssue('CONCLAVE_JOB_BLOCKED', 'cannot run until this is corrected; retrying', err);
      return true;
    };
    try {
      signal.throwIfAborted();
      await retry(client, { signal }, (_, attempt) => work(attempt), mayRetry);
    } catch (error) {
      if (!signal.aborted) throw error;
    }
  }

  // ---- the clock and the state --------------------------------------------------------------------------------------------------

  /** Sets the timer for the next scheduled time, and then for each following one. */
  #checkLater(): void {
    const { runtime } = this.#job.client;
    const { next } = this;
    if (next === undefined) return;
    this.#cancelCheck = later(runtime, Math.min(checkMs, Math.max(0, next - runtime.wall())), () => {
      this.#planner.readClock();
      this.#checkLater();
      this.#act(false);
      void this.#checkOverdue();
    });
  }

  async #checkOverdue(): Promise<void> {
    const isLate = (): boolean => this.state.value.isOverdue && this.#isSynced && activeRun(this.#stored) !== undefined;
    this.#updateState();
    // The run may only seem to hang, because its events are late.
    if (isLate() && this.#silentMs >= overdueMs) await this.#refresh();
    const expected = this.#updateState();
    if (expected === undefined || !isLate()) return;
    const text =
      'is behind, because a run hangs, takes longer than the interval, or had no process. Give the job a time limit, or run it less often';
    this.#job.warn('CONCLAVE_JOB_LATE', text, `the run for ${isoOf(expected)} has not started`);
  }

  /** Updates the state. Returns the time at which the next run should start. */
  #updateState(): number | undefined {
    const { client, name, timetable, lifetime } = this.#job;
    if (lifetime.isClosing) return undefined;
    const stored = this.#stored;
    const expected = expectedAt(stored, this.#store.definitionIn(stored), timetable);
    const leftMs = expected === undefined ? Number.POSITIVE_INFINITY : expected + overdueMs - client.runtime.wall();
    const isOverdue = leftMs <= 0;
    this.#cancelOverdue?.();
    if (!isOverdue && expected !== undefined)
      this.#cancelOverdue = atWallTime(client.runtime, expected + overdueMs, () => void this.#checkOverdue(), { background: true });
    if (isOverdue !== this.state.value.isOverdue) client.context.metrics?.jobOverdue?.(name, isOverdue);
    const runs = runsOf(stored);
    // Only the latest run was read. While it has no result, `isFailing` keeps its value.
    const hasResult = runs[0] === undefined || runs[0].endedAt !== null || runs[0].failures > 0;
    this.state.set({
      isSynced: this.#isSynced,
      issues: [...this.#issues.values()],
      pause: stored.pause ?? null,
      isRunning: runs.some(({ result }) => result === 'running'),
      isOverdue,
      isFailing: hasResult ? isFailing(runs) : this.state.value.isFailing,
    });
    return expected;
  }

  #warnOfInvalid({ problems }: Pick<Reading, 'problems'>): void {
    const { record } = this.#keys;
    const problem = problems.find(({ key }) => key === record);
    const text = `cannot read its runs from ${record}, and starts a new record, so its last run may be repeated`;
    if (problem === undefined) this.#issues.delete('CONCLAVE_JOB_RECORD_INVALID');
    else this.#addIssue('CONCLAVE_JOB_RECORD_INVALID', text, problem.message);
  }

  /** Warns, and lists the cause in the state. */
  #addIssue(code: string, text: string, err: unknown): void {
    this.#issues.set(code, { code, message: `the job "${this.#job.name}" ${text}: ${describeError(err)}` });
    this.#job.warn(code, text, err);
    this.#updateState();
  }

  #onClose(): void {
    void this.#presence.stop();
    this.#cancelCheck?.();
    this.#restoring?.cancel();
    this.#endWait();
    this.#cancelOverdue?.();
    this.#unwatch();
    this.#job.client.context.metrics?.jobOverdue?.(this.#job.name, false);
    this.state.update({ isSynced: false, isOverdue: false });
  }
}

/** Returns a text that changes whenever an attempt begins or ends. */
function progressOf({ kvs, manual }: StoredJob, keys: JobKeys): string {
  return `${kvs.get(keys.record)?.modRevision} ${kvs.get(keys.manual + manual[0]?.request?.revision)?.modRevision}`;
}
