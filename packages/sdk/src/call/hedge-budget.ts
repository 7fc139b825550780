/** Call that is to be hedged. */
export interface AwaitedCall {
  onSlow(): void;
}

/** Calls that earn one hedge, so that at most a tenth of all calls is hedged. */
const callsPerHedge = 10;
/** Hedges that can be saved up: many calls wait at once when a member stops responding. */
const reserve = 20;

/**
 * Limits how often a client sends a slow read to a second endpoint. With one slow member, hedging helps most of its reads. With
 * all members slow, it would double the load and slow them further. A hedge that is answered first was useful: it is refunded,
 * and the next waiting call is hedged at once.
 */
export class HedgeBudget {
  /** Unit: calls. */
  #saved = reserve * callsPerHedge;
  /** Calls that wait for the budget, in order. */
  readonly #waiting = new Set<AwaitedCall>();

  /** Called for each new call. */
  earn(): void {
    if (this.#saved < reserve * callsPerHedge) this.#saved++;
  }

  /** Takes one hedge from the budget. False if it is used up; `call.onSlow` is called again when there is room. */
  spend(call: AwaitedCall): boolean {
    if (this.#saved < callsPerHedge) {
      this.#waiting.add(call);
      return false;
    }
    this.#waiting.delete(call);
    this.#saved -= callsPerHedge;
    return true;
  }

  /** Called when a hedge was answered first. */
  refund(): void {
    this.#saved = Math.min(reserve * callsPerHedge, this.#saved + callsPerHedge);
    for (const call of this.#waiting) {
      if (this.#saved < callsPerHedge) break;
      this.#waiting.delete(call);
      call.onSlow();
    }
  }

  /** Called when `call` no longer waits for the budget. */
  forget(call: AwaitedCall): void {
    this.#waiting.delete(call);
  }
}
