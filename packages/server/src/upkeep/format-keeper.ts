import type { Runtime } from '@conclave/wire';
import { formatAt } from '../apply/entry.ts';
import type { MemberTable } from '../membership/member-table.ts';
import type { DataFormat } from '../mvcc/format-converter.ts';
import type { KeyIndex } from '../mvcc/key-index.ts';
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
  /** Bytes in use in the database, and free on its disk. */
  readonly usedBytes: () => number;
  readonly freeBytes: () => number;
}

/** Pause after the file FORMAT could not be written, or the disk had no room. */
const retryMs = 5_000;
/**
 * Space that a conversion needs besides a copy of the database: as a multiple of the database, and at most. The backend reserves
 * several times the pages that a commit changes, and the log keeps growing.
 */
const reserveFactor = 4;
const reserveBytesMax = 128 * 2 ** 20;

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
  #hasWarnedOfRoom = false;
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

  /** Returns true if the rows have format 1, and converting them could fill the disk. Warns at the beginning of such a time. */
  lacksRoom(): boolean {
    const { runtime, index, usedBytes, freeBytes } = this.#options;
    if (index.format === 2) return false;
    const used = usedBytes();
    const needed = used + Math.min(reserveFactor * used, reserveBytesMax);
    const free = freeBytes();
    if (free < needed && !this.#hasWarnedOfRoom) {
      runtime.log.warn(
        { code: 'CONCLAVE_UPGRADE_WAITING' },
        `the data keeps format 1 for now: its conversion needs ${needed} free bytes, and the disk has ${free}. The member works, and converts its data once you have freed the space`,
      );
    }
    this.#hasWarnedOfRoom = free < needed;
    return free < needed;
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
    const { indexer, mark } = this.#options;
    // Leaves the apply or the reload that called the listener.
    await Promise.resolve();
    for (let format = this.#dueFormat(); format !== undefined; format = this.#dueFormat()) {
      try {
        if (format === 2 && this.lacksRoom()) {
          await this.#pause();
          continue;
        }
        if (format === 2) await mark.raise();
        const isDurable = await indexer.setFormat(format);
        if (format === 1 && isDurable) await mark.lower();
        this.#retries.reset();
      } catch (error) {
        if (this.#isStopped) break;
        this.#retries.failed(error, { format });
        await this.#pause();
      }
    }
    this.#converting = undefined;
  }

  #pause(): Promise<void> {
    return new Promise((resolve) => {
      const timer = this.#options.runtime.timer(retryMs, resolve, { background: true });
      this.#endPause = () => {
        timer.cancel();
        resolve();
      };
    });
  }
}
