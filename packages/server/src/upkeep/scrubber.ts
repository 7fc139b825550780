import { CallSlicer } from '../api/call-slicer.ts';
import { checkIndex } from '../mvcc/check-index.ts';
import { inSlices } from '../mvcc/slicer.ts';
import type { BufferedStore } from '../storage/backend/buffered-store.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import { PacedJob, type PacedJobOptions } from './paced-job.ts';

export interface ScrubberOptions extends PacedJobOptions {
  readonly store: PacedJobOptions['store'] & Pick<BufferedStore, 'scrub' | 'committed' | 'isReadable'>;
}

/** Milliseconds between two steps, each of which takes about one, and between two passes. */
const stepPauseMs = 250;
const passPauseMs = 30_000;

/** Reads the whole database again and again, slowly, to find damage in rows that nobody asks for. Damage ends the member. */
export class Scrubber {
  readonly #options: ScrubberOptions;
  readonly #job: PacedJob;
  readonly #call = { isCancelled: false };
  #pass: Iterator<void> | undefined;
  #check: Promise<boolean> | undefined;

  constructor(options: ScrubberOptions) {
    this.#options = options;
    this.#job = new PacedJob(options, () => this.#step());
    this.#job.wake(passPauseMs);
  }

  /** Makes a pass at full pace, and checks the index against the history. Resolves to true if the data has passed. Never rejects. */
  check(): Promise<boolean> {
    this.#check ??= this.#checkAll()
      .catch((err: unknown) => {
        if (!this.#call.isCancelled)
          this.#options.runtime.log.warn({ code: 'CONCLAVE_UPKEEP_FAILING', err }, 'could not check the database. Check its disk');
        return false;
      })
      .finally(() => {
        this.#check = undefined;
      });
    return this.#check;
  }

  stop(): void {
    this.#call.isCancelled = true;
    this.#job.stop();
  }

  #step(): number {
    this.#pass ??= this.#options.store.scrub();
    if (this.#pass.next().done !== true) return stepPauseMs;
    this.#pass = undefined;
    return passPauseMs;
  }

  async #checkAll(): Promise<boolean> {
    const { runtime, store, fatal } = this.#options;
    const slicer = new CallSlicer(runtime, this.#call);
    await inSlices(store.scrub(), slicer);
    if (this.#call.isCancelled || !store.isReadable) return false;
    const view = store.committed();
    try {
      await inSlices(checkIndex(view), slicer);
      return true;
    } catch (error) {
      if (error instanceof StateCorruptionError) fatal(error);
      throw error;
    } finally {
      view.close();
    }
  }
}
