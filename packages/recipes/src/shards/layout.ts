import type { KeyValue } from '@conclave/sdk';
import { namePart } from '../core/arguments.ts';
import { type ProcessInfo, processIn, timeIn } from '../core/identity.ts';
import { folderNeeds, type RecipeNeeds } from '../core/key-needs.ts';
import { presenceRootOf } from '../core/presence/presence.ts';

export const shardsRoot = 'conclave/shards/1/';
/** Value of a grant whose owner is asked to give the item up. Other grants are empty. */
export const movingValue = 'moving';

/** Live member of a group. */
export interface ShardMember {
  /** Random, and the same for as long as the group is open in that process. */
  readonly id: string;
  /** Option `value` of the member. */
  readonly value: string;
  /** Null if its client has `identity: false`. */
  readonly process: ProcessInfo | null;
  /** Number of items that it lists. */
  readonly listed: number;
  /** Equal for members that list the same items. */
  readonly digest: string;
  /** True while it closes. It then gets no items. */
  readonly isLeaving: boolean;
}

/** Member with its key. */
export interface MemberEntry {
  readonly member: ShardMember;
  /** Time at which it joined, changed its list or began to leave, by its own clock. Null in the records of earlier releases. */
  readonly changedAt: string | null;
  /** False if it has an older role, and so will not record its stop. */
  readonly recordsPresence: boolean;
  readonly kv: KeyValue;
}

/** Key that makes the member with its lease the owner of an item. Its create revision is the token. */
export interface Grant {
  readonly item: string;
  readonly kv: KeyValue;
  readonly isMoving: boolean;
}

/** Members, oldest first, and the published lists by their digests. */
export interface Roster {
  readonly entries: readonly MemberEntry[];
  readonly lists: ReadonlyMap<string, KeyValue>;
}

const entries = new WeakMap<KeyValue, MemberEntry | undefined>();

/** Keys of one group. */
export class Layout {
  readonly roster: string;
  readonly members: string;
  readonly lists: string;
  readonly grants: string;
  /** Key that each transaction of the coordinator compares and writes. */
  readonly turn: string;

  constructor(name: string) {
    const root = `${shardsRoot}${namePart(name)}/`;
    this.roster = `${root}roster/`;
    this.members = `${this.roster}members/`;
    this.lists = `${this.roster}lists/`;
    this.grants = `${root}grants/`;
    this.turn = `${this.grants}turn`;
  }

  grantsOf(lease: bigint): string {
    return `${this.grants}${lease.toString(16)}/`;
  }

  /** Returns undefined for a key that is not attached to the lease that it names, as after a write by hand. */
  grantIn(kv: KeyValue | undefined): Grant | undefined {
    if (kv === undefined || kv.lease === 0n) return undefined;
    const start = this.grantsOf(kv.lease);
    return kv.key.startsWith(start) ? { item: kv.key.slice(start.length), kv, isMoving: kv.value === movingValue } : undefined;
  }

  /** Returns undefined for a key that is not the record of a member, or has no lease. */
  entryIn(kv: KeyValue): MemberEntry | undefined {
    return entries.getOrInsertComputed(kv, () => {
      const record = kv.lease !== 0n && kv.key.startsWith(this.members) && memberIn(kv.key.slice(this.members.length), kv.value);
      return record ? { ...record, kv } : undefined;
    });
  }

  rosterIn(kvs: Iterable<KeyValue>): Roster {
    const found: MemberEntry[] = [];
    const lists = new Map<string, KeyValue>();
    for (const kv of kvs) {
      const entry = this.entryIn(kv);
      if (entry !== undefined) found.push(entry);
      else if (kv.key.startsWith(this.lists)) lists.set(kv.key.slice(this.lists.length), kv);
    }
    return { entries: found.sort((one, other) => (one.kv.createRevision < other.kv.createRevision ? -1 : 1)), lists };
  }
}

export function recordOf(
  { value, process, listed, digest, isLeaving }: ShardMember,
  more?: Pick<MemberEntry, 'changedAt' | 'recordsPresence'>,
): string {
  return JSON.stringify({ value, listed, digest, isLeaving, ...more, ...process });
}

function memberIn(id: string, text: string): Omit<MemberEntry, 'kv'> | undefined {
  try {
    const record = JSON.parse(text);
    const { value, listed, digest, isLeaving } = record;
    if (typeof value !== 'string' || !Number.isSafeInteger(listed) || typeof digest !== 'string') return undefined;
    const member = Object.freeze({ id, value, process: processIn(record), listed, digest, isLeaving: isLeaving === true });
    return { member, changedAt: timeIn(record.changedAt), recordsPresence: record.recordsPresence === true };
  } catch {
    // The operations report the key as a problem.
    return undefined;
  }
}

/** Returns whether the members that stay list different items. */
export function isDisputed(members: readonly ShardMember[]): boolean {
  return new Set(members.filter(({ isLeaving }) => !isLeaving).map(({ digest }) => digest)).size > 1;
}

export const shardNeeds: RecipeNeeds = (owner) => folderNeeds(owner, shardsRoot, presenceRootOf('shards'));
