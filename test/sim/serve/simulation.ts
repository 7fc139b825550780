import { preload } from '@conclave/sdk';
import { checkHistory } from '@conclave/testkit';
import type { RunOptions, RunResult } from '../simulation.ts';
import { sampleMs } from './checks.ts';
import { damages, ServeFaults } from './faults.ts';
import { Load } from './load.ts';
import type { ServePlan } from './plan.ts';
import { nextSecret, oldSecret, ServeWorld, steps } from './world.ts';

/** Time limit after the faults for healing every machine, one after the other. */
const recoveryMs = 150_000;
/** Time for which a cluster without its majority must do nothing: longer than the leader waits for a silent member. */
const standstillMs = 15_000;

/** Faults and paths of `serve` without which a long run is invalid. */
export const wantedOfServe: readonly string[] = [
  ...['at any time', ...steps.map((step) => `after ${step}`)].flatMap((when) => [`a crash ${when}`, `a power cut ${when}`]),
  ...['peer and status', 'peer', 'status'].flatMap((ports) => [`a partition of ${ports} ports`, `a one-way partition of ${ports} ports`]),
  ...[
    'a restart',
    'an absence',
    'a pause',
    'a twin',
    'a twin during the founding',
    'a list of 3',
    'a list of 5',
    'a new secret',
    'lifted a bar',
  ],
  ...['the leader', 'a learner', 'another machine'].map((whose) => `the disk of ${whose} wiped`),
  ...['a disk wiped during the founding', 'two disks wiped', 'all disks wiped', 'an old disk', 'an old disk of a former member'],
  ...damages,
  ...['the alarm for a member', 'the alarm for nobody', 'kept a barred machine out', 'refused a read without a login'],
  ...['founded', 'founded again, with nothing left', 'added a learner', 'promoted a learner'],
  ...['gave up a damaged member', 'gave up a removed member', 'gave up a spent id'],
  ...['removed a lost member', 'removed for a user', 'removed a silent member for its twin', 'removed the member that lifted a bar'],
  ...['ended whole', 'ended stopped without a majority', 'ended stopped without any member'],
];

/** Runs a plan: `conclave serve` on each machine under faults, then a recovery without faults, then the checks. */
export async function simulateServe(plan: ServePlan, options: RunOptions = {}): Promise<RunResult> {
  await preload();
  const run = new ServeRun(plan, options.isVerbose ?? false);
  const { time, findings, trace, truth, reached } = run.world;
  try {
    await run.advance(plan.faultyMs);
    await run.recover();
  } catch (error) {
    if (run.world.checks.isVoid) reached.add('ended with a cluster hidden by a twin');
    else if (findings.list.length === 0)
      findings.add('simulation', error instanceof Error ? (error.stack ?? error.message) : String(error));
  }
  const history = run.load.recorder.finish(time.monotonic());
  options.onHistory?.(history);
  const clusters = [...truth.clusters.values()].filter(({ hasLed }) => hasLed);
  // A second cluster begins only when all disks and backups are gone, and the writes with them.
  if (findings.list.length === 0 && clusters.length === 1) findings.addAll(checkHistory(history));
  return {
    findings: findings.list,
    traceHash: trace.hash,
    events: trace.events,
    simulatedMs: time.monotonic(),
    operations: history.operations.length,
    answered: history.operations.filter(({ outcome }) => outcome.status === 'ok').length,
    summary: `${plan.sizes.join(' to ')} machines; ${reached}`,
    crossings: reached.counts,
  };
}

/** A cluster with its operator, clients and faults at work. */
export class ServeRun {
  readonly world: ServeWorld;
  readonly load: Load;
  readonly #faults: ServeFaults;

  constructor(plan: ServePlan, isVerbose: boolean) {
    this.world = new ServeWorld(plan, isVerbose);
    this.load = new Load(this.world);
    this.#faults = new ServeFaults(this.world);
    void this.world.operator.setUp(() => this.load.start());
    this.load.start();
    this.#faults.start();
  }

  /**
   * Simulates for `ms`, or until the condition holds. Returns whether it does.
   *
   * @throws after the first finding
   */
  async advance(ms: number, condition: () => boolean = () => false): Promise<boolean> {
    const { time, checks, findings } = this.world;
    for (let passedMs = 0; passedMs < ms && !condition(); passedMs += sampleMs) {
      await time.advance(sampleMs);
      checks.sample();
      if (checks.isVoid) throw new Error('a twin has hidden the cluster');
      const [first] = findings.list;
      if (first !== undefined) throw new Error(`[${first.rule}] ${first.what}`);
    }
    return condition();
  }

  /** Ends the faults. The cluster must become whole, unless its majority is lost: then every machine must stop. */
  async recover(): Promise<void> {
    const { time, operator, findings } = this.world;
    this.#faults.end();
    const deadline = time.monotonic() + recoveryMs;
    while (time.monotonic() < deadline) {
      this.#replaceSuspects();
      await this.#await(operator.tidyUp());
      if (operator.tasks === 0 && this.isWhole && (await this.#await(this.#serves()))) return this.world.count('ended whole');
      if (operator.tasks === 0 && this.#isLost && (await this.#standsStill()))
        return this.world.count(`ended stopped without ${this.world.truth.current === undefined ? 'any member' : 'a majority'}`);
      await this.advance(1_000);
    }
    const problem = this.#isLost ? 'the majority is lost, but not every machine says stopped' : 'the cluster is not whole';
    const machines = this.world.sites.map(({ address, member, activity }) => `${address} ${member?.id}: ${JSON.stringify(activity)}`);
    findings.add(this.#isLost ? 'says-stopped' : 'whole-again', problem, [...machines, JSON.stringify(this.world.truth.current)]);
  }

  /** True if each machine has a voter and serves, and there is no other member and no alarm. */
  get isWhole(): boolean {
    const { sites, truth } = this.world;
    const cluster = truth.current;
    if (cluster === undefined || cluster.members.length !== sites.length || cluster.corrupt.length > 0) return false;
    const isVoter = (id: string | undefined): boolean => cluster.members.some((seat) => seat.id === id && !seat.isLearner);
    return sites.every(({ member, activity }) => isVoter(member?.id) && activity?.state === 'serving');
  }

  get #isLost(): boolean {
    const { sites, truth, backups } = this.world;
    const cluster = truth.current;
    if (cluster !== undefined) return !truth.hasMajority(cluster);
    return backups.size > 0 || sites.some(({ volume }) => volume.state?.formerCluster !== undefined);
  }

  /** Returns whether all machines say `stopped`, and keep saying it without a write of `serve.json`. */
  async #standsStill(): Promise<boolean> {
    const { sites } = this.world;
    const states = sites.map(({ volume }) => volume.state);
    const moves = (): boolean => sites.some(({ activity, volume }, at) => activity?.state !== 'stopped' || volume.state !== states[at]);
    return !(await this.advance(standstillMs, moves));
  }

  /** Returns whether every machine accepts a write, and none the login of a secret that was dropped. */
  async #serves(): Promise<boolean> {
    const { sites, operator } = this.world;
    for (const site of sites) if (!(await this.load.probe(site.address))) return false;
    return operator.secret !== nextSecret || (await operator.logIn(sites[0]!, oldSecret)) === undefined;
  }

  /** Replaces the disks that `serve` has given up as suspect, as its message asks. */
  #replaceSuspects(): void {
    for (const site of this.world.sites.filter(({ volume }) => volume.state?.halt === 'suspect')) {
      site.crash('power', 0);
      site.volume = site.emptyVolume();
    }
  }

  async #await<T>(work: Promise<T>): Promise<T> {
    let isSettled = false;
    const settled = work.finally(() => {
      isSettled = true;
    });
    if (!(await this.advance(recoveryMs, () => isSettled))) throw new Error('a request has not ended');
    return await settled;
  }
}
