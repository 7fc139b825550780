import type { Random } from '@conclave/testing';
import type { Machine } from '@conclave/testing/simulation';
import { HostNames } from '../../../packages/wire/src/network/host-names.ts';
import { randomOf } from '../plan.ts';
import type { ClientProcess } from '../world/client.ts';
import type { Member } from '../world/member.ts';
import type { World } from '../world/world.ts';

/** Time after which the system's resolver gives up. */
const resolverMs = 10_000;

/** Makes one member sick at a time, for seconds or minutes, and lets it catch up before the next. Keeps some clients busy. */
export class SickMember {
  /** The faults so far, one line each. */
  readonly log: string[] = [];
  readonly #world: World;
  readonly #random: Random;
  readonly #clients = new Map<Machine, HostNames>();
  readonly #busy = new Set<ClientProcess>();
  #isDnsSilent = false;

  readonly #faults: Readonly<Record<string, (member: Member, ms: number) => unknown>> = {
    'hung disk': (member, ms) => this.#delayFlushes(member, ['log', 'state'], ms, ms),
    'hung log': (member, ms) => this.#delayFlushes(member, ['log'], ms, ms),
    'hung database': (member, ms) => this.#delayFlushes(member, ['state'], ms, ms),
    'flushes of 1 s': (member, ms) => this.#delayFlushes(member, ['log', 'state'], 1_000, ms),
    'flushes of 2 s': (member, ms) => this.#delayFlushes(member, ['log', 'state'], 2_000, ms),
    'flushes of any length': (member, ms) => this.#delayFlushes(member, ['log', 'state'], 50 + this.#random.below(4_000), ms),
    killed: (member, ms) => member.crash('process', ms),
    frozen: ({ machine }, ms) => this.#freeze(machine, ms),
    'cut off': (member, ms) => Promise.all([this.#cutPeers(member, 'both', ms), this.#cutClients(member, ms)]),
    'cut off from clients': (member, ms) => this.#cutClients(member, ms),
    'cut off from members': (member, ms) => this.#cutPeers(member, 'both', ms),
    'cannot send': (member, ms) => this.#cutPeers(member, 'out', ms),
    'cannot receive': (member, ms) => this.#cutPeers(member, 'in', ms),
    'refused port': (member, ms) => this.#refuse(member, ms),
    'killed, with silent DNS': (member, ms) => this.#silenceDns(member, ms),
  };

  constructor(world: World) {
    this.#world = world;
    this.#random = randomOf(world.plan.seed, 'sick member');
  }

  async add(process: ClientProcess): Promise<void> {
    const { machine, runtime } = process;
    const resolve = async (host: string): Promise<string[]> => {
      if (!this.#isDnsSilent) return [host];
      await this.#world.sleep(resolverMs);
      throw new Error('EAI_AGAIN');
    };
    const names = new HostNames(runtime, resolve);
    for (const { name } of this.#world.members) await names.lookUp(name);
    this.#clients.set(machine, names);
    if (this.#random.chance(0.15)) this.#busy.add(process);
  }

  isBusy(process: ClientProcess): boolean {
    return this.#busy.has(process);
  }

  /** Injects faults until shortly before the faulty phase of the run ends. */
  async run(): Promise<void> {
    const { time, plan, members, crossings } = this.#world;
    const random = this.#random;
    for (const { machine } of this.#busy) void this.#keepBusy(machine);
    await this.#world.sleep(random.below(4_000));
    do {
      const leftMs = Math.max(1_000, plan.faultyMs - time.monotonic());
      const ms = Math.min(leftMs, random.pick([500 + random.below(5_000), 15_000, leftMs]));
      const leader = members.find(({ server }) => server?.isLeader === true);
      const member = (random.chance(0.4) && leader) || random.pick(members);
      const [kind, strike] = random.pick(Object.entries(this.#faults));
      this.log.push(`from ${time.monotonic()} ms for ${ms} ms, ${member === leader ? 'leader' : 'follower'} ${member.name}: ${kind}`);
      crossings.add(kind);
      strike(member, ms);
      await this.#world.sleep(ms + 6_000 + random.below(4_000));
    } while (time.monotonic() < plan.faultyMs - 5_000);
  }

  async #keepBusy(machine: Machine): Promise<void> {
    this.#world.crossings.add('busy client');
    this.log.push(`${machine.name} is busy`);
    do {
      await this.#freeze(machine, 400 + this.#random.below(300));
      await this.#world.sleep(100);
    } while (this.#world.isFaulty);
  }

  async #freeze(machine: Machine, ms: number): Promise<void> {
    machine.pause();
    await this.#world.sleep(ms);
    machine.resume();
  }

  #delayFlushes(member: Member, files: readonly ('log' | 'state')[], flushMs: number, ms: number): void {
    const { time } = this.#world;
    const end = time.monotonic() + ms;
    member.flushDelayMs = (file) => (files.includes(file) ? Math.max(0, Math.min(flushMs, end - time.monotonic())) : 0);
  }

  async #cutPeers(member: Member, direction: 'in' | 'out' | 'both', ms: number): Promise<void> {
    const ways: [from: Member, to: Member][] = [];
    for (const other of this.#world.members.filter((one) => one !== member)) {
      if (direction !== 'in') ways.push([member, other]);
      if (direction !== 'out') ways.push([other, member]);
    }
    for (const way of ways) this.#world.block(...way);
    await this.#world.sleep(ms);
    for (const way of ways) this.#world.unblock(...way);
  }

  async #cutClients({ machine }: Member, ms: number): Promise<void> {
    for (const client of this.#clients.keys()) this.#world.calls.partition(client, machine);
    await this.#world.sleep(ms);
    for (const client of this.#clients.keys()) this.#world.calls.heal(client, machine);
  }

  /** Lets a firewall reject the connections of one or both of the other members. */
  async #refuse(member: Member, ms: number): Promise<void> {
    const { members, refused } = this.#world;
    const spared = this.#random.pick(members);
    for (const from of members) if (from !== spared) refused.add(`${from.name} ${member.name}`);
    await this.#world.sleep(ms);
    refused.clear();
  }

  /** Breaks all connections of the clients. The simulated network has no names, so each link is held until its name has resolved. */
  async #silenceDns(member: Member, ms: number): Promise<void> {
    const { calls, members } = this.#world;
    this.#isDnsSilent = true;
    member.crash('process', ms);
    const reconnect = async (client: Machine, names: HostNames, { machine }: Member): Promise<void> => {
      calls.cut(client, machine);
      calls.partition(client, machine);
      while ((await names.lookUp(machine.name).catch(() => undefined)) === undefined) await this.#world.sleep(100);
      calls.heal(client, machine);
    };
    for (const [client, names] of this.#clients) for (const other of members) void reconnect(client, names, other);
    await this.#world.sleep(ms);
    this.#isDnsSilent = false;
  }
}
