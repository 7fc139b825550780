import type { Runtime } from '@conclave/wire';
import type { IBackoff } from 'cockatiel';
// The main entry would add almost half to the CPU time of a process that loads the SDK. deep-imports.test.ts guards the paths.
import { ExponentialBackoff } from 'cockatiel/dist/backoff/ExponentialBackoff.js';
import { noJitterGenerator } from 'cockatiel/dist/backoff/ExponentialBackoffGenerators.js';

/** Pauses between attempts: they double, with jitter from the runtime, so that a run in virtual time can be repeated. */
export class Backoff {
  readonly #runtime: Runtime;
  readonly #first: ExponentialBackoff<number>;
  #current: IBackoff<unknown> | undefined;

  /** The n-th pause, from 0, is between half and all of `initialMs · 2ⁿ`, and of `maxMs` at most. */
  constructor(runtime: Runtime, initialMs: number, maxMs: number) {
    this.#runtime = runtime;
    this.#first = new ExponentialBackoff({ generator: noJitterGenerator, initialDelay: initialMs, maxDelay: maxMs });
  }

  /** Returns the next pause, in milliseconds. */
  next(): number {
    this.#current = this.#current === undefined ? this.#first.next() : this.#current.next(undefined);
    return this.#current.duration * (0.5 + this.#runtime.random() / 2);
  }

  /** Starts over with the shortest pause, after a success. */
  reset(): void {
    this.#current = undefined;
  }
}
