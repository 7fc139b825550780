import type { ClusterStatus, MemberInfo } from '@conclave/recipes/operations';
import { addressOf, completeMember, findMember, nameOf, patienceOf, reachCluster, readMembers } from '../cluster/status.ts';
import { whileShowing } from '../cluster/waiting.ts';
import { type Command, confirmOptions, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, failureOf, Interruption } from '../failure.ts';
import { table, type View } from '../output/layout.ts';
import { count, size, tinted } from '../output/text.ts';
import { parseCount, parseRevision } from '../values.ts';

const effects = { nospace: 'refuses puts and new leases', corrupt: 'refuses all changes', unknown: null } as const;

const disarm: Command<{ type?: 'nospace' | 'corrupt' }> = {
  name: 'disarm',
  summary: 'Clear the alarms, so that the store takes writes again',
  details: ['Remove the cause first, or the alarm is raised again. After CORRUPT, replace the member that differs before you disarm.'],
  examples: [['Take writes again, after making room', 'conclave alarms disarm nospace']],
  arguments: { '[type]': { help: 'Clear only alarms of this type', choices: ['nospace', 'corrupt'] } },
  options: confirmOptions,
  async run({ type }, cli) {
    const { members } = await readMembers(cli);
    const { maintenance } = await cli.connect();
    const raised = (await maintenance.alarms(cli.request)).filter((alarm) => alarm.type === (type ?? alarm.type));
    const cleared = raised.map((alarm) => ({ memberId: alarm.memberId.toString(16), type: alarm.type }));
    if (raised.length === 0) return cli.show({ cleared }, `No ${type === undefined ? '' : `${type.toUpperCase()} `}alarm is raised.`);
    const plan = [
      'This clears:',
      alarmTable({ alarms: cleared, members }),
      cleared.some((alarm) => alarm.type === 'corrupt') && tinted('bad', 'A member whose data differs then serves it again.'),
    ];
    if (!(await cli.confirm('Disarm?', plan, { cleared }))) return;
    for (const alarm of raised) await maintenance.disarm(alarm, cli.request);
    cli.show({ cleared }, `Cleared ${count(cleared.length, 'alarm')}.`);
    // A write is refused before the quota is used up.
    const full = members.find(({ quotaUsedBytes, quotaBytes }) => quotaBytes !== null && (quotaUsedBytes ?? 0) >= 0.9 * quotaBytes);
    if (full === undefined) return;
    const use = `${nameOf(full)} still uses ${size(full.quotaUsedBytes ?? 0)} of its quota of ${size(full.quotaBytes ?? 0)}`;
    cli.terminal.warn(`${use}, so the next write may raise NOSPACE again. ${cli.withConnection('"conclave doctor" shows the cure')}`);
  },
};

export const alarms: Command = {
  name: 'alarms',
  summary: 'List the alarms that make the store refuse writes, and clear them',
  examples: [['Why are writes refused?', 'conclave alarms']],
  options: watchOption,
  verbs: [disarm],
  async run(_, cli) {
    const { maintenance } = await reachCluster(cli);
    const { cluster } = await cli.operations();
    const read = async (): Promise<ClusterStatus> => {
      const status = await readMembers(cli);
      if (status.clusterId !== null) return status;
      // No member has told its state, so an empty list would prove nothing.
      const raised = await maintenance.alarms(cli.request);
      return { ...status, alarms: raised.map(({ memberId, type }) => ({ memberId: memberId.toString(16), type })) };
    };
    await cli.list<ClusterStatus>({ read, watch: () => cluster.watch(patienceOf(cli)), view: alarmTable });
  },
};

function alarmTable({ alarms: raised, members }: Pick<ClusterStatus, 'alarms' | 'members'>): View {
  const rows = raised.map(({ memberId, type }) => [
    tinted('bad', type.toUpperCase()),
    memberId === '0' ? 'no majority' : nameOf(members.find(({ id }) => id === memberId) ?? { id: memberId, name: '' }),
    effects[type],
  ]);
  return table(['ALARM', 'MEMBER', 'EFFECT'], rows, 'No alarm is raised.');
}

export const compact: Command<{ revision?: string; keep?: number }> = {
  name: 'compact',
  summary: 'Discard the history of all keys before a revision',
  details: [
    'The current values stay. It concerns the whole store, whatever the namespace. Old versions can no longer be read or undeleted, and watches that are further behind fail.',
    'It waits until one member has removed the versions. The files keep their size until "conclave defrag".',
  ],
  examples: [
    ['Discard all but the last 1,000 revisions', 'conclave compact --keep 1000'],
    ['Discard all history, to make room', 'conclave compact'],
  ],
  arguments: { '[revision]': { help: 'Oldest revision to keep. Default: the current one', parse: parseRevision } },
  options: { '--keep <revisions>': { help: 'Keep this many revisions before the current one', parse: parseCount }, ...confirmOptions },
  async run({ revision: given, keep }, cli) {
    if (given !== undefined && keep !== undefined) throw new Failure('usage', 'pass a revision or --keep, not both');
    const { compactRevision } = await readMembers(cli);
    const client = await cli.connect();
    const { revision: current } = await client.txn().commit(cli.request);
    const revision = given === undefined ? current - BigInt(keep ?? 0) : BigInt(given);
    const oldest = BigInt(compactRevision ?? 0) || 1n;
    if (revision > current) throw new Failure('usage', `revision ${revision} does not exist yet: the store is at ${current}`);
    const unchanged = (): void => cli.show({ compactRevision, isChanged: false }, 'There is no history to discard before that revision.');
    if (revision <= oldest) return unchanged();
    const plan = `This discards ${count(revision - oldest, 'revision')} of the whole store for good, and keeps those from ${revision} to ${current}.`;
    if (!(await cli.confirm('Compact?', plan, { compactRevision: revision }))) return;
    try {
      await whileShowing(cli, 'Compacting', client.compact(revision, { physical: true, ...withoutLimit(cli) }));
    } catch (error) {
      if ((error as { code?: string }).code === 'compacted') return unchanged();
      throw error;
    }
    cli.show({ compactRevision: revision, isChanged: true }, `Compacted. The history now begins at revision ${revision}.`);
  },
};

export const defrag: Command<{ members: string[] }> = {
  name: 'defrag',
  summary: 'Return the free space of the database to the file system',
  details: [
    'It takes one member at a time, and the leader last. It stops at the first that fails, and has no time limit unless --timeout is given.',
    'conclave-server serves in the meantime. A member of etcd does not.',
  ],
  examples: [
    ['Shrink the files after a compaction', 'conclave defrag'],
    ['Only one member', 'conclave defrag m2'],
  ],
  arguments: { '[members...]': 'Names or ids. Default: all voting members' },
  options: confirmOptions,
  complete: (_, cli) => completeMember([], cli),
  async run({ members: given }, cli) {
    const { members, error } = await readMembers(cli);
    // Behind etcd's gRPC proxy, the only known member is the one that has answered.
    if (given.length === 0 && error === null && members.every(({ name, peerUrls }) => name === '' && peerUrls.length === 0))
      throw new Failure('unavailable', `the store at ${cli.address} does not name its members: connect to a member instead of a proxy`);
    const chosen =
      given.length === 0 ? members.filter(({ role }) => role !== 'learner') : [...new Set(given.map((one) => findMember(members, one)))];
    if (chosen.length === 0 || chosen.some(({ role }) => role === 'learner'))
      throw new Failure('usage', 'a learner cannot be defragmented: promote it first');
    const silent = chosen.filter(({ address }) => address === null);
    const order = chosen
      .filter((one) => !silent.includes(one))
      .sort((one, other) => Number(one.role === 'leader') - Number(other.role === 'leader'));
    if (order.length === 0) addressOf(chosen[0] as MemberInfo);
    const plan = [
      'This defragments, in this order:',
      table(
        ['MEMBER', 'SIZE', 'IN USE'],
        order.map((one) => [nameOf(one), size(one.sizeBytes ?? 0), size(one.sizeInUseBytes ?? 0)]),
      ),
      'A member of etcd serves nothing during its turn.',
      silent.length > 0 &&
        tinted('warn', `It leaves out ${silent.map(nameOf).join(', ')}, for lack of an answer. The others may be needed for a majority.`),
    ];
    if (!(await cli.confirm('Defragment?', plan, { members: order }))) return;
    const done: Defragmented[] = [];
    try {
      for (const member of order) done.push(await defragment(member, `${done.length + 1} of ${order.length}`, cli));
    } finally {
      const rows = done.map(({ name, beforeBytes, afterBytes }) => [name, size(beforeBytes), size(afterBytes)]);
      cli.show({ members: done }, table(['MEMBER', 'BEFORE', 'AFTER'], rows));
    }
    if (silent.length > 0)
      throw new Failure('unavailable', 'some members were left out', ...silent.map((one) => `${nameOf(one)}: ${one.error}`));
  },
};

interface Defragmented {
  readonly id: string;
  readonly name: string;
  readonly beforeBytes: number;
  readonly afterBytes: number;
}

async function defragment(member: MemberInfo, turn: string, cli: Context): Promise<Defragmented> {
  const name = nameOf(member);
  const target = (await cli.connect()).maintenance.at(addressOf(member));
  try {
    await whileShowing(cli, `Defragmenting ${name}, ${turn}`, target.defragment(withoutLimit(cli)));
    return { id: member.id, name, beforeBytes: member.sizeBytes ?? 0, afterBytes: (await target.status(cli.request)).dbSizeBytes };
  } catch (error) {
    if (cli.signal.aborted) throw new Interruption(`${name} finishes by itself, and no other member was begun`);
    const { kind, message } = failureOf(error, member.address ?? undefined);
    throw new Failure(kind, `${name}: ${message}`, 'No other member was begun.');
  }
}

/** Options of a request whose time grows with the data. */
function withoutLimit(cli: Context): { readonly deadlineMs: number; readonly signal: AbortSignal } {
  return { deadlineMs: patienceOf(cli).deadlineMs ?? Number.POSITIVE_INFINITY, ...cli.request };
}
