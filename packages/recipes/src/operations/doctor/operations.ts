import { type Feed, isConclaveError, type KeyValue, type Namespace, type RequestOptions } from '@conclave/sdk';
import { onAbort, pause, waitUntil } from '@conclave/sdk/internal';
import { recipeError } from '../../core/errors.ts';
import { type Listing, type ListingSource, type ListQuery, liveListing, readListing, watchListing } from '../../core/listings/listing.ts';
import { Selection } from '../../core/listings/name-filter.ts';
import { aPositiveNumber, type CallOptions, OptionTable } from '../../core/options.ts';
import { controllerUnder } from '../../core/time.ts';
import { type ElectionRecords, followQueues, type Queue, readQueues } from '../../waitlist/queues.ts';
import { barrierQuery } from '../barrier/operations.ts';
import { type ClusterOperations, memberRequestOf } from '../cluster/operations.ts';
import type { ClusterStatus } from '../cluster/status.ts';
import { refusalQuery } from '../config/refusing-services.ts';
import { type Absences, lastProcessesIn } from '../core/absence.ts';
import { sharedFeed } from '../core/shared-feed.ts';
import { recordedElectionsIn } from '../election/operations.ts';
import type { FlagOperations } from '../flags/operations.ts';
import { jobQuery } from '../jobs/job-list.ts';
import { locksIn } from '../lock/operations.ts';
import type { WorkQueueOperations } from '../queue/operations.ts';
import { semaphoreQuery } from '../semaphore/operations.ts';
import type { ServiceOperations } from '../services/operations.ts';
import { shardQuery } from '../shards/operations.ts';
import { withAbsentJobs, withAbsentLeaders, withAbsentServices, withAbsentShards } from './absence-faults.ts';
import { examineBarriers } from './barrier-faults.ts';
import { examineCluster } from './cluster-faults.ts';
import { countsQuery, examineCounters } from './counter-faults.ts';
import { type Area, checkOf, type Diagnosis, type Examination, findingsOf, noticesOf, withProblems } from './finding.ts';
import { withLosses } from './loss-faults.ts';
import { examineQueues } from './queue-faults.ts';
import { rechecked } from './recheck.ts';
import {
  examineFlags,
  examineJobs,
  examineLeaders,
  examineLocks,
  examineServices,
  examineSettings,
  keptLocks,
  slowLocks,
} from './recipe-faults.ts';
import { examineSemaphores } from './semaphore-faults.ts';
import { examineShards } from './shard-faults.ts';
import type { Source } from './source.ts';
import type { Lists, RecordedJobs, Survey } from './survey.ts';

interface Examined {
  readonly cluster: ClusterOperations;
  readonly services: ServiceOperations;
  readonly flags: FlagOperations;
  readonly queues: WorkQueueOperations;
}

/** Latest answer of a source, or the reason why it has none. A source that is still being read has no entry. */
type Results = Map<
  Source,
  { readonly listing: Listing; readonly examinations: readonly Examination[] } | { readonly failure: string; readonly isDenied?: boolean }
>;

/** Time after which a feed gives its first answer without the areas that are still being read. */
const firstAnswerMs = 400;
const retryMs = 3_000;
/** Interval at which a feed looks for waits that have become long. */
const refreshMs = 5_000;

const watchTable = new OptionTable<Pick<RequestOptions, 'deadlineMs'>>('doctor.watch', { deadlineMs: aPositiveNumber });

/**
 * Examines the cluster and all recipes.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { doctor } = operations(client);
 * const { findings, checks } = await doctor.check();
 * for (const { severity, title, cure, command } of findings) console.log(severity, title, cure, command);
 * console.log(checks.every(({ state }) => state === 'passed') ? 'all is well' : checks);
 * doctor.watch().subscribe((now) => console.log(now.findings.length)).unsubscribe();
 * ```
 */
export class DoctorOperations {
  readonly #client: Namespace;
  readonly #cluster: Source<ClusterStatus>;
  readonly #sources: readonly Source[];
  /** Feeds of the sources, which all feeds of the doctor and of the applications share. */
  readonly #shared: ReadonlyMap<Source, () => Feed<Listing>>;

  /** @internal */
  constructor(client: Namespace, { cluster, services, flags, queues: workQueues }: Examined) {
    const queuesIn = (queues: readonly Queue[], records: ElectionRecords) => {
      const now = client.runtime.wall();
      const list = locksIn(queues, records.kvs, now);
      return { ...list, ...recordedElectionsIn(queues, records), slow: slowLocks(list.locks, now), kept: keptLocks(list.locks, records) };
    };
    const completed = (area: 'leaders' | 'jobs' | 'services', list: Listing & Absences, examination: Examination): Examination =>
      withProblems(withLosses(examination, list, { area, now: client.runtime.wall() }), list.problems);
    const everything = new Selection({}, 'an entry');
    const source = <T extends Listing>(one: Source<T>): Source<T> => one;
    this.#client = client;
    this.#cluster = {
      areas: ['cluster'],
      read: (options) => cluster.status(options),
      watch: (options) => cluster.watch(options),
      examine: (status) => [examineCluster(status)],
    };
    this.#sources = [
      this.#cluster,
      rechecked(client, {
        areas: ['locks', 'leaders'],
        read: (options) => readQueues(client, { ...options, withReleases: true, times: 'contended' }, queuesIn),
        watch: () => followQueues(client, { withReleases: true, times: 'contended' }, queuesIn),
        examine: (all) => [
          withProblems(examineLocks(all), all.problems),
          completed('leaders', all, withAbsentLeaders(all, examineLeaders(all))),
        ],
      }),
      rechecked(client, {
        areas: ['jobs'],
        read: (options) => readListing(client, recordedJobsQuery(everything, client), options),
        watch: () => watchListing(client, recordedJobsQuery(everything, client)),
        examine: (all) => [completed('jobs', all, withAbsentJobs(all, examineJobs(all)))],
      }),
      rechecked(client, {
        areas: ['services'],
        read: (options) => services.list(options),
        watch: () => services.watch(),
        examine: (all) => [completed('services', all, withAbsentServices(all, examineServices))],
      }),
      source({
        areas: ['settings'],
        read: (options) => readListing(client, refusalQuery, options),
        watch: () => watchListing(client, refusalQuery),
        examine: (all) => [withProblems(examineSettings(all), all.problems)],
      }),
      source({
        areas: ['flags'],
        read: (options) => flags.list(options),
        watch: () => flags.watch(),
        examine: (all) => [examineFlags(all)],
      }),
      source({
        areas: ['queues'],
        read: (options) => workQueues.list(options),
        watch: () => workQueues.watch(),
        examine: (all) => [withProblems(examineQueues(all.queues), all.problems)],
      }),
      querySource(client, 'semaphores', { ...semaphoreQuery(everything), examine: (all, now) => examineSemaphores(all.semaphores, now) }),
      rechecked(
        client,
        querySource(client, 'shards', {
          ...shardQuery(everything),
          examine: (all, now, kvs) => withLosses(withAbsentShards(all, examineShards(all, now, kvs)), all, { area: 'shards', now }),
        }),
      ),
      querySource(client, 'barriers', { ...barrierQuery(everything), examine: examineBarriers }),
      querySource(client, 'counters', { ...countsQuery(everything, client), examine: examineCounters }),
    ];
    this.#shared = new Map(this.#sources.map((one) => [one, sharedFeed(client, () => one.watch({}))]));
  }

  /**
   * Returns the findings. An area that cannot be read is `skipped`, so a store is healthy only if every check has `passed`.
   * If a service, a job, a group or an election has lost processes, it takes 3 s longer, to see whether that lasts.
   *
   * @throws ConclaveError `invalid-argument`, `cancelled`, `client-closed`, `user-empty` if a login is required
   */
  async check(options: CallOptions = {}): Promise<Diagnosis> {
    return { ...this.#diagnosisOf(await this.#readAll(options)), isSynced: true };
  }

  /**
   * Emits the result of `check` after 0.4 s at most, and again after each change. It follows the lists instead of reading them again, and
   * receives every write of the store. An outage or a missing permission does not end it.
   *
   * @param options - time that a member has to answer
   */
  watch(options: Pick<RequestOptions, 'deadlineMs'> = {}): Feed<Diagnosis> {
    const checked = watchTable.check(options);
    return liveListing<Diagnosis>(this.#client, undefined, async (feed) => {
      const results = await this.#followAll(feed, checked);
      return async () => this.#diagnosisOf(results);
    });
  }

  /** @internal */
  async survey(options: CallOptions): Promise<Survey> {
    return this.#surveyOf(await this.#readAll(options));
  }

  /** @internal */
  async followSurvey(feed: ListingSource): Promise<() => Survey> {
    // Finding the locks takes a look at every lease or key, which would delay the lists that name most applications.
    const last = this.#sources.find(({ areas }) => areas.includes('locks'));
    const results = await this.#followAll(feed, {}, last);
    return () => this.#surveyOf(results);
  }

  async #readAll(options: CallOptions): Promise<Results> {
    const { deadlineMs, signal } = memberRequestOf(options);
    const results: Results = new Map();
    const done = controllerUnder(signal);
    const within = { deadlineMs, signal: done.signal };
    const read = async (source: Source): Promise<void> => {
      try {
        const listing = await source.read(within);
        results.set(source, { listing, examinations: source.examine(listing) });
      } catch (error) {
        if (!isConclaveError(error) || error.code === 'client-closed' || error.code === 'user-empty') throw error;
        results.set(source, { failure: error.message, isDenied: error.code === 'permission-denied' });
      }
      // The other lists would wait for their whole deadline.
      if (this.#outageIn(results) !== undefined) done.abort();
    };
    await Promise.all(this.#sources.map(read)).finally(done.release);
    if (signal?.aborted === true) throw recipeError('cancelled', 'the check was cancelled', signal.reason);
    return results;
  }

  /**
   * Resolves with results that stay current, once all sources have answered or the first answer is due.
   *
   * @param last - source that starts only when the other lists have answered. Default: none.
   */
  async #followAll(feed: ListingSource, options: Pick<RequestOptions, 'deadlineMs'>, last?: Source): Promise<Results> {
    const results: Results = new Map();
    const first = this.#sources.filter((source) => source !== last);
    let heldBack = last;
    await waitUntil<void>(
      this.#client,
      { deadlineMs: firstAnswerMs, signal: feed.signal },
      (resolve) => {
        const start = (source: Source): void => void this.#follow(source, results, { ...feed, changed }, options);
        const changed = (): void => {
          feed.changed();
          if (results.size === this.#sources.length) resolve();
          const next = heldBack;
          if (next === undefined || !first.every((source) => source === this.#cluster || results.has(source))) return;
          heldBack = undefined;
          start(next);
        };
        for (const source of first) start(source);
      },
      () => undefined,
    );
    return results;
  }

  /** Keeps the result of a source current. Starts its list again after an error. */
  async #follow(source: Source, results: Results, feed: ListingSource, options: Pick<RequestOptions, 'deadlineMs'>): Promise<void> {
    const { signal, changed } = feed;
    for (; !signal.aborted; await pause(this.#client, retryMs, signal)) {
      let listings: Feed<Listing> | undefined;
      const stopListening = onAbort(signal, () => listings?.close());
      try {
        listings = (options.deadlineMs === undefined && this.#shared.get(source)?.()) || source.watch(options);
        for await (const listing of listings) {
          results.set(source, { listing, examinations: source.examine(listing) });
          changed();
        }
        // A list completes by itself only when the client closes.
        if (!signal.aborted) feed.end();
      } catch (error) {
        results.set(source, { failure: (error as Error).message, isDenied: isConclaveError(error, 'permission-denied') });
        changed();
      } finally {
        stopListening();
      }
    }
  }

  /** Returns why no list can be read, if the cluster is known not to serve. */
  #outageIn(results: Results): string | undefined {
    const result = results.get(this.#cluster);
    const outage = result !== undefined && 'listing' in result ? (result.listing as ClusterStatus).outage : null;
    return outage === 'unreachable' ? 'no member answers' : outage === 'no-leader' ? 'the cluster has no leader' : undefined;
  }

  #surveyOf(results: Results): Survey {
    const { revision, isSynced, isPending } = this.#diagnosisOf(results);
    const outage = this.#outageIn(results);
    const lists: Partial<Record<Area, object>> = {};
    const areas = new Map<Area, Examination>();
    for (const source of this.#sources) {
      const result = results.get(source) ?? { failure: 'it is still being read' };
      for (const [at, area] of source.areas.entries()) {
        if ('listing' in result) {
          lists[area] = source.listOf?.(result.listing) ?? result.listing;
          areas.set(area, result.examinations[at] as Examination);
        } else areas.set(area, { faults: [], summary: '', gap: outage ?? result.failure, readable: result.isDenied ? 'none' : undefined });
      }
    }
    const unread = new Set(this.#sources.flatMap((source) => (outage !== undefined || results.has(source) ? [] : source.areas)));
    return { revision, isSynced, isPending, unread, outage, lists: lists as Lists, areas };
  }

  #diagnosisOf(results: Results): Diagnosis {
    const outage = this.#outageIn(results);
    const examined = this.#sources.flatMap((source) => {
      const result = results.get(source) ?? { failure: 'it is still being read' };
      const isCurrent = 'listing' in result && (source === this.#cluster || (result.listing.isSynced && outage === undefined));
      const gap = outage ?? ('failure' in result ? result.failure : 'the store does not answer');
      const readable: Examination['readable'] = outage === undefined && 'isDenied' in result && result.isDenied ? 'none' : undefined;
      return source.areas.map((area, at) => ({
        area,
        examination: (isCurrent && result.examinations[at]) || { faults: [], summary: '', gap, readable },
      }));
    });
    const listings = [...results.values()].flatMap((result) => ('listing' in result ? [result.listing] : []));
    const findings = examined.flatMap(({ area, examination }) => findingsOf(area, examination.faults));
    const notices = examined.flatMap(({ area, examination }) => noticesOf(area, examination));
    return {
      findings: findings.sort((one, other) => Number(other.severity === 'critical') - Number(one.severity === 'critical')),
      ...(notices.length > 0 && { notices }),
      checks: examined.map(({ area, examination }) => checkOf(area, examination)),
      revision: `${listings.reduce((most, { revision }) => (BigInt(revision) > most ? BigInt(revision) : most), 0n)}`,
      isSynced: listings.length > 0 && listings.every(({ isSynced }) => isSynced),
      isPending: outage === undefined && (results.size < this.#sources.length || examined.some(({ examination }) => examination.isPending)),
      problems: [],
    };
  }
}

function recordedJobsQuery(selection: Selection, client: Namespace): ListQuery<RecordedJobs> {
  const query = jobQuery(selection, client);
  return { ...query, build: async (kvs, problems) => ({ ...(await query.build(kvs, problems)), lastProcesses: lastProcessesIn(kvs) }) };
}

interface ExaminedQuery<T> extends ListQuery<T> {
  examine(list: T, now: number, kvs: readonly KeyValue[]): Examination;
}

/** Returns a source that examines its list while building it. A feed skips equal lists, and so would miss faults that come with time. */
function querySource<T extends object>(
  client: Namespace,
  area: Area,
  query: ExaminedQuery<T>,
): Source<Listing & Examination & { readonly list: T }> {
  const examined: ListQuery<Examination & { readonly list: T }> = {
    subject: query.subject,
    prefixes: query.prefixes,
    refreshMs,
    async build(kvs, problems) {
      const list = await query.build(kvs, problems);
      return { ...query.examine(list, client.runtime.wall(), kvs), list };
    },
  };
  return {
    areas: [area],
    read: (options) => readListing(client, examined, options),
    watch: () => watchListing(client, examined),
    examine: (all) => [withProblems(all, all.problems)],
    listOf: ({ list }) => list,
  };
}
