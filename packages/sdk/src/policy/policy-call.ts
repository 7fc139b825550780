import { type Runtime, type Timer, timerMaxMs } from '@conclave/wire';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError, cancelled, isConclaveError, type Outcome } from '../errors/conclave-error.ts';
import { withCaller } from '../errors/with-caller.ts';
import { onAbort } from '../timing/abort.ts';

/**
 * A policy of cockatiel, such as a retry, a circuit breaker, or several that `wrap` has combined.
 *
 * @typeParam Fallback - the value of a `fallback` policy
 */
export interface Policy<Fallback = never> {
  /** Only carries the type, as in cockatiel. */
  readonly _altReturn?: Fallback;
  /** Calls `attempt` as often as the policy wants. */
  execute<T>(attempt: (context: { readonly signal: AbortSignal }) => Promise<T>, signal?: AbortSignal): Promise<T | Fallback>;
}

export interface PolicyCallInit<T> {
  readonly policy: Policy<unknown>;
  readonly runtime: Runtime;
  /** Undefined for a namespace that the user has implemented. */
  readonly engine: Engine | undefined;
  /** False for a read, which may be repeated at will, and whose result a fallback may replace. */
  readonly mayWrite: boolean;
  readonly signal: AbortSignal | undefined;
  /** Limits the wait for the first attempt. */
  readonly deadlineMs: number | undefined;
  /** Makes one attempt. It must settle soon after the signal is aborted. */
  send(signal: AbortSignal): Promise<T>;
}

/** The state of a call after its attempts so far. Only a `failed` one, and a read that has `succeeded`, may be sent again. */
type State<T> =
  | { readonly name: 'unsent' }
  | { readonly name: 'succeeded'; readonly value: T }
  | { readonly name: 'failed' | 'final'; readonly error: unknown; readonly isTimedOut: boolean };

/** The result of a policy. */
type Verdict = { readonly value: unknown } | { readonly error: unknown };

/** Reason for the signals of a call. A constant, because the default is a new exception with a stack. */
const over = new Error('the call has ended');

/**
 * One call through a policy. The policy decides when an attempt is made, but the attempts alone decide whether a write may be sent, and
 * what its caller gets. They run one after the other: a timeout gives up an attempt before its outcome is known.
 */
export class PolicyCall<T> {
  readonly #init: PolicyCallInit<T>;
  /** Aborted when no more attempts may be sent. It ends the one in flight, and the retries of the policy. */
  readonly #stop = new AbortController();
  #state: State<T> = { name: 'unsent' };
  /** Resolves when all attempts so far have ended. */
  #attempts: Promise<unknown> | undefined;
  /** Runs while the call waits for its first attempt. */
  #waiting: Timer | undefined;

  constructor(init: PolicyCallInit<T>) {
    this.#init = init;
  }

  async run(): Promise<T> {
    const { signal, engine, mayWrite } = this.#init;
    if (signal?.aborted === true) throw cancelled('the call', signal);
    if (engine?.isClosed === true) throw engine.closedError();
    const stopListening = signal === undefined ? undefined : onAbort(signal, () => this.close());
    engine?.parked.add(this);
    const executed = this.#execute();
    if (this.#attempts === undefined) this.#limitWait();
    const verdict = await executed;
    const wasStopped = this.#stop.signal.aborted;
    engine?.parked.delete(this);
    stopListening?.();
    this.close();
    await this.#attempts;
    const state = this.#state;
    if (mayWrite && state.name === 'succeeded') return state.value;
    // The value is that of an attempt, or of a fallback.
    if (!mayWrite && 'value' in verdict && state.name !== 'final' && !wasStopped) return verdict.value as T;
    throw withCaller(this.#errorOf(verdict));
  }

  /** Ends the attempt in flight, and sends no more. */
  close(): void {
    this.#waiting?.cancel();
    this.#stop.abort(over);
  }

  #limitWait(): void {
    const { runtime, deadlineMs } = this.#init;
    // Leaves the check of a bad value to the attempt.
    if (typeof deadlineMs !== 'number' || !(deadlineMs >= 0 && deadlineMs <= timerMaxMs)) return;
    this.#waiting = runtime.timer(deadlineMs, () => {
      const message = `the policy has not started the call within ${deadlineMs} ms, as in the queue of a bulkhead: make fewer calls at once, or raise deadlineMs`;
      this.#state = {
        name: 'final',
        error: new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'not-applied' }),
        isTimedOut: false,
      };
      this.close();
    });
  }

  /**
   * Waits for the policy. After a stop, it waits only until the end of the turn, in which the policy can count the result and free its
   * slot. A retry that sleeps does not notice the stop until its backoff has passed.
   */
  #execute(): Promise<Verdict> {
    const { policy, runtime } = this.#init;
    return new Promise<Verdict>((resolve) => {
      const stopListening = onAbort(this.#stop.signal, () => runtime.endOfTurn(() => resolve({ value: undefined })));
      new Promise((settle) => settle(policy.execute(({ signal }) => this.#attempt(signal), this.#stop.signal)))
        .then(
          (value) => resolve({ value }),
          (error: unknown) => resolve({ error }),
        )
        .finally(stopListening);
    });
  }

  #attempt(signal: AbortSignal): Promise<unknown> {
    this.#waiting?.cancel();
    const attempt = this.#attempts?.then(() => this.#sendIfSafe(signal)) ?? this.#sendIfSafe(signal);
    // The policy gets the error.
    this.#attempts = attempt.catch(() => undefined);
    return attempt;
  }

  async #sendIfSafe(signal: AbortSignal): Promise<unknown> {
    const state = this.#state;
    if (state.name === 'final') this.close();
    if (this.#init.mayWrite && state.name === 'succeeded') {
      this.close();
      return state.value;
    }
    if (!this.#stop.signal.aborted) return await this.#send(signal);
    // A call that has waited for a half-open circuit breaker loses our signal, so a retry within the breaker would go on after an error.
    // This result ends it, and the caller never gets it.
    if (!signal.aborted) return over;
    // The last error would be counted as another failure of the store.
    throw cancelled('the call', undefined);
  }

  async #send(policySignal: AbortSignal): Promise<T> {
    const attempt = new AbortController();
    const listening = [policySignal, this.#stop.signal].map((signal) =>
      onAbort(signal, () => attempt.abort(this.#init.signal?.reason ?? over)),
    );
    if (policySignal.aborted) attempt.abort(over);
    try {
      const value = await this.#init.send(attempt.signal);
      this.#state = { name: 'succeeded', value };
      return value;
    } catch (thrown) {
      const isTimedOut = attempt.signal.aborted && !this.#isGivenUp && isConclaveError(thrown, 'cancelled');
      const error = isTimedOut ? policyError(timeout, thrown.outcome, policySignal.reason) : thrown;
      const mayRepeat = isConclaveError(error) && error.outcome === 'not-applied' && error.code !== 'client-closed';
      this.#state = { name: mayRepeat ? 'failed' : 'final', error, isTimedOut };
      if (!mayRepeat) this.#closeAfter(policySignal);
      throw error;
    } finally {
      for (const stopListening of listening) stopListening();
    }
  }

  /**
   * Stops the retries after a final error. A timeout would take the stop for its own expiry, and hide the error from a circuit breaker. So
   * the stop waits until the timeout has passed the error on, which it shows by aborting its signal.
   */
  #closeAfter(policySignal: AbortSignal): void {
    if (policySignal === this.#stop.signal || policySignal.aborted) {
      this.close();
      return;
    }
    const stopListening = onAbort(policySignal, () => this.close());
    this.#init.runtime.endOfTurn(() => {
      stopListening();
      this.close();
    });
  }

  get #isGivenUp(): boolean {
    return this.#init.signal?.aborted === true || this.#init.engine?.isClosed === true;
  }

  /** Returns the error of a call that has not succeeded. Its outcome is that of the last attempt, because earlier ones had no effect. */
  #errorOf(verdict: Verdict): unknown {
    const { signal, engine } = this.#init;
    const last = 'error' in this.#state ? this.#state : undefined;
    const outcome = isConclaveError(last?.error) ? last.error.outcome : 'not-applied';
    if (engine?.isClosed === true && (last?.name !== 'final' || isConclaveError(last.error, 'cancelled')))
      return engine.closedError(outcome);
    if (last?.name === 'final' && !last.isTimedOut) return last.error;
    if (signal?.aborted === true) return cancelled('the call', signal, outcome);
    if (!('error' in verdict)) return last?.error ?? policyError(fallback, outcome, undefined);
    if (last !== undefined && isConclaveError(verdict.error)) return last.error;
    const kind = policyErrors.find(({ mark }) => mark in Object(verdict.error)) ?? otherError;
    return policyError(kind, outcome, verdict.error);
  }
}

const timeout = { mark: 'isTaskCancelledError', code: 'deadline-exceeded', message: "the policy's timeout has ended the call" };
const fallback = { code: 'refused', message: 'the policy has not sent the write, and its fallback cannot stand in for a write' };
const otherError = { code: 'refused', message: 'the policy has refused the call: see the cause' };

/** Errors of cockatiel, by the property that marks them. Its own tests for them fail across realms, and would load more of it. */
const policyErrors = [
  timeout,
  { mark: 'isBrokenCircuitError', code: 'unavailable', message: "the policy's circuit breaker is open: try again later" },
  { mark: 'isBulkheadRejectedError', code: 'too-many-requests', message: "the policy's bulkhead is full: make fewer calls at once" },
];

function policyError(
  { code, message }: { readonly code: string; readonly message: string },
  outcome: Outcome,
  cause: unknown,
): ConclaveError {
  return new ConclaveError({ code, message, outcome, cause });
}
