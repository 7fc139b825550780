import { KnownOptions as KnownNames } from '@conclave/wire';
import type { RequestOptions } from './call/procedure.ts';
import { invalidArgument } from './errors/conclave-error.ts';

/**
 * The known options of a function. Refuses others with `invalid-argument`.
 *
 * @hidden
 * @example
 * ```ts
 * const known = new KnownOptions<{ readonly size?: number }>('openPool', { size: true });
 * console.log(known.check({ size: 5 }).size); // 5
 * ```
 */
export class KnownOptions<Options extends object> extends KnownNames<Options> {
  protected override refusal(message: string): Error {
    return invalidArgument(message);
  }
}

/** Returns the known options of a call that has none of its own. */
export function requestOptions(functionName: string): KnownOptions<RequestOptions> {
  return new KnownOptions(functionName, { deadlineMs: true, signal: true });
}
