import { expect, test } from 'vitest';
import { labelOf } from './store-label.ts';

test.each([
  ['Production', 'red'],
  ['etcd.prod.example.com:2379', 'red'],
  ['eu-staging2', 'yellow'],
  ['pre-prod', 'yellow'],
  ['products', expect.not.stringMatching(/red|yellow/)],
])('gives the store %s a colour that fits its name', (name, color) => {
  expect(labelOf({ name }, [])).toEqual({ name, color });
});

test('names a store after the same endpoint in any order, and keeps a given colour', () => {
  expect(labelOf({ color: 'teal' }, ['prod-2:2379', 'prod-1:2379'])).toEqual({ name: 'prod-1:2379', color: 'teal' });
});
