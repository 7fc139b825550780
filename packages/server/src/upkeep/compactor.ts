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
/** Checks in a row that end a wait if they find the member not busy. A single one may only have met a slow flush. */
const quietChecksMin = 5;
/** A busy member waits for more compacted rows until its database has grown by this share, or for this long. */
const growthShare = 1 / 2;
const waitMsMax = 60_000;
/** Share of the quota from which it does not wait. */
const urgentShare = 0.75;
/** Rows that the removal handles for each change applied meanwhile, so that it outruns any load. */
const rowsPerChange = 6;
const stepsPerTurnMax = 8;
/**
 * Steps of removals that one commit takes, besides those for the changes meanwhile. A larger commit would delay the flushes of the
 * write-ahead log, which use the same disk. It could also fill the store, and writes would then wait. And LMDB never
 * returns the memory of its largest commit.
 */
const stepsPerCommit = 12;
const versionsPerChange = 2;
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
  /** The rows below this revision are removed without waiting. */
  #hurriedEnd = 0;
  /** Time and size of the database when the wait for the next round began. */
  #waitingSince: { readonly at: number; readonly bytes: number } | undefined;
  #changes = 0;
  #quietChecks = 0;
  /** The next commit, with the numbers of removals and of changes when this job began to fill it. */
  #commit = { generation: -1, versions: 0, rows: 0, changes: 0, isRequested: false };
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
  #hurry(): void {
    const { compactRevision } = this.#options.mvcc;
    this.#hurriedEnd = compactRevision + 1;
    this.#beginRound(this.#hurriedEnd);
    this.#job.wake();
  }

  /** Resolves once all rows that were compacted before the call are removed, durably. */
  async done(): Promise<void> {
    const { mvcc, store } = this.#options;
    if (!mvcc.isCompacted) {
      this.#hurry();
      await new Promise<void>((resolve) => this.#waiters.push({ revision: mvcc.compactRevision, resolve }));
    }
    await store.flush();
  }

  stop(): void {
    this.#job.stop();
  }

  get #allChanges(): number {
    const { puts, deletes } = this.#options.mvcc.counts;
    return puts + deletes;
  }

  #beginRound(end: number): void {
    this.#roundEnd = Math.max(this.#roundEnd, end);
    this.#waitingSince = undefined;
    this.#options.indexer.hurry(end - 1);
  }

  #step(): number | undefined {
    const { mvcc } = this.#options;
    const changes = this.#allChanges - this.#changes;
    this.#changes += changes;
    // A snapshot may have ended the round.
    this.#resolveWaiters();
    if (!mvcc.isCompacted && mvcc.removedBelow >= this.#roundEnd) {
      if (this.#waitsForMore(changes)) return checkMs;
      this.#beginRound(this.#nextRoundEnd());
    }
    if (!mvcc.isCompacted && mvcc.isCompactionHeld) return changes === 0 ? checkMs : stepPauseMs;
    if (!this.#fitsIntoCommit()) return commitCheckMs;
    // A batch that began before the watermark is there would end at it, and another would have to pass the same pages.
    if (mvcc.index.watermark >= this.#roundEnd - 1) this.#remove(changes);
    this.#resolveWaiters();
    if (mvcc.removedBelow < this.#roundEnd) return stepPauseMs;
    this.#roundEnd = 0;
    this.#waitingSince = mvcc.isCompacted ? undefined : this.#now();
    return mvcc.isCompacted ? undefined : checkMs;
  }

  /** Ends the round at the watermark if most of the compacted rows are below it, which saves writing the deferred rows early. */
  #nextRoundEnd(): number {
    const { index, removedBelow, compactRevision } = this.#options.mvcc;
    const isMostlyIndexed = 2 * index.watermark >= removedBelow + compactRevision;
    return Math.max(removedBelow + 1, isMostlyIndexed ? Math.min(index.watermark, compactRevision) : compactRevision);
  }

  #remove(changes: number): void {
    const { mvcc, applier } = this.#options;
    const { stepRows } = mvcc.index;
    const before = mvcc.removedBelow;
    const steps = Math.min(stepsPerTurnMax, Math.floor(1 + (rowsPerChange * changes) / stepRows));
    for (let step = 0; step < steps && mvcc.removedBelow === before && before < this.#roundEnd; step++) applier.compactStep(stepRows);
    // A small rest after a batch is left to the next round.
    const after = mvcc.removedBelow;
    if (2 * (this.#roundEnd - after) < after - before) this.#roundEnd = this.#hurriedEnd;
  }

  /** Returns true if the next commit takes more removals. Otherwise, asks for it to begin. */
  #fitsIntoCommit(): boolean {
    const { mvcc, store } = this.#options;
    const { compactedVersions: versions, compactedRows: rows } = mvcc;
    const { generation } = store;
    if (generation !== this.#commit.generation) this.#commit = { generation, versions, rows, changes: this.#changes, isRequested: false };
    const commit = this.#commit;
    const fits = (removed: number, perChange: number): boolean =>
      removed < stepsPerCommit * mvcc.index.stepRows + perChange * (this.#changes - commit.changes);
    if (fits(versions - commit.versions, versionsPerChange) && fits(rows - commit.rows, rowsPerChange)) return true;
    // The store reports a failed commit itself, and ends the member.
    if (!commit.isRequested) store.flush().catch(() => undefined);
    commit.isRequested = true;
    // Unless another is in progress, the commit has begun, and the one after it is empty.
    return store.generation !== generation && this.#fitsIntoCommit();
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
    const { runtime, store, room, quotaBytes } = this.#options;
    const bytes = store.size().inUse;
    const needsSpace = room.isShort || (quotaBytes > 0 && bytes >= urgentShare * quotaBytes);
    this.#quietChecks = changes < busyChanges ? this.#quietChecks + 1 : 0;
    const isQuiet = this.#quietChecks >= (this.#waitingSince === undefined ? 1 : quietChecksMin);
    if (isQuiet || needsSpace) return false;
    // The size falls with the commits that follow a round.
    const since = this.#waitingSince ?? this.#now();
    this.#waitingSince = { at: since.at, bytes: Math.min(since.bytes, bytes) };
    return bytes < (1 + growthShare) * this.#waitingSince.bytes && runtime.monotonic() - this.#waitingSince.at < waitMsMax;
  }
}
