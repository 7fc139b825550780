import type { Applier } from '../apply/apply.ts';
import type { Mvcc } from '../mvcc/mvcc.ts';
import { refusal } from '../refusal.ts';
import type { BufferedStore } from '../storage/backend/buffered-store.ts';
import { PacedJob, type PacedJobOptions, stepPauseMs } from './paced-job.ts';

export interface IndexerOptions extends PacedJobOptions {
  readonly mvcc: Mvcc;
  readonly applier: Pick<Applier, 'maintain'>;
  readonly store: BufferedStore;
}

interface Waiter {
  readonly isDone: () => boolean;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

/** Time without a write after which all deferred rows are written, as a multiple of the store's delay: 5 seconds by default. */
const idleFlushDelays = 25;

/**
 * Does the work on the index of keys that writes do not pay for themselves: writes deferred rows when the member is idle or somebody
 * needs them.
 */
export class Indexer {
  readonly #options: IndexerOptions;
  readonly #job: PacedJob;
  readonly #idleMs: number;
  /** The watermark has to reach this revision. */
  #wantedRevision = 0;
  /** The revision at the last check for writes, and the time of that check. */
  #seen = { revision: -1, at: 0 };
  #waiters: Waiter[] = [];
  #isStopped = false;

  constructor(options: IndexerOptions) {
    this.#options = options;
    this.#job = new PacedJob(options, () => this.#step());
    this.#idleMs = Math.max(stepPauseMs, idleFlushDelays * options.store.bounds.flushDelayMs);
  }

  start(): void {
    const { index } = this.#options.mvcc;
    index.onWork(() => this.#job.wake(index.isBehind || this.#waiters.length > 0 ? stepPauseMs : this.#idleMs / 5));
    this.#job.wake();
  }

  /** Writes the deferred rows up to a revision without delay. */
  hurry(revision: number): void {
    this.#wantedRevision = Math.max(this.#wantedRevision, revision);
    this.#job.wake();
  }

  /** Resolves once the store has the rows that are deferred now. They are durable after its next flush. */
  drain(): Promise<void> {
    const { index, revision } = this.#options.mvcc;
    if (index.watermark >= revision) return Promise.resolve();
    this.hurry(revision);
    return this.#until(() => index.watermark >= revision);
  }

  /** Stops the job, and passes the deferred rows to the store, so that the next start has nothing to read again. */
  async close(): Promise<void> {
    const { runtime, mvcc, applier, store } = this.#options;
    this.stop();
    // The store's last commit takes them all. After a very large deletion, they may not fit into memory.
    const isTooLarge = mvcc.index.deferredRows > store.bounds.deferredChanges;
    if (store.isFull || store.isEntryOpen || isTooLarge) return;
    while (mvcc.index.watermark <= mvcc.revision) {
      applier.maintain(() => mvcc.index.writeDeferred());
      await new Promise<void>((resolve) => runtime.endOfTurn(resolve));
    }
  }

  stop(): void {
    this.#isStopped = true;
    this.#job.stop();
    for (const { reject } of this.#waiters.splice(0)) reject(refusal('server-stopped'));
  }

  #until(isDone: () => boolean): Promise<void> {
    if (this.#isStopped) return Promise.reject(refusal('server-stopped'));
    this.#job.wake();
    return new Promise((resolve, reject) => this.#waiters.push({ isDone, resolve, reject }));
  }

  #step(): number | undefined {
    const { mvcc, applier } = this.#options;
    const { index } = mvcc;
    const isIdle = this.#isIdle();
    const isDeferring = index.watermark <= mvcc.revision;
    const isWriting = isDeferring && (isIdle || index.isBehind || index.watermark < this.#wantedRevision);
    if (isWriting) applier.maintain(() => index.writeDeferred());
    const waiters = this.#waiters;
    this.#waiters = waiters.filter(({ isDone }) => !isDone());
    for (const waiter of waiters) if (!this.#waiters.includes(waiter)) waiter.resolve();
    if (isWriting) return stepPauseMs;
    return isDeferring ? this.#idleMs / 5 : undefined;
  }

  #isIdle(): boolean {
    const { runtime, mvcc } = this.#options;
    const now = runtime.monotonic();
    if (mvcc.revision !== this.#seen.revision) this.#seen = { revision: mvcc.revision, at: now };
    return now - this.#seen.at >= this.#idleMs;
  }
}
