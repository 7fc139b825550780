import { expect, test } from 'vitest';
import { entryPointsOf, unexportedTypes } from './public-symbols.ts';

test('every type that a signature of the recipes names can be imported', () => {
  expect(unexportedTypes(entryPointsOf('recipes'))).toEqual([]);
});
