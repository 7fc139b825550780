import { type Client, type ConnectOptions, connect, preload } from '@conclave/sdk';
import { type ConclaveServer, type ServerOptions, startServer } from '@conclave/server';
import { VirtualRuntime } from '@conclave/testing';
import { type Loopback, type LoopbackServer, loopback } from '@conclave/wire';

/** Servers in memory and in virtual time. Unlike a member of a test cluster, a server that starts again has lost its data. */
export class VirtualStore {
  readonly time = new VirtualRuntime();
  readonly #loopback = loopback({ runtime: this.time });
  readonly #served: LoopbackServer[] = [];
  readonly #network: Loopback = {
    transport: this.#loopback.transport,
    serve: (address, routes) => {
      const served = this.#loopback.serve(address, routes);
      this.#served.push(served);
      return served;
    },
  };
  readonly #servers = new Map<string, ConclaveServer>();
  readonly #clients: Client[] = [];

  run<T>(work: Promise<T>): Promise<T> {
    return this.time.run(work, { deadlineMs: 600_000 });
  }

  async start({ name = 'store', ...options }: ServerOptions = {}): Promise<void> {
    const { time: runtime } = this;
    await this.stop(name);
    this.#servers.set(name, await this.run(startServer({ name, runtime, network: this.#network, log: false, bcryptCost: 4, ...options })));
  }

  async stop(name = 'store'): Promise<void> {
    const server = this.#servers.get(name);
    this.#servers.delete(name);
    if (server !== undefined) await this.run(server.close());
  }

  /** Holds back all messages until {@link VirtualStore.heal}. */
  partition(): void {
    for (const served of this.#served) served.partition();
  }

  heal(): void {
    for (const served of this.#served) served.heal();
  }

  /** Connects without the option `log`. */
  async connect(options: ConnectOptions = {}): Promise<Client> {
    await preload();
    const client = await this.run(connect({ endpoints: 'store', runtime: this.time, transport: this.#network.transport, ...options }));
    this.#clients.push(client);
    return client;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.run(Promise.all(this.#clients.map((client) => client.close())));
    for (const name of [...this.#servers.keys()]) await this.stop(name);
  }
}
