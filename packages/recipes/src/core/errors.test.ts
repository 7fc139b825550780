import { ConclaveError, isRetryable } from '@conclave/sdk';
import { expect, test } from 'vitest';
import { afterBodyBegan } from './errors.ts';

test('a refusal does not become retryable because a body has begun', () => {
  const error = afterBodyBegan(new ConclaveError({ code: 'permission-denied', message: 'denied', outcome: 'not-applied' }));
  expect(error).toMatchObject({ outcome: 'unknown' });
  expect(isRetryable(error)).toBe(false);
});
