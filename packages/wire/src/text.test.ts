import { expect, test } from 'vitest';
import { isLoopback, passwordsIn, withoutLogin, withoutPasswords } from './text.ts';

test.each(['localhost', '127.0.0.1', '127.8.9.10', '::1', '[::1]', '::ffff:127.0.0.1'])('%s is a loopback host', (host) => {
  expect(isLoopback(host)).toBe(true);
});

test.each(['', '0.0.0.0', '::', '::1:5', '10.127.0.1', '127.0.0.1.example', 'localhost.example'])('%j is no loopback host', (host) => {
  expect(isLoopback(host)).toBe(false);
});

const long = 'x'.repeat(5_000);

/** Each text with its passwords, the form that hides them, and the form without logins. */
const urls: readonly (readonly [text: string, passwords: readonly string[], hidden: string, bare: string])[] = [
  ['pg://app:hunter2@db/shop', ['hunter2'], 'pg://app:***@db/shop', 'pg://db/shop'],
  ['redis://:hunter2@db', ['hunter2'], 'redis://:***@db', 'redis://db'],
  ['pg://app:hun@t/er2@db', ['hun@t/er2'], 'pg://app:***@db', 'pg://db'],
  ['pg://ada:hunter/2@db:5432/shop', ['hunter/2'], 'pg://ada:***@db:5432/shop', 'pg://db:5432/shop'],
  ['pg://app:p%40ss@db', ['p%40ss'], 'pg://app:***@db', 'pg://db'],
  ['pg://app:7%2Fss@db', ['7%2Fss'], 'pg://app:***@db', 'pg://db'],
  ['pg://app:1234@db', ['1234'], 'pg://app:***@db', 'pg://db'],
  ['smtp://ada@example.com:hunter2@mail', ['hunter2'], 'smtp://ada@example.com:***@mail', 'smtp://mail'],
  ['amqp://a%2Fb:hunter2@broker', ['hunter2'], 'amqp://a%2Fb:***@broker', 'amqp://broker'],
  ['pg://[user]:hunter2@db', ['hunter2'], 'pg://[user]:***@db', 'pg://db'],
  ['jdbc:pg://app:hunter2@db', ['hunter2'], 'jdbc:pg://app:***@db', 'jdbc:pg://db'],
  ['1/pg:%2F%2Fapp:hunter2@db%2Fshop/value', ['hunter2'], '1/pg:%2F%2Fapp:***@db%2Fshop/value', '1/pg:%2F%2Fdb%2Fshop/value'],
  [`pg://app:${long}@db`, [long], 'pg://app:***@db', 'pg://db'],
  ['pg://ada@db:5432', [], 'pg://ada@db:5432', 'pg://db:5432'],
  ['pg://ada:@db', [], 'pg://ada:@db', 'pg://db'],
  ['ada:hunter2@db:5432', [], 'ada:hunter2@db:5432', 'db:5432'],
  ['ada:hunter/2@db', [], 'ada:hunter/2@db', 'db'],
  ['http://ada:hunter 2@db', [], 'http://ada:hunter 2@db', 'http://db'],
  ...[
    'http://db:80',
    'ada@example.com',
    'https://shop:8080/ada@example.com',
    'https://shop:8080?to=ada@example.com',
    'https://registry/@scope/name',
    'http://[::1]:80/ada@example.com',
    'shop:8080/ada@example.com',
    'unix:/run/user@1000/db.sock',
    '1/https:%2F%2Fshop:8080%2Fada@example.com/value',
  ].map((text) => [text, [], text, text] as const),
];

test.each(urls)('finds the login of the URL in row %$', (text, passwords, hidden, bare) => {
  expect(passwordsIn(text)).toEqual(passwords);
  expect(withoutPasswords(text, { sparesPorts: true })).toBe(hidden);
  expect(withoutLogin(text)).toBe(bare);
});

test('hides the tokens of an address, and keeps the rest of its query', () => {
  expect(withoutLogin('https://ada:pw@api/x?shard_key=1&access_token=abc&v=2')).toBe('https://api/x?shard_key=1&access_token=***&v=2');
});

test('hides every password of a message, also one that may be a port', () => {
  const message = 'no pg://app:hunter2@db/shop, no smtp://app:12/x@mail, and no http://db:80 for ada@example.com';
  expect(withoutPasswords(message)).toBe('no pg://app:***@db/shop, no smtp://app:***@mail, and no http://db:80 for ada@example.com');
});

test.each(['a://b:', '://', ':%2F%2F', '@', 'a://b:1/@', 'a://b:1%2F', ':%2F%2Fb:1%2F', 'a://b@'])(
  'searches a long word of %j without hanging',
  (piece) => {
    const word = piece.repeat(200_000);
    for (const text of [word, `@${word}`, `${word}/@`])
      expect([withoutPasswords(text), withoutLogin(text), passwordsIn(text)]).toHaveLength(3);
  },
);
