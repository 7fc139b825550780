import { KeyValue } from '@conclave/protocol';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { hashOfBytes } from '../storage/backend/bytes.ts';
import {
  encodeKv,
  encodeTombstone,
  fieldsOf,
  isPutOf,
  isTombstone,
  keyOf,
  leaseOf,
  modRevisionOf,
  valueIn,
  withoutValue,
} from './key-value.ts';

const number = fc.oneof(
  fc.integer({ min: 1, max: 300 }),
  fc.integer({ min: 2 ** 31 - 2, max: 2 ** 33 }),
  fc.integer({ min: 1, max: Number.MAX_SAFE_INTEGER }),
);
const keyValue = fc.record({
  key: fc.uint8Array({ minLength: 1, maxLength: 200 }),
  value: fc.uint8Array({ maxLength: 300 }),
  createRevision: number,
  modRevision: number,
  version: number,
  lease: fc.oneof(fc.constant(0n), fc.bigInt({ min: -(2n ** 63n), max: 2n ** 63n - 1n }), fc.bigInt({ min: 1n, max: 300n })),
});

describe('stored KeyValue', () => {
  it('is told from the put of another key or revision, from a deletion, and from other bytes', async () => {
    await fc.assert(
      fc.property(keyValue, fc.nat(), (kv, bit) => {
        const { key, modRevision } = kv;
        const hash = hashOfBytes(key);
        const flipped = key.map((byte, at) => (at === (bit >> 3) % key.length ? byte ^ (1 << (bit % 8)) : byte));
        expect(isPutOf(encodeKv(kv), hash, modRevision)).toBe(true);
        expect(isPutOf(encodeKv({ ...kv, key: flipped }), hash, modRevision)).toBe(false);
        expect(isPutOf(encodeKv(kv), hash, modRevision - 1)).toBe(false);
        expect(isPutOf(encodeTombstone(key, modRevision), hash, modRevision)).toBe(false);
        expect(isPutOf(encodeKv(kv).subarray(1), hash, modRevision)).toBe(false);
      }),
      { seed: 1 },
    );
  });

  it('equals the wire form', async () => {
    await fc.assert(
      fc.property(keyValue, (kv) => {
        expect(encodeKv(kv)).toEqual(KeyValue.encode(kv));
      }),
    );
  });

  it('returns the fields from which it was encoded', async () => {
    await fc.assert(
      fc.property(keyValue, (kv) => {
        const bytes = encodeKv(kv);
        const { createRevision, modRevision, version } = fieldsOf(bytes);
        expect({ key: keyOf(bytes), value: valueIn(bytes), createRevision, modRevision, version, lease: leaseOf(bytes) }).toEqual(kv);
        expect(isTombstone(bytes)).toBe(false);
      }),
    );
  });

  it('keeps all other fields when the value is removed', async () => {
    await fc.assert(
      fc.property(keyValue, (kv) => {
        expect(KeyValue.decode(withoutValue(encodeKv(kv)))).toEqual({ ...kv, value: new Uint8Array(0) });
      }),
    );
  });

  it('has only key and revision for a deletion, and is recognised by that', async () => {
    await fc.assert(
      fc.property(keyValue, ({ key, modRevision }) => {
        const bytes = encodeTombstone(key, modRevision);
        expect(bytes).toEqual(KeyValue.encode({ key, modRevision }));
        expect([isTombstone(bytes), modRevisionOf(bytes), fieldsOf(bytes).version]).toEqual([true, modRevision, 0]);
      }),
    );
  });
});
