import { isError, type Runtime, type Timer } from '@conclave/wire';
import type { Store } from '../storage/backend/store.ts';
import type { Fatal } from '../storage/contract.ts';

export interface PacedJobOptions {
  readonly runtime: Runtime;
  readonly store: Pick<Store, 'isFull' | 'onRoom' | 'isEntryOpen' | 'onEntryEnd'>;
  readonly fatal: Fatal;
}

/** Milliseconds between the steps of a job that has work. */
export const stepPauseMs = 1;

/** Runs the steps of a job that writes to the store, with time for requests between them. A step that throws ends the member. */
export class PacedJob {
  readonly #options: PacedJobOptions;
  readonly #step: () => number | undefined;
  #timer: Timer | undefined;
  /** Pause of the step that is planned; infinite if there is none. */
  #pauseMs = Number.POSITIVE_INFINITY;
  #isStopped = false;

  /** @param step - returns the milliseconds until the next step, or undefined if the job sleeps until {@link wake} */
  constructor(options: PacedJobOptions, step: () => number | undefined) {
    this.#options = options;
    this.#step = step;
  }

  /** Plans a step, unless one with a pause no longer than this is planned. */
  wake(pauseMs: number = stepPauseMs): void {
    if (this.#isStopped || pauseMs >= this.#pauseMs) return;
    this.#timer?.cancel();
    this.#pauseMs = pauseMs;
    this.#timer = this.#options.runtime.timer(pauseMs, () => this.#turn(), { background: true });
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #turn(): void {
    const { runtime, store, fatal } = this.#options;
    if (this.#isStopped) return;
    if (store.isEntryOpen) {
      this.#pauseMs = 0;
      // Without a pause, or a row of long entries would leave the job no turn.
      store.onEntryEnd(() => runtime.endOfTurn(() => this.#turn()));
      return;
    }
    if (store.isFull) {
      this.#pauseMs = 0;
      store.onRoom(() => {
        this.#pauseMs = Number.POSITIVE_INFINITY;
        this.wake();
      });
      return;
    }
    this.#pauseMs = Number.POSITIVE_INFINITY;
    try {
      const pauseMs = this.#step();
      if (pauseMs !== undefined) this.wake(pauseMs);
    } catch (cause) {
      this.stop();
      try {
        fatal(isError(cause) ? cause : new Error(String(cause)));
      } catch {
        // `fatal` has reported the cause. It throws to unwind its callers, and this is the outermost one.
      }
    }
  }
}
