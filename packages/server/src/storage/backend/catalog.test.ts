import { Random } from '@conclave/testing';
import { expect, test } from 'vitest';
import type { ScanOptions } from './backend.ts';
import { bytesOfText, textOf } from './bytes.ts';
import { Catalog, contentOf } from './catalog.ts';
import type { Content } from './catalog-run.ts';

type Model = Map<string, Content>;

const shown = (content: Content | undefined): string => (typeof content === 'object' ? `[${content.join()}]` : `${content}`);

function expectSame(catalog: Catalog, model: Model, newKey: () => string): void {
  const keys = [...model.keys()].sort();
  const ranges: [string, string | undefined][] = [
    ['', undefined],
    [newKey(), undefined],
    [newKey(), newKey()],
    [newKey(), newKey()],
  ];
  for (const [low, high] of ranges) {
    const start = bytesOfText(low);
    const end = high === undefined ? undefined : bytesOfText(high);
    const within = keys.filter((key) => key >= low && (high === undefined || key < high));
    const expected = within.map((key) => key + shown(model.get(key)));
    const scanned = (options: ScanOptions) => [...catalog.scan(start, end, options, (key, content) => textOf(key) + shown(content))].join();
    expect(scanned({})).toBe(expected.join());
    expect(scanned({ reusesBytes: true })).toBe(expected.join());
    expect(scanned({ limit: 40 })).toBe(expected.slice(0, 40).join());
    expect(scanned({ reverse: true, reusesBytes: true })).toBe(expected.toReversed().join());
    expect(scanned({ reverse: true, limit: 40 })).toBe(expected.toReversed().slice(0, 40).join());
    const { count, next } = catalog.count(start, end, 100);
    expect(count).toBe(Math.min(100, within.length));
    expect(next && textOf(next)).toBe(within[100]);
  }
  const asked = Array.from({ length: 100 }, newKey);
  expect(asked.map((key) => shown(catalog.get(bytesOfText(key))))).toEqual(asked.map((key) => shown(model.get(key))));
  expect(catalog.size).toBe(model.size);
}

function loaded(model: Model): Catalog {
  const catalog = new Catalog();
  const keys = [...model.keys()].sort();
  for (const [at, key] of keys.entries()) catalog.append(bytesOfText(key), model.get(key)!, bytesOfText(keys[at - 1] ?? ''));
  return catalog;
}

test.for([
  { name: 'keys that are prefixes of others', parts: ['\0', 'a', '\xff'], length: 7, changes: 1_000 },
  { name: 'long keys', parts: ['a', 'b', 'a'.repeat(253), 'b'.repeat(3_000)], length: 5, changes: 200 },
  { name: 'enough keys for several groups', parts: '0123456789abcdefghij'.split(''), length: 8, changes: 8_000 },
])('agrees with a sorted map, and leaves earlier forks unchanged: $name', ({ parts, length, changes }) => {
  const random = new Random(changes);
  const newKey = (): string => Array.from({ length: 1 + random.below(length) }, () => parts[random.below(parts.length)]).join('');
  let catalog = new Catalog();
  const model: Model = new Map();
  const set = (key: string, content: Content | undefined): void => {
    catalog.set(bytesOfText(key), content);
    if (content === undefined) model.delete(key);
    else model.set(key, content);
  };
  for (const [round, deletedShare] of [0, 0.1, 0.9, 1, 0.5].entries()) {
    const before = { catalog: round === 2 ? loaded(model) : catalog, model: new Map(model) };
    catalog = before.catalog.fork();
    for (let n = 0; n < changes; n++) set(newKey(), random.chance(0.1) ? undefined : contentOf(new Uint8Array(random.below(40)).fill(n)));
    for (const key of model.keys()) if (random.chance(deletedShare)) set(key, undefined);
    expectSame(before.catalog, before.model, newKey);
    for (const run of catalog.takeReplaced()) run.free();
    expect(catalog.sum).toBe(loaded(model).sum);
  }
  expectSame(catalog, model, newKey);
});

test('refuses to read the runs that a later fork has freed, and what it has returned stays whole', () => {
  const key = bytesOfText('a');
  const catalog = loaded(new Map(['a', 'b', 'c'].map((name) => [name, Uint8Array.of(1)])));
  const returned = catalog.get(key);
  const scan = catalog.scan(key, undefined, {}, (found) => found);
  scan.next();
  const fork = catalog.fork();
  fork.set(key, Uint8Array.of(2));
  for (const run of fork.takeReplaced()) run.free();
  for (const read of [() => catalog.get(key), () => catalog.count(key, undefined, 9), () => scan.next()]) expect(read).toThrow('freed');
  expect(returned).toEqual(Uint8Array.of(1));
  expect(fork.get(key)).toEqual(Uint8Array.of(2));
});

test('computes the sum that data dirs have stored', () => {
  const catalog = new Catalog();
  for (const length of [0, 24, 25, 100]) catalog.set(new Uint8Array(length + 1).fill(1), contentOf(new Uint8Array(length).fill(2)));
  expect(catalog.sum).toBe(-1300272659);
});
