import type { Call } from '@conclave/wire';
import type { Endpoint } from '../connection/endpoint.ts';
import { slowMs } from '../connection/pace.ts';
import type { AwaitedCall } from './hedge-budget.ts';
import type { CallHost } from './procedure.ts';

/** A call in flight on one endpoint. */
export interface Attempt {
  readonly endpoint: Endpoint;
  readonly call: Call;
}

/** With the first attempt, a call is sent to three endpoints at most. */
const attemptsMax = 2;
/** Further copies of a write, which span the default deadline. */
const repeatsMax = 4;

/** Additional attempts of a slow call. */
export class Hedges {
  readonly #call: AwaitedCall;
  #attempts: readonly Attempt[] = [];
  #sentAt: number;
  #repeats = 0;

  constructor(call: AwaitedCall, now: number) {
    this.#sentAt = now;
    this.#call = call;
  }

  /** Returns the endpoint for the next hedge and takes it from the budget; undefined if there is none yet. */
  next({ balancer, hedgeBudget, runtime }: CallHost, first: Endpoint): Endpoint | undefined {
    if (this.#attempts.length >= attemptsMax) return undefined;
    const endpoint = balancer.pickHealthy([first, ...this.#attempts.map((attempt) => attempt.endpoint)]);
    if (endpoint === undefined || !hedgeBudget.spend(this.#call)) return undefined;
    this.#sentAt = runtime.monotonic();
    return endpoint;
  }

  /**
   * Returns the endpoint for a further copy of a write, about once a second, even if it has one. etcd drops the writes that a follower
   * has forwarded to a lost leader, so no copy from before the election is ever answered.
   */
  again({ balancer, hedgeBudget, runtime }: CallHost): Endpoint | undefined {
    const now = runtime.monotonic();
    if (this.#repeats >= repeatsMax || now - this.#sentAt < 2 * slowMs || balancer.status().length < 2) return undefined;
    const endpoint = balancer.pickHealthy([]);
    if (endpoint === undefined || !(hedgeBudget.spendFree(now) || hedgeBudget.spend(this.#call))) return undefined;
    this.#sentAt = now;
    this.#repeats++;
    return endpoint;
  }

  /** Called when the hedges are overdue too. */
  doubt(): void {
    for (const { endpoint } of this.#attempts) endpoint.doubt();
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
