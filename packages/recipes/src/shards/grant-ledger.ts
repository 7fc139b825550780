import type { ItemList } from './item-list.ts';
import type { Grant, MemberEntry } from './layout.ts';

/** Member that may get items. */
export interface Taker {
  readonly entry: MemberEntry;
  readonly list: ItemList;
}

/** Member with the number of items that it has in a plan. */
interface Share extends Taker {
  load: number;
}

/** Grants of a group, kept up to date key by key, and the decisions that follow from them. */
export class GrantLedger {
  readonly #byKey = new Map<string, Grant>();
  readonly #byItem = new Map<string, Grant>();
  /** Grants that are not moving, by the lease of their owner. */
  readonly #kept = new Map<bigint, Set<Grant>>();
  readonly #moving = new Set<Grant>();
  /** Items that a taker lists, and nobody owns. */
  readonly #free = new Set<string>();
  /** True once no further grant must end. Dealing and the end of a moving grant keep that true. */
  #isPlanned = false;
  #takers: readonly Taker[] = [];
  #lists: ReadonlySet<ItemList> = new Set();

  setTakers(takers: readonly Taker[]): void {
    const before = this.#lists;
    const lists = new Set(takers.map(({ list }) => list));
    [this.#takers, this.#lists, this.#isPlanned] = [takers, lists, false];
    if (lists.size === before.size && lists.isSubsetOf(before)) return;
    this.#free.clear();
    for (const { items } of lists) for (const item of items) if (!this.#byItem.has(item)) this.#free.add(item);
  }

  /** Notes the present grant at a key, or that there is none. */
  set(key: string, grant: Grant | undefined): void {
    const old = this.#byKey.get(key);
    if (old !== undefined) this.#remove(old);
    if (grant === undefined) return;
    this.#byKey.set(key, grant);
    this.#byItem.set(grant.item, grant);
    this.#free.delete(grant.item);
    const { lease } = grant.kv;
    if (grant.isMoving) this.#moving.add(grant);
    else this.#kept.getOrInsert(lease, new Set()).add(grant);
  }

  /** Chooses owners for items without one. Each goes to the member with the fewest items among those that list it. */
  deal(countMax: number): (readonly [item: string, entry: MemberEntry])[] {
    const dealt: (readonly [string, MemberEntry])[] = [];
    if (this.#free.size === 0) return dealt;
    const cohorts = cohortsOf(this.#shares());
    for (const item of this.#free) {
      if (dealt.length === countMax) break;
      const cohort = lightestFor(item, cohorts);
      if (cohort !== undefined) dealt.push([item, cohort.add().entry]);
    }
    return dealt;
  }

  /** Chooses the fewest grants that must end for even shares. Counts the items that are moving already. */
  surplus(countMax: number): Grant[] {
    if (this.#isPlanned) return [];
    const shares = this.#shares();
    const cohorts = cohortsOf(shares);
    for (const { item } of this.#moving) lightestFor(item, cohorts)?.add();
    const givers = shares
      .map((share) => ({ share, grants: (this.#kept.get(share.entry.kv.lease) ?? new Set<Grant>()).values() }))
      .sort((one, other) => other.share.load - one.share.load);
    const surplus: Grant[] = [];
    for (let level = givers[0]?.share.load ?? 0; cohorts.some(({ lightest }) => lightest.load < level - 1); level--) {
      for (const { share, grants } of givers) {
        if (share.load < level || cohorts.every(({ lightest }) => lightest.load >= level - 1)) break;
        // Leaving the loop does not close the iterator of a set, so the next level continues it.
        for (const grant of grants) {
          const cohort = lightestFor(grant.item, cohorts);
          if (cohort === undefined || cohort.lightest.load >= level - 1) continue;
          cohort.add();
          share.load--;
          if (surplus.push(grant) === countMax) return surplus;
          break;
        }
      }
    }
    this.#isPlanned = surplus.length === 0;
    return surplus;
  }

  #shares(): Share[] {
    return this.#takers.map(({ entry, list }) => ({ entry, list, load: this.#kept.get(entry.kv.lease)?.size ?? 0 }));
  }

  #remove(grant: Grant): void {
    const { item, kv } = grant;
    this.#byKey.delete(kv.key);
    this.#moving.delete(grant);
    const kept = this.#kept.get(kv.lease);
    if (kept?.delete(grant) === true) this.#isPlanned = false;
    if (kept?.size === 0) this.#kept.delete(kv.lease);
    if (this.#byItem.get(item) !== grant) return;
    this.#byItem.delete(item);
    for (const { items } of this.#lists) if (items.has(item)) this.#free.add(item);
  }
}

/** Members with the same list. Fills them up level by level, in constant time for each item. */
class Cohort {
  readonly #shares: readonly Share[];
  #at = 0;

  /** @param shares - at least one. Among equals the id decides, which is random, so that a process does not win in all its groups. */
  constructor(shares: readonly Share[]) {
    this.#shares = shares.toSorted((one, other) => one.load - other.load || (one.entry.member.id < other.entry.member.id ? -1 : 1));
  }

  get lightest(): Share {
    return this.#shares[this.#at] as Share;
  }

  /** Counts one more item for the lightest member, and returns that member. */
  add(): Share {
    const share = this.lightest;
    share.load++;
    this.#at = (this.#shares[this.#at + 1]?.load ?? share.load) < share.load ? this.#at + 1 : 0;
    return share;
  }
}

function cohortsOf(shares: readonly Share[]): Cohort[] {
  const byList = Map.groupBy(shares, ({ list }) => list);
  return [...byList.values()].map((same) => new Cohort(same));
}

function lightestFor(item: string, cohorts: readonly Cohort[]): Cohort | undefined {
  let best: Cohort | undefined;
  for (const cohort of cohorts) {
    const { list, load } = cohort.lightest;
    if (list.items.has(item) && (best === undefined || load <= best.lightest.load)) best = cohort;
  }
  return best;
}
