import type { KeyValue } from '@conclave/sdk';
import { count, grouped, processName } from '@conclave/sdk/internal';
import { Layout, shardsRoot } from '../../shards/layout.ts';
import { entriesBelow } from '../core/named-keys.ts';
import type { ShardGroupInfo, ShardGroupList } from '../shards/operations.ts';
import { commandLine, type Examination, type Fault, isLongAgo, longWait, summaryOf } from './finding.ts';

/** @param kvs - keys of the list, which have the times at which the members last changed */
export function examineShards(list: Pick<ShardGroupList, 'groups' | 'hasMore'>, now: number, kvs: readonly KeyValue[]): Examination {
  const { groups, hasMore } = list;
  const unsettled = groups.filter(({ isDisputed, moving }) => isDisputed || moving > 0);
  const { entries } = entriesBelow(shardsRoot, unsettled.length === 0 ? [] : kvs, (name, own) =>
    isQuiet(name, own, now) ? name : undefined,
  );
  const quiet = new Set(entries);
  const owned = groups.reduce((sum, group) => sum + group.owned, 0);
  return {
    faults: unsettled.filter(({ name }) => quiet.has(name)).flatMap((group) => [...disputeFault(group), ...stuckFault(group)]),
    summary: summaryOf(groups.length === 0 ? [] : [count(groups.length, 'group'), `${count(owned, 'item')} owned`], hasMore),
  };
}

/** Returns whether no member has joined, begun to leave or changed its list for long, so that no deploy is in progress. */
function isQuiet(name: string, kvs: readonly KeyValue[], now: number): boolean {
  return new Layout(name).rosterIn(kvs).entries.every(({ changedAt }) => isLongAgo(changedAt, now));
}

function disputeFault({ name, isDisputed, members }: ShardGroupInfo): Fault[] {
  if (!isDisputed) return [];
  const staying = members.filter(({ isLeaving }) => !isLeaving);
  return [
    {
      code: 'shards-disagree',
      severity: 'warning',
      subject: name,
      title: `The processes of the group ${name} have listed different items for ${longWait}`,
      evidence: staying.map(
        ({ process, listed, digest }) => `${processName(process)} lists ${count(listed, 'item')} (list ${digest.slice(0, 6)})`,
      ),
      cure: 'Finish the deploy, or call setItems with the same items in all processes. Until then, the load may be uneven.',
      command: commandLine('shards', [name]),
    },
  ];
}

function stuckFault({ name, moving, members }: ShardGroupInfo): Fault[] {
  const owners = members.filter((member) => member.moving > 0);
  if (owners.length === 0) return [];
  return [
    {
      code: 'shards-stuck',
      severity: 'warning',
      subject: name,
      title: `${count(moving, 'item')} of the group ${name} cannot move to another process`,
      evidence: owners.map((one) => `${processName(one.process)} was asked to give up ${grouped(one.moving)}, and has not`),
      cure: 'Restart that process. Then make its handler return when the signal aborts.',
      command: commandLine('shards', [name], ['--items']),
    },
  ];
}
