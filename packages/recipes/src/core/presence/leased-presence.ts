import { isConclaveError, isRetryable, type Lease, type Namespace, type Session } from '@conclave/sdk';
import { onAbort, sleep } from '@conclave/sdk/internal';
import { leaveMsOf, Presence, type PresenceKeys, retryMsOf, waitBriefly, warnOfStart } from './presence.ts';

/** Leases of each client, by their TTL. */
const leases = new WeakMap<Namespace, Map<number, SharedLease>>();
/** Sessions of each client whose leases may carry marks. */
const lenders = new WeakMap<Namespace, Set<Session>>();
/** Number of marks that each client has created. A count for the whole process would keep a seed from repeating its run. */
const tagCounts = new WeakMap<Namespace, number>();

/**
 * Lets the marks of a client use the leases of a session, which saves them a lease. The session must never be handed over, and no
 * other user may attach keys to it. Returns a function to call before the session closes. It moves the marks away, and waits for
 * that only briefly.
 */
export function lendToMarks(client: Namespace, session: Session): () => Promise<void> {
  const sessions = lenders.getOrInsert(client, new Set()).add(session);
  const offer = (): void => {
    for (const shared of leases.get(client)?.values() ?? []) shared.borrowIfPossible();
  };
  const status = session.status().subscribe(offer);
  return async () => {
    status.unsubscribe();
    sessions.delete(session);
    const moves = [...(leases.get(client)?.values() ?? [])].map((shared) => shared.vacate(session));
    if (moves.length > 0) await waitBriefly(client, Promise.all(moves));
  };
}

/** Keeps a mark for a recipe that has no lease for it. All such marks of a client share one lease for each TTL. */
export class LeasedPresence {
  readonly #client: Namespace;
  readonly #ttlSeconds: number;
  readonly #presence: Presence;
  #shared: SharedLease | undefined;
  #stopped: Promise<void> | undefined;
  /** Resolves when the first write of the stop has ended, however long that takes. */
  stopWritten: Promise<void> = Promise.resolve();

  constructor(client: Namespace, keys: PresenceKeys, ttlSeconds: number) {
    this.#client = client;
    this.#ttlSeconds = ttlSeconds;
    const tag = (tagCounts.get(client) ?? 0) + 1;
    tagCounts.set(client, tag);
    this.#presence = new Presence(client, keys, { tag: `${tag}` });
  }

  get isRefused(): boolean {
    return this.#presence.isRefused;
  }

  /** Records that this process runs, in the background. Idempotent. */
  start(): void {
    if (this.#shared !== undefined) return;
    const client = this.#client;
    const ttlSeconds = this.#ttlSeconds;
    const byTtl = leases.getOrInsert(client, new Map());
    const shared = byTtl.getOrInsertComputed(ttlSeconds, () => new SharedLease(client, ttlSeconds, () => byTtl.delete(ttlSeconds)));
    this.#shared = shared;
    this.#presence.start();
    shared.add(this.#presence);
  }

  /** Records a clean stop. Resolves when the store has it, or after {@link leaveMsOf}. Idempotent. */
  stop(): Promise<void> {
    const shared = this.#shared;
    if (shared === undefined) return this.#stopped ?? Promise.resolve();
    this.#shared = undefined;
    const stopped = this.#presence.stop();
    this.stopWritten = stopped;
    // A lease that is borrowed or has other users outlives the stop and would keep the mark, so a failed stop is repeated.
    void stopped.then(() => this.#presence.completeStop(() => shared.hasLender || shared.hasUsers));
    this.#stopped = waitBriefly(this.#client, Promise.all([stopped, shared.remove(this.#presence)]));
    return this.#stopped;
  }
}

/** Lease that is replaced when it is lost, for as long as it has users. It is borrowed from a session if there is one. */
class SharedLease {
  readonly #client: Namespace;
  readonly #ttlSeconds: number;
  readonly #users = new Set<Presence>();
  readonly #life = new AbortController();
  readonly #onEnd: () => void;
  #lease: Lease | undefined;
  /** Latest lease that was granted instead of borrowed. */
  #own: Lease | undefined;
  /** Session whose lease was borrowed last. */
  #lender: Session | undefined;
  /** Resolves when the marks are on `#lease`. */
  #moved: Promise<unknown> = Promise.resolve();

  constructor(client: Namespace, ttlSeconds: number, onEnd: () => void) {
    this.#client = client;
    this.#ttlSeconds = ttlSeconds;
    this.#onEnd = onEnd;
    void this.#keep();
  }

  /** Whether the session whose lease was borrowed last still lends it. */
  get hasLender(): boolean {
    return this.#lender !== undefined && lenders.get(this.#client)?.has(this.#lender) === true;
  }

  get hasUsers(): boolean {
    return this.#users.size > 0;
  }

  add(user: Presence): void {
    this.#users.add(user);
    if (this.#lease !== undefined) void this.#lend(this.#lease, user);
  }

  /** Revokes an own lease with its last user. */
  async remove(user: Presence): Promise<void> {
    if (!this.#users.delete(user) || this.#users.size > 0) return;
    this.#life.abort();
    this.#onEnd();
    await this.#revoke(this.#own);
  }

  /** Moves the marks to the lease of a session, unless they are on one. */
  borrowIfPossible(): void {
    const own = this.#own;
    if (this.#lease?.state === 'held' && this.#lease !== own) return;
    for (const session of lenders.get(this.#client) ?? []) {
      // With a shorter TTL, a pause that the recipe's `ttlSeconds` allows would be reported as a death.
      if (session.slackMs <= 0 || session.lease.ttlSeconds < this.#ttlSeconds) continue;
      this.#lender = session;
      this.#moveTo(session.lease);
      void this.#moved.then(() => this.#revoke(own));
      return;
    }
  }

  /** Moves the marks away from a session that is about to close, so that their schedules never look dead. */
  async vacate(session: Session): Promise<void> {
    if (session.slackMs <= 0 || session.lease !== this.#lease) return;
    this.#lease = undefined;
    // After a failure, `#keep` tries again when the lease of the session has ended.
    await this.#acquire().catch(() => undefined);
    await this.#moved;
  }

  get #isHeld(): boolean {
    return this.#lease?.state === 'held';
  }

  #moveTo(lease: Lease): void {
    this.#lease = lease;
    this.#moved = Promise.all([...this.#users].map((user) => this.#lend(lease, user)));
  }

  async #lend(lease: Lease, user: Presence): Promise<void> {
    await user.use(lease);
    if (user.isRefused) await this.remove(user);
  }

  async #revoke(lease: Lease | undefined): Promise<void> {
    if (lease?.state !== 'held') return;
    await lease.revoke({ deadlineMs: leaveMsOf(this.#client) }).catch((err: unknown) => {
      this.#client.runtime.log.warn({ err }, 'the lease for the marks of schedules could not be revoked; it will expire');
    });
  }

  async #keep(): Promise<void> {
    const client = this.#client;
    const { signal } = this.#life;
    for (let failures = 0; !signal.aborted; await sleep(client.runtime, retryMsOf(client, failures), { background: true })) {
      try {
        await this.#acquire();
        failures = 0;
        await this.#untilEnded();
      } catch (error) {
        if (signal.aborted || isConclaveError(error, 'client-closed')) return;
        if (failures <= 1 && !isRetryable(error, 'no-space')) warnOfStart(client, error, 'a schedule');
        // In an outage the pause stays below a second, so that the mark is back before the doctor reports it.
        failures = isRetryable(error) ? 1 : Math.max(1, failures) + 1;
      }
    }
  }

  async #acquire(): Promise<void> {
    this.borrowIfPossible();
    // A session that has lost its lease will get another, so no own lease is granted.
    if (this.#isHeld || this.hasLender) return;
    const { signal } = this.#life;
    const lease = await this.#client.lease.grant({ ttlSeconds: this.#ttlSeconds, signal });
    // A session may have lent its lease in the meantime.
    if (signal.aborted || this.#isHeld) return await this.#revoke(lease);
    this.#own = lease;
    this.#moveTo(lease);
  }

  /** Resolves when the marks have lost their lease, or the last user has left. */
  async #untilEnded(): Promise<void> {
    const { signal } = this.#life;
    for (let lease = this.#lease; lease?.state === 'held' && !signal.aborted; lease = this.#lease) {
      const ended = Promise.withResolvers<void>();
      const listeners = [signal, lease.signal].map((one) => onAbort(one, () => ended.resolve()));
      await ended.promise;
      for (const remove of listeners) remove();
    }
  }
}
