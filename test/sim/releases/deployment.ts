import type { Client, Credentials } from '@conclave/sdk';
import type { ConclaveServer, ServerOptions } from '@conclave/server';
import type { Disk, DiskFile } from '@conclave/server/internal';
import { Random, VirtualRuntime } from '@conclave/testing';
import { Machine, type SimulatedBackend, SimulatedCalls, SimulatedDisk, type SimulatedPeers } from '@conclave/testing/simulation';
import { type Connection, silentLog } from '@conclave/wire';
import { DistantConnection } from './distant-connection.ts';

export type Product = typeof import('./product.ts');

/** Lets a round trip take 1 ms. */
const quantumMs = 0.5;

export interface DeploymentOptions {
  readonly seed: number;
  /** Round trip between any two machines. */
  readonly roundTripMs: number;
  /** Default: 3. */
  readonly members?: number;
  /** Options of every member. Default: none. */
  readonly server?: Pick<ServerOptions, 'advertise' | 'bcryptCost' | 'initialClusterState'>;
}

export interface ClientPlace {
  /** Default: that of the deployment. */
  readonly roundTripMs?: number | undefined;
  /** Gives the client a single address, and chooses the member for each connection. Default: the client knows all members. */
  readonly balancer?: (() => Host) | undefined;
  /** Wraps each connection at the member's end. */
  readonly wrap?: ((connection: Connection) => Connection) | undefined;
  /** Default: `shop`. */
  readonly application?: string | undefined;
  /** Default: none. */
  readonly credentials?: Credentials | undefined;
}

/** A cluster of one release and its clients, in virtual time and with default options. */
export class Deployment {
  readonly product: Product;
  readonly time: VirtualRuntime;
  readonly random: Random;
  readonly calls: SimulatedCalls;
  readonly peers: SimulatedPeers;
  readonly hosts: Host[];
  /** Number of requests, messages on streams and pings that all clients have sent. */
  requests = 0;
  readonly #options: DeploymentOptions;
  /** Reaches the members without delay. */
  readonly #observer: Machine;
  #machines = 0;

  constructor(product: Product, options: DeploymentOptions) {
    const { seed, roundTripMs, members = 3 } = options;
    this.product = product;
    this.#options = options;
    this.time = new VirtualRuntime({ seed, sharesTurns: true, log: silentLog });
    this.#observer = new Machine(this.time, { name: 'observer' });
    this.random = new Random(seed);
    this.calls = new SimulatedCalls(this.time, { delayMs: () => 0 });
    const link = { isCut: false, loss: 0, duplication: 0, delayMs: [roundTripMs / 2, roundTripMs / 2] } as const;
    this.peers = new product.SimulatedPeers({ random: this.random, quantumMs, link: () => link });
    this.hosts = Array.from({ length: members }, () => new Host(this, this.#addMachine(), options.server));
  }

  get now(): number {
    return this.time.monotonic();
  }

  get leader(): Host {
    const leader = this.hosts.find(({ server }) => server?.isLeader);
    if (leader === undefined) throw new Error(`the cluster has no leader at ${this.now} ms`);
    return leader;
  }

  get follower(): Host {
    return this.hosts[(this.hosts.indexOf(this.leader) + 1) % this.hosts.length] as Host;
  }

  /** Starts the cluster, and advances time until the work is done. */
  async run<T>(work: () => Promise<T>): Promise<T> {
    // Virtual time does not wait for modules that load at their first use.
    await this.product.preload();
    await this.product.schedule(undefined, 'load', '* * * * *', () => undefined, { fixed: [] });
    return await this.time.run(Promise.all(this.hosts.map((host) => host.start())).then(work), { deadlineMs: 3_600_000 });
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.time.timer(ms, resolve));
  }

  async freeze({ machine }: { readonly machine: Machine }, ms: number): Promise<void> {
    machine.pause();
    await this.sleep(ms);
    machine.resume();
  }

  /** Connects a client on a machine of its own. */
  async connect({
    roundTripMs = this.#options.roundTripMs,
    balancer,
    wrap = (same) => same,
    application = 'shop',
    credentials,
  }: ClientPlace = {}): Promise<{ client: Client; machine: Machine }> {
    const machine = this.#addMachine();
    const runtime = machine.boot();
    const near = this.calls.transportOf(machine);
    const transport = (address: string): DistantConnection =>
      new DistantConnection(address, {
        time: this.time,
        client: machine,
        delayMs: roundTripMs / 2,
        onSend: () => this.requests++,
        open: () => {
          // An advertised address has a port.
          const [name] = address.split(':');
          const host = balancer?.() ?? (this.hosts.find((one) => one.machine.name === name) as Host);
          return { connection: wrap(near(host.machine.name)), hasCrashed: () => host.hasCrashed };
        },
      });
    const endpoints = balancer === undefined ? this.hosts.map((host) => host.machine.name) : ['balancer'];
    const identity = { application, host: machine.name, pid: 1 };
    return { client: await this.product.connect({ endpoints, transport, runtime, identity, credentials, log: silentLog }), machine };
  }

  /** Adds a machine for a further member. Start it once the cluster has that member. */
  addHost(): Host {
    const host = new Host(this, this.#addMachine(), { ...this.#options.server, initialClusterState: 'existing' });
    this.hosts.push(host);
    return host;
  }

  /** Returns the number of entries in the longest log. */
  async logEntries(): Promise<number> {
    const transport = this.calls.transportOf(this.#observer);
    let entries = 0;
    for (const { server } of this.hosts) {
      if (server === undefined) continue;
      await using client = await this.product.connect({ endpoints: server.name, transport, runtime: this.time });
      entries = Math.max(entries, Number((await client.maintenance.at(server.name).status()).raftIndex));
    }
    return entries;
  }

  #addMachine(): Machine {
    const number = ++this.#machines;
    return new Machine(this.time, { name: `m${number}`, seed: this.#options.seed * 1_000 + number, quantumMs });
  }
}

/** The machine of a member, with a disk that can be slow. */
export class Host {
  readonly machine: Machine;
  server: ConclaveServer | undefined;
  hasCrashed = false;
  /** Least duration of a flush. */
  flushMs = 0;
  /** Time before which no flush ends. */
  pausedUntil = 0;
  /** Throughput of the log. */
  bytesPerMs: number = Number.POSITIVE_INFINITY;
  readonly #deployment: Deployment;
  readonly #disk: SimulatedDisk;
  readonly #state: SimulatedBackend;
  readonly #options: DeploymentOptions['server'];
  #flushedBytes = 0;

  constructor(deployment: Deployment, machine: Machine, options: DeploymentOptions['server']) {
    this.#options = options;
    this.#deployment = deployment;
    this.machine = machine;
    const waitMs = (): number => Math.max(this.flushMs, this.pausedUntil - deployment.now);
    this.#disk = new SimulatedDisk({
      runtime: machine.asRuntime(),
      latencyMs: ({ kind }) => (kind === 'sync' ? waitMs() + this.#flushedBytes / this.bytesPerMs : 0),
    });
    this.#state = new deployment.product.SimulatedBackend(machine, { random: deployment.random, commitMs: () => Math.max(1, waitMs()) });
  }

  async start(): Promise<void> {
    const { product, calls, peers, hosts } = this.#deployment;
    const { machine } = this;
    const peerUrlsOf = ({ name }: Machine): string[] => [`http://${name}:2380`];
    this.server = await product.startServer({
      ...this.#options,
      name: machine.name,
      runtime: machine.boot(),
      network: calls.networkOf(machine),
      peerNetwork: peers.networkOf(machine),
      peerUrls: peerUrlsOf(machine),
      initialCluster: Object.fromEntries(hosts.map((host) => [host.machine.name, peerUrlsOf(host.machine)])),
      dataDir: '/data',
      storage: { disk: this.#mount(), backend: () => this.#state.mount(), segmentBytes: { first: 1 << 16, max: 1 << 20 } },
    });
  }

  /** Stops the member, and resolves when it serves again. */
  async restart(how: 'gracefully' | 'by a kill', downMs: number): Promise<void> {
    const { server } = this;
    this.server = undefined;
    this.hasCrashed = how === 'by a kill';
    if (!this.hasCrashed) await server?.close();
    this.machine.kill();
    this.#state.crash();
    this.#disk.killProcess();
    await this.#deployment.sleep(downMs);
    await this.start();
  }

  /** Mounts the disk so that it knows the size of each flush. */
  #mount(): Disk {
    const disk = this.#disk.mount();
    const measure = (file: DiskFile): DiskFile => {
      const flush = file.flush.bind(file);
      file.flush = (offset, bytes, done) => {
        this.#flushedBytes = bytes.length;
        flush(offset, bytes, done);
        this.#flushedBytes = 0;
      };
      return file;
    };
    for (const name of ['create', 'open'] as const) {
      const open = disk[name].bind(disk);
      disk[name] = (path) => open(path).then(measure);
    }
    return disk;
  }
}
