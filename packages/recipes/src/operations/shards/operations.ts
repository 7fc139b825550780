import type { Feed, KeyValue } from '@conclave/sdk';
import { toName } from '../../core/arguments.ts';
import type { Listing, ListQuery, Problem } from '../../core/listings/listing.ts';
import { NamedList, type NameFilter, type Selection } from '../../core/listings/name-filter.ts';
import type { Changed, Operator } from '../../core/operator.ts';
import type { CallOptions } from '../../core/options.ts';
import { presenceRootOf } from '../../core/presence/presence.ts';
import { type Grant, isDisputed, Layout, type ShardMember, shardsRoot } from '../../shards/layout.ts';
import { type Absences, absencesIn, type ForgetOptions, forget, forgetTable } from '../core/absence.ts';
import { entriesBelow, nameBelow } from '../core/named-keys.ts';

/** Member of a group with its share. */
export interface ShardMemberInfo extends ShardMember {
  /** Id of its lease in hex. */
  readonly lease: string;
  /** Number of items that it owns, including those that are moving. */
  readonly owned: number;
  /** Number of items that it was asked to give up, and whose bodies have not ended. */
  readonly moving: number;
}

/** Item with an owner. */
export interface ShardInfo {
  readonly item: string;
  /** Id of the member. Null while its record is missing. */
  readonly owner: string | null;
  readonly token: string;
  /** True while the owner ends its body to give the item up. */
  readonly isMoving: boolean;
}

/** Group with at least one member or owned item. */
export interface ShardGroupInfo {
  readonly name: string;
  /** Number of items in the longest list of a member. Members that leave count only if all do. */
  readonly listed: number;
  readonly owned: number;
  readonly moving: number;
  /** Number of items without an owner. A lower bound while the members disagree. */
  readonly unowned: number;
  /** True while members list different items. */
  readonly isDisputed: boolean;
  /** Oldest first. The first one deals the items. */
  readonly members: readonly ShardMemberInfo[];
  /** Owned items in natural order. Empty unless the option `name` is given. */
  readonly items: readonly ShardInfo[];
}

export interface ShardGroupList extends Listing, Absences {
  /** Groups that have died or stopped are in `absent`. */
  readonly groups: readonly ShardGroupInfo[];
  /** True if there are more than 1,000 groups. The option `name` finds the others. */
  readonly hasMore: boolean;
}

const groupList = new NamedList('shards', 'a group', shardQuery);

/**
 * Groups of `shards`, with their members and owners.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { shards } = operations(client);
 * for (const { name, members, unowned } of (await shards.list()).groups) console.log(name, members.length, unowned);
 * shards.watch({ name: 'tenants' }).subscribe(({ groups }) => console.log(groups[0]?.items)).unsubscribe();
 * ```
 */
export class ShardOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /**
   * Returns the groups, sorted by name. With the option `name`, the group also has its items.
   *
   * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, `cancelled`, …
   */
  async list(options: NameFilter & CallOptions = {}): Promise<ShardGroupList> {
    return await groupList.list(this.#operator.client, options);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(options: NameFilter = {}): Feed<ShardGroupList> {
    return groupList.watch(this.#operator.client, options);
  }

  /**
   * Forgets a group that is gone for good. Cannot be undone. Writes nothing for a name that is not in `absent`. A member that joins later
   * is remembered again.
   *
   * @throws ConclaveError `conflict` while it has a member, `permission-denied`, …
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * await operations(client, { by: 'ada' }).shards.forget('old-tenants', { reason: 'retired' });
   * ```
   */
  async forget(group: string, options: ForgetOptions = {}): Promise<Changed> {
    const checked = forgetTable.check(options);
    const name = toName(group, 'a group');
    return await forget(this.#operator, { kind: 'shards', name, processes: new Layout(name).members }, checked);
  }
}

export function shardQuery(selection: Selection): ListQuery<Omit<ShardGroupList, keyof Listing>> {
  return {
    subject: 'the shards',
    prefixes: selection.below(shardsRoot, presenceRootOf('shards')),
    build(kvs, problems) {
      const marked = new Set<string>();
      const describe = (name: string, own: readonly KeyValue[]): ShardGroupInfo => {
        const layout = new Layout(name);
        if (own.some((kv) => layout.entryIn(kv)?.recordsPresence)) marked.add(name);
        return groupOf(name, own, { problems, hasItems: selection.name !== undefined });
      };
      const { entries, hasMore } = entriesBelow(shardsRoot, kvs, describe);
      const groups = entries.filter(({ members, owned }) => members.length + owned > 0);
      const listed = groups.map(({ name, members }) => ({
        name,
        hasProcess: () => members.length > 0,
        isMarked: marked.has(name),
        markIds: members.map(({ id }) => id),
      }));
      const { absent = [], losses = [], ...unknown } = absencesIn(kvs, listed, problems);
      // A group beyond the end of the list may have members.
      const alive = new Set(hasMore ? kvs.map(({ key }) => nameBelow(shardsRoot, key)) : []);
      const gone = absent.filter(({ name }) => !alive.has(name));
      const lost = losses.filter(({ name }) => marked.has(name) || !alive.has(name));
      return { groups, hasMore, ...(gone.length > 0 && { absent: gone }), ...(lost.length > 0 && { losses: lost }), ...unknown };
    },
  };
}

function groupOf(
  name: string,
  kvs: readonly KeyValue[],
  { problems, hasItems }: { problems: Problem[]; hasItems: boolean },
): ShardGroupInfo {
  const layout = new Layout(name);
  const byLease = new Map<bigint, Grant[]>();
  for (const kv of kvs) {
    const grant = layout.grantIn(kv);
    if (grant !== undefined) byLease.getOrInsert(kv.lease, []).push(grant);
    else if (layout.entryIn(kv) === undefined && kv.key !== layout.turn && !kv.key.startsWith(layout.lists))
      problems.push({ code: 'invalid-value', key: kv.key, message: 'no member of the group wrote this key, so it is ignored: delete it' });
  }
  const { entries } = layout.rosterIn(kvs);
  const members = entries.map(({ member, kv: { lease } }): ShardMemberInfo => {
    const own = byLease.get(lease) ?? [];
    return {
      ...member,
      lease: lease.toString(16),
      owned: own.length,
      moving: own.filter((one) => one.isMoving || member.isLeaving).length,
    };
  });
  const owners = new Map(entries.map(({ member, kv }) => [kv.lease, member]));
  const grants = [...byLease.values()].flat();
  const isMoving = (grant: Grant): boolean => grant.isMoving || owners.get(grant.kv.lease)?.isLeaving === true;
  const items = (hasItems ? grants : []).map((grant): ShardInfo => {
    const { item, kv } = grant;
    return { item, owner: owners.get(kv.lease)?.id ?? null, token: `${kv.createRevision}`, isMoving: isMoving(grant) };
  });
  const staying = members.filter(({ isLeaving }) => !isLeaving);
  const listed = (staying.length > 0 ? staying : members).reduce((most, member) => Math.max(most, member.listed), 0);
  return {
    name,
    listed,
    owned: grants.length,
    moving: grants.filter(isMoving).length,
    unowned: Math.max(0, listed - grants.length),
    isDisputed: isDisputed(members),
    members,
    items: items.sort((one, other) => compare(one.item, other.item)),
  };
}

/** Orders numbers by their value, and before other names. */
function compare(one: string, other: string): number {
  const rankOf = (text: string): number => (/^\d+$/.test(text) ? text.length : Number.MAX_SAFE_INTEGER);
  return rankOf(one) - rankOf(other) || (one < other ? -1 : 1);
}
