import { testTargets } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { type Cuts, followHistories } from './cut-watch.ts';

// cut-watch.proof.ts runs the same test with more cuts.
const count = 1_000;
const kinds: readonly Cuts[] = [
  // Cuts within the first message, within later ones, and between many messages.
  { every: 17, times: 2 },
  { every: 1_009, times: 5 },
  { every: 32_003, times: 50 },
];

const targets = testTargets();

test.for(targets)(
  'watches on $title lose and repeat no events when their connections are cut, neither in history nor live',
  async ({ start, skip }, context) => {
    if (skip !== undefined) context.skip(skip);
    await using server = await start();
    for (const { written, watches } of await followHistories(server.address, kinds, count)) {
      for (const { revisions, cuts } of watches) {
        expect(revisions).toEqual(written);
        expect(cuts).toBeGreaterThan(0);
      }
    }
  },
);
