// Tests that no reader can change the settings or the declared defaults of another.
import { inspect, isDeepStrictEqual } from 'node:util';
import { config, flags } from '@conclave/recipes';
import { firstValueFrom } from 'rxjs';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { copyOf } from './copier.ts';

const many = Array.from({ length: 1_000 }, (_, at) => `user-${at}`);
const schema = z.object({
  search: z.object({ headers: z.record(z.string(), z.string()), url: z.string().transform((text) => new URL(text)) }),
  hosts: z.array(z.object({ name: z.string() })),
  access: z.object({ users: z.array(z.string()) }),
  zones: z.array(z.string()).transform((names) => new Set(names)),
  limits: z.record(z.string(), z.array(z.number())).transform((all) => new Map(Object.entries(all))),
  since: z.coerce.date(),
});
const fixed = {
  search: { headers: {}, url: 'http://search.test' },
  hosts: [{ name: 'a' }],
  access: { users: many },
  zones: ['eu'],
  limits: { eu: [1] },
  since: '2030-01-01',
};
type Settings = z.output<typeof schema>;

function spoil(mine: Settings): void {
  mine.search.headers['authorization'] = 'token';
  mine.hosts[0]!.name = 'b';
  mine.access.users.shift();
  mine.since.setFullYear(1999);
}

test('a change of a value stays in that copy', async () => {
  await using settings = await config(undefined, 'cart', { schema, fixed });
  const mine = settings.value;
  spoil(mine);
  expect(mine.access.users).toHaveLength(999);
  expect(settings.value).toEqual(schema.parse(fixed));
  expect(settings.value.search.url).toBe(mine.search.url);
});

test('neither a subscriber nor its selector changes the settings, or causes another emission', async () => {
  await using settings = await config(undefined, 'cart', { schema, fixed });
  const seen: unknown[] = [];
  settings.select((all) => all.access).subscribe(({ users }) => seen.push(users.shift()));
  await firstValueFrom(settings.select(spoil));
  await settings.write('zones', ['us'], { layer: 'service' });
  expect(seen).toEqual(['user-0']);
  expect(settings.value).toEqual(schema.parse({ ...fixed, zones: ['us'] }));
});

test('all readers share a Set or Map, until a change replaces it', async () => {
  await using settings = await config(undefined, 'cart', { schema, fixed });
  const { zones, limits } = settings.value;
  expect(settings.value.zones).toBe(zones);
  expect(await firstValueFrom(settings.select((all) => all.limits))).toBe(limits);
  await settings.write('zones', ['us'], { layer: 'service' });
  expect([zones, settings.value.zones]).toEqual([new Set(['eu']), new Set(['us'])]);
});

type Entry = { hosts: { name: string }[]; since: Date; zones: Set<string> };
const tableOf = (): Map<string, Entry> => new Map([['cart', { hosts: [{ name: 'a' }], since: new Date(0), zones: new Set(['eu']) }]]);

test('a shared Set or Map looks like any other', () => {
  const { table } = copyOf({ table: tableOf() }, true);
  expect(table).toBeInstanceOf(Map);
  expect(table).toStrictEqual(tableOf());
  expect(isDeepStrictEqual(table, tableOf())).toBe(true);
  expect(inspect(table, { depth: 9 })).toBe(inspect(tableOf(), { depth: 9 }));
  expect(structuredClone(table).set('mail', table.get('cart')!).size).toBe(2);
});

test.each<[string, (table: Map<string, Entry>, entry: Entry) => unknown]>([
  ['set', (table, entry) => table.set('mail', entry)],
  ['getOrInsert', (table, entry) => table.getOrInsert('mail', entry)],
  ['getOrInsertComputed', (table, entry) => table.getOrInsertComputed('mail', () => entry)],
  ['delete', (table) => table.delete('cart')],
  ['clear', (table) => table.clear()],
  ['add', (_, { zones }) => zones.add('us')],
  ['setFullYear', (_, { since }) => since.setFullYear(1999)],
])('%s throws within a shared Map, and says what to do', (name, change) => {
  const { table } = copyOf({ table: tableOf() }, true);
  expect(() => change(table, table.get('cart')!)).toThrow(new RegExp(`^${name} cannot change .* change a copy`));
  expect(table).toEqual(tableOf());
});

test('the objects and lists within a shared Map are frozen, and its original is left as it was', () => {
  const original = tableOf();
  const entry = copyOf({ original }, true).original.get('cart')!;
  expect([entry, entry.hosts, entry.hosts[0]].map(Object.isFrozen)).toEqual([true, true, true]);
  const own = original.get('cart')!;
  expect([original, own, own.hosts, own.since, own.zones].filter(Object.isFrozen)).toEqual([]);
  expect(own.zones.add('us').size).toBe(2);
  expect(entry.zones.size).toBe(1);
});

test('a circular reference within a shared Set does not lead to the original', () => {
  const peers = new Set<unknown>();
  peers.add({ peers });
  const shared = copyOf({ peers }, true).peers;
  expect(shared).not.toBe(peers);
  expect(Object([...shared][0]).peers).toBe(shared);
});

test('a copy with a large list can be cloned, frozen and assigned to', () => {
  const value = { port: 1, users: many };
  const copy = (): typeof value => copyOf(value, true);
  expect(structuredClone(copy())).toEqual(value);
  expect(Object.freeze(copy()).users).toEqual(many);
  expect(Object.assign(copy(), { users: [] })).toEqual({ port: 1, users: [] });
});

test('a copy with a large list keeps the order of the fields', () => {
  const routes = { first: ['a'], large: many, last: ['b'], port: 1 };
  const copy = copyOf(Object.freeze(routes), true);
  expect(Object.entries(copy)).toEqual(Object.entries(routes));
  expect(copy.last).not.toBe(routes.last);
});

test('a large list is copied only for its reader', () => {
  let reads = 0;
  const slice = (): string[] => {
    reads++;
    return [...many];
  };
  const users = Object.assign([...many], { slice });
  const value = { port: 1, access: { users } };
  expect(copyOf(value, true).port).toBe(1);
  expect(reads).toBe(0);
  expect(copyOf(value, true).access.users).toHaveLength(1_000);
  expect(reads).toBe(1);
});

test('copies odd objects without calling their getters, and shares instances of subclasses', () => {
  class Hosts extends Array<string> {}
  const value = { hosts: new Hosts(), bare: Object.create(null), named: JSON.parse('{"__proto__":{"a":1}}'), self: {} };
  value.self = value;
  const copy = copyOf(Object.defineProperty(value, 'late', { get: () => expect.fail('it was read') }), true);
  expect(copy.hosts).toBe(value.hosts);
  expect(Object.getPrototypeOf(copy.bare)).toBeNull();
  expect(Object.entries(copy.named)).toEqual([['__proto__', { a: 1 }]]);
});

test('fields that are named like those of every object stay fields, and the prototype stays', () => {
  const text = '{"__proto__":{"a":1},"constructor":"b","port":1}';
  const copy = copyOf(JSON.parse(text), true);
  expect(JSON.stringify(copy)).toBe(text);
  expect(Object.getPrototypeOf(copy)).toBe(Object.prototype);
});

test('a declared default is a frozen copy', async () => {
  const upstream = { headers: { accept: 'text/plain' } };
  const shop = await flags(undefined, 'shop', { fixed: {}, defaults: { upstream } });
  expect(Reflect.set(shop.value('upstream').headers, 'authorization', 'token')).toBe(false);
  upstream.headers.accept = 'text/html';
  expect(shop.value('upstream')).toEqual({ headers: { accept: 'text/plain' } });
});
