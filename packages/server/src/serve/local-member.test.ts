import { expect, test } from 'vitest';
import { LocalMember } from './local-member.ts';

test.each([
  [true, 'due'],
  [false, undefined],
])('with canDefragment %s, reports the defragmentation of a mostly unused file as %s', (canDefragment, expected) => {
  const member = {
    canDefragment,
    databaseSize: () => ({ total: 2 ** 32, inUse: 1 }),
    runtime: { monotonic: () => 0 },
    replica: { standsAside: false },
    memberTable: { list: () => [] },
  };
  expect(new LocalMember(member as never, 1_000).report().defragmentation).toBe(expected);
});
