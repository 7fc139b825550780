import { afterEach, expect, it, vi } from 'vitest';
import { MessageAssembler, prefixLength } from './message-assembler.ts';

afterEach(() => vi.restoreAllMocks());

function prefixOf(length: number): Buffer {
  const prefix = Buffer.alloc(prefixLength);
  prefix.writeUInt32BE(length, 1);
  return prefix;
}

it.each([
  { kind: 'request', isAskedFor: false, buffers: 8 },
  { kind: 'response', isAskedFor: true, buffers: 1 },
])('assembles a $kind of 1 MiB in $buffers buffers', ({ isAskedFor, buffers }) => {
  const pieces = [prefixOf(1 << 20), ...Array.from({ length: 128 }, (_, at) => Buffer.alloc(8_192, at))];
  const whole = Buffer.concat(pieces);
  const assembler = new MessageAssembler(2 ** 31, isAskedFor);
  const allocate = vi.spyOn(Buffer, 'allocUnsafe');
  const messages = pieces.flatMap((piece) => assembler.write(piece));
  expect(allocate).toHaveBeenCalledTimes(buffers);
  expect(messages.map((message) => message.equals(whole))).toEqual([true]);
});

it.each([
  { kind: 'request', isAskedFor: false, bytes: 16 << 10 },
  { kind: 'response', isAskedFor: true, bytes: 256 << 20 },
])('reserves $bytes bytes for a $kind that only announces 1 GiB', ({ isAskedFor, bytes }) => {
  const prefix = prefixOf(1 << 30);
  const allocate = vi.spyOn(Buffer, 'allocUnsafe');
  new MessageAssembler(2 ** 31, isAskedFor).write(prefix);
  expect(allocate.mock.calls).toEqual([[bytes]]);
});
