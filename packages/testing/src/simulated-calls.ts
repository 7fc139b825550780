import {
  type CallOptions,
  type Connection,
  KnownOptions,
  type Loopback,
  type LoopbackServer,
  loopback,
  type Routes,
  type Runtime,
  type Transport,
} from '@conclave/wire';
import type { Machine } from './machine.ts';
import type { VirtualRuntime } from './virtual-runtime.ts';

const knownOptions = new KnownOptions<SimulatedCallsOptions>('SimulatedCalls', { delayMs: true, highWaterMark: true });

export interface SimulatedCallsOptions {
  /**
   * One-way delay in milliseconds, requested for every batch of messages. Messages stay in order, as in a TCP connection.
   * Default: 1.
   */
  readonly delayMs?: (client: Machine, address: string) => number;
  /** Buffered bytes per stream and direction from which on a writer must wait. Default: as in `loopback`. */
  readonly highWaterMark?: number;
}

/**
 * The network between simulated clients and members. The address of a member is the name of its machine. Each pair of
 * client and member has its own link, which can be partitioned or cut. A paused machine sends and receives nothing, and
 * the connections of a dead process break.
 *
 * @example
 * const calls = new SimulatedCalls(time);
 * await startServer({ runtime: server.boot(), name: server.name, network: calls.networkOf(server) });
 * const client = await connect({ runtime: app.boot(), endpoints: server.name, transport: calls.transportOf(app) });
 * calls.partition(app, server); // no messages until heal
 */
export class SimulatedCalls {
  readonly #time: VirtualRuntime;
  readonly #options: SimulatedCallsOptions;
  readonly #machines = new Map<string, Machine>();
  readonly #links = new Map<string, Link>();
  readonly #served = new Map<Machine, Routes>();

  constructor(time: VirtualRuntime, options: SimulatedCallsOptions = {}) {
    knownOptions.check(options);
    this.#time = time;
    this.#options = options;
  }

  /** Returns the network for the server on this machine. */
  networkOf(server: Machine): Loopback {
    this.#know(server);
    return {
      transport: this.transportOf(server),
      serve: (address, routes) => this.#serve(server, address, routes),
    };
  }

  /** Returns the network for the client on this machine. */
  transportOf(client: Machine): Transport {
    this.#know(client);
    const { process } = client;
    return (address): Connection => {
      const connection = this.#link(client, address).connect();
      // A dead process may still run briefly, but must not reach anyone.
      if (client.process !== process) connection.close();
      return connection;
    };
  }

  /** Holds back all messages between client and server, in both directions, until {@link heal} is called as many times. */
  partition(client: Machine, server: Machine): void {
    this.#link(client, server.name).hold();
  }

  heal(client: Machine, server: Machine): void {
    this.#link(client, server.name).release();
  }

  /** Breaks the connections between client and server. Messages in transit are lost. */
  cut(client: Machine, server: Machine): void {
    this.#link(client, server.name).server?.cut();
  }

  #serve(server: Machine, address: string, routes: Routes): LoopbackServer {
    if (address !== server.name) throw new Error(`machine ${server.name} cannot serve as ${address}`);
    const links = (): Link[] => [...this.#links.values()].filter((link) => link.address === address);
    this.#served.set(server, routes);
    for (const link of links()) link.serve(routes);
    const servers = (): LoopbackServer[] => links().flatMap((link) => link.server ?? []);
    return {
      address,
      close: async (graceMs, reason) => {
        if (this.#served.get(server) === routes) this.#served.delete(server);
        await Promise.all(links().map((link) => link.withdraw(routes, graceMs, reason)));
      },
      cut: () => {
        for (const one of servers()) one.cut();
      },
      partition: () => {
        for (const link of links()) link.hold();
      },
      heal: () => {
        for (const link of links()) link.release();
      },
    };
  }

  #link(client: Machine, address: string): Link {
    const name = `${client.name} ${address}`;
    let link = this.#links.get(name);
    if (link === undefined) {
      const server = this.#machines.get(address);
      link = new Link(this.#time, client, address, this.#options);
      this.#links.set(name, link);
      if (client.isPaused) link.hold();
      if (server?.isPaused) link.hold();
      const routes = server && this.#served.get(server);
      if (routes !== undefined) link.serve(routes);
    }
    return link;
  }

  #know(machine: Machine): void {
    if (this.#machines.get(machine.name) === machine) return;
    if (this.#machines.has(machine.name)) throw new Error(`there are two machines ${machine.name}`);
    this.#machines.set(machine.name, machine);
    const own = (): Link[] => [...this.#links.values()].filter((link) => link.client === machine || link.address === machine.name);
    let isPaused = machine.isPaused;
    const release = (): void => {
      if (isPaused) for (const link of own()) link.release();
      isPaused = false;
    };
    machine.observe({
      paused: () => {
        isPaused = true;
        for (const link of own()) link.hold();
      },
      resumed: release,
      killed: () => {
        this.#served.delete(machine);
        for (const link of own()) link.broken(machine);
        release();
      },
    });
  }
}

/** The link between a client machine and an address. */
class Link {
  readonly client: Machine;
  readonly address: string;
  server: LoopbackServer | undefined;
  readonly #time: VirtualRuntime;
  readonly #net: Loopback;
  readonly #connections = new Set<Connection>();
  #routes: Routes | undefined;
  #holds = 0;

  constructor(time: VirtualRuntime, client: Machine, address: string, { delayMs = () => 1, highWaterMark }: SimulatedCallsOptions) {
    this.client = client;
    this.address = address;
    this.#time = time;
    const runtime: Runtime = {
      monotonic: () => time.monotonic(),
      boot: () => time.boot(),
      wall: () => time.wall(),
      timer: (ms, callback) => time.timer(ms, callback),
      // The loopback delivers at the end of a turn. This adds the network delay.
      endOfTurn: (callback) => {
        const delay = delayMs(client, address);
        if (delay > 0) time.timer(delay, callback);
        else time.endOfTurn(callback);
      },
      random: () => time.random(),
      log: time.log,
    };
    this.#net = loopback({ runtime, ...(highWaterMark !== undefined && { highWaterMark }) });
  }

  connect(): Connection {
    const connection = this.#net.transport(this.address);
    const unary = connection.unary.bind(connection);
    const stream = connection.stream.bind(connection);
    connection.unary = (path, request, options, done) => unary(path, request, this.#onSharedClock(options), done);
    connection.stream = (path, options, receiver) => stream(path, this.#onSharedClock(options), receiver);
    this.#connections.add(connection);
    connection.onState((state) => {
      if (state === 'closed') this.#connections.delete(connection);
    });
    return connection;
  }

  /** Converts the deadline of a call from the client's clock, which may have drifted. A real call carries the time that is left. */
  #onSharedClock(options: CallOptions): CallOptions {
    const driftMs = this.#time.monotonic() - this.client.monotonic();
    return options.deadline === undefined || driftMs === 0 ? options : { ...options, deadline: options.deadline + driftMs };
  }

  serve(routes: Routes): void {
    this.#routes = routes;
    this.server = this.#net.serve(this.address, routes);
    if (this.#holds > 0) this.server.partition();
  }

  async withdraw(routes: Routes, graceMs: number, reason: string): Promise<void> {
    const { server } = this;
    if (this.#routes !== routes || server === undefined) return;
    await server.close(graceMs, reason);
    server.heal();
    if (this.server === server) this.server = undefined;
  }

  /** Called when the process on either side has died. */
  broken(machine: Machine): void {
    if (machine === this.client) {
      for (const connection of [...this.#connections]) connection.close();
    } else {
      this.server?.cut();
      void this.server?.close(0, '');
      // Messages that were held back, above all connection attempts, now find no server.
      this.server?.heal();
      this.server = undefined;
      this.#routes = undefined;
    }
  }

  hold(): void {
    this.#holds += 1;
    if (this.#holds === 1) this.server?.partition();
  }

  release(): void {
    this.#holds -= 1;
    if (this.#holds === 0) this.server?.heal();
  }
}
