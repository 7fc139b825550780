import { type Client, connect, isConclaveError } from '@conclave/sdk';
import { Machine } from '@conclave/testing/simulation';
import { HistoryRecorder, recordingTransport } from '@conclave/testkit';
import { exponential, randomOf } from '../plan.ts';
import { addresses, type ServeWorld } from './world.ts';

const keys = ['k0', 'k1', 'k2', 'k3'];
/** Mean milliseconds between the requests of a client. */
const pauseMs = 700;

/** A few clients of the SDK that log in as the user of the secret, and write and read unique values. */
export class Load {
  readonly recorder: HistoryRecorder = new HistoryRecorder();
  readonly #world: ServeWorld;
  readonly #machines: readonly Machine[];
  #lastValue = 0;

  constructor(world: ServeWorld) {
    const { plan, time } = world;
    this.#world = world;
    this.#machines = Array.from({ length: plan.clients }, (_, at) => new Machine(time, { name: `client${at}`, seed: at, quantumMs: 1 }));
  }

  /** Starts the clients with the operator's current secret. Clients that run are killed. */
  start(): void {
    for (const [at, machine] of this.#machines.entries()) void this.#work(machine, at + 1);
  }

  /** Writes at a machine and reads all keys there, which shows a lost write to the checkers. Returns false if it is refused. */
  async probe(address: string): Promise<boolean> {
    const machine = new Machine(this.#world.time, { name: `probe${++this.#lastValue}`, quantumMs: 1 });
    const client = await this.#connect(machine, 99, [address]);
    const isServed = await this.#attempt(async () => {
      await client.put('probe', `${++this.#lastValue}`);
      for (const key of keys) await client.get(key);
    });
    machine.kill();
    return isServed;
  }

  async #work(machine: Machine, number: number): Promise<void> {
    const { plan, time } = this.#world;
    const random = randomOf(plan.seed + time.monotonic(), machine.name);
    const client = await this.#connect(machine, number, addresses.slice(0, plan.sizes.at(-1)));
    const runtime = machine.process;
    while (runtime !== undefined && machine.process === runtime) {
      await new Promise<void>((resolve) => runtime.timer(exponential(random, pauseMs), resolve));
      const key = random.pick(keys);
      await this.#attempt(() => (random.chance(0.7) ? client.put(key, `${++this.#lastValue}`) : client.get(key)));
    }
  }

  #connect(machine: Machine, client: number, endpoints: readonly string[]): Promise<Client> {
    const { calls, time, operator } = this.#world;
    const runtime = machine.boot();
    const transport = recordingTransport(calls.transportOf(machine), { recorder: this.recorder, client, now: () => time.monotonic() });
    const credentials = { username: operator.secret.user, password: operator.secret.password };
    return connect({ endpoints, transport, runtime, credentials, lazy: true, deadlineMs: 3_000, identity: false });
  }

  async #attempt(request: () => Promise<unknown>): Promise<boolean> {
    try {
      await request();
      return true;
    } catch (error) {
      if (!isConclaveError(error)) this.#world.findings.add('client-crashed', String(error));
      return false;
    }
  }
}
