import { compareBytes, KeyRange } from '@conclave/protocol';
import { Random } from '@conclave/testing';
import { expect, test } from 'vitest';
import { RangeUnion } from './range-union.ts';

const bounds = ['\0', 'a', 'a\0', 'aa', 'b', 'c', 'c\0', 'd'];
/** The lowest key of each stretch into which ranges of these bounds can divide the keys. */
const keys = bounds.flatMap((bound) => [Buffer.from(bound), Buffer.from(`${bound}\0`)]).sort(compareBytes);

test('a union covers a range or a set exactly if each key is in one of its ranges', () => {
  const random = new Random(1);
  const anyRange = () => KeyRange.fromWire(Buffer.from(random.pick(bounds)), Buffer.from(random.pick([...bounds, '', ''])));
  for (let round = 0; round < 2_000; round++) {
    const ranges = Array.from({ length: round % 7 }, anyRange);
    const isGranted = (key: Uint8Array): boolean => ranges.some((range) => range.contains(key));
    const union = new RangeUnion(ranges);
    const asked = anyRange();
    if (!asked.isEmpty()) expect(union.covers(asked)).toBe(keys.filter((key) => asked.contains(key)).every(isGranted));
    // Each lookup begins with the interval of the one before it.
    const shuffled = keys.map(() => random.pick(keys));
    expect(shuffled.map((key) => union.contains(key))).toEqual(shuffled.map(isGranted));
    const set = Array.from({ length: round % 4 }, () => random.pick(keys)).sort(compareBytes);
    expect(union.coversKeys((from) => set.find((key) => compareBytes(from, key) <= 0))).toBe(set.every(isGranted));
  }
});
