import type {
  Absence,
  AppAbsence,
  AppDetails,
  AppHealth,
  AppHolding,
  AppInfo,
  AppList,
  AppSummary,
  JobInfo,
} from '@conclave/recipes/operations';
import { patienceOf } from '../cluster/status.ts';
import { type Command, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, notFound } from '../failure.ts';
import { absenceState } from '../output/absence.ts';
import { changeTable } from '../output/change.ts';
import { line, paragraph, table, type View } from '../output/layout.ts';
import { age, brief, count, type Text, type Tone, tinted } from '../output/text.ts';
import { findingView, withConnection } from './doctor.ts';

const healthTones: Readonly<Record<AppHealth, Tone>> = {
  critical: 'bad',
  warning: 'warn',
  unknown: 'dim',
  healthy: 'good',
  stopped: 'dim',
};

export const apps: Command<{ name?: string }> = {
  name: 'apps',
  summary: 'List the applications with their processes, locks and problems',
  details: [
    'A process belongs to the application of its identity: by default OTEL_SERVICE_NAME, else the name of its npm package. A process that has only the name of its script belongs to the service that it registers, or whose settings it loads.',
    'The health is that of the worst finding of "conclave doctor" that concerns the application. It is unknown if there is none, but a part of the store is hidden. An application that has only lost some processes is shown as degraded, and has "losses" in --json. The exit code does not depend on it.',
  ],
  examples: [
    ['Which application is in trouble?', 'conclave apps'],
    ['What does it run and hold, and what has changed?', 'conclave apps cart'],
    ['Follow a deploy', 'conclave apps cart --watch'],
  ],
  arguments: { '[name]': 'Show everything about this application' },
  options: watchOption,
  complete: completeName,
  async run({ name }, cli) {
    const ops = await cli.operations();
    if (name === undefined) {
      await cli.list({ read: () => ops.apps.list({ ...patienceOf(cli), ...cli.request }), watch: () => ops.apps.watch(), view: listView });
      return;
    }
    await cli.list({
      read: () => readApp(name, cli),
      watch: () => ops.apps.watchOne(name),
      select: ({ app, ...rest }) => ({ app: app && { ...app, findings: app.findings.map((one) => withConnection(one, cli)) }, ...rest }),
      view: (details) => [
        details.app === null ? `The store shows nothing of "${name}".` : appView(details.app, details, cli),
        hiddenView(details),
      ],
    });
  },
};

async function readApp(name: string, cli: Context): Promise<AppDetails> {
  const details = await (await cli.operations()).apps.get(name, { ...patienceOf(cli), ...cli.request });
  if (details.app !== null) return details;
  const denied = details.hidden.find(({ area, isDenied }) => isDenied && area !== 'changes');
  if (denied !== undefined) throw new Failure('denied', `the application "${name}" is hidden, or does not exist: ${denied.reason}`);
  throw notFound('application', name, await completeName([], cli), '"conclave apps" lists them.');
}

async function completeName(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).apps.list(cli.request)).apps.map(({ name }) => name);
}

function listView(list: AppList): View {
  const rows = list.apps.map((app) => [
    app.name,
    healthOf(app),
    app.counts.processes,
    versionsOf(app),
    app.counts.instances === 0 ? null : `${app.counts.available} of ${app.counts.instances + (app.counts.lostInstances ?? 0)}`,
    troubleOf(app),
  ]);
  const empty = list.hidden.length === 0 ? 'No application uses the store.' : 'No application is visible.';
  return [table(['APPLICATION', 'HEALTH', 'PROCESSES', 'VERSIONS', 'INSTANCES UP', 'FINDINGS'], rows, empty), hiddenView(list)];
}

function hiddenView({ hidden, isPending }: Omit<AppList, 'apps'>): View {
  const denied = hidden.filter(({ isDenied }) => isDenied).map(({ area }) => area);
  const failed = isPending ? [] : hidden.filter(({ isDenied }) => !isDenied);
  const unread = hidden.filter(({ isUnread }) => isUnread).map(({ area }) => area);
  const notes = [
    isPending && `Still reading ${unread.join(', ') || 'the store'}.`,
    denied.length > 0 && `Hidden from this user, in whole or in part: ${denied.join(', ')}.`,
    ...[...new Set(failed.map(({ reason }) => reason))].map(
      (reason) => `Not read: ${failed.flatMap((one) => (one.reason === reason ? one.area : [])).join(', ')} (${reason}).`,
    ),
  ].filter((note) => note !== false);
  return notes.length > 0 && ['', notes.map((note) => paragraph(tinted('warn', note)))];
}

function troubleOf({ trouble, losses, counts: { findings } }: AppSummary): Text {
  const title = trouble ?? losses?.[0]?.title ?? null;
  return title && brief(title) + (findings > 1 ? ` (+${count(findings - 1, 'finding')})` : '');
}

function healthOf({ health, losses }: AppSummary): Text {
  return health === 'healthy' && losses !== undefined ? tinted('warn', 'degraded') : tinted(healthTones[health], health);
}

function versionsOf({ versions }: AppSummary): Text {
  const shown = versions.slice(0, 3).map(({ version, processes }) => (versions.length === 1 ? version : `${version} (${processes})`));
  return versions.length === 0 ? null : shown.join(', ') + (versions.length > shown.length ? ', …' : '');
}

function appView(app: AppInfo, details: AppDetails, cli: Context): View {
  const { name, counts, findings, processes, services, holdings, jobs, queues, settings, absent = [] } = app;
  const absenceOf = (kind: AppAbsence['kind'], entry: string) => absent.find((one) => one.kind === kind && one.name === entry);
  const section = (header: readonly string[], rows: readonly (readonly Text[])[]): View => rows.length > 0 && [table(header, rows), ''];
  const instanceRows = services.flatMap(({ name: service, instances }): Text[][] => {
    if (instances.length > 0)
      return instances.map(({ id, address, whyNoCalls }) => [service, id, address, whyNoCalls ? tinted('warn', whyNoCalls.message) : 'up']);
    const absence = absenceOf('service', service);
    return [[service, null, null, absence === undefined ? tinted('bad', 'no instance') : absenceState(absence)]];
  });
  const holdingRows = [
    ...holdings.map((one) => [
      one.kind,
      one.name,
      stateOf(one),
      one.process && `${one.process.host}, pid ${one.process.pid}`,
      age(one.askedAt),
    ]),
    ...absent
      .filter(({ kind }) => kind === 'shards' || kind === 'election')
      .map((one) => [one.kind, one.name, absenceState(one), null, null]),
  ];
  const jobRows = jobs.map((job) => {
    const absence = absenceOf('job', job.name);
    const next = absence === undefined && job.pause === null ? age(job.nextAt) : null;
    return [job.name, jobStateOf(job, absence), age(job.runs[0]?.startedAt), next];
  });
  return [
    line(tinted('strong', name), ': ', healthOf(app), `, ${count(counts.processes, 'process', 'processes')}`),
    '',
    findings.map(findingView),
    app.losses?.map((one) => findingView(withConnection(one, cli))),
    section(
      ['HOST', 'PID', 'VERSION', 'STARTED'],
      processes.map(({ host, pid, version, since }) => [host, `${pid}`, version, age(since)]),
    ),
    section(['SERVICE', 'INSTANCE', 'ADDRESS', 'STATE'], instanceRows),
    section(['KIND', 'NAME', 'STATE', 'PROCESS', 'ASKED'], holdingRows),
    section(['JOB', 'STATE', 'LAST RUN', 'NEXT'], jobRows),
    section(
      ['QUEUE', 'CONSUMERS', 'RUNNING', 'WAITING', 'DEAD'],
      queues.map((one) => [
        one.name,
        one.consumers.length,
        one.consumers.reduce((sum, { running }) => sum + running, 0),
        one.waiting,
        one.dead,
      ]),
    ),
    section(
      ['SETTINGS', 'ENVIRONMENT', 'REPORTING', 'REFUSING'],
      settings.map((one) => [one.service, one.environment, one.processes, one.refusing]),
    ),
    details.changes.length === 0 ? 'No recent change concerns it.' : changeTable({ ...details, hasMore: false }),
    details.unknownLeaders > 0 &&
      paragraph(
        tinted(
          'dim',
          cli.withConnection(
            `No application is known for the leader of ${count(details.unknownLeaders, 'election')}: see "conclave leaders".`,
          ),
        ),
      ),
  ];
}

function stateOf({ kind, isWaiting, items }: AppHolding): Text {
  if (isWaiting) return kind === 'leadership' ? 'candidate' : tinted('warn', 'waiting');
  return { lock: 'held', leadership: 'leader', semaphore: 'held', shards: `owns ${count(items ?? 0, 'item')}`, barrier: 'working' }[kind];
}

function jobStateOf({ pause, running, isOverdue, isFailing, runs }: JobInfo, absence: Absence | undefined): Text {
  if (absence !== undefined) return absenceState(absence);
  if (isFailing || isOverdue) return tinted('bad', isFailing ? 'failing' : 'overdue');
  return running !== null ? 'running' : pause !== null ? tinted('warn', 'paused') : (runs[0]?.result ?? 'not run yet');
}
