import { setImmediate } from 'node:timers';
import { KnownOptions, type Logger, type Runtime, type Timer, warningLog } from '@conclave/wire';
import { Random } from './random.ts';
import { TimerQueue } from './timer-queue.ts';

const runtimeOptions = new KnownOptions<VirtualRuntimeOptions>('VirtualRuntime', { seed: true, wall: true, log: true, sharesTurns: true });
const runOptions = new KnownOptions<VirtualRunOptions>('a run of a VirtualRuntime', { deadlineMs: true });

// Captured at load time, because tests may replace it.
const nextTurn = setImmediate;

export interface VirtualRuntimeOptions {
  /** Seed for {@link VirtualRuntime.random}. Default: 1. */
  readonly seed?: number;
  /** Initial time of the wall clock, in milliseconds since 1970-01-01. Default: 2000-01-01T00:00:00Z. */
  readonly wall?: number;
  /** Default: process warnings of work that is not being done, and nothing else. */
  readonly log?: Logger;
  /**
   * Lets timers that are due at the same time share a turn of the event loop: `endOfTurn` callbacks run after all of
   * them, as when packets arrive together. Default: false, each timer has its own turn.
   */
  readonly sharesTurns?: boolean;
}

export interface VirtualRunOptions {
  /** Limit in virtual milliseconds. Default: 60,000. */
  readonly deadlineMs?: number;
}

/**
 * A runtime whose time only advances when a test advances it. Everything that uses it for time, timers and random numbers
 * runs on one thread, as fast as the processor allows, and in the same way for the same seed.
 *
 * Between two timers the runtime *settles*: it waits for one real macrotask, so that all promise reactions run, including
 * those queued by others, and then runs the `endOfTurn` callbacks. It repeats this until neither is left. Only then does
 * time advance, directly to the next timer. Real I/O, such as a socket or a file read, is not waited for: code in virtual
 * time must use simulated I/O.
 *
 * An exception in a timer or `endOfTurn` callback rejects the current call of `advance` or `runUntil`.
 *
 * @example
 * ```ts
 * const runtime = new VirtualRuntime({ seed: 7 });
 * let fired = false;
 * runtime.timer(5_000, () => { fired = true; });
 * await runtime.advance(5_000); // fired is true, and no real second has passed
 * runtime.suspend(60_000); // a closed laptop
 * runtime.stepWall(-1_000); // a time daemon
 * console.log(runtime.monotonic(), runtime.boot(), new Date(runtime.wall())); // 5000 65000 …
 * runtime.endOfTurn(() => console.log(runtime.random()));
 * await runtime.runUntil(() => fired);
 * const later = new Promise((resolve) => void runtime.timer(1_000, () => resolve('done')));
 * console.log(await runtime.run(later)); // done
 * ```
 */
export class VirtualRuntime implements Runtime {
  readonly log: Logger;
  readonly #random: Random;
  readonly #timers = new TimerQueue();
  readonly #wallAtStart: number;
  #turn: (() => void)[] = [];
  #now = 0;
  #suspended = 0;
  #wallSteps = 0;
  #seq = 0;
  #isDriven = false;
  /** Work outside of virtual time, for which time waits. */
  readonly #holds = new Set<Promise<unknown>>();
  readonly #sharesTurns: boolean;

  constructor(options: VirtualRuntimeOptions = {}) {
    runtimeOptions.check(options);
    this.#random = new Random(options.seed ?? 1);
    this.#wallAtStart = options.wall ?? 946_684_800_000;
    this.log = options.log ?? warningLog(this);
    this.#sharesTurns = options.sharesTurns ?? false;
  }

  monotonic(): number {
    return this.#now;
  }

  boot(): number {
    return this.#now + this.#suspended;
  }

  wall(): number {
    return this.#wallAtStart + this.boot() + this.#wallSteps;
  }

  random(): number {
    return this.#random.next();
  }

  /** Sets a timer. A delay below 0 counts as 0: the timer fires in the next step, never within this call. */
  timer(delayMs: number, callback: () => void): Timer {
    // Never fires, as in real time.
    if (delayMs === Number.POSITIVE_INFINITY) return { cancel: () => {} };
    if (!Number.isFinite(delayMs)) throw new RangeError(`a timer needs a finite delay, not ${delayMs}`);
    const timer = { due: this.#now + Math.max(0, delayMs), seq: this.#seq++, callback, isCancelled: false };
    this.#timers.push(timer);
    return { cancel: () => this.#timers.cancel(timer) };
  }

  endOfTurn(callback: () => void): void {
    this.#turn.push(callback);
  }

  /**
   * Keeps time still until `work` has settled. For work that takes real time, such as an import or a file read.
   *
   * @example
   * ```ts
   * const runtime = new VirtualRuntime();
   * const loading = import('node:fs');
   * runtime.holdTime(loading);
   * await runtime.run(loading); // no virtual time passes
   * ```
   */
  holdTime(work: Promise<unknown>): void {
    const release = (): void => void this.#holds.delete(hold);
    const hold = work.then(release, release);
    this.#holds.add(hold);
  }

  /** Number of pending timers. */
  get pendingTimers(): number {
    return this.#timers.size;
  }

  /** Advances time by `ms` milliseconds, and fires each timer that is due on the way at its own time. */
  async advance(ms: number): Promise<void> {
    if (!(ms >= 0)) throw new RangeError(`time can only advance by 0 ms or more, not ${ms}`);
    const target = this.#now + ms;
    await this.#drive(() => {
      if (this.#fireNext(target)) return false;
      this.#now = target;
      return true;
    });
  }

  /**
   * Advances time from timer to timer until `condition` holds. Checks it whenever everything has settled. Rejects when
   * the deadline passes, or when no timer is left that could make it true.
   */
  async runUntil(condition: () => boolean, options: VirtualRunOptions = {}): Promise<void> {
    const allowed = runOptions.check(options).deadlineMs ?? 60_000;
    const deadline = this.#now + allowed;
    await this.#drive(() => {
      if (condition()) return true;
      if (this.#fireNext(deadline)) return false;
      const isIdle = this.#timers.peek() === undefined;
      this.#now = isIdle ? this.#now : deadline;
      throw new Error(isIdle ? 'the condition does not hold, and no timer is left' : `the condition did not hold within ${allowed} ms`);
    });
  }

  /** Advances time until the promise has settled, and returns or throws its result. */
  async run<T>(promise: Promise<T>, options: VirtualRunOptions = {}): Promise<T> {
    let isSettled = false;
    const settled = (): void => {
      isSettled = true;
    };
    promise.then(settled, settled);
    await this.runUntil(() => isSettled, options);
    return promise;
  }

  /** Changes the wall clock alone, forward or back, as an operator or a time daemon does. */
  stepWall(ms: number): void {
    if (!Number.isFinite(ms)) throw new TypeError(`stepWall needs a finite number of milliseconds, not ${ms}`);
    this.#wallSteps += ms;
  }

  /**
   * Suspends the machine for `ms` milliseconds: the boot clock and the wall clock advance, while the monotonic clock and
   * all timers stop.
   */
  suspend(ms: number): void {
    if (!(ms >= 0)) throw new RangeError(`time can only advance by 0 ms or more, not ${ms}`);
    this.#suspended += ms;
  }

  /** Settles and then calls `step`, until it returns true. */
  #drive(step: () => boolean): Promise<void> {
    if (this.#isDriven) throw new Error('time is already being advanced: await the other call first');
    this.#isDriven = true;
    return new Promise<void>((resolve, reject) => {
      const settle = new Settling(() => this.#endTurn());
      const go = (): void => {
        try {
          let isLast = false;
          while (!isLast && settle.isSettled() && this.#holds.size === 0) isLast = step();
          if (isLast) resolve();
          else if (this.#holds.size > 0) void Promise.all(this.#holds).then(() => nextTurn(go));
          else nextTurn(go);
        } catch (error) {
          reject(error);
        }
      };
      nextTurn(go);
    }).finally(() => {
      this.#isDriven = false;
    });
  }

  /** Fires the next timer if it is due by `limit`. */
  #fireNext(limit: number): boolean {
    const next = this.#timers.peek();
    if (next === undefined || next.due > limit) return false;
    this.#timers.shift();
    this.#now = next.due;
    next.callback();
    return true;
  }

  /**
   * Runs the `endOfTurn` callbacks if the turn is over.
   * @returns false if the turn continues or there were none.
   */
  #endTurn(): boolean {
    if (this.#turn.length === 0) return false;
    if (this.#sharesTurns && this.#timers.peek()?.due === this.#now) return false;
    const turn = this.#turn;
    this.#turn = [];
    for (const callback of turn) callback();
    return true;
  }
}

/**
 * Runs promise reactions and `endOfTurn` callbacks until neither is left. If the platform can run promise reactions on
 * demand, this usually takes no macrotask. One is taken now and then for work that needs a turn of the real event loop.
 */
class Settling {
  readonly #endTurn: () => boolean;
  #rounds = 0;
  #sinceMacrotask = 0;

  constructor(endTurn: () => boolean) {
    this.#endTurn = endTurn;
  }

  /** Returns false if it must be called again in the next macrotask. */
  isSettled(): boolean {
    for (;;) {
      const isDrained = this.#sinceMacrotask === 0 || drainReactions();
      this.#sinceMacrotask += 1;
      if (!isDrained || this.#sinceMacrotask > maxStepsPerMacrotask) {
        this.#sinceMacrotask = 0;
        return false;
      }
      if (!this.#endTurn()) break;
      this.#rounds += 1;
      if (this.#rounds > maxRounds) {
        throw new Error(`endOfTurn callbacks queued each other for ${maxRounds} rounds, so time cannot advance`);
      }
    }
    this.#rounds = 0;
    return true;
  }
}

const maxRounds = 100_000;
const maxStepsPerMacrotask = 1_000;

/** Runs all pending promise reactions. Returns false if the platform cannot: they then run before the next macrotask. */
const drainReactions: () => boolean = reactionsOnDemand();

// Five times faster than a macrotask, which would be most of the cost of a simulated event. This is an undocumented part
// of Node. Without it, virtual time is only slower.
function reactionsOnDemand(): () => boolean {
  const drain = (process as { _tickCallback?: unknown })._tickCallback;
  if (typeof drain !== 'function') return () => false;
  return () => {
    drain.call(process);
    return true;
  };
}
