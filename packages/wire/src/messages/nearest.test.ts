import { expect, test } from 'vitest';
import { nearest } from './nearest.ts';

test.each([
  ['report-ud', ['report-eu', 'report-us'], 'report-us'],
  ['lockss', ['lock', 'locks'], 'locks'],
  ['nihgtly', ['nightie', 'nightly'], 'nightly'],
  ['ttl', ['tls', 'ttlSeconds'], 'ttlSeconds'],
])('suggests the closest name for %s, not the first that is close', (typed, known, meant) => {
  expect(nearest(typed, known)).toBe(meant);
});
