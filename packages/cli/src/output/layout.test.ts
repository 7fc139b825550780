import { expect, test } from 'vitest';
import { linesOf, table, type View, widthOf } from './layout.ts';
import { duration, jsonText } from './text.ts';

const render = (view: View, columns = Number.POSITIVE_INFINITY): string[] =>
  linesOf(view, { columns, hasColour: false }).map(({ text }) => text);

test('aligns columns by the width of their characters', () => {
  expect(
    render(
      table(
        ['NAME', 'N'],
        [
          ['口座', 1],
          ['e\u0301', null],
          ['👩‍💻', 3],
        ],
      ),
    ),
  ).toEqual(['NAME  N', '口座  1', 'e\u0301     -', '👩‍💻    3']);
});

test.each([20, 30, 45, 60, 80])('fits a table into %i columns without losing text', (columns) => {
  const cells = ['accounts/42', 'the health check fails because 日本語 of the gateway', 'x'.repeat(70)];
  const lines = render(table(['A', 'B', 'C'], [cells]), columns);
  expect(Math.max(...lines.map(widthOf))).toBeLessThanOrEqual(columns);
  const letters = (text: string): string =>
    text
      .replace(/[ ABC]/g, '')
      .split('')
      .sort()
      .join('');
  expect(letters(lines.join(''))).toBe(letters(cells.join('')));
});

test('escapes control characters in views and in JSON, which keeps its meaning', () => {
  const text = '\x1b[2J\n\x7f\x9b\u202e\u2066\u2028';
  expect(render(text)).toEqual(['\\u001b[2J\\n\\u007f\\u009b\\u202e\\u2066\\u2028']);
  expect(jsonText({ [text]: text }, 2)).toMatch(/^[ -~\n]+$/);
  expect(JSON.parse(jsonText({ [text]: text }))).toEqual({ [text]: text });
});

test.each([
  ['{"url":"https://example.com","owner":"ada@example.com"}', '{"url":"https://example.com","owner":"ada@example.com"}'],
  ['["http://db:80","ada@example.com"]', '["http://db:80","ada@example.com"]'],
  ['["pg://app:hunter2@db","ada@example.com"]', '["pg://app:***@db","ada@example.com"]'],
  ['the lock "pg://app:hun"ter2@db"', 'the lock "pg://app:***@db"'],
])('ends a URL at the end of its string in %s', (text, shown) => {
  expect(render(text)).toEqual([shown]);
});

test('writes durations in their largest units', () => {
  expect([350, 42_000, 3_600_000, 11_100_000, 864_000_000].map(duration)).toEqual(['350ms', '42s', '1h', '3h5m', '10d']);
});
