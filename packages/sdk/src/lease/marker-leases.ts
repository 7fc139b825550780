import type { Engine } from '../connection/engine.ts';
import { elapsedMs, now } from './instant.ts';
import type { Granted } from './lease.ts';
import type { LeaseRegistry } from './lease-client.ts';

/** Lease for markers, see `Txn.once`. */
export interface MarkerLease extends Granted {
  /** Set when a marker was written under the lease, or may have been. */
  isUsed: boolean;
  /** Number of transactions that have got the lease. */
  takers: number;
}

/** For each write of a user other than root, etcd checks the permission for every key of the lease. */
export const keysPerLeaseMax = 128;

/**
 * Leases for keys that must exist for a given time and may expire soon afterwards. They are granted for twice that time, used for
 * new keys during the first half, and never renewed. So the keys disappear even if the client stops.
 */
export class MarkerLeases {
  readonly #engine: Engine;
  readonly #registry: LeaseRegistry;
  readonly #leases = new Map<number, Promise<MarkerLease>>();
  /** Number of callers that may still need the current lease, by TTL. */
  readonly #users = new Map<number, number>();

  constructor(engine: Engine, registry: LeaseRegistry) {
    this.#engine = engine;
    this.#registry = registry;
  }

  /** Runs `use`, which may take leases with this TTL. After the last concurrent call, revokes the lease if it is unused. */
  async lend<T>(ttlSeconds: number, use: () => Promise<T>): Promise<T> {
    this.#users.set(ttlSeconds, (this.#users.get(ttlSeconds) ?? 0) + 1);
    try {
      return await use();
    } finally {
      const left = (this.#users.get(ttlSeconds) ?? 0) - 1;
      if (left > 0) this.#users.set(ttlSeconds, left);
      else this.#users.delete(ttlSeconds);
      this.#tidy(ttlSeconds);
    }
  }

  /** Returns a lease that lasts at least `ttlSeconds` from now. */
  async take(ttlSeconds: number): Promise<MarkerLease> {
    for (;;) {
      const granted = this.#leases.get(ttlSeconds) ?? this.#grant(ttlSeconds);
      const lease = await granted;
      if (this.#isFresh(lease, ttlSeconds) && lease.takers++ < keysPerLeaseMax) return lease;
      if (this.#leases.get(ttlSeconds) === granted) this.#leases.delete(ttlSeconds);
    }
  }

  /** Drops the current lease with this TTL, because the server no longer has it. */
  forget(ttlSeconds: number): void {
    this.#leases.delete(ttlSeconds);
  }

  #grant(ttlSeconds: number): Promise<MarkerLease> {
    const granted = this.#registry.grantUnkept(ttlSeconds * 2, {}).then((lease) => ({ ...lease, isUsed: false, takers: 0 }));
    this.#leases.set(ttlSeconds, granted);
    granted.catch(() => {
      if (this.#leases.get(ttlSeconds) === granted) this.#leases.delete(ttlSeconds);
    });
    return granted;
  }

  #tidy(ttlSeconds: number): void {
    const granted = this.#leases.get(ttlSeconds);
    granted
      ?.then((lease) => {
        if (lease.isUsed || this.#users.has(ttlSeconds) || this.#leases.get(ttlSeconds) !== granted) return;
        this.#leases.delete(ttlSeconds);
        return this.#registry.revokeId(lease.id, undefined);
      }, ignore)
      .catch(ignore);
  }

  #isFresh({ provenAt, ttlSeconds: lasts }: MarkerLease, ttlSeconds: number): boolean {
    return elapsedMs(provenAt, now(this.#engine.runtime)) <= (lasts - ttlSeconds) * 1_000;
  }
}

/** Ignores errors: a lease that is not revoked expires, and a failed grant is reported to the caller that requested it. */
function ignore(): void {}
