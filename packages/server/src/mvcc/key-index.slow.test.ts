import { KeyRange, RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget } from '@conclave/protocol';
import { repetitions } from '@conclave/testkit';
import type { Runtime } from '@conclave/wire';
import * as fc from 'fast-check';
import { describe, expect, it, vi } from 'vitest';
import { changesToFormat1 } from '../../test/format-1.ts';
import { checkIndex as checkRows } from '../../test/index-check.ts';
import type { Change, Changes, Row, ScanOptions, Table } from '../storage/backend/backend.ts';
import { BufferedStore } from '../storage/backend/buffered-store.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { checkIndex } from './check-index.ts';
import { survives } from './compaction.ts';
import { storedWatermark } from './deferred-rows.ts';
import { conversionSteps, convertToFormat2 } from './format-converter.ts';
import { encodeKv } from './key-value.ts';
import { Mvcc } from './mvcc.ts';
import { logKey, pastKey } from './row.ts';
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
const patient: Slicer = { isSpent: () => false, nextSlice: () => Promise.resolve() };
const bytes = (text: string): Uint8Array => new Uint8Array(Buffer.from(text, 'latin1'));
const hex = (contents: Uint8Array): string => Buffer.from(contents).toString('hex');
const noBytes = bytes('');
const everything = { key: bytes('\0'), rangeEnd: bytes('\0') };

/** Counts the rows that are read, and the pages of 64 adjacent keys that commits change in `head`. */
class CountingBackend extends MemoryBackend {
  rowsRead = 0;
  headPages = 0;

  override get(table: Table, key: Uint8Array): Uint8Array | undefined {
    this.rowsRead++;
    return super.get(table, key);
  }

  override *scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Generator<Row, undefined> {
    for (const row of super.scan(table, start, end, options)) {
      this.rowsRead++;
      yield row;
    }
  }

  override commit(changes: Changes): Promise<void> {
    const rows = [...changes.rows];
    const heads = rows.filter(({ table }) => table === 'head');
    this.headPages += new Set(heads.map(({ key }) => Number(Buffer.from(key).toString('latin1')) >> 6)).size;
    return super.commit({ rows });
  }
}

class Member {
  readonly backend = new CountingBackend();
  readonly #deferredChanges: number;
  store!: BufferedStore;
  mvcc!: Mvcc;

  constructor(deferredChanges: number) {
    this.#deferredChanges = deferredChanges;
    this.#open();
  }

  /** Applies changes in one revision: a value to put, or the end of a range to delete. */
  write(...changes: readonly { readonly key: string; readonly value?: string; readonly end?: string }[]): void {
    const txn = this.mvcc.begin();
    for (const { key, value, end = '' } of changes) {
      const range = KeyRange.fromWire(bytes(key), bytes(end));
      if (value === undefined)
        for (let next: Uint8Array | undefined = range.start; next !== undefined;) next = txn.deleteBatch(range, next);
      else txn.put(bytes(key), bytes(value), BigInt(-value.length % 3));
    }
    txn.end();
  }

  async commit(): Promise<void> {
    this.store.applied(1);
    await this.store.flush();
  }

  /** Loses what is only in memory: the deferred rows and a batch of compaction. */
  async crash(): Promise<void> {
    await this.commit();
    this.#open();
  }

  /** Restarts on the same history in format 1. The first start ends after some steps of the conversion. */
  async convertAgain(steps: number): Promise<void> {
    await this.commit();
    const { backend } = this;
    await backend.commit(changesToFormat1(backend));
    for (const step of conversionSteps(backend, 1).take(steps)) await backend.commit(step);
    for (const _ of checkIndex(backend));
    await this.convert();
  }

  async convert(): Promise<void> {
    await convertToFormat2(this.backend, (changes) => this.backend.commit(changes), 2);
    this.#open();
  }

  /** Finishes all background work. */
  settle(): void {
    const { mvcc } = this;
    for (let steps = 0; !mvcc.compactStep(5) || mvcc.index.watermark <= mvcc.revision; steps++) {
      if (steps > 100_000) expect.fail('the background work does not end');
      mvcc.index.writeDeferred();
    }
  }

  read(init: object): string {
    const { kvs, count, more } = this.mvcc.rangeSync(RangeRequest.create({ ...everything, ...init }));
    return `${kvs.map(hex).join()} ${count} ${more}`;
  }

  rows(table: Table): string[] {
    return Array.from(this.store.scan(table, noBytes, undefined), ({ key, value }) => `${hex(key)}=${hex(value)}`);
  }

  #open(): void {
    const bounds = { deferredChanges: this.#deferredChanges, flushBytes: 1 << 30 };
    this.store = new BufferedStore({ backend: this.backend, runtime, fatal, bounds });
    this.mvcc = new Mvcc(this.store);
  }
}

describe('a member, beside one that defers nothing', () => {
  const key = fc.oneof({ weight: 2, arbitrary: fc.constantFrom('a', 'a\0', 'a\0\0', 'ab', 'b', 'c', 'd', 'e', '\xff') }, fc.constant('c'));
  const change = fc.oneof(
    { weight: 4, arbitrary: fc.record({ key, value: fc.constantFrom('', 'v', 'vv') }) },
    fc.record({ key }),
    fc.record({ key, end: fc.constantFrom('', 'b', 'd', '\0') }),
  );
  const times = fc.integer({ min: 1, max: 12 });
  const step = fc.oneof(
    { weight: 8, arbitrary: fc.record({ changes: fc.array(change, { minLength: 1, maxLength: 3 }), times: fc.constantFrom(1, 1, 1, 10) }) },
    { weight: 2, arbitrary: fc.record({ compactBehind: fc.nat(6) }) },
    { weight: 4, arbitrary: fc.record({ work: fc.constantFrom('compact', 'compact', 'write'), times }) },
    { weight: 3, arbitrary: fc.constant({ crash: true }) },
    fc.record({ conversionSteps: fc.nat(6) }),
  );
  type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

  async function run(step: Step, member: Member, plain: Member): Promise<void> {
    const { mvcc } = member;
    if ('crash' in step) await member.crash();
    if ('conversionSteps' in step) await member.convertAgain(step.conversionSteps);
    if ('compactBehind' in step && mvcc.revision - step.compactBehind > Math.max(0, mvcc.compactRevision)) {
      for (const one of [member, plain]) one.mvcc.compact(mvcc.revision - step.compactBehind);
    }
    for (let time = 0; 'times' in step && time < step.times; time++) {
      if ('changes' in step) for (const one of [member, plain]) one.write(...step.changes);
      else if (step.work === 'compact') mvcc.compactStep(1 + (step.times % 4));
      else mvcc.index.writeDeferred();
      plain.settle();
      for (const _ of checkIndex(member.store));
    }
  }

  async function compare(member: Member, plain: Member): Promise<void> {
    const { revision, compactRevision } = plain.mvcc;
    const oldest = Math.max(1, compactRevision);
    const answers = async (one: Member): Promise<unknown[]> => [
      one.mvcc.revision,
      await one.mvcc.hashKv(0, patient),
      await one.mvcc.hashKv(0, patient, 'stored'),
      ...[oldest, (oldest + revision) >> 1, Math.max(oldest, revision - 1), revision].flatMap((at) => [
        one.read({ revision: at }),
        one.read({ revision: at, countOnly: true }),
        // This order is never answered from memory, so the rest is counted by a scan.
        one.read({ revision: at, limit: 1, sortTarget: RangeRequest_SortTarget.VERSION }),
        one.read({ revision: at, key: bytes('a\0'), rangeEnd: bytes('e'), limit: 2, sortOrder: RangeRequest_SortOrder.DESCEND }),
        one.read({ revision: at, key: bytes('c'), rangeEnd: noBytes }),
      ]),
    ];
    expect(await answers(member)).toEqual(await answers(plain));
  }

  it('gives the same answers after a crash at any step, and ends with the rows that its history implies', async () => {
    await fc.assert(
      fc.property(fc.array(step, { minLength: 30, maxLength: 70 }), fc.constantFrom(2, 20, 1_500), async (steps, bound) => {
        const member = new Member(bound);
        const plain = new Member(bound);
        for (const one of steps) {
          await run(one, member, plain);
          await compare(member, plain);
        }
        for (const one of [member, plain]) one.settle();
        expect(member.rows('log')).toEqual(plain.rows('log'));
        expect(member.rows('meta').length).toBeLessThanOrEqual(3);
        await member.commit();
        checkRows(member.backend);
      }),
      { numRuns: Number(process.env['CONCLAVE_MODEL_RUNS'] ?? repetitions(8, 60)), seed: 1 },
    );
  });

  it('ends with the same rows after a crash at each step of a compaction', async () => {
    const fill = (member: Member): void => {
      for (const key of ['a', 'b', 'a', 'c', 'b', 'c', 'd']) member.write({ key, value: key });
      member.write({ key: 'b', end: 'd' });
      member.write({ key: 'a' }, { key: 'a', value: 'again' }, { key: 'c', value: 'again' });
      member.settle();
      member.write({ key: 'e', value: '' });
      member.mvcc.compact(member.mvcc.revision);
      member.write({ key: 'f', value: '' });
    };
    const plain = new Member(100);
    fill(plain);
    plain.settle();
    for (let steps = 0, isDone = false; !isDone; steps++) {
      const member = new Member(100);
      fill(member);
      while (member.mvcc.index.watermark <= member.mvcc.revision) member.mvcc.index.writeDeferred();
      for (let step = 0; step < steps; step++) isDone = member.mvcc.compactStep(1);
      await member.crash();
      await compare(member, plain);
      member.settle();
      expect(member.rows('log')).toEqual(plain.rows('log'));
      await member.commit();
      checkRows(member.backend);
    }
  });
});

describe('a conversion that an older release began', () => {
  async function halfConverted(): Promise<Member> {
    const member = new Member(1_000);
    for (const key of ['a', 'b', 'c']) member.write({ key, value: '' });
    await member.commit();
    await member.backend.commit(changesToFormat1(member.backend));
    await member.backend.commit(conversionSteps(member.backend, 1).next().value!);
    return member;
  }

  it.each([[1], [1, 0, 0x63]])('is undone from the first key on if it leads to format 1', async (...row) => {
    const member = await halfConverted();
    await member.backend.commit({ rows: [{ table: 'meta', key: bytes('conversion'), value: Uint8Array.from(row) }] });
    await member.convert();
    expect(member.rows('head')).toEqual(['61=0102000001', '62=0103000001', '63=0104000001']);
    checkRows(member.backend);
  });

  it.each([
    { place: 'before the key', row: Uint8Array.of(2, 0, 0x62) },
    { place: 'behind the key', row: Uint8Array.of(2, 0, 0x63) },
    { place: 'at its end', row: undefined },
  ])('keeps the old version of a key that it has left to a deferred change, with the conversion $place', async ({ row }) => {
    const member = await halfConverted();
    const kvOf = (value: string, modRevision: number, version: number) =>
      encodeKv({ key: bytes('b'), value: bytes(value), createRevision: 3, modRevision, version, lease: 0n });
    const [, last] = conversionSteps(member.backend, 2).next().value!.rows;
    const rows: Change[] = [
      last!,
      { table: 'past', key: pastKey(bytes('c'), 4), value: undefined },
      { table: 'log', key: logKey(5, 0), value: kvOf('new', 5, 2) },
      { table: 'meta', key: bytes('conversion'), value: row },
    ];
    await member.backend.commit({ rows });
    await member.convert();
    const read = (revision: number): string => member.read({ key: bytes('b'), rangeEnd: noBytes, revision });
    expect([read(4), read(5)]).toEqual([`${hex(kvOf('', 3, 1))} 1 false`, `${hex(kvOf('new', 5, 2))} 1 false`]);
    member.settle();
    expect(read(4)).toBe(`${hex(kvOf('', 3, 1))} 1 false`);
  });
});

it('refuses to open an index of format 1', async () => {
  const member = new Member(1_000);
  member.write({ key: 'a', value: '' });
  await member.commit();
  await member.backend.commit(changesToFormat1(member.backend));
  expect(() => new Mvcc(member.store)).toThrow('was not converted');
});

describe('a batch of compaction that is repeated after a crash', () => {
  it('removes a deletion whose row of `past` is gone, although it now reaches a later put of the key', async () => {
    for (let steps = 0, isDone = false; !isDone; steps++) {
      const member = new Member(100);
      for (const change of [{ key: 'a', value: '' }, { key: 'a' }, { key: 'b', value: '' }]) member.write(change);
      member.settle();
      member.mvcc.compact(4);
      for (let step = 0; step < steps; step++) isDone = member.mvcc.compactStep(1);
      await member.crash();
      for (const value of ['again', 'and again']) member.write({ key: 'a', value });
      while (member.mvcc.index.watermark <= member.mvcc.revision) member.mvcc.index.writeDeferred();
      member.mvcc.compact(6);
      member.settle();
      expect(member.rows('log'), `crash after ${steps} steps`).toHaveLength(2);
    }
  });
});

describe('deferred rows', () => {
  const numbered = (at: number): string => String(at).padStart(6, '0');

  it('share the pages of `head`, where a put that is written at once changes a page of its own', async () => {
    const pagesOf = async (isDeferred: boolean): Promise<number> => {
      const member = new Member(2_000);
      for (let put = 0; put < 8_000; put++) {
        member.write({ key: numbered((put * 7_919) % 10_007), value: '' });
        if (!isDeferred) member.settle();
        if (put % 20 === 0) await member.commit();
      }
      return member.backend.headPages;
    };
    expect(await pagesOf(false)).toBeGreaterThan(7_000);
    expect(await pagesOf(true)).toBeLessThan(2_500);
  });

  it.each([
    ['one key', (): string => 'hot'],
    ['ascending keys', numbered],
    ['descending keys', (at: number): string => numbered(999_999 - at)],
    ['scattered keys', (at: number): string => numbered((at * 7_919) % 100_003)],
  ])('stay within the bound under puts of %s, without any background work', (_, keyAt) => {
    const member = new Member(1_000);
    let rows = 0;
    let behind = 0;
    for (let put = 0; put < 10_000; put++) {
      member.write({ key: keyAt(put), value: '' });
      rows = Math.max(rows, member.mvcc.index.deferredRows);
      behind = Math.max(behind, member.mvcc.revision - storedWatermark(member.store)!);
    }
    expect(rows).toBeLessThan(1_000);
    expect(behind).toBeLessThan(2_200);
  });

  it('are few if their keys are very long', () => {
    const member = new Member(262_144);
    for (let put = 0; put < 100; put++) member.write({ key: numbered((put * 37) % 101).repeat(100_000), value: '' });
    expect(member.mvcc.index.deferredRows).toBeLessThan(40);
  });

  it('keep a scan from reading the values that they hide', async () => {
    const member = new Member(262_144);
    for (const key of ['a', 'b']) member.write({ key, value: 'x'.repeat(500_000) });
    member.settle();
    await member.commit();
    member.write({ key: 'a' });
    const get = vi.spyOn(member.backend, 'get');
    // This order is never answered from memory.
    member.read({ limit: 1, sortTarget: RangeRequest_SortTarget.VERSION });
    expect(get.mock.calls.filter(([table]) => table === 'log')).toHaveLength(1);
  });

  it('are written when scans keep passing deleted keys', async () => {
    const member = new Member(100_000);
    for (let at = 0; at < 3_000; at++) member.write({ key: numbered(at), value: '' });
    member.settle();
    await member.commit();
    member.backend.rowsRead = 0;
    for (let at = 0; at < 2_000; at++) {
      for (const { value } of member.mvcc.index.heads({ start: noBytes, end: undefined, reverse: false, keysOnly: true })) if (value) break;
      member.write({ key: numbered(at) });
      if (at % 10 === 0) await member.commit();
    }
    expect(member.backend.rowsRead).toBeLessThan(2_000 * 100);
  });

  it('hold up compaction until they are written', () => {
    const member = new Member(100_000);
    for (const value of ['old', 'new']) member.write({ key: 'a', value });
    member.mvcc.compact(3);
    for (let step = 0; step < 10; step++) expect(member.mvcc.compactStep(10)).toBe(false);
    member.settle();
    expect(member.rows('log')).toHaveLength(1);
  });

  it('are part of a view, which stays as it was', async () => {
    const member = new Member(1_000);
    for (const value of ['old', 'new']) member.write({ key: 'a', value });
    member.mvcc.compact(3);
    await member.commit();
    const view = member.mvcc.index.view(member.store.view());
    member.write({ key: 'a' });
    member.settle();
    expect(Array.from(view.scan('log', noBytes, undefined)).map((row) => survives(view, row, 3))).toEqual([false, true]);
    expect(Array.from(view.scan('head', noBytes, undefined))).toHaveLength(1);
  });

  it('leave one row in `log` and a short one in `head` for a key without history', async () => {
    const member = new Member(1_000);
    for (const key of ['a', 'b']) member.write({ key, value: 'x'.repeat(300) });
    await member.convertAgain(0);
    member.write({ key: 'a', value: 'y'.repeat(300) });
    member.mvcc.compact(member.mvcc.revision);
    member.settle();
    expect(member.rows('past')).toEqual([]);
    expect(member.rows('head')).toEqual(['61=0104000202', '62=0103000001']);
    expect(member.rows('log')).toHaveLength(2);
  });
});

describe('ranges', () => {
  it('come from memory when they are read repeatedly, until a key in them changes', async () => {
    const member = new Member(1_000);
    for (const key of ['a', 'b', 'c']) member.write({ key, value: '' });
    member.settle();
    await member.commit();
    const [before] = [member.read({}), member.read({})];
    member.backend.rowsRead = 0;
    expect([member.read({}), member.backend.rowsRead]).toEqual([before, 0]);
    member.write({ key: 'b' });
    member.settle();
    expect(member.read({ countOnly: false })).toMatch(/ 2 false$/);
  });

  it('are counted without reading their keys, whether these are committed, in the store or deferred', async () => {
    const member = new Member(50_000);
    const keyAt = (at: number): string => String(10_000 + at);
    for (let at = 0; at < 6_000; at += 2) member.write({ key: keyAt(at), value: '' });
    member.settle();
    await member.commit();
    for (const offset of [0, 100]) {
      member.settle();
      for (let at = offset; at < 6_000; at += 200) {
        member.write(
          { key: keyAt(at) },
          { key: keyAt(at + 1), value: '' },
          { key: keyAt(at + 2), value: '' },
          { key: keyAt(at + 3), value: '' },
        );
      }
    }
    member.backend.rowsRead = 0;
    expect(member.read({ countOnly: true })).toBe(' 3060 false');
    expect(member.read({ limit: 1, sortOrder: RangeRequest_SortOrder.DESCEND, key: bytes(keyAt(3_000)) })).toMatch(/ 1530 true$/);
    expect(member.backend.rowsRead).toBeLessThan(500);
  });

  it('cost as much page by page backwards as forwards', async () => {
    const member = new Member(1_000);
    for (let at = 0; at < 2_000; at++) member.write({ key: String(1_000 + at), value: '' });
    member.settle();
    await member.commit();
    const { revision } = member.mvcc;
    member.write({ key: 'later', value: '' });
    member.backend.rowsRead = 0;
    for (let end = 3_000; end > 1_000; end -= 50) {
      const page = { key: bytes('1'), rangeEnd: bytes(String(end)), limit: 50, revision, sortOrder: RangeRequest_SortOrder.DESCEND };
      const { kvs, count } = await member.mvcc.range(RangeRequest.create(page), patient);
      expect([kvs.length, count]).toEqual([50, end - 1_000]);
    }
    expect(member.backend.rowsRead).toBeLessThan(4 * 2_000);
  });
});
