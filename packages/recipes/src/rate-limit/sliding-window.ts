import type { Namespace, RequestOptions } from '@conclave/sdk';
import { randomId } from '@conclave/sdk/internal';
import { compareAndSwap } from '../core/journal/compare-and-swap.ts';
import { etcdStore, type Snapshot, type StoredKey, type Writes } from '../core/key-store.ts';
import { afterConflict } from '../core/time.ts';
import { type Bucket, bucketKey, type Rate, readBucket } from './bucket.ts';

/** Tokens that count against the limit until a time on the monotonic clock. */
interface Grant {
  readonly id: string;
  readonly amount: number;
  endsAt: number;
}

/** Stored form of a grant: id, amount, and the time for which it still counted when it was written. */
type StoredGrant = readonly [id: string, amount: number, leftMs: number];

const grantsMax = 64;
/** Difference between wall clocks up to which the limit holds. */
const skewMs = 60_000;

/** Knowledge of one process about the tokens of the last period, for the option `strict`. DESIGN.md has the reasoning. */
export class SlidingWindow {
  /** Tokens are reserved before they are used, so none is left to report. */
  readonly unreported = 0;
  /** Disagreement that the latest read found. */
  issue: string | undefined;
  readonly #client: Namespace;
  readonly #name: string;
  readonly #rate: Rate;
  readonly #wanted: () => Iterable<{ readonly amount: number }>;
  /** Sorted by their end. */
  #grants: Grant[] = [];
  #knownRevision = 0n;
  /** Own grant that the store has accepted, with its unused tokens and the time until which they may be used. */
  #reserved: { readonly id: string; left: number; readonly until: number } | undefined;
  /** Time within which reserved tokens must be used. Doubles when the store is slower. */
  #validMs = 1_000;

  /** @param wanted - returns the calls that wait, in order */
  constructor(client: Namespace, settings: Rate & { readonly name: string }, wanted: () => Iterable<{ readonly amount: number }>) {
    this.#client = client;
    this.#name = settings.name;
    this.#rate = { limit: settings.limit, perMs: settings.perMs };
    this.#wanted = wanted;
  }

  /** Uses reserved tokens. Returns false if there are too few. */
  take(amount: number): boolean {
    const reserved = this.#reserved;
    if (reserved === undefined || reserved.left < amount || this.#now > reserved.until) return false;
    reserved.left -= amount;
    return true;
  }

  /** Drops the unused tokens. The used ones count for one period from now. */
  endReservation(): void {
    const reserved = this.#reserved;
    const grant = this.#grants.find(({ id }) => id === reserved?.id);
    this.#reserved = undefined;
    if (reserved === undefined || grant === undefined) return;
    if (this.#now > reserved.until) this.#validMs *= 2;
    grant.endsAt = reserved.left === grant.amount ? Number.NEGATIVE_INFINITY : Math.min(grant.endsAt, this.#now + this.#rate.perMs + 1);
    this.#grants.sort(byEnd);
  }

  /** Returns the time until the tokens can fit, or 0. Other processes can only make it longer. */
  delayMs(amount: number): number {
    let excess = sumOf(this.#grants) + amount - this.#rate.limit;
    let fitsAt = Number.NEGATIVE_INFINITY;
    for (const grant of this.#grants) {
      if (excess <= 0) break;
      excess -= grant.amount;
      fitsAt = grant.endsAt;
    }
    return Math.max(0, Math.ceil(fitsAt - this.#now));
  }

  async read(options: RequestOptions): Promise<void> {
    this.#learn(await this.#client.get(bucketKey(this.#name), options));
  }

  /** Reserves tokens for the calls that wait, as far as they fit. */
  async report(options: RequestOptions, onLostRace?: () => void): Promise<void> {
    const { runtime } = this.#client;
    const { limit, perMs } = this.#rate;
    const target = bucketKey(this.#name);
    let planned: { readonly grants: Grant[]; readonly own: Grant; readonly until: number } | undefined;
    const plan = ({ keys }: Snapshot): Writes => {
      this.#learn(keys.get(target));
      const now = this.#now;
      const present = this.#merged(this.#grants.filter(({ endsAt }) => endsAt > now));
      const amount = fitting(this.#wanted(), limit - sumOf(present));
      planned = undefined;
      if (amount === 0) return new Map();
      const own = { id: this.#newId(), amount, endsAt: now + this.#validMs + perMs + 1 };
      const grants = [...present, own];
      planned = { grants, own, until: now + this.#validMs };
      const recent = grants.map(({ id, amount, endsAt }): StoredGrant => [id, amount, Math.ceil(endsAt - now)]);
      const bucket: Bucket = { limit, perMs, used: sumOf(grants), clockMs: runtime.wall(), wallMs: runtime.wall() };
      return new Map([[target, JSON.stringify({ ...bucket, recent })]]);
    };
    const onConflict = (conflicts: number): Promise<void> => {
      onLostRace?.();
      return afterConflict(runtime, conflicts);
    };
    const swap = { subject: `the rate limit "${this.#name}"`, targets: [target], plan, onConflict };
    const revision = await compareAndSwap(etcdStore(this.#client.background), swap, options);
    if (planned === undefined) return;
    this.#knownRevision = revision;
    this.#grants = planned.grants.sort(byEnd);
    this.#reserved = { id: planned.own.id, left: planned.own.amount, until: planned.until };
  }

  get #now(): number {
    return this.#client.runtime.monotonic();
  }

  #newId(): string {
    return randomId(this.#client.runtime, { parts: 1, bits: 48, radix: 36 });
  }

  /** Makes room for another grant by merging two neighbours. Chooses the pair for which the later end holds back the fewest tokens. */
  #merged(grants: Grant[]): Grant[] {
    if (grants.length < grantsMax) return grants;
    const costs = grants.slice(0, -1).map(({ amount, endsAt }, at) => amount * ((grants[at + 1] as Grant).endsAt - endsAt));
    const at = costs.indexOf(Math.min(...costs));
    const pair = grants.slice(at, at + 2);
    return grants.toSpliced(at, 2, { id: this.#newId(), amount: sumOf(pair), endsAt: (pair[1] as Grant).endsAt });
  }

  #learn(stored: StoredKey | undefined): void {
    if (stored === undefined || stored.modRevision === this.#knownRevision) return;
    this.#knownRevision = stored.modRevision;
    this.issue = undefined;
    const { bucket, recent } = recordIn(stored);
    const { limit, perMs } = this.#rate;
    const ageMs = bucket === undefined ? 0 : this.#client.runtime.wall() - bucket.wallMs;
    const writtenAt = this.#now - Math.max(0, ageMs - skewMs);
    const known = new Map(this.#grants.map(({ id, endsAt }) => [id, endsAt]));
    // A process that is not strict writes only a sum.
    const all = recent ?? [[`${stored.modRevision}`, Math.ceil(bucket?.used ?? 0), perMs] as const];
    this.#grants = all
      .map(([id, amount, leftMs]) => ({ id, amount, endsAt: Math.min(known.get(id) ?? Number.POSITIVE_INFINITY, writtenAt + leftMs) }))
      .sort(byEnd);
    if ((recent !== undefined && bucket?.limit === limit && bucket.perMs === perMs) || ageMs > (bucket?.perMs ?? 0)) return;
    this.issue = `the rate limit "${this.#name}" is strict here, and was last written with other options, so the fleet can exceed it: give all processes the same limit, perMs and strict`;
    this.#client.runtime.log.warn({ code: 'CONCLAVE_RATE_LIMIT_DIFFERS' }, this.issue);
  }
}

function recordIn({ value }: StoredKey): { readonly bucket?: Bucket; readonly recent?: readonly StoredGrant[] | undefined } {
  try {
    const json = JSON.parse(value);
    const isGrant = (one: unknown): boolean =>
      Array.isArray(one) && one[1] > 0 && Number.isSafeInteger(one[1]) && Number.isSafeInteger(one[2]);
    return { bucket: readBucket(json), recent: Array.isArray(json.recent) && json.recent.every(isGrant) ? json.recent : undefined };
  } catch {
    // The caller warns, and the next write replaces the value.
    return {};
  }
}

/** Returns the tokens of the first calls that fit into the room. */
function fitting(calls: Iterable<{ readonly amount: number }>, room: number): number {
  let sum = 0;
  for (const { amount } of calls) {
    if (sum + amount > room) break;
    sum += amount;
  }
  return sum;
}

function sumOf(grants: readonly Grant[]): number {
  return grants.reduce((sum, { amount }) => sum + amount, 0);
}

function byEnd(one: Grant, other: Grant): number {
  return Number(one.endsAt > other.endsAt) - Number(one.endsAt < other.endsAt);
}
