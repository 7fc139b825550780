/** Ties single calls and held locks to the end of their client. A recipe that keeps running uses a `Lifetime` instead. */

import { isConclaveError, type Namespace } from '@conclave/sdk';

/**
 * Registers `release` to be called when the client is about to close. The client then waits until the function returned here is
 * called.
 */
export function beforeClose(client: Namespace, release: () => void): () => void {
  return client.lease.beforeClose(release);
}

/**
 * Makes `client.drain()` call `stop`, and wait until the function returned here is called.
 *
 * @param name - for the error of a drain that takes too long, such as `the job "report"`
 */
export function beforeDrained(client: Namespace, name: string, stop: () => void = nothing): () => void {
  return client.context.addWork(name, stop);
}

/** Same as {@link beforeDrained}, for a call that waits for another process. The drain calls `cancel` rather than wait for ever. */
export function waitBeforeDrained(
  client: Namespace,
  name: string,
  { cancel, hasTimeout }: { readonly cancel: () => void; readonly hasTimeout: boolean },
): () => void {
  return client.context.addWork(name, nothing, cancel, hasTimeout);
}

/** Makes `client.drain()` wait for a write, which its caller may not await. */
export function writtenBeforeDrained<T>(client: Namespace, name: string, write: Promise<T>): Promise<T> {
  return write.finally(client.context.addWrite(name));
}

function nothing(): void {}

/** Limits the search through the causes of an error, which may form a circle. */
const causesMax = 8;

/**
 * Returns the call of a recipe. If closing the client cuts it short, a caller that waits gets the error, and a call that nobody
 * waits for ends without an unhandled rejection. Not for a write, whose loss must be reported.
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
