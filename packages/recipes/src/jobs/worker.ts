import { isConclaveError, type RequestOptions } from '@conclave/sdk';
import { onAbort, retry, waitUntil } from '@conclave/sdk/internal';
import { later } from '../core/time.ts';
import type { Lock } from '../lock/lock.ts';
import type { JobStore, Reading, RunWrite } from './job-store.ts';
import type { LocalJob } from './local-job.ts';
import { isSamePattern } from './pattern.ts';
import type { Plan, Planner } from './planner.ts';
import { givenUp, hasAttemptsLeft, type JobRun } from './run.ts';
import { retryWhileHeld } from './under-lock.ts';

export interface WorkerInit {
  readonly job: LocalJob;
  readonly store: JobStore;
  readonly planner: Planner;
  /** Reports an error that keeps the job from running until somebody corrects it. */
  onBlocked(text: string, err: unknown): void;
  /** Reports that the store has accepted the start of an attempt. */
  onBegun(token: bigint): void;
}

/** Time for which a closing client tries to record that it hands over its run. The client waits for 2 s in all. */
const handoverMs = 1_000;

/** Executes the runs of a schedule while this process holds its lock. */
export class Worker {
  readonly #init: WorkerInit;
  /** Result of the last attempt, until it is recorded. If the lock is lost after the body has ended, the body need not run again. */
  #unrecorded: JobRun | undefined;
  /** Ends the wait for a retry. */
  #retryWait: AbortController | undefined;

  constructor(init: WorkerInit) {
    this.#init = init;
    init.job.lifetime.signal.addEventListener('abort', () => this.wake());
  }

  /** Makes a run that waits for its retry read the keys again. */
  wake(): void {
    this.#retryWait?.abort();
  }

  /** Executes the next run with its retries. While missed times are made up for, it continues with those until one fails. */
  async work(held: Lock): Promise<void> {
    const { job, store, planner } = this.#init;
    const whileHeld = <T>(call: (options: RequestOptions) => Promise<T>): Promise<T> => retryWhileHeld(job.client, held, call);
    /** Attempt after which this process has already waited. The stored `retryAt` cannot tell, because clocks may differ. */
    let waitedAfter: string | undefined;
    for (let hasMore = true; hasMore && !job.lifetime.isClosing;) {
      const retryWait = new AbortController();
      this.#retryWait = retryWait;
      const stored = await whileHeld((options) => store.readFully(options));
      planner.noteKeys(stored);
      const plan = job.lifetime.isClosing ? undefined : planner.plan(stored);
      if (plan === undefined) return;
      const { earlier } = plan;
      const attempt = earlier && `${earlier.token} ${earlier.startedAt} ${earlier.attempt}`;
      const own = this.#unrecorded;
      if (stored.record === undefined) await whileHeld((options) => store.register(stored, planner.since, options));
      else if (earlier?.result === 'running' && own?.token === earlier.token && own.startedAt === earlier.startedAt)
        await this.#record(held, { job: stored, run: own });
      else if (earlier !== undefined && !hasAttemptsLeft(earlier, job.settings)) await this.#giveUp(held, stored, earlier);
      else if (earlier?.retryAt && waitedAfter !== attempt)
        waitedAfter = (await this.#waitForRetry(held, earlier.retryAt, retryWait.signal)) ? attempt : undefined;
      else hasMore = await this.#attempt(held, stored, plan);
    }
  }

  /** Returns whether more is to be done under this lock. */
  async #attempt(held: Lock, stored: Reading, plan: Plan): Promise<boolean> {
    const { job, store, planner } = this.#init;
    const { guard } = held;
    const begun = job.begun(held, plan, plan.earlier);
    // The attempt is counted first, because the body may kill the process.
    const begunAt = await retryWhileHeld(job.client, held, (options) => store.begin({ guard, job: stored, run: begun }, options));
    if (begunAt === undefined) return true;
    this.#init.onBegun(held.token);
    const other = stored.definition;
    if (plan.request === null && other !== undefined && !isSamePattern(other, store.definitionIn(stored))) {
      const text = 'has another pattern or time zone in another process, and runs at the times of both: give all processes the same';
      job.warn('CONCLAVE_JOB_PATTERN_DIFFERS', text, `the other is "${other.pattern}" in ${other.timezone}`);
    }
    const isBehind = planner.noteStart(stored, plan);
    const run = await job.attempt(held, begun);
    if (held.isHeld || run.result !== 'interrupted') {
      await this.#record(held, { job: stored, run, begunAt });
      return (isBehind && run.result === 'succeeded') || run.endedAt === null;
    }
    if (job.lifetime.isClosing) await this.#handOver({ guard, job: stored, run, begunAt });
    else {
      const text = 'lost its lock during a run, which is repeated up to maxAttempts. If the job blocks the event loop, raise ttlSeconds';
      job.warn('CONCLAVE_JOB_INTERRUPTED', text, held.signal.reason);
    }
    held.assertHeld();
    return false;
  }

  /** Records the end of an attempt. Keeps the lock while the store refuses that, because the next holder would repeat the run. */
  async #record(held: Lock, write: Omit<RunWrite, 'guard'>): Promise<void> {
    const { job, store, onBlocked } = this.#init;
    const { client } = job;
    this.#unrecorded = write.run;
    const mayRetry = (err: unknown): boolean => {
      if (!held.isHeld || isConclaveError(err, 'lock-lost') || job.lifetime.isClosing) return false;
      onBlocked('cannot record the end of a run until this is corrected; retrying', err);
      return true;
    };
    const end = (options: RequestOptions): Promise<void> => store.end({ ...write, guard: held.guard }, options);
    await retry(client, { signal: held.signal }, () => retryWhileHeld(client, held, end), mayRetry);
    this.#unrecorded = undefined;
  }

  /** Records that the closing client has cut the attempt short, so that a deploy does not use up the attempts of a long run. */
  async #handOver(write: RunWrite): Promise<void> {
    // Without this record the run is repeated all the same.
    await this.#init.store.end(write, { deadlineMs: handoverMs }).catch(() => undefined);
  }

  async #giveUp(held: Lock, stored: Reading, run: JobRun): Promise<void> {
    const { job } = this.#init;
    await this.#record(held, { job: stored, run: givenUp(run, job.client.runtime.wall()) });
    const text =
      'gave up a run whose process died or lost its lock in its last attempt. Find out why, then run it again or raise maxAttempts';
    job.warn('CONCLAVE_JOB_INTERRUPTED', text, `it was due at ${run.dueAt}, and had ${run.attempt} attempts`);
  }

  /** Waits for the time of a retry. Keeps the lock, so that no other run starts. Returns false if it was woken before. */
  async #waitForRetry(held: Lock, retryAt: string, woken: AbortSignal): Promise<boolean> {
    const { client, settings } = this.#init.job;
    const leftMs = Math.min(settings.maxRetryDelayMs, Date.parse(retryAt) - client.runtime.wall());
    const start = (resolve: (isOver: boolean) => void): (() => void) => later(client.runtime, leftMs, () => resolve(true));
    if (!held.isHeld) return false;
    const stopListening = onAbort(held.signal, () => this.wake());
    return await waitUntil(client, { signal: woken }, start, () => false).finally(stopListening);
  }
}
