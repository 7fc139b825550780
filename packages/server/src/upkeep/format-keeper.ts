import type { Runtime } from '@conclave/wire';
import { formatAt } from '../apply/entry.ts';
import type { MemberTable } from '../membership/member-table.ts';
import type { KeyIndex } from '../mvcc/key-index.ts';
import { RetryLog } from '../retry-log.ts';
import type { FormatMark } from '../storage/format-mark.ts';
import type { Indexer } from './indexer.ts';

export interface FormatKeeperOptions {
  readonly runtime: Runtime;
  readonly members: Pick<MemberTable, 'clusterVersion' | 'listen'>;
  readonly index: Pick<KeyIndex, 'format'>;
  readonly indexer: Pick<Indexer, 'raiseFormat'>;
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
 * Converts this member's data to format 2 once the cluster version allows it. FORMAT rises before the rows are converted, so an older
 * release never opens rows that it would misread.
 */
export class FormatKeeper {
  readonly #options: FormatKeeperOptions;
  readonly #retries: RetryLog;
  #isConverting = false;
  #endPause: (() => void) | undefined;
  #hasWarnedOfRoom = false;
  #isStopped = false;

  constructor(options: FormatKeeperOptions) {
    this.#options = options;
    this.#retries = new RetryLog(options.runtime, 'could not change the format of the data dir; retrying');
    options.members.listen(() => void this.#convert());
    void this.#convert();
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

  #isDue(): boolean {
    const { members, index, mark } = this.#options;
    if (members.clusterVersion === undefined || this.#isStopped) return false;
    return formatAt(members.clusterVersion.entryVersion) === 2 && !(mark.isRaised && index.format === 2);
  }

  async #convert(): Promise<void> {
    const { indexer, mark } = this.#options;
    if (this.#isConverting) return;
    this.#isConverting = true;
    // Leaves the apply or the reload that called the listener.
    await Promise.resolve();
    while (this.#isDue()) {
      try {
        if (this.lacksRoom()) {
          await this.#pause();
          continue;
        }
        await mark.raise();
        await indexer.raiseFormat();
        this.#retries.reset();
      } catch (error) {
        if (this.#isStopped) break;
        this.#retries.failed(error);
        await this.#pause();
      }
    }
    this.#isConverting = false;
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
