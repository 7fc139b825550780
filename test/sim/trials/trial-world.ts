import { KV, TxnRequest } from '@conclave/protocol';
import { config } from '@conclave/recipes';
import { operations, type StagedRun, type TrialState } from '@conclave/recipes/operations';
import { type Client, prefix, type WatchEvent } from '@conclave/sdk';
import { cluster, Random, type TestCluster } from '@conclave/testing';
import type { Connection } from '@conclave/wire';
import { vi } from 'vitest';
import { z } from 'zod';
import { SimulatedCalls } from '../../../packages/testing/src/simulated-calls.ts';
import { unanswered } from '../checks/unanswered.ts';

export const path = 'http.timeoutMs';
export const layer = 'conclave/config/1/service/default/cart/';
export const sharedKey = `conclave/config/1/shared/${path}`;
export const trialKey = `${layer}.trial/note/by`;
export const defaultValue = 1_000;
export const triedValue = 50;
/** Most processes in each stage. */
export const stageSizes: readonly number[] = [1, 3, Number.POSITIVE_INFINITY];

const fleetSize = 5;
const soakMs = 3_000;
/** Time from which a fault may cost a lease of 10 s. */
const longMs = 4_000;
const harms = ['verify', 'refusal', 'crash', 'block', 'check'] as const;

/** Process of the service. */
export interface Member {
  readonly client: Client;
  /** Values that it has used, in order. */
  readonly seen: number[];
  isUp: boolean;
  isClosed: boolean;
  /** Set once the value has blocked its event loop. */
  isBlocked?: boolean;
  /** Set if it had a reason to drop the value by itself. */
  isStruck: boolean;
  /** Set once it has got the value from the trial. */
  hasTried?: boolean;
}

/** Fleet on three members, with an operator who runs a trial, and a second one who interferes. */
export class TrialWorld implements AsyncDisposable {
  readonly random: Random;
  readonly members: Member[] = [];
  /** Whole history of the store. */
  readonly events: WatchEvent[] = [];
  readonly findings: string[] = [];
  /** Ends of the trial that the store has confirmed to the second operator. */
  readonly confirmed: { readonly action: string; readonly revision: string }[] = [];
  /** Effect of the value; undefined if it is good. */
  readonly harm: (typeof harms)[number] | undefined;
  /** Number of processes that bear the value. The next ones do not. */
  readonly spared: number;
  c!: TestCluster;
  runner!: Client;
  other!: Client;
  trial: StagedRun<TrialState> | undefined;
  /** Called before each request of the runner, and after each answer. */
  onStep: (moment: 'request' | 'answer', isLastWrite: boolean) => void = () => undefined;
  /** Time for which the runner's next request is under way. */
  nextDelayMs = 0;
  /** Number of the runner's next writes that get no answer. */
  #unansweredWrites = 0;
  readonly #harmAfterMs: number;
  readonly #pending: Promise<unknown>[] = [];
  #observer!: Client;

  private constructor(seed: number) {
    this.random = new Random(seed);
    this.harm = this.random.chance(0.4) ? this.random.pick(harms) : undefined;
    this.spared = this.harm === 'check' || this.harm === 'refusal' ? 0 : this.random.pick([0, 0, 1, 2]);
    this.#harmAfterMs = this.spared === 0 ? this.random.pick([0, this.random.below(soakMs - 500)]) : 0;
  }

  static async open(seed: number): Promise<TrialWorld> {
    const world = new TrialWorld(seed);
    await world.#open(seed);
    return world;
  }

  /** Runs the trial to its end. Resolves with undefined if it does not begin. */
  async runTrial(): Promise<TrialState | undefined> {
    const options = { stages: [1, 3, '100%'], soakMs, check: () => this.harm !== 'check' };
    const { trials } = operations(this.runner, { by: 'ada' });
    this.trial = await trials.start('cart', { [path]: triedValue }, options).catch(() => undefined);
    return await this.trial?.result;
  }

  /** Runs something beside the trial. Its calls may fail, because the history shows what they have done. */
  meanwhile(work: () => unknown): void {
    this.#pending.push(
      this.sleep(0)
        .then(work)
        .catch(() => undefined),
    );
  }

  loseAnswers(writes: number): void {
    this.#unansweredWrites += writes;
  }

  /** Resolves once all faults have ended. */
  async calm(): Promise<void> {
    while (this.#pending.length > 0) await this.#pending.shift();
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => void this.c.runtime.timer(ms, resolve));
  }

  /** Waits for the length of a fault, which is sometimes longer than a lease. */
  async lasting(struck: readonly Member[] = []): Promise<void> {
    const ms = this.random.pick([this.random.below(300), this.random.below(longMs), longMs + this.random.below(30_000)]);
    if (ms >= longMs) for (const member of struck) member.isStruck = true;
    await this.sleep(ms);
  }

  /** Returns a running process, mostly one that has the value. */
  pickMember(): Member {
    const running = this.members.filter(({ isUp, isClosed }) => isUp && !isClosed);
    const trying = running.filter(({ hasTried }) => hasTried);
    return this.random.pick(trying.length > 0 && this.random.chance(0.7) ? trying : running);
  }

  /** Kills a process, and starts another in its place, as a supervisor does. */
  crash(member: Member): void {
    if (!member.isUp) return;
    member.isUp = false;
    this.c.crash(member.client);
    this.meanwhile(() => this.sleep(500).then(() => this.addMember()));
  }

  /** Compacts all that the record of the history has. */
  compact(): Promise<unknown> {
    return this.#observer.compact(this.events.at(-1)?.revision ?? 1n);
  }

  async addMember(): Promise<void> {
    const client = await this.c.client({ log: false, deadlineMs: 120_000 });
    const member: Member = { client, seen: [], isUp: true, isClosed: false, isStruck: false };
    const timeoutMs = z.number().refine((value) => value !== triedValue || this.harm !== 'refusal');
    const schema = z.object({ http: z.object({ timeoutMs: timeoutMs.default(defaultValue) }).prefault({}), other: z.number().default(0) });
    let harmedAt = Number.POSITIVE_INFINITY;
    const verify = (): boolean => this.harm !== 'verify' || this.c.runtime.monotonic() < harmedAt;
    const settings = await config(client, 'cart', { schema, report: true, verify });
    this.members.push(member);
    const values = settings.select(({ http }) => http.timeoutMs);
    values.subscribe((value) => {
      member.seen.push(value);
      if (settings.why(path)?.trial === undefined) return;
      if (member.hasTried) this.findings.push('a process has joined the trial twice');
      this.#noteTried(member);
      if (this.harm === undefined || this.members.filter(({ hasTried }) => hasTried).length <= this.spared) return;
      member.isStruck = true;
      harmedAt = this.c.runtime.monotonic() + this.#harmAfterMs;
      const strike = (): void => void (member.seen.at(-1) === triedValue && this.#strike(member));
      if (this.#harmAfterMs === 0) strike();
      else client.runtime.timer(this.#harmAfterMs, strike);
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const client of [this.runner, this.other, this.#observer, ...this.members.map((one) => one.client)]) this.c.crash(client);
    await this.c.close();
  }

  async #open(seed: number): Promise<void> {
    this.c = await cluster({ size: 3, seed, delayMs: [1, 8] });
    this.runner = await this.#tappedClient();
    this.other = await this.c.client({ log: false });
    this.#observer = await this.c.client({ log: false });
    this.#observer.watch(prefix('conclave/')).subscribe((event) => this.events.push(event));
    await this.c.run(async () => {
      await this.sleep(500);
      if (this.random.chance(0.5)) await this.other.put(sharedKey, '900');
      if (this.random.chance(0.5)) await operations(this.other).config.set('cart', path, 800);
      await Promise.all(Array.from({ length: fleetSize }, () => this.addMember()));
      await this.sleep(500);
    });
  }

  #strike(member: Member): void {
    if (this.harm === 'crash') this.crash(member);
    if (this.harm !== 'block') return;
    this.c.pause(member.client);
    member.isBlocked = true;
    this.meanwhile(() => this.sleep(this.random.below(25_000)).then(() => this.crash(member)));
  }

  #noteTried(member: Member): void {
    member.hasTried = true;
    const stage = this.trial?.state.stage ?? 1;
    const count = this.members.filter(({ hasTried, isClosed }) => hasTried && !isClosed).length;
    if (count > (stageSizes[stage - 1] as number)) this.findings.push(`${count} processes have got the value in stage ${stage}`);
  }

  async #tappedClient(): Promise<Client> {
    const { transportOf } = SimulatedCalls.prototype;
    const tap = (connection: Connection): Connection => this.#tap(connection);
    using _ = vi.spyOn(SimulatedCalls.prototype, 'transportOf').mockImplementation(function (this: SimulatedCalls, machine) {
      const transport = transportOf.call(this, machine);
      return (address) => tap(transport(address));
    });
    return await this.c.client({ log: false });
  }

  /** An unanswered write is dropped, arrives at once, or arrives after later requests. */
  #tap(connection: Connection): Connection {
    const unary = connection.unary.bind(connection);
    const { runtime } = this.c;
    connection.unary = (method, request, options, done) => {
      const bytes = request.slice();
      const { success = [], failure = [] } = method === KV.methods.txn.path ? TxnRequest.decode(bytes) : {};
      const isWrite = [...success, ...failure].some((one) => one.requestRange === undefined);
      const isLastWrite = success.length > 1 && success.some((one) => one.requestDeleteRange !== undefined);
      this.onStep('request', isLastWrite);
      const send = (): ReturnType<Connection['unary']> =>
        unary(method, bytes, options, (end, response) => {
          done(end, response);
          this.onStep('answer', isLastWrite);
        });
      const slowMs = this.nextDelayMs;
      this.nextDelayMs = 0;
      if (slowMs > 0) {
        let call: ReturnType<typeof send> | undefined;
        const sent = (): ReturnType<typeof send> => {
          call ??= send();
          return call;
        };
        this.runner.runtime.timer(slowMs, sent);
        return { cancel: () => sent().cancel() };
      }
      if (!isWrite || this.#unansweredWrites === 0) return send();
      this.#unansweredWrites--;
      const delayMs = this.random.pick([-1, 0, 0, this.random.below(1_000), this.random.below(15_000)]);
      const deliver = (): unknown =>
        connection.state === 'ready' && unary(method, bytes, { deadline: runtime.monotonic() + 3_000 }, () => undefined);
      if (delayMs >= 0) this.meanwhile(() => this.sleep(delayMs).then(deliver));
      this.runner.runtime.timer(1 + this.random.below(50), () => done(unanswered, undefined));
      return { cancel: () => undefined };
    };
    return connection;
  }
}
