// One store that can be restored to any earlier revision, with processes that read settings, in virtual time.
import { type Config, config } from '@conclave/recipes';
import { type Client, connect, del, isConclaveError, prefix, put, type WatchEvent } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { type Random, VirtualRuntime } from '@conclave/testing';
import { Machine, SimulatedCalls } from '@conclave/testing/simulation';
import type { ZodType } from 'zod';

export type Values = Readonly<Record<string, unknown>>;

export interface Program {
  readonly name: string;
  readonly application: string;
  readonly schema: ZodType<Values>;
  readonly instance?: string;
}

export interface Process {
  readonly program: Program;
  readonly machine: Machine;
  readonly client: Client;
  readonly settings: Config<Values>;
}

export class World {
  readonly time: VirtualRuntime;
  /** Writes without any check, and is never cut off. */
  raw!: Client;
  readonly #random: Random;
  readonly #calls: SimulatedCalls;
  readonly #store: Machine;
  readonly #cutOff = new Set<Machine>();
  #isRestoring = false;
  #operator: Machine | undefined;
  readonly #machines: Machine[] = [];
  /** Events of all keys, oldest first. */
  #events: WatchEvent[] = [];

  constructor(seed: number, random: Random) {
    this.time = new VirtualRuntime({ seed });
    this.#random = random;
    const delayMsMax = random.pick([2, 2, 150]);
    // No lease may expire while the history is replayed.
    this.#calls = new SimulatedCalls(this.time, { delayMs: () => (this.#isRestoring ? 0 : 1 + random.below(delayMsMax)) });
    this.#store = new Machine(this.time, { name: 'store', seed });
  }

  /** Starts the store with its history up to a revision. It then has the same revisions as a backup of that time. */
  async restore(upTo: bigint): Promise<void> {
    const history = Map.groupBy(
      this.#events.filter(({ revision }) => revision <= upTo),
      ({ revision }) => revision,
    );
    this.#events = [];
    this.#isRestoring = true;
    this.#operator?.kill();
    this.#store.kill();
    for (const machine of this.#machines) this.cutOff(machine);
    const runtime = this.#store.boot();
    await this.time.run(startServer({ name: 'store', runtime, network: this.#calls.networkOf(this.#store), log: false }));
    this.#operator = new Machine(this.time, { name: `operator-${this.#machines.length}`, seed: 1 });
    const raw = await this.#connect(this.#operator, 'operator');
    this.raw = raw;
    raw.watch(prefix(''), { startRevision: 2n }).subscribe((event) => this.#events.push(event));
    for (const events of history.values()) {
      for (const { key, kv } of events.filter(({ type, kv: { lease } }) => type === 'put' && lease !== 0n))
        await this.time.run(raw.lease.grantById(kv.lease, key.endsWith('/secret') ? 4 * 86_400 : 10));
      const writes = events.map(({ type, key, kv }) => (type === 'put' ? put(key, kv.value, { lease: kv.lease }) : del(key)));
      await this.time.run(
        raw
          .txn()
          .then(...writes)
          .commit(),
      );
    }
    this.#isRestoring = false;
    this.heal();
  }

  /** Resolves with undefined if the settings stop the start. */
  async start(program: Program): Promise<Process | undefined> {
    const { application, schema, instance } = program;
    const machine = new Machine(this.time, { name: `host-${this.#machines.length}`, seed: this.#random.below(2 ** 32) });
    const client = await this.#connect(machine, application);
    try {
      const { report } = this.#random.pick<{ report?: boolean }>([{}, { report: true }, { report: false }]);
      return { program, machine, client, settings: await this.time.run(config(client, 'cart', { schema, instance, report })) };
    } catch (error) {
      await this.time.run(client.close());
      if (isConclaveError(error, 'invalid-value')) return undefined;
      throw error;
    }
  }

  #connect(machine: Machine, application: string): Promise<Client> {
    this.#machines.push(machine);
    const link = { endpoints: 'store', runtime: machine.boot(), transport: this.#calls.transportOf(machine) };
    return this.time.run(connect({ ...link, identity: { application, host: machine.name, pid: 1 }, log: false }));
  }

  cutOff(machine: Machine): void {
    if (this.#cutOff.has(machine)) return;
    this.#cutOff.add(machine);
    this.#calls.partition(machine, this.#store);
    this.#calls.cut(machine, this.#store);
  }

  heal(): void {
    for (const machine of this.#cutOff) this.#calls.heal(machine, this.#store);
    this.#cutOff.clear();
  }

  /** Ends all machines, so that nothing runs on. */
  [Symbol.dispose](): void {
    for (const machine of [this.#store, ...this.#machines]) machine.kill();
  }
}
