import type { Config } from '@conclave/recipes';
import type { Client, StandardSchemaV1, View } from '@conclave/sdk';
import { Random } from '@conclave/testing';
import type { Machine } from '@conclave/testing/simulation';
import type { Cell } from './cells.ts';
import { Deployment, type Host, type Product } from './deployment.ts';
import { type Figures, noFigures } from './figures.ts';

const restMs = 20_000;
/** Time under load before the event. */
const warmUpMs = 5_000;
const burstMs = 10_000;
/** Time after the load in which calls may still end. It is longer than their default deadline. */
const lastCallsMs = 6_000;
const sampleMs = 100;
/** Time that a load balancer needs to notice a frozen member, as after three failed checks. */
const noticeMs = 12_000;

type Settings = { readonly number: number };
const schema: StandardSchemaV1<Settings> = {
  '~standard': { version: 1, vendor: 'conclave', validate: (value) => ({ value: value as Settings }) },
};

interface Process {
  readonly client: Client;
  readonly machine: Machine;
  readonly settings: Config<Settings>;
  /** Follows keys that never change. */
  readonly view: View;
}

/** Runs processes that lock, lead, write, register, run jobs and follow a setting in one cell, and counts what their users notice. */
export class Application {
  readonly #cell: Cell;
  readonly #seed: number;
  readonly #deployment: Deployment;
  readonly #figures = noFigures();
  readonly #processes: Process[] = [];
  /** Calls without an answer, each as the function that records its end. */
  readonly #waiting = new Set<() => void>();
  /** Times at which the values of the setting were acknowledged. The first value is 1. */
  readonly #settingTimes: number[] = [];
  /** Wall times at which the jobs that ran were due. */
  readonly #runs: number[] = [];
  readonly #made = { locks: 0, puts: 0 };
  #eventAt = Number.POSITIVE_INFINITY;
  #connections = 0;

  constructor(product: Product, cell: Cell, seed: number) {
    this.#cell = cell;
    this.#seed = seed;
    this.#deployment = new Deployment(product, { ...cell, seed });
  }

  run(): Promise<Figures> {
    const deployment = this.#deployment;
    return deployment.run(async () => {
      for (const host of deployment.hosts) host.flushMs = 2;
      const balancer = this.#balancer();
      while (this.#processes.length < this.#cell.processes) this.#processes.push(await this.#startProcess(balancer));
      void this.#sample();
      await this.#rest();
      await this.#work();
      return { ...this.#figures };
    });
  }

  #balancer(): (() => Host) | undefined {
    const deployment = this.#deployment;
    const { leader, follower, hosts } = deployment;
    if (this.#cell.addresses === 'all members') return undefined;
    if (this.#cell.addresses === 'one follower') return () => (deployment.now < this.#eventAt ? follower : leader);
    // Its health check finds stopped members at once, frozen ones late, and slow disks never.
    return () => {
      const hasNoticed = deployment.now >= this.#eventAt + noticeMs;
      const healthy = hosts.filter(({ server, machine }) => server !== undefined && !(machine.isPaused && hasNoticed));
      return healthy[this.#connections++ % healthy.length] as Host;
    };
  }

  async #startProcess(balancer: (() => Host) | undefined): Promise<Process> {
    const { config, lead, lock, prefix, register } = this.#deployment.product;
    const { processes, farRoundTripMs, staleAfterMs } = this.#cell;
    const roundTripMs = this.#processes.length === processes - 1 ? farRoundTripMs : undefined;
    const { client, machine } = await this.#deployment.connect({ balancer, roundTripMs });
    const untilLost = async ({ signal }: { readonly signal: AbortSignal }): Promise<void> => {
      await new Promise((resolve) => signal.addEventListener('abort', resolve));
      this.#figures['lost leases']++;
    };
    void untilLost(await lock(client, `held/${machine.name}`));
    lead(client, 'boss', untilLost).catch(() => this.#figures['failed calls']++);
    await register(client, 'shop', { address: `${machine.name}:80` });
    const settings = await config(client, 'shop', { schema, defaults: { number: 0 } });
    const view = await client.view(prefix('quiet/'), { staleAfterMs });
    // Spreads the renewals of the processes over their interval.
    await this.#deployment.sleep(Math.round(3_300 / processes));
    return { client, machine, settings, view };
  }

  async #rest(): Promise<void> {
    const deployment = this.#deployment;
    const before = deployment.requests;
    await deployment.sleep(restMs);
    this.#figures['requests a minute at rest'] = ((deployment.requests - before) / this.#processes.length) * (60_000 / restMs);
  }

  async #work(): Promise<void> {
    const deployment = this.#deployment;
    const { load, jobs, durationMs } = this.#cell;
    const entriesPerMs = await this.#startBackground();
    const entriesBefore = await deployment.logEntries();
    const startWall = deployment.time.wall();
    const loadMs = warmUpMs + durationMs;
    this.#eventAt = deployment.now + warmUpMs;
    for (const host of deployment.hosts) host.bytesPerMs = load.bytesPerMs ?? Number.POSITIVE_INFINITY;
    void this.#makeLoad();
    void deployment.sleep(warmUpMs).then(() => this.#cell.event(deployment, this.#processes[0] as Process));
    await deployment.sleep(loadMs + lastCallsMs);

    for (const end of this.#waiting) end();
    const runs = this.#runs.filter((dueAt) => dueAt >= startWall && dueAt < startWall + loadMs);
    this.#figures['skipped runs'] = (jobs * loadMs) / 1_000 - runs.length;
    const { locks, puts } = this.#made;
    const ofLocks = (await deployment.logEntries()) - entriesBefore - puts - entriesPerMs * (loadMs + lastCallsMs);
    // With few locks, the variation of the other entries would decide the figure.
    if (locks >= 100) this.#figures['log entries a lock'] = ofLocks / locks;
  }

  /** Starts the jobs and an operator beside the store, who changes the setting. Returns the log entries that they cause in a millisecond. */
  async #startBackground(): Promise<number> {
    const deployment = this.#deployment;
    const { prefix, schedule } = deployment.product;
    const job = (_: unknown, dueAt: Date): Promise<void> => {
      this.#runs.push(dueAt.getTime());
      return deployment.sleep(100);
    };
    for (const { client } of this.#processes)
      for (let number = 0; number < this.#cell.jobs; number++) await schedule(client, `job-${number}`, '* * * * * *', job);
    const { client: operator } = await deployment.connect({ roundTripMs: 1 });
    const instances = prefix('conclave/services/1/shop/instances/');
    if ((await operator.list(instances)).kvs.length !== this.#processes.length) throw new Error('not all processes are registered');
    operator.watch(instances).subscribe(({ type }) => {
      if (type === 'delete') this.#figures['lost leases']++;
    });
    void this.#changeSetting(operator);
    await deployment.sleep(4_000);
    const before = await deployment.logEntries();
    await deployment.sleep(10_000);
    return ((await deployment.logEntries()) - before) / 10_000;
  }

  async #changeSetting(operator: Client): Promise<never> {
    const deployment = this.#deployment;
    for (;;) {
      const change = operator.put('conclave/config/1/service/default/shop/number', `${this.#settingTimes.length + 1}`, {
        deadlineMs: 2_000,
      });
      // A failed change is repeated in the next round.
      await Promise.allSettled([change.then(() => this.#settingTimes.push(deployment.now)), deployment.sleep(1_000)]);
    }
  }

  /** Makes the same calls at the same times for each release. */
  async #makeLoad(): Promise<void> {
    const deployment = this.#deployment;
    const { locks, puts, burst = 1 } = this.#cell.load;
    const random = new Random(this.#seed);
    if (locks + puts === 0) return;
    while (deployment.now < this.#eventAt + this.#cell.durationMs) {
      const { client, machine } = random.pick(this.#processes);
      const kind = random.chance(locks / (locks + puts)) ? 'locks' : 'puts';
      if (!machine.isPaused) void this.#call(client, kind);
      const isBurst = deployment.now >= this.#eventAt && deployment.now < this.#eventAt + burstMs;
      await deployment.sleep(Math.round((2_000 * random.next()) / (locks + puts) / (isBurst ? burst : 1)));
    }
  }

  async #call(client: Client, kind: 'locks' | 'puts'): Promise<void> {
    const deployment = this.#deployment;
    const key = `${kind}/${this.#made[kind]++}`.padEnd(this.#cell.load.keyLength ?? 0, '-');
    const startedAt = deployment.now;
    const end = (): void => {
      if (!this.#waiting.delete(end)) return;
      const tookMs = deployment.now - startedAt;
      if (kind === 'locks') this.#raise('longest lock, ms', tookMs);
      if (tookMs > this.#slowMs) this.#noteTrouble();
    };
    this.#waiting.add(end);
    try {
      await (kind === 'locks' ? deployment.product.lock(client, key, async () => end()) : client.put(key, 'paid'));
    } catch {
      this.#figures['failed calls']++;
      this.#noteTrouble();
    }
    end();
  }

  async #sample(): Promise<never> {
    const deployment = this.#deployment;
    for (;;) {
      await deployment.sleep(sampleMs);
      const { now } = deployment;
      for (const { settings, view, machine } of this.#processes) {
        const ageMs = machine.isPaused ? 0 : now - (this.#settingTimes[settings.value.number] ?? now);
        this.#raise('age of a setting, ms', ageMs);
        if (ageMs > this.#slowMs) this.#noteTrouble();
        if (now < this.#eventAt && view.state.state !== 'synced') this.#figures['stale without cause, ms'] += sampleMs;
      }
    }
  }

  /** Time above which a call or a setting counts as trouble. */
  get #slowMs(): number {
    return 1_500 + 8 * this.#cell.roundTripMs;
  }

  #noteTrouble(): void {
    this.#raise('until all is well, ms', this.#deployment.now - this.#eventAt);
  }

  #raise(name: keyof Figures, value: number): void {
    this.#figures[name] = Math.max(this.#figures[name], value);
  }
}
