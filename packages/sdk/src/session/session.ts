import { handedOut, randomId } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import { KnownOptions, requestOptions } from '../known-options.ts';
import { type Comparison, key } from '../kv/comparison.ts';
import { del } from '../kv/operation.ts';
import { type Key, toBytes, toValueBytes, type Value } from '../kv/text.ts';
import type { Lease } from '../lease/lease.ts';
import type { Feed } from '../rx/feed.ts';
import { type Establish, HeldFunction } from './held-function.ts';
import { HeldKey, type HoldOptions } from './held-key.ts';
import type { Hold } from './hold.ts';
import type { SessionKeeper } from './session-keeper.ts';
import { expired, type SessionMark } from './session-mark.ts';
import type { SessionState } from './session-state.ts';
import { type SessionToken, writeToken } from './session-token.ts';

const holdOptions = new KnownOptions<HoldOptions>('hold', { ifTaken: true });
const takeBackOptions = requestOptions('takeBack');
const handOverOptions = requestOptions('handOver');

/** A hand-over in progress. */
interface Offer {
  readonly lease: bigint;
  readonly mark: SessionMark;
  readonly owner: string;
  readonly claim: string;
  /** Owner id of this process after taking the session back. */
  readonly nextOwner: string;
  readonly keys: readonly Uint8Array[];
}

/**
 * A session: a lease that is replaced when it is lost, and keys that are restored under each new lease. Created by
 * {@link Namespace.session}.
 *
 * The session restores its holds, but not locks or leaderships on {@link Session.lease}: they are lost with that lease.
 *
 * @example
 * ```ts
 * await using presence = await client.session({ ttlSeconds: 10 });
 * await presence.hold('workers/7', 'alive').placed();
 * presence.signal.addEventListener('abort', () => console.log('the lease has ended, and our keys with it'));
 * ```
 */
export class Session implements AsyncDisposable {
  readonly #keeper: SessionKeeper;
  /** Keys taken over with the session that the program has not declared yet. */
  readonly #inherited = new Set<HeldKey>();
  #offer: Offer | undefined;
  #takingBack: Promise<void> | undefined;
  #close: Promise<void> | undefined;

  /** @internal */
  constructor(keeper: SessionKeeper) {
    this.#keeper = keeper;
  }

  /** The present state, checked against the clock. */
  get state(): SessionState {
    this.#keeper.check();
    return this.#keeper.state.value;
  }

  /**
   * The present {@link SessionState}, then each change. Completes when the session is closed.
   *
   * @example
   * ```ts
   * session.status().subscribe(({ state, at }) => {
   *   if (state === 'lost') console.log('lease lost at', new Date(at));
   * });
   * ```
   */
  status(): Feed<SessionState> {
    this.#keeper.check();
    return this.#keeper.state.everyValue(this.#keeper.namespace);
  }

  /**
   * The present lease, for keys, locks and elections. They end with this lease. For keys that last as long as the session, use
   * {@link Session.hold}.
   *
   * @throws ConclaveError `lease-lost` while there is none, `lease-handed-over`, `session-closed`
   */
  get lease(): Lease {
    return this.#keeper.live().lease;
  }

  /**
   * Aborted when the present lease ends. Each lease has its own signal; without a lease, this is an aborted one.
   */
  get signal(): AbortSignal {
    return this.#keeper.current?.lease.signal ?? AbortSignal.abort(this.#keeper.gone());
  }

  /**
   * Condition for transactions that holds while the session has this lease and was not handed over. A write with it cannot land
   * too late. Valid in all namespaces.
   *
   * @throws ConclaveError as {@link Session.lease}
   * @example
   * ```ts
   * const { succeeded } = await client.txn().if(session.guard).then(put('report', 'done')).commit();
   * ```
   */
  get guard(): Comparison {
    return this.#keeper.live().guards[0] as Comparison;
  }

  /** Time until the lease expires if no renewal succeeds, in milliseconds; 0 without a lease. */
  get slackMs(): number {
    return this.#keeper.current?.lease.remaining() ?? 0;
  }

  /** All holds, in the order of their declaration. */
  get holds(): readonly Hold[] {
    return [...this.#keeper.holds];
  }

  /**
   * Returns the lowest {@link Session.slackMs} since the last call, or since the session was opened; 0 if a lease was lost in
   * between. For metrics.
   *
   * @example
   * ```ts
   * console.log(session.takeLowestSlackMs() > 5_000); // true
   * ```
   */
  takeLowestSlackMs(): number {
    return this.#keeper.slack.takeLowestMs();
  }

  /**
   * Declares a key and its value, which the session keeps in place until it is closed: it puts the key under each of its leases,
   * and again when it is deleted. Or declares a function that establishes something else under a lease, see {@link Establish}.
   *
   * Returns at once; {@link Hold.placed} waits until the key is in place. A key that the session took over with a
   * {@link SessionToken} gets the new value. A key that belongs to another client is not changed, except as
   * {@link HoldOptions.ifTaken} says.
   *
   * @throws ConclaveError `invalid-argument` if the session already holds the key, `session-closed`
   * @example
   * ```ts
   * await using session = await client.session({ ttlSeconds: 10 });
   * const worker = session.hold('workers/7', 'idle');
   * await worker.placed();
   * await worker.update('busy');
   * ```
   */
  hold(key: Key, value: Value, options?: HoldOptions): HeldKey;
  hold(establish: Establish): HeldFunction;
  hold(what: Key | Establish, given?: Value, options?: HoldOptions): Hold {
    const ifTaken = holdOptions.check(options)?.ifTaken ?? 'wait';
    const keeper = this.#keeper;
    if (keeper.state.isEnded) throw keeper.gone();
    if (typeof what === 'function') return keeper.begin(new HeldFunction(keeper, what));
    if (ifTaken !== 'wait' && ifTaken !== 'overwrite') throw invalidArgument(`ifTaken must be wait or overwrite, not ${ifTaken}`);
    const bytes = toBytes(what);
    if (bytes.length === 0) throw invalidArgument('a key must not be empty');
    const value = toValueBytes(given as Value, what);
    const known = [...keeper.holds].find((hold) => hold instanceof HeldKey && Buffer.compare(hold.keyBytes, bytes) === 0);
    if (known === undefined) return keeper.begin(new HeldKey(keeper, bytes, value, ifTaken));
    if (!(known instanceof HeldKey) || !this.#inherited.delete(known))
      throw invalidArgument(`the session already holds the key ${(known as HeldKey).key}`);
    known.adopt(value, ifTaken);
    return known;
  }

  /**
   * Hands the session over to another process. The session stops here. The token lets one other process continue it with
   * `client.session({ from: token })`, in a namespace with the same prefix. Until then the keys stay in place under the lease. It
   * is not renewed: if nobody claims the session, the lease expires after ⅔ to 1 × `ttlSeconds`.
   *
   * From this call on, `signal` is aborted. Once it resolves, no write with the session's {@link Session.guard} can land. If it
   * rejects, {@link Session.takeBack} finds out whether the session was handed over.
   *
   * @throws ConclaveError `lease-lost`, `session-expired`, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const token = await session.handOver();
   * successor.send(token); // there: const session = await client.session({ from: token })
   * ```
   */
  async handOver(options: RequestOptions = {}): Promise<SessionToken> {
    handOverOptions.check(options);
    const { engine, owner } = this.#keeper;
    const { lease } = this.#keeper.live();
    const limit = new TimeLimit(engine, options, lease.remaining());
    const keys = this.#heldKeys();
    const mark = this.#keeper.markOf(lease.id);
    const claim = randomId(engine.runtime);
    this.#offer = { lease: lease.id, mark, owner, claim, nextOwner: randomId(engine.runtime), keys };
    // Ends the lease here before the offer, so that never two processes hold the session.
    lease.end('handed-over', 'its session was handed over');
    await limit.retry((rest) => mark.offer(owner, claim, rest));
    return writeToken(lease.id, lease.ttlSeconds, keys, claim);
  }

  /**
   * Continues a session that was handed over and not claimed. Concurrent calls share one attempt.
   *
   * @throws ConclaveError `session-claimed` if another process has claimed the session, `session-expired` if its lease has
   * expired, `invalid-argument` if it was not handed over, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * await session.handOver();
   * // The successor did not start.
   * await session.takeBack();
   * console.log(session.state.state); // live
   * ```
   */
  async takeBack(options: RequestOptions = {}): Promise<void> {
    takeBackOptions.check(options);
    // Attempts never overlap: two successful ones would each renew the lease.
    this.#takingBack ??= this.#takeBack(options).finally(() => {
      this.#takingBack = undefined;
    });
    await this.#takingBack;
  }

  /**
   * Closes the session and revokes its lease, which deletes all its keys in one revision. The lease of a session that was handed
   * over is kept. If this rejects, the lease will expire. Idempotent.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * await session.close();
   * ```
   */
  close(): Promise<void> {
    this.#close ??= this.#keeper.end(undefined);
    return this.#close;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      await this.close();
    } catch (error) {
      // The lease is no longer renewed, so leaving the scope does not fail.
      this.#keeper.engine.runtime.log.warn({ err: error }, 'the lease of a closed session could not be revoked; it will expire');
    }
  }

  /** @internal Holds a key of the process that handed the session over. */
  inherit(key: Uint8Array, value: Uint8Array): void {
    this.#inherited.add(this.#keeper.begin(new HeldKey(this.#keeper, key, value, 'wait')));
  }

  async #takeBack(options: RequestOptions): Promise<void> {
    const keeper = this.#keeper;
    const { engine, leases } = keeper;
    const offer = this.#offer;
    if (keeper.state.isEnded) throw keeper.gone();
    if (offer === undefined) throw invalidArgument('the session was not handed over');
    const limit = new TimeLimit(engine, options);
    await limit.retry((rest) => offer.mark.takeBack(offer.owner, offer.claim, offer.nextOwner, rest));
    await this.#dropReleased(offer, limit);
    const lease = await limit.retry((rest) => leases.takeOver(offer.lease, rest));
    if (lease === undefined) throw expired(offer.lease);
    this.#offer = undefined;
    keeper.owner = offer.nextOwner;
    keeper.start(lease);
    await keeper.untilLive(limit.rest());
  }

  /** Deletes keys that were released after the offer. They were kept then, as they might have belonged to the successor. */
  async #dropReleased({ lease, mark, nextOwner, keys }: Offer, limit: TimeLimit): Promise<void> {
    const { namespace } = this.#keeper;
    const held = this.#heldKeys();
    for (const one of keys.filter((offered) => !held.some((bytes) => Buffer.compare(bytes, offered) === 0)))
      await limit.retry((rest) => namespace.txn().if(mark.guard(nextOwner), key(one).lease.equals(lease)).then(del(one)).commit(rest));
  }

  #heldKeys(): readonly Uint8Array[] {
    return [...this.#keeper.holds].filter((hold) => hold instanceof HeldKey).map(({ keyBytes }) => keyBytes);
  }
}

handedOut(Session.prototype);
