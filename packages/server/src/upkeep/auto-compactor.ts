import { CompactionRequest } from '@conclave/protocol';
import type { Runtime, Timer } from '@conclave/wire';
import type { Applied } from '../apply/apply.ts';
import { RetryLog } from '../retry-log.ts';
import type { MemberSettings } from '../settings.ts';

export interface AutoCompactorOptions {
  readonly runtime: Runtime;
  readonly settings: Pick<MemberSettings, 'autoCompactionMode' | 'autoCompactionRetention'>;
  readonly mvcc: { readonly revision: number; readonly compactRevision: number };
  readonly replica: { readonly isLeader: boolean; propose(kind: 'compaction', body: Uint8Array): Promise<Applied> };
}

/** Milliseconds between compactions in mode `revision`. */
const revisionModeIntervalMs = 5 * 60 * 1000;
/** Longest period of mode `periodic`, in milliseconds. */
const periodMaxMs = 60 * 60 * 1000;
/** Times per period at which mode `periodic` records the revision and compacts. */
const recordsPerPeriod = 10;

/**
 * Compacts history that is older than the retention. The leader proposes a normal compaction, so all members drop the same
 * history.
 *
 * Mode `revision` keeps the newest `autoCompactionRetention` revisions and compacts every five minutes. Mode `periodic` keeps the
 * revisions of the last `autoCompactionRetention` milliseconds. For that, every member records its revision ten times per period
 * (the retention, but at most an hour), so a new leader knows which revision to compact. The leader compacts at each record. etcd does
 * that once a period, which keeps up to twice the history, and removes half of it in one burst.
 */
export class AutoCompactor {
  readonly #options: AutoCompactorOptions;
  /** Recorded revisions of mode `periodic`, oldest first. */
  readonly #records: number[] = [];
  readonly #retries: RetryLog;
  #lastRevision = 0;
  #timer: Timer | undefined;
  #isStopped = false;

  constructor(options: AutoCompactorOptions) {
    this.#options = options;
    this.#retries = new RetryLog(options.runtime, 'could not compact the history; retrying later');
    if (options.settings.autoCompactionRetention > 0) this.#arm();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #arm(): void {
    if (this.#isStopped) return;
    this.#timer = this.#options.runtime.timer(this.#intervalMs, () => this.#check(), { background: true });
  }

  get #intervalMs(): number {
    const { autoCompactionMode, autoCompactionRetention } = this.#options.settings;
    return autoCompactionMode === 'revision' ? revisionModeIntervalMs : Math.min(autoCompactionRetention, periodMaxMs) / recordsPerPeriod;
  }

  #check(): void {
    const revision = this.#options.settings.autoCompactionMode === 'revision' ? this.#beyondRevisions() : this.#beyondPeriod();
    if (revision === undefined || revision <= 0 || revision === this.#lastRevision || !this.#options.replica.isLeader) {
      this.#retries.reset();
      this.#arm();
    } else void this.#compact(revision).finally(() => this.#arm());
  }

  #beyondRevisions(): number {
    return this.#options.mvcc.revision - this.#options.settings.autoCompactionRetention;
  }

  #beyondPeriod(): number | undefined {
    const { settings, mvcc } = this.#options;
    // Rounds up, so that the oldest record is at least as old as the retention. The margin absorbs an error of the division.
    const kept = Math.ceil(settings.autoCompactionRetention / this.#intervalMs - 1e-9) + 1;
    this.#records.push(mvcc.revision);
    if (this.#records.length > kept) this.#records.shift();
    return this.#records.length === kept ? this.#records[0] : undefined;
  }

  async #compact(revision: number): Promise<void> {
    const { runtime, mvcc, replica } = this.#options;
    try {
      const applied = await replica.propose('compaction', CompactionRequest.encode({ revision }));
      // A refusal is fine if a client has compacted further.
      if (applied.kind === 'failed' && mvcc.compactRevision < revision) throw applied.error;
      this.#retries.reset();
      this.#lastRevision = revision;
      runtime.log.info({ revision }, 'compacted history older than the retention');
    } catch (error) {
      this.#retries.failed(error, { revision });
    }
  }
}
