import type { Namespace, RequestOptions } from '@conclave/sdk';
import { compareAndSwap } from '../core/journal/compare-and-swap.ts';
import { etcdStore, type Snapshot, type StoredKey, type Writes } from '../core/key-store.ts';
import { afterConflict } from '../core/time.ts';
import { type Bucket, bucketKey, drained, type Rate, readBucket, usedAt } from './bucket.ts';

/** Time after a report for which `take` grants tokens on credit. A reservation stays valid as long after it is due. */
const creditMs = 1_000;
/** Credit while reports lose their races: its longest time after a report, and its part of the room in the bucket. */
const inRace = { creditMs: 10_000, share: 0.01 };

/** Call of `take`. */
export interface Wish {
  readonly amount: number;
  /** Returns how much longer it can be expected to wait. */
  patienceMs(): number;
}

/** Tokens that the store has recorded before their use. */
interface Reservation {
  readonly amount: number;
  /** Monotonic time at which the bucket has room for them. */
  readonly dueAt: number;
}

/** Knowledge of one process about the bucket of the fleet, and the tokens that it has yet to report. */
export class Ledger {
  unreported = 0;
  /** Disagreement that the latest read found. */
  issue: string | undefined;
  readonly #client: Namespace;
  readonly #name: string;
  readonly #rate: Rate;
  readonly #waiting: () => Iterable<Wish>;
  #lastReport = { at: Number.NEGATIVE_INFINITY, tookMs: 0 };
  #lostRaceAt = Number.NEGATIVE_INFINITY;
  #reservation: Reservation | undefined;
  #known: Pick<Bucket, 'used' | 'clockMs'> | undefined;
  #knownRevision = 0n;
  /** Difference between the clock of the fleet and the monotonic clock. */
  #offsetMs: number;

  /** @param waiting - returns the calls that wait, in order */
  constructor(client: Namespace, { name, limit, perMs }: Rate & { readonly name: string }, waiting: () => Iterable<Wish>) {
    this.#client = client;
    this.#name = name;
    this.#rate = { limit, perMs };
    this.#waiting = waiting;
    this.#offsetMs = client.runtime.wall() - client.runtime.monotonic();
  }

  /** Tokens in use, without those that others have reported since the latest read. */
  get used(): number {
    return this.#reportedAt(this.#clockMs) + this.unreported;
  }

  /** Returns whether `take` may go by the last report, or by the read of a report that has lost a race for an ample bucket. */
  hasCredit(amount: number): boolean {
    if (this.#ageMs < creditMs) return true;
    const hasRaced = this.#client.runtime.monotonic() - this.#lostRaceAt < creditMs;
    return hasRaced && this.#ageMs < inRace.creditMs && this.unreported + amount <= inRace.share * (this.#rate.limit - this.used);
  }

  /** Whether a busy process must report now, so that its credit does not end while it waits for the store. */
  get isCreditEnding(): boolean {
    return this.#ageMs >= Math.max(creditMs / 2, creditMs - 2 * this.#lastReport.tookMs);
  }

  /** Uses the reservation and returns 0, or returns the time until it is due. Returns undefined if none covers the amount. */
  takeReserved(amount: number): number | undefined {
    const reservation = this.#reservationFor(amount);
    if (reservation === undefined) return undefined;
    const delayMs = Math.max(0, Math.ceil(reservation.dueAt - this.#client.runtime.monotonic()));
    if (delayMs === 0) this.#reservation = undefined;
    return delayMs;
  }

  async read(options: RequestOptions): Promise<void> {
    this.#learn(await this.#client.get(bucketKey(this.#name), options));
  }

  /**
   * Adds the unreported tokens to the bucket. After an error they stay unreported, even if the write was applied. Without credit, also
   * reserves tokens for the first waiting call, if they are due before it gives up.
   */
  async report(options: RequestOptions, onLostRace?: () => void): Promise<void> {
    const client = this.#client;
    const target = bucketKey(this.#name);
    const startedAt = client.runtime.monotonic();
    let amount = 0;
    let reservation: Reservation | undefined;
    let written = this.#known;
    const plan = ({ keys }: Snapshot): Writes => {
      this.#learn(keys.get(target));
      const clockMs = this.#clockMs;
      amount = this.unreported;
      const used = this.#reportedAt(clockMs) + amount;
      const [first] = this.#waiting();
      const mustReserve = first !== undefined && !this.hasCredit(first.amount) && this.#reservationFor(first.amount) === undefined;
      reservation = mustReserve ? this.#reserve(first, used) : undefined;
      if (mustReserve && reservation === undefined && amount === 0) return new Map();
      written = { used: used + (reservation?.amount ?? 0), clockMs };
      const bucket: Bucket = { ...this.#rate, ...written, wallMs: client.runtime.wall() };
      return new Map([[target, JSON.stringify(bucket)]]);
    };
    const onConflict = (conflicts: number): Promise<void> => {
      this.#lostRaceAt = client.runtime.monotonic();
      onLostRace?.();
      return afterConflict(client.runtime, conflicts);
    };
    const swap = { subject: `the rate limit "${this.#name}"`, targets: [target], plan, onConflict };
    const revision = await compareAndSwap(etcdStore(client.background), swap, options);
    if (revision === 0n) return;
    this.#knownRevision = revision;
    this.#known = written;
    this.unreported -= amount;
    const at = client.runtime.monotonic();
    this.#lastReport = { at, tookMs: at - startedAt };
    if (reservation !== undefined) this.#reservation = { amount: reservation.amount, dueAt: Math.max(reservation.dueAt, at) };
  }

  #reserve({ amount, patienceMs }: Wish, used: number): Reservation | undefined {
    const { limit, perMs } = this.#rate;
    const delayMs = ((used + amount - limit) * perMs) / limit;
    const dueAt = this.#client.runtime.monotonic() + delayMs;
    return delayMs <= 0 || delayMs < patienceMs() ? { amount, dueAt } : undefined;
  }

  #reservationFor(amount: number): Reservation | undefined {
    const reservation = this.#reservation;
    if (reservation === undefined || amount > reservation.amount) return undefined;
    return this.#client.runtime.monotonic() < reservation.dueAt + creditMs ? reservation : undefined;
  }

  get #ageMs(): number {
    return this.#client.runtime.monotonic() - this.#lastReport.at;
  }

  get #clockMs(): number {
    return this.#client.runtime.monotonic() + this.#offsetMs;
  }

  #reportedAt(clockMs: number): number {
    return this.#known === undefined ? 0 : drained(this.#known.used, clockMs - this.#known.clockMs, this.#rate);
  }

  #learn(stored: StoredKey | undefined): void {
    this.issue = undefined;
    if (stored === undefined || stored.modRevision === this.#knownRevision) return;
    const { runtime } = this.#client;
    const bucket = this.#parse(stored);
    this.#knownRevision = stored.modRevision;
    if (bucket === undefined) return;
    // Only the wall clock can tell a new process how old the bucket is.
    const ageMs = this.#known === undefined ? Math.max(0, runtime.wall() - bucket.wallMs) : 0;
    const offsetMs = bucket.clockMs + ageMs - runtime.monotonic();
    this.#offsetMs = this.#known === undefined ? offsetMs : Math.max(this.#offsetMs, offsetMs);
    const { limit, perMs } = this.#rate;
    const isSame = bucket.limit === limit && bucket.perMs === perMs;
    // Converting can lose tokens, so it must not lower what this process knows.
    const used = isSame ? bucket.used : Math.max(usedAt(bucket, this.#rate), this.#reportedAt(bucket.clockMs));
    this.#known = { used, clockMs: bucket.clockMs };
    if (isSame || ageMs > bucket.perMs) return;
    this.#warn(
      `this process has ${limit} in ${perMs} ms for the rate limit "${this.#name}", and another has ${bucket.limit} in ${bucket.perMs} ms, ` +
        'so the fleet can exceed the lower rate: give all the same limit and perMs',
    );
  }

  #parse({ key, value }: StoredKey): Bucket | undefined {
    try {
      return readBucket(JSON.parse(value));
    } catch {
      this.#warn(`the key ${JSON.stringify(key)} is not a rate limit, and is overwritten: store other data elsewhere`);
      return undefined;
    }
  }

  #warn(issue: string): void {
    this.issue = issue;
    this.#client.runtime.log.warn({ code: 'CONCLAVE_RATE_LIMIT_DIFFERS' }, issue);
  }
}
