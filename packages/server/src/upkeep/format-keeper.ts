import type { Runtime } from '@conclave/wire';
import { formatAt } from '../apply/entry.ts';
import type { MemberTable } from '../membership/member-table.ts';
import type { DataFormat, KeyIndex } from '../mvcc/key-index.ts';
import { refusal } from '../refusal.ts';
import { RetryLog } from '../retry-log.ts';
import type { FormatMark } from '../storage/format-mark.ts';
import type { Indexer } from './indexer.ts';

export interface FormatKeeperOptions {
  readonly runtime: Runtime;
  readonly members: Pick<MemberTable, 'clusterVersion' | 'listen'>;
  readonly index: Pick<KeyIndex, 'format' | 'convertsTo'>;
  readonly indexer: Pick<Indexer, 'setFormat' | 'abandonUnless' | 'drain'>;
  readonly mark: FormatMark;
}

/** Pause after the file FORMAT could not be written. */
const retryMs = 5_000;

/**
 * Keeps this member's data in the format of the cluster version. FORMAT rises before the rows are converted, and falls after they
 * are converted back, so an older release never opens rows that it would misread.
 */
export class FormatKeeper {
  readonly #options: FormatKeeperOptions;
  readonly #retries: RetryLog;
  /** Resolves when the data has the format that is due. Undefined while no conversion runs. */
  #converting: Promise<void> | undefined;
  #endPause: (() => void) | undefined;
  #isStopped = false;

  constructor(options: FormatKeeperOptions) {
    this.#options = options;
    this.#retries = new RetryLog(options.runtime, 'could not change the format of the data dir; retrying');
    options.members.listen(() => this.#check());
    this.#check();
  }

  /** Resolves once the rows and FORMAT durably have the format of the cluster version. Rejects with `server-stopped`. */
  async settled(): Promise<void> {
    await this.#converting;
    if (this.#isStopped) throw refusal('server-stopped');
  }

  /** Resolves when a snapshot can be opened: every member can read the rows, and its receiver has few to index. */
  async prepareSnapshot(): Promise<void> {
    const { index, indexer } = this.#options;
    if (index.format === 2 && this.#dueFormat() === 1) await this.settled();
    await indexer.drain();
  }

  stop(): void {
    this.#isStopped = true;
    this.#endPause?.();
  }

  /** Returns undefined if the data has the format of the cluster version, or if there is no such version. */
  #dueFormat(): DataFormat | undefined {
    const { members, index, mark } = this.#options;
    if (members.clusterVersion === undefined || this.#isStopped) return undefined;
    const format = formatAt(members.clusterVersion.entryVersion);
    return mark.format === format && index.format === format && index.convertsTo !== 1 ? undefined : format;
  }

  #check(): void {
    const { members, indexer } = this.#options;
    // A cancelled downgrade must not grow the database any further.
    if (members.clusterVersion !== undefined) indexer.abandonUnless(formatAt(members.clusterVersion.entryVersion));
    this.#converting ??= this.#convert();
  }

  async #convert(): Promise<void> {
    const { runtime, indexer, mark } = this.#options;
    // Leaves the apply or the reload that called the listener.
    await Promise.resolve();
    for (let format = this.#dueFormat(); format !== undefined; format = this.#dueFormat()) {
      try {
        if (format === 2) await mark.raise();
        await indexer.setFormat(format);
        if (format === 1) await mark.lower();
        this.#retries.reset();
      } catch (error) {
        if (this.#isStopped) break;
        this.#retries.failed(error, { format });
        await new Promise<void>((resolve) => {
          const timer = runtime.timer(retryMs, resolve, { background: true });
          this.#endPause = () => {
            timer.cancel();
            resolve();
          };
        });
      }
    }
    this.#converting = undefined;
  }
}
