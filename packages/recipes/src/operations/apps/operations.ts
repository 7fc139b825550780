import { ConclaveError, type Feed, isConclaveError, type Namespace } from '@conclave/sdk';
import { onAbort, pause, withoutPasswords } from '@conclave/sdk/internal';
import { toName } from '../../core/arguments.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import type { Change, ChangeKind, ChangeList } from '../../core/journal/history.ts';
import { type ListingSource, liveListing } from '../../core/listings/listing.ts';
import { filterRules, type NameFilter, Selection } from '../../core/listings/name-filter.ts';
import { OperationTable, readTable } from '../../core/operator.ts';
import { type CallOptions, OptionTable } from '../../core/options.ts';
import { controllerUnder } from '../../core/time.ts';
import type { ChangeOperations } from '../core/change-operations.ts';
import { sharedFeed } from '../core/shared-feed.ts';
import type { Area } from '../doctor/finding.ts';
import type { DoctorOperations } from '../doctor/operations.ts';
import type { Survey } from '../doctor/survey.ts';
import type { InstanceInfo } from '../services/service-list.ts';
import type { AppDetails, AppList, HiddenPart } from './app.ts';
import { type Application, compare } from './application.ts';
import { Fleet } from './fleet.ts';

/** Latest changes of the store, or the reason why they are missing. */
type Journal = ChangeList | HiddenPart;

/** Name of an application, of one of its hosts, or of an instance. `owner` is the application of a host, and the service of an instance. */
interface AppName {
  readonly kind: 'application' | 'host' | 'instance';
  readonly name: string;
  readonly owner?: string;
  readonly aliases?: readonly string[];
}

const noun = 'an application';
const changesMax = 10;
const latest = { limit: 200, recordedOnly: true };
const retryMs = 3_000;
/** Areas in which no entry names a process. */
const unrelated: ReadonlySet<Area> = new Set(['cluster', 'counters']);

/** Areas in which the subject of a change is the name of an entry. */
const changedAreas: Readonly<Partial<Record<ChangeKind, readonly Area[]>>> = {
  flag: ['flags'],
  override: ['services'],
  job: ['jobs'],
  lock: ['locks', 'leaders'],
  barrier: ['barriers'],
  semaphore: ['semaphores'],
  queue: ['queues'],
};

const listTable = new OperationTable<NameFilter & CallOptions>('apps.list', filterRules);
const watchTable = new OptionTable<NameFilter>('apps.watch', filterRules);

/**
 * Applications, as the records of their processes show them. A process belongs to the `application` of its identity. If that is only
 * the name of a script, such as `main.js`, it belongs to the service that it registers, or else to that whose settings it loads.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { apps } = operations(client);
 * for (const { name, health, trouble } of (await apps.list()).apps) console.log(name, health, trouble);
 * const { app, changes } = await apps.get('cart');
 * console.log(app?.processes, app?.holdings, changes);
 * apps.watch().subscribe((now) => console.log(now.apps.length)).unsubscribe();
 * apps.watchOne('cart').subscribe((now) => console.log(now.app?.health)).unsubscribe();
 * ```
 */
export class AppOperations {
  readonly #client: Namespace;
  readonly #doctor: DoctorOperations;
  readonly #changes: ChangeOperations;
  readonly #watchChanges: () => Feed<ChangeList>;

  /** @internal */
  constructor(client: Namespace, doctor: DoctorOperations, changes: ChangeOperations) {
    this.#client = client;
    this.#doctor = doctor;
    this.#changes = changes;
    this.#watchChanges = sharedFeed(client, () => changes.watch(latest));
  }

  /**
   * Returns the applications with their health. It reads what `doctor.check` reads, whatever the filter.
   *
   * @throws ConclaveError `unavailable` if no part of the store answers, `invalid-argument`, `cancelled`, …
   */
  async list(options: NameFilter & CallOptions = {}): Promise<AppList> {
    const { deadlineMs, signal, ...filter } = listTable.check(options);
    const selection = new Selection(filter, noun);
    return listOf(assertAnswered(await this.#doctor.survey({ deadlineMs, signal })), selection);
  }

  /**
   * Emits the result of `list` after 0.4 s at most, and again after each change. Reads locks and leaders last. It shares its watches
   * with the other feeds of `apps` and `doctor` on the same operations. An outage or a missing permission does not end it.
   */
  watch(filter: NameFilter = {}): Feed<AppList> {
    const selection = new Selection(watchTable.check(filter), noun);
    return liveListing<AppList>(this.#client, undefined, async (feed) => {
      const survey = await this.#doctor.followSurvey(feed);
      return async () => listOf(survey(), selection);
    });
  }

  /**
   * Returns everything about one application, with its findings and latest changes.
   *
   * @throws ConclaveError `unavailable` if no part of the store answers, `invalid-argument`, `cancelled`, …
   */
  async get(name: string, options: CallOptions = {}): Promise<AppDetails> {
    const { deadlineMs, signal } = readTable.check(options);
    const validName = toName(name, noun);
    const done = controllerUnder(signal);
    try {
      const journal = this.#changes.list({ ...latest, deadlineMs, signal: done.signal }).catch(lackOfChanges);
      return detailsOf(validName, assertAnswered(await this.#doctor.survey({ deadlineMs, signal })), await journal);
    } finally {
      done.abort();
    }
  }

  /** Emits the result of `get`, and again after each change, as `watch` does. */
  watchOne(name: string): Feed<AppDetails> {
    const validName = toName(name, noun);
    return liveListing<AppDetails>(this.#client, undefined, async (feed) => {
      let journal: Journal | undefined;
      void this.#followChanges(feed, (now) => {
        journal = now;
        feed.changed();
      });
      const survey = await this.#doctor.followSurvey(feed);
      return async () => detailsOf(validName, survey(), journal);
    });
  }

  /**
   * Returns the running processes that have a record in this namespace, and the areas that could not be read. For the command `conclave`.
   *
   * @hidden
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * console.log((await operations(client).apps.processes()).processes);
   * ```
   */
  async processes(options: CallOptions = {}): Promise<{ readonly processes: readonly ProcessInfo[]; readonly unread: readonly string[] }> {
    const survey = await this.#doctor.survey(readTable.check(options));
    return {
      processes: [...new Fleet(survey).apps.values()].flatMap((app) => [...app.processes.values()].map(({ identity }) => identity)),
      unread: [...survey.areas].flatMap(([area, { gap }]) => (gap === undefined || unrelated.has(area) ? [] : area)),
    };
  }

  /**
   * Returns the names of the applications, and of their hosts and instances.
   *
   * @internal
   */
  async names(options: CallOptions): Promise<Omit<AppList, 'apps'> & { readonly names: readonly AppName[] }> {
    const survey = assertAnswered(await this.#doctor.survey(options));
    const names = [...new Fleet(survey).apps.values()].flatMap((app): AppName[] => {
      const { name, processes, services } = app.info(false);
      return [
        { kind: 'application', name },
        ...processes.map(({ host }): AppName => ({ kind: 'host', name: host, owner: name })),
        ...services.flatMap((service) => service.instances.map((instance) => nameOfInstance(instance, service.name))),
      ];
    });
    return { ...headOf(survey), names };
  }

  /** Starts again after an error, because the rest of the answer goes on without the changes. */
  async #followChanges({ signal }: ListingSource, note: (journal: Journal) => void): Promise<void> {
    for (; !signal.aborted; await pause(this.#client, retryMs, signal)) {
      const lists = this.#watchChanges();
      const stopListening = onAbort(signal, () => lists.close());
      try {
        for await (const list of lists) note(list);
        return;
      } catch (error) {
        note(lackOfChanges(error));
      } finally {
        stopListening();
      }
    }
  }
}

/** Leaves a password out of the address, because a search for it would confirm a guess. */
function nameOfInstance({ id, address }: InstanceInfo, owner: string): AppName {
  return { kind: 'instance', name: id, owner, ...(address !== id && { aliases: [withoutPasswords(address)] }) };
}

function lackOfChanges(error: unknown): HiddenPart {
  return { area: 'changes', isDenied: isConclaveError(error, 'permission-denied'), reason: (error as Error).message };
}

/** Keeps a store that does not answer from looking like one without applications. */
function assertAnswered(survey: Survey): Survey {
  const parts = [...survey.areas].flatMap(([area, examination]) => (unrelated.has(area) ? [] : examination));
  if (survey.outage === undefined && parts.some(({ gap, readable }) => gap === undefined || readable !== undefined)) return survey;
  const message = `the applications could not be read: ${survey.outage ?? parts[0]?.gap}`;
  throw new ConclaveError({ code: 'unavailable', message, outcome: 'not-applied' });
}

/** Returns the fields that every answer has, and whether a missing finding means that all is well. */
function headOf(survey: Survey): Omit<AppList, 'apps'> & { readonly isExamined: boolean } {
  const { areas, revision, isSynced, isPending, unread, outage } = survey;
  const hidden = [...areas].flatMap(([area, { gap, readable }]) =>
    gap === undefined || unrelated.has(area)
      ? []
      : [{ area, isDenied: readable !== undefined, reason: gap, ...(unread.has(area) && { isUnread: true }) }],
  );
  const isCurrent = isSynced && outage === undefined;
  return { hidden, isPending, revision, isSynced: isCurrent, problems: [], isExamined: isCurrent && !isPending && hidden.length === 0 };
}

function listOf(survey: Survey, selection: Selection): AppList {
  const { isExamined, ...head } = headOf(survey);
  const apps = [...new Fleet(survey).apps.values()].filter(({ name }) => selection.has(name));
  return { apps: apps.sort((one, other) => compare(one.name, other.name)).map((app) => app.summary(isExamined)), ...head };
}

/** @param journal - undefined until it was read */
function detailsOf(name: string, survey: Survey, journal: Journal | undefined): AppDetails {
  const { isExamined, ...head } = headOf(survey);
  const fleet = new Fleet(survey);
  const app = fleet.apps.get(name);
  const all = journal !== undefined && 'changes' in journal ? journal.changes : [];
  return {
    app: app?.info(isExamined) ?? null,
    changes: app === undefined ? [] : all.filter((change) => concerns(change, app, fleet)).slice(0, changesMax),
    unknownLeaders: fleet.unknownLeaders,
    ...head,
    hidden: [...head.hidden, ...hiddenIn(journal, survey)],
    isPending: head.isPending || (journal === undefined && survey.outage === undefined),
  };
}

function hiddenIn(journal: Journal | undefined, { outage }: Survey): HiddenPart[] {
  if (journal === undefined) return outage === undefined ? [] : [{ area: 'changes', isDenied: false, reason: outage }];
  if (!('changes' in journal)) return [journal];
  const denial = journal.problems.find(({ code }) => code === 'permission-denied');
  return denial === undefined ? [] : [{ area: 'changes', isDenied: true, reason: denial.message }];
}

function concerns({ kind, subject, subjectParts = {}, process }: Change, app: Application, fleet: Fleet): boolean {
  if (process?.application === app.name) return true;
  if (kind !== 'setting') return changedAreas[kind]?.some((area) => fleet.usersOf(area, subject).has(app)) === true;
  // A shared layer has no service, and may have no environment. A process that does not report may still read its settings.
  const { environment, service } = subjectParts;
  const fits = (one: { readonly environment: string; readonly service: string }): boolean =>
    (environment ?? one.environment) === one.environment && (service ?? one.service) === one.service;
  return [...app.settings.values()].some(fits) || (app.settings.size === 0 && service === app.name);
}
