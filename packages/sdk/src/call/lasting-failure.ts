import { FailureStreak, type Runtime } from '@conclave/wire';
import { isConclaveError } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';

/**
 * Warns of work that is retried and keeps failing, once a minute. An outage is reported after 30 s, so a short one stays quiet. An
 * error that only an operator can fix, such as a full quota, is reported at once.
 */
export class LastingFailure {
  readonly #runtime: Runtime;
  readonly #subject: string;
  readonly #streak = new FailureStreak();

  /** @param subject - says what is not being done, such as `a call keeps failing` */
  constructor(runtime: Runtime, subject: string) {
    this.#runtime = runtime;
    this.#subject = subject;
  }

  /** Called after each failed attempt. */
  fail(err: unknown): void {
    const now = this.#runtime.monotonic();
    const isOutage = !isConclaveError(err) || isRetryable(err);
    const hasLasted = this.#streak.fail(now);
    if ((isOutage && !hasLasted) || !this.#streak.takeWarning(now)) return;
    const { log } = this.#runtime;
    const remedy = isConclaveError(err, 'not-supported-for-learner')
      ? 'Only a learner answers: give the client the endpoints of all voting members'
      : 'Check that the store runs and has a leader';
    if (isOutage) log.warn({ code: 'CONCLAVE_STORE_UNAVAILABLE', err }, `${this.#subject}; retrying. ${remedy}`);
    else log.warn({ code: 'CONCLAVE_CALL_REFUSED', err }, `${this.#subject}; retrying until the cause is removed`);
  }

  /** Called after a success. */
  heal(): void {
    this.#streak.reset();
  }
}
