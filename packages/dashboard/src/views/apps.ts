import type {
  AppAbsence,
  AppDetails,
  AppHealth,
  AppHolding,
  AppList,
  AppSummary,
  InstanceInfo,
  JobInfo,
} from '@conclave/recipes/operations';
import { mapRows, rowsOf, selected, type Window } from '../window.ts';
import { historyView } from './changes.ts';

/** Beginning of a list whose rest is on the screen of its recipe. */
export interface Excerpt<Row> {
  readonly rows: readonly Row[];
  readonly more: number;
}

/** Processes of an application that hold, or wait for, the same thing. */
export interface HoldingRow extends Pick<AppHolding, 'kind' | 'name' | 'items'> {
  readonly holders: Excerpt<AppHolding>;
  readonly waiters: Excerpt<AppHolding>;
}

export type InstanceRow = Pick<InstanceInfo, 'id' | 'address' | 'state' | 'zone' | 'whyNoCalls'> & { readonly service: string };

const rowsMax = 20;
const processesPerCell = 3;
const versionsMax = 6;
const order: readonly AppHealth[] = ['critical', 'warning', 'unknown', 'healthy', 'stopped'];

/**
 * Returns whether enough areas are read to list the applications. Locks and leaders may be missing: they take longest, and seldom reveal a
 * further application.
 */
export function hasMainAreas({ hidden }: Pick<AppList, 'hidden'>): boolean {
  return hidden.every(({ area, isUnread }) => isUnread !== true || area === 'locks' || area === 'leaders');
}

/** Lists the applications in trouble first. */
export function appsView({ apps, hidden, isPending }: AppList, window: Window) {
  const hasTrouble = ({ trouble, losses }: AppSummary): boolean => trouble !== null || losses !== undefined;
  const rankOf = (app: AppSummary): number => order.indexOf(app.health) + (hasTrouble(app) ? 0 : order.length);
  const sorted = apps.toSorted((one, other) => rankOf(one) - rankOf(other));
  // The page of a service asks for its applications, as `service=cart`.
  const [, service] = /^service=(.*)$/s.exec(window.search ?? '') ?? [];
  const among = sorted.filter(({ serviceNames }) => service === undefined || serviceNames.includes(service));
  const list = rowsOf(among, service === undefined ? window : {}, { wordsOf: ({ name }) => [name], hasTrouble });
  return { ...mapRows(list, briefly), troubled: apps.filter(hasTrouble).length, hidden, isPending };
}

/** The search of the window applies to all tables, and its offset to the processes. */
export function appView(details: AppDetails, window: Window) {
  const { app, changes, hidden, isPending, unknownLeaders, revision, isSynced } = details;
  if (app === null) return { app, hidden, isPending };
  const { findings, processes, services, holdings, jobs, queues, settings, absent = [], ...summary } = app;
  const absences = new Map(absent.map((one) => [`${one.kind} ${one.name}`, one]));
  const absenceOf = (kind: AppAbsence['kind'], name: string): AppAbsence | null => absences.get(`${kind} ${name}`) ?? null;
  const matching = <Item>(items: readonly Item[], wordsOf: (item: Item) => readonly (string | null)[]) =>
    selected(items, window, { wordsOf });
  const versions = new Map(processes.map(({ host, pid, version }) => [`${host} ${pid}`, version]));
  const textOf = (process: { readonly host: string; readonly pid: number } | null): string =>
    process ? `${process.host} ${process.pid} ${versions.get(`${process.host} ${process.pid}`) ?? ''}` : '';
  // Jobs and settings belong to the whole application, so the words of any process find them.
  const anyProcess = processes.map(textOf).join('\n');
  const instances = services.flatMap(({ name, instances: all }) =>
    matching(all, (one) => [one.id, name, one.address, one.version, textOf(one.process)]).map(
      ({ id, address, state, zone, whyNoCalls }): InstanceRow => ({ service: name, id, address, state, zone, whyNoCalls }),
    ),
  );
  const troubled = new Set(findings.map(({ subject }) => subject));
  const isTroubled = ({ name }: { readonly name: string }): boolean => troubled.has(name);
  const holdingRows = holdingRowsOf(matching(holdings, (one) => [one.name, one.kind, textOf(one.process)]));
  const foundJobs = matching(jobs, ({ name }) => [name, anyProcess]);
  const jobRows = foundJobs.map((job) => ({ ...withoutAttempts(job), absence: absenceOf('job', job.name) }));
  const queueRows = matching(queues, ({ name, consumers }) => [name, ...consumers.map(({ process }) => textOf(process))]);
  const absentGroups = matching(absent, ({ name }) => [name]).filter(({ kind }) => kind === 'shards');
  return {
    app: {
      ...briefly(summary),
      findings,
      processes: rowsOf(processes, window, { wordsOf: (one) => [textOf(one)] }),
      emptyServices: excerptOf(
        services.flatMap(({ name, instances: all }) => (all.length === 0 ? { name, absence: absenceOf('service', name) } : [])),
      ),
      instances: excerptOf(urgentFirst(instances, ({ whyNoCalls }) => whyNoCalls !== null)),
      holdings: excerptOf(urgentFirst(holdingRows, isTroubled)),
      absentGroups: excerptOf(urgentFirst(absentGroups, isTroubled)),
      jobs: excerptOf(urgentFirst(jobRows, isTroubled)),
      queues: excerptOf(
        urgentFirst(queueRows, isTroubled).map(({ consumers, ...queue }) => ({
          ...queue,
          consumers: consumers.length,
          running: consumers.reduce((sum, { running }) => sum + running, 0),
          concurrency: consumers.reduce((sum, { concurrency }) => sum + concurrency, 0),
        })),
      ),
      settings: excerptOf(matching(settings, ({ service, environment }) => [service, environment, anyProcess])),
      history: historyView({ changes, hasMore: false, revision, isSynced, problems: [] }),
      unknownLeaders,
    },
    hidden,
    isPending,
  };
}

function briefly(app: AppSummary): AppSummary & { readonly moreVersions: number } {
  return { ...app, versions: app.versions.slice(0, versionsMax), moreVersions: Math.max(0, app.versions.length - versionsMax) };
}

function withoutAttempts(job: JobInfo): JobInfo {
  return { ...job, requests: [], runs: job.runs.map((run) => ({ ...run, earlierAttempts: [] })) };
}

function holdingRowsOf(holdings: readonly AppHolding[]): HoldingRow[] {
  const groups = Map.groupBy(holdings, ({ kind, name }) => `${kind} ${name}`);
  return [...groups.values()].map((all) => {
    const those = (wanted: boolean) =>
      excerptOf(
        all.filter(({ isWaiting }) => isWaiting === wanted),
        processesPerCell,
      );
    const { kind, name, items } = all[0] as AppHolding;
    const sum = items === null ? null : all.reduce((total, one) => total + (one.items ?? 0), 0);
    return { kind, name, items: sum, holders: those(false), waiters: those(true) };
  });
}

function urgentFirst<Item>(items: readonly Item[], isUrgent: (item: Item) => boolean): Item[] {
  return [...items.filter(isUrgent), ...items.filter((item) => !isUrgent(item))];
}

function excerptOf<Row>(rows: readonly Row[], size = rowsMax): Excerpt<Row> {
  return { rows: rows.slice(0, size), more: Math.max(0, rows.length - size) };
}
