import { expect, test } from 'vitest';
import { withoutQuotes } from './quotes.ts';

test.each([
  ['whole', 'hunter2', 'hunter2 or xhunter2', '… or x…'],
  ['escaped', 'a"b\\c', 'got "a\\"b\\\\c"', 'got "…"'],
  ['on one line', 'ab\n  cd', 'got ab cd.', 'got ….'],
  ['cut at the end of the message', 'hunter2', 'got hunt…', 'got …'],
  ['cut by the application', 'hunter2-hunter3-hunter4', 'got hunter2-hunter3... again', 'got …... again'],
  ['short', '42', 'got 42, not 1420', 'got …, not 1420'],
  ['cut by the parser of JSON', 'SEC20 a"b/cdefghij', `token 'S', "SEC20 a"b/"... is not`, `token 'S', "…"... is not`],
  ['quoted without its beginning', 'p@ss/w"ord+1', 'got ss/w\\"ord+1', 'got …'],
  ['in another letter case', 'Hunter2', 'İİ got HUNTER2 twice', 'İİ got … twice'],
  ['encoded for a URL', 'p@ss/w+1', 'got p%40ss%2Fw%2B1', 'got …'],
  ['in base64', 'hunter2', 'Bearer aHVudGVyMg==', 'Bearer …'],
  ['the password of a URL', 'pg://app:p%40ss@db/shop', 'got p%40ss or p@ss for app', 'got … or … for app'],
  ['printed by inspect', 'a\\b"c', `got 'a\\\\b"c'`, "got '…'"],
  ['printed line by line', 'the-first-line\nthe-second-line', "got 'the-first-line\\n' + 'the-second-line'", "got '…' + '…'"],
  ['not quoted', 'postgres://app:hunter2@db', 'postgres is down', 'postgres is down'],
])('handles a secret that is %s', (_, secret, message, shown) => {
  expect(withoutQuotes(message, [secret])).toBe(shown);
});

test('removes two secrets that overlap', () => {
  expect(withoutQuotes('got abcdefgh.', ['abcde', 'defgh'])).toBe('got ….');
});
