import type { FlagContext } from '@conclave/recipes';
import { findingsOfQueue } from '@conclave/recipes/internal';
import type { ChangeKind, FlagInfo, JobInfo, KeyName, QueueItemFilter, SettingsNames } from '@conclave/recipes/operations';
import { keyOf } from './calls.ts';
import { historyOf, leaseOf, leasesOf, mapped, namesOf, onceReady, searchOf, unusedOf } from './derived-feeds.ts';
import { live, namedRows, whole } from './feed.ts';
import { type WithAbsence, withAbsent } from './views/absences.ts';
import { appsView, appView, hasMainAreas } from './views/apps.ts';
import { historyView } from './views/changes.ts';
import { chartOf, marksMax, marksView } from './views/charts.ts';
import { namesView } from './views/names.ts';
import { servicesView, serviceView } from './views/services.ts';
import { groupsView, groupView } from './views/shards.ts';
import { summaryOf, trialProcessesView } from './views/trials.ts';
import { leaderView, lockView, semaphoreView } from './views/waitlists.ts';
import { webhookOf } from './webhook/trouble.ts';
import { mapRows, pageRows, rowsOf, type Window } from './window.ts';

export type Feeds = typeof feeds;

export interface FeedRequest {
  readonly name: keyof Feeds;
  readonly subject?: object | undefined;
  readonly window?: Window | undefined;
}

interface Named {
  readonly name: string;
}

interface ChangeSubject {
  readonly kind?: ChangeKind | undefined;
  readonly since?: string | undefined;
  readonly before?: string | undefined;
}

/** Time for which timelines go on after the last page has left them. */
const observingMs = 600_000;
/** Time for which the doctor's feed stays open after the last page has left it. Opening it again would read all lists. */
const doctorMs = 60_000;

/** All feeds, by the name that a screen passes to `useFeed`. */
export const feeds = {
  doctor: live(
    ({ client, ops, lastFindings }) =>
      mapped(client, ops.doctor.watch(), {
        map: (diagnosis) => ({ ...diagnosis, earlier: lastFindings.follow(diagnosis, client.runtime.wall()) }),
        onEnd: () => lastFindings.stopFollowing(client.runtime.wall()),
      }),
    whole,
    doctorMs,
  ),
  cluster: live(
    ({ client, ops, observations }) =>
      mapped(client, ops.cluster.watch(), { map: (status) => ({ ...status, ...observations.noteCluster(status) }) }),
    whole,
    observingMs,
  ),
  apps: live(({ client, ops }) => onceReady(client, ops.apps.watch(), hasMainAreas), appsView),
  app: live(({ client, ops }, { name }: Named) => onceReady(client, ops.apps.watchOne(`${name}`), hasMainAreas), appView),
  chart: live(chartOf, whole, 0),
  marks: live(({ ops }) => ops.changes.watch({ limit: marksMax, recordedOnly: true }), marksView),
  webhook: live(webhookOf, whole),
  leases: live(({ client, ops }) => leasesOf(client, ops), whole),
  lease: live(leaseOf, whole, 0),
  locks: live(({ ops }) => ops.locks.watch(), lockView),
  semaphores: live(({ ops }) => ops.semaphores.watch(), semaphoreView),
  leaders: live(
    ({ client, ops, observations }) =>
      mapped(client, ops.leaders.watch(), {
        map: (list) => ({ ...list, terms: observations.noteLeaders(list) }),
        onEnd: () => observations.noteLeaders(undefined),
      }),
    leaderView,
    observingMs,
  ),
  shardGroups: live(({ ops }) => ops.shards.watch(), groupsView),
  shardGroup: live(({ ops }, { name }: Named) => ops.shards.watch({ name: `${name}` }), groupView),
  jobs: live(
    ({ ops }) => ops.jobs.watch(),
    (all, window) => {
      const list = rowsOf(withAbsent(all.jobs, all), window, {
        wordsOf: ({ name }) => [name],
        hasTrouble: (job) => job.isFailing || job.isOverdue || job.pause !== null || job.absence?.state === 'died',
      });
      const briefly = (job: WithAbsence<JobInfo>): WithAbsence<JobInfo> => ({
        ...job,
        runs: job.runs.slice(0, 20).map((run) => ({ ...run, earlierAttempts: [] })),
      });
      return window.name === undefined ? mapRows(list, briefly) : list;
    },
  ),
  once: namedRows(
    (ops) => ops.jobs.watchOnce(),
    ({ runs }) => runs,
  ),
  barriers: live(
    ({ ops }) => ops.barriers.watch(),
    ({ barriers, hasMore }, window) => {
      const list = rowsOf(barriers, window, { wordsOf: ({ name }) => [name], hasTrouble: ({ lost }) => lost > 0 });
      return { ...(window.name === undefined ? mapRows(list, (one) => ({ ...one, participants: [] })) : list), hasMore };
    },
  ),
  counters: live(
    ({ ops }) => ops.counters.watch(),
    ({ counters, ids, hasMore }, window) => {
      const all = [...counters.map((one) => ({ ...one, isIds: false })), ...ids.map((one) => ({ ...one, isIds: true }))];
      return { ...rowsOf(all, window, { wordsOf: ({ name }) => [name] }), hasMore };
    },
  ),
  rateLimits: namedRows(
    (ops) => ops.rateLimits.watch(),
    ({ rateLimits }) => rateLimits,
  ),
  queues: namedRows(
    (ops) => ops.queues.watch(),
    ({ queues }) => queues,
    (one) =>
      one.dead > 0 || one.isUnattended || one.isSlow || one.isFull || one.pause !== null || one.consumers.some(({ isHung }) => isHung),
  ),
  queue: live(
    ({ ops }, { name }: Named) => ops.queues.watchOne(`${name}`),
    ({ queue, revision }, window) => {
      const hungFirst = queue?.consumers.toSorted((one, other) => Number(other.isHung) - Number(one.isHung)) ?? [];
      return { queue, consumers: rowsOf(hungFirst, window, {}), findings: queue === null ? [] : findingsOfQueue(queue), seenAt: revision };
    },
  ),
  queueItems: live(
    ({ ops }, { name, state, id, after }: Named & Pick<QueueItemFilter, 'state' | 'id' | 'after'>) =>
      ops.queues.watchItems(`${name}`, { state, id, after, limit: 10 }),
    whole,
  ),
  services: live(({ ops }) => ops.services.watch(), servicesView),
  service: live(({ ops }, { name }: Named) => ops.services.watchOne(`${name}`), serviceView),
  configured: live(
    ({ ops }) => ops.config.watch(),
    ({ services, environments, sharedSettings }, window) => ({
      ...rowsOf(services, window, { wordsOf: ({ service, environment }) => [service, environment] }),
      environments,
      sharedSettings,
    }),
  ),
  settings: live(
    ({ ops }, target: SettingsNames) => ops.config.watchOne(target),
    ({ settings, instanceSettings, issues, blockers, fields = [], trial }, window) => {
      const list = rowsOf(settings, window, { wordsOf: ({ path }) => [path] });
      // Sends the fields of the shown rows, and some more of the schema for the form that adds a setting.
      const sent = fields.filter((field, at) => at < 4 * pageRows || list.rows.some(({ path }) => path === field.path));
      const notices = { instanceSettings: instanceSettings.slice(0, pageRows), issues, blockers: blockers.slice(0, pageRows) };
      return { ...list, ...notices, fields: sent, trial: summaryOf(trial) };
    },
  ),
  why: live(
    ({ ops }, { target, path }: { target: SettingsNames; path: string }) => ops.config.watchWhy(target, path),
    (why) => ({
      ...why,
      exceptionCount: why.exceptions.length,
      exceptions: why.exceptions.slice(0, pageRows),
      trial: summaryOf(why.trial),
    }),
  ),
  trialProcesses: live(({ ops }, target: SettingsNames) => ops.config.watchOne(target), trialProcessesView),
  progress: live(
    ({ ops }, target: SettingsNames) => ops.config.watchProgress(target),
    ({ processes, ...counts }, window) => {
      const order = ['refused', 'lagging', 'accepted'];
      const sorted = processes.toSorted((one, other) => order.indexOf(one.state) - order.indexOf(other.state));
      return { ...counts, ...rowsOf(sorted, window, {}) };
    },
  ),
  settingHistory: live(
    ({ client, ops }, target: SettingsNames) =>
      historyOf(client, (recordedOnly) => ops.config.watchHistory(target, { limit: 20, recordedOnly })),
    historyView,
  ),
  flags: live(
    ({ ops }, { project, context }: { project?: string; context?: FlagContext | undefined }) => ops.flags.watch({ project, context }),
    ({ flags, evaluators, mismatches: all = [] }, window) => {
      const list = rowsOf(flags, window, {
        wordsOf: ({ name, project, description }) => [name, project, description],
        hasTrouble: ({ state }) => state !== 'enabled',
      });
      // Hints come last, so that a long list loses them first.
      const sorted = all.toSorted((one, other) => Number(one.kind === 'undeclared') - Number(other.kind === 'undeclared'));
      const mismatches = rowsOf(sorted, { ...window, offset: 0 }, { wordsOf: ({ name, project }) => [name, project] });
      if (window.name !== undefined) return { ...list, mismatches, evaluators: evaluators.slice(0, pageRows) };
      return { ...mapRows(list, (flag): FlagInfo => ({ ...flag, rules: [] })), mismatches, evaluators: [] };
    },
  ),
  flagHistory: live(
    ({ client, ops }, { project, name }: Named & { project: string }) =>
      historyOf(client, (recordedOnly) => ops.flags.watchHistory(project, { name, limit: 20, recordedOnly })),
    historyView,
  ),
  changes: live(
    ({ client, ops }, { kind, since, before }: ChangeSubject) =>
      historyOf(client, (recordedOnly) => ops.changes.watch({ kind, since, before, limit: pageRows, recordedOnly })),
    historyView,
  ),
  latestChanges: live(({ ops }) => ops.changes.watch({ limit: 5, recordedOnly: true }), historyView),
  tree: live(
    ({ ops }, { folder, after }: { folder: KeyName; after?: KeyName | undefined }) =>
      ops.keys.watchTree(keyOf(folder), { after: after && keyOf(after), limit: 2 * pageRows }),
    whole,
  ),
  search: live(searchOf, whole, 500),
  names: live(namesOf, namesView, 2_000),
  unused: live(unusedOf, ({ unused }) => ({ unused }), observingMs),
  key: live(
    ({ ops }, name: KeyName & { isWhole: boolean }) => ops.keys.watchHistory(keyOf(name), { sinceCreation: name.isWhole !== true }),
    whole,
  ),
};

const keptLists = [
  'apps',
  'services',
  'locks',
  'leaders',
  'jobs',
  'once',
  'queues',
  'configured',
  'flags',
  'semaphores',
  'shardGroups',
  'barriers',
  'counters',
  'rateLimits',
  'latestChanges',
  'changes',
] as const;

/** Feeds with which the screens of the menu open. The hub keeps a recent value of each for an outage. */
export const keptFeeds: readonly FeedRequest[] = [
  ...keptLists.map((name) => ({ name, subject: {} })),
  { name: 'tree', subject: { folder: { key: '', keyBase64: null } } },
];
