import { expect, test } from 'vitest';
import { bodySize, encodeBodies } from './event-encoding.ts';

test('encodes a revision with more events than a call can have arguments', () => {
  const events = new Array<Uint8Array>(1_000_000).fill(Uint8Array.of(0x5a, 0));
  expect(encodeBodies(new Uint8Array(0), events, undefined).map(bodySize)).toEqual([2_000_000]);
});
