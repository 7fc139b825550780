import { ConclaveError, isRetryable, type Outcome } from '@conclave/sdk';
import { expect, test } from 'vitest';

test.each<[string, Outcome, boolean]>([
  ['unavailable', 'not-applied', true],
  ['deadline-exceeded', 'unknown', true],
  ['too-many-requests', 'not-applied', true],
  ['not-supported-for-learner', 'not-applied', true],
  ['internal', 'unknown', true],
  ['internal', 'not-applied', false],
  ['permission-denied', 'not-applied', false],
  ['no-space', 'not-applied', false],
  ['lock-lost', 'unknown', false],
  ['job-timeout', 'unknown', false],
  ['cancelled', 'unknown', false],
  ['client-closed', 'unknown', false],
])('an error with the code %s and the outcome %s is retryable: %s', (code, outcome, expected) => {
  expect(isRetryable(new ConclaveError({ code, message: code, outcome }))).toBe(expected);
});

test('accepts further codes, and no other errors', () => {
  const error = new ConclaveError({ code: 'no-space', message: 'full', outcome: 'not-applied' });
  expect([isRetryable(error, 'no-space'), isRetryable(new Error('unavailable')), isRetryable(undefined)]).toEqual([true, false, false]);
});

test.each([
  ['guard-failed', false],
  ['unavailable', true],
])('judges %s as before when a recipe has changed its outcome', (code, expected) => {
  const cause = new ConclaveError({ code, message: code, outcome: 'not-applied' });
  expect(isRetryable(new ConclaveError({ code, message: code, outcome: 'unknown', cause }))).toBe(expected);
});
