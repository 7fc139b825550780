import { ConclaveError, isConclaveError, type Outcome } from '@conclave/sdk';

/** Error codes that this package adds to those of the SDK. Later releases may add codes. */
export type RecipeErrorCode =
  | 'lock-lost'
  | 'leadership-lost'
  | 'lock-released'
  | 'leadership-resigned'
  | 'lock-timeout'
  | 'lock-nested'
  | 'campaign-timeout'
  | 'lease-in-use'
  | 'job-timeout'
  | 'counter-overflow'
  | 'ids-went-back'
  | 'rate-limit-timeout'
  | 'barrier-timeout'
  | 'barrier-lost'
  | 'latch-timeout'
  | 'participant-lost'
  | 'shard-lost'
  | 'shard-released'
  | 'queue-full'
  | 'claim-lost'
  | 'item-timeout'
  | 'not-accepted'
  | 'no-instance';

/** Creates an error of this package. The outcome is `not-applied` unless the error concerns a write. */
export function recipeError(
  code: RecipeErrorCode | 'cancelled',
  message: string,
  cause?: unknown,
  outcome: Outcome = 'not-applied',
): ConclaveError {
  return new ConclaveError(cause === undefined ? { code, message, outcome } : { code, message, outcome, cause });
}

/** Wraps the error of a request in one with the outcome of the whole call. `isRetryable` judges it by its cause. */
export function wrapWithOutcome(cause: unknown, outcome: Outcome): unknown {
  if (!isConclaveError(cause) || cause.outcome === outcome) return cause;
  return new ConclaveError({ code: cause.code, message: cause.message, outcome, details: cause.details, grpcCode: cause.grpcCode, cause });
}

/** Returns the error of a call whose body has begun. The body may have had effects, so the call is never `not-applied`. */
export function afterBodyBegan(error: unknown): unknown {
  return isConclaveError(error) && error.outcome === 'not-applied' ? wrapWithOutcome(error, 'unknown') : error;
}

/** @param details - the `options` or the `method` that the message recommends, which the command calls by its own names */
export function invalidArgument(
  message: string,
  details?: { readonly options?: readonly string[]; readonly method?: string },
): ConclaveError {
  return new ConclaveError({ code: 'invalid-argument', message, outcome: 'not-applied', details });
}

/**
 * Returns the error for a name that the store does not know. Its code is `invalid-argument`, and its `details` have `isUnknownName`.
 *
 * @param details - `suggestion` is the known name that the message proposes, if any
 */
export function unknownNameError(
  message: string,
  details: { readonly suggestion?: unknown; readonly [field: string]: unknown } = {},
): ConclaveError {
  return new ConclaveError({ code: 'invalid-argument', message, outcome: 'not-applied', details: { isUnknownName: true, ...details } });
}
