import { type Init, KeyRange, RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { repetitions } from '@conclave/testkit';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import type { PackedValues, Row, ScanOptions, Table } from '../storage/backend/backend.ts';
import { BufferedStore, type StoreBounds } from '../storage/backend/buffered-store.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { Mvcc } from './mvcc.ts';
import type { RangeResult } from './range-read.ts';

const bytes = (text: string): Uint8Array => new Uint8Array(Buffer.from(text, 'latin1'));
const keyAt = (at: number): Uint8Array => bytes(`k${`${at}`.padStart(6, '0')}`);
const between = (from: number, to: number) => ({ key: keyAt(from), rangeEnd: keyAt(to) });
const shown = ({ kvs, count, more }: RangeResult): string => `${kvs.map((kv) => Buffer.from(kv).toString('hex')).join()} ${count} ${more}`;
const newestTwo = { sortTarget: RangeRequest_SortTarget.CREATE, sortOrder: RangeRequest_SortOrder.DESCEND, limit: 2 };

class CountingBackend extends MemoryBackend {
  /** Scans that were begun, and rows that were read. */
  reads = 0;
  fetches = 0;

  override get(table: Table, key: Uint8Array): Uint8Array | undefined {
    this.reads++;
    return super.get(table, key);
  }

  /** Returns the next row instead, as a damaged disk may. */
  peek(table: Table, key: Uint8Array): Uint8Array | undefined {
    return [...super.scan(table, key, undefined, { limit: 2 })][1]?.value;
  }

  /** Leaves out every third value, as the writer's thread may, and mixes up every fifth. */
  async getMany(table: Table, keys: Uint8Array, keyBytes: number): Promise<PackedValues> {
    this.fetches++;
    const values = Array.from({ length: keys.length / keyBytes }, (_, at) =>
      at % 3 === 2
        ? undefined
        : (at % 5 === 4 ? this.peek : super.get).call(this, table, keys.subarray(at * keyBytes, (at + 1) * keyBytes)),
    );
    const upTo = (end: number): Buffer => Buffer.concat(values.slice(0, end).filter((value) => value !== undefined));
    return { bytes: new Uint8Array(upTo(values.length)).buffer, ends: Int32Array.from(values, (_, at) => upTo(at + 1).length) };
  }

  override *scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Generator<Row, undefined> {
    this.reads++;
    for (const row of super.scan(table, start, end, options)) {
      this.reads++;
      yield row;
    }
  }
}

function open(bounds: Partial<StoreBounds> = {}) {
  const backend = new CountingBackend();
  const store = new BufferedStore({ backend, runtime: new VirtualRuntime(), fatal: (cause) => expect.fail(cause.message), bounds });
  const mvcc = new Mvcc(store);
  /** Puts a value under the keys from `from` to before `to`, or deletes them. */
  const write = (from: number, to: number, value?: string): void => {
    const txn = mvcc.begin();
    const range = KeyRange.fromWire(keyAt(from), to === from + 1 ? bytes('') : keyAt(to));
    if (value === undefined) for (let next: Uint8Array | undefined = range.start; next !== undefined;) next = txn.deleteBatch(range, next);
    else for (let at = from; at < to; at++) txn.put(keyAt(at), bytes(value), 0n);
    txn.end();
  };
  const commit = async (): Promise<void> => {
    while (mvcc.index.watermark <= mvcc.revision) mvcc.index.writeDeferred();
    store.applied(1);
    await store.flush();
  };
  const read = (init: Init<RangeRequest>): RangeResult => mvcc.rangeSync(RangeRequest.create(init));
  const readsOf = (work: () => unknown): number => {
    const before = backend.reads;
    work();
    return backend.reads - before;
  };
  return { backend, mvcc, write, commit, read, readsOf };
}

describe('a range that is read from memory', () => {
  const span = fc.tuple(fc.nat(40), fc.constantFrom(1, 1, 1, 3, 12, 50)).map(([from, length]) => [from, from + length] as const);
  const behind = fc.oneof({ weight: 5, arbitrary: fc.constant(-1) }, fc.nat(12));
  const request = fc.record({
    span,
    limit: fc.constantFrom(0, 1, 2, 9),
    sortOrder: fc.nat(2),
    sortTarget: fc.constantFrom(0, 0, 2, 3),
    countOnly: fc.constantFrom(false, false, false, true),
    filters: fc.tuple(behind, behind, behind, behind),
  });
  const step = fc.oneof(
    { weight: 5, arbitrary: fc.record({ span, value: fc.constantFrom(undefined, '', 'v', 'w'.repeat(1_100), 'x'.repeat(17_000)) }) },
    { weight: 8, arbitrary: fc.record({ request }) },
    fc.constant({ commit: true }),
  );
  const bounds = fc.record({
    deferredChanges: fc.constantFrom(2, 3_000, 262_144),
    cachedBytesMax: fc.constantFrom(4_000, 70_000, 1 << 24),
  });

  it('equals a scan of the same revision, also if the read pauses while its keys change and are compacted', async () => {
    const property = fc.property(fc.array(step, { minLength: 60, maxLength: 120 }), bounds, async (steps, limits) => {
      const { mvcc, write, read, commit } = open(limits);
      for (const one of steps) {
        if ('span' in one) write(...one.span, one.value);
        if ('commit' in one) await commit();
        if (!('request' in one)) continue;
        const {
          span: [from, to],
          filters,
          ...plain
        } = one.request;
        const { revision } = mvcc;
        const [minModRevision, maxModRevision, minCreateRevision, maxCreateRevision] = filters.map((by) =>
          by < 0 ? 0 : Math.max(1, revision - by),
        );
        const init = { ...between(from, to), ...plain, minModRevision, maxModRevision, minCreateRevision, maxCreateRevision };
        const paused = mvcc.range(RangeRequest.create(init), { isSpent: () => true, nextSlice: () => Promise.resolve() });
        const single = shown(read({ key: keyAt(from) }));
        write(from, from + 2, 'changed');
        // Reads of an older revision always scan.
        const scanned = shown(read({ ...init, revision }));
        expect(single).toBe(shown(read({ key: keyAt(from), revision })));
        mvcc.compact(mvcc.revision);
        mvcc.compactStep(100);
        expect(shown(await paused)).toBe(scanned);
      }
    });
    await fc.assert(property, { numRuns: repetitions(15, 200), seed: 1 });
  });

  it('needs no read of the store to find the newest of 10,000 waiters', async () => {
    const { write, commit, read, readsOf } = open();
    write(0, 10_000, 'waits');
    await commit();
    for (let time = 0; time < 7; time++) read({ ...between(0, 20_000), ...newestTwo });
    write(10_000, 10_001, 'waits');
    await commit();
    expect(readsOf(() => expect(read({ ...between(0, 20_000), ...newestTwo }).count).toBe(10_001))).toBe(0);
  });

  it('reads each key about once for a window that slides over a queue', async () => {
    const { write, commit, read, readsOf } = open();
    write(0, 5_000, 'item');
    await commit();
    const reads = readsOf(() => {
      for (let from = 0; from < 4_000; from += 8) expect(read({ ...between(from, from + 512), limit: 8 }).count).toBe(512);
    });
    // A key has a row in `head`, and one in `log`. Scans would read 512 rows for each window.
    expect(reads).toBeLessThan(3 * 5_000);
  });

  it('needs hardly a read of the store for locks whose names never repeat', () => {
    const { write, read, readsOf } = open();
    const reads = readsOf(() => {
      for (let time = 1; time <= 1_000; time++) {
        const at = (time * 7_919) % 100_003;
        write(at, at + 1, 'holder');
        read({ ...between(at, at + 1), ...newestTwo });
        write(at, at + 1);
      }
    });
    expect(reads).toBeLessThan(50);
  });
});

describe('a range whose values another thread looks up', () => {
  const pausing = { isSpent: () => true, nextSlice: () => Promise.resolve() };
  const patient = { ...pausing, isSpent: () => false };

  it.each<Init<RangeRequest>>([
    {},
    { limit: 200 },
    { limit: 1_500 },
    { limit: 300, sortOrder: RangeRequest_SortOrder.DESCEND },
    { keysOnly: true },
  ])('equals a scan of the same revision, with %o', async (init) => {
    for (const slicer of [patient, pausing]) {
      const { backend, mvcc, write, commit, read } = open({ cachedBytesMax: 0 });
      for (let from = 0; from < 3_000; from += 100) write(from, from + 100, `from ${from}`);
      await commit();
      write(50, 60, 'not committed');
      write(70, 80);
      const request = RangeRequest.create({ ...between(0, 2_950), ...init });
      const { revision } = mvcc;
      const result = mvcc.range(request, slicer);
      write(0, 3_000, 'later');
      expect(shown(await result)).toBe(shown(read({ ...request, revision })));
      if (slicer === patient) expect(backend.fetches > 0).toBe(!request.keysOnly);
    }
  });

  it('gives each page whole, also if its count is known from the page before', async () => {
    const { backend, mvcc, write, commit } = open({ cachedBytesMax: 0 });
    write(0, 5_000, 'value');
    await commit();
    const first = await mvcc.range(RangeRequest.create({ ...between(0, 5_000), limit: 200 }), patient);
    const second = await mvcc.range(
      RangeRequest.create({ key: Uint8Array.of(...keyAt(199), 0), rangeEnd: keyAt(5_000), limit: 200 }),
      patient,
    );
    expect([first, second].map(({ kvs, count }) => [kvs.length, count])).toEqual([
      [200, 5_000],
      [200, 4_800],
    ]);
    expect(backend.fetches).toBe(2);
  });
});

describe('the memory for hot ranges', () => {
  it.each([
    ['takes nothing of ranges that are read once in a large store', 1_000_000, 0],
    ['takes all ranges that are read in a store that fits', 2_000_000, 4_500],
  ])('%s', (_, cachedBytesMax, loaded) => {
    const { mvcc, write, read } = open({ cachedBytesMax });
    write(0, 5_000, '');
    for (let from = 0; from < 5_000; from += 500) read(between(from, from + 500));
    expect(Math.round((mvcc.index.hot?.bytes ?? 0) / 260 / 500) * 500).toBe(loaded);
  });

  it('stays within its bound', () => {
    const { mvcc, write, read } = open({ cachedBytesMax: 100_000 });
    write(0, 5_000, '');
    for (let from = 0; from < 5_000; from += 5) read(between(from, from + 5));
    expect(mvcc.index.hot?.bytes).toBeGreaterThan(50_000);
    expect(mvcc.index.hot?.bytes).toBeLessThanOrEqual(100_000);
  });

  it('gives up a range that is only written', () => {
    const { mvcc, write, read } = open();
    read(between(0, 100_000));
    for (let time = 0; time < 30_000; time++) write((time * 7_919) % 100_003, ((time * 7_919) % 100_003) + 1, '');
    expect(mvcc.index.hot?.bytes).toBe(0);
  });
});
