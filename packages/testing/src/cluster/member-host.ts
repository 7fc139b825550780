import { type ConclaveServer, type MemberSettings, startServer } from '@conclave/server';
import type { PeerNetwork } from '@conclave/server/internal';
import type { Logger } from '@conclave/wire';
import { Machine } from '../machine.ts';
import { Random } from '../random.ts';
import { SimulatedBackend } from '../simulated-backend.ts';
import type { SimulatedCalls } from '../simulated-calls.ts';
import { SimulatedDisk } from '../simulated-disk.ts';
import type { VirtualRuntime } from '../virtual-runtime.ts';

/** The common environment of all members of a cluster. */
export interface HostWorld {
  readonly time: VirtualRuntime;
  readonly calls: SimulatedCalls;
  readonly peers: { networkOf(machine: Machine): PeerNetwork };
  /** Names of the members, in the order of their numbers. */
  readonly names: readonly string[];
  readonly settings: Partial<MemberSettings>;
  readonly log: Logger | undefined;
  /** Called when a member fails by itself. */
  readonly onFailure: (error: unknown) => void;
}

/** A machine with a disk, and the member that runs on it. */
export class MemberHost {
  readonly name: string;
  readonly machine: Machine;
  readonly #world: HostWorld;
  readonly #random: Random;
  readonly #disk: SimulatedDisk;
  readonly #state: SimulatedBackend;
  #server: ConclaveServer | undefined;

  constructor(name: string, seed: number, world: HostWorld) {
    this.name = name;
    this.#world = world;
    this.#random = new Random(seed);
    this.machine = new Machine(world.time, { name, seed, quantumMs: 1, ...(world.log !== undefined && { log: world.log }) });
    this.#disk = new SimulatedDisk({ runtime: this.machine.asRuntime() });
    this.#state = new SimulatedBackend(this.machine, { random: this.#random, commitMs: () => 1 });
  }

  /** The running member. Undefined while it is down or starting. */
  get server(): ConclaveServer | undefined {
    return this.#server;
  }

  /** Whether the member can respond: it is running and not paused. */
  get isActive(): boolean {
    return this.#server !== undefined && !this.machine.isPaused;
  }

  /** Starts the member with the data on its disk. Resolves when it serves clients, which requires a majority. */
  async start(): Promise<void> {
    const { calls, peers, names, settings, onFailure } = this.#world;
    const runtime = this.machine.boot();
    const isCurrent = (): boolean => this.machine.process === runtime;
    this.#state.crash();
    const server = await startServer({
      ...settings,
      // Higher costs are hashed on threads, for which virtual time does not wait.
      bcryptCost: 4,
      name: this.name,
      runtime,
      network: calls.networkOf(this.machine),
      peerNetwork: peers.networkOf(this.machine),
      peerUrls: [peerUrlOf(this.name)],
      initialCluster: Object.fromEntries(names.map((name) => [name, [peerUrlOf(name)]])),
      dataDir: '/data',
      storage: { disk: this.#disk.mount(), backend: () => this.#state.mount(), segmentBytes: { first: 64 * 1024, max: 1024 * 1024 } },
    });
    if (!isCurrent()) return;
    this.#server = server;
    server.failed.catch((error: unknown) => {
      if (isCurrent()) onFailure(error);
    });
  }

  /** Cuts the power of the machine. */
  crash(): void {
    this.#end();
    this.#disk.cutPower(this.#random);
  }

  /** Stops the member gracefully. */
  async stop(): Promise<void> {
    await this.#server?.close();
    this.#end();
    this.#disk.killProcess();
  }

  #end(): void {
    this.#server = undefined;
    this.machine.kill();
    this.#state.crash();
  }
}

/** Returns a peer URL. It is only used to derive the member's id. */
function peerUrlOf(name: string): string {
  return `http://${name}:2380`;
}
