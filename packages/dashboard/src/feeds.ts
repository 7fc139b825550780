import type { FlagContext } from '@conclave/recipes';
import type {
  Change,
  ChangeKind,
  ChangeList,
  ClusterStatus,
  ConfiguredServices,
  DeadlockStep,
  Diagnosis,
  EffectiveSettings,
  ElectionInfo,
  EvaluatorInfo,
  FlagInfo,
  InstanceInfo,
  JobInfo,
  KeyHistory,
  KeyName,
  KeySearch,
  KeyTree,
  LeaseList,
  Listing,
  LockInfo,
  OnceInfo,
  Operations,
  OverrideInfo,
  ProcessInfo,
  ProcessProgress,
  ServiceInfo,
  SettingExplanation,
  SettingsNames,
  SettingsProgress,
} from '@conclave/recipes/operations';
import type { Client, Feed } from '@conclave/sdk';
import { keyOf } from './calls.ts';
import type { ClusterPast, Observations, Term } from './observations.ts';

export interface FeedContext {
  readonly client: Client;
  readonly ops: Operations;
  readonly observations: Observations;
}

/** Part of a list that a page shows. Only that part is sent, however long the list is. */
export interface Window {
  /** Words that must all occur in a row. */
  readonly search?: string | undefined;
  /** Exact name of a row. */
  readonly name?: string | undefined;
  /** Leaves out the rows that need no attention. */
  readonly isTroubled?: boolean | undefined;
  /** Number of rows to skip. */
  readonly offset?: number | undefined;
  /** Adds the figures for the charts to the status of the cluster. */
  readonly hasSamples?: boolean | undefined;
}

export interface Rows<Row> {
  readonly rows: readonly Row[];
  readonly offset: number;
  /** Number of rows of a full page. */
  readonly size: number;
  /** Number of rows that the window selects, on all pages. */
  readonly matching: number;
  readonly total: number;
}

/** Live question of the page. The subject says what to follow in the store, and the window what to show of it. */
export interface FeedDefinition<Subject = object, View = unknown> {
  open(context: FeedContext, subject: Subject): Feed<unknown>;
  view(value: unknown, window: Window): View;
  /** Time for which the store is still followed when no page shows the feed. */
  readonly lingerMs: number;
}

export interface FeedRequest {
  readonly name: keyof Feeds;
  readonly subject?: object | undefined;
  readonly window?: Window | undefined;
}

/** Lock with the beginning of its queue. */
export type LockRow = LockInfo & { readonly waiting: number; readonly isDeadlocked: boolean };

export type ElectionRow = ElectionInfo & { readonly waiting: number; readonly terms: readonly Term[] };

/** Numbers of instances by zone or version, the most frequent first. */
export type Tally = readonly (readonly [name: string, count: number])[];

export interface ServiceRow {
  readonly name: string;
  readonly available: number;
  readonly instances: number;
  readonly zones: Tally;
  readonly versions: Tally;
  /** Numbers of instances without calls, by cause. */
  readonly causes: Tally;
}

/** List of changes. It `isPartial` while those of other clients are being looked for. */
type History = ChangeList & { readonly isPartial?: boolean };

type Live<Subject, View> = FeedDefinition<Subject, View & Listing>;

export interface Feeds {
  readonly doctor: Live<object, Diagnosis>;
  readonly cluster: Live<object, ClusterStatus & ClusterPast>;
  readonly leases: Live<object, LeaseList & { readonly at: number }>;
  readonly locks: Live<
    object,
    Rows<LockRow> & {
      readonly contended: readonly LockRow[];
      readonly contendedCount: number;
      readonly deadlocks: readonly (readonly DeadlockStep[])[];
    }
  >;
  readonly leaders: Live<object, Rows<ElectionRow>>;
  readonly jobs: Live<object, Rows<JobInfo>>;
  readonly once: Live<object, Rows<OnceInfo>>;
  readonly services: Live<object, Rows<ServiceRow>>;
  readonly service: Live<
    { readonly name: string },
    Rows<InstanceInfo> & { readonly summary: ServiceRow; readonly unusedOverrides: readonly OverrideInfo[]; readonly unusedCount: number }
  >;
  readonly configured: Live<object, Omit<ConfiguredServices, 'services'> & Rows<ConfiguredServices['services'][number]>>;
  readonly settings: Live<SettingsNames, Omit<EffectiveSettings, 'settings' | 'schema'> & Rows<EffectiveSettings['settings'][number]>>;
  readonly why: Live<{ readonly target: SettingsNames; readonly path: string }, SettingExplanation & { readonly exceptionCount: number }>;
  readonly progress: Live<SettingsNames, Omit<SettingsProgress, 'processes'> & Rows<ProcessProgress>>;
  readonly settingHistory: Live<SettingsNames, History>;
  readonly flags: Live<
    { readonly project?: string; readonly context?: FlagContext | undefined },
    Rows<FlagInfo> & { readonly evaluators: readonly EvaluatorInfo[] }
  >;
  readonly flagHistory: Live<{ readonly project: string; readonly name: string }, History>;
  readonly changes: Live<
    { readonly kind?: ChangeKind | undefined; readonly since?: string | undefined; readonly before?: string | undefined },
    History
  >;
  readonly latestChanges: Live<object, History>;
  readonly tree: Live<{ readonly folder: KeyName; readonly after?: KeyName | undefined }, KeyTree>;
  readonly search: Live<
    { readonly text: string; readonly values: boolean; readonly after?: KeyName | undefined },
    KeySearch & { readonly isDone: boolean }
  >;
  readonly key: Live<KeyName & { readonly isWhole: boolean }, KeyHistory>;
}

const pageRows = 50;
const problemsMax = 20;
const contendersMax = 50;
const contendedMax = 12;
/** Number of characters of a value in a list of changes. */
const editCharactersMax = 20_000;
/** Time for which timelines and charts go on after the last page has left them. */
const observingMs = 600_000;
const leasesEveryMs = 3_000;

export const feeds: Feeds = {
  doctor: live(({ ops }) => ops.doctor.watch(), whole),
  cluster: live(
    ({ client, ops, observations }) =>
      mapped(client, ops.cluster.watch(), (status) => ({ ...status, ...observations.noteCluster(status) })),
    (status, { hasSamples }) => (hasSamples ? status : { ...status, samples: [] }),
    observingMs,
  ),
  leases: live(({ client, ops }) => leasesOf(client, ops), whole),
  locks: live(
    ({ ops }) => ops.locks.watch(),
    ({ locks, deadlocks }, window) => {
      const deadlocked = new Set(deadlocks.flat().map(({ lock }) => lock));
      const isContended = ({ waiters }: LockInfo): boolean => waiters.length > 0;
      const rowOf = (lock: LockInfo): LockRow => ({
        ...lock,
        waiters: lock.waiters.slice(0, contendersMax),
        waiting: lock.waiters.length,
        isDeadlocked: deadlocked.has(lock.name),
      });
      const wordsOf = ({ name, holder, waiters }: LockInfo) => [name, ...[holder, ...waiters].map((one) => processText(one?.process))];
      const contended = selected(locks, { ...window, isTroubled: true }, wordsOf, isContended);
      const rank = ({ name, waiters }: LockInfo): number => (deadlocked.has(name) ? 1e9 : waiters.length);
      return {
        ...rowsOf(locks, selected(locks, window, wordsOf, isContended), window, rowOf),
        contended: contended
          .toSorted((one, other) => rank(other) - rank(one))
          .slice(0, contendedMax)
          .map(rowOf),
        contendedCount: contended.length,
        deadlocks: deadlocks.filter((steps) => steps.some(({ lock }) => (window.name ?? lock) === lock)).slice(0, 5),
      };
    },
  ),
  leaders: live(
    ({ client, ops, observations }) =>
      mapped(
        client,
        ops.leaders.watch(),
        (list) => ({ ...list, terms: observations.noteLeaders(list) }),
        () => observations.noteLeaders(undefined),
      ),
    ({ elections, terms }, window) => {
      // An election without candidates has no keys, but its timeline shows that it has ended.
      const names = new Set(elections.map(({ name }) => name));
      const ended = [...terms].flatMap(([name, seen]): ElectionInfo[] =>
        names.has(name) || seen.at(-1)?.value === '' ? [] : [{ name, kind: 'election', leader: null, candidates: [], blockedBy: null }],
      );
      const all = [...elections, ...ended];
      return rowsOf(
        all,
        selected(all, window, ({ name, leader }) => [name, leader?.value]),
        window,
        (one) => ({
          ...one,
          candidates: one.candidates.slice(0, contendersMax),
          waiting: one.candidates.length,
          terms: terms.get(one.name) ?? [],
        }),
      );
    },
    observingMs,
  ),
  jobs: live(
    ({ ops }) => ops.jobs.watch(),
    ({ jobs }, window) =>
      rowsOf(
        jobs,
        selected(
          jobs,
          window,
          ({ name }) => [name],
          (job) => job.isFailing || job.isOverdue || job.pause !== null,
        ),
        window,
        (job) =>
          window.name === undefined ? { ...job, runs: job.runs.slice(0, 20).map((run) => ({ ...run, earlierAttempts: [] })) } : job,
      ),
  ),
  once: live(
    ({ ops }) => ops.jobs.watchOnce(),
    ({ runs }, window) =>
      rowsOf(
        runs,
        selected(runs, window, ({ name }) => [name]),
        window,
        whole,
      ),
  ),
  services: live(
    ({ ops }) => ops.services.watch(),
    ({ services }, window) =>
      rowsOf(
        services,
        selected(
          services,
          window,
          ({ name }) => [name],
          ({ available, instances }) => available === 0 || available < instances.length,
        ),
        window,
        summaryOf,
      ),
  ),
  service: live(
    ({ ops }, { name }) => ops.services.watch(`${name}`),
    (service, window) => {
      const wordsOf = (one: InstanceInfo) => [one.id, one.address, one.zone, one.version, one.state, processText(one.process), ...one.tags];
      // The links of zones and versions ask for exactly one, as `zone=eu-1`.
      const [, field, exactly] = /^(zone|version)=(.*)$/s.exec(window.search ?? '') ?? [];
      const among = field === undefined ? service.instances : service.instances.filter((one) => one[field as 'zone'] === exactly);
      const matching = selected(
        among,
        field === undefined ? window : { ...window, search: '' },
        wordsOf,
        ({ whyNoCalls }) => whyNoCalls !== null,
      );
      return {
        ...rowsOf(service.instances, matching, window, (one) => ({ ...one, metadata: null })),
        summary: summaryOf(service),
        unusedCount: service.unusedOverrides.length,
        unusedOverrides: service.unusedOverrides.slice(0, pageRows),
      };
    },
  ),
  configured: live(
    ({ ops }) => ops.config.watch(),
    ({ services, environments, sharedSettings }, window) => ({
      ...rowsOf(
        services,
        selected(services, window, ({ service, environment }) => [service, environment]),
        window,
        whole,
      ),
      environments,
      sharedSettings,
    }),
  ),
  settings: live(
    ({ ops }, target) => ops.config.watchSettings(target),
    ({ settings, instanceSettings, issues, reportedBy }, window) => ({
      ...rowsOf(
        settings,
        selected(settings, window, ({ path }) => [path]),
        window,
        whole,
      ),
      instanceSettings: instanceSettings.slice(0, pageRows),
      issues,
      reportedBy,
    }),
  ),
  why: live(
    ({ ops }, { target, path }) => ops.config.watchWhy(target, path),
    (why) => ({ ...why, exceptionCount: why.exceptions.length, exceptions: why.exceptions.slice(0, pageRows) }),
  ),
  progress: live(
    ({ ops }, target) => ops.config.watchProgress(target),
    ({ processes, ...counts }, window) => {
      const order = ['refused', 'lagging', 'accepted'];
      const sorted = processes.toSorted((one, other) => order.indexOf(one.state) - order.indexOf(other.state));
      return { ...counts, ...rowsOf(processes, sorted, window, whole) };
    },
  ),
  settingHistory: live(
    ({ client, ops }, target) => historyOf(client, (recordedOnly) => ops.config.watchHistory(target, { limit: 20, recordedOnly })),
    withShortEdits,
  ),
  flags: live(
    ({ ops }, { project, context }) => ops.flags.watch({ project, context }),
    ({ flags, evaluators }, window) => ({
      ...rowsOf(
        flags,
        selected(
          flags,
          window,
          ({ name, project }) => [name, project],
          ({ state }) => state !== 'enabled',
        ),
        window,
        whole,
      ),
      evaluators: window.name === undefined ? [] : evaluators.slice(0, pageRows),
    }),
  ),
  flagHistory: live(
    ({ client, ops }, { project, name }) =>
      historyOf(client, (recordedOnly) => ops.flags.watchHistory(project, { name, limit: 20, recordedOnly })),
    withShortEdits,
  ),
  changes: live(
    ({ client, ops }, { kind, since, before }) =>
      historyOf(client, (recordedOnly) => ops.changes.watch({ kind, since, before, limit: pageRows, recordedOnly })),
    withShortEdits,
  ),
  latestChanges: live(({ ops }) => ops.changes.watch({ limit: 5, recordedOnly: true }), withShortEdits),
  tree: live(
    ({ ops }, { folder, after }) => ops.keys.watchTree(keyOf(folder), { after: after && keyOf(after), limit: 2 * pageRows }),
    whole,
  ),
  search: live(
    ({ client, ops }, { text, values, after }) =>
      client.feed<KeySearch & { readonly isDone: boolean }>((sink) => {
        const life = new AbortController();
        const onProgress = (partial: KeySearch): void => sink.next({ ...partial, isDone: false });
        ops.keys.search(text, { values, after: after && keyOf(after), limit: 2 * pageRows, signal: life.signal, onProgress }).then(
          (result) => sink.next({ ...result, isDone: true }),
          (error: unknown) => life.signal.aborted || sink.error(error),
        );
        return { cancel: () => life.abort(), pause: () => undefined, resume: () => undefined };
      }),
    whole,
    500,
  ),
  key: live(({ ops }, name) => ops.keys.watchHistory(keyOf(name), { sinceCreation: name.isWhole !== true }), whole),
};

function live<Subject, Value extends Listing, View>(
  open: (context: FeedContext, subject: Subject) => Feed<Value>,
  view: (value: Value, window: Window) => View,
  lingerMs = 10_000,
): Live<Subject, View> {
  const listed = (value: Value, window: Window): View & Listing => {
    const { revision, isSynced, problems } = value;
    const more = { code: 'invalid-value', key: '', message: `${problems.length - problemsMax} more problems are not shown` } as const;
    return {
      ...view(value, window),
      revision,
      isSynced,
      problems: problems.length > problemsMax ? [...problems.slice(0, problemsMax), more] : problems,
    };
  };
  return { open, view: listed, lingerMs };
}

function whole<Value>(value: Value): Value {
  return value;
}

/** @param wordsOf - texts of a row to search in, beginning with its name */
function selected<Item>(
  items: readonly Item[],
  { search = '', name, isTroubled }: Window,
  wordsOf: (item: Item) => readonly (string | null | undefined)[],
  hasTrouble: (item: Item) => boolean = () => true,
): readonly Item[] {
  const wanted = `${search}`.toLowerCase().split(/\s+/).filter(Boolean);
  return items.filter((item) => {
    if (isTroubled && !hasTrouble(item)) return false;
    if (name !== undefined) return wordsOf(item)[0] === name;
    const text = wanted.length === 0 ? '' : wordsOf(item).join('\n').toLowerCase();
    return wanted.every((word) => text.includes(word));
  });
}

function rowsOf<Item, Row>(all: readonly Item[], matching: readonly Item[], window: Window, rowOf: (item: Item) => Row): Rows<Row> {
  const lastPage = Math.floor((matching.length - 1) / pageRows) * pageRows;
  const offset = Math.max(0, Math.min(Math.floor(Number(window.offset)) || 0, lastPage));
  return {
    rows: matching.slice(offset, offset + pageRows).map((item) => rowOf(item)),
    offset,
    size: pageRows,
    matching: matching.length,
    total: all.length,
  };
}

function processText(process: ProcessInfo | null | undefined): string {
  return process ? `${process.application} ${process.host} ${process.pid}` : '';
}

function summaryOf({ name, available, instances }: ServiceInfo): ServiceRow {
  const tally = (nameOf: (instance: InstanceInfo) => string | null | undefined): Tally => {
    const counts = new Map<string, number>();
    for (const one of instances.map(nameOf)) if (typeof one === 'string') counts.set(one, (counts.get(one) ?? 0) + 1);
    return [...counts].sort(([one, first], [other, second]) => second - first || (one < other ? -1 : 1)).slice(0, 12);
  };
  return {
    name,
    available,
    instances: instances.length,
    zones: tally(({ zone }) => zone),
    versions: tally(({ version }) => version),
    causes: tally(({ whyNoCalls }) => whyNoCalls?.cause),
  };
}

/** Answers from the journal at once, and again with the changes of other clients, which can take seconds to find. */
function historyOf(client: Client, open: (recordedOnly: boolean) => Feed<ChangeList>): Feed<History> {
  return client.feed<History>((sink) => {
    const ends = { error: (error: unknown) => sink.error(error), complete: () => sink.complete() };
    let whole: typeof recorded | undefined;
    const recorded = open(true).subscribe({
      ...ends,
      next: (list): void => {
        sink.next({ ...list, isPartial: true });
        whole ??= open(false).subscribe({
          ...ends,
          next: (all) => {
            recorded.unsubscribe();
            sink.next(all);
          },
        });
      },
    });
    const cancel = (): void => {
      recorded.unsubscribe();
      whole?.unsubscribe();
    };
    return { cancel, pause: () => undefined, resume: () => undefined };
  });
}

function withShortEdits(list: History): History {
  const shorten = (change: Change): Change => ({
    ...change,
    edits: change.edits.map((edit) =>
      Math.max(edit.old?.length ?? 0, edit.value?.length ?? 0) > editCharactersMax
        ? { ...edit, old: null, value: null, hidden: 'too-large' }
        : edit,
    ),
  });
  return { ...list, changes: list.changes.map(shorten) };
}

function mapped<From, To>(client: Client, feed: Feed<From>, map: (value: From) => To, onEnd?: () => void): Feed<To> {
  return client.feed<To>((sink) => {
    const subscription = feed.subscribe({
      next: (value) => sink.next(map(value)),
      error: (error: unknown) => sink.error(error),
      complete: () => sink.complete(),
    });
    subscription.add(onEnd);
    return { cancel: () => subscription.unsubscribe(), pause: () => undefined, resume: () => undefined };
  });
}

/** Asks again and again, because leases cannot be watched. */
function leasesOf(client: Client, ops: Operations): Feed<LeaseList & { readonly at: number }> {
  const { runtime } = client;
  return client.feed((sink) => {
    const life = new AbortController();
    const ask = (): void => {
      if (life.signal.aborted) return;
      ops.cluster.leases({ limit: pageRows, signal: life.signal }).then(
        (list) => {
          sink.next({ ...list, at: runtime.wall() });
          runtime.timer(leasesEveryMs, ask, { background: true });
        },
        (error: unknown) => life.signal.aborted || sink.error(error),
      );
    };
    ask();
    return { cancel: () => life.abort(), pause: () => undefined, resume: () => undefined };
  });
}
