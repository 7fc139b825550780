import type { Lease, Namespace } from '@conclave/sdk';
import { sharedByCopies } from '@conclave/sdk/internal';
import { Sweeper, type WaiterKeys } from './sweeper.ts';
import type { Waiter } from './waiter.ts';

/**
 * State that the waiters of one lease share: the keys that calls of this process have claimed, and the keys of former waiters.
 *
 * Only a shared lease needs claims. The store cannot replace them: a request is retried after a lost response, and the key that the retry
 * finds could belong to another call.
 */
export class LeaseState {
  static readonly #byLease = sharedByCopies('lease-states', new WeakMap<Lease, LeaseState>());

  readonly #lease: Lease;
  #claimedKeys: WeakMap<Namespace, Set<string>> | undefined;
  /** Tokens of the claimed waiters, once the store has answered. They detect two namespace objects for the same keys. */
  #claimedTokens: Set<bigint> | undefined;
  /** Created when the lease first outlives a waiter. */
  #sweeper: Sweeper | undefined;

  static of(lease: Lease): LeaseState {
    return LeaseState.#byLease.getOrInsertComputed(lease, (own) => new LeaseState(own));
  }

  private constructor(lease: Lease) {
    this.#lease = lease;
  }

  /** Claims the keys of a waiter. Returns false if another call has one of them. */
  claimKeys({ client, keys }: WaiterKeys): boolean {
    this.#claimedKeys ??= new WeakMap();
    const claimed = this.#claimedKeys.getOrInsertComputed(client, () => new Set());
    if (keys.some((key) => claimed.has(key))) return false;
    for (const key of keys) claimed.add(key);
    return true;
  }

  /** Claims a waiter by its token. Returns false if another call has claimed it through another namespace object. */
  claimToken(token: bigint): boolean {
    if (this.isClaimed(token)) return false;
    this.#claimedTokens ??= new Set();
    this.#claimedTokens.add(token);
    return true;
  }

  isClaimed(token: bigint): boolean {
    return this.#claimedTokens?.has(token) === true;
  }

  /** Drops the claims of a waiter without sweeping its keys, which may belong to another call. */
  dropClaims({ client, keys, token }: WaiterKeys & Pick<Waiter, 'token'>): void {
    for (const key of keys) this.#claimedKeys?.get(client)?.delete(key);
    this.#claimedTokens?.delete(token);
  }

  /** Exempts the keys of a waiter from sweeps. Returns whether an earlier waiter had one of them, so that it may exist as a stray. */
  occupy(waiter: WaiterKeys): boolean {
    return this.#sweeper?.remove(waiter) === true;
  }

  /** Drops the claims of a waiter that has left. From now on its keys are deleted if they come back. */
  vacate(waiter: Waiter): void {
    this.dropClaims(waiter);
    if (this.#lease.state !== 'held') return;
    this.#sweeper ??= new Sweeper(waiter.client, this.#lease);
    this.#sweeper.add(waiter);
  }

  /** Returns whether a sweep has sent the deletion of a key with this create revision, which may still arrive. */
  isBeingSwept(createRevision: bigint): boolean {
    return this.#sweeper?.sweptRevisions.has(createRevision) === true;
  }
}
