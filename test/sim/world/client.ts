import { type Client, connect, isConclaveError } from '@conclave/sdk';
import type { Random } from '@conclave/testing';
import { Machine } from '@conclave/testing/simulation';
import { recordingTransport } from '@conclave/testkit';
import type { Runtime, Transport } from '@conclave/wire';
import { withUnanswered } from '../checks/unanswered.ts';
import { exponential, randomOf } from '../plan.ts';
import { Contention } from '../workloads/contention.ts';
import type { Activity, RecipeCheck } from '../workloads/recipe-check.ts';
import { Requests } from '../workloads/requests.ts';
import { Watching } from '../workloads/watching.ts';
import type { World } from './world.ts';

/** Context of one process of a client. A restart creates a new one. */
export interface ClientProcess {
  readonly world: World;
  readonly name: string;
  readonly number: number;
  readonly machine: Machine;
  readonly runtime: Runtime;
  readonly client: Client;
  /** Makes calls without the SDK. They are recorded too. */
  readonly transport: Transport;
  readonly random: Random;
  /** Returns false once the process was killed. */
  readonly isAlive: () => boolean;
  /** Returns true while the process is paused. Callbacks of the turn in which the pause began may still run. */
  readonly isPaused: () => boolean;
  /** Returns true when the process must not start new work. */
  readonly isStopping: () => boolean;
}

/** Program that uses the cluster through the SDK, with requests, watches, leases, locks and elections. */
export class SimulatedClient {
  readonly name: string;
  readonly machine: Machine;
  readonly #world: World;
  readonly #check: RecipeCheck | undefined;
  readonly #number: number;
  readonly #random: Random;
  #isStopping = false;
  #life:
    | { readonly process: ClientProcess; readonly activity: Activity | undefined; readonly requests: Requests; readonly watching: Watching }
    | undefined;

  constructor(number: number, world: World, check: RecipeCheck | undefined) {
    const { plan, time, trace, findings } = world;
    this.name = `c${number}`;
    this.#world = world;
    this.#check = check;
    this.#number = number;
    this.#random = randomOf(plan.seed, `client ${number}`);
    const traced = world.numberOf(this.name);
    this.machine = new Machine(time, {
      name: this.name,
      seed: this.#random.below(2 ** 32),
      clockRate: 1 - this.#random.next() * plan.clockSkew,
      quantumMs: 1,
      log: findings.logOf(this.name, (message) => check?.isExpectedError?.(message) === true),
      onTimer: () => trace.note(traced, time.monotonic()),
    });
    // A paused process cannot act on its locks, so holding an expired one is harmless until it resumes.
    this.machine.observe({ paused: () => this.#life?.activity?.interrupted(), killed: () => this.#died() });
  }

  /** True if no request, lock or election is in progress. */
  get isIdle(): boolean {
    return this.#life === undefined || (this.#life.requests.isIdle && !this.#life.activity?.underWay);
  }

  get underWay(): string {
    return `${this.name}: ${this.#life?.requests.underWay.join(', ') ?? ''} ${this.#life?.activity?.underWay ?? ''}`;
  }

  start(): void {
    if (this.machine.isUp) return;
    const { calls, recorder, members, time } = this.#world;
    const runtime = this.machine.boot();
    const isAlive = (): boolean => this.machine.process === runtime;
    const recorded = recordingTransport(calls.transportOf(this.machine), { recorder, client: this.#number, now: () => time.monotonic() });
    const transport = this.#world.plan.unansweredShare === 0 ? recorded : withUnanswered(recorded, this.#world, runtime);
    const endpoints = members.map((member) => member.name);
    // The names of the real process would make the size of requests differ between runs.
    const identity = { application: 'sim', host: 'sim', pid: 1 };
    connect({ endpoints, transport, runtime, lazy: true, deadlineMs: this.#world.plan.deadlineMs, identity }).then((client) => {
      if (isAlive()) this.#begin({ client, transport, runtime, isAlive });
    }, this.#crashed);
  }

  crash(downMs: number): void {
    this.machine.kill();
    this.#life = undefined;
    this.#world.time.timer(downMs, () => this.start());
  }

  /** Starts no new work. Work in progress continues. */
  stop(): void {
    this.#isStopping = true;
    this.#life?.activity?.stop();
  }

  #died(): void {
    this.#life?.activity?.interrupted();
    this.#life?.watching.died();
  }

  closeWatches(): void {
    this.#life?.watching.stop();
  }

  async close(): Promise<void> {
    await this.#life?.process.client.close();
  }

  #begin({ client, transport, runtime, isAlive }: Pick<ClientProcess, 'client' | 'transport' | 'runtime' | 'isAlive'>): void {
    const process: ClientProcess = {
      world: this.#world,
      name: this.name,
      number: this.#number,
      machine: this.machine,
      runtime,
      client,
      transport,
      random: this.#random,
      isAlive,
      isPaused: () => this.machine.isPaused,
      isStopping: () => this.#isStopping,
    };
    const requests = new Requests(process);
    const watching = new Watching(process);
    watching.start();
    // A client that restarts after `stop` starts no new work.
    const activity = this.#isStopping ? undefined : (this.#check?.start(process) ?? new Contention(process).start());
    this.#life = { process, requests, activity, watching };
    const { operationsPerSecond, clients } = this.#world.plan;
    const meanMs = (1000 * clients) / operationsPerSecond;
    const next = (): void => {
      runtime.timer(exponential(this.#random, meanMs), () => {
        if (this.#isStopping) return;
        next();
        requests.makeOne();
      });
    };
    next();
  }

  readonly #crashed = (error: unknown): void => {
    this.#world.findings.add('client-crashed', `${this.name}: ${error instanceof Error ? error.stack : String(error)}`);
  };
}

/** Errors that a client must expect while its servers are in trouble. Any other is a finding. */
export function isTrouble(error: unknown): boolean {
  return isConclaveError(error) && troubles.has(error.code);
}

const troubles: ReadonlySet<string> = new Set([
  'unavailable',
  'deadline-exceeded',
  'cancelled',
  'request-timeout',
  'request-timeout-leader-failure',
  'request-timeout-connection-lost',
  'request-timeout-applied-index',
  'leader-changed',
  'no-leader',
  'not-leader',
  'server-stopped',
  'too-many-requests',
  'request-canceled',
  'not-supported-for-learner',
  'unhealthy-cluster',
]);
