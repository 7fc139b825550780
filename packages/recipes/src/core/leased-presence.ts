import { isConclaveError, isRetryable, type Lease, type Namespace, onAbort, waitUntil } from '@conclave/sdk';
import { Presence, type PresenceKeys, retryMsOf } from './presence.ts';
import { sleep } from './time.ts';

/** Time for which `stop` waits for the store. */
const leaveMs = 250;

/** Leases of each client, by their TTL. */
const leases = new WeakMap<Namespace, Map<number, SharedLease>>();
let tagCount = 0;

/** Keeps a mark for a recipe that has no lease for it. All such marks of a client share one lease for each TTL. */
export class LeasedPresence {
  readonly #client: Namespace;
  readonly #ttlSeconds: number;
  readonly #presence: Presence;
  #shared: SharedLease | undefined;
  #stopped: Promise<void> | undefined;

  constructor(client: Namespace, keys: PresenceKeys, ttlSeconds: number) {
    this.#client = client;
    this.#ttlSeconds = ttlSeconds;
    this.#presence = new Presence(client, keys, `${++tagCount}`);
  }

  get isRefused(): boolean {
    return this.#presence.isRefused;
  }

  /** Records that this process runs, in the background. Idempotent. */
  start(): void {
    if (this.#shared !== undefined) return;
    const client = this.#client;
    const ttlSeconds = this.#ttlSeconds;
    const byTtl = leases.get(client) ?? new Map<number, SharedLease>();
    const shared = byTtl.get(ttlSeconds) ?? new SharedLease(client, ttlSeconds, () => byTtl.delete(ttlSeconds));
    leases.set(client, byTtl.set(ttlSeconds, shared));
    this.#shared = shared;
    this.#presence.start();
    shared.add(this.#presence);
  }

  /** Records a clean stop. Resolves when the store has it, or after 250 ms. Idempotent. */
  stop(): Promise<void> {
    const shared = this.#shared;
    if (shared === undefined) return this.#stopped ?? Promise.resolve();
    this.#shared = undefined;
    const written = Promise.all([this.#presence.stop(), shared.remove(this.#presence)]);
    const wait = (resolve: () => void): undefined => void written.then(() => resolve());
    this.#stopped = waitUntil<void>(this.#client, { deadlineMs: leaveMs }, wait, () => undefined);
    return this.#stopped;
  }
}

/** Lease that is replaced when it is lost, for as long as it has users. Unlike a session, it has no key or watch, and never warns. */
class SharedLease {
  readonly #client: Namespace;
  readonly #users = new Set<Presence>();
  readonly #life = new AbortController();
  readonly #onEnd: () => void;
  #lease: Lease | undefined;

  constructor(client: Namespace, ttlSeconds: number, onEnd: () => void) {
    this.#client = client;
    this.#onEnd = onEnd;
    void this.#keep(ttlSeconds);
  }

  add(user: Presence): void {
    this.#users.add(user);
    if (this.#lease !== undefined) void this.#lend(this.#lease, user);
  }

  /** Revokes the lease with its last user. */
  async remove(user: Presence): Promise<void> {
    if (!this.#users.delete(user) || this.#users.size > 0) return;
    this.#life.abort();
    this.#onEnd();
    // The lease is no longer renewed, and expires.
    if (this.#lease?.state === 'held') await this.#lease.revoke({ deadlineMs: leaveMs }).catch(() => undefined);
  }

  async #lend(lease: Lease, user: Presence): Promise<void> {
    await user.use(lease);
    if (user.isRefused) await this.remove(user);
  }

  async #keep(ttlSeconds: number): Promise<void> {
    const client = this.#client;
    const { signal } = this.#life;
    for (let failures = 0; !signal.aborted; await sleep(client.runtime, retryMsOf(client, failures))) {
      try {
        const lease = await client.lease.grant({ ttlSeconds, signal });
        if (signal.aborted) return await lease.revoke({ deadlineMs: leaveMs });
        failures = 0;
        this.#lease = lease;
        for (const user of this.#users) void this.#lend(lease, user);
        if (!lease.signal.aborted) await new Promise((resolve) => onAbort(lease.signal, () => resolve(undefined)));
      } catch (error) {
        if (isConclaveError(error, 'client-closed')) return;
        // In an outage the pause stays below a second, so that the mark is back before the doctor reports it.
        failures = isRetryable(error) ? 1 : failures + 1;
      }
    }
  }
}
