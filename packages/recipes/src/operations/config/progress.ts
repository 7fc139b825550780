import {
  ConclaveError,
  isConclaveError,
  type KeyValue,
  type ListResult,
  list,
  type Namespace,
  prefix,
  type RequestOptions,
} from '@conclave/sdk';
import { waitUntil } from '@conclave/sdk/internal';
import { type ProcessRecord, type ReportedProcess, reportsIn, type SettingIssue } from '../../config/reports/report.ts';
import { type LayerAddress, locate, placeOf, prefixBelow, prefixesAround, storedLayers, subjectOf } from '../../config/storage/layout.ts';
import { invalidArgument, recipeError } from '../../core/errors.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import { type Listing, type ListQuery, type Problem, watchListing } from '../../core/listings/listing.ts';

/** Answer of a process to a change. */
export interface ProcessProgress {
  /** Distinguishes the reports of a service. */
  readonly id: string;
  readonly environment: string;
  readonly service: string;
  readonly instance: string | null;
  readonly process: ProcessInfo | null;
  /** Time at which it loaded its settings, by its own clock. */
  readonly since: string | null;
  /** Digest of its schema, which tells the versions of a service apart. */
  readonly version: string;
  /** A process is `lagging` until it reports that it has seen the change. It has also `refused` a valid change that waits for another's correction. */
  readonly state: 'accepted' | 'refused' | 'lagging';
  /** Revision up to which it has seen the changes of its layers. */
  readonly revision: string;
  /** Reasons of a refusal. Otherwise the settings that it does not use, such as paths that its schema lacks; with a revision, those of that change. */
  readonly issues: readonly SettingIssue[];
}

/** Progress of a change through the processes that report. */
export interface SettingsProgress extends Listing {
  readonly total: number;
  readonly accepted: number;
  readonly refused: number;
  readonly lagging: number;
  /** True if processes report, and all of them have accepted. */
  readonly isComplete: boolean;
  /** Sorted by environment, service and id. */
  readonly processes: readonly ProcessProgress[];
}

/**
 * Resolves with the progress once no process lags, or with the latest one when the time is up. That is undefined without any answer.
 *
 * @throws ConclaveError `cancelled`, `client-closed`, …
 */
export function awaitAnswers(
  client: Namespace,
  query: ListQuery<Omit<SettingsProgress, keyof Listing>>,
  options: RequestOptions,
): Promise<SettingsProgress | undefined> {
  let last: SettingsProgress | undefined;
  const follow = (resolve: (progress: SettingsProgress) => void, reject: (error: unknown) => void): (() => void) => {
    const next = (now: SettingsProgress): void => {
      last = now;
      if (now.lagging === 0 && now.isSynced) resolve(now);
    };
    const complete = (): void =>
      reject(new ConclaveError({ code: 'client-closed', message: 'the client is closed', outcome: 'not-applied' }));
    const subscription = watchListing(client, query).subscribe({ next, error: reject, complete });
    return () => subscription.unsubscribe();
  };
  return waitUntil<SettingsProgress | undefined>(client, options, follow, (aborted) => {
    if (aborted !== undefined) throw recipeError('cancelled', 'waiting for the processes was cancelled', aborted.reason);
    return last;
  });
}

export function progressPrefixes(place: LayerAddress): readonly string[] {
  return [...prefixesAround(place), prefixBelow('process', place.names.slice(0, 2))];
}

/**
 * Rejects a revision that has changed none of the layers around a place, because every process would seem to have accepted it.
 * Accepts one that cannot be examined, after a compaction or without the permission.
 */
export async function assertAffected(client: Namespace, place: LayerAddress, revision: bigint, options: RequestOptions): Promise<void> {
  const targets = prefixesAround(place).map((start) => prefix(start));
  const read = async (query: Parameters<typeof list>[1]): Promise<readonly ListResult[]> => {
    const lists = targets.map((target) => list(target, query));
    const { responses } = await client
      .txn()
      .then(...lists)
      .commit({ deadlineMs: options.deadlineMs, signal: options.signal });
    return responses as readonly ListResult[];
  };
  try {
    const [written, before, after] = await Promise.all([
      read({ revision, minModRevision: revision, keysOnly: true, limit: 1 }),
      read({ revision: revision > 1n ? revision - 1n : revision, countOnly: true }),
      read({ revision, countOnly: true }),
    ]);
    if (written.some(({ kvs }) => kvs.length > 0) || before.some(({ count }, at) => count !== after[at]?.count)) return;
  } catch (error) {
    if (isConclaveError(error, 'compacted') || isConclaveError(error, 'permission-denied')) return;
    throw isConclaveError(error, 'future-revision') ? futureRevision(revision) : error;
  }
  throw invalidArgument(
    `revision ${revision} has changed no setting that affects ${subjectOf(place)}: name the target of that change, or omit the revision to ask about the current settings`,
  );
}

export function futureRevision(revision: bigint): ConclaveError {
  return new ConclaveError({ code: 'future-revision', message: `revision ${revision} does not exist yet`, outcome: 'not-applied' });
}

/** Returns a test of whether a process has seen the present content of its layers, among some keys. */
export function currentAmong(
  kvs: readonly KeyValue[],
): (record: Pick<ProcessRecord, 'revision' | 'keys' | 'instance'>, service: readonly string[]) => boolean {
  const layers = new Map<string, { count: number; latest: bigint }>();
  for (const { key, modRevision } of kvs) {
    const found = locate(key);
    if (found === undefined) continue;
    const { count, latest } = layers.get(subjectOf(found.place)) ?? { count: 0, latest: 0n };
    layers.set(subjectOf(found.place), { count: count + 1, latest: modRevision > latest ? modRevision : latest });
  }
  return ({ revision, keys, instance }, service) => {
    const names = instance === null ? service : [...service, instance];
    const own = storedLayers.slice(0, names.length + 1).flatMap((_, count) => layers.get(subjectOf(placeOf(names.slice(0, count)))) ?? []);
    return own.every(({ latest }) => latest <= BigInt(revision)) && own.reduce((sum, { count }) => sum + count, 0) === keys;
  };
}

/** Returns the issues that keep a process from using a change, or the present settings. Returns undefined if nothing does. */
export function issuesAgainst({ refusals, kept, revision: seen }: ReportedProcess, change?: bigint): readonly SettingIssue[] | undefined {
  // The report lists only the latest transactions that wait.
  const isLater = change === undefined || (kept !== undefined && BigInt(kept.revision) < change && change <= BigInt(seen));
  return refusals.find(({ revision }) => isLater || BigInt(revision) === change)?.issues;
}

/** @param change - revision of the change. Default: the current content of the layers */
export function progressOf(
  kvs: readonly KeyValue[],
  problems: Problem[],
  place: LayerAddress,
  change: bigint | undefined,
): Omit<SettingsProgress, keyof Listing> {
  const isCurrent = currentAmong(kvs);
  // A process does not see the revisions of other layers, so it is also up to date if it has the current keys of its own.
  const hasSeen = (one: ReportedProcess, service: readonly string[]): boolean =>
    isCurrent(one, service) || (change !== undefined && BigInt(one.revision) >= change);
  const processes = reportsIn(kvs, problems).flatMap(({ names, processes: all }) =>
    all
      .filter(({ instance }) => (place.names[2] ?? instance) === instance)
      .sort((one, other) => (one.id < other.id ? -1 : 1))
      .map((one): ProcessProgress => {
        const { id, instance, process, since, version, revision } = one;
        const against = issuesAgainst(one, change);
        const state = !hasSeen(one, names) ? 'lagging' : against === undefined ? 'accepted' : 'refused';
        const issues = (state === 'refused' && change !== undefined ? against : undefined) ?? one.issues;
        return { id, environment: names[0], service: names[1], instance, process, since, version, state, revision, issues };
      }),
  );
  const count = (state: ProcessProgress['state']): number => processes.filter((one) => one.state === state).length;
  const total = processes.length;
  const accepted = count('accepted');
  return { total, accepted, refused: count('refused'), lagging: count('lagging'), isComplete: total > 0 && accepted === total, processes };
}
