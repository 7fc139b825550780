import { expect, it } from 'vitest';
import { ByteQueue } from './byte-queue.ts';

it('refuses to read bytes that it has freed, and still reads those behind them', () => {
  const queue = new ByteQueue(10);
  queue.push(new Uint8Array(100_000).fill(7));
  queue.dropBefore(70_000);
  expect(() => queue.read(10, 12)).toThrow('bytes 10..12 are read');
  expect(queue.read(70_000, 70_002)).toEqual(Uint8Array.of(7, 7));
});
