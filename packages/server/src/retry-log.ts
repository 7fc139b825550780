import type { Runtime } from '@conclave/wire';

/** Milliseconds after which an outage gets a code, and so becomes a process warning. A shorter one may heal by itself. */
export const lastingMs = 30_000;

/** Logs the failures of a task that is retried. Gives them a code once the task has failed for {@link lastingMs} without a success. */
export class RetryLog {
  readonly #runtime: Pick<Runtime, 'log' | 'monotonic'>;
  readonly #message: string;
  #failingSince: number | undefined;

  constructor(runtime: Pick<Runtime, 'log' | 'monotonic'>, message: string) {
    this.#runtime = runtime;
    this.#message = message;
  }

  failed(err: unknown, fields: object = {}): void {
    const now = this.#runtime.monotonic();
    this.#failingSince ??= now;
    const hasLasted = now - this.#failingSince >= lastingMs;
    this.#runtime.log.warn({ ...fields, err, ...(hasLasted && { code: 'CONCLAVE_UPKEEP_FAILING' }) }, this.#message);
  }

  /** Forgets the failures: the task has succeeded, or is no longer due. */
  reset(): void {
    this.#failingSince = undefined;
  }
}
