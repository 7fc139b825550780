import { type ConclaveServer, MemberRemovedError, startServer } from '@conclave/server';
import type { PeerNetwork } from '@conclave/server/internal';
import type { Random } from '@conclave/testing';
import { type DiskOperation, Machine, SimulatedBackend, SimulatedDisk } from '@conclave/testing/simulation';
import { storedWatermark } from '../../../packages/server/src/mvcc/deferred-rows.ts';
import type { Backend } from '../../../packages/server/src/storage/backend/backend.ts';
import { restorationUnderWay } from '../../../packages/server/src/storage/snapshot/restore.ts';
import { changesToFormat1 } from '../../../packages/server/test/format-1.ts';
import type { Findings } from '../checks/findings.ts';
import { IndexWatch } from '../faults/index-watch.ts';
import { between, type Plan, randomOf } from '../plan.ts';
import type { World } from './world.ts';

/** Initial cluster configuration of a member. */
export interface Membership {
  readonly initialCluster: Readonly<Record<string, readonly string[]>>;
  readonly state: 'new' | 'existing';
}

/**
 * Member on a simulated machine. A supervisor restarts it on the data that its disk kept whenever it ends, until {@link retire}
 * or {@link stop}.
 */
export class Member {
  readonly name: string;
  readonly machine: Machine;
  disk: SimulatedDisk;
  readonly state: SimulatedBackend;
  server: ConclaveServer | undefined;
  /** Additional latency of the disk in milliseconds. */
  diskSlowness = 0;
  /** Returns the additional milliseconds of a flush that begins now. */
  flushDelayMs: (file: 'log' | 'state') => number = () => 0;
  isDiskFull = false;
  /** Makes the next flush fail. */
  willFailSync = false;
  /** Time at which the server reported its failure. Reset when it starts again. */
  failedAt: number | undefined;
  isRemoved = false;
  /** Set while an operator removes the member. It may then end by itself. */
  isUnwanted = false;
  /** Set while the member stays down after the faults have ended. */
  #isKeptDown = false;
  #id: bigint | undefined;
  readonly #world: World;
  readonly #plan: Plan;
  readonly #findings: Findings;
  readonly #random: Random;
  readonly #index: IndexWatch;
  #membership: Membership;
  #generation = 0;
  /** Stands for the file FORMAT. */
  #format = 1;
  #release: 'old' | 'new';
  /** Set if the last process was of the old release. */
  #hasRunOld = false;
  #isWanted = false;
  #hasDiskFault = false;
  #restartAt = 0;

  constructor(name: string, world: World, membership: Membership) {
    const { plan, time, findings, trace } = world;
    this.name = name;
    this.#world = world;
    this.#plan = plan;
    this.#findings = findings;
    this.#membership = membership;
    this.#release = world.numberOf(name) <= plan.oldReleases ? 'old' : 'new';
    this.#random = randomOf(plan.seed, `member ${name}`);
    const number = world.numberOf(name);
    this.machine = new Machine(time, {
      name,
      seed: this.#random.below(2 ** 32),
      // Clocks are never fast, because the checkers compare the lifetimes of leases with true time.
      clockRate: 1 - this.#random.next() * plan.clockSkew,
      quantumMs: 1,
      log: findings.logOf(
        name,
        (message) => this.#hasDiskFault || this.isUnwanted || (plan.quotas.length > 0 && message.includes('NOSPACE')),
      ),
      onTimer: () => trace.note(number, time.monotonic()),
    });
    this.disk = this.#emptyDisk();
    this.#index = new IndexWatch(name, world);
    this.state = new SimulatedBackend(this.machine, {
      random: randomOf(plan.seed, `backend ${name}`),
      commitMs: () => between(this.#random, plan.disk.commitMs) + this.diskSlowness + this.flushDelayMs('state'),
      onCommit: () => this.#onCommit(),
    });
  }

  get isUp(): boolean {
    return this.machine.isUp;
  }

  get peerUrl(): string {
    return peerUrlOf(this.name, this.#generation);
  }

  /** Peer URL of the next member on this machine. */
  get nextPeerUrl(): string {
    return peerUrlOf(this.name, this.#generation + 1);
  }

  /** Starts the member, and restarts it whenever it ends, until {@link retire}. */
  start(): void {
    this.#isWanted = true;
    this.#isKeptDown = false;
    this.#start();
  }

  /** Does not restart the member when it ends. */
  retire(): void {
    this.#isWanted = false;
  }

  /** Cuts the power, and leaves the member down until {@link start}. */
  keepDown(): void {
    this.retire();
    this.#isKeptDown = true;
    this.crash('power', 0);
  }

  /** Kills the process, or cuts the power of the machine. Restarts the member after `downMs`. */
  crash(kind: 'process' | 'power', downMs: number): void {
    if (!this.isUp) return;
    this.#end(kind, downMs);
  }

  /** Stops the member gracefully, upgrades it to the newest release, and restarts it after `downMs`. */
  restart(downMs: number): void {
    const { server, machine } = this;
    const { process } = machine;
    if (server === undefined) return;
    this.#release = 'new';
    server.close().then(
      () => {
        if (machine.process === process) this.#end('process', downMs);
      },
      (cause: unknown) => {
        if (machine.process === process && !this.#hasDiskFault)
          this.#findings.add('stop-failed', `${this.name} did not stop cleanly: ${describe(cause)}`);
      },
    );
  }

  /** Clears the disks of the machine, and prepares it for a new member. */
  replace(membership: Membership): void {
    this.#end('power', 0);
    this.state.wipe();
    this.#format = 1;
    this.disk = this.#emptyDisk();
    this.#membership = membership;
    this.#generation += 1;
    this.#release = 'new';
    this.isRemoved = false;
    this.isUnwanted = false;
  }

  /** Stops the member gracefully, and does not restart it. */
  async stop(): Promise<void> {
    this.#isWanted = false;
    const { server } = this;
    if (server === undefined) this.machine.kill();
    else await server.close();
    this.#index.check(this.state.committed, 'stop');
  }

  #onCommit(): void {
    if (!this.#index.committed(this.state.committed)) return;
    const { process } = this.machine;
    this.#world.time.timer(0, () => {
      if (this.machine.process === process) this.crash(this.#random.pick(['process', 'power']), 1 + this.#random.below(300));
    });
  }

  #emptyDisk(): SimulatedDisk {
    const { time, trace } = this.#world;
    const number = this.#world.numberOf(this.name) + 0x100;
    return new SimulatedDisk({
      runtime: this.machine.asRuntime(),
      latencyMs: (operation) => this.#latency(operation),
      fault: (operation) => this.#fault(operation),
      onOperation: () => trace.note(number, time.monotonic()),
    });
  }

  #start(): void {
    if (!this.#isWanted || this.isUp || this.isRemoved) return;
    const { calls, plan } = this.#world;
    const quota = plan.quotas[this.#world.numberOf(this.name) - 1];
    this.failedAt = undefined;
    this.willFailSync = false;
    this.#hasDiskFault = this.isDiskFull;
    const runtime = this.machine.boot();
    const isCurrent = (): boolean => this.machine.process === runtime;
    this.state.crash();
    if (this.#hasRunOld) this.#returnToFormat1();
    this.#hasRunOld = this.#release === 'old';
    const raiseFormat = async (): Promise<void> => {
      this.#checkFormat();
      if (isCurrent()) this.#format = 2;
      this.#checkFormat();
    };
    startServer({
      name: this.name,
      runtime,
      network: calls.networkOf(this.machine),
      peerNetwork: this.#peerNetwork(),
      peerUrls: [this.peerUrl],
      initialCluster: this.#membership.initialCluster,
      initialClusterState: this.#membership.state,
      dataDir: '/data',
      storage: { disk: this.disk.mount(), backend: () => this.state.mount(), raiseFormat, ...this.#plan.storage },
      ...this.#plan.settings,
      autoCompactionRetention: `${this.#plan.settings.autoCompactionRetention}ms`,
      ...(quota !== undefined && { quotaBackendBytes: quota }),
      ...(this.#release === 'old' && { entryVersion: 1 }),
    }).then(
      (server) => {
        if (!isCurrent()) return;
        this.server = server;
        server.failed.catch((cause: unknown) => {
          if (isCurrent()) this.#onFailed(cause);
        });
      },
      (cause: unknown) => {
        if (isCurrent()) this.#onStartFailed(cause);
      },
    );
  }

  /**
   * Reports members that are kept down as disconnected, as TCP does. The simulated network has no connections, so the leader would
   * never clear the alarm that such a member has raised about its disk.
   */
  #peerNetwork(): PeerNetwork {
    const { members, peers } = this.#world;
    const network = peers.networkOf(this.machine);
    const connectedSince = (id: bigint): number | undefined =>
      members.some((member) => member.#isKeptDown && member.#id === id) ? undefined : Number.NEGATIVE_INFINITY;
    return {
      ...network,
      open: async (self) => {
        this.#id = self.id;
        return Object.assign(await network.open(self), { connectedSince });
      },
    };
  }

  #onFailed(cause: unknown): void {
    const { time } = this.#world;
    this.failedAt = time.monotonic();
    if (cause instanceof MemberRemovedError && this.isUnwanted) this.isRemoved = true;
    else if (!this.#isExcused(cause)) this.#findings.add('member-failed', `${this.name} failed by itself: ${describe(cause)}`);
    // The delay reveals a server that stays active after it has reported its failure.
    this.machine.arrive(20, () => this.#end('process', 200));
  }

  #onStartFailed(cause: unknown): void {
    if (cause instanceof MemberRemovedError && this.isUnwanted) this.isRemoved = true;
    else if (!this.#isExcused(cause)) this.#findings.add('start-failed', `${this.name} did not start: ${describe(cause)}`);
    this.#end('process', 300);
  }

  /** Returns true if the member may end because of a simulated fault. */
  #isExcused(cause: unknown): boolean {
    const code = cause instanceof Error && 'code' in cause ? cause.code : undefined;
    // A joining member ends if it reaches no member that knows it, and is restarted.
    if (code === 'ECONNREFUSED' || (cause instanceof Error && cause.name === 'InitialClusterError'))
      return this.#membership.state === 'existing';
    return this.#hasDiskFault && (code === 'EIO' || code === 'ENOSPC');
  }

  #end(kind: 'process' | 'power', downMs: number): void {
    this.server = undefined;
    this.machine.kill();
    this.state.crash();
    this.#checkFormat();
    this.#index.check(this.state.committed, 'crash');
    if (kind === 'process') this.disk.killProcess();
    else this.disk.cutPower(this.#random);
    const { time } = this.#world;
    this.#restartAt = time.monotonic() + downMs;
    time.timer(downMs, () => {
      if (time.monotonic() >= this.#restartAt) this.#start();
    });
  }

  /** Leaves the state as the old release would have stored it, so that the next start converts it. */
  #returnToFormat1(): void {
    const state = this.state.committed as Backend;
    if (restorationUnderWay(state) !== undefined) return;
    void state.commit(changesToFormat1(state));
    this.#format = 1;
  }

  #checkFormat(): void {
    if (storedWatermark(this.state.committed) === undefined || this.#format === 2) return;
    this.#findings.add('format-too-low', `${this.name} has rows of format 2, and FORMAT would let an older release open them`);
  }

  #latency({ kind }: DiskOperation): number {
    if (kind !== 'sync' && kind !== 'syncDir') return 0;
    return (
      between(this.#random, this.#plan.disk.syncMs) +
      this.flushDelayMs('log') +
      (this.diskSlowness > 0 ? this.#random.below(this.diskSlowness) : 0)
    );
  }

  #fault({ kind, growth = 0 }: DiskOperation): string | undefined {
    if (this.isDiskFull && (kind === 'create' || kind === 'makeDir' || growth > 0)) {
      this.#hasDiskFault = true;
      return 'ENOSPC';
    }
    if (this.willFailSync && kind === 'sync') {
      this.willFailSync = false;
      this.#hasDiskFault = true;
      return 'EIO';
    }
    return undefined;
  }
}

/** Returns the peer URL of a member. Successive members on the same machine have different ones. */
export function peerUrlOf(name: string, generation: number): string {
  return `http://${name}-${generation}:2380`;
}

function describe(cause: unknown): string {
  return cause instanceof Error ? (cause.stack ?? cause.message) : String(cause);
}
