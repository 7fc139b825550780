import type { Schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { isConclaveError } from '@conclave/sdk';
import type { Random } from '@conclave/testing';
import type { Machine } from '@conclave/testing/simulation';
import type { Operation } from '@conclave/testkit';
import { keysOf, nameIn } from '../../../packages/recipes/src/jobs/layout.ts';
import { readRun } from '../../../packages/recipes/src/jobs/run.ts';
import { JobLedger, type JobPause } from '../checks/job-ledger.ts';
import { exponential, randomOf } from '../plan.ts';
import { type ClientProcess, isTrouble } from '../world/client.ts';
import type { World } from '../world/world.ts';
import { type FleetJob, JobRunner } from './job-runner.ts';
import { drawJobs } from './job-specs.ts';
import type { Activity, RecipeCheck } from './recipe-check.ts';

/** Calls by which a person controls a job. */
type Controls = Pick<Schedule, 'pause' | 'resume' | 'run'>;

const tickMs = 100;
/** Time after the faults in which the locks of dead processes expire, and watches resume. */
const settleMs = 6_000;
/** Time after that in which deploys, pauses and failures go on in a healthy fleet. */
const healthyMs = 12_000;
/** Time without deploys in some runs. A job with long gaps then reads its keys for want of events. */
const idleMs = 65_000;
/** Duration of an attempt that makes its job overdue. */
const hangMs = 36_000;
/** Time in which the jobs must make up for everything at the end. */
const catchUpMs = 30_000;
/** Scheduled runs that the frequent job must reach, unless a clock was wrong. A seed with fewer proves nothing. */
const runsMin = 5;

/** Processes run jobs through deploys, pauses and manual runs. `JobLedger` has the rules. */
export class ScheduleCheck implements RecipeCheck {
  readonly #world: World;
  readonly #random: Random;
  readonly #jobs: readonly FleetJob[];
  #runners: readonly JobRunner[] = [];
  /** Time at which the clock of each machine is corrected. */
  readonly #corrections = new Map<Machine, number>();
  /** Time from which store and processes are healthy. */
  #healthySince = Number.POSITIVE_INFINITY;
  /** Number of orders in progress, such as a pause that has not ended. */
  #orders = 0;

  constructor(world: World) {
    this.#world = world;
    this.#random = randomOf(world.plan.seed, 'jobs');
    this.#jobs = drawJobs(this.#random, world.time.wall()).map((spec) => ({
      ledger: new JobLedger(world, spec),
      version: this.#random.pick(spec.versions),
      outages: 0,
      isSteady: false,
      hangMs: undefined,
    }));
    world.recorder.onCall = (request) => this.#noteGivenUp(request);
    // A small quota can fill up after the faults have ended.
    world.recorder.onFailed = (code) => {
      if (code === 'no-space') this.#healthySince = Math.max(this.#healthySince, world.time.wall() + settleMs);
    };
    for (const job of this.#jobs) {
      const { controlMs, deployMs, soleTimeMs, isFinite: hasLastTime } = job.ledger.spec;
      void this.#repeat(job, controlMs, () => this.#pause(job));
      if (!hasLastTime) void this.#repeat(job, controlMs, () => this.#request(job));
      void this.#repeat(job, 2 * deployMs, () => this.#release(job));
      void this.#repeat(job, 20_000, () => this.#meddle(job));
      if (soleTimeMs !== undefined && this.#random.chance(0.4)) void this.#missTime(job, soleTimeMs);
    }
    this.#tick();
  }

  isExpectedError(message: string): boolean {
    return message.endsWith('failed; it runs again at its next time');
  }

  start(process: ClientProcess): Activity {
    const runners = this.#jobs.map((job) => new JobRunner(process, job));
    this.#runners = [...this.#runners.filter((runner) => runner.process.isAlive()), ...runners];
    for (const runner of runners) runner.live().catch((error: unknown) => this.#report(process, error));
    return {
      get underWay() {
        return runners.every(({ hasEnded }) => hasEnded) ? '' : 'schedule';
      },
      stop() {
        for (const runner of runners) runner.stop();
      },
      // The ledger asks the process itself whether it is paused or dead.
      interrupted() {},
    };
  }

  async recovered(): Promise<void> {
    const world = this.#world;
    const [often] = this.#jobs as readonly [FleetJob];
    this.#healthySince = world.time.wall() + settleMs;
    await world.sleep(settleMs + healthyMs);
    for (const job of this.#jobs) job.isSteady = true;
    if (this.#random.chance(0.15)) {
      often.hangMs = this.#random.chance(0.5) ? hangMs : undefined;
      await world.sleep(idleMs);
    }
    await this.#expectAllDone(often.ledger);
    this.#healthySince = Number.POSITIVE_INFINITY;
    world.crossings.add(often.ledger.hasTrueClocks ? 'seed with true clocks' : 'seed with a wrong clock');
    if (often.ledger.scheduledRuns < runsMin) world.crossings.add('seed with hardly any runs');
  }

  async #expectAllDone(often: JobLedger): Promise<void> {
    const { time, findings } = this.#world;
    const until = time.wall();
    const missing = (): string[] => [
      ...(this.#orders > 0 ? ['a pause or a request does not end'] : []),
      ...(often.hasTrueClocks && often.scheduledRuns < runsMin ? [`the frequent job has had only ${often.scheduledRuns} runs`] : []),
      ...this.#runners
        .filter(({ process, isRefused, schedule, job }) => process.isAlive() && !isRefused && !isWell(schedule, job))
        .map(({ process, job, schedule }) => `${job.ledger.spec.name} has the state ${JSON.stringify(schedule?.state)} in ${process.name}`),
      ...this.#jobs.flatMap(({ ledger }) => ledger.unfinished(until).map((what) => `${ledger.spec.name}: ${what}`)),
    ];
    while (missing().length > 0) {
      if (time.wall() > until + catchUpMs) return findings.add('job-lost', missing()[0] ?? '', missing().slice(1, 10));
      await this.#world.sleep(tickMs);
    }
  }

  #tick(): void {
    for (const { process, job, follower } of this.#runners) {
      this.#correctClock(process.machine);
      if (follower !== undefined && process.isAlive() && job.ledger.hasTrueClocks && this.#world.findings.list.length === 0)
        job.ledger.checkPrompt(follower, this.#healthySince);
    }
    this.#world.time.timer(tickMs, () => this.#tick());
  }

  /** Acts as a time daemon. With `missed: 'all'`, a clock that stayed days ahead would leave no time for anything else. */
  #correctClock(machine: Machine): void {
    const { time } = this.#world;
    const errorMs = machine.asRuntime().wall() - time.wall();
    if (errorMs === 0) return;
    const correctedAt = this.#corrections.get(machine) ?? time.wall() + 500 + this.#random.below(5_000);
    this.#corrections.set(machine, correctedAt);
    if (time.wall() < correctedAt) return;
    this.#corrections.delete(machine);
    machine.stepWall(-errorMs);
  }

  async #repeat(job: FleetJob, meanMs: number, order: () => Promise<void>): Promise<void> {
    for (;;) {
      await this.#world.sleep(exponential(this.#random, meanMs));
      if (job.isSteady) return;
      this.#orders++;
      await order();
      this.#orders--;
    }
  }

  /** Chooses the version for the next deploys, and sometimes stops all processes for a while. */
  async #release(job: FleetJob): Promise<void> {
    job.version = this.#random.pick(job.ledger.spec.versions);
    if (this.#random.chance(0.4)) await this.#stopAll(job, 500 + this.#random.below(5_000));
  }

  /** Stops all processes around a time of the job, which chance would rarely do for a job with few times. */
  async #missTime(job: FleetJob, inMs: number): Promise<void> {
    await this.#world.sleep(inMs - 1_500);
    if (!job.isSteady) await this.#stopAll(job, 3_000);
  }

  async #stopAll(job: FleetJob, ms: number): Promise<void> {
    job.outages++;
    await this.#world.sleep(ms);
    job.outages--;
  }

  async #pause(job: FleetJob): Promise<void> {
    const { time, crossings } = this.#world;
    if (job.ledger.knownSince > time.wall()) return;
    const pause: JobPause = { certain: undefined, to: Number.POSITIVE_INFINITY };
    job.ledger.pauses.push(pause);
    const revision = await this.#insist(job, (controls) => controls.pause({ by: 'ada' }));
    pause.certain = { revision, from: time.wall(), to: Number.POSITIVE_INFINITY };
    crossings.add('pause');
    await this.#world.sleep(this.#random.below(5_000));
    pause.certain.to = time.wall();
    await this.#insist(job, (controls) => controls.resume({ by: 'ada' }));
    pause.to = time.wall();
  }

  async #request(job: FleetJob): Promise<void> {
    // No clock of a run reaches 1970, so these times differ from those of requests without `dueAt`.
    const dueAt = this.#random.chance(0.7) ? this.#world.nextValue() : undefined;
    const acknowledge = job.ledger.request(dueAt);
    const options = { by: 'ada', dueAt: dueAt === undefined ? undefined : new Date(dueAt) };
    if ((await this.#call(job, (runner) => this.#controlsOf(runner).run(options))) !== undefined) acknowledge();
  }

  /** Reads the runs, or deletes the definition, which the processes must write again. */
  async #meddle(job: FleetJob): Promise<void> {
    const { name, versions } = job.ledger.spec;
    // The definition is the only place that keeps the missed times of another pattern.
    const isDeleting = versions.length === 1 && this.#random.chance(0.4);
    await this.#call(job, async ({ process, schedule }) => {
      await (isDeleting ? process.client.delete(keysOf(name).definition) : schedule?.runs());
    });
  }

  /** Repeats a change until it succeeds. Returns its revision. */
  async #insist(job: FleetJob, change: (controls: Controls) => ReturnType<Controls['pause']>): Promise<bigint> {
    for (;;) {
      const changed = await this.#call(job, (runner) => change(this.#controlsOf(runner)));
      if (changed !== undefined) return BigInt(changed.revision);
      await this.#world.sleep(300);
    }
  }

  /** Makes a call in a random process. Returns undefined if the call fails, or the process dies. */
  async #call<T>(job: FleetJob, call: (runner: JobRunner) => Promise<T>): Promise<T | undefined> {
    const able = this.#runners.filter((runner) => runner.job === job && runner.process.isAlive() && !runner.process.isPaused());
    if (able.length === 0) return undefined;
    const runner = this.#random.pick(able);
    let outcome: { readonly value?: T } | undefined;
    call(runner).then(
      (value) => {
        outcome = { value };
      },
      (error: unknown) => {
        outcome = {};
        const isUnknownJob = isConclaveError(error, 'invalid-argument') && job.ledger.knownSince > this.#world.time.wall() - 10_000;
        if (!isTrouble(error) && !isUnknownJob && !isConclaveError(error, 'no-space')) this.#report(runner.process, error);
      },
    );
    while (outcome === undefined && runner.process.isAlive()) await this.#world.sleep(20);
    return outcome?.value;
  }

  #controlsOf({ process, job, schedule }: JobRunner): Controls {
    if (schedule !== undefined && this.#random.chance(0.5)) return schedule;
    const { jobs } = operations(process.client);
    const { name } = job.ledger.spec;
    return {
      pause: (options) => jobs.pause(name, options),
      resume: (options) => jobs.resume(name, options),
      run: (options) => jobs.run(name, options),
    };
  }

  /** Reads from the requests which runs are given up. The store keeps only the last 20 runs, and its history is compacted. */
  #noteGivenUp(request: Operation['request']): void {
    if (request.type === 'txn') for (const operation of request.success) this.#noteGivenUp(operation);
    if (request.type !== 'put' || !request.value.includes('"given-up"')) return;
    const job = this.#jobs.find(({ ledger }) => ledger.spec.name === nameIn(request.key));
    if (job === undefined || request.key === keysOf(job.ledger.spec.name).record) return;
    const run = readRun(JSON.parse(request.value));
    this.#world.crossings.add('run given up');
    job.ledger.giveUp({ dueAt: Date.parse(run.dueAt), isManual: run.request !== null, number: run.attempt - run.handovers });
  }

  #report({ name }: ClientProcess, error: unknown): void {
    this.#world.findings.add('recipe-error', `${name}: ${error instanceof Error ? error.stack : String(error)}`);
  }
}

/** Returns whether a schedule shows the state of a healthy job. After its last time it no longer follows the store. */
function isWell(schedule: Schedule | undefined, { ledger }: FleetJob): boolean {
  if (schedule === undefined || ledger.spec.isFinite) return schedule !== undefined;
  const { isSynced, issues, pause } = schedule.state;
  return isSynced && issues.length === 0 && pause === null;
}
