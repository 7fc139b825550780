import { expect, test } from 'vitest';
import { entryPointsOf, unexportedTypes } from './public-symbols.ts';

test.each(['recipes', 'frameworks'])('every type that a signature of the %s names can be imported', (name) => {
  expect(unexportedTypes(entryPointsOf(name))).toEqual([]);
});
