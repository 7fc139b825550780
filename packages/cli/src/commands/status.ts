import type { ClusterStatus, MemberInfo } from '@conclave/recipes/operations';
import { nameOf, patienceOf, reachCluster } from '../cluster/status.ts';
import { type Command, watchOption } from '../command.ts';
import { exitCodes } from '../failure.ts';
import { details, line, paragraph, table, type View } from '../output/layout.ts';
import { count, size, type Text, tinted } from '../output/text.ts';

const verdicts = {
  healthy: { tone: 'good', code: 0 },
  unknown: { tone: 'warn', code: exitCodes.incomplete.code },
  degraded: { tone: 'warn', code: exitCodes.warning.code },
  failing: { tone: 'bad', code: exitCodes.critical.code },
} as const;

export const status: Command = {
  name: 'status',
  summary: 'Show whether the cluster is well, and the state of each member',
  details: [
    'It asks every member, and answers without a leader too. A member has 1.5s to answer, unless --timeout is given.',
    `It exits with 0 for healthy, ${verdicts.degraded.code} if a member is down or behind, ${verdicts.failing.code} without a leader or with an alarm, and ${verdicts.unknown.code} if some members could not be asked.`,
  ],
  examples: [
    ['Is the cluster well?', 'conclave status'],
    ['Follow a rolling restart', 'conclave status --watch'],
  ],
  options: watchOption,
  async run(_, cli) {
    await reachCluster(cli);
    const { cluster } = await cli.operations();
    const last = await cli.list({
      read: () => cluster.status({ ...patienceOf(cli), ...cli.request }),
      watch: () => cluster.watch(patienceOf(cli)),
      view,
    });
    if (last !== undefined && cli.options.watch !== true) cli.exitCode = verdicts[last.health].code;
  },
};

function view(cluster: ClusterStatus): View {
  const { health, members, clusterId, revision, compactRevision, quotaBytes } = cluster;
  const history = compactRevision === '0' ? ', never compacted' : compactRevision === null ? '' : `, history from ${compactRevision}`;
  // A member of the older release knows no target with a format, and names a lower one.
  const target = members
    .flatMap(({ downgradeVersion }) => downgradeVersion ?? [])
    .sort()
    .at(-1);
  return [
    paragraph([tinted(verdicts[health].tone, health), `: ${reasonOf(cluster)}`]),
    target !== undefined &&
      paragraph([
        tinted('warn', `A downgrade to ${target} is in progress.`),
        ' A member is ready for the older release once its STORAGE shows that version.',
      ]),
    members.length > 0 && ['', table(['MEMBER', 'ROLE', 'ADDRESS', 'VERSION', 'STORAGE', 'LAG', 'SIZE', 'LATENCY'], members.map(rowOf))],
    members.some(({ error }) => error !== null) && '',
    members.map((member) => member.error !== null && paragraph([tinted('bad', `${nameOf(member)}: `), member.error])),
    clusterId !== null && [
      '',
      details([
        ['Cluster', clusterId],
        ['Revision', `${revision}${history}`],
        ['Quota', quotaBytes === null ? tinted('dim', 'none, or unknown') : size(quotaBytes)],
      ]),
    ],
    health !== 'healthy' && ['', line(tinted('dim', '"conclave doctor" says what to do.'))],
  ];
}

function reasonOf({ outage, error, members, alarms, health }: ClusterStatus): string {
  const answering = members.filter(({ isReachable }) => isReachable).length;
  const presence = answering === members.length ? count(members.length, 'member') : `${answering} of ${members.length} members answering`;
  if (answering === 0 || outage === 'not-serving') return error ?? 'no member answers';
  if (outage === 'no-leader') return `no leader, with ${presence}`;
  if (alarms.length > 0) return `the alarm ${[...new Set(alarms.map(({ type }) => type.toUpperCase()))].join(' and ')} is raised`;
  const leader = members.find(({ role }) => role === 'leader');
  const remark =
    health === 'unknown'
      ? ', but not all could be asked'
      : health === 'degraded' && answering === members.length
        ? ', but not all keep up'
        : '';
  return `${presence}${leader === undefined ? '' : `, led by ${nameOf(leader)}`}${remark}`;
}

export function roleOf({ role, isStarted, isReachable, isConnected }: MemberInfo): Text {
  if (isReachable) return tinted(role === 'leader' ? 'good' : role === 'unknown' ? 'warn' : 'plain', role);
  const state = !isStarted ? 'not started' : isConnected === true ? 'out of reach' : 'no answer';
  return tinted(isConnected === true ? 'warn' : 'bad', role === 'learner' ? `learner, ${state}` : state);
}

function rowOf(member: MemberInfo): Text[] {
  const { address, clientUrls, version, storageVersion = null, lag, sizeBytes, latencyMs } = member;
  return [
    nameOf(member),
    roleOf(member),
    address ?? clientUrls[0]?.replace(/^https?:\/\//, '') ?? null,
    version,
    storageVersion,
    lag,
    sizeBytes === null ? null : size(sizeBytes),
    // A piped --watch would otherwise print every member again with each answer.
    latencyMs === null ? null : { text: `${latencyMs.toFixed(1)}ms`, tone: 'plain', identity: 'latency' },
  ];
}
