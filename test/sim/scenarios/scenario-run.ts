import { KV, StatusCode, TxnRequest } from '@conclave/protocol';
import { type Client, connect, isConclaveError, preload } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { VirtualRuntime } from '@conclave/testing';
import { type Connection, loopback, type Transport } from '@conclave/wire';
import { unanswered } from '../checks/unanswered.ts';

/** Short program that uses one recipe. */
export interface Scenario {
  readonly name: string;
  /** Set if the recipe calls a body, which a drain must wait for. */
  readonly hasBody?: boolean;
  /** Set if only copies of unanswered requests are harmless. */
  readonly skipsDuplicates?: boolean;
  play(run: ScenarioRun): Promise<unknown>;
  /** Rejects if the other client is blocked, or finds a state that no order of the calls explains. */
  probe?(other: Client): Promise<unknown>;
}

/** Something that the client under test does or learns. */
export type Moment = 'request' | 'answer' | 'written' | 'message' | 'body' | 'step';

/** Means by which a sweep disturbs a scenario. */
export interface Disturbance {
  at?(moment: Moment, run: ScenarioRun): void;
  /** Returns true to hold the request back. The client then gets an error that proves nothing. @param send - delivers a copy */
  holdsBack?(send: () => void): boolean;
}

/** Time at which each scenario begins: 00:00:05 on the wall clock. */
const beginMs = 5_000;

function writes({ success, failure }: TxnRequest): boolean {
  return [...success, ...failure].some((one) => (one.requestTxn === undefined ? one.requestRange === undefined : writes(one.requestTxn)));
}

function isWrite(path: string, request: Uint8Array): boolean {
  const { txn, put, deleteRange } = KV.methods;
  return path === txn.path ? writes(TxnRequest.decode(request)) : path === put.path || path === deleteRange.path;
}

/** A server and two clients in virtual time, with a record of what a scenario has done. Only `client` is disturbed. */
export class ScenarioRun {
  readonly time = new VirtualRuntime();
  client!: Client;
  other!: Client;
  /** Names of the bodies that have started. */
  readonly started: string[] = [];
  /** Names of the bodies that have started with a signal that was not aborted. */
  readonly unaborted: string[] = [];
  readonly running = new Set<{ readonly name: string; readonly signal: AbortSignal | undefined }>();
  /** Values that the scenario has read. */
  readonly seen: unknown[] = [];
  /** Set once a call has rejected with an unknown outcome. It may take effect at any later time. */
  isUncertain = false;
  /** Makes the scenario end before its next step. */
  isStopped = false;
  #disturbance: Disturbance = {};

  /** Calls `use` on a new run, and advances time until it has ended. */
  static async open<T>(disturbance: Disturbance, use: (run: ScenarioRun) => Promise<T>): Promise<T> {
    await preload();
    const run = new ScenarioRun();
    return run.time.run(run.#host(disturbance, use), { deadlineMs: 300_000 });
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => void this.time.timer(ms, resolve));
  }

  /** Makes a call that the scenario cannot go on without, and repeats it after an unknown outcome. */
  async need<T>(call: () => Promise<T>): Promise<T> {
    for (;;) {
      const result = await this.step(async () => ({ value: await call() }));
      if (result !== undefined) return result.value;
    }
  }

  /** Makes a call once. Resolves with undefined if its outcome is unknown. */
  async step<T>(call: () => Promise<T>): Promise<T | undefined> {
    if (this.isStopped) throw stopped;
    const result = await call().catch((error: unknown) => {
      if (!isConclaveError(error) || error.outcome !== 'unknown') throw error;
      this.isUncertain = true;
      return undefined;
    });
    this.#tell('step');
    await this.sleep(20);
    return result;
  }

  /** Makes a call, and records its result. */
  async see(call: () => Promise<unknown>): Promise<void> {
    this.seen.push(await this.step(call));
  }

  /** Acts as a body that takes a while, also if its signal aborts. No name may start twice. */
  async work(name: string, signal?: AbortSignal, ms = 50): Promise<void> {
    const body = { name, signal };
    this.started.push(name);
    if (signal?.aborted === false) this.unaborted.push(name);
    this.running.add(body);
    this.#tell('body');
    await this.sleep(ms);
    this.running.delete(body);
    this.#tell('body');
  }

  async #host<T>(disturbance: Disturbance, use: (run: ScenarioRun) => Promise<T>): Promise<T> {
    const { time: runtime } = this;
    const network = loopback({ runtime });
    const server = await startServer({ name: 'store', runtime, network, log: false });
    this.client = await connect({ endpoints: 'store', runtime, transport: this.#tapped(network.transport) });
    this.other = await connect({ endpoints: 'store', runtime, transport: network.transport });
    await this.sleep(beginMs - runtime.monotonic());
    this.#disturbance = disturbance;
    try {
      return await use(this);
    } finally {
      this.#disturbance = {};
      await Promise.all([this.client.close(), this.other.close()]);
      await server.close();
    }
  }

  #tell(moment: Moment): void {
    this.#disturbance.at?.(moment, this);
  }

  /** Reports the traffic, and delays each answer by a millisecond, so that things can happen while a request is under way. */
  #tapped(inner: Transport): Transport {
    return (address) => {
      const connection = inner(address);
      const unary: Connection['unary'] = (path, request, options, done) => {
        const bytes = request.slice();
        const isWriting = isWrite(path, bytes);
        const send = (): void => void connection.unary(path, bytes, { deadline: this.time.monotonic() + 3_000 }, () => undefined);
        this.#tell('request');
        if (isWriting && this.#disturbance.holdsBack?.(send) === true) {
          this.time.timer(1, () => done(unanswered, undefined));
          return { cancel: () => undefined };
        }
        return connection.unary(path, request, options, (end, response) => {
          if (isWriting && end.code === StatusCode.OK) this.#tell('written');
          this.time.timer(1, () => {
            done(end, response);
            this.#tell('answer');
          });
        });
      };
      const stream: Connection['stream'] = (path, options, receiver) => {
        const onMessage: typeof receiver.onMessage = (message) => {
          receiver.onMessage(message);
          this.#tell('message');
        };
        return connection.stream(path, options, {
          onMessage,
          onOpen: () => receiver.onOpen?.(),
          onDrain: () => receiver.onDrain?.(),
          onEnd: (end) => receiver.onEnd(end),
        });
      };
      return new Proxy(connection, {
        get(target, name) {
          if (name === 'unary') return unary;
          if (name === 'stream') return stream;
          const value: unknown = Reflect.get(target, name);
          return typeof value === 'function' ? value.bind(target) : value;
        },
      });
    };
  }
}

/** Ends a scenario whose run was stopped. */
export const stopped: Error = new Error('the scenario was stopped');
