import type { Namespace, RequestOptions } from '@conclave/sdk';
import { compareAndSwap } from '../core/journal/compare-and-swap.ts';
import { etcdStore, type Snapshot, type StoredKey, type Writes } from '../core/key-store.ts';
import { afterConflict } from '../core/time.ts';
import { type Bucket, bucketKey, drained, type Rate, readBucket, usedAt } from './bucket.ts';

/** Knowledge of one process about the bucket of the fleet, and the tokens that it has yet to report. */
export class Ledger {
  unreported = 0;
  /** Disagreement that the latest read found. */
  issue: string | undefined;
  readonly #client: Namespace;
  readonly #name: string;
  readonly #rate: Rate;
  #known: Pick<Bucket, 'used' | 'clockMs'> | undefined;
  #knownRevision = 0n;
  /** Difference between the clock of the fleet and the monotonic clock. */
  #offsetMs: number;

  constructor(client: Namespace, name: string, rate: Rate) {
    this.#client = client;
    this.#name = name;
    this.#rate = rate;
    this.#offsetMs = client.runtime.wall() - client.runtime.monotonic();
  }

  /** Tokens in use, without those that others have reported since the latest read. */
  get used(): number {
    return this.#reportedAt(this.#clockMs) + this.unreported;
  }

  async read(options: RequestOptions): Promise<void> {
    this.#learn(await this.#client.get(bucketKey(this.#name), options));
  }

  /** Adds the unreported tokens to the bucket. After an error they stay unreported, even if the write was applied. */
  async report(options: RequestOptions, onLostRace?: () => void): Promise<void> {
    const client = this.#client;
    const target = bucketKey(this.#name);
    let amount = 0;
    let written = this.#known;
    const plan = ({ keys }: Snapshot): Writes => {
      this.#learn(keys.get(target));
      const clockMs = this.#clockMs;
      amount = this.unreported;
      written = { used: this.#reportedAt(clockMs) + amount, clockMs };
      const bucket: Bucket = { ...this.#rate, ...written, wallMs: client.runtime.wall() };
      return new Map([[target, JSON.stringify(bucket)]]);
    };
    const onConflict = (conflicts: number): Promise<void> => {
      onLostRace?.();
      return afterConflict(client.runtime, conflicts);
    };
    const swap = { subject: `the rate limit "${this.#name}"`, targets: [target], plan, onConflict };
    this.#knownRevision = await compareAndSwap(etcdStore(client), swap, options);
    this.#known = written;
    this.unreported -= amount;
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
