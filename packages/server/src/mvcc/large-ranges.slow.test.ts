import {
  type Init,
  KeyRange,
  KeyValue,
  RangeRequest,
  RangeRequest_SortOrder,
  RangeRequest_SortTarget,
  RangeResponse,
} from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { repetitions } from '@conclave/testkit';
import { joined } from '@conclave/wire';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import type { PackedValues, Row, ScanOptions, Table } from '../storage/backend/backend.ts';
import { BufferedStore, type StoreBounds } from '../storage/backend/buffered-store.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { EncodedResponse } from './encoded-response.ts';
import { Mvcc } from './mvcc.ts';
import type { RangePart } from './range-parts.ts';
import type { Slicer } from './slicer.ts';

const bytes = (text: string): Uint8Array => new Uint8Array(Buffer.from(text, 'latin1'));
const hex = (contents: Uint8Array): string => Buffer.from(contents).toString('hex');
/** Every seventh key has a zero byte, which table `past` escapes. */
const keyAt = (at: number): Uint8Array => bytes(`k${`${at}`.padStart(6, '0')}${at % 7 === 0 ? '\0z' : ''}`);
const rangeOf = (init: Init<RangeRequest>): RangeRequest => RangeRequest.create({ key: bytes('k'), rangeEnd: bytes('l'), ...init });
const patient: Slicer = { isSpent: () => false, nextSlice: () => Promise.resolve() };

/** Answers lookups in a later turn, as the writer's thread does. */
class ThreadedBackend extends MemoryBackend {
  /** Number of keys in each lookup. */
  readonly fetches: number[] = [];
  readonly buffers: ArrayBuffer[] = [];
  pending = 0;
  pendingMax = 0;
  /** Values that the reading thread has looked up itself. */
  ownReads = 0;
  /** If set, leaves out every third value, and mixes up every fifth as a damaged disk may. */
  isUnreliable = false;

  override get(table: Table, key: Uint8Array): Uint8Array | undefined {
    if (table === 'log') this.ownReads++;
    return super.get(table, key);
  }

  async getMany(table: Table, keys: Uint8Array, keyBytes: number): Promise<PackedValues> {
    const length = keys.length / keyBytes;
    const values = Array.from({ length }, (_, at) => super.get(table, keys.subarray(at * keyBytes, (at + 1) * keyBytes)));
    this.fetches.push(length);
    this.pendingMax = Math.max(this.pendingMax, ++this.pending);
    await new Promise(setImmediate);
    this.pending--;
    const found = packed(
      this.isUnreliable ? values.map((_, at) => (at % 3 === 2 ? undefined : values[at % 5 === 4 ? at - 1 : at])) : values,
    );
    this.buffers.push(found.bytes);
    return found;
  }

  /** Overwrites a row as soon as it may. */
  override *scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Generator<Row, undefined> {
    for (const { key, value } of super.scan(table, start, end, options)) {
      const row = { key: new Uint8Array(key), value: new Uint8Array(value) };
      yield row;
      if (options?.reusesBytes) for (const used of [row.key, row.value]) used.fill(0xaa);
    }
  }
}

function packed(values: readonly (Uint8Array | undefined)[]): PackedValues {
  let end = 0;
  const ends = Int32Array.from(values, (value) => {
    end += value?.length ?? 0;
    return end;
  });
  return { bytes: new Uint8Array(Buffer.concat(values.filter((value) => value !== undefined))).buffer, ends };
}

function open(bounds: Partial<StoreBounds> = {}) {
  const backend = new ThreadedBackend();
  const fatal = (cause: Error): never => expect.fail(cause.message);
  const store = new BufferedStore({ backend, runtime: new VirtualRuntime(), fatal, bounds: { cachedBytesMax: 0, ...bounds } });
  const mvcc = new Mvcc(store);
  /** Puts a value under the keys from `from` to before `to`, or deletes them. Every other key has a lease. */
  const write = (from: number, to: number, value?: string): void => {
    const txn = mvcc.begin();
    const range = KeyRange.fromWire(keyAt(from), keyAt(to));
    if (value === undefined) for (let next: Uint8Array | undefined = range.start; next !== undefined;) next = txn.deleteBatch(range, next);
    else for (let at = from; at < to; at++) txn.put(keyAt(at), bytes(value), BigInt(at % 2));
    txn.end();
  };
  const commit = async (): Promise<void> => {
    while (mvcc.index.watermark <= mvcc.revision) mvcc.index.writeDeferred();
    store.applied(1);
    await store.flush();
    backend.ownReads = 0;
  };
  return { backend, mvcc, write, commit };
}

/** Returns the KeyValues of a range as text, by reading each key alone. */
function keyByKey(mvcc: Mvcc, keys: number, { revision, keysOnly }: RangeRequest): string[] {
  const kvs = Array.from({ length: keys }, (_, at) => mvcc.kvAt(keyAt(at), revision) ?? []).flat();
  return kvs.map((kv) => hex(keysOnly ? KeyValue.encode({ ...KeyValue.decode(kv), value: undefined, lease: 0n }) : kv));
}

describe('a large range', () => {
  const keys = 400;
  const change = fc.record({
    from: fc.nat(keys - 1),
    length: fc.constantFrom(1, 5, 60, keys),
    value: fc.constantFrom(undefined, '', 'v', 'w'.repeat(1_100)),
    isCommitted: fc.boolean(),
  });
  const scene = fc.record({
    before: fc.array(change, { maxLength: 8 }),
    meanwhile: fc.array(change, { maxLength: 4 }),
    // The batches have up to 4, 16 and 128 keys.
    deferredChanges: fc.constantFrom(1_024, 4_096, 32_768),
    cachedBytesMax: fc.constantFrom(0, 1 << 24),
    checksPerSlice: fc.constantFrom(1, 3, 1_000),
    behind: fc.constantFrom(0, 0, 1, 4),
    limit: fc.constantFrom(0, 0, 1, 16, 150),
    keysOnly: fc.boolean(),
  });
  type Scene = typeof scene extends fc.Arbitrary<infer Value> ? Value : never;

  /** Returns a store, a request with its expected result, and a slicer that changes keys in the pauses. */
  async function prepare({ before, meanwhile, deferredChanges, cachedBytesMax, checksPerSlice, behind, limit, keysOnly }: Scene) {
    const { backend, mvcc, write, commit } = open({ deferredChanges, cachedBytesMax });
    backend.isUnreliable = true;
    const apply = async ({ from, length, value, isCommitted }: Scene['before'][number]): Promise<void> => {
      write(from, Math.min(keys, from + length), value);
      if (isCommitted) await commit();
    };
    write(0, keys, 'first');
    for (const one of before) await apply(one);
    const request = rangeOf({ revision: Math.max(2, mvcc.revision - behind), limit, keysOnly });
    const changes = [...meanwhile];
    let checks = 0;
    const slicer: Slicer = {
      isSpent: () => ++checks % checksPerSlice === 0,
      nextSlice: () => (changes.length === 0 ? Promise.resolve() : apply(changes.pop()!)),
    };
    return { mvcc, request, slicer, all: keyByKey(mvcc, keys, request) };
  }

  it('equals the reads of its keys, also while they change', async () => {
    const property = fc.property(scene, fc.boolean(), async (given, isReversed) => {
      const { mvcc, request, slicer, all } = await prepare(given);
      const sortOrder = isReversed ? RangeRequest_SortOrder.DESCEND : RangeRequest_SortOrder.NONE;
      const expected = (isReversed ? all.toReversed() : all).slice(0, given.limit || keys);
      // The cache takes a range that is read again.
      for (let time = 0; time < 3; time++) {
        const { kvs, count, more } = await mvcc.range({ ...request, sortOrder }, slicer);
        expect({ kvs: kvs.map(hex), count, more }).toEqual({ kvs: expected, count: all.length, more: expected.length < all.length });
      }
    });
    await fc.assert(property, { numRuns: repetitions(100, 2_000), seed: 1 });
  });

  it('equals the reads of its keys if it is encoded while it is read, in any order', async () => {
    const sortTarget = fc.constantFrom(RangeRequest_SortTarget.KEY, RangeRequest_SortTarget.VERSION);
    const property = fc.property(scene, sortTarget, async (given, target) => {
      const { mvcc, request, slicer, all } = await prepare({ ...given, limit: 0 });
      const sink = new EncodedResponse(2 ** 30);
      sink.endRange(await mvcc.range({ ...request, sortTarget: target, sortOrder: RangeRequest_SortOrder.ASCEND }, slicer, { sink }));
      const { kvs } = RangeResponse.decode(joined(sink.finish()));
      const found = kvs.map((kv) => hex(KeyValue.encode(kv)));
      const versionOf = (kv: string): number => KeyValue.decode(Buffer.from(kv, 'hex')).version;
      expect(found).toEqual(target === RangeRequest_SortTarget.KEY ? all : all.toSorted((a, b) => versionOf(a) - versionOf(b)));
    });
    await fc.assert(property, { numRuns: repetitions(100, 2_000), seed: 1 });
  });

  it('has the other thread look up several batches at a time, and looks up some itself', async () => {
    const { backend, mvcc, write, commit } = open();
    write(0, 10_240, 'value');
    await commit();
    await mvcc.range(rangeOf({}), patient);
    expect(backend.pendingMax).toBe(3);
    expect(backend.ownReads).toBeGreaterThan(0);
    expect(backend.ownReads).toBeLessThan(10_240 / 3);
  });

  it('frees the values that the other thread has looked up', async () => {
    const { backend, mvcc, write, commit } = open();
    write(0, 3_000, 'value');
    await commit();
    await mvcc.range(rangeOf({}), patient);
    expect(backend.buffers.map(({ detached }) => detached)).toEqual([true, true, true]);
  });

  it('uses the other thread at an old revision too', async () => {
    const { backend, mvcc, write, commit } = open();
    for (const value of ['old', 'new']) write(0, 3_000, value);
    await commit();
    await mvcc.range(rangeOf({ revision: 2 }), patient);
    expect(backend.ownReads).toBe(0);
  });

  it('asks the other thread for fewer values if they are large', async () => {
    const { backend, mvcc, write, commit } = open();
    write(0, 8_000, 'x'.repeat(2_000));
    await commit();
    await mvcc.range(rangeOf({}), patient);
    expect(backend.fetches.at(-2)).toBeLessThan((512 << 10) / 2_000);
  });

  it('equals the reads of its keys if it is read in parts', async () => {
    const property = fc.property(scene, fc.constantFrom(1, 10, 150, keys), async (given, maxKvs) => {
      const { mvcc, request, slicer, all } = await prepare(given);
      const expected = all.slice(0, given.limit || keys);
      const parts = mvcc.rangeParts(request, slicer);
      const kvsOf = ({ pieces }: RangePart) => RangeResponse.decode(Buffer.concat(pieces)).kvs.map((kv) => KeyValue.encode(kv));
      const kvs: Uint8Array[] = [];
      let part = await parts.next(maxKvs);
      for (; part.end === undefined; part = await parts.next(maxKvs)) {
        expect(kvsOf(part)).toHaveLength(maxKvs);
        kvs.push(...kvsOf(part));
      }
      expect([...kvs, ...kvsOf(part)].map(hex)).toEqual(expected);
      expect(part.end).toEqual({ count: all.length, more: expected.length < all.length });
    });
    await fc.assert(property, { numRuns: repetitions(100, 2_000), seed: 1 });
  });

  it('has the other thread look up the values of a part and of the next, and none beyond', async () => {
    const { backend, mvcc, write, commit } = open();
    write(0, 5_000, 'value');
    await commit();
    await mvcc.rangeParts(rangeOf({}), patient).next(1_500);
    expect(backend.fetches).toEqual([1_024, 1_024, 952]);
  });

  it('ends a part with the KeyValue that reaches 16 MiB, also over several slices', async () => {
    const { mvcc, write } = open();
    write(0, 200, 'x'.repeat(200_000));
    let checks = 0;
    const slicer = { isSpent: () => ++checks % 25 === 0, nextSlice: () => Promise.resolve() };
    const { pieces } = await mvcc.rangeParts(rangeOf({}), slicer).next(200);
    expect(RangeResponse.decode(Buffer.concat(pieces)).kvs).toHaveLength(Math.ceil(2 ** 24 / 200_000));
  });

  it('drops the values of the next part if its reader stalls, and still returns them', async () => {
    const { backend, mvcc, write, commit } = open();
    write(0, 3_000, 'value');
    await commit();
    const parts = mvcc.rangeParts(rangeOf({}), patient);
    await parts.next(1_500);
    await new Promise(setImmediate);
    parts.suspend();
    const { pieces } = await parts.next(1_500);
    expect(RangeResponse.decode(Buffer.concat(pieces)).kvs).toHaveLength(1_500);
    expect(backend.ownReads).toBe(1_500);
  });

  it('needs hardly a value for its keys alone', async () => {
    const { backend, mvcc, write, commit } = open();
    write(0, 3_000, 'value');
    await commit();
    await mvcc.range(rangeOf({ keysOnly: true }), patient);
    expect({ fetches: backend.fetches, ownReads: backend.ownReads }).toEqual({ fetches: [], ownReads: 8 });
  });

  it('still sorts its keys alone by their values', async () => {
    const { mvcc, write } = open();
    for (let at = 0; at < 20; at++) write(at, at + 1, `${99 - at}`);
    const { kvs } = await mvcc.range(rangeOf({ keysOnly: true, sortTarget: RangeRequest_SortTarget.VALUE }), patient);
    expect(kvs.map((kv) => hex(KeyValue.decode(kv).key))).toEqual(Array.from({ length: 20 }, (_, at) => hex(keyAt(19 - at))));
  });

  it('is not cached for its keys alone if its values would not fit', async () => {
    const { mvcc, write } = open({ cachedBytesMax: 1 << 20 });
    write(0, 1_000, 'x'.repeat(2_000));
    for (let time = 0; time < 3; time++) await mvcc.range(rangeOf({ keysOnly: true }), patient);
    expect(mvcc.index.hot?.bytes).toBe(0);
  });
});
