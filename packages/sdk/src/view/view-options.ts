import type { RequestOptions } from '../call/procedure.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import type { KeyValue } from '../kv/key-value.ts';
import type { Integer } from '../kv/text.ts';

/**
 * Returns the values under which an index lists a key: one, several or none. The result must depend only on the key. The function
 * must not throw.
 */
export type IndexFunction = (kv: KeyValue) => string | readonly string[] | undefined;

export interface ViewOptions<IndexName extends string = never> {
  /**
   * Time limit for reading all keys when the view is created, in milliseconds. Default: the client's `deadlineMs`. Has no effect
   * afterwards.
   */
  readonly deadlineMs?: number | undefined;
  /** Cancels the creation of the view. Has no effect afterwards. */
  readonly signal?: AbortSignal | undefined;
  /** Functions that index the keys, see {@link View.by}. */
  readonly indexes?: Readonly<Record<IndexName, IndexFunction>> | undefined;
  /**
   * Time without a confirmation from a majority of the members that the view is up to date, in milliseconds, after which the view counts as
   * stale. The client asks for a confirmation at least three times in this period. Default: 10,000; at least 1000.
   */
  readonly staleAfterMs?: number | undefined;
}

/** Required freshness of a read. Without `atLeast` and `maxStaleMs`, the current content is used as it is. */
export interface ViewReadOptions extends RequestOptions {
  /** Waits until the view has reached this revision. With the revision of a write, the view then includes that write. */
  readonly atLeast?: Integer | undefined;
  /**
   * Waits until the view includes everything that any client wrote up to this number of milliseconds ago. With 0, it includes
   * everything written before this call, like a linearizable read.
   */
  readonly maxStaleMs?: number | undefined;
}

export function assertIndexes(indexes: object): void {
  if (Object.values(indexes).some((valuesOf) => typeof valuesOf !== 'function'))
    throw invalidArgument('indexes must have a function for each name, such as { team: ({ value }) => value.team }');
}
