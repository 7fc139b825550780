import { expect, test } from 'vitest';
import { restoredRevisionOf } from './restored-revision.ts';

const now = Date.UTC(2027, 0);
const first = restoredRevisionOf(5_000, now);

test.each([0, now, Date.UTC(9999, 0)])('at the time %i, two restores each add a billion or more, and stay below 2^52', (wallMs) => {
  const once = restoredRevisionOf(5_000, wallMs);
  const twice = restoredRevisionOf(once, wallMs);
  expect(once).toBeGreaterThanOrEqual(5_000 + 1e9);
  expect(twice).toBeGreaterThanOrEqual(once + 1e9);
  expect(twice).toBeLessThan(2 ** 52);
});

test.each([
  ['an old cluster', 5_000],
  ['a cluster that was just restored', first + 5_000],
])('without any record, a second restore of %s passes 100,000 writes a second, also from an earlier backup', (_, revision) => {
  for (const seconds of [1, 60, 999, 2_001, 1e8]) {
    const issued = restoredRevisionOf(revision, now + 1_000) + seconds * 100_000;
    expect(restoredRevisionOf(revision - 1_000, now + 1_000 + seconds * 1_000)).toBeGreaterThan(issued);
  }
});
