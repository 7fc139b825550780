import type { ClusterStatus, MachineInfo, MemberInfo } from '@conclave/recipes/operations';
import { nameOf, patienceOf, reachMachines } from '../cluster/status.ts';
import { type Command, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { exitCodes } from '../failure.ts';
import { details, line, paragraph, table, type View } from '../output/layout.ts';
import { age, count, size, type Text, tinted } from '../output/text.ts';

const verdicts = {
  healthy: { tone: 'good', code: 0 },
  unknown: { tone: 'warn', code: exitCodes.incomplete.code },
  degraded: { tone: 'warn', code: exitCodes.warning.code },
  failing: { tone: 'bad', code: exitCodes.critical.code },
} as const;

export const status: Command = {
  name: 'status',
  summary: 'Show the health of the cluster and of each member',
  details: [
    'It asks every member, and answers without a leader too. A member has 1.5s to answer, unless --timeout is given.',
    'For conclave serve it also shows the latest backup, and what each machine is doing. With --secret-file it does so even if no member answers.',
    `It exits with 0 for healthy, ${verdicts.degraded.code} if a member is down or behind, ${verdicts.failing.code} without a leader or with an alarm, and ${verdicts.unknown.code} if some members could not be asked or a read timed out.`,
  ],
  examples: [
    ['Is the cluster well?', 'conclave status'],
    ['Follow a rolling restart', 'conclave status --watch'],
  ],
  options: watchOption,
  async run(_, cli) {
    const { cluster } = await reachMachines(cli);
    const last = await cli.list({
      read: () => cluster.status({ ...patienceOf(cli), ...cli.request }),
      watch: () => cluster.watch(patienceOf(cli)),
      view: (now) => view(now, cli),
    });
    if (last !== undefined && cli.options.watch !== true) cli.exitCode = verdicts[last.health].code;
  },
};

function view(cluster: ClusterStatus, cli: Context): View {
  const { health, members, clusterId, revision, compactRevision, quotaBytes, machines = [] } = cluster;
  const hasReleases = members.some(({ release }) => typeof release === 'string');
  const header = ['MEMBER', 'ROLE', 'ADDRESS', ...(hasReleases ? ['RELEASE'] : []), 'VERSION', 'STORAGE', 'LAG', 'SIZE', 'LATENCY'];
  const rows = members.map((member) => rowOf(member, hasReleases));
  const history = compactRevision === '0' ? ', never compacted' : compactRevision === null ? '' : `, history from ${compactRevision}`;
  const [target] = members.flatMap(({ downgradeVersion }) => downgradeVersion ?? []);
  const isPair = machines.length > 0 && members.filter(({ role }) => role !== 'learner').length === 2;
  return [
    paragraph([tinted(verdicts[health].tone, health), `: ${reasonOf(cluster)}`]),
    isPair && paragraph(tinted('warn', 'Two voting members survive the loss of neither: add a third machine.')),
    target !== undefined &&
      paragraph([
        tinted('warn', `A downgrade to ${target} is in progress.`),
        ' A member is ready for the older release once its STORAGE shows that version.',
        ' Members of Conclave never get there: run "conclave members downgrade --cancel".',
      ]),
    members.length > 0 && ['', table(header, rows)],
    members.some(({ error }) => error !== null) && '',
    members.map((member) => member.error !== null && paragraph([tinted('bad', `${nameOf(member)}: `), member.error])),
    machines.length > 0 && machinesView(machines),
    clusterId !== null && [
      '',
      details([
        ['Cluster', clusterId],
        ['Revision', `${revision}${history}`],
        ['Quota', quotaBytes === null ? tinted('dim', 'none, or unknown') : size(quotaBytes)],
        machines.length > 0 && ['Backup', latestBackupOf(machines)],
      ]),
    ],
    // Omits the hint if a machine is waiting or stopped, because its message already has the fix.
    health !== 'healthy' &&
      (heldUpIn(machines) === undefined || cluster.alarms.length > 0) && [
        '',
        line(tinted('dim', cli.withConnection('"conclave doctor" says what to do.'))),
      ],
  ];
}

function machinesView(machines: readonly MachineInfo[]): View {
  const rows = machines.map((machine) => [machine.address, stateOf(machine), machine.release, backupOf(machine)]);
  const remarks = machines.flatMap(({ address, state, message, backup, warnings = [] }) => [
    ...(state === 'serving' ? [] : [paragraph([tinted('warn', `${address}: `), message])]),
    ...(backup === null || backup.failure === null ? [] : [paragraph([tinted('bad', `${address}: `), backup.failure])]),
    ...warnings.map((warning) => paragraph([tinted('warn', `${address}: `), warning.message])),
  ]);
  return ['', table(['MACHINE', 'STATE', 'RELEASE', 'BACKUP'], rows), remarks.length > 0 && '', remarks];
}

function stateOf({ state }: MachineInfo): Text {
  if (state === null) return tinted('bad', 'no answer');
  return tinted(state === 'serving' ? 'good' : state === 'stopped' ? 'bad' : 'warn', state);
}

function backupOf({ backup }: MachineInfo): Text {
  if (backup === null) return null;
  const remark = backup.failure !== null ? ', failing' : backup.isLate ? ', late' : '';
  return [age(backup.latestAt) ?? 'none yet', tinted('bad', remark)];
}

function latestBackupOf(machines: readonly MachineInfo[]): Text {
  if (machines.every(({ backup }) => backup === null)) return tinted('warn', 'none, because no machine that serves has --backup-dir');
  const times = machines.flatMap(({ backup }) => backup?.latestAt ?? []);
  return age(times.sort().at(-1)) ?? 'none yet';
}

/** Returns what the machines that wait or have stopped are doing, such as `m1 has stopped`. */
function heldUpIn(machines: readonly MachineInfo[]): string | undefined {
  const heldUp = machines.flatMap(({ address, state }) =>
    state === 'waiting' ? `${address} is waiting` : state === 'stopped' ? `${address} has stopped` : [],
  );
  return heldUp.length === 0 ? undefined : heldUp.join(', ');
}

function reasonOf({ outage, error, members, alarms, health, problems, machines = [] }: ClusterStatus): string {
  const answering = members.filter(({ isReachable }) => isReachable).length;
  const presence = answering === members.length ? count(members.length, 'member') : `${answering} of ${members.length} members answering`;
  const heldUp = heldUpIn(machines);
  if (answering === 0 && heldUp !== undefined) return `no member serves, because ${heldUp}`;
  if (answering === 0 || outage === 'not-serving') return error ?? 'no member answers';
  if (outage === 'no-leader') return `no leader, with ${presence}`;
  if (alarms.length > 0) return `the alarm ${[...new Set(alarms.map(({ type }) => type.toUpperCase()))].join(' and ')} is raised`;
  const leader = members.find(({ role }) => role === 'leader');
  const shortfall = machines.every(({ state }) => state === 'serving') ? 'not all keep up' : 'not all machines serve';
  const gap = problems.some(({ code }) => code === 'timed-out') ? 'a read timed out' : 'not all could be asked';
  const remark = health === 'unknown' ? `, but ${gap}` : health === 'degraded' && answering === members.length ? `, but ${shortfall}` : '';
  return `${presence}${leader === undefined ? '' : `, led by ${nameOf(leader)}`}${remark}`;
}

export function roleOf({ role, isStarted, isReachable, isConnected }: MemberInfo): Text {
  if (isReachable) return tinted(role === 'leader' ? 'good' : role === 'unknown' ? 'warn' : 'plain', role);
  const state = !isStarted ? 'not started' : isConnected === true ? 'out of reach' : 'no answer';
  return tinted(isConnected === true ? 'warn' : 'bad', role === 'learner' ? `learner, ${state}` : state);
}

function rowOf(member: MemberInfo, hasReleases: boolean): Text[] {
  const { address, clientUrls, version, storageVersion = null, lag, sizeBytes, latencyMs } = member;
  return [
    nameOf(member),
    roleOf(member),
    address ?? clientUrls[0]?.replace(/^https?:\/\//, '') ?? null,
    ...(hasReleases ? [member.release ?? null] : []),
    version,
    storageVersion,
    lag,
    sizeBytes === null ? null : size(sizeBytes),
    // A piped --watch would otherwise print every member again with each answer.
    latencyMs === null ? null : { text: `${latencyMs.toFixed(1)}ms`, tone: 'plain', identity: 'latency' },
  ];
}
