import type { Endpoint } from './endpoint.ts';

/** Number of timed writes after which one tries another member. */
const trialEvery = 32;

/** Durations of the last two timed writes at a member, in milliseconds. */
interface Times {
  readonly lastMs: number;
  readonly beforeMs: number;
}

/**
 * Finds the member that answers writes soonest, which normally is the leader. It times one write at a time, and changes the member only
 * when another one was quicker twice in a row.
 */
export class WriteRoute {
  /** Ordered by the age of the last measurement, the oldest first. */
  readonly #times = new Map<Endpoint, Times>();
  #quickest: Endpoint | undefined;
  #timed: { readonly write: object; readonly endpoint: Endpoint } | undefined;
  #sinceTrial = 0;

  /**
   * @param inTurn - one of `ready`, which is taken if the quickest member is unknown or not ready
   * @param mayTry - whether the call is a write, which can try another member
   */
  pick(ready: readonly Endpoint[], inTurn: Endpoint, mayTry: boolean): Endpoint {
    if (this.#quickest === undefined || !ready.includes(this.#quickest)) this.#startWith(inTurn);
    const quickest = this.#quickest as Endpoint;
    return mayTry && this.#timed === undefined ? (this.#rivalOf(quickest, ready) ?? quickest) : quickest;
  }

  /** Called when a write is sent. */
  begin(write: object, endpoint: Endpoint): void {
    if (this.#quickest !== undefined) this.#timed ??= { write, endpoint };
  }

  /** @param tookMs - Infinity if the member has not answered the write */
  end(write: object, tookMs: number): void {
    if (this.#timed?.write !== write) return;
    const { endpoint } = this.#timed;
    this.#timed = undefined;
    const beforeMs = this.#times.get(endpoint)?.lastMs ?? Number.POSITIVE_INFINITY;
    this.#times.delete(endpoint);
    this.#times.set(endpoint, { lastMs: tookMs, beforeMs });
    if (Math.max(tookMs, beforeMs) < this.#bestMsOf(this.#quickest as Endpoint)) this.#quickest = endpoint;
  }

  /** Forgets all times, because they depend on which member leads. */
  reset(): void {
    this.#times.clear();
    this.#timed = undefined;
  }

  #startWith(endpoint: Endpoint): void {
    // A member without times is tried as soon as it is back.
    if (this.#quickest !== undefined) this.#times.delete(this.#quickest);
    this.#quickest = endpoint;
    this.#timed = undefined;
  }

  /** Returns a member that is unknown or seems quicker, and now and then the one that was timed longest ago. */
  #rivalOf(quickest: Endpoint, ready: readonly Endpoint[]): Endpoint | undefined {
    const bestMs = this.#bestMsOf(quickest);
    const rival = ready.find((other) => other !== quickest && (this.#times.get(other)?.lastMs ?? 0) < bestMs);
    if (rival !== undefined || ++this.#sinceTrial < trialEvery) return rival;
    this.#sinceTrial = 0;
    return [...this.#times.keys()].find((other) => other !== quickest && ready.includes(other));
  }

  #bestMsOf(endpoint: Endpoint): number {
    const times = this.#times.get(endpoint);
    return times === undefined ? 0 : Math.min(times.lastMs, times.beforeMs);
  }
}
