import type { Logger } from '@conclave/wire';

/**
 * Warns if a user's function has returned an RxJS Observable. Awaiting one starts none of its work. Returns `result` unchanged.
 * Subjects and the feeds of a client stand for no work, and cause no warning.
 *
 * @hidden
 * @param subject - names the function, such as `the handler of the job "report"`
 * @example
 * ```ts
 * const handler = async () => 'done';
 * console.log(warnIfObservable(client.runtime.log, 'the handler of the job "report"', await handler())); // done
 * ```
 */
export function warnIfObservable<Result>(log: Logger, subject: string, result: Result): Result {
  if (typeof result !== 'object' || result === null) return result;
  const isObservable = 'subscribe' in result && typeof result.subscribe === 'function' && 'pipe' in result;
  if (!isObservable || 'next' in result || 'close' in result) return result;
  log.warn(
    { code: 'CONCLAVE_OBSERVABLE_RETURNED' },
    `${subject} returned an Observable. Conclave does not subscribe to it, so the function counts as finished without its work. ` +
      'Return firstValueFrom(observable) or lastValueFrom(observable)',
  );
  return result;
}
