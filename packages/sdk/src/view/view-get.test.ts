import { fromKey, prefix, range } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

// The bytes of `é`, read as one character each, are `Ã©`.
const names = ['a', 'a/', 'a/b', 'a/é', 'a/Ã©', 'a/\0', 'a/😀', 'a/\uffff', 'a0', 'b', 'b0', 'c', 'd', 'e', 'y', 'z', 'é', '~'];
const inTargets = names.filter((name) => !['a', 'a0', 'b0', 'e', 'y'].includes(name));

test.each(['', 'shop/', 'größe/'])('finds the same key by text and by bytes, and only within its targets (namespace %j)', async (space) => {
  await using store = await cluster({ size: 1 });
  const root = await store.client();
  const client = space === '' ? root : root.namespace(space);
  const view = await store.run(client.view([prefix('a/'), 'b', range('c', 'e'), fromKey('z')]));
  const read = (key: string | Uint8Array): string | undefined => {
    try {
      return view.get(key)?.value;
    } catch (error) {
      return (error as { code: string }).code;
    }
  };
  const written: string[] = [];
  for (const next of names) {
    const expected = names.map((name) => (inTargets.includes(name) ? written.find((one) => one === name) : 'invalid-argument'));
    expect(names.map(read)).toEqual(expected);
    expect(names.map((name) => read(Buffer.from(name)))).toEqual(expected);
    await store.run(client.put(next, next));
    await store.advance(100);
    written.push(next);
  }
  expect(view.get('a/b')).toBe([...view.values()].find(({ key }) => key === 'a/b'));
  expect(read('')).toBe('invalid-argument');
});
