import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { cpuOf, quantile } from '../figures.ts';
import { type Counts, lostLease, type Report } from './orders.ts';
import type { Store } from './store.ts';
import type { Workers } from './workers.ts';

export const phaseNames = ['ticks', 'rest', 'setting', 'leader', 'restart', 'overload'] as const;
export type PhaseName = (typeof phaseNames)[number];

export interface PhasesOptions {
  readonly store: Store;
  readonly workers: Workers;
  readonly clients: number;
  readonly isLight: boolean;
  /** Repetitions of the setting and of each fault. */
  readonly rounds: number;
  /** Length of the phases at rest and with ticks. */
  readonly ms: number;
  /** Time after which a phase gives up waiting for the clients. */
  readonly limitMs: number;
  /** Receives the figures of a phase or round, and counts by name that the table has no rows for. */
  readonly record: (phase: string, figures: Counts, details?: Readonly<Record<string, Counts>>) => void;
}

interface Sample {
  readonly atMs: number;
  readonly serversUs: number;
  readonly clientsUs: number;
  readonly report: Report;
}

/** The default TTL of a registration, and the time that a new leader adds and takes to revoke a lease. */
const expiryMs = 10_000 + 2_000;
const pollMs = 250;
/** Names of what a client sends as time passes, whatever happens. */
const periodic = new Set(['LeaseKeepAlive', 'ping', 'probe', 'watch progress']);

/** Takes one fleet through the phases. A phase throws if the fleet is not whole within the limit. */
export class Phases {
  readonly #options: PhasesOptions;
  #isTicking = false;
  #setting = 0;

  constructor(options: PhasesOptions) {
    this.#options = options;
  }

  async start(isTicking: boolean): Promise<void> {
    const { workers, clients, limitMs, record } = this.#options;
    const from = await this.#sample();
    this.#isTicking = isTicking;
    workers.send({ kind: 'start', isTicking });
    await this.#until(async () => (await workers.report()).ready === clients, 2 * limitMs);
    const to = await this.#sample();
    const { ready, failedStarts } = to.report;
    const figures = { seconds: (to.atMs - from.atMs) / 1_000, 'clients not up': clients - ready, 'failed starts': sum(failedStarts) };
    record('start', { ...figures, ...this.#cost(from, to) }, { ...this.#details(from, to), 'failed starts': failedStarts });
    if (ready < clients) throw new Error(`only ${ready} of ${clients} clients came up`);
  }

  async run(phase: PhaseName): Promise<void> {
    if (phase === 'ticks' || phase === 'rest') await this.#steady(phase);
    else if (phase === 'setting') await this.#settings();
    else if (phase === 'overload') await this.#overload();
    else await this.#faults(phase);
  }

  /** Opens schedules that tick every 10 s, or schedules that do not tick during the run. */
  async schedule(isTicking: boolean): Promise<void> {
    const { workers, clients } = this.#options;
    if (isTicking === this.#isTicking) return;
    this.#isTicking = isTicking;
    workers.send({ kind: 'schedule', isTicking });
    if (!(await this.#until(async () => (await workers.report()).ready === clients))) throw new Error('the schedules were not replaced');
  }

  async #steady(phase: 'ticks' | 'rest'): Promise<void> {
    const { store, workers, clients, ms, record } = this.#options;
    // Lets the members finish the work that the last phase left.
    await sleep(5_000);
    const from = await this.#sample();
    await sleep(ms);
    const to = await this.#sample();
    const elapsedMs = to.atMs - from.atMs;
    const figures = {
      "servers' CPU, % of a core": (to.serversUs - from.serversUs) / elapsedMs / 10,
      "clients' CPU, % of a core": (to.clientsUs - from.clientsUs) / elapsedMs / 10,
      'requests of a client in 10 s': (requestsBetween(from, to) / clients) * (10_000 / elapsedMs),
      "servers' memory, MB": megabytesOf(store.pids),
      "clients' memory, MB": megabytesOf(workers.pids),
      ...(phase === 'ticks' && { 'runs in 10 s': (to.report.runs - from.report.runs) * (10_000 / elapsedMs) }),
    };
    record(phase, figures, this.#details(from, to));
  }

  async #settings(): Promise<void> {
    const { clients, rounds, record } = this.#options;
    for (let round = 0; round < rounds; round++) {
      const from = await this.#quietSample();
      const delays = await this.#change();
      const to = await this.#quietSample();
      const figures = {
        'reaches 50 %, ms': quantile(delays, 0.5),
        'reaches 99 %, ms': quantile(delays, 0.99),
        'requests of a client, without renewals': requestsBetween(from, to, periodic) / clients,
      };
      record('setting', figures, this.#details(from, to));
      assertReached(delays);
    }
  }

  async #faults(phase: 'leader' | 'restart'): Promise<void> {
    const { store, clients, isLight, rounds, record } = this.#options;
    const first = await this.#sample();
    let lostInAll = 0;
    for (let round = 0; round < rounds; round++) {
      if (!(await this.#until(async () => (await store.registrations()).size >= clients))) throw new Error('registrations stay away');
      const before = await store.registrations();
      const from = await this.#sample();
      await store.crash(phase === 'leader' ? 'leader' : 'all');
      const backAtMs = performance.now();
      const delays = await this.#change();
      await sleep(Math.max(0, backAtMs + expiryMs - performance.now()));
      const after = await store.registrations();
      const to = await this.#sample();
      const lost = [...before].filter((registration) => !after.has(registration)).length;
      lostInAll += lost;
      const figures = {
        'registrations lost': lost,
        'members are back, s': (backAtMs - from.atMs) / 1_000,
        'then a setting reaches 99 %, ms': quantile(delays, 0.99),
      };
      record(phase, { ...figures, ...this.#cost(from, to) }, this.#details(from, to));
      assertReached(delays);
      // Light clients do not register again, so the next round would lack a whole fleet.
      if (isLight && lost > 0) break;
    }
    const leases = growth(first.report.warnings, (await this.#sample()).report.warnings)[lostLease] ?? 0;
    record(phase, { 'registrations lost in all rounds': lostInAll, ...(isLight && { 'leases lost in all rounds': leases }) });
  }

  /** Pauses the clients until every lease has expired, and kills the leader meanwhile. All clients then need everything again at once. */
  async #overload(): Promise<void> {
    const { store, workers, clients, record } = this.#options;
    for (const pid of workers.pids) process.kill(pid, 'SIGSTOP');
    try {
      await store.crash('leader');
      await this.#until(async () => (await store.registrations()).size === 0);
    } finally {
      for (const pid of workers.pids) process.kill(pid, 'SIGCONT');
    }
    const from = await this.#sample();
    let registered = 0;
    await this.#until(async () => {
      // The list is large, and adds to the load.
      await sleep(2_000);
      registered = (await store.registrations()).size;
      return registered >= clients;
    });
    const to = await this.#sample();
    const figures = { 'registrations that stay away': clients - registered, 'all are back, s': (to.atMs - from.atMs) / 1_000 };
    record('overload', { ...figures, ...this.#cost(from, to) }, this.#details(from, to));
  }

  /** Changes the setting. Returns the milliseconds from the call until each client had it; Infinity for one that never did. */
  async #change(): Promise<readonly number[]> {
    const { store, workers, clients } = this.#options;
    const value = ++this.#setting;
    const calledAt = Date.now();
    await store.set(value);
    await this.#until(async () => (await workers.report(value)).arrivals.length === clients);
    const { arrivals } = await workers.report(value);
    return Array.from({ length: clients }, (_, at) => (arrivals[at] ?? Number.POSITIVE_INFINITY) - calledAt);
  }

  #cost(from: Sample, to: Sample): Counts {
    const { clients } = this.#options;
    return {
      'requests of a client': requestsBetween(from, to) / clients,
      'logins of a client': (growth(from.report.requests, to.report.requests)['Authenticate'] ?? 0) / clients,
      "servers' CPU, s": (to.serversUs - from.serversUs) / 1e6,
      "clients' CPU, s": (to.clientsUs - from.clientsUs) / 1e6,
    };
  }

  #details(from: Sample, to: Sample): Record<string, Counts> {
    const sent = Object.entries(growth(from.report.requests, to.report.requests));
    return {
      'a client sent': Object.fromEntries(sent.map(([name, amount]) => [name, amount / this.#options.clients])),
      warnings: growth(from.report.warnings, to.report.warnings),
    };
  }

  async #sample(): Promise<Sample> {
    const { store, workers } = this.#options;
    const report = await workers.report();
    const clientsUs = workers.pids.reduce((total, pid) => total + (cpuOf(pid) ?? 0), 0);
    return { atMs: performance.now(), serversUs: store.cpuUs, clientsUs, report };
  }

  /** Returns a sample once the clients have sent only periodic messages for a second, or after ten seconds. */
  async #quietSample(): Promise<Sample> {
    let last = await this.#sample();
    for (let second = 0; second < 10; second++) {
      await sleep(1_000);
      const earlier = last;
      last = await this.#sample();
      if (requestsBetween(earlier, last, periodic) === 0) break;
    }
    return last;
  }

  /** Returns false if the condition does not hold within the limit. */
  async #until(isMet: () => Promise<boolean>, limitMs = this.#options.limitMs): Promise<boolean> {
    const deadline = performance.now() + limitMs;
    while (!(await isMet())) {
      if (performance.now() > deadline) return false;
      await sleep(pollMs);
    }
    return true;
  }
}

function assertReached(delays: readonly number[]): void {
  const missing = delays.filter((delay) => !Number.isFinite(delay)).length;
  if (missing > 0) throw new Error(`a setting did not reach ${missing} clients`);
}

/** Counts calls and messages of streams. Connections and pings are no requests. */
function requestsBetween(from: Sample, to: Sample, ignored: ReadonlySet<string> = new Set()): number {
  const sent = Object.entries(growth(from.report.requests, to.report.requests));
  return sum(Object.fromEntries(sent.filter(([name]) => name !== 'connection' && name !== 'ping' && !ignored.has(name))));
}

function growth(from: Counts, to: Counts): Counts {
  const differences = Object.entries(to).map(([name, amount]) => [name, amount - (from[name] ?? 0)] as const);
  return Object.fromEntries(differences.filter(([, amount]) => amount > 0));
}

function sum(counts: Counts): number {
  return Object.values(counts).reduce((total, amount) => total + amount, 0);
}

/** Returns the anonymous memory of processes. Mapped files are left out, because the kernel can drop them. */
function megabytesOf(pids: readonly number[]): number {
  const kilobytes = pids.map((pid) => Number(/RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]));
  return kilobytes.reduce((total, one) => total + one, 0) / 1_024;
}
