import type { LiveValue } from '@conclave/sdk/internal';
import { epochMsOf } from '../core/time-like.ts';
import { underFixedLock } from '../lock/lock.ts';
import type { LocalJob } from './local-job.ts';
import { isoOf, type JobRun } from './run.ts';
import { type Command, initialState, type Runner, type ScheduleState } from './runner.ts';
import { isFailing } from './stored-job.ts';

/** Runs a job for the times of the option `fixed`, and for each request at once. */
export class FixedRunner implements Runner {
  readonly state: LiveValue<ScheduleState>;
  readonly #job: LocalJob;
  #runs: readonly JobRun[] = [];
  /** Counts tokens and changes, as the revision of a store would. */
  #revision = 0n;
  #working: Promise<void> = Promise.resolve();

  constructor(job: LocalJob) {
    this.#job = job;
    this.state = job.lifetime.state<ScheduleState>({ ...initialState, isSynced: true }, { isRunning: false });
  }

  get next(): number | undefined {
    return this.#job.timetable.after(this.#job.client.runtime.wall());
  }

  async start(): Promise<void> {
    for (const time of this.#job.settings.fixed ?? []) await this.#enqueue({ dueAt: isoOf(epochMsOf(time)), request: null });
  }

  stopped(): Promise<void> {
    return this.#working;
  }

  async forget(): Promise<void> {
    this.#runs = [];
  }

  async runs(): Promise<readonly JobRun[]> {
    return this.#runs;
  }

  async control(command: Command): Promise<bigint> {
    const revision = ++this.#revision;
    const order = { at: isoOf(this.#job.client.runtime.wall()), by: command.by ?? null, reason: command.reason ?? null };
    if (command.action !== 'run') {
      this.state.update({ pause: command.action === 'pause' ? (this.state.value.pause ?? order) : null });
      return revision;
    }
    const ended = this.#enqueue({ dueAt: command.dueAt ?? order.at, request: { ...order, revision: `${revision}` } });
    if (!this.#job.isCalledByBody) await ended;
    return revision;
  }

  #enqueue(plan: Pick<JobRun, 'dueAt' | 'request'>): Promise<void> {
    const job = this.#job;
    const others = (): JobRun[] => this.#runs.filter(({ dueAt, request }) => dueAt !== plan.dueAt || request !== plan.request);
    const note = (run: JobRun): JobRun => {
      this.#runs = [run, ...others()];
      this.state.update({ isRunning: run.result === 'running', isFailing: isFailing(this.#runs) });
      return run;
    };
    this.#working = this.#working.then(() =>
      underFixedLock(job.name, ++this.#revision, async (held) => {
        for (let run: JobRun | undefined; !job.lifetime.isClosing && (run === undefined || run.result === 'retrying');)
          run = note(await job.attempt(held, note(job.begun(held, plan, run))));
      }),
    );
    return this.#working;
  }
}
