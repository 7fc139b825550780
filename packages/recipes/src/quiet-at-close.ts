import { isConclaveError } from '@conclave/sdk';

/** Ends the search in a circle of causes. */
const causesMax = 8;

/**
 * Returns the call of a recipe. If closing the client cuts it short, a caller that waits gets the error, and a call that nobody
 * waits for ends without an unhandled rejection.
 */
export function quietAtClose<T>(call: Promise<T>): Promise<T> {
  const result = call.catch((error: unknown) => {
    if (isCausedByClose(error)) result.catch(() => undefined);
    throw error;
  });
  return result;
}

function isCausedByClose(error: unknown, depth = 0): boolean {
  if (isConclaveError(error, 'client-closed')) return true;
  const { cause } = Object(error) as Partial<Error>;
  return cause !== undefined && depth < causesMax && isCausedByClose(cause, depth + 1);
}
