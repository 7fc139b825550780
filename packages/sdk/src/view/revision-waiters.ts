import type { Runtime } from '@conclave/wire';
import { ConclaveError, cancelled } from '../errors/conclave-error.ts';
import { waitUntil } from '../timing/wait-until.ts';

interface Waiter {
  readonly revision: number;
  resolve(): void;
  reject(error: ConclaveError): void;
}

/** Callers that wait until a view has reached a revision. */
export class RevisionWaiters {
  readonly #runtime: Runtime;
  readonly #waiters = new Set<Waiter>();

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  get size(): number {
    return this.#waiters.size;
  }

  /** Resolves when `revision` is reached. Rejects at `deadline`, when the signal is aborted, and when the view ends. */
  wait(revision: number, deadline: number, signal: AbortSignal | undefined): Promise<void> {
    return waitUntil<void>(
      { runtime: this.#runtime },
      { deadlineMs: deadline - this.#runtime.monotonic(), signal },
      (resolve, reject) => {
        const waiter: Waiter = { revision, resolve, reject };
        this.#waiters.add(waiter);
        return () => this.#waiters.delete(waiter);
      },
      (aborted) => {
        throw aborted === undefined ? revisionLate(revision) : cancelled('waiting for the view', aborted);
      },
    );
  }

  reached(revision: number): void {
    for (const waiter of [...this.#waiters]) if (waiter.revision <= revision) waiter.resolve();
  }

  fail(error: ConclaveError): void {
    for (const waiter of [...this.#waiters]) waiter.reject(error);
  }
}

function revisionLate(revision: number): ConclaveError {
  return new ConclaveError({
    code: 'deadline-exceeded',
    message: `the view did not reach revision ${revision} in time`,
    outcome: 'not-applied',
  });
}
