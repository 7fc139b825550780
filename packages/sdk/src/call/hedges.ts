import type { Call } from '@conclave/wire';
import type { Endpoint } from '../connection/endpoint.ts';
import type { AwaitedCall } from '../connection/liveness.ts';
import type { CallHost } from './procedure.ts';

/** A call in flight on one endpoint. */
export interface Attempt {
  readonly endpoint: Endpoint;
  readonly call: Call;
}

/** With the first attempt, a call is sent to three endpoints at most. */
const attemptsMax = 2;
const pauseMs = 500;

/** Additional attempts of a slow call, each on another endpoint. */
export class Hedges {
  readonly #call: AwaitedCall;
  #attempts: readonly Attempt[] = [];
  #nextAt = Number.NEGATIVE_INFINITY;

  constructor(call: AwaitedCall) {
    this.#call = call;
  }

  /** Returns the endpoint for the next hedge and takes it from the budget; undefined if there is none yet. */
  next({ balancer, runtime, hedgeBudget }: CallHost, first: Endpoint): Endpoint | undefined {
    const now = runtime.monotonic();
    if (this.#attempts.length >= attemptsMax || now < this.#nextAt) return undefined;
    const endpoint = balancer.pickHealthy([first, ...this.#attempts.map((attempt) => attempt.endpoint)]);
    if (endpoint === undefined || !hedgeBudget.spend(this.#call)) return undefined;
    this.#nextAt = now + pauseMs;
    return endpoint;
  }

  add(attempt: Attempt): void {
    this.#attempts = [...this.#attempts, attempt];
  }

  /** Removes a hedge that has ended and returns the older ones; undefined if it was removed before. */
  remove(call: Call): readonly Attempt[] | undefined {
    const at = this.#attempts.findIndex((attempt) => attempt.call === call);
    if (at === -1) return undefined;
    const older = this.#attempts.slice(0, at);
    this.#attempts = [...older, ...this.#attempts.slice(at + 1)];
    return older;
  }

  /** Removes and returns the oldest hedge. */
  shift(): Attempt | undefined {
    const [oldest, ...others] = this.#attempts;
    this.#attempts = others;
    return oldest;
  }

  /** Removes and returns all hedges. */
  clear(): readonly Attempt[] {
    const attempts = this.#attempts;
    this.#attempts = [];
    return attempts;
  }
}
