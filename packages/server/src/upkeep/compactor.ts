import type { Applier } from '../apply/apply.ts';
import type { Mvcc } from '../mvcc/mvcc.ts';
import type { Store } from '../storage/backend/store.ts';
import type { DiskRoom } from '../storage/disk-room.ts';
import type { Indexer } from './indexer.ts';
import { PacedJob, type PacedJobOptions, stepPauseMs } from './paced-job.ts';

export interface CompactorOptions extends PacedJobOptions {
  readonly mvcc: Mvcc;
  readonly applier: Pick<Applier, 'compactStep'>;
  readonly store: Store;
  readonly indexer: Pick<Indexer, 'hurry'>;
  readonly room: Pick<DiskRoom, 'isShort'>;
  /** 0: none. */
  readonly quotaBytes: number;
}

/** The member counts as busy if it applies this many changes between two checks: a thousand a second. */
const busyChanges = 50;
const checkMs = 50;
/** A busy member waits for more compacted rows until its database has grown by this share, or for this long. */
const growthShare = 1 / 3;
const waitMsMax = 60_000;
/** Share of the quota from which it does not wait. */
const urgentShare = 0.75;
/** Rows that the removal handles for each change applied meanwhile, so that it outruns any load. */
const rowsPerChange = 6;
const stepsPerTurnMax = 8;
/** Steps of removals that one commit takes, besides two rows for each change. They rewrite thousands of pages, and the log's flushes wait for the same disk. */
const stepsPerCommit = 12;
const commitCheckMs = 5;

/**
 * Removes compacted rows from storage in small steps, with time for requests between them. Progress is stored with the rows, so
 * the removal continues after a restart.
 *
 * Removing a few rows from each page of a large store costs as much as removing many. So a busy member collects the rows of several
 * compactions for one round.
 */
export class Compactor {
  readonly #options: CompactorOptions;
  readonly #job: PacedJob;
  /** The current round ends when the rows below this revision are removed. */
  #roundEnd = 0;
  /** Time and size of the database when the wait for the next round began. */
  #waitingSince: { readonly at: number; readonly bytes: number } | undefined;
  #changes = 0;
  /** The last commit that this job has asked for, with the numbers of removed versions and of changes until then. */
  #commit = { versions: 0, changes: 0, isDone: true };
  #waiters: { readonly revision: number; readonly resolve: () => void }[] = [];

  constructor(options: CompactorOptions) {
    this.#options = options;
    this.#job = new PacedJob(options, () => this.#step());
  }

  /** Starts the removal if there are compacted rows and it is not running. */
  wake(): void {
    if (!this.#options.mvcc.isCompacted) this.#job.wake(this.#waitingSince === undefined ? stepPauseMs : checkMs);
  }

  /** Removes the rows that are compacted now without waiting for more. */
  hurry(): void {
    const { compactRevision } = this.#options.mvcc;
    this.#beginRound(compactRevision + 1);
    this.#job.wake();
  }

  /** Resolves once all rows that were compacted before the call are removed, durably. */
  async done(): Promise<void> {
    const { mvcc, store } = this.#options;
    if (!mvcc.isCompacted) {
      this.hurry();
      await new Promise<void>((resolve) => this.#waiters.push({ revision: mvcc.compactRevision, resolve }));
    }
    await store.flush();
  }

  stop(): void {
    this.#job.stop();
  }

  #beginRound(end: number): void {
    this.#roundEnd = Math.max(this.#roundEnd, end);
    this.#waitingSince = undefined;
    this.#options.indexer.hurry(end - 1);
  }

  #step(): number | undefined {
    const { mvcc, applier } = this.#options;
    const changes = mvcc.counts.puts + mvcc.counts.deletes - this.#changes;
    this.#changes += changes;
    // A snapshot may have ended the round.
    this.#resolveWaiters();
    if (!mvcc.isCompacted && mvcc.removedBelow >= this.#roundEnd) {
      if (this.#waitsForMore(changes)) return checkMs;
      // Ending at the watermark saves writing the deferred rows early, if most of the compacted rows are below it.
      const { watermark } = mvcc.index;
      const isMostlyIndexed = 2 * watermark >= mvcc.removedBelow + mvcc.compactRevision;
      this.#beginRound(
        Math.max(mvcc.removedBelow + 1, Math.min(isMostlyIndexed ? watermark : Number.POSITIVE_INFINITY, mvcc.compactRevision)),
      );
    }
    if (!mvcc.isCompacted && mvcc.isCompactionHeld) return changes === 0 ? checkMs : stepPauseMs;
    const { stepRows } = mvcc.index;
    if (
      mvcc.compactedVersions - this.#commit.versions >= stepsPerCommit * stepRows + 2 * (this.#changes - this.#commit.changes) &&
      !this.#beginCommit()
    )
      return commitCheckMs;
    // A batch that began before the watermark is there would end at it, and another would have to pass the same pages.
    let steps = mvcc.index.watermark < this.#roundEnd - 1 ? 0 : Math.min(stepsPerTurnMax, 1 + (rowsPerChange * changes) / stepRows);
    for (; steps >= 1 && mvcc.removedBelow < this.#roundEnd; steps--) applier.compactStep(stepRows);
    this.#resolveWaiters();
    if (mvcc.removedBelow < this.#roundEnd) return stepPauseMs;
    this.#roundEnd = 0;
    this.#waitingSince = mvcc.isCompacted ? undefined : this.#now();
    return mvcc.isCompacted ? undefined : checkMs;
  }

  /** Returns false if the last commit is still in progress. */
  #beginCommit(): boolean {
    const { mvcc, store } = this.#options;
    if (!this.#commit.isDone) return false;
    const commit = { versions: mvcc.compactedVersions, changes: this.#changes, isDone: false };
    this.#commit = commit;
    // The store reports a failed commit itself, and ends the member.
    store.flush().then(
      () => Object.assign(commit, { isDone: true }),
      () => undefined,
    );
    return true;
  }

  #resolveWaiters(): void {
    const { removedBelow } = this.#options.mvcc;
    const waiters = this.#waiters;
    this.#waiters = waiters.filter(({ revision }) => removedBelow <= revision);
    for (const { revision, resolve } of waiters) if (removedBelow > revision) resolve();
  }

  #now(): { readonly at: number; readonly bytes: number } {
    return { at: this.#options.runtime.monotonic(), bytes: this.#options.store.size().inUse };
  }

  #waitsForMore(changes: number): boolean {
    const { runtime, mvcc, store, room, quotaBytes } = this.#options;
    const bytes = store.size().inUse;
    const needsSpace = room.isShort || (quotaBytes > 0 && bytes >= urgentShare * quotaBytes);
    if (mvcc.index.format === 1 || changes < busyChanges || needsSpace) return false;
    this.#waitingSince ??= this.#now();
    return bytes < (1 + growthShare) * this.#waitingSince.bytes && runtime.monotonic() - this.#waitingSince.at < waitMsMax;
  }
}
