import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import { idOf } from '../kv/text.ts';
import { elapsedMs, type Instant, now } from './instant.ts';
import type { Granted } from './lease.ts';
import type { LeaseRegistry } from './lease-client.ts';
import { keysPerLeaseMax } from './marker-leases.ts';

/** Time for which a lease takes keys. It is granted for that much longer, so that none of them ends early. */
const sharingSeconds = 60;
const ttlSecondsMin = 3_600;
/** Keeps the grant within the longest lease that etcd accepts. */
const ttlSecondsMax = 9_000_000_000 - sharingSeconds;

interface Shared {
  readonly granted: Promise<Granted>;
  /** Taken before the grant was sent. */
  readonly since: Instant;
  readonly keys: Set<string>;
}

/** Key that needs a lease. */
export interface ExpiringKey {
  readonly namespace: Uint8Array;
  readonly key: Uint8Array;
  readonly ttlSeconds: number;
}

/** Leases that keys with a long `ttlSeconds` share. They are never renewed, and never revoked. */
export class ExpiryLeases {
  readonly #registry: LeaseRegistry;
  /** By TTL and namespace, oldest first. */
  readonly #leases = new Map<string, Shared>();

  constructor(registry: LeaseRegistry) {
    this.#registry = registry;
  }

  /** Returns a lease that lasts at least `ttlSeconds` from this call, or undefined if the key needs one of its own. */
  async take(wanted: ExpiringKey, options: RequestOptions): Promise<bigint | undefined> {
    if (wanted.ttlSeconds < ttlSecondsMin || wanted.ttlSeconds > ttlSecondsMax) return undefined;
    const { engine } = this.#registry;
    const limit = new TimeLimit(engine, options);
    limit.check();
    this.#dropOld();
    const key = idOf(wanted.key);
    const shared = this.#leases.get(groupOf(wanted));
    if (shared !== undefined && (shared.keys.size < keysPerLeaseMax || shared.keys.has(key))) {
      shared.keys.add(key);
      // The grant has the deadline of another call, which may be shorter.
      return (await limit.until(shared.granted.catch(() => undefined)))?.id;
    }
    const since = now(engine.runtime);
    // Other calls may wait for the grant, so the signal of this one does not cancel it.
    const granted = this.#registry.grantUnkept(wanted.ttlSeconds + sharingSeconds, { deadlineMs: options.deadlineMs });
    this.forget(wanted);
    this.#leases.set(groupOf(wanted), { granted, since, keys: new Set([key]) });
    granted.catch(() => this.#leases.get(groupOf(wanted))?.granted === granted && this.forget(wanted));
    return (await new TimeLimit(engine, { signal: options.signal, deadlineMs: Number.POSITIVE_INFINITY }).until(granted)).id;
  }

  /** Makes the next key like this one get a new lease. */
  forget(wanted: ExpiringKey): void {
    this.#leases.delete(groupOf(wanted));
  }

  #dropOld(): void {
    const instant = now(this.#registry.engine.runtime);
    for (const [group, { since }] of this.#leases) {
      if (elapsedMs(since, instant) < sharingSeconds * 1_000) return;
      this.#leases.delete(group);
    }
  }
}

function groupOf({ ttlSeconds, namespace }: ExpiringKey): string {
  return `${ttlSeconds} ${idOf(namespace)}`;
}
