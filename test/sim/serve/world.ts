import { type Random, VirtualRuntime } from '@conclave/testing';
import { type LinkState, type Machine, SimulatedCalls, SimulatedPeers } from '@conclave/testing/simulation';
import { newSecret, Secret } from '../../../packages/server/src/serve/credentials/secret.ts';
import type { Answer } from '../../../packages/server/src/serve/status/report.ts';
import { Crossings } from '../../../packages/server/test/index-check.ts';
import { Findings } from '../checks/findings.ts';
import { randomOf } from '../plan.ts';
import { Trace } from '../world/trace.ts';
import { Checks } from './checks.ts';
import { Operator } from './operator.ts';
import type { ServePlan } from './plan.ts';
import { electionMs, type Setup, Site } from './site.ts';
import { Truth } from './truth.ts';
import type { Rows } from './volume.ts';

export const oldSecret: Secret = new Secret(newSecret(1));
export const nextSecret: Secret = new Secret(newSecret(2));
export const addresses: readonly string[] = ['a', 'b', 'c', 'd', 'e'];

/** Steps of `serve` at which faults are aimed. */
export const steps = ['a write of serve.json', 'the founding', 'a new log', 'a proposed change', 'a change of the members'] as const;
export type Step = (typeof steps)[number];
/** The members' packets, and the machines' reports. */
export type Port = 'peer' | 'status';

interface BackupFile {
  readonly clusterId: string;
  readonly revision: number;
  readonly rows: Rows;
  /** Only the operator knows that a clone has written it. */
  readonly isOfClone?: boolean;
}

/** Machines, networks and recorders of one run of `conclave serve`. */
export class ServeWorld {
  readonly plan: ServePlan;
  readonly time: VirtualRuntime;
  readonly findings: Findings;
  readonly trace: Trace = new Trace();
  /** Number of times that each fault and each path of `serve` was reached. */
  readonly reached: Crossings = new Crossings();
  readonly calls: SimulatedCalls;
  readonly peers: SimulatedPeers;
  readonly truth: Truth = new Truth(this);
  readonly checks: Checks = new Checks(this);
  readonly operator: Operator;
  /** The backup folder, which all machines share: the ids of the clusters that it has backups of. */
  readonly backups = new Set<string>();
  /** The backups themselves, if the operator may restore them. */
  readonly backupFiles: BackupFile[] = [];
  /** Machines that have been set up and not given up, twins included. */
  sites: readonly Site[] = [];
  isFaulty = true;
  onStep: (site: Site, step: Step) => void = () => undefined;
  onPortOpened: (site: Site) => void = (site) => void this.operator.tryWithoutLogin(site);
  readonly #random: Random;
  readonly #byMachine = new Map<Machine, Site>();
  /** Number of faults that block each way. */
  readonly #blocked = new Map<string, number>();

  constructor(plan: ServePlan, isVerbose: boolean) {
    this.plan = plan;
    this.time = new VirtualRuntime({ seed: plan.seed, sharesTurns: true });
    this.findings = new Findings(() => this.time.monotonic(), isVerbose);
    this.#random = randomOf(plan.seed, 'reports');
    this.calls = new SimulatedCalls(this.time);
    this.peers = new SimulatedPeers({
      random: randomOf(plan.seed, 'peers'),
      link: (from, to) => this.#link('peer', from, to),
      onSend: (packet, from) => {
        if (!plan.hasMistakes) this.checks.onPacket(this.#siteOn(from), packet);
      },
      onArrival: (bytes, from, to) => {
        // Salts and tokens are not drawn from the seed, so only the lengths repeat.
        this.trace.note(bytes.length, this.time.monotonic());
        this.truth.hear(this.#siteOn(from), this.#siteOn(to));
      },
    });
    this.operator = new Operator(this);
  }

  /** Machines without their twins. */
  get originals(): readonly Site[] {
    return this.sites.filter(({ isTwin }) => !isTwin);
  }

  /** Sets up a machine with an empty disk, and starts it after `delayMs`. */
  add(setup: Setup, delayMs: number, name: string = setup.address): Site {
    const site = new Site(this, setup, name);
    this.sites = [...this.sites, site];
    this.#byMachine.set(site.machine, site);
    site.crash('power', delayMs);
    return site;
  }

  /** Counts an event, and shows it in the logs of `--verbose`. */
  count(what: string, where: Site | string = 'all'): void {
    this.reached.add(what);
    this.findings.logOf(typeof where === 'string' ? where : where.machine.name, () => false).info({}, `*** ${what}`);
  }

  /** Blocks one direction between two machines, until the result is called. */
  block(port: Port, from: Site, to: Site): () => void {
    const way = `${port} ${from.machine.name} ${to.machine.name}`;
    const change = (by: number): void => void this.#blocked.set(way, (this.#blocked.get(way) ?? 0) + by);
    change(1);
    return () => change(-1);
  }

  /** Asks for a report. It is made when the question arrives, so it is old when it returns. Twins share their name at random. */
  ask(from: Site, address: string): Promise<Answer> {
    const named = this.sites.filter((site) => site.address === address);
    const asker = from.machine.process;
    return new Promise((resolve) => {
      const timeout = asker?.timer(2 * electionMs, () => resolve({ problem: 'does not answer' }));
      const answer = (text: string): void => {
        // An answer that arrives after a restart would let the dead process finish its round.
        if (from.machine.process !== asker) return;
        timeout?.cancel();
        resolve(JSON.parse(text) ?? { problem: 'is starting' });
      };
      const to = named.length === 0 ? undefined : this.#random.pick(named);
      if (to?.machine.isUp !== true) {
        // A machine without power refuses no connection.
        if (this.#random.chance(0.7)) from.machine.arrive(1, () => answer('{"problem":"does not answer"}'));
        return;
      }
      this.#carry(from, to, () => {
        const text = JSON.stringify(to.supervisor?.report() ?? null);
        this.#carry(to, from, () => answer(text));
      });
    });
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => void this.time.timer(ms, resolve));
  }

  onWritten(site: Site): void {
    this.truth.readStateFile(site);
    if (site.member?.founders !== undefined && !site.member.hasLog) this.onStep(site, 'the founding');
  }

  onLogCreated(site: Site): void {
    if (!this.plan.hasMistakes) this.checks.onLogCreated(site);
    this.onStep(site, 'a new log');
  }

  onCommit(site: Site, rows: Rows): void {
    if (this.plan.hasMistakes) return;
    const before = this.truth.clusterOf(site)?.members;
    const after = this.truth.readRows(site, rows);
    if (before !== undefined && after !== undefined) this.checks.onMembers(site, before, after);
  }

  latestBackup(clusterId: string): BackupFile | undefined {
    return this.backupFiles.filter((file) => file.clusterId === clusterId).sort((a, b) => b.revision - a.revision)[0];
  }

  #siteOn(machine: Machine): Site {
    return this.#byMachine.get(machine)!;
  }

  #carry(from: Site, to: Site, arrive: () => void): void {
    const { isCut, loss } = this.#link('status', from.machine, to.machine);
    if (isCut || this.#random.chance(loss)) return;
    const delayMs = this.isFaulty ? this.#random.next() ** 3 * this.plan.reportDelayMs : 0;
    to.machine.arrive(1 + Math.floor(delayMs), arrive);
  }

  #link(port: Port, from: Machine, to: Machine): LinkState {
    if (!this.isFaulty) return fine;
    return { isCut: (this.#blocked.get(`${port} ${from.name} ${to.name}`) ?? 0) > 0, ...this.plan.network };
  }
}

const fine: LinkState = { isCut: false, loss: 0, duplication: 0, delayMs: [1, 1] };
