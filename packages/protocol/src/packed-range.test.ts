import {
  DecodeError,
  type Init,
  type KeyValue,
  PackedRange,
  PackedRangeChunk,
  RangeResponse,
  RangeStreamResponse,
  unpackKeys,
} from '@conclave/protocol';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';

const kv = fc.record({
  key: fc.uint8Array({ minLength: 1, maxLength: 20 }),
  value: fc.oneof(
    fc.uint8Array({ maxLength: 20 }),
    fc.constantFrom(20_000, 40_000).map((size) => new Uint8Array(size).fill(7)),
  ),
  modRevision: fc.nat(),
  lease: fc.bigInt({ min: 0n, max: 2n ** 62n }),
});
const response = fc.record({
  header: fc.option(fc.record({ revision: fc.nat() }), { nil: undefined }),
  kvs: fc.array(kv, { maxLength: 12 }),
  more: fc.boolean(),
  count: fc.nat(),
});

const encoded = (kvs: readonly KeyValue[]): Buffer => Buffer.from(RangeResponse.encode({ kvs }));

test('contains the same data as the message, in parts', async () => {
  const check = (message: Init<RangeResponse>): void => {
    const bytes = RangeResponse.encode(message);
    const { kvs, ...rest } = RangeResponse.decode(bytes);
    for (const packed of [PackedRange.decode(bytes), PackedRangeChunk.decode(RangeStreamResponse.encode({ rangeResponse: message }))]) {
      expect(packed).toMatchObject({ ...rest, size: kvs.length });
      expect(encoded(packed.parts.flatMap(unpackKeys)).equals(encoded(kvs))).toBe(true);
    }
  };
  await fc.assert(fc.property(response, check), { numRuns: 100 });
});

test('has small parts, whose keys do not keep the message in memory', () => {
  const kvs = Array.from({ length: 5_000 }, (_, at) => ({ key: Buffer.from(`k${at}`), value: Buffer.alloc(20) }));
  const { parts } = PackedRange.decode(RangeResponse.encode({ kvs }));
  expect(parts.length).toBeGreaterThan(4);
  for (const part of parts) expect(unpackKeys(part)[0]?.key.buffer.byteLength).toBeLessThan(40_000);
});

test('rejects a truncated message', () => {
  const bytes = RangeResponse.encode({ kvs: [{ key: Buffer.from('k'), value: Buffer.from('value') }] });
  expect(() => PackedRange.decode(bytes.subarray(0, bytes.length - 1))).toThrow(DecodeError);
});
