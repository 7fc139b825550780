import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import type { Endpoint } from './endpoint.ts';
import { type Preference, turnOf } from './preference.ts';

const endpoints = (...addresses: string[]): Endpoint[] => addresses.map((address) => ({ address }) as Endpoint);
const turn = (given: Readonly<Record<string, Preference>>): string[] =>
  turnOf(endpoints(...Object.keys(given)), new Map(Object.entries(given))).map(({ address }) => address);

test('uses only endpoints of the best priority', () => {
  expect(turn({ a: { priority: 20, weight: 1 }, b: { priority: 10, weight: 1 }, c: { priority: 10, weight: 1 } })).toEqual(['b', 'c']);
});

test('spreads endpoints over a turn according to their weights', () => {
  expect(turn({ a: { priority: 0, weight: 60 }, b: { priority: 0, weight: 20 } })).toEqual(['a', 'a', 'b', 'a']);
});

test('without weights, all endpoints have the same share', () => {
  expect(turn({ a: { priority: 0, weight: 0 }, b: { priority: 0, weight: 0 } })).toEqual(['a', 'b']);
});

test('rarely uses an endpoint of weight 0', () => {
  const order = turn({ a: { priority: 0, weight: 0 }, b: { priority: 0, weight: 1_000 } });
  expect(order.filter((address) => address === 'a')).toHaveLength(1);
  expect(order.length).toBeGreaterThan(10);
});

test('without preferences, keeps the order of the endpoints', () => {
  const all = endpoints('a', 'b');
  expect(turnOf(all, undefined)).toBe(all);
});

test('with any weights, a short turn contains all endpoints of the best priority', async () => {
  const preference = fc.record({ priority: fc.integer({ min: 0, max: 3 }), weight: fc.integer({ min: 0, max: 65_535 }) });
  await fc.assert(
    fc.property(fc.array(preference, { minLength: 1, maxLength: 9 }), (list) => {
      const given = Object.fromEntries(list.map((one, at) => [`s${at}`, one]));
      const best = Math.min(...list.map(({ priority }) => priority));
      const expected = list.flatMap(({ priority }, at) => (priority === best ? [`s${at}`] : []));
      const order = turn(given);
      expect([...new Set(order)].sort()).toEqual(expected.sort());
      expect(order.length).toBeLessThanOrEqual(64 + 9);
    }),
  );
});
