import type { KeyValue, WatchEvent } from '@conclave/sdk';
import type { Problem } from '../core/listings/listing.ts';
import type { Reading } from './job-store.ts';
import type { JobKeys } from './layout.ts';
import type { JobRun } from './run.ts';
import { type StoredJob, storedJob } from './stored-job.ts';

/**
 * Keys of a schedule as its last read and the watch events since then show them. Watches have no order among each other, so the copy
 * may mix revisions. It only tells a process when to try the lock.
 */
export class JobCopy {
  readonly #keys: JobKeys;
  readonly #hasSlots: boolean;
  #kvs = new Map<string, KeyValue>();
  #readAt = 0n;
  /** Revision of the last read, or of the last deletion in the queue since then. */
  #releasedAt = 0n;
  /** Holder at the last read, until a key leaves the queue. */
  #holder: StoredJob['holder'];
  /** Events that have arrived during the current read. They are applied after it, because they may be newer than its result. */
  #duringRead: WatchEvent[] | undefined;

  /** @param hasSlots - whether the keys of the scheduled runs are watched */
  constructor(keys: JobKeys, hasSlots: boolean) {
    this.#keys = keys;
    this.#hasSlots = hasSlots;
  }

  /** Replaces the copy by the result of `read`. Calls must not overlap. */
  async replace(read: () => Promise<Reading>): Promise<Reading> {
    const events: WatchEvent[] = [];
    this.#duringRead = events;
    const reading = await read().finally(() => {
      this.#duringRead = undefined;
    });
    this.#kvs = new Map([...reading.kvs].filter(([key]) => this.#hasSlots || !key.startsWith(this.#keys.scheduled)));
    for (const kv of reading.kvs.values()) kv.keep();
    this.#readAt = reading.revision;
    this.#releasedAt = reading.revision;
    this.#holder = reading.holder;
    for (const event of events) this.add(event);
    return reading;
  }

  add(event: WatchEvent): void {
    const { key, kv, revision, type } = event;
    const { queue, scheduled, manual } = this.#keys;
    this.#duringRead?.push(event);
    if (revision <= this.#readAt) return;
    if (key.startsWith(`${queue}/`)) {
      this.#releasedAt = revision;
      this.#holder = undefined;
    } else if (type === 'delete') this.#kvs.delete(key);
    else {
      // Keeps only the latest run of each kind, as a read does.
      const folder = [scheduled, manual].find((start) => key.startsWith(start));
      for (const other of this.#kvs.values())
        if (folder !== undefined && other.key.startsWith(folder) && other.modRevision < revision) this.#kvs.delete(other.key);
      this.#kvs.set(key, kv.keep());
    }
  }

  /** Parses the keys. New keys of the lock are not watched: a run without an end names its holder by its token. */
  parse(): Omit<Reading, 'revision'> {
    const problems: Problem[] = [];
    const job = storedJob(this.#keys, [...this.#kvs.values()], problems);
    const running = [job.manual[0], job.scheduled[0]].find((run) => run !== undefined && this.#hasLock(run));
    return { ...job, problems, holder: running === undefined ? this.#holder : { createRevision: BigInt(running.token) } };
  }

  #hasLock({ endedAt, token, request }: JobRun): boolean {
    const key = request === null ? this.#keys.record : this.#keys.manual + request.revision;
    // A token above the revision of its key was imported from another store.
    const writtenAt = this.#kvs.get(key)?.modRevision ?? 0n;
    return endedAt === null && BigInt(token) > this.#releasedAt && BigInt(token) <= writtenAt;
  }
}
