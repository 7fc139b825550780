import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { KnownOptions, type Loopback, loopback, type Runtime, sleep } from '@conclave/wire';
import { inProcessPeers } from '../transport/in-process.ts';
import type { PeerNetwork } from '../transport/network.ts';
import { type ConclaveServer, startServer } from './server.ts';
import { runtimeOf, type ServerOptions, serverOptions } from './server-options.ts';

export interface ClusterOptions
  extends Omit<ServerOptions, 'name' | 'dataDir' | 'listen' | 'advertise' | 'peerUrls' | 'initialCluster' | 'initialClusterState'> {
  /** Number of members, 1 to 7. Default 3. */
  readonly size?: number;
  /** Directory for the data of the members, in `m1`, `m2`, … Created if missing. Default: none; all data is in memory. */
  readonly dataDir?: string;
  /** Whether members serve clients at free ports of 127.0.0.1. Default: false; clients use {@link ConclaveCluster.network}. */
  readonly listen?: boolean;
}

/** A cluster with all members in this process. */
export interface ConclaveCluster extends AsyncDisposable {
  /** Running members, in the order of their names `m1`, `m2`, … */
  readonly members: readonly ConclaveServer[];
  /** Endpoints for clients: with `listen` the members' sockets, otherwise their names on {@link network}. */
  readonly endpoints: readonly string[];
  /** Network between clients and members: `connect({ endpoints: cluster.endpoints, transport: cluster.network.transport })`. */
  readonly network: Loopback;
  /** Resolves with the leader, once there is one. */
  leader(): Promise<ConclaveServer>;
  /** Stops a member gracefully. A leader first hands leadership to another member. */
  stop(name: string): Promise<void>;
  /** Starts a stopped member with its data. Rejects if the cluster has no `dataDir`, because the member's data is lost then. */
  start(name: string): Promise<ConclaveServer>;
  /** Stops all members. Does nothing if none runs. */
  close(): Promise<void>;
}

const sizeMax = 7;

// The cluster sets the other options of each member.
const {
  name: _name,
  advertise: _advertise,
  peerUrls: _urls,
  initialCluster: _cluster,
  initialClusterState: _state,
  ...shared
} = serverOptions.names;
const clusterOptions = new KnownOptions<ClusterOptions>('startCluster', { ...shared, size: true });

/**
 * Starts a cluster in this process, for tests and demos of failures. For production, run the members on several machines
 * (docs/reference/server.md).
 *
 * @throws TypeError for an invalid option; all errors of `startServer`
 *
 * @example
 * await using cluster = await startCluster({ size: 3 });
 * await using client = await connect({ endpoints: cluster.endpoints, transport: cluster.network.transport });
 * await client.put('greeting', 'hello');
 * await cluster.stop((await cluster.leader()).name);
 * await client.get('greeting'); // the other two go on
 */
export async function startCluster(options: ClusterOptions = {}): Promise<ConclaveCluster> {
  const { size = 3 } = clusterOptions.check(options);
  if (!Number.isInteger(size) || size < 1 || size > sizeMax) throw new TypeError(`a cluster has 1 to ${sizeMax} members, got ${size}`);
  if (options.dataDir !== undefined) await mkdir(options.dataDir, { recursive: true, mode: 0o700 });
  const cluster = new InProcessCluster(options, size);
  try {
    await Promise.all(cluster.names.map((name) => cluster.start(name)));
    return cluster;
  } catch (error) {
    await cluster.close();
    throw error;
  }
}

class InProcessCluster implements ConclaveCluster {
  readonly names: readonly string[];
  readonly network: Loopback;
  readonly #options: ClusterOptions;
  readonly #runtime: Runtime;
  readonly #peerNetwork: PeerNetwork;
  readonly #running: Map<string, ConclaveServer> = new Map();
  readonly #wereStarted: Set<string> = new Set();

  constructor(options: ClusterOptions, size: number) {
    this.#options = options;
    // The members share one log, so that a warning which all of them have is printed once.
    this.#runtime = runtimeOf(options);
    this.network = options.network ?? loopback({ runtime: this.#runtime });
    this.#peerNetwork = options.peerNetwork ?? inProcessPeers(this.#runtime);
    this.names = Array.from({ length: size }, (_, at) => `m${at + 1}`);
  }

  get members(): readonly ConclaveServer[] {
    return this.names.flatMap((name) => this.#running.get(name) ?? []);
  }

  get endpoints(): readonly string[] {
    return this.members.flatMap((member) => (this.#options.listen === true ? member.endpoints.slice(0, 1) : [member.name]));
  }

  async start(name: string): Promise<ConclaveServer> {
    if (!this.names.includes(name)) throw new TypeError(`there is no member ${name}`);
    if (this.#running.has(name)) throw new TypeError(`member ${name} is already running`);
    const { dataDir, listen, size: _size, ...rest } = this.#options;
    if (dataDir === undefined && this.#wereStarted.has(name)) {
      throw new TypeError(`member ${name} kept its data in memory and cannot be restarted without it: set dataDir`);
    }
    this.#wereStarted.add(name);
    const server = await startServer({
      ...rest,
      name,
      runtime: this.#runtime,
      network: this.network,
      peerNetwork: this.#peerNetwork,
      peerUrls: [peerUrlOf(name)],
      initialCluster: Object.fromEntries(this.names.map((member) => [member, [peerUrlOf(member)]])),
      ...(dataDir !== undefined && { dataDir: join(dataDir, name) }),
      ...(listen === true && { listen: '127.0.0.1:0' }),
    });
    this.#running.set(name, server);
    return server;
  }

  async leader(): Promise<ConclaveServer> {
    for (;;) {
      const leading = this.members.find((member) => member.isLeader);
      if (leading !== undefined) return leading;
      await sleep(this.#runtime, leaderPollMs);
    }
  }

  async stop(name: string): Promise<void> {
    const server = this.#running.get(name);
    if (server === undefined) throw new TypeError(`member ${name} is not running`);
    this.#running.delete(name);
    await server.close();
  }

  async close(): Promise<void> {
    const members = this.members;
    this.#running.clear();
    await Promise.all(members.map((member) => member.close()));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

const leaderPollMs = 5;

/** Returns the URL from which the member's id is derived. Nothing listens there. */
function peerUrlOf(name: string): string {
  return `http://${name}:2380`;
}
