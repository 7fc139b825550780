import type { Runtime } from '@conclave/wire';
import { isConclaveError } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';

/** Time for which a failure may last before the user is warned. Elections and restarts take less. */
export const toleratedMs = 30_000;
const remindMs = 60_000;

/**
 * Warns of work that is retried and keeps failing, once a minute. An outage is reported after 30 s, so a short one stays quiet. An
 * error that only an operator can cure, such as a full quota, is reported at once.
 */
export class LastingFailure {
  readonly #runtime: Runtime;
  readonly #subject: string;
  #since: number | undefined;
  #warnedAt = Number.NEGATIVE_INFINITY;

  /** @param subject - says what is not being done, such as `a call keeps failing` */
  constructor(runtime: Runtime, subject: string) {
    this.#runtime = runtime;
    this.#subject = subject;
  }

  /** Called after each failed attempt. */
  fail(err: unknown): void {
    const now = this.#runtime.monotonic();
    const isOutage = !isConclaveError(err) || isRetryable(err);
    this.#since ??= now;
    if ((isOutage && now - this.#since < toleratedMs) || now - this.#warnedAt < remindMs) return;
    this.#warnedAt = now;
    const { log } = this.#runtime;
    if (isOutage)
      log.warn({ code: 'CONCLAVE_STORE_UNAVAILABLE', err }, `${this.#subject}; retrying. Check that the store runs and has a leader`);
    else log.warn({ code: 'CONCLAVE_CALL_REFUSED', err }, `${this.#subject}; retrying until the cause is removed`);
  }

  /** Called after a success. */
  heal(): void {
    this.#since = undefined;
  }
}
