import { type Lock, type RunInfo, type Schedule, schedule } from '@conclave/recipes';
import { isConclaveError } from '@conclave/sdk';
import type { Follower, JobAttempt, JobLedger } from '../checks/job-ledger.ts';
import { exponential } from '../plan.ts';
import type { ClientProcess } from '../world/client.ts';
import type { JobVersion } from './job-specs.ts';

/** Job of a run, with the orders that all its processes follow. */
export interface FleetJob {
  readonly ledger: JobLedger;
  /** Version that most deploys start. */
  version: JobVersion;
  /** Number of outages in progress. During one, no process has the schedule. */
  outages: number;
  /** While true, the processes keep their schedules, and bodies succeed quickly. */
  isSteady: boolean;
  /** Duration of the next attempt in milliseconds, if it must hang. */
  hangMs: number | undefined;
}

/** Interval at which a process looks at the orders for a job. */
const pollMs = 250;

/** Runs one job in one process, through deploys that close its schedule and start it again. */
export class JobRunner {
  readonly process: ClientProcess;
  readonly job: FleetJob;
  /** Undefined between two deploys. */
  schedule: Schedule | undefined;
  follower: Follower | undefined;
  /** Set if `schedule` has rejected, because the last time of the pattern had passed. */
  isRefused = false;
  hasEnded = false;
  #isStopped = false;

  constructor(process: ClientProcess, job: FleetJob) {
    this.process = process;
    this.job = job;
  }

  async live(): Promise<void> {
    const { random } = this.process;
    const { job } = this;
    while (!this.#isStopped) {
      if (job.outages > 0) await this.#sleep(pollMs);
      else {
        await this.#deploy(random.chance(0.8) ? job.version : random.pick(job.ledger.spec.versions));
        await this.#sleep(random.pick([0, 300, 2_000]));
      }
    }
    this.hasEnded = true;
  }

  stop(): void {
    this.#isStopped = true;
  }

  async #deploy(version: JobVersion): Promise<void> {
    const { random, runtime, world } = this.process;
    const { job } = this;
    const opened = await this.#open(version);
    const closesAt = runtime.monotonic() + exponential(random, job.ledger.spec.deployMs);
    while (!this.#isStopped && job.outages === 0 && (job.isSteady || runtime.monotonic() < closesAt)) await this.#sleep(pollMs);
    this.schedule = undefined;
    this.follower = undefined;
    await opened?.close({ abort: random.chance(0.5) });
    world.crossings.add('deploy');
  }

  async #open(version: JobVersion): Promise<Schedule | undefined> {
    const { client, world } = this.process;
    const { ledger } = this.job;
    const { name, isFinite: hasLastTime } = ledger.spec;
    const body = (held: Lock, dueAt: Date, info: RunInfo): Promise<void> => this.#attempt(version, held, { ...info, dueAt });
    const opened = await schedule(client, name, version.times.pattern, version.options, body).catch((error: unknown) => {
      if (!hasLastTime || version.options.missed !== 'skip' || !isConclaveError(error, 'invalid-argument')) throw error;
      return undefined;
    });
    this.schedule = opened;
    this.isRefused = opened === undefined;
    opened?.status().subscribe((state) => {
      this.#trace(JSON.stringify(state));
      if (state.isOverdue) world.crossings.add('overdue state');
      if (!state.isSynced || this.schedule !== opened) return;
      this.follower ??= { version, syncedAt: world.time.wall() };
      ledger.knownSince = Math.min(ledger.knownSince, world.time.wall());
    });
    return opened;
  }

  async #attempt(version: JobVersion, held: Lock, run: RunInfo & { readonly dueAt: Date }): Promise<void> {
    const { process, job } = this;
    const { random, runtime, world } = process;
    const { ledger } = job;
    const { isManual, attempt: number } = run;
    const dueAt = run.dueAt.getTime();
    const token = held.isHeld ? held.token : undefined;
    const attempt: JobAttempt = { process, version, held, token, dueAt, isManual, number, startedAt: world.time.wall() };
    const began = runtime.monotonic();
    this.#trace(`start ${dueAt} ${isManual} ${number} ${token}`);
    world.crossings.add(number > 1 ? 'further attempt' : isManual ? 'manual run' : 'scheduled run');
    ledger.begin(attempt);
    const isLong = !job.isSteady && random.chance(ledger.spec.longShare);
    const isFailing = !job.isSteady && random.chance(ledger.spec.failingShare);
    const { hangMs } = job;
    job.hangMs = undefined;
    // Some bodies ignore their signal.
    const signal = hangMs === undefined && random.chance(0.7) ? held.signal : undefined;
    await this.#sleep(hangMs ?? (isLong ? 1_500 + random.below(3_000) : random.pick([20, 50, 300])), signal);
    const isLate = runtime.monotonic() - began >= (version.options.timeLimitMs ?? Number.POSITIVE_INFINITY);
    const result = resultOf(held, isLate, isFailing);
    this.#trace(`end ${dueAt} ${result}`);
    ledger.end(attempt, result);
    if (isFailing) throw new Error('failed on purpose');
  }

  /** Adds an event to the trace, so that the hash of a run depends on it. */
  #trace(event: string): void {
    const { world, name } = this.process;
    world.trace.bytes(world.numberOf(name), world.time.monotonic(), Buffer.from(`${this.job.ledger.spec.name} ${event}`));
  }

  #sleep(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      if (signal?.aborted === true) return resolve();
      this.process.runtime.timer(ms, resolve);
      signal?.addEventListener('abort', () => resolve());
    });
  }
}

function resultOf(held: Lock, isLate: boolean, isFailing: boolean): NonNullable<JobAttempt['result']> {
  const { aborted, reason } = held.signal;
  if (!held.isHeld) return 'interrupted';
  if (isConclaveError(reason, 'job-timeout')) return 'failed';
  if (aborted) return isLate ? 'interrupted or timed out' : 'interrupted';
  return isLate || isFailing ? 'failed' : 'succeeded';
}
