import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { IntervalTree } from './interval-tree.ts';

const end = fc.option(fc.string({ minLength: 1, maxLength: 2, unit: fc.constantFrom('a', 'b', 'c', 'd') }), { nil: undefined, freq: 4 });
const point = fc.string({ maxLength: 3, unit: fc.constantFrom('a', 'b', 'c', 'd', '\0', '\xff') });
const command = fc.record({ op: fc.constantFrom('set', 'set', 'delete'), start: point, end });

test('finds exactly the intervals that contain a key, after any additions and removals', async () => {
  await fc.assert(
    fc.property(fc.array(command, { maxLength: 60 }), fc.array(point, { minLength: 1, maxLength: 8 }), (commands, points) => {
      const tree = new IntervalTree<string>();
      const model = new Map<string, { start: string; end: string | undefined }>();
      for (const { op, start, end } of commands) {
        if (end !== undefined && end <= start) continue;
        const name = JSON.stringify([start, end ?? null]);
        if (op === 'set') {
          tree.set(start, end, name);
          model.set(name, { start, end });
        } else {
          tree.delete(start, end);
          model.delete(name);
        }
        expect(tree.get(start, end)).toBe(model.has(name) ? name : undefined);
      }
      for (const key of points) {
        const found: string[] = [];
        tree.stab(key, (name) => found.push(name));
        const wanted = [...model].filter(([, range]) => range.start <= key && (range.end === undefined || key < range.end));
        expect(found.sort()).toEqual(wanted.map(([name]) => name).sort());
      }
    }),
    { numRuns: 500 },
  );
});

test('visits few of many intervals for a key that none of them contains', () => {
  const tree = new IntervalTree<number>();
  const name = (n: number): string => String(n).padStart(8, '0');
  for (let n = 0; n < 100_000; n++) tree.set(name(n * 2), name(n * 2 + 1), n);
  const found: number[] = [];
  let comparisons = 0;
  for (let n = 0; n < 100_000; n += 1_000) {
    // Every comparison converts this key to a string.
    const key = {
      toString() {
        comparisons++;
        return name(n * 2 + 1);
      },
    };
    tree.stab(key as string, (value) => found.push(value));
  }
  expect(found).toEqual([]);
  // The tree is at most 24 levels deep.
  expect(comparisons / 100).toBeGreaterThan(10);
  expect(comparisons / 100).toBeLessThan(100);
});
