/** Acquires or extends the lock of an owner. See "Locks of an owner" in DESIGN.md. */

import { ConclaveError, del, get, isConclaveError, key, put } from '@conclave/sdk';
import { randomLeaseId, within } from '@conclave/sdk/internal';
import { fixedLease } from '../core/offline.ts';
import { type Acquired, type Acquisition, awaitRemoval, rejectionOf } from './acquisition.ts';
import { ttlSecondsDefault } from './contend-options.ts';
import { enqueue, enterIfEmpty } from './entry.ts';
import { refuseStray } from './holder.ts';
import { LeaseState } from './lease-state.ts';
import { grant, releaseOwned } from './owned-lease.ts';
import { type Heads, type OwnerClaim, type OwnerEntry, stillThere, unchanged, type WrittenKey } from './owner-entry.ts';
import { ruleFor } from './owner-rule.ts';
import { isBriefFailure, retryInScope } from './retry-in-scope.ts';
import { oldestFirst } from './turn.ts';
import { waitForTurn } from './wait-for-turn.ts';
import { isTransient, type Waiter, waiterOf } from './waiter.ts';

/** Time for which a call that has timed out or was cancelled still waits for a write that would give it the lock. */
const graceMs = 1_000;
/** Age up to which the grant of a lease stands for its renewal, if that is at most a tenth of its time. */
const freshMsMax = 1_000;

/** Single call of `lock` or `tryLock` with an owner. */
export class OwnerCall {
  readonly #call: Acquisition;
  readonly #claim: OwnerClaim;
  readonly #ttlSeconds: number;
  /** Latest keys that this call has put into the queues. All of them are on one short lease. */
  #waiter: Waiter | undefined;
  /** Set while a request of this call may have given the owner the lock, or extended it. */
  #mayHold = false;

  constructor(call: Acquisition, claim: OwnerClaim, ttlSeconds: number) {
    this.#call = call;
    this.#claim = claim;
    this.#ttlSeconds = ttlSeconds;
  }

  /** Resolves with undefined if the call may not wait and the name is taken, or if the grant of its token has ended. */
  async run(): Promise<Acquired | undefined> {
    try {
      for (let isFirstRead = true; ; isFirstRead = false) {
        const found = await this.#holdIfTurn();
        if ('waiter' in found) return found;
        if (this.#claim.token !== undefined) return undefined;
        const isFree = found.every((head) => head === undefined);
        if (!this.#call.mayWait && !isFree) {
          const queues = found.map((head) => (head === undefined ? [] : [head]));
          refuseStray(this.#call.target, queues);
          return undefined;
        }
        const acquired = isFree && isFirstRead ? await this.#takeFree() : await this.#queue();
        if (acquired !== undefined) return acquired;
      }
    } catch (error) {
      throw this.#waiter === undefined || this.#mayHold ? error : await rejectionOf(error, this.#waiter);
    } finally {
      if (this.#waiter !== undefined) await awaitRemoval(this.#waiter, releaseOwned(this.#waiter));
    }
  }

  /** Returns the lock if the owner holds it or has its turn, and otherwise the heads of the queues. */
  #holdIfTurn(): Promise<Acquired | Heads> {
    const { name } = this.#call.target;
    return this.#retry(async () => {
      const heads = await this.#claim.readHeads();
      const entry = this.#claim.entryIn(heads);
      this.#mayHold &&= entry !== undefined;
      if (entry === undefined) return heads;
      if (!entry.isWhole) await this.#claim.remove(entry);
      const acquired = entry.isWhole ? await this.#hold(entry) : undefined;
      if (acquired !== undefined) return acquired;
      throw new ConclaveError({ code: 'guard-failed', message: `the lock ${name} has changed meanwhile`, outcome: 'not-applied' });
    });
  }

  /** Repeats an attempt that may give the owner the lock. The outcome of an error is `unknown` if one may have done so. */
  async #retry<Result extends Acquired | Heads | undefined>(attempt: (isRepeat: boolean) => Promise<Result>): Promise<Result> {
    const { target, scope, mayWait } = this.#call;
    const { client } = target;
    const mayRetry = (error: unknown): boolean =>
      isConclaveError(error, 'lease-not-found') ||
      isConclaveError(error, 'lease-lost') ||
      (mayWait ? isTransient(error) : isBriefFailure(error));
    let last: Promise<Result> | undefined;
    try {
      return await retryInScope(client, scope, (isRepeat) => (last = attempt(isRepeat)), mayRetry);
    } catch (error) {
      const late = this.#mayHold ? await within(client.runtime, graceMs, last).catch(() => undefined) : undefined;
      if (late !== undefined && 'waiter' in late) return late;
      if (!this.#mayHold || !isConclaveError(error)) throw error;
      const message = `${error.message}. The owner ${this.#claim.owner} may hold the lock: repeat the call, or unlock it`;
      throw new ConclaveError({ code: error.code, message, outcome: 'unknown', details: error.details, cause: error });
    }
  }

  /** Makes one attempt at queues that were just seen empty. Returns undefined if the heads must be read again. */
  async #takeFree(): Promise<Acquired | undefined> {
    const { target } = this.#call;
    const { client, kind } = target;
    const short = client.lease.takeIdle(ttlSecondsDefault, kind.keepsSpare) ?? (await grant(this.#call, ttlSecondsDefault));
    const lease = randomLeaseId(client.runtime);
    const waiter = waiterOf(target, short, false, lease);
    let acquired: Acquired | undefined;
    try {
      acquired = await this.#retry(async (isRepeat) => (isRepeat ? undefined : await this.#enterAndMove(waiter, lease)));
      return acquired;
    } finally {
      // Only a success shows that the entry was answered, and that its keys have left the short lease.
      if (acquired !== undefined && client.lease.putIdle(short)) LeaseState.of(short).vacate(waiter);
      else await awaitRemoval(waiter, releaseOwned(waiter));
      if (!this.#mayHold) this.#claim.discard(lease);
    }
  }

  /** Writes the waiter's keys if the queues are still empty, and moves them to the final lease, which it grants meanwhile. */
  async #enterAndMove(waiter: Waiter, lease: bigint): Promise<Acquired | undefined> {
    const { client, keys } = waiter;
    const askedAt = client.runtime.boot();
    // With the time 0, no other call moves the keys to the lease in their name. After an unlock, its revocation may still be under way.
    const value = this.#claim.value(0);
    const entered = enterIfEmpty({ waiter, value, isRepeat: false }, undefined);
    const [entry] = await Promise.all([entered, client.lease.grantById(lease, this.#ttlSeconds)]);
    if (entry === undefined) return undefined;
    const written = keys.map((own) => ({ key: own, modRevision: entry.token }));
    const revision = await this.#markHeld(written, value, lease);
    const isFresh = client.runtime.boot() - askedAt <= Math.min(freshMsMax, (this.#ttlSeconds * 1_000) / 10);
    if (revision === undefined || !isFresh) return undefined;
    return { waiter: { ...waiter, lease: fixedLease(), token: entry.token }, revision };
  }

  /** Makes the entry last for `ttlSeconds` from now. Returns undefined if it has ended, or another call has moved it. */
  async #hold(entry: OwnerEntry): Promise<Acquired | undefined> {
    const { target, scope } = this.#call;
    const { client } = target;
    const [first] = entry.kvs;
    const mustMove = !entry.isHeld || entry.ttlSeconds !== this.#ttlSeconds;
    const lease = mustMove ? await this.#move(entry) : first.lease;
    if (lease === undefined) return undefined;
    if (!mustMove) scope.throwIfEnded();
    this.#mayHold = true;
    if (!(await client.lease.renewById(lease, this.#ttlSeconds))) return undefined;
    // The write of an extension makes a delayed move or unlock of an earlier call fail.
    const { succeeded, revision } = await client
      .txn()
      .if(...stillThere(entry.kvs), key(first.key).lease.equals(lease))
      .then(...(mustMove ? [] : [put(first.key, first.value, { lease })]))
      .commit();
    if (!succeeded) return undefined;
    const keys = entry.kvs.map((kv) => kv.key);
    return { waiter: { ...waiterOf(target, fixedLease(), false), key: first.key, keys, token: first.createRevision }, revision };
  }

  /** Moves the keys to a lease of `ttlSeconds`, and returns its id. Returns undefined if they were written since they were read. */
  async #move({ kvs, isHeld, ttlSeconds: storedSeconds }: OwnerEntry): Promise<bigint | undefined> {
    const { client } = this.#call.target;
    const [first] = kvs;
    const ttlSeconds = this.#ttlSeconds;
    const isNamed = !isHeld && storedSeconds === ttlSeconds;
    const lease = isNamed ? BigInt(`0x${first.key.slice(first.key.lastIndexOf('/') + 1)}`) : randomLeaseId(client.runtime);
    await client.lease.grantById(lease, ttlSeconds);
    if ((await this.#markHeld(kvs, first.value, lease)) === undefined) return undefined;
    if (isHeld) this.#claim.discard(first.lease);
    return lease;
  }

  /** Marks unchanged keys as held, in the write that puts them on their final lease. Returns its revision, or else undefined. */
  async #markHeld(kvs: readonly WrittenKey[], stored: string, lease: bigint): Promise<bigint | undefined> {
    const { target, scope } = this.#call;
    scope.throwIfEnded();
    this.#mayHold = true;
    const value = JSON.stringify({ ...JSON.parse(stored), ttlSeconds: this.#ttlSeconds, isHeld: true });
    const result = await target.client
      .txn()
      .if(...unchanged(kvs))
      .then(...kvs.map((kv) => put(kv.key, value, { lease })))
      .else(get((kvs[0] as WrittenKey).key))
      .commit();
    if (!result.succeeded && result.responses[0]?.lease !== lease) this.#claim.discard(lease);
    return result.succeeded ? result.revision : undefined;
  }

  /** Puts keys into the queues, and waits until the heads are worth reading again. */
  async #queue(): Promise<undefined> {
    const { target, scope, mayWait } = this.#call;
    const { client } = target;
    let waiter = this.#waiter ?? waiterOf(target, await grant(this.#call, ttlSecondsDefault), false);
    const { lease } = waiter;
    if (this.#waiter === undefined) scope.endWith(lease);
    const value = this.#claim.value(this.#ttlSeconds);
    this.#waiter = waiter;
    // Each attempt has other keys. A repeat with the same ones could name a lease that an unlock is about to revoke.
    const enter = () => {
      waiter = waiterOf(target, lease, false, randomLeaseId(client.runtime));
      this.#waiter = waiter;
      return enqueue({ waiter, value, isRepeat: false }, oldestFirst);
    };
    const entry = await retryInScope(client, scope, enter, (error) => isTransient(error) || isConclaveError(error, 'lease-in-use'));
    waiter.token = entry.token;
    const rule = await retryInScope(client, scope, () => ruleFor(this.#claim, entry.token));
    // The entry has made only the reads of a plain lock.
    const start = rule === oldestFirst ? entry : { ...entry, found: undefined };
    try {
      await waitForTurn(waiter, start, { rule, scope, mayWait, target });
    } catch (error) {
      scope.throwIfEnded();
      if (!isConclaveError(error, 'lock-lost')) throw error;
      // Another call of the owner may have taken and unlocked these keys. Any that are left would block the next attempt.
      const deletion = () =>
        client
          .txn()
          .then(...waiter.keys.map((own) => del(own)))
          .commit();
      await retryInScope(client, scope, deletion);
    }
  }
}
