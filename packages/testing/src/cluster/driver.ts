import { KnownOptions, numberOrType, sleep, systemRuntime, type Timer } from '@conclave/wire';
import type { VirtualRuntime } from '../virtual-runtime.ts';

const runOptions = new KnownOptions<RunOptions>('a run of a test cluster', { deadlineMs: true });

export interface RunOptions {
  /** Limit in milliseconds of virtual time. Default: 600,000. */
  readonly deadlineMs?: number | undefined;
}

const deadlineMsDefault = 600_000;
/** Real time for which a call may wait outside of `run` before the user gets a hint. */
const hintMs = 1_000;

/** Work that has started and not settled. */
interface Work {
  fail: (error: unknown) => void;
}

/**
 * Advances virtual time while there is work to wait for. Several works may run side by side or within each other. Time
 * advances until all of them have settled, each within its own deadline.
 */
export class Driver {
  readonly #time: VirtualRuntime;
  readonly #pending = new Set<Work>();
  #failure: { readonly error: unknown } | undefined;
  #isDriving = false;
  #hint: Timer | undefined;

  constructor(time: VirtualRuntime) {
    this.#time = time;
  }

  /** Rejects all current and later work with `error`. */
  fail(error: unknown): void {
    this.#failure ??= { error };
    this.#hint?.cancel();
    this.#failAll(error);
  }

  /** Called when a client makes a call. Warns if nothing advances time for it, because it would hang. */
  expectDriving(): void {
    if (this.#pending.size > 0 || this.#failure !== undefined) return;
    const { timer, log } = systemRuntime();
    const message = 'a call to a test cluster is waiting, but virtual time stands still: await it within cluster.run(…)';
    this.#hint ??= timer(hintMs, () => log.warn({ code: 'CONCLAVE_TIME_STANDS_STILL' }, message));
  }

  async drive<T>(start: () => T | Promise<T>, options: RunOptions = {}): Promise<T> {
    const { deadlineMs = deadlineMsDefault } = runOptions.check(options);
    if (typeof deadlineMs === 'object' || !(deadlineMs > 0))
      throw new TypeError(`deadlineMs must be above 0, not ${numberOrType(deadlineMs)}`);
    this.#hint?.cancel();
    this.#hint = undefined;
    if (this.#failure !== undefined) throw this.#failure.error;
    const { promise: failed, reject: fail } = Promise.withResolvers<never>();
    const work: Work = { fail };
    const deadline = this.#limit(work, deadlineMs);
    this.#pending.add(work);
    if (!this.#isDriving) void this.#moveTime();
    try {
      // Asynchronous, so that synchronous errors become rejections too.
      return await Promise.race([(async () => await start())(), failed]);
    } finally {
      deadline?.cancel();
      this.#pending.delete(work);
    }
  }

  /** Starts the deadline. Timers that are due at the same moment still count. */
  #limit(work: Work, deadlineMs: number): Timer | undefined {
    if (deadlineMs === Number.POSITIVE_INFINITY) return undefined;
    const cure = 'raise the option deadlineMs if it needs longer. Virtual time does not wait for setTimeout, files or real networks';
    const giveUp = (): void => work.fail(new Error(`the work did not settle within ${deadlineMs} ms of virtual time: ${cure}`));
    return this.#time.timer(deadlineMs, () => void this.#time.timer(0, giveUp));
  }

  async #moveTime(): Promise<void> {
    this.#isDriving = true;
    try {
      while (this.#pending.size > 0) await this.#time.runUntil(() => this.#pending.size === 0, { deadlineMs: Number.POSITIVE_INFINITY });
    } catch (error) {
      this.#failAll(error);
    } finally {
      this.#isDriving = false;
    }
  }

  #failAll(error: unknown): void {
    for (const work of this.#pending) work.fail(error);
    this.#pending.clear();
  }

  /** Resolves after `ms` milliseconds. Timers that were set later for that same moment are awaited only while `hasDueWork` holds. */
  async advance(ms: number, hasDueWork: () => boolean): Promise<void> {
    if (!(ms >= 0)) throw new RangeError(`time can only advance by 0 ms or more, not ${ms}`);
    if (ms === Number.POSITIVE_INFINITY) throw new RangeError('time cannot advance for ever: a timer needs a finite delay');
    await this.drive(() => sleep(this.#time, ms), { deadlineMs: ms + deadlineMsDefault });
    while (hasDueWork()) await this.drive(() => sleep(this.#time, 0));
  }

  async until(condition: () => boolean | Promise<boolean>, options?: RunOptions): Promise<void> {
    let isOver = false;
    try {
      await this.drive(async () => {
        while (!isOver && !(await condition())) await sleep(this.#time, pollMs);
      }, options);
    } finally {
      isOver = true;
    }
  }
}

const pollMs = 10;
