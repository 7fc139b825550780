import { getHeapStatistics } from 'node:v8';
import { MemberLimits } from '@conclave/protocol';
import type { Runtime, Timer } from '@conclave/wire';
import type { Applied, Applier } from '../apply/apply.ts';
import type { Replica } from '../replica/replica.ts';
import { RetryLog } from '../retry-log.ts';
import { countMax } from '../settings.ts';

export interface LimitPublisherOptions {
  readonly runtime: Runtime;
  readonly memberId: bigint;
  /** 0: as many as fit into the heap. */
  readonly maxDeleteKeys: number;
  /** Returns the bytes in use in the database. */
  readonly usedBytes: () => number;
  readonly applier: Pick<Applier, 'deleteLimit' | 'allows'>;
  readonly replica: Pick<Replica<Applied>, 'propose'>;
}

const checkMs = 1_000;
/** Heap that a deleted key of ordinary length takes until its entry is stored. */
const heapBytesPerKey = 1280;
/** Part of the heap for new objects and for the member's other work. */
const heapReserveBytes = 96 * 1024 * 1024;
const defaultKeysMin = 10_000;
/** Far less than any key takes in the database. */
const storedBytesPerKey = 16;

/**
 * Puts this member's `--max-delete-keys` through the log whenever the applied state has another value for it. The default is
 * first published when the database approaches that many keys: until then, deletions need not count their keys.
 */
export class LimitPublisher {
  readonly #options: LimitPublisherOptions;
  readonly #maxKeys: number;
  readonly #retries: RetryLog;
  #published: number | undefined;
  #timer: Timer | undefined;
  #isProposing = false;
  #isStopped = false;

  constructor(options: LimitPublisherOptions) {
    this.#options = options;
    this.#retries = new RetryLog(options.runtime, 'could not publish --max-delete-keys; retrying');
    this.#maxKeys = options.maxDeleteKeys || keysWithinHeap();
    options.applier.deleteLimit.listen(() => this.#stateChanged());
    this.#stateChanged();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #stateChanged(): void {
    this.#published = this.#options.applier.deleteLimit.of(this.#options.memberId);
    this.#checkIn(0);
  }

  #checkIn(delayMs: number): void {
    const { runtime, applier } = this.#options;
    this.#timer?.cancel();
    if (this.#isStopped || this.#isProposing || this.#published === this.#maxKeys || !applier.allows('memberLimits')) return;
    this.#timer = runtime.timer(delayMs, () => void this.#check(), { background: true });
  }

  async #check(): Promise<void> {
    const { replica, maxDeleteKeys, usedBytes } = this.#options;
    this.#isProposing = true;
    try {
      if (maxDeleteKeys > 0 || this.#published !== undefined || usedBytes() >= this.#maxKeys * storedBytesPerKey) {
        await replica.propose('memberLimits', MemberLimits.encode({ maxDeleteKeys: this.#maxKeys }));
      }
      this.#retries.reset();
    } catch (error) {
      this.#retries.failed(error);
    }
    this.#isProposing = false;
    this.#checkIn(checkMs);
  }
}

function keysWithinHeap(): number {
  const keys = Math.floor((getHeapStatistics().heap_size_limit - heapReserveBytes) / heapBytesPerKey);
  return Math.min(countMax, Math.max(defaultKeysMin, keys));
}
