import {
  type ClusterDescription,
  decodePacket,
  encodePacket,
  type PeerEvent,
  type PeerIdentity,
  type PeerNetwork,
  type PeerPacket,
  type Peers,
} from '@conclave/server/internal';
import { KnownOptions } from '@conclave/wire';
import type { Machine } from './machine.ts';
import type { Random } from './random.ts';

const knownOptions = new KnownOptions<SimulatedPeersOptions>('SimulatedPeers', {
  link: true,
  onArrival: true,
  onSend: true,
  quantumMs: true,
  random: true,
});

/** State of the link from one machine to another. Each direction has its own. */
export interface LinkState {
  /** Drops all packets without informing the sender. */
  readonly isCut: boolean;
  /** Rejects all packets, as a firewall does. To the sender, the receiver seems dead. Default: false. */
  readonly isRefused?: boolean;
  /** Probabilities, 0 to 1, that a packet is lost, and that it arrives twice. */
  readonly loss: number;
  readonly duplication: number;
  /** Range of the delay in milliseconds, drawn for each packet. A wide range reorders packets. */
  readonly delayMs: readonly [least: number, most: number];
}

export interface SimulatedPeersOptions {
  readonly random: Random;
  /** Returns the current state of a link. Called for every packet. */
  readonly link: (from: Machine, to: Machine) => LinkState;
  /** Rounds delays to multiples of this many milliseconds. Default: 1. */
  readonly quantumMs?: number;
  /** Called for every packet when it is sent, and when it arrives, with its bytes. */
  readonly onSend?: (packet: PeerPacket, from: Machine) => void;
  readonly onArrival?: (bytes: Uint8Array, from: Machine, to: Machine) => void;
}

/**
 * The network between simulated members. Packets are encoded, and may be lost, repeated, delayed and reordered, depending
 * on the link.
 *
 * @example
 * const peers = new SimulatedPeers({ random, link: () => ({ isCut: false, loss: 0.01, duplication: 0, delayMs: [1, 3] }) });
 * await startServer({ runtime: machine.boot(), peerNetwork: peers.networkOf(machine) });
 */
export class SimulatedPeers {
  readonly #options: SimulatedPeersOptions;
  /** Endpoints by machine. That of a dead process stays until the next one opens. */
  readonly #sides = new Map<Machine, Endpoint>();

  constructor(options: SimulatedPeersOptions) {
    knownOptions.check(options);
    this.#options = options;
  }

  /** Returns the network for the process on this machine. */
  networkOf(machine: Machine): PeerNetwork {
    return {
      open: (self) => {
        const side = new Endpoint(this, machine, self);
        if (!this.#sides.has(machine)) machine.observe({ killed: () => this.#reportDeath(machine) });
        this.#sides.set(machine, side);
        return Promise.resolve(side);
      },
      describeCluster: (peerUrls) => this.#describe(machine, peerUrls),
    };
  }

  /** @internal */
  carry(from: Endpoint, packet: PeerPacket): void {
    const { random, link, onSend } = this.#options;
    if (!from.isOpen) return;
    onSend?.(packet, from.machine);
    const to = this.#sideOf(packet.to, from);
    // No process listens there. The connection is refused, which the sender notices.
    if (to === undefined) {
      const last = [...this.#sides.values()].find(({ self }) => self.id === packet.to);
      from.reportUnreachable(packet.to, random.below(3), last !== undefined && this.#areLinked(from, last));
      return;
    }
    const state = link(from.machine, to.machine);
    if (state.isCut) return;
    if (state.isRefused === true) {
      from.reportUnreachable(packet.to, this.#delay(state), true);
      return;
    }
    if (random.chance(state.loss)) {
      if (random.chance(0.2)) from.reportUnreachable(packet.to, this.#delay(state), false);
      return;
    }
    const bytes = encodePacket(packet);
    this.#deliver(from, to, bytes, this.#delay(state));
    if (random.chance(state.duplication)) this.#deliver(from, to, bytes, this.#delay(state));
  }

  #deliver(from: Endpoint, to: Endpoint, bytes: Uint8Array, delayMs: number): void {
    const { link, onArrival } = this.#options;
    to.machine.arrive(delayMs, () => {
      // A cut also loses packets in transit.
      if (!to.isOpen || link(from.machine, to.machine).isCut) return;
      onArrival?.(bytes, from.machine, to.machine);
      to.emit({ kind: 'packet', packet: decodePacket(bytes) });
    });
  }

  /** Tells the others after three trips: the connection closes, they dial again, and the port refuses. */
  #reportDeath(machine: Machine): void {
    const dead = this.#sides.get(machine) as Endpoint;
    for (const side of this.#sides.values()) {
      if (!side.isOpen || !side.members.includes(dead.self.id) || !this.#areLinked(side, dead)) continue;
      side.reportUnreachable(dead.self.id, 3 * this.#delay(this.#options.link(machine, side.machine)), true);
    }
  }

  #areLinked(one: Endpoint, other: Endpoint): boolean {
    const { link } = this.#options;
    return !link(one.machine, other.machine).isCut && !link(other.machine, one.machine).isCut;
  }

  #delay({ delayMs: [least, most] }: LinkState): number {
    const { random, quantumMs = 1 } = this.#options;
    const drawn = least + random.next() * (most - least);
    return Math.round(drawn / quantumMs) * quantumMs;
  }

  /** Among clones with one id, prefers the machine that the sender's URL for that id names. */
  #sideOf(member: bigint, { self }: Endpoint): Endpoint | undefined {
    let found: Endpoint | undefined;
    for (const side of this.#sides.values()) {
      if (!side.isOpen || side.self.id !== member || side.self.clusterId !== self.clusterId) continue;
      const urls = found && self.describe().members.find(({ id }) => id === member)?.peerUrls;
      if (found === undefined || urls?.some((url) => url.includes(`//${side.machine.name}:`))) found = side;
    }
    return found;
  }

  #describe(asking: Machine, peerUrls: readonly string[]): Promise<ClusterDescription> {
    const { link } = this.#options;
    return new Promise((resolve, reject) => {
      asking.arrive(this.#options.quantumMs ?? 1, () => {
        for (const side of this.#sides.values()) {
          const isReachable = side.isOpen && !side.machine.isPaused && side.machine !== asking;
          if (!isReachable || link(asking, side.machine).isCut || link(side.machine, asking).isCut) continue;
          const description = side.self.describe();
          const own = description.members.find(({ id }) => id === side.self.id);
          if (own?.peerUrls.some((url) => peerUrls.includes(url))) return resolve(description);
        }
        return reject(Object.assign(new Error(`no member answers at ${peerUrls.join()}`), { code: 'ECONNREFUSED' }));
      });
    });
  }
}

class Endpoint implements Peers {
  readonly machine: Machine;
  readonly self: PeerIdentity;
  /** The members to which it would hold a connection. */
  members: readonly bigint[] = [];
  readonly #network: SimulatedPeers;
  readonly #process: unknown;
  #listener: ((event: PeerEvent) => void) | undefined;
  #isClosed = false;

  constructor(network: SimulatedPeers, machine: Machine, self: PeerIdentity) {
    this.#network = network;
    this.machine = machine;
    this.self = self;
    this.#process = machine.process;
  }

  get isOpen(): boolean {
    return !this.#isClosed && this.#process === this.machine.process;
  }

  emit(event: PeerEvent): void {
    this.#listener?.(event);
  }

  reportUnreachable(member: bigint, delayMs: number, isRefused: boolean): void {
    this.machine.arrive(delayMs, () => {
      if (this.isOpen) this.emit({ kind: 'unreachable', member, ...(isRefused && { isRefused }) });
    });
  }

  send(packet: PeerPacket): void {
    this.#network.carry(this, packet);
  }

  listen(listener: (event: PeerEvent) => void): void {
    this.#listener = listener;
  }

  setMembers(members: readonly { readonly id: bigint }[]): void {
    this.members = members.map(({ id }) => id);
  }

  close(): Promise<void> {
    this.#isClosed = true;
    return Promise.resolve();
  }
}
