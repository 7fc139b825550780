import { ConclaveError, type Feed, isConclaveError, prefix, type RequestOptions } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { assertName, namePart, type RevisionLike, toName, toRevision } from '../../core/arguments.ts';
import { invalidArgument, unknownNameError } from '../../core/errors.ts';
import { authorshipRules } from '../../core/journal/journal.ts';
import { type RecordedSwap, recordedChange } from '../../core/journal/recorded-change.ts';
import { etcdStore, type Snapshot, type Writes } from '../../core/key-store.ts';
import { type Listing, type ListQuery, readListing, watchListing } from '../../core/listings/listing.ts';
import { NamedList, type NameFilter, Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, changeTable, OperationTable, type Operator, readTable } from '../../core/operator.ts';
import { aRevision, type CallOptions } from '../../core/options.ts';
import { presenceKeysOf } from '../../core/presence/presence.ts';
import { commandOf, control, type RunOptions } from '../../jobs/control.ts';
import { keysOf, nameIn, onceDoneRoot, recordRoot } from '../../jobs/layout.ts';
import { type Absences, absenceCheck, dropRecord, type ForgetOptions, forgetTable } from '../core/absence.ts';
import { type JobInfo, jobQuery, type OnceInfo, onceQuery } from './job-list.ts';

export interface JobList extends Listing, Absences {
  readonly jobs: readonly JobInfo[];
}

export interface JobAnswer<Job = JobInfo> extends Listing, Absences {
  readonly job: Job;
}

export interface OnceList extends Listing {
  readonly runs: readonly OnceInfo[];
}

export interface JobResumeOptions extends ChangeOptions {
  /** Revision of the pause to end. A later pause stays, and causes a `conflict`. Default: any pause. */
  readonly ifRevision?: RevisionLike | undefined;
}

/** Number of names among which a mistyped one is looked for. */
const namesMax = 10_000;

const resumeTable = new OperationTable<JobResumeOptions>('jobs.resume', { ...authorshipRules, ifRevision: aRevision });
const jobList = new NamedList('jobs', 'a job', jobQuery);
const onceList = new NamedList('jobs', 'a job', onceQuery);

/**
 * Schedules and runs of `once` in the whole fleet.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const nightly = await schedule(client, 'nightly', '0 3 * * *', () => console.log('closing the books'));
 * const ops = operations(client, { by: 'ada' });
 * for (const { name, nextAt, isOverdue, runs } of (await ops.jobs.list()).jobs) console.log(name, nextAt, isOverdue, runs[0]?.result);
 * const paused = await ops.jobs.pause('nightly', { reason: 'the database is moving' });
 * await ops.jobs.run('nightly', { dueAt: '2026-01-31T03:00:00Z' });
 * await ops.jobs.resume('nightly', { ifRevision: paused });
 * console.log((await ops.jobs.get('nightly')).job.requests);
 * ops.jobs.watch().subscribe(({ jobs }) => console.log(jobs.length)).unsubscribe();
 * ops.jobs.watchOne('nightly').subscribe(({ job }) => console.log(job?.running)).unsubscribe();
 * await nightly.close();
 * await ops.jobs.remove('nightly');
 *
 * await once(client, 'import', { keepSeconds: 86_400 }, () => console.log('importing'));
 * for (const { name, state, process } of (await ops.jobs.listOnce()).runs) console.log(name, state, process?.host);
 * ops.jobs.watchOnce().subscribe(({ runs }) => console.log(runs.length)).unsubscribe();
 * await ops.jobs.forgetOnce('import');
 * ```
 */
export class JobOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /**
   * Returns the schedules with their runs, sorted by name.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   */
  async list(options: NameFilter & CallOptions = {}): Promise<JobList> {
    return await jobList.list(this.#operator.client, options);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(filter: NameFilter = {}): Feed<JobList> {
    if (typeof filter === 'string') throw invalidArgument('watch takes a filter: use watchOne for one job');
    return jobList.watch(this.#operator.client, filter);
  }

  /**
   * Returns one schedule.
   *
   * @throws ConclaveError `invalid-argument` for an unknown name, `permission-denied`, `unavailable`, …
   */
  async get(name: string, options: CallOptions = {}): Promise<JobAnswer> {
    const request = readTable.check(options);
    const { job, ...listing } = await readListing(this.#operator.client, this.#queryOf(name), request);
    if (job !== null) return { job, ...listing };
    // Rejects if the user may not read the job.
    await this.#operator.client.get(keysOf(nameOf(name)).record, request);
    throw await this.#unknown(nameOf(name), recordRoot, request);
  }

  /** Emits the result of `get`, and again after each change. `job` is null while there is no such schedule. */
  watchOne(name: string): Feed<JobAnswer<JobInfo | null>> {
    return watchListing(this.#operator.client, this.#queryOf(name));
  }

  /**
   * Requests one run, also of a paused job. A process starts it as soon as no other run is in progress. Until then it is listed in
   * `requests`, and `changes.undo` withdraws it. Its run has the same revision in `request`.
   *
   * @throws ConclaveError `invalid-argument` for an unknown name, `conflict` if 100 requests wait, …
   */
  async run(name: string, options: RunOptions = {}): Promise<Changed> {
    return await this.#control(name, commandOf('run', options, this.#operator.by));
  }

  /**
   * Stops the scheduled runs and their retries. An attempt in progress goes on.
   *
   * @throws ConclaveError `invalid-argument` for an unknown name, …
   */
  async pause(name: string, options: ChangeOptions = {}): Promise<Changed> {
    return await this.#control(name, commandOf('pause', options, this.#operator.by));
  }

  /**
   * Ends a pause. Its times are made up for only with `missed: 'last'` or `'all'`.
   *
   * @throws ConclaveError `invalid-argument` for an unknown name, `conflict`, …
   */
  async resume(name: string, options: JobResumeOptions = {}): Promise<Changed> {
    const { ifRevision, ...others } = resumeTable.check(options);
    const { command, request } = commandOf('resume', others, this.#operator.by);
    const seen = ifRevision === undefined ? {} : { ifRevision: toRevision(ifRevision, 'ifRevision') };
    return await this.#control(name, { command: { ...command, ...seen }, request });
  }

  /**
   * Deletes a schedule that no process has any more, with its runs, pause and requests. Cannot be undone. A process that still has
   * the schedule goes on without the pause, and stores it again.
   *
   * @throws ConclaveError `invalid-argument` for an unknown name, `conflict` during a run, …
   */
  async remove(name: string, options: ForgetOptions = {}): Promise<Changed> {
    const checked = forgetTable.check(options);
    const validName = nameOf(name);
    const { record, queue, details, control: controls, definition, pause } = keysOf(validName);
    const presence = presenceKeysOf('job', validName);
    const assertUnchanged = absenceCheck(presence.subject, checked);
    const plan = async ({ keys }: Snapshot): Promise<Writes> => {
      const own = [...keys.keys()].filter((key) => key !== presence.record);
      if (own.length === 0) throw await this.#unknown(validName, recordRoot, checked);
      assertUnchanged(keys);
      if (!own.some((key) => key.startsWith(`${queue}/`))) return new Map(own.map((key) => [key, undefined]));
      const message = `the job "${validName}" is running, so nothing was removed: end the schedule in its processes first`;
      throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
    };
    const targets = [
      record,
      prefix(`${queue}/`),
      prefix(details),
      prefix(controls),
      ...(checked.ifRevision === undefined ? [] : [presence.record]),
    ];
    const changed = await this.#delete(validName, { action: 'remove', targets, plan, recorded: [record, definition, pause] }, checked);
    await dropRecord(this.#operator.client, presence, checked);
    return changed;
  }

  /**
   * Returns the calls of `once` that are running or remembered, sorted by name.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   */
  async listOnce(options: NameFilter & CallOptions = {}): Promise<OnceList> {
    return await onceList.list(this.#operator.client, options);
  }

  /** Emits the result of `listOnce`, and again after each change. */
  watchOnce(filter: NameFilter = {}): Feed<OnceList> {
    return onceList.watch(this.#operator.client, filter);
  }

  /**
   * Forgets a finished run of `once`, so that the next call runs its body again. Cannot be undone.
   *
   * @throws ConclaveError `invalid-argument` for an unknown name, …
   */
  async forgetOnce(name: string, options: ChangeOptions = {}): Promise<Changed> {
    const checked = changeTable.check(options);
    const validName = nameOf(name);
    const mark = onceDoneRoot + namePart(validName);
    const plan = async ({ keys }: Snapshot): Promise<Writes> => {
      if (keys.size === 0) throw await this.#unknown(validName, onceDoneRoot, checked);
      return new Map([[mark, undefined]]);
    };
    return await this.#delete(validName, { action: 'forget', targets: [mark], plan, recorded: [mark] }, checked);
  }

  #queryOf(name: string): ListQuery<{ readonly job: JobInfo | null } & Absences> {
    const query = jobQuery(new Selection({ name: nameOf(name) }, 'a job'), this.#operator.client);
    return {
      ...query,
      async build(kvs, problems) {
        const { jobs, ...absences } = await query.build(kvs, problems);
        return { job: jobs[0] ?? null, ...absences };
      },
    };
  }

  async #control(given: string, { command, request }: ReturnType<typeof commandOf>): Promise<Changed> {
    const { client } = this.#operator;
    const name = nameOf(given);
    const { record, definition, pause } = keysOf(name);
    const { keys } = await etcdStore(client).read([record, definition, pause], request);
    if (keys.size === 0) throw await this.#unknown(name, recordRoot, request);
    const revision = await control(client, name, command, request);
    if (!keys.has(definition) && command.action !== 'resume') {
      const message = `the job "${name}" has no process that follows pauses and requests: check the permissions of its processes`;
      client.runtime.log.warn({ code: 'CONCLAVE_JOB_LIMITED', schedule: name }, message);
    }
    return { revision: `${revision}` };
  }

  async #delete(
    name: string,
    { recorded, ...swap }: Pick<RecordedSwap, 'action' | 'targets' | 'plan'> & { readonly recorded: readonly string[] },
    options: ChangeOptions,
  ): Promise<Changed> {
    const isEdit = (key: string): boolean => recorded.includes(key);
    return await recordedChange(this.#operator, { ...swap, subject: `the job "${name}"`, scope: keysOf(name).scope, isEdit }, options);
  }

  /** Returns the error for a name that has no key below `root`. */
  async #unknown(name: string, root: string, options: RequestOptions | undefined): Promise<ConclaveError> {
    const within = { deadlineMs: options?.deadlineMs, signal: options?.signal, keysOnly: true, limit: namesMax };
    const listed = await this.#operator.client.list(prefix(root), within).catch((error: unknown) => {
      if (!isConclaveError(error, 'permission-denied')) throw error;
    });
    const similar = nearest(name, listed?.kvs.flatMap(({ key }) => nameIn(key) ?? []) ?? []);
    const what = root === recordRoot ? 'schedule' : 'finished run of once';
    return unknownNameError(
      `there is no ${what} "${name}"; ${similar === undefined ? 'take the name from the list' : `did you mean "${similar}"?`}`,
      { suggestion: similar, ...(root === recordRoot && { job: name }) },
    );
  }
}

function nameOf(given: string): string {
  const name = toName(given, 'a job');
  assertName(name, 'job');
  return name;
}
