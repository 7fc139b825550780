import { ConclaveError, cancelled } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';
import { waitUntil } from '../timing/wait-until.ts';
import type { CallHost, RequestOptions } from './procedure.ts';
import { retry } from './retry.ts';

/** Deadline and abort signal of an operation that takes several calls. */
export class TimeLimit {
  readonly signal: AbortSignal | undefined;
  readonly #host: CallHost;
  readonly #deadline: number;

  /** `maxMs` is how long it may take at most, whatever the caller says. */
  constructor(host: CallHost, options: RequestOptions | undefined, maxMs: number = Number.POSITIVE_INFINITY) {
    this.#host = host;
    this.signal = options?.signal;
    this.#deadline = Math.min(host.deadlineOf(options?.deadlineMs), host.runtime.monotonic() + maxMs);
  }

  get remainingMs(): number {
    return this.#deadline - this.#host.runtime.monotonic();
  }

  /** Throws `cancelled` once the signal is aborted, and `deadline-exceeded` once no time is left. */
  check(): void {
    if (this.signal?.aborted === true) throw cancelled('the call', this.signal);
    if (this.remainingMs <= 0) throw exceeded();
  }

  /** The options of the next call. @throws as {@link TimeLimit.check} */
  rest(): RequestOptions {
    this.check();
    return { signal: this.signal, deadlineMs: this.remainingMs };
  }

  /**
   * Waits until `start` calls back, as {@link waitUntil} does.
   *
   * @param late - creates the error for the deadline. The error for an aborted signal gets the same outcome.
   */
  wait<T>(start: Parameters<typeof waitUntil<T>>[2], late: () => ConclaveError = exceeded): Promise<T> {
    const { remainingMs: deadlineMs, signal } = this;
    return waitUntil<T>(this.#host, { deadlineMs, signal }, start, (aborted) => {
      const error = late();
      throw aborted === undefined ? error : cancelled('the call', aborted, error.outcome);
    });
  }

  /** Repeats a call as {@link retry} does, also while the server has no space. */
  async retry<T>(call: (rest: RequestOptions) => Promise<T>): Promise<T> {
    return await retry(this.#host, this.rest(), call, (error) => isRetryable(error, 'no-space'));
  }

  /** Waits for a promise that has no time limit. */
  until<T>(done: Promise<T>): Promise<T> {
    // With a signal that is already aborted, the wait does not begin, and nobody else would handle a rejection.
    done.catch(() => undefined);
    return this.wait<T>((resolve, reject) => void done.then(resolve, reject));
  }
}

function exceeded(): ConclaveError {
  return new ConclaveError({ code: 'deadline-exceeded', message: 'the time was up', outcome: 'not-applied' });
}
