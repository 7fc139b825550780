import { isError, type Runtime } from '@conclave/wire';
import type { Fatal } from '../storage/contract.ts';

export interface LoopOptions {
  readonly runtime: Runtime;
  /** Does one round of pending work. @returns whether more is pending */
  readonly round: () => boolean;
  /** Called when no work is pending, or when the event loop gets its turn. */
  readonly onRest: () => void;
  /** Called once, when the loop has ended. */
  readonly onEnd: () => void;
  readonly fatal: Fatal;
}

/** Longest time spent in rounds before the event loop gets a turn. A single round may take longer. */
const sliceMs = 2;

/**
 * Runs all of a replica's work, one piece at a time, each followed by rounds until nothing is pending. An exception in it ends the member: it means
 * that the log, the state machine or raft has broken its contract.
 */
export class Loop {
  readonly #options: LoopOptions;
  #state: 'new' | 'running' | 'ended' = 'new';
  #isTurnQueued = false;
  #isInBurst = false;
  #isInRounds = false;

  constructor(options: LoopOptions) {
    this.#options = options;
  }

  get isNew(): boolean {
    return this.#state === 'new';
  }
  get hasEnded(): boolean {
    return this.#state === 'ended';
  }

  start(): void {
    if (this.#state !== 'new') throw new Error('a replica is started once');
    this.#state = 'running';
  }

  /** Ends the loop. Work that was postponed never runs. Idempotent. */
  end(): void {
    if (this.#state === 'ended') return;
    this.#state = 'ended';
    this.#options.onEnd();
  }

  /** Runs `work` now, followed by rounds. Inside the loop (for a log that is durable at once) and before the start, it only runs `work`. */
  readonly run = (work: () => void): void => {
    if (this.#isInRounds || this.#state === 'new') work();
    else if (this.#attempt(work)) this.#rounds();
  };

  /**
   * Like {@link run}, for work that arrives in bursts: the packets of one read, the appends of one flush. Rounds follow once, after the current
   * callback, unless they are already due at the end of the turn.
   */
  take(work: () => void): void {
    if (this.#isInRounds) {
      work();
    } else if (this.#attempt(work) && !this.#isTurnQueued && !this.#isInBurst) {
      this.#isInBurst = true;
      void Promise.resolve().then(this.#endBurst);
    }
  }

  readonly #endBurst = (): void => {
    this.#isInBurst = false;
    if (this.#state === 'running') this.#rounds();
  };

  queueTurn(): void {
    if (this.#isTurnQueued || this.#state !== 'running') return;
    this.#isTurnQueued = true;
    this.#options.runtime.endOfTurn(() => {
      this.#isTurnQueued = false;
      if (this.#state === 'running') this.#rounds();
    });
  }

  /** @returns whether the loop is still running */
  #attempt(work: () => void): boolean {
    if (this.#state === 'ended') return false;
    try {
      work();
    } catch (cause) {
      this.fail(cause);
    }
    // `work` may have ended the loop.
    return !this.hasEnded;
  }

  /** Runs rounds until nothing is pending or the slice is over. */
  #rounds(): void {
    const { runtime, round, onRest } = this.#options;
    const end = runtime.monotonic() + sliceMs;
    this.#isInRounds = true;
    try {
      let hasMore: boolean;
      do hasMore = round() && !this.hasEnded;
      while (hasMore && runtime.monotonic() < end);
      if (hasMore) this.queueTurn();
      onRest();
    } catch (cause) {
      this.fail(cause);
    } finally {
      this.#isInRounds = false;
    }
  }

  /** Ends the loop and reports the cause to `fatal`. */
  fail(cause: unknown): void {
    if (this.#state === 'ended') return;
    this.end();
    try {
      this.#options.fatal(isError(cause) ? cause : new Error(String(cause)));
    } catch {
      // `fatal` may throw to unwind its caller, where the process goes on. This is the top of the stack, and the cause is reported.
    }
  }
}
