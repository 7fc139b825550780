import { type KeyValue, type ListOperation, type ListResult, list, prefix } from '@conclave/sdk';
import { count, countIn, fieldsOf, keys, ownerOf } from './layout.ts';

/** Number of consumers up to which each read lists all of them. */
const shortMax = 32;
/** Number of consumers that one read looks up by their keys. */
const lookupsMax = 64;

/** Key of a consumer, with the fields of its record. */
export interface Registered {
  readonly kv: KeyValue;
  readonly fields: Readonly<Record<string, unknown>>;
}

/** Part of the consumers that a read lists: all, those that wrote last, or those that wrote before the reader. */
type Part = 'all' | 'newest' | 'older';

export interface Listed {
  readonly consumers: readonly Registered[];
  /** True if `consumers` has every consumer whose key was last written before the reader's own, and which is therefore ahead of it. */
  readonly hasAllOlder: boolean;
  /**
   * Returns the claims of consumers that are gone; undefined if there may be some, which another read will show.
   *
   * @param isInFront - true for the first two in the order. In a long list, only they look for such claims.
   */
  orphans(isInFront: boolean): readonly KeyValue[] | undefined;
}

export interface ConsumerRead {
  readonly reads: readonly ListOperation[];
  take(results: readonly ListResult[]): Listed;
}

/** Reads the consumers and their claims. Of many consumers, it reads only those that the reader needs. See DESIGN.md. */
export class ConsumerList {
  /** Set while the consumer finds items right after its writes. It then needs all consumers ahead of it to know its share. */
  isBusy = false;
  #isLong = true;
  /** Set if there may be claims of a consumer that is gone. The next read then lists all consumers and claims. */
  #listsClaims = false;
  /** Owners of claims that the last read has not listed. The next one looks them up. */
  #owners: readonly string[] = [];
  #hasMissedOwners = false;

  /** @param ownRevision - last write of the reader; undefined if the same transaction writes its key */
  prepare(ownRevision: bigint | undefined): ConsumerRead {
    const part = this.#partFor(ownRevision);
    const owners = part === 'older' ? this.#owners : [];
    const filters = {
      all: {},
      newest: { sort: { by: 'modRevision', order: 'descend' }, limit: shortMax },
      older: { maxModRevision: ownRevision },
    } as const;
    const reads = [
      list(prefix(keys.consumers), filters[part]),
      list(prefix(keys.claims), part === 'older' ? { keysOnly: true } : { countOnly: !this.#listsClaims }),
      ...owners.map((id) => count(keys.consumers + id)),
    ];
    return { reads, take: (results) => this.#take(results, part, owners) };
  }

  #partFor(ownRevision: bigint | undefined): Part {
    if (!this.#isLong || this.#listsClaims) return 'all';
    if (ownRevision !== undefined) return 'older';
    return this.isBusy ? 'all' : 'newest';
  }

  #take(results: readonly ListResult[], part: Part, owners: readonly string[]): Listed {
    const [registered, claims, ...lookups] = results as [ListResult, ListResult, ...ListResult[]];
    // A key without a lease was written by hand, and would stay in the order for good.
    const consumers = registered.kvs.filter(({ lease }) => lease !== 0n).map((kv) => ({ kv, fields: fieldsOf(kv) }));
    const alive = new Set(consumers.map(({ kv }) => kv.key.slice(keys.consumers.length)));
    const unlisted = claims.kvs.filter((claim) => !alive.has(ownerOf(claim)));
    const hasSurplus = claims.count > consumers.reduce((sum, { fields }) => sum + countIn(fields['holds']), 0);
    const hadMissedOwners = this.#hasMissedOwners;
    this.#hasMissedOwners = false;
    this.#owners = [];
    if (part === 'older') {
      const found = new Set(owners.filter((_, at) => lookups[at]?.count === 1));
      const orphans = (isInFront: boolean): [] | undefined => {
        if (!isInFront) return [];
        const needed = [...new Set(unlisted.map(ownerOf))];
        this.#owners = needed.slice(0, lookupsMax);
        if (needed.every((id) => found.has(id))) return [];
        this.#hasMissedOwners = true;
        this.#listsClaims = hadMissedOwners || needed.length > lookupsMax;
        return undefined;
      };
      return { consumers, hasAllOlder: true, orphans };
    }
    this.#isLong = registered.count > shortMax;
    // The list is incomplete. A reader that may be among the first reads again, because it does not know its position.
    if (registered.more) return { consumers, hasAllOlder: false, orphans: () => [] };
    const hasListed = this.#listsClaims;
    this.#listsClaims = hasSurplus;
    return { consumers, hasAllOlder: true, orphans: () => (hasSurplus && !hasListed ? undefined : unlisted) };
  }
}
