import { Random } from '@conclave/testing';
import { expect, onTestFinished, test, vi } from 'vitest';
import { byKey, hashOf, uniformOf } from './key-hash.ts';

const instancesOf = (weights: readonly number[]) => weights.map((weight, at) => ({ id: `i${at}`, hash: hashOf(`i${at % 90}`), weight }));

test('a key goes to the highest score, and to the lowest id among equal ones', () => {
  const random = new Random(1);
  for (const weights of [[1], [0], [0, 1, 2], [0.001, 1, 7, 1e6]]) {
    const all = instancesOf(Array.from({ length: 100 }, () => random.pick(weights)));
    for (let user = 0; user < 500; user++) {
      const key = `user-${user}`;
      const scores = all.map(({ hash, weight }) => -weight / Math.log(uniformOf(hashOf(key), hash)));
      const highest = Math.max(...scores);
      const ids = all.filter((_, at) => scores[at] === highest).map(({ id }) => id);
      expect(byKey(all, key)?.id).toBe(ids.sort()[0]);
    }
  }
});

test('few instances cost a logarithm', () => {
  const log = vi.spyOn(Math, 'log');
  onTestFinished(() => log.mockRestore());
  byKey(instancesOf(Array(100).fill(1)), 'ada');
  expect(log.mock.calls.length).toBeLessThan(20);
});
