import type { Lock } from '@conclave/recipes';
import { isConclaveError } from '@conclave/sdk';
import type { JobSpec, JobVersion } from '../workloads/job-specs.ts';
import type { ClientProcess } from '../world/client.ts';
import type { World } from '../world/world.ts';

/** Call of the body of a job. Like all times of the ledger, its times are those of the true wall clock. */
export interface JobAttempt {
  readonly process: ClientProcess;
  readonly version: JobVersion;
  readonly held: Lock;
  /** Undefined if the lock was lost before the body started. */
  readonly token: bigint | undefined;
  readonly dueAt: number;
  readonly isManual: boolean;
  readonly number: number;
  readonly startedAt: number;
  /** Undefined while the body runs, and if its process has died. */
  result?: 'succeeded' | 'failed' | 'interrupted' | 'interrupted or timed out';
}

/** Schedule that a process has open, and that has read the store. */
export interface Follower {
  readonly version: JobVersion;
  readonly syncedAt: number;
}

/** Time in which a job may be paused. It begins with the first call of `pause`, and ends when a call of `resume` has succeeded. */
export interface JobPause {
  /** Set while the job is certainly paused: from the success of `pause` until the first call of `resume`. */
  certain: { readonly revision: bigint; readonly from: number; to: number } | undefined;
  to: number;
}

/** Time for which a healthy fleet may leave a free job with a due run. It covers the wait for the first process, and slow disks. */
const graceMs = 1_900;
/** Uncertainty of the instant at which a process or the store notes an event. */
const marginMs = 600;
/** Lateness up to which `missed: 'skip'` starts a run. */
const lateMs = 60_000;

/** Records the attempts, pauses and requests of one job, and checks them against docs/guides/jobs.md. */
export class JobLedger {
  readonly spec: JobSpec;
  readonly pauses: JobPause[] = [];
  /** Time at which a process first had the job in the store. */
  knownSince = Number.POSITIVE_INFINITY;
  readonly #world: World;
  /** Attempts by {@link keyOf}. */
  readonly #runs = new Map<string, JobAttempt[]>();
  readonly #running = new Set<JobAttempt>();
  readonly #givenUp = new Set<string>();
  /** Acknowledged requests for manual runs. Without `dueAt`, requests are merged. */
  readonly #requests: { readonly dueAt: number | undefined; readonly at: number }[] = [];
  readonly #requested = new Set<number>();
  #unnamedRequests = 0;
  /** Start of the latest manual run whose request had no `dueAt`. */
  #unnamedAt = 0;
  /** End of the latest attempt, or of the wait for its retry. */
  #busyUntil = 0;

  constructor(world: World, spec: JobSpec) {
    this.#world = world;
    this.spec = spec;
  }

  get scheduledRuns(): number {
    return [...this.#runs.values()].filter(([first]) => first?.isManual === false).length;
  }

  begin(attempt: JobAttempt): void {
    const key = keyOf(attempt);
    const earlier = this.#runs.get(key) ?? [];
    this.#checkOverlap(attempt);
    this.#checkRepeat(attempt, earlier);
    if (attempt.isManual) this.#noteManual(attempt.dueAt, earlier.length === 0);
    else this.#checkDue(attempt);
    this.#runs.set(key, [...earlier, attempt]);
    this.#running.add(attempt);
  }

  end(attempt: JobAttempt, result: NonNullable<JobAttempt['result']>): void {
    const { retries, maxRetryDelayMs } = attempt.version.options;
    const isRetried = result !== 'succeeded' && retries > 0;
    attempt.result = result;
    this.#running.delete(attempt);
    this.#busyUntil = Math.max(this.#busyUntil, this.#world.time.wall() + (isRetried ? maxRetryDelayMs : 0));
  }

  /** Notes that a process gives a run up. No body shows that, because an attempt can be recorded and then lose its process. */
  giveUp(run: Pick<JobAttempt, 'dueAt' | 'isManual' | 'number'>): void {
    const key = keyOf(run);
    if (this.spec.versions.every(({ options }) => run.number < options.maxAttempts))
      this.#report('job-lost', `${key} is given up after only ${run.number} attempts`);
    if (run.isManual) this.#noteManual(run.dueAt, false);
    this.#givenUp.add(key);
    this.#busyUntil = Math.max(this.#busyUntil, this.#world.time.wall());
  }

  /** Notes a request for a manual run. Returns a function to call when the request is acknowledged. */
  request(dueAt: number | undefined): () => void {
    const at = this.#world.time.wall();
    if (dueAt === undefined) this.#unnamedRequests++;
    else this.#requested.add(dueAt);
    return () => void this.#requests.push({ dueAt, at });
  }

  /**
   * Checks that a free job does not leave a time of this follower waiting. Valid only while store and processes are healthy.
   *
   * @param healthySince - time from which they have been
   */
  checkPrompt(follower: Follower, healthySince: number): void {
    const now = this.#world.time.wall();
    if ([...this.#running].some(({ process }) => process.isAlive())) return;
    const freeSince = Math.max(healthySince, follower.syncedAt, this.#busyUntil, this.pauses.at(-1)?.to ?? 0);
    if (now - freeSince < graceMs) return;
    for (let time = Math.floor(now / 1_000) * 1_000; time > this.knownSince + marginMs && !this.#hasRun(time); time -= 1_000) {
      if (!follower.version.times.has(time)) continue;
      if (!this.#isOwed(time, follower)) return;
      if (now - time < graceMs) continue;
      this.#report('job-lost', `${keyOf({ dueAt: time, isManual: false })} does not start, though the job is free`);
      return;
    }
  }

  /** Returns the runs that must still start or end. @param until - latest scheduled time that counts */
  unfinished(until: number): string[] {
    const open = [...this.#runs].filter(([key, attempts]) => !this.#givenUp.has(key) && !mayHaveEnded(attempts));
    const missing = open.map(([key]) => `${key} has not ended`);
    for (const { dueAt, at } of this.#requests) {
      const hasStarted = dueAt === undefined ? this.#unnamedAt >= at : this.#hasRun(dueAt, true);
      if (!hasStarted) missing.push(`the manual run that was requested at ${isoOf(at)} has not started`);
    }
    if (!this.hasTrueClocks || this.spec.versions.some(({ options }) => options.missed !== 'all')) return missing;
    for (let time = Math.ceil((this.knownSince + marginMs) / 1_000) * 1_000; time <= until; time += 1_000)
      if (this.#isInAllPatterns(time) && !this.#hasRun(time)) missing.push(`${keyOf({ dueAt: time, isManual: false })} has not started`);
    return missing;
  }

  /** False once a clock was wrong by more than the margin. The guide then promises only that no run is repeated. */
  get hasTrueClocks(): boolean {
    return this.#world.clockErrorMs < marginMs;
  }

  #isOwed(time: number, { version: { options }, syncedAt }: Follower): boolean {
    if (options.overlap === 'skip' && time <= this.#busyUntil + marginMs) return false;
    const wasSeen = time > syncedAt + marginMs;
    if (options.missed !== 'skip') return wasSeen || this.#isInAllPatterns(time);
    const isBeforeResume = time <= (this.pauses.at(-1)?.to ?? 0) + marginMs;
    return wasSeen && !isBeforeResume && this.#world.time.wall() - time < lateMs;
  }

  #isInAllPatterns(time: number): boolean {
    return this.spec.versions.every(({ times }) => times.has(time));
  }

  #hasRun(dueAt: number, isManual = false): boolean {
    const key = keyOf({ dueAt, isManual });
    return this.#runs.has(key) || this.#givenUp.has(key);
  }

  /** A body may start beside another only if one of them has lost its lock and was told so, or cannot act. */
  #checkOverlap(attempt: JobAttempt): void {
    const isActive = ({ process, held }: JobAttempt): boolean => canAct(process) && !(isLost(held) && held.signal.aborted);
    if (!isActive(attempt)) return;
    for (const other of this.#running)
      if (isActive(other)) this.#report('job-overlap', `${describe(attempt)} starts during ${describe(other)}`);
  }

  #checkRepeat(attempt: JobAttempt, earlier: readonly JobAttempt[]): void {
    const { number, token, version } = attempt;
    const report = (why: string): void => this.#report('job-twice', `${describe(attempt)} starts ${why}`, earlier.map(describe));
    // A paused process may call its body after a later attempt has begun elsewhere, but then without the lock.
    if (earlier.some((other) => other.number === number || (other.number > number && token !== undefined))) report('again');
    if (token !== undefined && earlier.some((other) => (other.token ?? 0n) > token)) report('with a lower token');
    const handovers = earlier.filter(({ result }) => result?.startsWith('interrupted')).length;
    if (number - handovers > version.options.maxAttempts) report('beyond maxAttempts');
    let failures = 0;
    for (const other of earlier.filter((one) => one.number < number && isRecorded(one))) {
      if (other.result === 'succeeded') report('after a success');
      if (other.result === 'failed' && ++failures > other.version.options.retries) report('after the last retry');
    }
  }

  #checkDue(attempt: JobAttempt): void {
    const { dueAt, number, token = 0n, startedAt, version } = attempt;
    const report = (why: string): void => this.#report('job-undue', `${describe(attempt)} starts ${why}`);
    if (!this.spec.versions.some(({ times }) => times.has(dueAt))) report('for a time of no pattern');
    if (dueAt > startedAt + this.#world.clockErrorMs) report('before its time');
    for (const { certain } of this.pauses) {
      if (certain === undefined) continue;
      if (token > certain.revision && startedAt < certain.to) report('during a pause');
      const isOfPause = dueAt > certain.from + marginMs && dueAt < certain.to - marginMs;
      if (isOfPause && number === 1 && version.options.missed === 'skip' && this.hasTrueClocks) report('for a time of a pause');
    }
  }

  #noteManual(dueAt: number, isNew: boolean): void {
    if (this.#requested.has(dueAt)) return;
    this.#unnamedAt = this.#world.time.wall();
    if (isNew && --this.#unnamedRequests < 0) this.#report('job-twice', `nobody has requested ${keyOf({ dueAt, isManual: true })}`);
  }

  #report(rule: string, what: string, context: readonly string[] = []): void {
    this.#world.findings.add(rule, `${this.spec.name}: ${what}`, context);
  }
}

function canAct(process: ClientProcess): boolean {
  return process.isAlive() && !process.isPaused();
}

/** Returns whether the store must have the end of an attempt, because its process has kept the lock or released it in good order. */
function isRecorded({ process, held, result }: JobAttempt): boolean {
  // Asking the lock of a paused process would make that process act.
  if (result === undefined || (process.isAlive() && process.isPaused())) return false;
  return !isLost(held) && (process.isAlive() || !held.isHeld);
}

/** Returns whether a lock has ended in another way than by its release. */
function isLost(held: Lock): boolean {
  try {
    held.assertHeld();
    return false;
  } catch (error) {
    return !isConclaveError(error, 'lock-released');
  }
}

/** Returns whether the guide lets a run end with these attempts. */
function mayHaveEnded(attempts: readonly JobAttempt[]): boolean {
  const mayHaveFailed = ({ result }: JobAttempt): boolean => result === 'failed' || result === 'interrupted or timed out';
  const last = attempts.reduce((one, other) => (other.number > one.number ? other : one));
  const { retries, maxAttempts } = last.version.options;
  if (last.result === 'succeeded') return true;
  return mayHaveFailed(last) && (attempts.filter(mayHaveFailed).length > retries || last.number >= maxAttempts);
}

function keyOf({ dueAt, isManual }: Pick<JobAttempt, 'dueAt' | 'isManual'>): string {
  return `the ${isManual ? 'manual ' : ''}run for ${isoOf(dueAt)}`;
}

function describe(attempt: JobAttempt): string {
  const { number, process, token, result = 'not ended' } = attempt;
  return `attempt ${number} of ${keyOf(attempt)} (${process.name}, token ${token}, ${result})`;
}

function isoOf(time: number): string {
  return new Date(time).toISOString();
}
