import { ConclaveError, isRetryable } from '@conclave/sdk';

export function invalidArgument(message: string): ConclaveError {
  return new ConclaveError({ code: 'invalid-argument', message, outcome: 'not-applied' });
}

const waitCodes = [
  'lock-timeout',
  'campaign-timeout',
  'rate-limit-timeout',
  'barrier-timeout',
  'latch-timeout',
  'queue-full',
  'no-instance',
];

/** Returns true for an error that says "not now" and has had no effect, which a route answers with 503. */
export function isBusy(error: unknown): error is ConclaveError {
  return isRetryable(error, ...waitCodes) && error.outcome === 'not-applied';
}
