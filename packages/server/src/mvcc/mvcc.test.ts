import { KeyRange, KeyValue, RangeRequest, RangeResponse, ResponseHeader } from '@conclave/protocol';
import { joined, type Runtime } from '@conclave/wire';
import * as fc from 'fast-check';
import { beforeEach, describe, expect, it } from 'vitest';
import { writeDeferred } from '../../test/index-check.ts';
import { type Row, type ScanOptions, type Table, tables } from '../storage/backend/backend.ts';
import { BufferedStore } from '../storage/backend/buffered-store.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { crc32c } from './crc32c.ts';
import { EncodedResponse } from './encoded-response.ts';
import { Mvcc } from './mvcc.ts';
import type { RangeResult } from './range-read.ts';
import { encodeRangeResponse } from './range-response.ts';
import type { Slicer } from './slicer.ts';

const runtime: Runtime = {
  monotonic: () => 0,
  boot: () => 0,
  wall: () => 0,
  timer: () => ({ cancel() {} }),
  endOfTurn() {},
  random: () => 0,
  log: { debug() {}, info() {}, warn() {}, error() {} },
};

const fatal = (cause: Error): never => {
  throw cause;
};

const bytes = (characters: string): Uint8Array => new Uint8Array(Buffer.from(characters, 'latin1'));
const text = (contents: Uint8Array): string => Buffer.from(contents).toString('latin1');
const compacted = 'etcdserver: mvcc: required revision has been compacted';
const future = 'etcdserver: mvcc: required revision is a future revision';

/**
 * A backend that overwrites what it returned when `spoil` is called, because returned bytes are valid only until the
 * caller returns to the event loop.
 */
class SpoilingBackend extends MemoryBackend {
  #given: Uint8Array[] = [];

  override get(table: Table, key: Uint8Array): Uint8Array | undefined {
    const value = super.get(table, key);
    return value && this.#give(value);
  }

  override *scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Generator<Row, undefined> {
    for (const row of super.scan(table, start, end, options)) {
      const given = { key: this.#give(row.key), value: this.#give(row.value) };
      yield given;
      if (options?.reusesBytes) for (const used of [given.key, given.value]) used.fill(0xaa);
    }
  }

  spoil(): void {
    for (const given of this.#given.splice(0)) given.fill(0xaa);
  }

  /** Returns Buffers, because their `slice` does not copy: code that keeps bytes must not rely on it. */
  #give(bytes: Uint8Array): Buffer {
    const copy = Buffer.from(bytes);
    this.#given.push(copy);
    return copy;
  }
}

const patient: Slicer = { isSpent: () => false, nextSlice: () => Promise.resolve() };

/** Returns a slicer that is spent at every check, and calls `between` between the slices. */
function interrupted(between: () => void | Promise<void>): Slicer {
  return {
    isSpent: () => true,
    nextSlice: async () => {
      backend.spoil();
      await between();
    },
  };
}

let backend: SpoilingBackend;
let store: BufferedStore;
let mvcc: Mvcc;
let index: number;

function open(): void {
  store = new BufferedStore({ backend, runtime, fatal });
  mvcc = new Mvcc(store);
  index = store.durableIndex;
}

beforeEach(() => {
  backend = new SpoilingBackend();
  open();
});

function put(key: string, value = '', lease = 0n): number {
  const txn = mvcc.begin();
  txn.put(bytes(key), bytes(value), lease);
  txn.end();
  store.applied(++index);
  return mvcc.revision;
}

function remove(key: string, end = ''): number {
  const txn = mvcc.begin();
  const range = KeyRange.fromWire(bytes(key), bytes(end));
  for (let next: Uint8Array | undefined = range.start; next !== undefined;) next = txn.deleteBatch(range, next);
  txn.end();
  store.applied(++index);
  return mvcc.revision;
}

function compact(revision: number): void {
  mvcc.compact(revision);
  writeDeferred(mvcc);
  store.applied(++index);
}

function compactFully(): void {
  while (!mvcc.compactStep(3)) writeDeferred(mvcc);
  store.applied(index);
}

const all = { key: bytes('\0'), rangeEnd: bytes('\0') };
const rangeOf = (init: object): RangeRequest => RangeRequest.create({ ...all, ...init });
const read = (init: object = {}): object[] => mvcc.rangeSync(rangeOf(init)).kvs.map(plain);
const plain = (kv: Uint8Array): object => {
  const { key, value, ...rest } = KeyValue.decode(kv);
  return { key: text(key), value: text(value), ...rest };
};
const keysOf = (result: RangeResult): string[] => result.kvs.map((kv) => text(KeyValue.decode(kv).key));
const events = (start: number): string[] =>
  mvcc
    .eventsFrom(start, { maxRevisions: 1000, maxBytes: 1 << 20 })
    .flatMap((group) => group.events.map((event) => `${group.revision} ${event.type === 0 ? 'put' : 'delete'} ${text(event.key)}`));

describe('a range that was just emptied', () => {
  it.each([
    { countOnly: true, deletions: 'deferred' },
    { countOnly: false, deletions: 'deferred' },
    { countOnly: true, deletions: 'waiting for their commit' },
    { countOnly: false, deletions: 'waiting for their commit' },
  ])('is read in slices, with %o', async ({ countOnly, deletions }) => {
    for (let at = 0; at < 320; at++) put(`k${at}`);
    writeDeferred(mvcc);
    store.applied(index);
    await store.flush();
    remove('k', 'l');
    if (deletions !== 'deferred') writeDeferred(mvcc);
    let pauses = 0;
    const { count } = await mvcc.range(
      rangeOf({ countOnly }),
      interrupted(() => void pauses++),
    );
    expect(count).toBe(0);
    expect(pauses).toBeGreaterThanOrEqual(10);
  });
});

describe('mvcc revisions', () => {
  it('start at 1 and increase with every txn that writes', () => {
    expect([mvcc.revision, mvcc.compactRevision]).toEqual([1, -1]);
    expect(put('a')).toBe(2);
    expect(remove('none')).toBe(2);
    const txn = mvcc.begin();
    txn.put(bytes('b'), bytes(''), 0n);
    txn.put(bytes('c'), bytes(''), 0n);
    expect(txn.end()).toMatchObject({ revision: 3, events: [{ modRevision: 3 }, { modRevision: 3 }] });
  });

  it('are the same after a restart, whatever was compacted', async () => {
    put('a');
    put('a');
    const last = remove('a');
    compact(last);
    // A restart begins its batch again.
    for (let steps = 1; steps <= 20; steps++) {
      for (let step = 0; step < steps; step++) mvcc.compactStep(1);
      store.applied(index);
      await store.flush();
      open();
      expect([mvcc.revision, mvcc.compactRevision]).toEqual([last, last]);
    }
    expect(mvcc.isCompacted).toBe(true);
    expect(put('a')).toBe(last + 1);
  });

  it('above the current one are refused', () => {
    expect(() => read({ revision: 2 })).toThrow(future);
    expect(() => mvcc.compact(2)).toThrow(future);
    expect(() => mvcc.hashKv(2, patient)).toThrow(future);
  });
});

describe('mvcc compaction', () => {
  it('keeps reads at its revision possible, and refuses those below it', () => {
    put('a', '1');
    put('a', '2');
    put('a', '3');
    compact(3);
    expect(() => read({ revision: 2 })).toThrow(compacted);
    expect(() => mvcc.compact(3)).toThrow(compacted);
    for (const step of [() => {}, compactFully]) {
      step();
      expect(read({ revision: 3 })).toMatchObject([{ value: '2', version: 2 }]);
      expect(read()).toMatchObject([{ value: '3', version: 3 }]);
    }
  });

  it('keeps a deletion at its revision, so that a watch from there gets the event', () => {
    put('a');
    const deletion = remove('a');
    put('b');
    compact(deletion);
    compactFully();
    expect(events(deletion)).toEqual([`${deletion} delete a`, `${deletion + 1} put b`]);
    compact(deletion + 1);
    compactFully();
    expect(events(deletion + 1)).toEqual([`${deletion + 1} put b`]);
    expect([...store.scan('log', bytes('\0'), undefined)].length).toBe(1);
  });

  it('continues after a restart, even if another one was decided before it ended', async () => {
    for (let at = 0; at < 20; at++) put(`k${at % 4}`, String(at));
    compact(10);
    mvcc.compactStep(3);
    compact(18);
    mvcc.compactStep(5);
    store.applied(index);
    await store.flush();
    open();
    expect(mvcc.isCompacted).toBe(false);
    compactFully();
    // Revisions 19 to 21, and for each of the four keys the newest version at or before 18.
    expect([...store.scan('log', bytes('\0'), undefined)].length).toBe(3 + 4);
    expect(read({ revision: 18 })).toMatchObject([{ value: '16' }, { value: '13' }, { value: '14' }, { value: '15' }]);
  });

  it('gives the same checksum if reading a row takes a whole slice', async () => {
    for (let at = 0; at < 20; at++) put(`k${at % 7}`, String(at));
    compact(10);
    let slices = 0;
    const spent: Slicer = { isSpent: () => true, nextSlice: async () => expect(++slices).toBeLessThan(100) };
    expect(await mvcc.hashKv(0, spent)).toEqual(await mvcc.hashKv(0, patient));
  });

  it('does not change the checksum, however many rows a member has removed', async () => {
    for (let at = 0; at < 40; at++) {
      put(`k${at % 7}`, String(at));
      if (at % 5 === 0) remove(`k${(at + 3) % 7}`);
    }
    compact(25);
    const expected = await mvcc.hashKv(0, patient);
    expect(expected).toMatchObject({ compactRevision: 25, hashRevision: mvcc.revision });
    const at30 = await mvcc.hashKv(30, patient);
    for (let isDone = false; !isDone;) {
      isDone = mvcc.compactStep(2);
      expect(await mvcc.hashKv(0, patient)).toEqual(expected);
      expect(await mvcc.hashKv(30, patient)).toEqual(at30);
    }
    put('k0', 'x');
    expect((await mvcc.hashKv(0, patient)).hash).not.toBe(expected.hash);
    expect(await mvcc.hashKv(30, patient)).toEqual(at30);
  });

  it('sums the rows that will be left, as they are stored, for members below entry version 3', async () => {
    for (let at = 0; at < 20; at++) put(`k${at % 7}`, String(at));
    remove('k1');
    compact(15);
    const { hash } = await mvcc.hashKv(0, patient, 'stored');
    while (!mvcc.compactStep(2));
    const rows = [...store.scan('log', Uint8Array.of(0), undefined)];
    expect(hash).toBe(crc32c(0, Buffer.concat(rows.flatMap(({ key, value }) => [key, value]))));
  });

  it('waits for a checksum in progress', async () => {
    for (let at = 0; at < 40; at++) put(`k${at % 7}`, String(at));
    const expected = await mvcc.hashKv(0, patient);
    const steps: boolean[] = [];
    const actual = await mvcc.hashKv(
      0,
      alternating(() => {
        if (steps.length === 0) compact(30);
        steps.push(mvcc.compactStep(100));
      }),
    );
    expect(actual).toEqual(expected);
    expect(steps).not.toContain(true);
    compactFully();
  });
});

/** Returns a slicer that is spent at every second check, so that one row is read between interruptions. */
function alternating(between: () => void): Slicer {
  let asked = 0;
  return { isSpent: () => asked++ % 2 === 1, nextSlice: async () => between() };
}

describe('mvcc read in slices', () => {
  const names = Array.from({ length: 150 }, (_, at) => `k${String(at).padStart(3, '0')}`);
  const change = fc.oneof(
    fc.constantFrom(...names).map((name) => () => void put(name, 'later')),
    fc.constantFrom(...names).map((name) => () => void remove(name)),
    fc.constantFrom(...names).map((name) => () => void remove(name, '\0')),
    fc.constant(() => {
      if (mvcc.revision > mvcc.compactRevision) compact(mvcc.revision);
    }),
    fc.constant(() => {
      mvcc.compactStep(1000);
      store.applied(index);
    }),
    fc.constant(() => store.flush()),
  );
  const request = fc.record({
    limit: fc.constantFrom(0, 0, 5, 100),
    sortOrder: fc.nat({ max: 2 }),
    sortTarget: fc.nat({ max: 4 }),
    keysOnly: fc.boolean(),
    countOnly: fc.boolean(),
    minModRevision: fc.constantFrom(0, 0, 60),
    back: fc.constantFrom(0, 0, 30),
  });

  it('returns the state of its start, whatever is written and compacted later', async () => {
    await fc.assert(
      fc.property(
        request,
        fc.array(fc.array(change, { maxLength: 4, size: 'max' }), { maxLength: 6, size: 'max' }),
        fc.boolean(),
        async ({ back, ...init }, changes, isTaken) => {
          backend = new SpoilingBackend();
          open();
          for (const name of names) put(name, name.repeat(2));
          for (const name of names) if (name.endsWith('7')) remove(name);
          for (const name of names) if (name.endsWith('3')) put(name, 'again');
          await store.flush();
          const asked = rangeOf({ ...init, revision: back === 0 ? 0 : mvcc.revision - back });
          const expected = mvcc.rangeSync(asked);
          const expectedBytes = encodeRangeResponse(ResponseHeader.create(), expected);
          const pending = [...changes];
          const sink = new EncodedResponse(2 ** 30);
          const result = await mvcc.range(
            asked,
            interrupted(async () => {
              for (const step of pending.shift() ?? []) await step();
            }),
            isTaken ? { sink } : {},
          );
          backend.spoil();
          sink.endRange(result);
          expect(new Uint8Array(joined(sink.finish()))).toEqual(expectedBytes);
          compactFully();
        },
      ),
      { numRuns: 60 },
    );
  });

  it('holds compaction back until it ends, even if its caller is gone', async () => {
    for (const name of names) put(name);
    const gone = new Error('the caller is gone');
    let steps = 0;
    const reading = mvcc.range(
      rangeOf({}),
      interrupted(() => {
        if (steps++ > 0) throw gone;
        for (const name of names) put(name);
        compact(mvcc.revision);
        expect(mvcc.compactStep(10_000)).toBe(false);
        expect(mvcc.compactStep(10_000)).toBe(false);
      }),
    );
    await expect(reading).rejects.toBe(gone);
    expect(Array.from({ length: 10 }, () => mvcc.compactStep(10_000))).toContain(true);
  });

  it('checks the slice after few rows when they are large', async () => {
    const large = 'x'.repeat(1 << 19);
    for (const name of names.slice(0, 8)) put(name, large);
    let slices = 1;
    const read = mvcc.range(
      rangeOf({}),
      interrupted(() => void slices++),
    );
    expect((await read).kvs.length).toBe(8);
    expect(slices).toBeGreaterThan(7);
  });

  it('returns without a promise when one slice is enough', () => {
    put('a');
    const result = mvcc.range(rangeOf({}), patient);
    expect(result).not.toBeInstanceOf(Promise);
  });

  it('counts all keys only once when it is done page by page, and returns the count with each page', async () => {
    const size = 4_000;
    const txn = mvcc.begin();
    for (let at = 0; at < size; at++) txn.put(bytes(`k${String(at).padStart(5, '0')}`), bytes(''), 0n);
    txn.end();
    store.applied(++index);
    let questions = 0;
    const counting: Slicer = {
      isSpent: () => {
        questions++;
        return false;
      },
      nextSlice: () => Promise.resolve(),
    };
    const { revision } = mvcc;
    const found: string[] = [];
    for (let key = bytes('k'); ; key = bytes(`${found.at(-1)}\0`)) {
      // The second half is read after the store has moved on.
      if (found.length === size / 2) remove('k', 'l');
      const page = await mvcc.range(RangeRequest.create({ key, rangeEnd: bytes('l'), limit: 100, revision }), counting);
      expect(page.count).toBe(size - found.length);
      expect(page.more).toBe(size - found.length > 100);
      found.push(...keysOf(page));
      if (!page.more) break;
    }
    expect(new Set(found).size).toBe(size);
    // The slicer is asked every 32 rows.
    expect(questions * 32).toBeLessThan(3 * size);
  });

  it('returns the same keys and counts page by page as at once, whatever is written and compacted between the pages', async () => {
    const page = fc.record({ limit: fc.constantFrom(1, 7, 60), countOnly: fc.boolean(), sortOrder: fc.nat({ max: 1 }) });
    await fc.assert(
      fc.property(
        fc.array(page, { minLength: 1, maxLength: 6 }),
        fc.array(fc.array(change, { maxLength: 4 }), { maxLength: 20, size: 'max' }),
        fc.constantFrom('\0', 'k1'),
        async (pages, changes, end) => {
          backend = new SpoilingBackend();
          open();
          for (const name of names) put(name);
          for (const name of names) if (name.endsWith('7')) remove(name);
          const rangeEnd = bytes(end);
          // They read the same keys, at revisions with different numbers of keys.
          const readers = [0, 10, 30].map((back) => {
            const request = RangeRequest.create({ key: bytes('k'), rangeEnd, revision: mvcc.revision - back });
            return { request, left: keysOf(mvcc.rangeSync(request)) };
          });
          for (let at = 0; readers.some(({ left }) => left.length > 0); at++) {
            for (const step of changes[at] ?? []) await step();
            const { limit, countOnly, sortOrder } = pages[at % pages.length]!;
            for (const reader of readers) {
              const { left } = reader;
              if (reader.request.revision < mvcc.compactRevision) left.length = 0;
              if (left.length === 0) continue;
              const request = { ...reader.request, limit, sortOrder };
              if (countOnly) expect(mvcc.rangeSync({ ...request, countOnly }).count).toBe(left.length);
              const found = await mvcc.range(request, at % 2 === 0 ? patient : interrupted(() => undefined));
              expect([found.count, found.more]).toEqual([left.length, left.length > limit]);
              expect(keysOf(found)).toEqual(left.splice(0, limit));
              reader.request.key = bytes(`${keysOf(found).at(-1)}\0`);
            }
          }
        },
      ),
      { numRuns: 100 },
    );
  });

  it('returns parts of the requested size, all of one revision', async () => {
    for (const name of names) put(name);
    await store.flush();
    const parts = mvcc.rangeParts(
      rangeOf({ limit: 120 }),
      interrupted(() => void remove('k0', 'k1')),
    );
    const found: string[] = [];
    for (let size = 10; ; size *= 2) {
      const part = await parts.next(size);
      backend.spoil();
      const { kvs } = RangeResponse.decode(Buffer.concat(part.pieces));
      expect(kvs.length).toBeLessThanOrEqual(size);
      found.push(...kvs.map(({ key }) => text(key)));
      if (part.end !== undefined) {
        expect(part.end).toEqual({ count: 150, more: true });
        break;
      }
    }
    expect(found).toEqual(names.slice(0, 120));
  });
});

describe('mvcc after a snapshot has replaced its history', () => {
  const replacedMessage = 'etcdserver: request timed out, waiting for the applied index took too long';

  /** Returns the rows of a member that is ahead: the same history, with the changes that `change` makes. */
  async function memberAhead(change: () => void): Promise<MemoryBackend> {
    const own = backend;
    const ownStore = store;
    const ownMvcc = mvcc;
    const ownIndex = index;
    await store.flush();
    backend = new SpoilingBackend();
    await backend.commit({ rows: rowsOf(own) });
    open();
    change();
    await store.flush();
    const other = backend;
    [backend, store, mvcc, index] = [own, ownStore, ownMvcc, ownIndex];
    return other;
  }

  const rowsOf = (from: MemoryBackend) =>
    tables.flatMap((table) =>
      Array.from(MemoryBackend.prototype.scan.call(from, table, bytes(''), undefined), (row) => ({ table, ...row })),
    );

  async function replaceBy(other: MemoryBackend): Promise<void> {
    index += 1000;
    await store.replace(index, (commit) => commit({ isReplacement: true, rows: rowsOf(other) }));
    store.reopen(() => mvcc.reload());
  }

  beforeEach(() => {
    put('a', '1');
    put('b', '1');
    put('a', '2');
  });

  it('has the revisions, the keys and the history of the snapshot', async () => {
    const heard: [number, number][] = [];
    mvcc.onReplaced((before) => heard.push([before, mvcc.revision]));
    await replaceBy(
      await memberAhead(() => {
        put('c', '5');
        remove('a');
        compact(5);
      }),
    );
    expect([mvcc.revision, mvcc.compactRevision, mvcc.isCompacted]).toEqual([6, 5, false]);
    expect(heard).toEqual([[4, 6]]);
    expect(read().map((kv) => (kv as { key: string }).key)).toEqual(['b', 'c']);
    expect(() => read({ revision: 4 })).toThrow(compacted);
    expect(events(5)).toEqual(['5 put c', '6 delete a']);
    compactFully();
    expect(put('d')).toBe(7);
    expect(read({ revision: 5 })).toHaveLength(3);
  });

  it('refuses a snapshot with a lower revision or compact revision', async () => {
    const behind = await memberAhead(() => {});
    put('c');
    await expect(replaceBy(behind)).rejects.toThrow(
      'a snapshot at revision 4, compacted at -1, cannot replace revision 5, compacted at -1',
    );
  });

  it('has ended all reads in progress with an error, so that none saw both histories', async () => {
    const other = await memberAhead(() => {
      for (let i = 0; i < 100; i++) put(`new${i}`);
      compact(50);
      compactFully();
    });
    for (let i = 0; i < 100; i++) put(`old${i}`);
    const pin = mvcc.pin(4);
    const parts = mvcc.rangeParts(rangeOf({}), patient);
    await parts.next(40);
    const { promise: begun, resolve: begin } = Promise.withResolvers<void>();
    const replaced = begun.then(() => replaceBy(other));
    const whileReplaced = interrupted(() => begun);
    const afterwards = interrupted(() => replaced);
    const reads: Promise<unknown>[] = [
      mvcc.hashKv(0, whileReplaced),
      Promise.resolve(mvcc.range(rangeOf({}), whileReplaced)),
      mvcc.hashKv(0, afterwards),
      Promise.resolve(mvcc.range(rangeOf({}), afterwards)),
      Promise.resolve(mvcc.range(rangeOf({ revision: 60 }), afterwards)),
    ];
    begin();
    const ended = await Promise.allSettled(reads);
    expect(ended.map((read) => read.status === 'rejected' && String(read.reason))).toEqual(
      reads.map(() => expect.stringContaining(replacedMessage)),
    );
    expect(() => mvcc.range(rangeOf({}), patient, { pin })).toThrow(replacedMessage);
    await expect(parts.next(40)).rejects.toThrow(replacedMessage);
    expect(read()).toHaveLength(102);
    expect(mvcc.compactRevision).toBe(50);
  });

  it('has refused reads during the replacement', async () => {
    const other = await memberAhead(() => put('c'));
    const replaced = replaceBy(other);
    expect(mvcc.isReadable).toBe(false);
    expect(() => read()).toThrow(replacedMessage);
    expect(() => mvcc.get(bytes('a'))).toThrow(replacedMessage);
    await replaced;
    expect(mvcc.isReadable).toBe(true);
    expect(read()).toHaveLength(3);
  });
});

describe('mvcc read at an older revision', () => {
  it('finds the right version of a key that has many', () => {
    for (let at = 0; at < 100; at++) put('busy', String(at));
    put('calm');
    remove('calm');
    put('late');
    for (const revision of [2, 11, 50, 100, 101]) {
      expect(read({ revision })).toMatchObject([{ key: 'busy', value: String(revision - 2) }]);
    }
    expect(keysOf(mvcc.rangeSync(rangeOf({ revision: 102 })))).toEqual(['busy', 'calm']);
    expect(keysOf(mvcc.rangeSync(rangeOf({ revision: 103 })))).toEqual(['busy']);
    expect(text(KeyValue.decode(mvcc.kvAt(bytes('busy'), 40) as Uint8Array).value)).toBe('38');
    expect(mvcc.kvAt(bytes('calm'), 103)).toBeUndefined();
    expect(mvcc.kvAt(bytes('bus'), 50)).toBeUndefined();
  });

  it('finds nothing below the compact revision', () => {
    put('a', '1');
    put('a', '2');
    put('a', '3');
    compact(3);
    expect(mvcc.kvAt(bytes('a'), 2)).toBeUndefined();
    expect(plain(mvcc.kvAt(bytes('a'), 3) as Uint8Array)).toMatchObject({ value: '2' });
  });

  it('sees the last change of a key that changed twice in one revision', () => {
    put('a', 'before');
    const txn = mvcc.begin();
    txn.deleteKey(bytes('a'));
    txn.put(bytes('a'), bytes('after'), 0n);
    txn.end();
    store.applied(++index);
    put('a', 'later');
    expect(read({ revision: 3 })).toMatchObject([{ value: 'after', createRevision: 3, version: 1 }]);
    expect(events(3)).toEqual(['3 delete a', '3 put a', '4 put a']);
    compact(3);
    compactFully();
    expect(read({ revision: 3 })).toMatchObject([{ value: 'after' }]);
    compact(4);
    compactFully();
    expect([...store.scan('log', bytes('\0'), undefined)].length).toBe(1);
    expect([...store.scan('past', bytes('\0'), undefined)].length).toBe(0);
  });
});

describe('mvcc history', () => {
  it('is returned in whole revisions within the bounds', () => {
    put('a', 'x'.repeat(100));
    const txn = mvcc.begin();
    for (const key of ['b', 'c', 'd']) txn.put(bytes(key), bytes('x'.repeat(100)), 0n);
    txn.end();
    store.applied(++index);
    put('e');
    const revisions = (start: number, maxRevisions: number, maxBytes: number): [number, number][] =>
      mvcc.eventsFrom(start, { maxRevisions, maxBytes }).map((group) => [group.revision, group.events.length]);
    expect(revisions(0, 10, 1000)).toEqual([
      [2, 1],
      [3, 3],
      [4, 1],
    ]);
    expect(revisions(2, 10, 1)).toEqual([[2, 1]]);
    expect(revisions(3, 1, 1000)).toEqual([[3, 3]]);
    expect(revisions(3, 10, 150)).toEqual([[3, 3]]);
    expect(revisions(5, 10, 1000)).toEqual([]);
  });

  it('is passed to listeners in order, at the end of each txn that wrote something', () => {
    const told: string[] = [];
    const stop = mvcc.onApplied(({ revision, events }) =>
      told.push(`${revision}/${mvcc.revision}: ${events.map((event) => text(event.key))}`),
    );
    put('b');
    put('a');
    remove('a', 'z');
    remove('a', 'z');
    stop();
    put('c');
    expect(told).toEqual(['2/2: b', '3/3: a', '4/4: a,b']);
  });
});

describe('encodeRangeResponse', () => {
  it('returns the wire form of the response', () => {
    for (const name of ['a', 'b', 'c']) put(name, name.repeat(300), 7n);
    const header = ResponseHeader.create({ clusterId: 1n, memberId: 2n ** 63n, revision: 4, raftTerm: 3 });
    for (const init of [{}, { limit: 2 }, { countOnly: true }, { keysOnly: true }, { key: bytes('x') }]) {
      const result = mvcc.rangeSync(rangeOf(init));
      const expected = { header, kvs: result.kvs.map((kv) => KeyValue.decode(kv)), more: result.more, count: result.count };
      expect(encodeRangeResponse(header, result)).toEqual(RangeResponse.encode(expected));
      for (const change of [{ clusterId: 9n }, { memberId: 9n }, { revision: 9 }, { raftTerm: 9 }]) {
        const other = { ...header, ...change };
        expect(encodeRangeResponse(other, result)).toEqual(RangeResponse.encode({ ...expected, header: other }));
      }
    }
  });

  it('has the same bytes if it is built in parts, and gives them away once', () => {
    for (let at = 0; at < 2000; at++) put(`key${at}`, 'value'.repeat(120));
    const header = ResponseHeader.create({ clusterId: 1n, memberId: 2n, revision: 4, raftTerm: 3 });
    const result = mvcc.rangeSync(rangeOf({ key: bytes('key'), rangeEnd: bytes('kez') }));
    const sink = new EncodedResponse(2 ** 30);
    sink.header = header;
    sink.endRange(mvcc.rangeSync(rangeOf({ key: bytes('key'), rangeEnd: bytes('kez') }), sink));
    const message = sink.finish();
    expect(message.parts.length).toBeGreaterThan(5);
    expect(Buffer.compare(joined(message), encodeRangeResponse(header, result))).toBe(0);
    expect(() => sink.finish()).toThrow('dropped');
  });
});

describe('mvcc keys and values', () => {
  it('are copied, so the request may be overwritten afterwards', () => {
    const request = bytes('keyvalue');
    const txn = mvcc.begin();
    txn.put(request.subarray(0, 3), request.subarray(3), 0n);
    txn.end();
    request.fill(0);
    expect(read()).toMatchObject([{ key: 'key', value: 'value' }]);
    expect(read({ revision: mvcc.revision })).toMatchObject([{ key: 'key', value: 'value' }]);
  });
});
