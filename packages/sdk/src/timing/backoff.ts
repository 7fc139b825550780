import type { Runtime } from '@conclave/wire';
// The main entry would add almost half to the CPU time of a process that loads the SDK. deep-imports.test.ts guards the paths.
import { noJitterGenerator } from 'cockatiel/dist/backoff/ExponentialBackoffGenerators.js';

/** Bounds of the pauses between all cheap attempts of a client. */
const pauseMsMin = 20;
const pauseMsMax = 1_000;

/**
 * Pauses between attempts: they double, with jitter from the runtime, so that a run in virtual time can be repeated.
 *
 * @hidden
 * @example
 * ```ts
 * const backoff = new Backoff(client.runtime, 100, 1_000);
 * console.log(backoff.next() <= 100, backoff.at(3) <= Backoff.ceilingMs(100, 1_000, 3)); // true true
 * backoff.reset();
 * ```
 */
export class Backoff {
  readonly #runtime: Runtime;
  readonly #initialMs: number;
  readonly #maxMs: number;
  #count = 0;

  /** The n-th pause, from 0, is between half and all of `initialMs · 2ⁿ`, and of `maxMs` at most. */
  constructor(runtime: Runtime, initialMs: number = pauseMsMin, maxMs: number = pauseMsMax) {
    this.#runtime = runtime;
    this.#initialMs = initialMs;
    this.#maxMs = maxMs;
  }

  /** Returns the n-th pause, from 0, without jitter. */
  static ceilingMs(initialMs: number, maxMs: number, n: number): number {
    const options = { generator: noJitterGenerator, initialDelay: initialMs, maxDelay: maxMs, exponent: 2 };
    // An infinite power would turn an `initialMs` of 0 into NaN.
    return noJitterGenerator(Math.min(64, n), options)[0];
  }

  /** Returns the n-th pause, from 0, for a caller that counts its attempts itself. */
  at(n: number): number {
    return Backoff.ceilingMs(this.#initialMs, this.#maxMs, n) * (0.5 + this.#runtime.random() / 2);
  }

  /** Returns the next pause, in milliseconds. */
  next(): number {
    return this.at(this.#count++);
  }

  /** Starts over with the shortest pause, after a success. */
  reset(): void {
    this.#count = 0;
  }
}
