import type { Runtime, Timer } from '@conclave/wire';
import { ConsecutiveBreaker } from 'cockatiel/dist/breaker/ConsecutiveBreaker.js';
import { Backoff } from '../timing/backoff.ts';

/** Consecutive failures that open the breaker. A single failure may be chance, and a leader change causes a few. */
const failuresMax = 3;
const pauseInitialMs = 1_000;
const pauseMaxMs = 30_000;

/**
 * Circuit breaker of an endpoint that is connected but keeps failing. Open, it keeps calls away from the endpoint. After a
 * pause it sends a probe: success closes the breaker, failure makes the next pause longer.
 *
 * The failures are counted by cockatiel. Its breaker policy reads the system clock, so the pauses are timed here.
 */
export class Breaker {
  readonly #runtime: Runtime;
  readonly #probe: (done: (isHealthy: boolean) => void) => void;
  readonly #onChange: () => void;
  readonly #failures = new ConsecutiveBreaker(failuresMax);
  readonly #backoff: Backoff;
  #reason: string | undefined;
  #timer: Timer | undefined;

  /** @param probe - sends a request that only a healthy member can answer */
  constructor(runtime: Runtime, probe: (done: (isHealthy: boolean) => void) => void, onChange: () => void) {
    this.#runtime = runtime;
    this.#probe = probe;
    this.#onChange = onChange;
    this.#backoff = new Backoff(runtime, pauseInitialMs, pauseMaxMs);
  }

  /** Why the breaker is open; undefined while it is closed. */
  get reason(): string | undefined {
    return this.#reason;
  }

  succeed(): void {
    this.#failures.success();
    if (this.#reason !== undefined) this.reset();
  }

  fail(why: string): void {
    if (!this.#failures.failure() || this.#reason !== undefined) return;
    this.#reason = `not used, as calls fail: ${why}`;
    this.#pause();
    this.#onChange();
  }

  /** Closes the breaker, for a new connection or a closed endpoint. */
  reset(): void {
    this.#failures.success();
    this.#backoff.reset();
    this.#timer?.cancel();
    this.#timer = undefined;
    if (this.#reason === undefined) return;
    this.#reason = undefined;
    this.#onChange();
  }

  #pause(): void {
    const timer = this.#runtime.timer(
      this.#backoff.next(),
      () => {
        this.#probe((isHealthy) => {
          // The breaker was reset before the reply came.
          if (this.#timer !== timer) return;
          if (isHealthy) this.reset();
          else this.#pause();
        });
      },
      { background: true },
    );
    this.#timer = timer;
  }
}
