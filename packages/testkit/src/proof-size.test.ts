import { expect, test } from 'vitest';
import { sampleOf } from './proof-size.ts';

const pool = Array.from({ length: 125 }, (_, at) => at);

test.each([0, 124, 1_048_575])('sample %d has the wanted number of different cases', (sample) => {
  expect(new Set(sampleOf(pool, 12, `${sample}`)).size).toBe(12);
});

test('eleven consecutive samples of twelve cover a pool of 125', () => {
  const taken = Array.from({ length: 11 }, (_, at) => sampleOf(pool, 12, `${4_711 + at}`));
  expect(new Set(taken.flat())).toEqual(new Set(pool));
});

test('a small pool is taken whole', () => {
  expect(sampleOf(['a', 'b'], 3, '7')).toEqual(['a', 'b']);
});
