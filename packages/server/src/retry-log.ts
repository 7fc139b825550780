import { FailureStreak, type Runtime } from '@conclave/wire';

/** Logs the failures of a task that is retried. Gives them a code once the task has failed for 30 s without a success. */
export class RetryLog {
  readonly #runtime: Pick<Runtime, 'log' | 'monotonic'>;
  readonly #message: string;
  readonly #streak = new FailureStreak();

  constructor(runtime: Pick<Runtime, 'log' | 'monotonic'>, message: string) {
    this.#runtime = runtime;
    this.#message = message;
  }

  failed(err: unknown, fields: object = {}): void {
    const hasLasted = this.#streak.fail(this.#runtime.monotonic());
    this.#runtime.log.warn({ ...fields, err, ...(hasLasted && { code: 'CONCLAVE_UPKEEP_FAILING' }) }, this.#message);
  }

  /** Forgets the failures: the task has succeeded, or is no longer due. */
  reset(): void {
    this.#streak.reset();
  }
}
