import { leader } from '@conclave/recipes';
import { type Client, type ConnectOptions, connect, type Integer } from '@conclave/sdk';
import { connectOptions as optionsOfConnect } from '@conclave/sdk/internal';
import type { MemberSettings } from '@conclave/server';
import { KnownOptions, type Runtime, type Transport, warningLog } from '@conclave/wire';
import type { SchedulerLike, Subscribable } from 'rxjs';
import { Machine } from '../machine.ts';
import { type ExpectOptions, expectMarbles } from '../marbles/expectation.ts';
import { Recording } from '../marbles/recording.ts';
import { Random } from '../random.ts';
import { SimulatedCalls } from '../simulated-calls.ts';
import { SimulatedPeers } from '../simulated-peers.ts';
import { VirtualRuntime } from '../virtual-runtime.ts';
import type { ClusterOptions } from './cluster-options.ts';
import { ClusterScheduler } from './cluster-scheduler.ts';
import { Driver, type RunOptions } from './driver.ts';
import { type HostWorld, MemberHost } from './member-host.ts';
import { Operator } from './operator.ts';
import { type PartitionOptions, Partitions, type Party } from './partitions.ts';

const { endpoints: _endpoints, transport: _transport, runtime: _runtime, tls: _tls, ...connectNames } = optionsOfConnect.names;
const clientOptions = new KnownOptions<ClientOptions>('client', { members: true, ...connectNames });
const partitionOptions = new KnownOptions<PartitionOptions>('partition', { isOneWay: true });

/** Options of a client: those of `connect`, except for the ones that the simulated network determines. */
export interface ClientOptions extends Omit<ConnectOptions, 'endpoints' | 'transport' | 'runtime' | 'tls'> {
  /** Numbers of the members that the client connects to. Default: all. */
  readonly members?: readonly number[] | undefined;
}

type Init = ClusterOptions & Required<Pick<ClusterOptions, 'size' | 'seed' | 'delayMs'>>;

/**
 * A cluster in virtual time, created by {@link cluster}. Members are numbered from 1. Each client runs on its own
 * machine.
 *
 * Methods that return a promise advance time until they are done. Within {@link TestCluster.run}, which already advances
 * time, they only wait.
 */
export class TestCluster implements AsyncDisposable {
  /** Number of members, running or not. */
  readonly size: number;
  /**
   * Virtual clocks and timers for code under test that has no client. `runtime.monotonic()` is the time since the start
   * in milliseconds.
   */
  readonly runtime: Runtime;
  /**
   * RxJS scheduler in virtual time, for `timer`, `debounceTime` and the like. `now()` is `runtime.wall()`. An error that scheduled
   * work throws rejects the call that advances time. Closing the cluster cancels all work.
   *
   * @example
   * ```ts
   * import { interval } from 'rxjs';
   *
   * let ticks = 0;
   * interval(60_000, c.scheduler).subscribe(() => ticks++);
   * await c.advance(300_000);
   * console.log(ticks); // 5
   * ```
   */
  readonly scheduler: SchedulerLike;
  readonly #scheduler: ClusterScheduler;
  readonly #driver: Driver;
  readonly #random: Random;
  readonly #time: VirtualRuntime;
  readonly #calls: SimulatedCalls;
  readonly #hosts: readonly MemberHost[];
  readonly #partitions: Partitions;
  readonly #machines = new Map<Client, Machine>();
  readonly #operator: Operator;
  #clientCount = 0;

  /** @internal */
  constructor({ size, seed, delayMs, log, ...settings }: Init) {
    this.size = size;
    this.#random = new Random(seed);
    this.#time = new VirtualRuntime({ seed, sharesTurns: true });
    this.runtime = this.#time;
    this.#scheduler = new ClusterScheduler(this.#time);
    this.scheduler = this.#scheduler;
    this.#driver = new Driver(this.#time);
    const [least, most] = delayMs;
    this.#calls = new SimulatedCalls(this.#time, { delayMs: () => least + this.#random.below(most - least + 1) });
    const peers = new SimulatedPeers({
      random: this.#random,
      link: (from, to) => ({ isCut: this.#partitions.isCut(from, to), loss: 0, duplication: 0, delayMs }),
    });
    const names = Array.from({ length: size }, (_, at) => `m${at + 1}`);
    const onFailure = (error: unknown): void => this.#driver.fail(error);
    const world: HostWorld = {
      time: this.#time,
      calls: this.#calls,
      peers,
      names,
      settings: settings as Partial<MemberSettings>,
      log,
      onFailure,
    };
    this.#hosts = names.map((name) => new MemberHost(name, this.#random.below(2 ** 32), world));
    const machines = this.#hosts.map(({ machine }) => machine);
    this.#partitions = new Partitions(this.#calls, machines);
    this.#operator = new Operator({
      time: this.#time,
      calls: this.#calls,
      hosts: this.#hosts,
      newMachine: (name) => this.#newMachine(name),
    });
  }

  /**
   * Connects a client on a new machine. The cluster closes the client at the end.
   *
   * @throws ConclaveError as `connect`; TypeError for an unknown member
   * @example
   * ```ts
   * const client = await c.client();
   * const onlyTheThird = await c.client({ members: [3], namespace: 'app/' });
   * ```
   */
  async client(options: ClientOptions = {}): Promise<Client> {
    const { members = this.#numbers(), ...connectOptions } = clientOptions.check(options);
    const endpoints = members.map((number) => this.#host(number).name);
    this.#clientCount += 1;
    const machine = this.#newMachine(`c${this.#clientCount}`);
    this.#partitions.add(machine);
    return this.#driver.drive(async () => {
      const runtime = machine.boot();
      const log = connectOptions.log ?? warningLog(runtime);
      // Each client is a process of its own, with the same names in every run.
      const identity = connectOptions.identity !== false && { application: 'test', host: machine.name, pid: 1, ...connectOptions.identity };
      const client = await connect({ ...connectOptions, identity, log, endpoints, runtime, transport: this.#transportOf(machine) });
      this.#machines.set(client, machine);
      const close = client.close.bind(client);
      client.close = () => this.#untilClosed(client, machine, close());
      return client;
    });
  }

  /** Returns the network of a client, which tells the driver of each call. */
  #transportOf(machine: Machine): Transport {
    const transport = this.#calls.transportOf(machine);
    return (address) => {
      const connection = transport(address);
      const unary = connection.unary.bind(connection);
      const ping = connection.ping.bind(connection);
      connection.unary = (...call) => {
        this.#driver.expectDriving();
        return unary(...call);
      };
      // A write after a long silence begins with a ping.
      connection.ping = (...call) => {
        this.#driver.expectDriving();
        ping(...call);
      };
      return connection;
    };
  }

  /** Advances time while the client closes, because releasing its locks takes time. */
  async #untilClosed(client: Client, machine: Machine, closing: Promise<void>): Promise<void> {
    // A crashed or paused client does not respond.
    if (client.state.state === 'closed' || !machine.isUp || machine.isPaused) return;
    await this.#driver.drive(() => closing);
  }

  /**
   * Advances time until `work` has settled, and returns or throws its result. `work` is a promise, or a function to call.
   * Work that runs at the same time continues.
   *
   * @throws Error if `deadlineMs` of virtual time pass before; the error of a member that fails
   * @example
   * ```ts
   * const { revision } = await c.run(client.put('a', '1'));
   * await c.run(async () => {
   *   await client.put('a', '2');
   *   await c.advance(60_000); // a minute later
   *   await client.delete('a');
   * });
   * ```
   */
  run<T>(work: Promise<T> | (() => T | Promise<T>), options?: RunOptions): Promise<T> {
    return this.#driver.drive(typeof work === 'function' ? work : () => work, options);
  }

  /**
   * Advances time by `ms` milliseconds.
   *
   * @example
   * ```ts
   * const lease = await c.run(client.lease.grant({ ttlSeconds: 10 }));
   * await c.advance(600_000); // ten minutes, during which the lease is renewed
   * console.log(lease.state); // held
   * ```
   */
  advance(ms: number): Promise<void> {
    return this.#driver.advance(ms, () => this.#scheduler.hasDueWork);
  }

  /**
   * Advances time until `condition` holds. Checks it every 10 virtual milliseconds.
   *
   * @throws Error if `deadlineMs` of virtual time pass before
   * @example
   * ```ts
   * const seen: string[] = [];
   * client.watch('a').subscribe((event) => seen.push(event.value));
   * await c.advance(100);
   * await c.run(client.put('a', '1'));
   * await c.until(() => seen.includes('1'));
   * ```
   */
  until(condition: () => boolean | Promise<boolean>, options?: RunOptions): Promise<void> {
    return this.#driver.until(condition, options);
  }

  /**
   * Blocks the network between two sides until {@link TestCluster.heal}. Messages between members are lost. Messages
   * between a client and a member wait, as in a TCP connection.
   *
   * @throws TypeError for invalid sides
   * @example
   * ```ts
   * c.partition([1, client], [2, 3]); // the client only reaches a minority
   * c.partition([1], [2], { isOneWay: true }); // 2 does not hear 1, but 1 hears 2
   * ```
   */
  partition(side: readonly Party[], other: readonly Party[], options: PartitionOptions = {}): void {
    const { isOneWay = false } = partitionOptions.check(options);
    const machinesOf = (parties: readonly Party[]): Machine[] => parties.map((party) => this.#machineOf(party));
    this.#partitions.partition(machinesOf(side), machinesOf(other), isOneWay);
  }

  /**
   * Blocks the network between a member or client and all others until {@link TestCluster.heal}.
   *
   * @example
   * ```ts
   * const lease = await c.run(client.lease.grant({ ttlSeconds: 5 }));
   * c.isolate(client);
   * await c.advance(6_000);
   * console.log(lease.state); // lost
   * ```
   */
  isolate(party: Party): void {
    this.#partitions.isolate(this.#machineOf(party));
  }

  /**
   * Breaks the connections of a client. Messages in transit are lost. The client reconnects at once unless it is
   * partitioned.
   *
   * @throws TypeError for anything but a client of this cluster
   * @example
   * ```ts
   * const writing = client.put('a', '1');
   * await c.advance(1); // the request is in transit
   * c.disconnect(client);
   * await c.run(writing).catch((error) => console.log(error.outcome)); // unknown
   * ```
   */
  disconnect(client: Client): void {
    if (typeof client === 'number') throw new TypeError('disconnect is for clients: use partition or isolate for members');
    const machine = this.#machineOf(client);
    for (const host of this.#hosts) this.#calls.cut(machine, host.machine);
  }

  /**
   * Ends all partitions and isolations.
   *
   * @example
   * ```ts
   * c.isolate(client);
   * await c.advance(1_000);
   * c.heal();
   * await c.run(client.put('a', '1')); // succeeds again
   * ```
   */
  heal(): void {
    this.#partitions.heal();
  }

  /**
   * Cuts the power of a member or client. A member loses data that it has not flushed to disk, and {@link
   * TestCluster.restart} starts it again. A client cannot be restarted: its pending calls never settle, so do not await
   * them.
   *
   * @example
   * ```ts
   * c.crash(1);
   * await c.advance(5_000);
   * await c.restart(1);
   * ```
   */
  crash(party: Party): void {
    if (typeof party === 'number') this.#host(party).crash();
    else this.#machineOf(party).kill();
  }

  /**
   * Restarts members with the data on their disks. Stops running ones gracefully first. Resolves when they serve clients,
   * which requires a majority: if two of three members are down, restart both in one call. Default: all members that are
   * down.
   *
   * @throws TypeError for an unknown or paused member
   * @example
   * ```ts
   * c.crash(1);
   * c.crash(2);
   * await c.restart(1, 2);
   * ```
   */
  async restart(...members: readonly number[]): Promise<void> {
    const hosts =
      members.length > 0 ? [...new Set(members)].map((number) => this.#host(number)) : this.#hosts.filter(({ machine }) => !machine.isUp);
    const paused = hosts.find(({ machine }) => machine.isUp && machine.isPaused);
    if (paused !== undefined) throw new TypeError(`${paused.name} is paused and cannot be stopped: resume or crash it first`);
    await this.#driver.drive(async () => {
      for (const host of hosts) if (host.server !== undefined) await host.stop();
      await Promise.all(hosts.map((host) => host.start()));
    });
  }

  /**
   * Pauses a process until {@link TestCluster.resume}, as SIGSTOP does. Time continues, and messages to the process wait.
   *
   * @example
   * ```ts
   * const lease = await c.run(client.lease.grant({ ttlSeconds: 5 }));
   * c.pause(client); // a long garbage collection
   * await c.advance(60_000);
   * c.resume(client);
   * console.log(lease.state); // lost: as soon as it is read
   * ```
   */
  pause(party: Party): void {
    this.#machineOf(party).pause();
  }

  /**
   * Resumes a process after {@link TestCluster.pause}. Timers and messages that were due during the pause are handled
   * now.
   *
   * @example
   * ```ts
   * const writing = client.put('a', '1');
   * c.pause(1);
   * await c.advance(2_000);
   * c.resume(1);
   * await c.run(writing); // succeeds, only later
   * ```
   */
  resume(party: Party): void {
    this.#machineOf(party).resume();
  }

  /**
   * Changes the wall clock of one machine, forward or back, as a time daemon does. Members and clients are not affected.
   *
   * @throws TypeError unless `ms` is a finite number
   * @example
   * ```ts
   * const lease = await c.run(client.lease.grant({ ttlSeconds: 5 }));
   * c.stepWall(client, 3_600_000);
   * await c.advance(1_000);
   * console.log(lease.state); // held
   * ```
   */
  stepWall(party: Party, ms: number): void {
    this.#machineOf(party).stepWall(ms);
  }

  /**
   * Returns the number of the leader, once there is one that a majority follows.
   *
   * @example
   * ```ts
   * const old = await c.leader();
   * c.pause(old);
   * console.log((await c.leader()) === old); // false
   * ```
   */
  leader(): Promise<number> {
    return this.#driver.drive(() => this.#operator.atLeader(async (_, number) => number));
  }

  /**
   * Transfers leadership to the given member, or to any other one. Returns the number of the new leader.
   *
   * @throws TypeError if there is no other member; ConclaveError `leader-transfer-timeout` if it cannot take over
   * @example
   * ```ts
   * const now = await c.moveLeader();
   * await c.moveLeader(now === 1 ? 2 : 1);
   * ```
   */
  async moveLeader(to?: number): Promise<number> {
    if (to !== undefined) this.#host(to);
    return this.#driver.drive(async () => {
      const target = await this.#operator.atLeader(async (client, number) => {
        const other = to ?? this.#numbers().find((one) => one !== number && this.#host(one).isActive);
        if (other === undefined) throw new TypeError('there is no other running member to transfer leadership to');
        const id = this.#host(other).server?.memberId;
        if (id === undefined) throw new TypeError(`member ${other} is not running`);
        await client.maintenance.moveLeader(id);
        return other;
      });
      await this.#driver.until(() => this.#host(target).server?.isLeader === true);
      return target;
    });
  }

  /**
   * Ends a lease at once on the server, whatever time it has left. Its keys are deleted, and the client learns of it as
   * soon as it can. To make the client lose the lease first, as usual, {@link TestCluster.isolate} it and let its time to
   * live pass.
   *
   * @example
   * ```ts
   * const lease = await c.run(client.lease.grant({ ttlSeconds: 60 }));
   * await c.run(client.put('workers/7', 'alive', { lease }));
   * await c.expireLease(lease);
   * console.log(await c.run(client.get('workers/7'))); // undefined
   * ```
   */
  expireLease(lease: Integer | { readonly id: bigint }): Promise<void> {
    const id = typeof lease === 'object' ? lease.id : lease;
    return this.#driver.drive(() => this.#operator.atLeader((client) => client.lease.revoke(id)));
  }

  /**
   * Takes a lock or leadership away from its holder: its lease ends, and the next one in the queue follows. `name` is the
   * full name in the store, including the client's namespace.
   *
   * @throws Error if there is no holder
   * @example
   * ```ts
   * const held = await c.run(lock(client, 'jobs/nightly'));
   * await c.evict('jobs/nightly');
   * await c.until(() => !held.isHeld);
   * console.log(held.signal.reason.code); // lock-lost
   * ```
   */
  evict(name: string): Promise<void> {
    return this.#driver.drive(() =>
      this.#operator.atLeader(async (client) => {
        const first = await leader(client, name);
        const held = first && (await client.get(first.key));
        if (held === undefined) throw new Error(`the lock or election ${name} has no holder`);
        await client.lease.revoke(held.lease);
      }),
    );
  }

  /**
   * Compacts the history before `revision`, by default the current one. Affects a watch only if its connection was broken
   * and it has missed more than one revision. Returns the revision.
   *
   * @throws ConclaveError `compacted`, `future-revision`
   * @example
   * ```ts
   * await using view = await c.run(client.view(prefix('config/')));
   * const other = await c.client();
   * c.isolate(client);
   * c.disconnect(client);
   * await c.run(async () => {
   *   for (const color of ['red', 'green', 'blue']) await other.put('config/color', color);
   * });
   * await c.compact(); // the events that the view has missed are gone
   * c.heal();
   * await c.until(() => view.get('config/color')?.value === 'blue');
   * ```
   */
  compact(revision?: Integer): Promise<bigint> {
    return this.#driver.drive(() =>
      this.#operator.atLeader(async (client) => {
        const at = revision === undefined ? (await client.list('\0', { limit: 1 })).revision : BigInt(revision);
        await client.compact(at, { physical: true });
        return at;
      }),
    );
  }

  /**
   * Subscribes to an Observable and records its notifications with their times, until the recording is stopped. Use it to
   * check several Observables at the same time.
   *
   * @example
   * ```ts
   * const seen = c.record(client.watch('a'));
   * await c.advance(100);
   * await c.run(client.put('a', '1'));
   * await c.until(() => seen.emissions.length === 1);
   * seen.stop();
   * ```
   */
  record<T>(source: Subscribable<T>): Recording<T> {
    return new Recording(source, this.#time);
  }

  /**
   * Subscribes to `source`, advances time by the length of the diagram, and compares the notifications with it. Diagrams
   * have the syntax of rxjs: one character is 10 ms of virtual time, `(ab)` are values at the same moment, `|` is
   * completion, `#` an error, and ` 2s ` two seconds. A notification matches the character in whose 10 ms it occurs.
   *
   * @throws AssertionError with both diagrams and their differences
   * @example
   * ```ts
   * import { map } from 'rxjs';
   *
   * const values = client.watch(prefix('a/')).pipe(map((event) => event.value));
   * await c.expectMarbles(values, '-x-y', {
   *   during: ['-p-q', { p: () => client.put('a/1', 'x'), q: () => client.put('a/2', 'y') }],
   * });
   * ```
   */
  expectMarbles<T>(source: Subscribable<T>, marbles: string, options: ExpectOptions = {}): Promise<void> {
    return this.#driver.drive(() => expectMarbles(this.#time, source, marbles, options));
  }

  /**
   * Closes the clients and ends the members at once. Rejects work that is still running or starts later. Idempotent.
   * Called automatically with `await using`.
   *
   * @example
   * ```ts
   * const c = await cluster();
   * await c.close();
   * ```
   */
  async close(): Promise<void> {
    // Closing a client takes virtual time, in which a forgotten interval would go on using it.
    this.#scheduler.close();
    for (const client of this.#machines.keys()) await client.close();
    this.#machines.clear();
    for (const { machine } of this.#hosts) machine.kill();
    this.#driver.fail(new Error('the cluster is closed'));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #newMachine(name: string): Machine {
    return new Machine(this.#time, { name, seed: this.#random.below(2 ** 32), quantumMs: 1 });
  }

  #numbers(): readonly number[] {
    return this.#hosts.map((_, at) => at + 1);
  }

  #host(number: number): MemberHost {
    const host = this.#hosts[number - 1];
    if (host === undefined) throw new TypeError(`there is no member ${number}: members are numbered 1 to ${this.size}`);
    return host;
  }

  #machineOf(party: Party): Machine {
    if (typeof party === 'number') return this.#host(party).machine;
    const machine = this.#machines.get(party);
    if (machine === undefined) throw new TypeError('the client does not belong to this cluster');
    return machine;
  }
}
