import type { Feed, Namespace } from '@conclave/sdk';
import { toName } from '../../core/arguments.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { recordedChange } from '../../core/journal/recorded-change.ts';
import type { Snapshot, Writes } from '../../core/key-store.ts';
import { type Listing, type ListQuery, parseRecord } from '../../core/listings/listing.ts';
import { NamedList, type NameFilter, type Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, changeTable, type Operator } from '../../core/operator.ts';
import type { CallOptions } from '../../core/options.ts';
import { bucketKey, drained, rateLimitRoot, readBucket } from '../../rate-limit/bucket.ts';
import { changesBelow, entriesBelow } from '../core/named-keys.ts';

/** Rate limit that a process has reported to. Its `limit` and `perMs` are those of the latest report. */
export interface RateLimitInfo {
  readonly name: string;
  readonly limit: number;
  readonly perMs: number;
  /** Reported tokens that have not come back yet, estimated with the clock of this machine. Above `limit`, the fleet is in debt. */
  readonly used: number;
  /** Time of the latest report, by the clock of its process. */
  readonly reportedAt: string;
}

export interface RateLimitList extends Listing {
  readonly rateLimits: readonly RateLimitInfo[];
  /** True if there are more than the 1,000 that are listed. */
  readonly hasMore: boolean;
}

const scope = 'rate-limits';
const rateLimitList = new NamedList('rateLimits', 'a rate limit', rateLimitQuery);

export const rateLimitChanges: ChangeSource = { ...changesBelow('rate-limit', scope, [rateLimitRoot]), summarize: () => 'removed' };

/**
 * Rate limits of all processes.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * ops.rateLimits.watch().subscribe(({ rateLimits }) => console.log(rateLimits.length)).unsubscribe();
 * for (const { name, used, limit } of (await ops.rateLimits.list()).rateLimits) console.log(name, used / limit);
 * await ops.rateLimits.remove('fax', { reason: 'no longer used' });
 * ```
 */
export class RateLimitOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /** Returns the rate limits, sorted by name. @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, … */
  async list(options: NameFilter & CallOptions = {}): Promise<RateLimitList> {
    return await rateLimitList.list(this.#operator.client, options);
  }

  /** Emits the result of `list`, and again after each change, and each second while tokens come back. */
  watch(options: NameFilter = {}): Feed<RateLimitList> {
    return rateLimitList.watch(this.#operator.client, options);
  }

  /**
   * Deletes the key of a rate limit. Running processes remember its tokens, and write it again.
   *
   * @throws ConclaveError `conflict` if processes keep reporting to it, `invalid-argument`, …
   */
  async remove(name: string, options: ChangeOptions = {}): Promise<Changed> {
    const target = bucketKey(toName(name, 'a rate limit'));
    const plan = ({ keys }: Snapshot): Writes => new Map(keys.has(target) ? [[target, undefined]] : []);
    return await recordedChange(
      this.#operator,
      { subject: `the rate limit "${name}"`, targets: [target], plan, scope, action: 'remove' },
      changeTable.check(options),
    );
  }
}

export function rateLimitQuery(selection: Selection, client: Namespace): ListQuery<Omit<RateLimitList, keyof Listing>> {
  return {
    subject: 'the rate limits',
    prefixes: selection.below(rateLimitRoot),
    refreshMs: 1_000,
    build: (kvs, problems) => {
      const now = client.runtime.wall();
      const { entries, hasMore } = entriesBelow(rateLimitRoot, kvs, (name, own): RateLimitInfo | undefined => {
        const kv = own.find(({ key }) => key === bucketKey(name));
        const bucket = kv && parseRecord(kv, problems, readBucket);
        if (bucket === undefined) return undefined;
        const { limit, perMs, used, wallMs } = bucket;
        return { name, limit, perMs, used: Math.ceil(drained(used, now - wallMs, bucket)), reportedAt: new Date(wallMs).toISOString() };
      });
      return { rateLimits: entries, hasMore };
    },
  };
}
