import { StatusCode } from '@conclave/protocol';
import { isError, type Runtime, StatusError } from '@conclave/wire';
import { outcomeTrailer, refusal } from '../refusal.ts';
import type { BufferedStore } from '../storage/backend/buffered-store.ts';
import { type DiskRoom, isFullDisk } from '../storage/disk-room.ts';
import type { Compactor } from './compactor.ts';

export interface DefragmenterOptions {
  readonly runtime: Runtime;
  readonly store: Pick<BufferedStore, 'defragment' | 'size'>;
  readonly compactor: Pick<Compactor, 'done'>;
  readonly room: Pick<DiskRoom, 'isShort'>;
}

/** Shrinks the member's database file on request, one run at a time. A run continues when its callers give up. */
export class Defragmenter {
  /** True while the database is being copied. */
  isRunning = false;
  readonly #options: DefragmenterOptions;
  /** Resolves when the runs so far have ended. Never rejects. */
  #idle: Promise<void> = Promise.resolve();
  /** The run that has not begun yet. Callers share it: the current one may have passed rows that they have compacted since. */
  #next: Promise<void> | undefined;
  #isStopped = false;

  constructor(options: DefragmenterOptions) {
    this.#options = options;
  }

  /** Resolves once the space of everything that was compacted before the call is returned. Rejects with StatusError. */
  run(): Promise<void> {
    // Without space, the removal of compacted rows would wait indefinitely.
    if (this.#options.room.isShort) return Promise.reject(noRoom('the disk is full'));
    this.#next ??= this.#idle.then(async () => {
      this.#next = undefined;
      await this.#options.compactor.done();
      await this.#shrink();
    });
    this.#idle = this.#next.catch(() => {
      // The callers receive the error. Here only the end matters.
    });
    return this.#next;
  }

  /** Shrinks the file of a starting member if at least `thresholdBytes` of it are unused; 0: never. */
  async runAtStart(thresholdBytes: number): Promise<void> {
    if (thresholdBytes === 0) return;
    const { total, inUse } = this.#options.store.size();
    if (total - inUse < thresholdBytes) return;
    await this.#shrink().catch((err: unknown) => {
      this.#options.runtime.log.warn({ code: 'CONCLAVE_UPKEEP_FAILING', err }, 'the member starts without defragmenting its database');
    });
  }

  stop(): void {
    this.#isStopped = true;
  }

  async #shrink(): Promise<void> {
    const { runtime, store } = this.#options;
    if (this.#isStopped) throw refusal('server-stopped');
    const startedAt = runtime.monotonic();
    this.isRunning = true;
    try {
      const { total, inUse } = store.size();
      runtime.log.info({ 'size-bytes': total, 'in-use-bytes': inUse }, 'defragmenting the database');
      await store.defragment();
      // A closed store has no size.
      if (this.#isStopped) return;
      const tookMs = Math.round(runtime.monotonic() - startedAt);
      runtime.log.info({ 'size-bytes': store.size().total, 'took-ms': tookMs }, 'defragmented the database');
    } catch (error) {
      if (this.#isStopped) throw refusal('server-stopped');
      const reason = isError(error) ? error.message : String(error);
      runtime.log.warn({ error: reason }, 'could not defragment the database');
      throw isFullDisk(error) ? noRoom(reason) : new StatusError(StatusCode.INTERNAL, `cannot defragment: ${reason}`);
    } finally {
      this.isRunning = false;
    }
  }
}

function noRoom(reason: string): StatusError {
  const message = `cannot defragment: ${reason}; free enough disk space for a copy of the data in use`;
  return new StatusError(StatusCode.FAILED_PRECONDITION, message, { [outcomeTrailer]: 'not-applied' });
}
