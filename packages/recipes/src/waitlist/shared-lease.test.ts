import type { Lease, Namespace } from '@conclave/sdk';
import { expect, test } from 'vitest';
import { claim, claimToken, disclaim, isClaimed } from './shared-lease.ts';

test('allows one call per place until it is released, both by name and by token', () => {
  const lease = { id: 7n } as Lease;
  const client = {} as Namespace;
  const keys = ['l/7'];
  expect([claim({ lease, client, keys }), claimToken(lease, 3n)]).toEqual([true, true]);
  expect([claim({ lease, client, keys }), claim({ lease, client: {} as Namespace, keys }), claimToken(lease, 3n)]).toEqual([
    false,
    true,
    false,
  ]);
  expect([isClaimed(lease, 3n), isClaimed(lease, 4n), isClaimed({} as Lease, 3n)]).toEqual([true, false, false]);
  disclaim({ lease, client, keys, token: 3n });
  expect([claim({ lease, client, keys }), claimToken(lease, 3n)]).toEqual([true, true]);
});
