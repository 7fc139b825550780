import { connect, preload } from '@conclave/sdk';
import { Machine } from '@conclave/testing/simulation';
import { type Finding, type History, recordingTransport } from '@conclave/testkit';
import { Verdict } from './checks/verdict.ts';
import { Faults } from './faults/faults.ts';
import { type Plan, randomOf } from './plan.ts';
import { Admin } from './workloads/admin.ts';
import type { RecipeCheck } from './workloads/recipe-check.ts';
import { recipeChecks } from './workloads/recipes.ts';
import { SimulatedClient } from './world/client.ts';
import type { Member } from './world/member.ts';
import { World } from './world/world.ts';

/** Result of one run. */
export interface RunResult {
  readonly findings: readonly Finding[];
  /** Hash over all events of the run, in their order. */
  readonly traceHash: string;
  readonly events: number;
  readonly simulatedMs: number;
  readonly operations: number;
  readonly answered: number;
  readonly summary: string;
  /** Number of crashes and snapshots by the work on the index of keys that they left unfinished. For `serve`: its faults and paths. */
  readonly crossings: Readonly<Record<string, number>>;
}

export interface RunOptions {
  /** Prints the logs of all machines. */
  readonly isVerbose?: boolean;
  /** Called with the recorded history, to investigate a failure. */
  readonly onHistory?: (history: History) => void;
}

/** Runs a plan: a cluster and its clients under faults, then a recovery without faults, then the checks. */
export async function simulate(plan: Plan, options: RunOptions = {}): Promise<RunResult> {
  await preload();
  return new Simulation(plan, options).run();
}

/** Time limit after the faults have ended for elections, reconnecting and catching up. */
const recoveryMs = 20_000;
/**
 * Time limit for the start. Packets are lost from the beginning, and a member publishes itself again only after the timeout of a
 * lost request.
 */
const startMs = 60_000;
/** Time limit for requests in progress when the clients stop. */
const drainMs = 30_000;

/** Default TTL of the marker of a write with `once`. */
const markerTtlMs = 600_000;

/** Time limit for a step of the check of a recipe. */
const checkMs = 120_000;

/** Time before the watches are closed. Restarted watches catch up, and pending lease expiries are delivered. */
const settlingMs = 3_000;

class Simulation {
  readonly #plan: Plan;
  readonly #world: World;
  readonly #clients: readonly SimulatedClient[];
  readonly #check: RecipeCheck | undefined;
  readonly #admin: Admin;
  readonly #faults: Faults;
  readonly #onHistory: RunOptions['onHistory'];
  /** Last errors of the members that have not served a request yet. */
  readonly #unserved = new Map<Member, string>();
  #outside: readonly Member[] = [];

  constructor(plan: Plan, options: RunOptions) {
    this.#plan = plan;
    this.#onHistory = options.onHistory;
    this.#world = new World(plan, options.isVerbose ?? false);
    this.#check = plan.recipe === undefined ? undefined : recipeChecks[plan.recipe]?.(this.#world);
    if (plan.recipe !== undefined && this.#check === undefined)
      throw new TypeError(`unknown recipe: ${plan.recipe}. Recipes: ${Object.keys(recipeChecks).join(', ')}`);
    this.#clients = Array.from({ length: plan.clients }, (_, at) => new SimulatedClient(at + 1, this.#world, this.#check));
    this.#admin = new Admin(this.#world);
    this.#faults = new Faults(this.#world, this.#clients, this.#admin);
  }

  async run(): Promise<RunResult> {
    const { time, findings, trace } = this.#world;
    const verdict = new Verdict(this.#world, this.#admin);
    try {
      for (const member of this.#world.members) member.start();
      for (const client of this.#clients) client.start();
      if (this.#losesHistory) for (const member of this.#world.members) this.#admin.observe(member);
      // From the start, because the first writes of the clients may already exceed a quota.
      if (this.#plan.quotas.length > 0) void this.#admin.keepSpace();
      await this.#phase('start', () => this.#servesAt(this.#world.members), startMs);
      this.#faults.start();
      void verdict.sampleHashes();
      await this.#faultyPhase();
      this.#heal();
      if (this.#mayOutgrowQuota) await this.#letMarkersExpire();
      const core = this.#world.members.filter((member) => !this.#outside.includes(member));
      // A member that was sick for minutes has more to catch up with.
      await this.#phase('recovery', () => this.#servesAt(core), recoveryMs * Math.max(1, this.#plan.faultyMs / 90_000));
      await time.advance(2_000);
      if (this.#check?.recovered !== undefined) await time.run(this.#check.recovered(), { deadlineMs: checkMs });
      for (const client of this.#clients) client.stop();
      if (!(await this.#until(() => this.#clients.every((client) => client.isIdle), drainMs))) {
        findings.add(
          'stuck',
          'requests did not end',
          this.#clients.filter((client) => !client.isIdle).map((client) => client.underWay),
        );
      }
      // The markers written since the recovery can exceed the quota of a member that was down.
      if (this.#mayOutgrowQuota) await time.advance(recoveryMs + markerTtlMs);
      for (const member of this.#outside) member.start();
      // The recipes write several times as much, which a slow disk needs longer to catch up with.
      await this.#phase('everybody', () => this.#servesAt(this.#world.members), (this.#check === undefined ? 1 : 4) * recoveryMs);
      await this.#finishCheck();
      if (findings.list.length === 0) await this.#drive(verdict.compareMembers());
      await time.advance(settlingMs);
      for (const client of this.#clients) client.closeWatches();
      for (const client of this.#clients) await this.#drive(client.close());
      await this.#stop();
      await this.#drive(verdict.compareLogs());
    } catch (error) {
      if (findings.list.length === 0) findings.add('simulation', error instanceof Error ? (error.stack ?? error.message) : String(error));
    }
    const history = this.#world.recorder.finish(time.monotonic());
    this.#onHistory?.(history);
    if (findings.list.length === 0) verdict.judge(history);
    const answered = history.operations.filter(({ outcome }) => outcome.status === 'ok').length;
    return {
      findings: findings.list,
      traceHash: trace.hash,
      events: trace.events,
      simulatedMs: time.monotonic(),
      operations: history.operations.length,
      answered,
      summary: this.#summary(),
      crossings: this.#world.crossings.counts,
    };
  }

  async #finishCheck(): Promise<void> {
    if (this.#check?.finish === undefined) return;
    const { time, calls, recorder, members, findings } = this.#world;
    const machine = new Machine(time, { name: 'judge', seed: this.#plan.seed, log: findings.logOf('judge', () => false) });
    const runtime = machine.boot();
    const transport = recordingTransport(calls.transportOf(machine), { recorder, client: 99, now: () => time.monotonic() });
    const client = await this.#drive(connect({ endpoints: members.map(({ name }) => name), transport, runtime, identity: false }));
    await time.run(this.#check.finish(client), { deadlineMs: checkMs });
    await this.#drive(client.close());
  }

  get #mayOutgrowQuota(): boolean {
    return this.#plan.quotas.length > 0 && this.#check?.outgrowsQuota === true;
  }

  get #losesHistory(): boolean {
    const { workload, settings, quotas } = this.#plan;
    return workload.compactionShare > 0 || settings.autoCompactionRetention > 0 || quotas.length > 0;
  }

  /** Runs the phase with faults. Ends within a second after the first finding, which leaves time for related ones. */
  async #faultyPhase(): Promise<void> {
    const { time, findings } = this.#world;
    const end = time.monotonic() + this.#plan.faultyMs;
    while (time.monotonic() < end) {
      await time.advance(Math.min(1_000, end - time.monotonic()));
      if (findings.list.length > 0) throw new Error('the run ended after its first finding');
    }
  }

  /** Ends the faults. A minority of the members may stay down, and the others must serve without them. */
  #heal(): void {
    const random = randomOf(this.#plan.seed, 'heal');
    const { members } = this.#world;
    this.#faults.heal();
    // The check of liveness promises its clients a healthy majority, and its sick member has yet to catch up.
    const outsideMost = this.#plan.recipe === 'liveness' ? 0 : Math.floor((members.length - 1) / 2);
    const outsideCount = this.#faults.replacement?.isUnderWay === true ? 0 : random.below(outsideMost + 1);
    const shuffled = members.map((member) => ({ member, by: random.next() })).toSorted((a, b) => a.by - b.by);
    this.#outside = shuffled.slice(0, outsideCount).map(({ member }) => member);
    for (const member of this.#outside) member.keepDown();
  }

  /** Pauses the clients until the markers of their writes have expired. Restarting with a larger quota would hide a stuck member. */
  async #letMarkersExpire(): Promise<void> {
    // A crashed client restarts within this time, and would otherwise keep writing.
    await this.#world.time.advance(5_000);
    for (const client of this.#clients) client.machine.pause();
    // A new leader restarts the TTL of a lease.
    await this.#world.time.advance(recoveryMs + markerTtlMs);
    for (const client of this.#clients) client.machine.resume();
  }

  /** Waits until each of the members accepts a write and returns it in a read. */
  async #servesAt(members: readonly Member[]): Promise<void> {
    for (const member of members) this.#unserved.set(member, 'not asked');
    await this.#untilReplaced();
    await Promise.all(members.map((member) => this.#serves(member)));
  }

  async #serves(member: Member): Promise<void> {
    const key = `probe/${member.name}`;
    const unanswered = new Set<string>();
    for (;;) {
      const value = `${this.#world.nextValue()}`;
      const written =
        member.server === undefined ? { error: member.isUp ? 'starting' : 'down' } : await this.#admin.put(member, key, value);
      if (!('ok' in written)) unanswered.add(value);
      const read = 'ok' in written ? await this.#admin.get(member, key) : written;
      if ('ok' in read) {
        const [kv] = read.ok.kvs;
        const seen = Buffer.from(kv?.value ?? []).toString();
        // A put that has timed out may still be applied, also after this one.
        const isLate = 'ok' in written && unanswered.has(seen) && (kv?.modRevision ?? 0) > (written.ok.header?.revision ?? Infinity);
        if (seen !== value && !isLate)
          this.#world.findings.add('stale-read', `${member.name} does not return the value that it has just written`);
        this.#unserved.delete(member);
        return;
      }
      this.#unserved.set(member, read.error);
      await this.#world.sleep(100);
    }
  }

  async #untilReplaced(): Promise<void> {
    while (this.#faults.replacement?.isUnderWay === true) await this.#world.sleep(100);
  }

  /** Simulates until `work` has ended. A timeout is a finding, and ends the run. */
  async #phase(name: string, work: () => Promise<void>, withinMs: number): Promise<void> {
    const { findings, members, time } = this.#world;
    let isDone = false;
    void work().then(() => {
      isDone = true;
    });
    const allowed = withinMs + (this.#faults.replacement?.isUnderWay === true ? 60_000 : 0);
    if (await this.#until(() => isDone, allowed)) return;
    const shown = members.map(
      (member) => `${member.name}: ${this.#unserved.get(member) ?? 'serves'}${member.server?.isLeader === true ? ', leads' : ''}`,
    );
    if (this.#faults.replacement?.isUnderWay === true) shown.push(`a replacement is in progress: ${this.#faults.replacement.step}`);
    findings.add('liveness', `${name}: not every member served within ${allowed} ms`, shown);
    throw new Error(`the phase ${name} timed out at ${time.monotonic()} ms`);
  }

  async #until(condition: () => boolean, withinMs: number): Promise<boolean> {
    const { time } = this.#world;
    const end = time.monotonic() + withinMs;
    while (!condition() && time.monotonic() < end) await time.advance(10);
    return condition();
  }

  #drive<T>(promise: Promise<T>): Promise<T> {
    return this.#world.time.run(promise, { deadlineMs: 60_000 });
  }

  async #stop(): Promise<void> {
    const { members } = this.#world;
    const stopped = Promise.all(members.map((member) => member.stop()));
    await this.#drive(stopped);
  }

  #summary(): string {
    const faults = [...this.#faults.counts].map(([kind, count]) => `${kind} ${count}`).join(', ');
    return `${this.#plan.members} members, ${this.#plan.clients} clients, ${this.#world.raft.terms} terms; ${faults}`;
  }
}
