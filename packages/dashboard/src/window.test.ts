import { expect, test } from 'vitest';
import { selected } from './window.ts';

const rows = [
  ['token:42', 'amqp://ada:hunter2@broker:5672'],
  ['mail', 'password=hunter2'],
];
const found = (search: string): readonly (string | undefined)[] =>
  selected(rows, { search }, { wordsOf: (row) => row }).map(([name]) => name);

test('a search does not confirm a guess of a masked secret', () => {
  expect(['ada:h', 'hunter', 'password=h'].flatMap(found)).toEqual([]);
});

test('a search finds the rest of a row that has a secret', () => {
  expect(['token:42', 'amqp broker', 'mail'].flatMap(found)).toEqual(['token:42', 'token:42', 'mail']);
});
