import type { ShardGroupInfo, ShardGroupList, ShardMemberInfo } from '@conclave/recipes/operations';
import { type Command, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { exitCodes, Failure, notFound } from '../failure.ts';
import { absenceState, absenceText, withAbsent } from '../output/absence.ts';
import { line, table, type View } from '../output/layout.ts';
import { brief, count, processName, type Text, tinted } from '../output/text.ts';

export const shards: Command<{ name?: string; items?: boolean }> = {
  name: 'shards',
  summary: 'Show the groups that share items, and who owns what',
  details: [
    'An item is moving while its owner ends its work on it. If that work hangs, restart the process. Members with different values under LIST disagree about the items, as during a deploy.',
    'The name of a group that has stopped or died gives the exit code 3.',
  ],
  examples: [
    ['Does every item have an owner?', 'conclave shards'],
    ['Are the shares even?', 'conclave shards warehouses --watch'],
    ['Who owns this item?', 'conclave shards warehouses --items'],
  ],
  arguments: { '[name]': 'Show the members of this group' },
  options: { '--items': { help: 'Show the items of the group with their owners' }, ...watchOption },
  complete: completeName,
  async run({ name, items }, cli) {
    if (items === true && name === undefined) throw new Failure('usage', '--items needs the name of a group');
    const ops = await cli.operations();
    const last = await cli.list({
      read: () => (name === undefined ? ops.shards.list(cli.request) : readGroup(name, cli)),
      watch: () => ops.shards.watch({ name }),
      view: (list) => {
        const [group] = list.groups;
        const [absence] = list.absent ?? [];
        if (name === undefined) return [overview(list), list.hasMore && 'There are more: give the name of a group.'];
        if (group === undefined) return absence === undefined ? `The group "${name}" has no member.` : line(absenceText(absence));
        const summary = line(`${count(group.listed, 'item')} on ${count(group.members.length, 'member')}: `, stateOf(group));
        return [summary, '', items === true ? itemTable(group) : memberTable(group)];
      },
    });
    if (name !== undefined && cli.options.watch !== true && last?.groups.length === 0) cli.exitCode = exitCodes['not-found'].code;
  },
};

async function readGroup(name: string, cli: Context): Promise<ShardGroupList> {
  const list = await (await cli.operations()).shards.list({ name, ...cli.request });
  if (list.groups.length > 0 || list.absent !== undefined) return list;
  const denied = list.problems.find(({ code }) => code === 'permission-denied');
  if (denied !== undefined) throw new Failure('denied', denied.message);
  throw notFound('group', name, await completeName([], cli), 'A group exists once a member has joined it.');
}

async function completeName(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).shards.list(cli.request)).groups.map(({ name }) => name);
}

function stateOf({ unowned, moving, isDisputed }: ShardGroupInfo): Text {
  const notes = [
    unowned > 0 && `${unowned} without an owner`,
    moving > 0 && `${moving} moving`,
    isDisputed && 'members disagree about the items',
  ];
  const text = notes.filter(Boolean).join(', ');
  return text === '' ? tinted('good', 'all owned') : tinted(unowned > 0 ? 'bad' : 'warn', text);
}

function overview({ groups, absent }: ShardGroupList): View {
  const rows = withAbsent(groups, absent).map(({ name, entry, absence }) => [
    name,
    entry?.listed ?? null,
    entry?.members.length ?? 0,
    absence === undefined ? stateOf(entry as ShardGroupInfo) : absenceState(absence),
  ]);
  return table(['GROUP', 'ITEMS', 'MEMBERS', 'STATE'], rows, 'No group has a member.');
}

function labelOf({ id, process, isLeaving }: ShardMemberInfo): Text {
  return [process === null ? id : processName(process), isLeaving ? tinted('warn', ' (leaving)') : ''];
}

function memberTable({ members }: ShardGroupInfo): View {
  const rows = members.map((member) => {
    const { value, owned, moving, listed, digest, lease } = member;
    return [labelOf(member), value === '' ? null : brief(value), owned, moving, `${digest.slice(0, 6)} (${listed})`, lease];
  });
  return table(['MEMBER', 'VALUE', 'OWNS', 'MOVING', 'LIST', 'LEASE'], rows, 'The group has no member.');
}

function itemTable({ members, items }: ShardGroupInfo): View {
  const labels = new Map<string | null, Text>(members.map((member) => [member.id, labelOf(member)]));
  const rows = items.map(({ item, owner, token, isMoving }) => [
    item,
    labels.get(owner) ?? null,
    token,
    isMoving ? tinted('warn', 'moving') : 'owned',
  ]);
  return table(['ITEM', 'OWNER', 'TOKEN', 'STATE'], rows, 'No item has an owner.');
}
