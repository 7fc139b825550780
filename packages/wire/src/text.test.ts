import { expect, test } from 'vitest';
import { isLoopback, withoutPasswords } from './text.ts';

test.each(['localhost', '127.0.0.1', '127.8.9.10', '::1', '[::1]', '::ffff:127.0.0.1'])('%s is a loopback host', (host) => {
  expect(isLoopback(host)).toBe(true);
});

test.each(['', '0.0.0.0', '::', '::1:5', '10.127.0.1', '127.0.0.1.example', 'localhost.example'])('%j is no loopback host', (host) => {
  expect(isLoopback(host)).toBe(false);
});

test.each([
  ['no pg://app:hunter2@db/shop, and no smtp://app:x@mail', 'no pg://app:***@db/shop, and no smtp://app:***@mail'],
  ['pg://app:hun@t/er2@db', 'pg://app:***@db'],
  ['pg://ada@db:5432 and http://db:80', 'pg://ada@db:5432 and http://db:80'],
])('hides only the passwords in %s', (message, shown) => {
  expect(withoutPasswords(message)).toBe(shown);
});

test('hides a password of any length', () => {
  expect(withoutPasswords(`pg://app:${'x'.repeat(5_000)}@db`)).toBe('pg://app:***@db');
});
