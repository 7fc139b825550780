import { expect, it } from 'vitest';

const remedy = 'write expect.stringMatching(/xyz/)';

it.each<[string, object, object]>([
  ['a text that does not match', { message: 'abc' }, { message: /xyz/ }],
  ['a text that matches', { message: 'xyz' }, { message: /xyz/ }],
  ['the message of an error', new Error('abc'), { message: /xyz/ }],
  ['a nested text', { cause: { message: 'abc' } }, { cause: { message: /xyz/ } }],
  ['a text in a list', [{ message: 'abc' }], [{ message: /xyz/ }]],
  ['an undefined field', { message: undefined }, { message: /xyz/ }],
])('fails a check that compares %s with a bare pattern', (_name, actual, expected) => {
  expect(() => expect(actual).toMatchObject(expected)).toThrow(remedy);
  expect(() => expect(actual).not.toMatchObject(expected)).toThrow(remedy);
});

it('fails a bare pattern for a rejection, and in a negated comparison that would always hold', async () => {
  await expect(expect(Promise.reject(new Error('abc'))).rejects.toMatchObject({ message: /xyz/ })).rejects.toThrow(remedy);
  expect(() => expect([{ message: 'xyz' }]).not.toContainEqual({ message: /xyz/ })).toThrow(remedy);
});

it('compares two patterns by their text, and leaves expect.stringMatching alone', () => {
  expect({ pattern: /abc/ }).toMatchObject({ pattern: /abc/ });
  expect({ pattern: /abc/ }).not.toMatchObject({ pattern: /xyz/ });
  expect({ message: 'abc' }).toMatchObject({ message: expect.stringMatching(/b/) });
  expect({ message: 'abc' }).not.toMatchObject({ message: expect.stringMatching(/xyz/) });
});
