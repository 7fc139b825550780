import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import type { LayerRow } from './merge-layers.ts';
import { PackedRows } from './packed-rows.ts';

const bytes = (text: string): Uint8Array => Buffer.from(text, 'latin1');
const shown = (rows: Iterable<LayerRow>): string[] =>
  Array.from(rows, ({ key, value }) => `${Buffer.from(key).toString('latin1')}=${value?.join() ?? 'deleted'}`);
/** Keys share prefixes, extend each other, and some are longer than a leaf's usual size. */
const keyAt = (at: number): string => `${at % 7 === 0 ? '\xff' : 'shared/'}${at.toString(3)}${at % 97 === 0 ? 'x'.repeat(5_000) : ''}`;

/** Some values are the longest that a leaf holds, and some are longer. */
const lengthAt = (at: number): number => (at % 89 < 2 ? 4_097 - (at % 89) : at % 5);

const position = fc.nat(1_500);
const step = fc.record({
  kind: fc.constantFrom('set', 'set', 'set', 'mark', 'delete', 'take'),
  from: position,
  to: fc.option(position, { nil: undefined }),
  count: fc.integer({ min: 1, max: 400 }),
  stride: fc.constantFrom(0, 1, 37),
});

test('behaves like a sorted map, and a copy keeps the rows that it had', async () => {
  await fc.assert(
    fc.property(fc.array(step, { minLength: 10, maxLength: 25 }), (steps) => {
      const rows = new PackedRows();
      const model = new Map<string, Uint8Array | undefined>();
      const between = (start: string, end: string | undefined): LayerRow[] =>
        [...model.keys()]
          .filter((key) => key >= start && (end === undefined || key < end))
          .sort()
          .map((key) => ({ key: bytes(key), value: model.get(key) }));
      for (const { kind, from, to, count, stride } of steps) {
        const copy = rows.copy();
        const copied = shown(between('', undefined));
        const start = keyAt(from);
        const end = to === undefined ? undefined : keyAt(to);
        const range = [bytes(start), end === undefined ? undefined : bytes(end)] as const;
        if (kind === 'take') {
          const taken = between(start, end).slice(0, count);
          expect(shown(rows.take(...range, count))).toEqual(shown(taken));
          for (const { key } of taken) model.delete(Buffer.from(key).toString('latin1'));
        }
        for (let at = 0; kind !== 'take' && at < count; at++) {
          const key = keyAt((from + at * stride) % 1_500);
          const value = kind === 'set' ? new Uint8Array(lengthAt(at)).fill(at) : undefined;
          if (kind === 'delete') rows.delete(bytes(key));
          // The hint is often wrong, which must do no harm.
          else if (rows.set(bytes(key), value, at % 3 === count % 4)?.join() !== model.get(key)?.join())
            expect.fail(`wrong replaced value of ${key}`);
          if (kind === 'delete') model.delete(key);
          else model.set(key, value);
        }
        expect(rows.size).toBe(model.size);
        expect(rows.get(bytes(start))).toEqual(model.has(start) ? (model.get(start) ?? null) : undefined);
        expect(shown(rows.scan(...range))).toEqual(shown(between(start, end)));
        expect(shown(rows.scan(...range, true))).toEqual(shown(between(start, end).reverse()));
        expect(rows.keyAfter(range[0], count)?.join()).toBe(between(start, undefined)[count]?.key.join());
        expect(rows.lastKey?.join()).toBe(between('', undefined).at(-1)?.key.join());
        expect(shown(copy.scan(bytes(''), undefined))).toEqual(copied);
      }
    }),
    { numRuns: 25, seed: 1 },
  );
});

test('finds keys that differ only by trailing zeroes, by high bytes, or after a long common part', async () => {
  const part = fc.constantFrom('\0', '\0\0\0\0', '\x7f', '\x80', '\xff', 'common/part/');
  const key = fc.array(part, { maxLength: 5 }).map((parts) => parts.join(''));
  await fc.assert(
    fc.property(fc.array(key, { minLength: 300, maxLength: 600 }), fc.array(key), (keys, others) => {
      const rows = new PackedRows();
      for (const one of keys) rows.set(bytes(one), bytes(''));
      expect(shown(rows.scan(bytes(''), undefined))).toEqual([...new Set(keys)].sort().map((one) => `${one}=`));
      expect(keys.filter((one) => rows.get(bytes(one)) === undefined)).toEqual([]);
      expect(others.map((one) => rows.get(bytes(one)) !== undefined)).toEqual(others.map((one) => keys.includes(one)));
    }),
    { numRuns: 25, seed: 1 },
  );
});

test('refuses to continue a scan after a write', () => {
  const rows = new PackedRows();
  for (const key of ['a', 'b']) rows.set(bytes(key), bytes(''));
  const scan = rows.scan(bytes(''), undefined);
  scan.next();
  rows.delete(bytes('a'));
  expect(() => scan.next()).toThrow('a scan was continued after its rows were changed or freed');
});

test('refuses every use once it is freed, while its copy and the rows that it has returned stay whole', () => {
  const rows = new PackedRows();
  const first = bytes('');
  for (let at = 0; at < 300; at++) rows.set(bytes(keyAt(at)), new Uint8Array(lengthAt(at)).fill(at));
  const returned = [...rows.scan(first, undefined)];
  const expected = shown(returned);
  const copy = rows.copy();
  rows.set(bytes('later'), new Uint8Array(4_000));
  const begun = rows.scan(first, undefined);
  begun.next();
  const unbegun = rows.scan(first, undefined);
  rows.free();
  const uses = [
    () => begun.next(),
    () => unbegun.next(),
    () => rows.size,
    () => rows.lastKey,
    () => rows.get(first),
    () => rows.keyAfter(first, 1),
    () => rows.take(first, undefined, 1),
    () => rows.set(first, first),
    () => rows.delete(first),
    () => rows.copy(),
  ];
  for (const use of uses) expect(use).toThrow('freed');
  expect(shown(returned)).toEqual(expected);
  expect(shown(copy.scan(first, undefined))).toEqual(expected);
});
