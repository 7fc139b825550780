import { expect, test } from 'vitest';
import { ownBytes } from './text.ts';

test.each([
  ['a Buffer of the pool', Buffer.from('key')],
  ['a part of a Uint8Array', new Uint8Array([1, 2, 3, 4, 5]).subarray(1, 4)],
])('copies %s into memory of its size, and keeps its class', (_, bytes) => {
  const own = ownBytes(bytes);
  expect(own).toStrictEqual(bytes);
  expect(own.buffer.byteLength).toBe(3);
});
