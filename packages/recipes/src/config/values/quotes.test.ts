import { expect, test } from 'vitest';
import { withoutQuotes } from './quotes.ts';

test.each([
  ['whole', 'hunter2', 'hunter2 or xhunter2', '… or x…'],
  ['escaped', 'a"b\\c', 'got "a\\"b\\\\c"', 'got "…"'],
  ['on one line', 'ab\n  cd', 'got ab cd.', 'got ….'],
  ['cut at the end of the message', 'hunter2', 'got hunt…', 'got …'],
  ['cut by the application', 'hunter2-hunter3-hunter4', 'got hunter2-hunter3... again', 'got …... again'],
  ['short', '42', 'got 42, not 1420', 'got …, not 1420'],
  ['not quoted', 'postgres://app:hunter2@db', 'postgres is down', 'postgres is down'],
])('handles a secret that is %s', (_, secret, message, shown) => {
  expect(withoutQuotes(message, [secret])).toBe(shown);
});

test('removes two secrets that overlap', () => {
  expect(withoutQuotes('got abcdefgh.', ['abcde', 'defgh'])).toBe('got ….');
});
