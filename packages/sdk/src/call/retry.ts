import { cancelled, isConclaveError } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';
import { Backoff } from '../timing/backoff.ts';
import { pause, type WaitHost } from '../timing/wait-until.ts';
import { LastingFailure } from './lasting-failure.ts';
import type { RequestOptions } from './procedure.ts';

const initialMs = 50;

/**
 * Repeats a call while it fails with a retryable error, after pauses that grow from 50 ms to 1 s. Rejects with the last error
 * when no time is left for another attempt. Warns when the store has been unavailable for 30 s. Only for calls that may be made twice. For packages built on this client.
 *
 * @hidden
 * @param options - `deadlineMs` limits all attempts together. Without it, only the client's `deadlineMs` limits each attempt.
 * @param call - receives the options for this attempt, and the number of attempts before it
 * @param mayRetry - decides after an error whether to continue. Default: {@link isRetryable}.
 * @throws what `call` throws; ConclaveError `cancelled` when the signal is aborted during a pause
 * @example
 * ```ts
 * const stored = await retry(client, { deadlineMs: 60_000 }, (rest) => client.get('config/color', rest));
 * console.log(stored?.value);
 * ```
 */
export async function retry<T>(
  client: WaitHost,
  { deadlineMs, signal }: RequestOptions,
  call: (rest: RequestOptions, attempt: number) => Promise<T>,
  mayRetry: (error: unknown) => boolean = isRetryable,
): Promise<T> {
  const { runtime } = client;
  const isAborted = (): boolean => signal?.aborted === true;
  const deadline = runtime.monotonic() + (deadlineMs ?? Number.POSITIVE_INFINITY);
  const backoff = new Backoff(runtime, initialMs);
  let lasting: LastingFailure | undefined;
  for (let attempt = 0; ; attempt++) {
    try {
      const leftMs = Math.max(0, deadline - runtime.monotonic());
      return await call({ deadlineMs: deadlineMs === undefined ? undefined : leftMs, signal }, attempt);
    } catch (error) {
      const delayMs = backoff.next();
      const isLast = isAborted() || runtime.monotonic() + delayMs >= deadline;
      if (isLast || !mayRetry(error)) throw error;
      lasting ??= new LastingFailure(runtime, 'a call keeps failing');
      if (isRetryable(error)) lasting.fail(error);
      await pause(client, delayMs, signal);
      if (isAborted()) throw cancelled('the call', signal, isConclaveError(error) ? error.outcome : undefined);
    }
  }
}
