import { isDeepStrictEqual } from 'node:util';
import {
  type Comparison,
  del,
  get,
  isConclaveError,
  type KeyValue,
  key,
  type ListResult,
  list,
  type Namespace,
  type Operation,
  prefix,
  put,
  type RequestOptions,
  range,
  txn,
  type WatchEvent,
} from '@conclave/sdk';
import { recipeError } from '../core/errors.ts';
import type { Problem } from '../core/listings/listing.ts';
import type { JobKeys } from './layout.ts';
import { isSamePattern } from './pattern.ts';
import type { PatternHistory } from './pattern-history.ts';
import { briefRun, isoOf, type JobRun, runsMax, storedRun } from './run.ts';
import { addRun, emptyRecord, type RunRecord, writeRecord } from './run-record.ts';
import { type JobDefinition, type StoredJob, settledUntil, slotsOf, storedJob } from './stored-job.ts';
import type { Timetable } from './timetable.ts';

export interface JobStoreInit {
  readonly client: Namespace;
  readonly keys: JobKeys;
  readonly timetable: Timetable;
  /** Definition of this process. */
  readonly definition: JobDefinition;
  readonly history: PatternHistory;
  /** Returns whether this process marks its presence in the store. */
  hasMark(): boolean;
  /** Returns the `rank` of the job in this process. */
  rank(): number;
}

export interface Reading extends StoredJob {
  readonly revision: bigint;
  readonly problems: readonly Problem[];
}

/** Write of a run by the holder of the lock. */
export interface RunWrite {
  readonly guard: Comparison;
  /** All keys of the job, read while the lock was held. */
  readonly job: StoredJob;
  readonly run: JobRun;
  /** Revision at which `begin` has recorded the attempt. Default: there was no attempt since the reading. */
  readonly begunAt?: bigint | undefined;
}

/** Conditions of a write, and further operations in its transaction. */
interface WriteTerms {
  readonly conditions: readonly Comparison[];
  readonly more: readonly Operation[];
}

interface Written {
  /** True also if an earlier copy of the request was applied. */
  readonly isWritten: boolean;
  /** Revision of the key that each write of the run changes. */
  readonly revision: bigint;
}

/** Length to which an error is cut if the server refuses the request as too large. */
const shortErrorCharacters = 50;

/** Reads and writes the keys of one schedule for a process that runs it. */
export class JobStore {
  readonly #init: JobStoreInit;
  /** Set to the error if the user may use only the record and the queue. */
  limitedBy: unknown;
  /** Set once the user could use all keys. A later denial then blocks the job, which would otherwise go on and ignore pauses. */
  #hadAllKeys = false;
  /** Time up to which this process has seen the job settled. `isLost` is set while the keys no longer show that. */
  #settled = { until: 0, isLost: false };

  constructor(init: JobStoreInit) {
    this.#init = init;
  }

  /** Notes how far the job has come. A record goes back without a loss if a clock was ahead, but then keeps its spans. */
  noteProgress(job: StoredJob): void {
    const until = settledUntil(job);
    const isLost = Math.max(until, job.record?.done?.at(-1)?.[1] ?? 0) < this.#settled.until;
    this.#settled = { until: isLost ? this.#settled.until : until, isLost };
  }

  /**
   * Returns the definition of this process, with the time from which its pattern has applied in the fleet. If the store has lost runs
   * that this process has seen, that time follows them, so that they are not overdue.
   */
  definitionIn({ definition: stored }: StoredJob): JobDefinition {
    const { client, definition } = this.#init;
    const { since } = stored !== undefined && isSamePattern(stored, definition) ? stored : definition;
    const { until, isLost } = this.#settled;
    const isMoved = (isLost || stored === undefined) && Date.parse(since) < until && until <= client.runtime.wall();
    return { ...definition, since: isMoved ? isoOf(until) : since };
  }

  /** Finds out which keys the user may use, and reads them. @throws ConclaveError `permission-denied`, `no-space`, … */
  async open(options: RequestOptions): Promise<Reading> {
    const { keys } = this.#init;
    const needed = [put(keys.record, ''), del(prefix(`${keys.queue}/`))];
    try {
      const reading = await this.#read(
        this.#lists(false, false),
        [...needed, del(prefix(keys.details)), del(prefix(keys.requests))],
        options,
      );
      this.limitedBy = undefined;
      this.#hadAllKeys = true;
      return reading;
    } catch (error) {
      if (this.#hadAllKeys || !isConclaveError(error, 'permission-denied')) throw error;
      const reading = await this.#read(this.#lists(false, true), needed, options);
      this.limitedBy = error;
      return reading;
    }
  }

  /** Reads the keys of the job, but only the latest scheduled and the latest manual run. */
  read(options?: RequestOptions): Promise<Reading> {
    return this.#read(this.#lists(false), [], options);
  }

  readFully(options?: RequestOptions): Promise<Reading> {
    return this.#read(this.#lists(true), [], options);
  }

  /** Stores the definition if it differs, and a new record if there is no valid one. Resolves with a revision at which both exist. */
  async register(job: Reading, since: number, options: RequestOptions): Promise<bigint> {
    const { keys } = this.#init;
    const writes = this.#definitionWrites(job);
    if (job.record === undefined) {
      const forget = this.limitedBy === undefined ? [del(prefix(keys.scheduled))] : [];
      writes.push(
        txn()
          .if(unchanged(job, keys.record))
          .then(put(keys.record, writeRecord({ ...emptyRecord(since), hasMark: this.#init.hasMark() })), ...forget),
      );
    }
    return (await this.#commit(writes, options)) ?? job.revision;
  }

  /**
   * Records the start of an attempt, and deletes its request. Resolves with the revision. Returns undefined and writes nothing if
   * the job was paused, or the request withdrawn, since the reading. Can be repeated after a lost response.
   */
  async begin(write: RunWrite, options: RequestOptions): Promise<bigint | undefined> {
    const { isWritten, revision } = await this.#write(write, this.#termsOfBegin(write), options);
    return isWritten ? revision : undefined;
  }

  #termsOfBegin({ job, run }: RunWrite): WriteTerms {
    const { keys } = this.#init;
    const request = job.requests.find(({ revision }) => revision === run.request?.revision);
    if (request !== undefined) {
      const requestKey = keys.requests + (request.dueAt ?? 'now');
      return { conditions: [unchanged(job, requestKey)], more: [del(requestKey)] };
    }
    const conditions = [unchanged(job, this.#keyOf(run))];
    if (run.request === null && this.limitedBy === undefined) conditions.push(key(keys.pause).missing());
    return { conditions, more: this.#definitionWrites(job) };
  }

  /** Records the end of an attempt. Compares the revision of its start, because the guard of the lock alone would let a late copy through. */
  async end(write: RunWrite, options: RequestOptions): Promise<void> {
    // `begin` has already moved the other runs to keys of their own. A run that is given up had no call of `begin`.
    const job = write.run.result === 'given-up' ? write.job : { ...write.job, withoutKey: [] };
    const name = this.#keyOf(write.run);
    for (let expected = write.begunAt ?? job.kvs.get(name)?.modRevision ?? 0n; ;) {
      const conditions = [key(name).modRevision.equals(expected)];
      const { isWritten, revision } = await this.#write({ ...write, job }, { conditions, more: [] }, options);
      if (isWritten) return;
      // Someone has changed the key during the attempt.
      expected = revision;
    }
  }

  /** Returns the key that each write of a run changes. */
  #keyOf({ request }: JobRun): string {
    const { keys } = this.#init;
    return request === null ? keys.record : keys.manual + request.revision;
  }

  /** Whether the keys of the scheduled runs are watched. Only `overlap: 'skip'` needs more of a run than the record has. */
  get watchesSlots(): boolean {
    return this.#init.definition.overlap === 'skip';
  }

  /** Watches the keys, but not the new keys of the lock. Returns a function that stops watching. */
  watch(after: bigint, onEvent: (event: WatchEvent) => void, onError: (error: unknown) => void): () => void {
    const { client, keys } = this.#init;
    const options = { startRevision: after + 1n, skipsProgress: true };
    const details = this.watchesSlots ? prefix(keys.details) : range(keys.definition, keys.scheduled);
    const targets = this.limitedBy === undefined ? [keys.record, details, prefix(keys.control)] : [keys.record];
    // The queue is watched last. After a reconnect, a release that arrived before the end of its run would look like a crash.
    const watches = [
      ...targets.map((target) => client.watch(target, options)),
      client.watch(prefix(`${keys.queue}/`), { ...options, ignore: 'put' }),
    ];
    const subscriptions = watches.map((watch) => watch.subscribe({ next: onEvent, error: onError }));
    return () => {
      for (const subscription of subscriptions) subscription.unsubscribe();
    };
  }

  /** Makes this process the first one for the job. Resolves with the revision; with undefined if another process was faster, or the job was removed. */
  async claimFirst(job: StoredJob, options: RequestOptions): Promise<bigint | undefined> {
    const { client, keys } = this.#init;
    const claim = put(keys.first, `${this.#init.rank()}`);
    const { succeeded, revision } = await client.background
      .txn()
      .if(unchanged(job, keys.first), key(keys.definition).exists())
      .then(claim)
      .commit(options);
    return succeeded ? revision : undefined;
  }

  /** Leaves the job without a first process, unless the job was removed. */
  async vacateFirst(options: RequestOptions): Promise<void> {
    const { client, keys } = this.#init;
    await client.background.txn().if(key(keys.definition).exists()).then(put(keys.first, '')).commit(options);
  }

  #lists(isFull: boolean, isLimited = this.limitedBy !== undefined): Operation[] {
    const { keys } = this.#init;
    const base = [list(keys.record), list(prefix(`${keys.queue}/`), { sort: { by: 'createRevision' }, limit: 1 })];
    if (isLimited) return base;
    const newest = { sort: { by: 'modRevision', order: 'descend' }, limit: 1 } as const;
    const details = isFull
      ? [list(prefix(keys.details))]
      : [list(keys.definition), list(keys.first), list(prefix(keys.scheduled), newest), list(prefix(keys.manual), newest)];
    return [...base, ...details, list(prefix(keys.control))];
  }

  /** @param probes - writes that are not made. The server checks the permissions of a branch even if it is not taken */
  async #read(lists: readonly Operation[], probes: readonly Operation[], options: RequestOptions | undefined): Promise<Reading> {
    const { client, keys } = this.#init;
    const { responses, revision } = await client
      .txn()
      .then(...lists)
      .else(...probes)
      .commit(options);
    const problems: Problem[] = [];
    const job = storedJob(
      keys,
      (responses as readonly ListResult[]).flatMap(({ kvs }) => kvs),
      problems,
    );
    if (job.formatError !== undefined) throw job.formatError;
    return { ...job, revision, problems };
  }

  /** Stores the definition of this process again, unless its key has changed since the reading. Returns the revision of a write. */
  restoreDefinition(job: StoredJob, options: RequestOptions): Promise<bigint | undefined> {
    return this.#commit(this.#definitionWrites(job), options);
  }

  async #commit(writes: readonly Operation[], options: RequestOptions): Promise<bigint | undefined> {
    if (writes.length === 0) return undefined;
    const { revision } = await this.#init.client.background
      .txn()
      .then(...writes)
      .commit(options);
    return revision;
  }

  #definitionWrites(job: StoredJob): Operation[] {
    const definition = this.definitionIn(job);
    if (this.limitedBy !== undefined || isDeepStrictEqual(definition, job.definition)) return [];
    const name = this.#init.keys.definition;
    const { former } = this.#init.history;
    return [
      txn()
        .if(unchanged(job, name))
        .then(put(name, JSON.stringify(former.length === 0 ? definition : { ...definition, former }))),
    ];
  }

  async #write({ guard, job, run }: RunWrite, { conditions, more }: WriteTerms, options: RequestOptions): Promise<Written> {
    const { client, keys } = this.#init;
    const commit = async (values: ReadonlyMap<string, string>, others: readonly Operation[]): Promise<Written> => {
      const [own, value] = [...values][0] as [string, string];
      const puts = [...values].map(([name, text]) => put(name, text));
      const writing = txn()
        .if(...conditions)
        .then(...puts, ...others)
        .else(get(own), get(this.#keyOf(run)));
      const result = await client.background.txn().if(guard).then(writing).commit(options);
      if (!result.succeeded) throw recipeError('lock-lost', `lock ${keys.queue} was lost: nothing was written`);
      const [written] = result;
      if (written.succeeded) return { isWritten: true, revision: result.revision };
      const [found, changed] = written.responses as readonly (KeyValue | undefined)[];
      return { isWritten: found?.value === value, revision: changed?.modRevision ?? 0n };
    };
    try {
      return await commit(this.#values(job, run), [...more, ...this.#obsoleteKeys(job, run).map((name) => del(name))]);
    } catch (error) {
      if (!isConclaveError(error, 'request-too-large') && !isConclaveError(error, 'too-many-operations')) throw error;
      // Falls back to the smallest write that keeps the run from being repeated.
      const record = job.record && { ...job.record, runs: job.record.runs.slice(0, job.record.done === undefined ? runsMax : 0) };
      return await commit(this.#values({ ...job, record, withoutKey: [] }, briefRun(run, shortErrorCharacters)), more);
    }
  }

  /** Returns the values that record a run. The first one always contains the run. */
  #values(job: StoredJob, run: JobRun): Map<string, string> {
    const { keys, timetable } = this.#init;
    const hasMark = this.#init.hasMark();
    if (run.request !== null) return new Map([[keys.manual + run.request.revision, JSON.stringify({ ...storedRun(run), hasMark })]]);
    const added = addRun(job.record ?? emptyRecord(Date.parse(run.dueAt) - 1), run, timetable);
    const record: RunRecord = { ...added, hasMark, rank: this.#init.rank() };
    if (this.limitedBy !== undefined) return new Map([[keys.record, writeRecord(record)]]);
    const kept = [run, ...job.scheduled.filter(({ dueAt }) => dueAt !== run.dueAt)].slice(0, runsMax);
    const free = slotsOf(keys).filter((slot) => !kept.some(({ dueAt }) => job.slots.get(dueAt) === slot));
    const [own, ...others] = kept
      .filter((one) => one === run || job.withoutKey.includes(one))
      .map((one) => [job.slots.get(one.dueAt) ?? (free.shift() as string), JSON.stringify(storedRun(one))] as const);
    // The record alone counts the first attempt, which saves a write with each tick.
    if (run.result === 'running' && run.attempt === 1) return new Map([[keys.record, writeRecord({ ...record, runs: [run] })], ...others]);
    return new Map([own as [string, string], [keys.record, writeRecord({ ...record, runs: [briefRun(run)] })], ...others]);
  }

  /** Returns the keys of the manual runs that are too old once `run` is added, and the invalid ones. */
  #obsoleteKeys(job: StoredJob, run: JobRun): string[] {
    const { manual } = this.#init.keys;
    if (run.request === null) return [];
    const kept = [...new Set([run, ...job.manual].map(({ request }) => manual + request?.revision))].slice(0, runsMax);
    return [...job.kvs.keys()].filter((name) => name.startsWith(manual) && !kept.includes(name)).slice(0, runsMax);
  }
}

/** Returns the condition that a key is as it was read. */
export function unchanged({ kvs }: StoredJob, name: string): Comparison {
  return key(name).modRevision.equals(kvs.get(name)?.modRevision ?? 0n);
}
