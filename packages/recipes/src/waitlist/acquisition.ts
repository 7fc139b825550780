import { ConclaveError, isConclaveError, type Lease, type ListResult, type Session, type Value } from '@conclave/sdk';
import { invalidArgument } from '../core/errors.ts';
import { abandon } from './abandon.ts';
import { ClientState } from './client-state.ts';
import { type ContendOptions, ttlSecondsDefault } from './contend-options.ts';
import { type Entry, enqueue, enterIfEmpty, leaseInUse } from './entry.ts';
import { askerOf, withHolder } from './holder.ts';
import { LeaseState } from './lease-state.ts';
import { idleLeasesOf, isTransient, type Place, placeOf } from './place.ts';
import { keepLease } from './release.ts';
import { isBriefFailure, retryInScope } from './retry-in-scope.ts';
import type { Scope } from './scope.ts';
import type { Target } from './target.ts';
import { oldestFirst, type TurnRule } from './turn.ts';
import { type TurnRequest, waitForTurn } from './wait-for-turn.ts';

/** Error codes after which a reused lease is replaced by a new one. */
const unusableCodes: ReadonlySet<string> = new Set(['lease-not-found', 'lease-lost', 'lease-in-use']);

/** Place that has its turn. */
export interface Acquired {
  readonly place: Place;
  /** Revision at which the place was seen to have its turn; undefined if the place is not in a store. */
  readonly revision: bigint | undefined;
  /** Tells a drain that the call no longer waits. To be called once the drain knows of the body. */
  readonly endWait?: (() => void) | undefined;
}

/** Steps of one call: it gets a lease, writes its place and waits for its turn. It removes the place if a step fails. */
export class Acquisition implements TurnRequest {
  readonly rule: TurnRule;
  readonly scope: Scope;
  readonly mayWait: boolean;
  readonly #target: Target;
  readonly #value: Value;
  /** Last request to write the place. */
  #sent: Promise<Entry | undefined> | undefined;

  /** @param value - undefined for a lock */
  constructor(target: Target, value: Value | undefined, scope: Scope, mayWait: boolean) {
    this.rule = target.rule ?? oldestFirst;
    this.scope = scope;
    this.mayWait = mayWait;
    this.#target = target;
    this.#value = value ?? askerOf(target.client);
  }

  /** Resolves with undefined if the call may not wait and the name is taken. */
  async run(options: ContendOptions): Promise<Acquired | undefined> {
    const { client, kind, rule } = this.#target;
    const { session } = options;
    const ttlSeconds = options.ttlSeconds ?? ttlSecondsDefault;
    if (session && (options.lease || options.ttlSeconds !== undefined))
      throw invalidArgument('session cannot be combined with lease or ttlSeconds');
    // A call that may not wait does not wait for the lease of a session either.
    const shared = session ? (this.mayWait ? await leaseOf(session, this.scope) : session.lease) : options.lease;
    if (shared !== undefined && options.ttlSeconds !== undefined) throw invalidArgument('ttlSeconds cannot be combined with lease');
    // A lease that was taken over may have its place already.
    if (!this.mayWait && rule !== undefined && shared?.isTakenOver !== true && (await this.#isFull(rule))) return undefined;
    if (shared !== undefined) return await this.#take(placeOf(this.#target, shared, false), false);
    this.scope.throwIfEnded();
    const idle = kind.isBrief ? idleLeasesOf(client).takeIdle?.(ttlSeconds) : undefined;
    if (idle !== undefined) {
      const place = placeOf(this.#target, idle, true);
      try {
        return await this.#take(place, true);
      } catch (error) {
        // The lease was revoked, has expired during an outage, or has a key that a restore has brought back.
        if (place.token !== 0n || !isConclaveError(error) || !unusableCodes.has(error.code)) throw error;
      }
    }
    const lease = await this.#grant(ttlSeconds);
    return await this.#take(placeOf(this.#target, lease, true), false);
  }

  async #grant(ttlSeconds: number): Promise<Lease> {
    const { client, kind } = this.#target;
    let granted: Promise<Lease> | undefined;
    const grant = (): Promise<Lease> => {
      granted = client.lease.grant({ ttlSeconds, signal: this.scope.signal });
      return granted;
    };
    try {
      // A call that may not wait does not wait for an unavailable server either.
      return await retryInScope(client, this.scope, grant, this.mayWait ? isTransient : () => false);
    } catch (error) {
      // The scope may have ended just after the answer. If this fails, the lease expires.
      granted?.then((lease) => lease.revoke()).catch(() => undefined);
      if (!isConclaveError(error, kind.timeout)) throw error;
      const { code, message, outcome, details } = error;
      throw new ConclaveError({ code, outcome, details, message: `${message}: no server has answered in that time` });
    }
  }

  /** Returns whether the rule would make a new place wait. Only reads, because trial places would block each other. */
  async #isFull(rule: TurnRule): Promise<boolean> {
    const { client, name, queues = [name] } = this.#target;
    for (;;) {
      const read = () =>
        client
          .txn()
          .then(...rule.reads(queues, undefined))
          .commit();
      const { responses } = await retryInScope(client, this.scope, read, () => false);
      const wait = rule.judge(
        queues,
        (responses as readonly ListResult[]).map(({ kvs }) => kvs),
      );
      if (wait?.wakes.length !== 0) return wait !== undefined;
    }
  }

  async #take(place: Place, isReused: boolean): Promise<Acquired | undefined> {
    const { client, kind, lease, ownsLease, queues } = place;
    const scope = this.scope;
    const leaseState = LeaseState.of(lease);
    if (!ownsLease && !leaseState.claimKeys(place)) throw leaseInUse(place);
    place.mayFindStray = leaseState.occupy(place);
    try {
      // Until the store has taken it, a reused lease can be replaced without losing the place in the queue.
      if (!isReused) scope.endWith(lease);
      const entry = await this.#write(place, isReused);
      if (entry !== undefined) {
        if (!ownsLease && !leaseState.claimToken(entry.token)) throw leaseInUse(place);
        if (isReused) lease.assertHeld();
        place.token = entry.token;
        ClientState.of(client).addPlace(place);
        place.onLeft = this.#target.onEntered?.(lease, entry.token);
        if (isReused) scope.endWith(lease);
        const revision = await waitForTurn(place, entry, this);
        if (revision !== undefined) return { place, revision };
      }
      // The name is taken. That answer holds even if the key cannot be removed and remains until its lease ends.
      if (entry !== undefined || (ownsLease && !keepLease(place))) await abandon(place, this.#sent);
      leaseState.vacate(place);
      return undefined;
    } catch (error) {
      // Reads the holder while the place is removed, because both requests wait for the same server.
      const rejection = isConclaveError(error, kind.timeout) ? withHolder(error, place, [place.blockedIn ?? (queues[0] as string)]) : error;
      const isOwn = ownsLease || !isConclaveError(error, 'lease-in-use');
      if (isOwn) await abandon(place, this.#sent);
      if (!ownsLease) place.onLeft?.();
      if (isOwn) leaseState.vacate(place);
      else leaseState.dropClaims(place);
      throw await rejection;
    }
  }

  #write(place: Place, isReused: boolean): Promise<Entry | undefined> {
    const { rule, onlyIf } = this.#target;
    // Not cancelled when the scope ends: a cancelled request could still reach the server, after the removal of the key.
    const send = (isRepeat: boolean): Promise<Entry | undefined> => {
      if (isReused) place.lease.assertHeld();
      place.mayArriveLate = isRepeat;
      const request = { place, value: this.#value, isRepeat };
      this.#sent = !this.mayWait && rule === undefined ? enterIfEmpty(request, onlyIf) : enqueue(request, this.rule);
      return this.#sent;
    };
    // With a new lease the write is always repeated, because the grant has shown that a server answers.
    return retryInScope(place.client, this.scope, send, !this.mayWait && isReused ? isBriefFailure : isTransient);
  }
}

/** Returns the lease of a session, once it has one. @throws ConclaveError `session-closed`, `lease-handed-over` */
export async function leaseOf(session: Session, scope: Scope): Promise<Lease> {
  const hasNone = (): boolean => session.state.state === 'connecting' || session.state.state === 'lost';
  while (hasNone()) {
    await scope.wait((resolve) => {
      const status = session.status().subscribe(() => hasNone() || resolve());
      return () => status.unsubscribe();
    });
  }
  return session.lease;
}
