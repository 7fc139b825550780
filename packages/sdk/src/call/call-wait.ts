import type { Timer } from '@conclave/wire';
import type { Waiter } from '../connection/balancer.ts';
import type { TokenWaiter } from '../login/token.ts';
import { Backoff } from '../timing/backoff.ts';
import type { CallHost, Closable } from './procedure.ts';

/** Waits of a call between attempts: for an endpoint, for a token, or for the next retry. */
export class CallWait {
  readonly #host: CallHost;
  readonly #call: Closable & Waiter & TokenWaiter;
  readonly #deadline: number;
  #backoff: Backoff | undefined;
  #timer: Timer | undefined;

  constructor(host: CallHost, call: Closable & Waiter & TokenWaiter, deadline: number) {
    this.#host = host;
    this.#call = call;
    this.#deadline = deadline;
  }

  /** Returns the pause before the next attempt, in milliseconds; 0 before the first retry if `mayHurry`. */
  nextPauseMs(mayHurry: boolean): number {
    const isFirst = this.#backoff === undefined;
    this.#backoff ??= new Backoff(this.#host.runtime);
    return isFirst && mayHurry ? 0 : this.#backoff.next();
  }

  /** Whether the pause ends before the deadline. */
  allows(pauseMs: number): boolean {
    return this.#host.runtime.monotonic() + pauseMs < this.#deadline;
  }

  pause(pauseMs: number, goOn: () => void): void {
    this.#host.parked.add(this.#call);
    this.#timer = this.#host.runtime.timer(pauseMs, goOn);
  }

  /** Registers the call as waiting, and calls `giveUp` at the deadline. */
  park(giveUp: () => void): void {
    this.#host.parked.add(this.#call);
    if (this.#deadline === Number.POSITIVE_INFINITY) return;
    this.#timer = this.#host.runtime.timer(Math.max(0, this.#deadline - this.#host.runtime.monotonic()), giveUp);
  }

  /** Ends the present wait. */
  end(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
    if (!this.#host.parked.delete(this.#call)) return;
    this.#host.balancer.forget(this.#call);
    this.#host.authenticator?.forget(this.#call);
  }
}
