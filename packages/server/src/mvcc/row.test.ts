import { compareBytes } from '@conclave/protocol';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import {
  isPastOf,
  keyOfPrefix,
  logKey,
  pastAfter,
  pastAt,
  pastKey,
  pastMainOf,
  pastPrefix,
  pastPrefixOf,
  pastStart,
  readLogKey,
} from './row.ts';

const shortKey = fc
  .uint8Array({ minLength: 1, maxLength: 6 })
  .map((bytes) => bytes.map((byte) => [0, 1, 97, 254, 255][byte % 5] as number));
/** Rows of the longer keys lie on both sides of the size from which they share a slab. */
const key = fc.tuple(fc.constantFrom(0, 0, 51), shortKey).map(([length, end]) => Uint8Array.from([...Buffer.alloc(length, 97), ...end]));
const revision = fc.oneof(fc.nat({ max: 5 }), fc.integer({ min: 2 ** 32 - 3, max: 2 ** 32 + 3 }), fc.maxSafeNat());

describe('rows of the table past', () => {
  it('sort by key, then from the newest version to the oldest', async () => {
    await fc.assert(
      fc.property(key, key, revision, revision, (a, b, main, other) => {
        const expected = compareBytes(a, b) || other - main;
        expect(Math.sign(compareBytes(pastKey(a, main), pastKey(b, other)))).toBe(Math.sign(expected));
      }),
    );
  });

  it('are between the bounds for their key, and rows of other keys are not', async () => {
    await fc.assert(
      fc.property(key, key, revision, (a, b, main) => {
        const row = pastKey(b, main);
        expect(compareBytes(pastStart(a), row) <= 0).toBe(compareBytes(a, b) <= 0);
        const isWithin = compareBytes(pastPrefix(a), row) <= 0 && compareBytes(row, pastAfter(pastPrefix(a))) < 0;
        expect(isWithin).toBe(compareBytes(a, b) === 0);
        expect(isPastOf(row, pastPrefix(a))).toBe(compareBytes(a, b) === 0);
      }),
    );
  });

  it('contain the key and the revision from which they were made', async () => {
    await fc.assert(
      fc.property(key, revision, (a, main) => {
        const row = pastKey(a, main);
        expect(pastMainOf(row)).toBe(main);
        expect(keyOfPrefix(pastPrefixOf(row))).toEqual(a);
        expect(pastAt(pastPrefix(a), main)).toEqual(row);
      }),
    );
  });
});

describe('rows of the table log', () => {
  it('sort by revision and sub-revision, and contain both', async () => {
    await fc.assert(
      fc.property(fc.tuple(revision, revision), fc.tuple(revision, revision), ([main, sub], [otherMain, otherSub]) => {
        expect(readLogKey(logKey(main, sub))).toEqual({ main, sub });
        const expected = main - otherMain || sub - otherSub;
        expect(Math.sign(compareBytes(logKey(main, sub), logKey(otherMain, otherSub)))).toBe(Math.sign(expected));
      }),
    );
  });
});
