import type { Runtime, Timer } from '@conclave/wire';
import { type SchedulerAction, type SchedulerLike, Subscription } from 'rxjs';

type Work<T> = (this: SchedulerAction<T>, state: T) => void;

/** Number of actions at one moment from which they count as an endless loop. Virtual time would never get past that moment. */
const runsMax = 100_000;

/** Runs the work of RxJS on the timers of a runtime. */
export class ClusterScheduler implements SchedulerLike {
  readonly #runtime: Runtime;
  /** Timer of each action that waits, with the monotonic time at which it is due. */
  readonly #waiting = new Map<Subscription, { readonly timer: Timer; readonly dueMs: number }>();
  #isClosed = false;
  #lastRunMs = -1;
  #runs = 0;

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  /** Returns the wall clock, because RxJS subtracts it from a `Date`. */
  now(): number {
    return this.#runtime.wall();
  }

  schedule<T>(work: Work<T>, delayMs?: number, state?: T): Subscription {
    const action: SchedulerAction<T> = Object.assign(new Subscription(() => this.#cancel(action)), {
      schedule: (next?: T, nextDelayMs = 0): Subscription => {
        this.#plan(action, nextDelayMs, () => work.call(action, next as T));
        return action;
      },
    });
    return action.schedule(state, delayMs);
  }

  /** True if an action is due at this moment, and has not run yet. */
  get hasDueWork(): boolean {
    const nowMs = this.#runtime.monotonic();
    for (const { dueMs } of this.#waiting.values()) if (dueMs <= nowMs) return true;
    return false;
  }

  /** Cancels all actions, also those that are scheduled later. */
  close(): void {
    this.#isClosed = true;
    for (const action of this.#waiting.keys()) action.unsubscribe();
  }

  #plan(action: Subscription, delayMs: number, work: () => void): void {
    if (this.#isClosed) action.unsubscribe();
    if (action.closed) return;
    this.#cancel(action);
    const timer = this.#runtime.timer(delayMs, () => this.#run(action, work));
    this.#waiting.set(action, { timer, dueMs: this.#runtime.monotonic() + delayMs });
  }

  #cancel(action: Subscription): void {
    this.#waiting.get(action)?.timer.cancel();
    this.#waiting.delete(action);
  }

  #run(action: Subscription, work: () => void): void {
    this.#waiting.delete(action);
    try {
      this.#assertProgress();
      work();
    } catch (error) {
      action.unsubscribe();
      throw error;
    }
  }

  #assertProgress(): void {
    const nowMs = this.#runtime.monotonic();
    this.#runs = nowMs === this.#lastRunMs ? this.#runs + 1 : 1;
    this.#lastRunMs = nowMs;
    if (this.#runs <= runsMax) return;
    this.#runs = 0;
    throw new Error(
      `the scheduler ran ${runsMax} actions at one moment, so time cannot advance: give repeated work a delay of 1 ms or more`,
    );
  }
}
