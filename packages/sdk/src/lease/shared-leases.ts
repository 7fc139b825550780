import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { elapsedMs, type Instant, now } from './instant.ts';

/** For each write of a user other than root, etcd checks the permission for every key of the lease. */
const keysPerLeaseMax = 128;

/** Key that must exist for `ttlSeconds`, and may expire up to `sharingSeconds` later. */
export interface LeaseNeed {
  /** Keys of one group share a lease. They must have the same times. */
  readonly group: string;
  /** Stands for the key, which counts once however often it is written. */
  readonly key: string | object;
  readonly ttlSeconds: number;
  /** Time for which a lease takes keys. It is granted for that much longer, so that none of them ends early. */
  readonly sharingSeconds: number;
}

export interface SharedLease {
  readonly id: bigint;
  /** Set by a borrower that has written under the lease, or may have. See {@link SharedLeases.lend}. */
  isUsed: boolean;
}

/** Parts of the client's registry of leases that the pool uses. */
interface Registry {
  readonly engine: Engine;
  grantUnkept(ttlSeconds: number, options: RequestOptions): Promise<{ readonly id: bigint }>;
  revokeId(id: bigint, options: undefined): Promise<void>;
}

interface Current {
  /** Undefined while the group has had only one key, which has a lease of its own. */
  readonly granted: Promise<SharedLease> | undefined;
  /** Taken before the grant was sent. */
  readonly since: Instant;
  readonly sharingSeconds: number;
  readonly keys: Set<LeaseNeed['key']>;
}

/** Leases that expiring keys share. They are never renewed, so the keys disappear even if the client stops. */
export class SharedLeases {
  readonly engine: Engine;
  readonly #registry: Registry;
  /** By group, oldest first. */
  readonly #leases = new Map<string, Current>();
  /** Number of callers that may still need the current lease, by group. */
  readonly #borrowers = new Map<string, number>();

  constructor(registry: Registry) {
    this.engine = registry.engine;
    this.#registry = registry;
  }

  /**
   * Returns whether a key needs a lease of its own to have an exact time and a lease that is new to it: it is the first of its group
   * within `sharingSeconds`, or has had the group's lease already.
   */
  standsAlone(need: LeaseNeed): boolean {
    const current = this.#leases.get(need.group);
    if (current !== undefined && !this.#isOld(current)) return current.keys.has(need.key);
    this.#begin(need, undefined);
    return true;
  }

  /** Returns the group's lease if it lasts at least `ttlSeconds` from now, and has room for the key. */
  join({ group, key }: LeaseNeed): Promise<SharedLease> | undefined {
    const current = this.#leases.get(group);
    if (current === undefined || this.#isOld(current) || (current.keys.size >= keysPerLeaseMax && !current.keys.has(key))) return undefined;
    current.keys.add(key);
    return current.granted;
  }

  /** Gives the group a new lease. Other calls may wait for the grant, so no signal cancels it. */
  grant(need: LeaseNeed, deadlineMs?: number): Promise<SharedLease> {
    const { group, ttlSeconds, sharingSeconds } = need;
    const since = now(this.engine.runtime);
    const granted = this.#registry.grantUnkept(ttlSeconds + sharingSeconds, { deadlineMs }).then(({ id }) => ({ id, isUsed: false }));
    this.#begin(need, granted, since);
    granted.catch(() => this.#leases.get(group)?.granted === granted && this.forget(group));
    return granted;
  }

  /** Makes the next key of the group get a new lease. */
  forget(group: string): void {
    this.#leases.delete(group);
  }

  /** Runs `use`, which may take leases of the group. After the last concurrent call, revokes the lease if it is unused. */
  async lend<T>(group: string, use: () => Promise<T>): Promise<T> {
    this.#borrowers.set(group, (this.#borrowers.get(group) ?? 0) + 1);
    try {
      return await use();
    } finally {
      const left = (this.#borrowers.get(group) ?? 0) - 1;
      if (left > 0) this.#borrowers.set(group, left);
      else this.#borrowers.delete(group);
      // A lease that is not revoked expires, and a failed grant is reported to its callers.
      this.#revokeIfUnused(group).catch(() => undefined);
    }
  }

  async #revokeIfUnused(group: string): Promise<void> {
    const current = this.#leases.get(group);
    const lease = await current?.granted;
    if (lease === undefined || lease.isUsed || this.#borrowers.has(group) || this.#leases.get(group) !== current) return;
    this.forget(group);
    await this.#registry.revokeId(lease.id, undefined);
  }

  #begin({ group, key, sharingSeconds }: LeaseNeed, granted: Current['granted'], since = now(this.engine.runtime)): void {
    this.forget(group);
    this.#dropOld();
    this.#leases.set(group, { granted, since, sharingSeconds, keys: new Set([key]) });
  }

  #dropOld(): void {
    for (const [group, current] of this.#leases) {
      if (!this.#isOld(current)) return;
      this.forget(group);
    }
  }

  #isOld({ since, sharingSeconds }: Current): boolean {
    return elapsedMs(since, now(this.engine.runtime)) >= sharingSeconds * 1_000;
  }
}
