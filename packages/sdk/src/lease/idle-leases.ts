import type { Timer } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import { intervalMsOf, type Lease } from './lease.ts';
import type { LeaseKeeper } from './lease-keeper.ts';
import { wasNamed } from './named-leases.ts';
import { repeatPart } from './renewal-stream.ts';

const idleMax = 64;
/** Longest TTL of an idle lease. Nothing revokes it, so it must expire soon. */
const ttlSecondsMax = 60;
/** Time after the last demand for which a spare lease is kept. */
const spareMs = 60_000;

/** Demand for the leases of one TTL. */
interface Demand {
  readonly ttlSeconds: number;
  lastAt: number;
  spare: Lease | undefined;
  isGranting: boolean;
  /** Set while the TTL has a spare lease, or is to get one. */
  timer: Timer | undefined;
}

/** Keeps leases without keys, so that a lock needs no grant first. See DESIGN.md. */
export class IdleLeases {
  readonly #engine: Engine;
  readonly #keeper: LeaseKeeper;
  readonly #grant: (ttlSeconds: number) => Promise<Lease>;
  /** Released leases that are no longer renewed, the longest idle first. */
  readonly #used: Lease[] = [];
  readonly #demands = new Map<number, Demand>();

  /** @param grant - grants a lease that nothing renews yet */
  constructor(engine: Engine, keeper: LeaseKeeper, grant: (ttlSeconds: number) => Promise<Lease>) {
    this.#engine = engine;
    this.#keeper = keeper;
    this.#grant = grant;
    engine.attach(this);
  }

  put(lease: Lease): boolean {
    const used = this.#used;
    while (used[0] !== undefined && used[0].ageMs() > intervalMsOf(used[0])) used.shift();
    if (used.length >= idleMax || lease.ttlSeconds > ttlSecondsMax || lease.isIdle || lease.guards.length > 0) return false;
    if (lease.refusal !== undefined || lease.state !== 'held' || wasNamed(this.#engine, lease.id)) return false;
    this.#keeper.forget(lease);
    lease.markIdle();
    // A lease that is reused for long could be in a backup, and would keep the keys alive that a restore brings back.
    if (!lease.wasRenewed) used.push(lease);
    return true;
  }

  take(ttlSeconds: number, keepsSpare: boolean): Lease | undefined {
    if (this.#engine.isClosed || !(ttlSeconds >= 1 && ttlSeconds <= ttlSecondsMax)) return undefined;
    if (!keepsSpare) return this.#takeUsed(ttlSeconds);
    const now = this.#engine.runtime.monotonic();
    const demand = this.#demands.getOrInsert(ttlSeconds, {
      ttlSeconds,
      lastAt: now,
      spare: undefined,
      isGranting: false,
      timer: undefined,
    });
    const pauseMs = now - demand.lastAt;
    demand.lastAt = now;
    const used = this.#takeUsed(ttlSeconds);
    if (used !== undefined) return used;
    const spare = this.#takeSpare(demand);
    // While locks are frequent, no new spare is granted: a spare for each lock would double the number of grants.
    if (pauseMs <= intervalMsOf(demand) || pauseMs >= spareMs) return spare;
    if (demand.timer === undefined) this.#keepSpare(demand);
    // Lets the caller's own request go first.
    this.#engine.runtime.endOfTurn(() => void this.#grantSpare(demand));
    return spare;
  }

  close(): void {
    for (const demand of this.#demands.values()) this.#end(demand);
  }

  #takeUsed(ttlSeconds: number): Lease | undefined {
    const used = this.#used;
    for (let at = used.length - 1; at >= 0; at--) {
      const lease = used[at] as Lease;
      if (lease.ttlSeconds !== ttlSeconds) continue;
      used.splice(at, 1);
      if (lease.state !== 'held' || !this.#keeper.resume(lease)) continue;
      lease.isIdle = false;
      return lease;
    }
    return undefined;
  }

  #takeSpare(demand: Demand): Lease | undefined {
    const { spare } = demand;
    if (spare === undefined) return undefined;
    demand.spare = undefined;
    if (spare.ageMs() > (1 + repeatPart) * intervalMsOf(spare)) spare.end('lost', 'its renewal is late');
    if (spare.state !== 'held') return undefined;
    this.#keeper.use(spare);
    return spare;
  }

  async #grantSpare(demand: Demand): Promise<void> {
    if (demand.isGranting || demand.spare !== undefined || this.#engine.balancer.reconnect.isUnderWay) return;
    demand.isGranting = true;
    // Without a spare, the next lock makes its own grant, and reports the cause.
    const lease = await this.#grant(demand.ttlSeconds).catch(() => undefined);
    demand.isGranting = false;
    lease?.markIdle();
    if (lease === undefined || demand.timer === undefined) return;
    demand.spare = lease;
    this.#keeper.keep(lease);
  }

  /** Grants a spare lease whenever no lock was taken for a renewal interval. Stops a minute after the last lock. */
  #keepSpare(demand: Demand): void {
    const { runtime } = this.#engine;
    const pauseMs = runtime.monotonic() - demand.lastAt;
    const intervalMs = intervalMsOf(demand);
    if (pauseMs >= spareMs) {
      this.#end(demand);
      return;
    }
    const delayMs = Math.ceil(Math.min(intervalMs - (pauseMs % intervalMs), spareMs - pauseMs));
    demand.timer = runtime.timer(delayMs, () => this.#keepSpare(demand), { background: true });
    if (pauseMs >= intervalMs) void this.#grantSpare(demand);
  }

  #end(demand: Demand): void {
    demand.timer?.cancel();
    demand.timer = undefined;
    demand.spare?.end('lost', 'it is no longer needed');
    demand.spare = undefined;
  }
}
