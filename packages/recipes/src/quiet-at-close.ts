import { isConclaveError } from '@conclave/sdk';

/**
 * Returns the start of a recipe. If the client is closed meanwhile, a caller that waits gets `client-closed`, and a start that
 * nobody waits for ends without an unhandled rejection.
 */
export function quietAtClose<T>(start: Promise<T>): Promise<T> {
  const result = start.catch((error: unknown) => {
    if (isConclaveError(error, 'client-closed')) result.catch(() => undefined);
    throw error;
  });
  return result;
}
