import type { Namespace } from '@conclave/sdk';
import { failureOf } from './failure-reason.ts';
import { anything, OptionTable, rule, shared } from './options.ts';
import { later } from './time.ts';

/** Verdict of the health check of an instance. */
export interface Health {
  /** `pending` until the first threshold is reached. */
  readonly state: 'pending' | 'passing' | 'failing';
  /** Reason of the failure, in up to 200 characters. Null while the check passes. */
  readonly reason: string | null;
  /** Time at which `state` began, by the clock of the instance. */
  readonly since: string | null;
}

/** Times and thresholds of a health check. */
export interface HealthTiming {
  /** Pause between two checks, in milliseconds. Default: 5000. */
  readonly intervalMs?: number | undefined;
  /** Time after which a check has failed, in milliseconds. Default: 2000. */
  readonly timeLimitMs?: number | undefined;
  /** Number of failures in a row that make the process unhealthy. Default: 3. */
  readonly failureThreshold?: number | undefined;
  /** Number of passes in a row that make the process healthy, also at its start. Default: 1. */
  readonly successThreshold?: number | undefined;
}

export type CheckSettings<Check> = { readonly [Name in keyof HealthTiming]-?: number } & { readonly check: Check };

/** Check of the user, with all arguments but its signal. */
export type BoundCheck = (signal: AbortSignal) => unknown;

const aThreshold = rule('an integer above 0', (value) => Number.isInteger(value) && (value as number) > 0);

const healthTable = OptionTable.nested<HealthTiming & { readonly check: unknown }>('health', {
  check: anything,
  intervalMs: rule('a finite number above 0', (value) => Number.isFinite(value) && (value as number) > 0),
  timeLimitMs: shared.timeLimitMs,
  failureThreshold: aThreshold,
  successThreshold: aThreshold,
});

/** Shortest time between two changes of the reason alone. Each change is a write that all callers receive. */
const reasonMs = 30_000;
/** Number of intervals for which a check that ignores its signal holds back the next one. Doubles while the checks hang. */
const hungIntervals = 10;

/** Adds the defaults to the option `health`. The caller validates the check itself. @throws ConclaveError `invalid-argument` */
export function toCheckSettings<Check>(given: Check | (HealthTiming & { readonly check: Check })): CheckSettings<Check> {
  const options = healthTable.check(typeof given === 'object' ? (given as { readonly check: Check }) : { check: given });
  const { check, intervalMs = 5_000, timeLimitMs = 2_000, failureThreshold = 3, successThreshold = 1 } = options;
  return { check: check as Check, intervalMs, timeLimitMs, failureThreshold, successThreshold };
}

/** Runs a health check, one at a time, and turns its results into a verdict. */
export class HealthChecker {
  readonly #runtime: Namespace['runtime'];
  readonly #settings: CheckSettings<unknown>;
  readonly #onChange: () => void;
  #health: Health;
  #changedAt = Number.NEGATIVE_INFINITY;
  /** Number of equal results in a row: positive for passes, negative for failures. */
  #streak = 0;
  /** Check that has not ended, with the number of intervals for which it still holds back the next one. */
  #running: { readonly controller: AbortController; readonly abandoned: AbortController; intervalsLeft: number } | undefined;
  #intervalsToWait = hungIntervals;
  /** Cancels the pause or the time limit. */
  #cancel: (() => void) | undefined;

  constructor(runtime: Namespace['runtime'], settings: CheckSettings<unknown>, onChange: () => void) {
    this.#runtime = runtime;
    this.#settings = settings;
    this.#onChange = onChange;
    this.#health = this.#healthNow('pending', null);
  }

  get health(): Health {
    return this.#health;
  }

  /** Forgets earlier results, and runs the check from the next turn of the event loop on. */
  start(check: BoundCheck): void {
    this.stop();
    this.#streak = 0;
    this.#changedAt = Number.NEGATIVE_INFINITY;
    this.#health = this.#healthNow('pending', null);
    this.#after(0, () => this.#check(check));
  }

  stop(): void {
    this.#cancel?.();
    this.#running?.controller.abort();
    this.#running?.abandoned.abort();
    this.#running = undefined;
  }

  #check(check: BoundCheck): void {
    const { timeLimitMs } = this.#settings;
    const late = `it did not end within ${timeLimitMs} ms`;
    if (this.#running !== undefined) {
      if (--this.#running.intervalsLeft > 0) {
        this.#recordResult(check, late);
        return;
      }
      // Gives up on the hung check and starts another, because the process must be able to become healthy again.
      this.#running.abandoned.abort();
      this.#intervalsToWait *= 2;
    }
    const running = { controller: new AbortController(), abandoned: new AbortController(), intervalsLeft: this.#intervalsToWait };
    const { signal } = running.controller;
    this.#running = running;
    this.#after(timeLimitMs, () => {
      this.#recordResult(check, late);
      running.controller.abort(new DOMException(`the health check did not end within ${timeLimitMs} ms`, 'TimeoutError'));
    });
    void failureOf(() => check(signal), running.abandoned.signal).then((failure) => {
      if (this.#running !== running) return;
      this.#running = undefined;
      this.#intervalsToWait = hungIntervals;
      if (!signal.aborted) this.#recordResult(check, failure);
    });
  }

  /** Counts the result of a check, and schedules the next check. */
  #recordResult(check: BoundCheck, failure: string | null): void {
    const { intervalMs, failureThreshold, successThreshold } = this.#settings;
    this.#after(intervalMs, () => this.#check(check));
    this.#streak = failure === null ? Math.max(0, this.#streak) + 1 : Math.min(0, this.#streak) - 1;
    const before = this.#health;
    const now = this.#runtime.monotonic();
    const state = this.#streak >= successThreshold ? 'passing' : -this.#streak >= failureThreshold ? 'failing' : before.state;
    const hasNewReason = state !== 'passing' && failure !== null && failure !== before.reason && now - this.#changedAt >= reasonMs;
    if (state === before.state && !hasNewReason) return;
    this.#health = state === before.state ? { ...before, reason: failure } : this.#healthNow(state, failure);
    this.#changedAt = now;
    this.#onChange();
  }

  #healthNow(state: Health['state'], reason: string | null): Health {
    return { state, reason, since: new Date(this.#runtime.wall()).toISOString() };
  }

  #after(delayMs: number, callback: () => void): void {
    this.#cancel?.();
    this.#cancel = later(this.#runtime, delayMs, callback, { background: true });
  }
}
