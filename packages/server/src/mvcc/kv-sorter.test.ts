import { RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget } from '@conclave/protocol';
import { expect, test } from 'vitest';
import { encodeKv, type KvInit } from './key-value.ts';
import { KvSorter } from './kv-sorter.ts';

const { KEY, VERSION, CREATE, MOD, VALUE } = RangeRequest_SortTarget;
const { ASCEND, DESCEND } = RangeRequest_SortOrder;

// Many are equal in each field, and they have enough bytes to be trimmed several times.
const kvs = Array.from({ length: 600 }, (_, at) => ({
  key: Buffer.from(`k${1000 + at}`),
  value: Buffer.alloc(at === 400 ? 140_000 : 500, (at * 7) % 5),
  version: 1 + (at % 3),
  createRevision: 1 + ((at * 31) % 101),
  modRevision: 1000 - (at >> 2),
  lease: 0n,
}));

test.each<[string, RangeRequest['sortTarget'], (a: KvInit, b: KvInit) => number]>([
  ['key', KEY, (a, b) => Buffer.compare(a.key, b.key)],
  ['version', VERSION, (a, b) => a.version - b.version],
  ['creation', CREATE, (a, b) => a.createRevision - b.createRevision],
  ['modification', MOD, (a, b) => a.modRevision - b.modRevision],
  ['value', VALUE, (a, b) => Buffer.compare(a.value, b.value)],
])('returns the start of a stable sort by %s, for any limit', (_name, sortTarget, compare) => {
  for (const sortOrder of [ASCEND, DESCEND]) {
    const all = kvs.toSorted(sortOrder === ASCEND ? compare : (a, b) => compare(b, a)).map((kv) => encodeKv(kv));
    for (const limit of [0, 1, 7, 250, 599, 601]) {
      const sorter = new KvSorter(RangeRequest.create({ sortTarget, sortOrder, limit }), 2 ** 20);
      for (const kv of kvs) sorter.add(encodeKv(kv));
      const expected = Buffer.concat(all.slice(0, limit || undefined));
      expect(Buffer.concat([...sorter.sorted()]).equals(expected), `order ${sortOrder}, limit ${limit}`).toBe(true);
    }
  }
});

test.each([
  [{}, false],
  [{ limit: 10 }, true],
  [{ keysOnly: true }, true],
])('counts only the bytes that a request with %j returns', (init, fits) => {
  const sorter = new KvSorter(RangeRequest.create({ sortTarget: MOD, sortOrder: DESCEND, ...init }), 20_000);
  expect(kvs.every((kv) => sorter.add(encodeKv(kv)))).toBe(fits);
});
