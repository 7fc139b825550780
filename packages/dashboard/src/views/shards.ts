import type { Absence, ShardGroupInfo, ShardGroupList, ShardInfo, ShardMemberInfo } from '@conclave/recipes/operations';
import { mapRows, pageRows, type Rows, rowsOf, selected, type Window } from '../window.ts';
import { type WithAbsence, withAbsent } from './absences.ts';

export type GroupRow = WithAbsence<Omit<ShardGroupInfo, 'members' | 'items'>> & { readonly memberCount: number };

type ItemRow = ShardInfo & { readonly member: ShardMemberInfo | null };

export interface GroupView extends Rows<ItemRow> {
  /** Null if the group has no member. */
  readonly summary: GroupRow | null;
  readonly absence: Absence | null;
  /** First of the members that match the search. */
  readonly members: readonly ShardMemberInfo[];
  readonly moreMembers: number;
}

export function groupsView(list: ShardGroupList, window: Window): Rows<GroupRow> & { readonly hasMore: boolean } {
  const nothing = { listed: 0, owned: 0, moving: 0, unowned: 0, isDisputed: false, members: [], items: [] };
  const groups = withAbsent(list.groups, list, (name) => ({ name, ...nothing }));
  return { ...mapRows(rowsOf(groups, window, { wordsOf: ({ name }) => [name] }), summaryOf), hasMore: list.hasMore };
}

export function groupView({ groups: [group], absent }: ShardGroupList, window: Window): GroupView {
  const absence = absent?.[0] ?? null;
  const byId = new Map<string | null, ShardMemberInfo>(group?.members.map((member) => [member.id, member]));
  const items = rowsOf(group?.items ?? [], window, {
    wordsOf: ({ item, owner }) => [item, ...wordsOf(byId.get(owner))],
    hasTrouble: ({ isMoving }) => isMoving,
  });
  const members = selected<ShardMemberInfo>(group?.members ?? [], window, { wordsOf, hasTrouble: ({ moving }) => moving > 0 });
  return {
    ...mapRows(items, (item) => ({ ...item, member: byId.get(item.owner) ?? null })),
    summary: group === undefined ? null : summaryOf({ ...group, absence }),
    absence,
    members: members.slice(0, pageRows),
    moreMembers: Math.max(0, members.length - pageRows),
  };
}

function wordsOf(member: ShardMemberInfo | undefined): (string | undefined)[] {
  return [member?.id, member?.value, member?.process?.application, member?.process?.host];
}

function summaryOf({ name, listed, owned, moving, unowned, isDisputed, members, absence }: WithAbsence<ShardGroupInfo>): GroupRow {
  return { name, listed, owned, moving, unowned, isDisputed, absence, memberCount: members.length };
}
