import { isConclaveError, type Namespace } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { ClientState } from './client-state.ts';
import type { Scope } from './scope.ts';
import { isTransient } from './waiter.ts';

/** Retries a call until it succeeds or the scope ends. Creates the signal of the scope only if the first attempt fails. */
export async function retryInScope<Result>(
  client: Namespace,
  scope: Scope,
  call: (isRepeat: boolean) => Promise<Result>,
  mayRetry: (error: unknown) => boolean = isTransient,
): Promise<Result> {
  const send = (isRepeat: boolean): Promise<Result> =>
    ClientState.of(client).gate.pass(() => {
      scope.throwIfEnded();
      return call(isRepeat);
    });
  const first = send(false);
  try {
    return await scope.race(first);
  } catch {
    scope.throwIfEnded();
    // Starts with the error of the first attempt, so that the second follows after a pause.
    return await scope.race(retry(client, { signal: scope.signal }, (_, attempt) => (attempt === 0 ? first : send(true)), mayRetry));
  }
}

/** Returns whether a call that does not wait repeats a request: yes after a lost response, no if no server has answered in time. */
export function isBriefFailure(error: unknown): boolean {
  const isUnreachable = isConclaveError(error, 'unavailable') && error.outcome === 'not-applied';
  return isTransient(error) && !isUnreachable && !isConclaveError(error, 'deadline-exceeded');
}
