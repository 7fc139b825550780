// Many of these tests change settings with plain puts, like an operator with etcdctl.
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type Config, config } from '@conclave/recipes';
import { del, type Namespace, put, type StandardSchemaV1 } from '@conclave/sdk';
import { eventually, TcpProxy } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { z } from 'zod';

const schema = z
  .object({
    http: z.object({ timeoutMs: z.number().int().min(1).max(1_000), name: z.string().optional() }),
    pool: z.object({ min: z.number(), max: z.number() }),
    db: z.object({ host: z.string(), password: z.string().min(8) }).optional(),
  })
  .refine(({ pool }) => pool.min <= pool.max, { path: ['pool', 'min'], message: 'must not be above max' });
type Settings = z.infer<typeof schema>;

const defaults = { http: { timeoutMs: 100 }, pool: { min: 1, max: 10 } };
const cart = 'conclave/config/1/service/default/cart';

let dir: string;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), 'conclave-config-'));
});
afterEach(() => rmSync(dir, { recursive: true, force: true }));

onEveryTarget('settings', (target) => {
  let store: Namespace;
  const opened: Config<unknown>[] = [];

  beforeEach(() => {
    store = target.namespace;
  });
  afterEach(async () => {
    for (const one of opened.splice(0)) await one.close();
  });

  async function open(options: Partial<Parameters<typeof config<typeof schema>>[2]> = {}): Promise<Config<Settings>> {
    const settings = await config(store, 'cart', { schema, defaults, ...options });
    opened.push(settings);
    return settings;
  }

  test('come from the topmost layer that has a value, and why() names it', async () => {
    const file = join(dir, 'cart.yaml');
    writeFileSync(file, 'http:\n  timeoutMs: 1\n');
    process.env['CART_TIMEOUT'] = '7';
    const settings = await open({ file, environment: 'prod', instance: 'cart-7', env: { CART_TIMEOUT: 'http.timeoutMs' } });
    expect([settings.value.http.timeoutMs, settings.why('http.timeoutMs')]).toEqual([
      7,
      { layer: 'env', key: 'CART_TIMEOUT', revision: undefined, by: undefined },
    ]);
    delete process.env['CART_TIMEOUT'];

    const plain = await open({ file, environment: 'prod', instance: 'cart-7' });
    const layers: unknown[] = [];
    const look = (): void => {
      layers.push([plain.value.http.timeoutMs, plain.why('http.timeoutMs')?.layer]);
    };
    look();
    for (const [at, layer] of (['shared', 'environment', 'service', 'instance'] as const).entries()) {
      const revision = await plain.set('http.timeoutMs', at + 2, { layer, by: 'ada' });
      look();
      expect(plain.why('http.timeoutMs')).toMatchObject({ revision, by: 'ada' });
    }
    await plain.set('http.timeoutMs', undefined, { layer: 'instance' });
    look();
    expect(layers).toEqual([
      [1, 'file'],
      [2, 'shared'],
      [3, 'environment'],
      [4, 'service'],
      [5, 'instance'],
      [4, 'service'],
    ]);
    expect(plain.why('pool.max')).toMatchObject({ layer: 'defaults' });
    expect(plain.why('http.name')).toBeUndefined();
    expect(JSON.parse(JSON.stringify(plain.why('http.timeoutMs')))).toMatchObject({ layer: 'service', revision: expect.any(String) });
  });

  test('can be changed by a plain put', async () => {
    const settings = await open();
    await store.put(`${cart}/http.timeoutMs`, '500');
    await store.put(`${cart}/http.name`, 'shop');
    await eventually('both changes arrive', () => settings.value.http.name === 'shop');
    expect(settings.value.http).toEqual({ timeoutMs: 500, name: 'shop' });
    expect(settings.why('http.name')).toMatchObject({ layer: 'service', key: `${cart}/http.name`, by: undefined });
    await settings.set('http.name', 'till', { layer: 'service', by: 'ada' });
    await store.put(`${cart}/http.name`, '"shop"');
    await eventually('the change arrives', () => settings.value.http.name === 'shop');
    expect(settings.why('http.name')?.by).toBeUndefined();
    // Same content as from `etcdctl put KEY < file` with a file saved by Notepad.
    await store.put(`${cart}/http`, '\uFEFF{"timeoutMs": 600}\r\n');
    await store.delete(`${cart}/http.timeoutMs`);
    await eventually('the change arrives', () => settings.value.http.timeoutMs === 600);
  });

  test('that change in one transaction arrive as one change', async () => {
    const settings = await open({ instance: 'cart-7' });
    const emitted: unknown[] = [];
    settings.select(({ pool }) => pool).subscribe((pool) => emitted.push(pool));
    // Each change alone would be invalid.
    await store
      .txn()
      .then(put(`${cart}/pool.min`, '20'), put('conclave/config/1/instance/default/cart/cart-7/pool.max', '30'))
      .commit();
    await eventually('the change arrives', () => emitted.length > 1);
    await store
      .txn()
      .then(put(`${cart}/pool.min`, '3'), del('conclave/config/1/instance/default/cart/cart-7/pool.max'))
      .commit();
    await eventually('the change arrives', () => emitted.length > 2);
    expect(emitted).toEqual([
      { min: 1, max: 10 },
      { min: 20, max: 30 },
      { min: 3, max: 10 },
    ]);
  });

  test('are emitted by select() only when their value changes', async () => {
    const settings = await open();
    const emitted: number[] = [];
    settings.select(({ http }) => http.timeoutMs).subscribe((timeoutMs) => emitted.push(timeoutMs));
    await settings.set('http.timeoutMs', 100, { layer: 'service' });
    await settings.set('http.name', 'shop', { layer: 'service' });
    await settings.set('http.timeoutMs', 200, { layer: 'service' });
    await settings.set('http.timeoutMs', 200, { layer: 'shared' });
    expect(emitted).toEqual([100, 200]);
  });

  test('keep their last valid value when an invalid one is written, and report it with layer, path and reason', async () => {
    const settings = await open();
    await settings.set('http.timeoutMs', 200, { layer: 'service' });
    const emitted: Settings[] = [];
    settings.select((all) => all).subscribe((all) => emitted.push(all));
    const { revision } = await store.put(`${cart}/http.timeoutMs`, '"soon"');
    const [issue] = await eventually('the issue is reported', () => settings.state.issues.length > 0 && settings.state.issues);
    expect(issue).toEqual({
      code: 'invalid-value',
      message: expect.stringMatching(/^http\.timeoutMs \(.*\): .*expected number/),
      layer: 'service',
      path: 'http.timeoutMs',
      reason: expect.stringContaining('expected number'),
      key: `${cart}/http.timeoutMs`,
      revision,
      by: undefined,
    });
    await expect(settings.set('pool.max', 20, { layer: 'service' })).rejects.toMatchObject({ code: 'not-accepted', outcome: 'applied' });
    expect(settings.state.issues).toHaveLength(1);
    expect(settings.value).toEqual({ http: { timeoutMs: 200 }, pool: { min: 1, max: 10 } });
    await store.put(`${cart}/http.timeoutMs`, '300');
    await eventually('the issue is resolved', () => settings.state.issues.length === 0);
    expect(emitted.map(({ http, pool }) => [http.timeoutMs, pool.max])).toEqual([
      [200, 10],
      [300, 20],
    ]);
  });

  test('report all invalid values, each until it is corrected', async () => {
    const settings = await open();
    await store.put(`${cart}/http.timeoutMs`, '"soon"');
    await store.put(`${cart}/pool.min`, '"few"');
    const issues = (): readonly unknown[] => settings.state.issues.map(({ path, key }) => [path, key?.slice(cart.length + 1)]);
    const all = ['http.timeoutMs', 'pool.min'].map((path) => [path, path]);
    await eventually('both are reported', () => settings.state.issues.length === 2);
    expect(issues()).toEqual(all);
    await expect(settings.set('http.timeoutMs', 200, { layer: 'service' })).rejects.toMatchObject({ code: 'not-accepted' });
    expect(issues()).toEqual([all[1]]);
  });

  test('reject at the start if there is no valid value', async () => {
    await expect(config(store, 'cart', { schema, defaults: { http: { timeoutMs: 0 } } })).rejects.toMatchObject({
      code: 'invalid-value',
      message: expect.stringMatching(/^cart has no valid settings: http.timeoutMs \(defaults\): .*pool/),
    });
  });

  test('are validated before they are written, also together with concurrent changes', async () => {
    const settings = await open();
    const before = await store.list(`${cart}/http.timeoutMs`);
    await expect(settings.set('http.timeoutMs', 5_000, { layer: 'service' })).rejects.toMatchObject({
      code: 'invalid-value',
      outcome: 'not-applied',
      details: { issues: [{ path: ['http', 'timeoutMs'], message: expect.stringContaining('1000') }] },
    });
    expect((await store.list(`${cart}/http.timeoutMs`)).kvs).toEqual(before.kvs);
    // Each change is valid, but not both together.
    const other = await open();
    const ends = await Promise.allSettled([
      settings.set('pool.min', 8, { layer: 'service' }),
      other.set('pool.max', 5, { layer: 'service' }),
    ]);
    expect(ends.map(({ status }) => status).sort()).toEqual(['fulfilled', 'rejected']);
    await eventually(
      'both processes have the same settings',
      () => settings.value.pool.max === other.value.pool.max && settings.value.pool.min === other.value.pool.min,
    );
    expect(settings.state.issues).toEqual([]);
  });

  test('reject a change with ifRevision after a later one', async () => {
    const settings = await open();
    const seen = await settings.set('http.timeoutMs', 200, { layer: 'service' });
    await settings.set('pool.max', 20, { layer: 'service', ifRevision: seen });
    await settings.set('http.timeoutMs', 300, { layer: 'service', ifRevision: seen, by: 'ada' });
    await expect(settings.set('http.timeoutMs', 400, { layer: 'service', ifRevision: seen, by: 'bob' })).rejects.toMatchObject({
      code: 'conflict',
      message: expect.stringContaining('by ada'),
    });
    await settings.set('http.timeoutMs', undefined, { layer: 'service', by: 'ada' });
    await expect(settings.set('http.timeoutMs', 400, { layer: 'service', ifRevision: seen })).rejects.toMatchObject({ code: 'conflict' });
    expect(settings.value.http.timeoutMs).toBe(100);
  });

  test('replace the values below them in the same layer', async () => {
    const settings = await open();
    await settings.set('pool.max', 20, { layer: 'service' });
    await settings.set('pool', { min: 2 }, { layer: 'service' });
    expect(settings.value.pool).toEqual({ min: 2, max: 10 });
    await settings.set('pool.min', 3, { layer: 'service' });
    expect(settings.value.pool).toEqual({ min: 3, max: 10 });
  });

  test('have a history, and can be compared and rolled back', async () => {
    const settings = await open({ report: false });
    const good = await settings.set('http.timeoutMs', 200, { layer: 'service', by: 'ada' });
    await settings.set('http.timeoutMs', 900, { layer: 'service', by: 'bob' });
    await settings.set('http.name', 'shop', { layer: 'service', by: 'bob' });
    const { revision } = await store.delete(`${cart}/http.name`);
    const shown = (await settings.history()).map(({ path, old, value, by, revision }) => [path, old, value, by, revision]);
    expect(shown).toEqual([
      ['http.name', 'shop', undefined, undefined, revision],
      ['http.name', undefined, 'shop', 'bob', revision - 1n],
      ['http.timeoutMs', 200, 900, 'bob', revision - 2n],
      ['http.timeoutMs', undefined, 200, 'ada', good],
    ]);
    expect(await settings.history(1)).toHaveLength(1);
    expect(await settings.diff(good)).toMatchObject([{ layer: 'service', path: 'http.timeoutMs', old: 200, value: 900, by: 'bob' }]);
    expect(await settings.diff(good, good + 2n)).toHaveLength(2);
    await settings.rollBack(good, { layer: 'service', by: 'carol' });
    expect(settings.value.http).toEqual({ timeoutMs: 200 });
    expect(settings.why('http.timeoutMs')?.by).toBe('carol');
    await store.compact(good + 1n);
    await expect(settings.rollBack(good, { layer: 'service' })).rejects.toMatchObject({ code: 'compacted' });
    expect((await settings.history()).map(({ by }) => by)).toEqual(['carol', undefined, 'bob', 'bob', 'ada']);
  });

  test('can be rolled back in one change, even if that takes more operations than a transaction allows', async () => {
    await using settings = await config(store, 'cart', { schema: z.record(z.string(), z.number()) });
    const names = Array.from({ length: 200 }, (_, at) => `n${at}`);
    const putAll = async (value: string): Promise<bigint> => {
      const putPart = (part: readonly string[]) =>
        store
          .txn()
          .then(...part.map((name) => put(`${cart}/${name}`, value)))
          .commit();
      await putPart(names.slice(0, 100));
      return (await putPart(names.slice(100))).revision;
    };
    const good = await putAll('1');
    await putAll('2');
    const revision = await settings.rollBack(good, { layer: 'service', by: 'ada' });
    expect(new Set(names.map((name) => settings.why(name)?.revision))).toEqual(new Set([revision]));
    expect(Object.values(settings.value)).toEqual(names.map(() => 1));
    expect(settings.why('n199')?.by).toBe('ada');
  });

  test('of services with similar names are separate', async () => {
    const names = ['a', 'a/b', 'a%2Fb', 'a.b', '../a', 'ä b'];
    const all = await Promise.all(
      names.map((name) => config(store, name, { schema: z.object({ who: z.string() }), defaults: { who: '' } })),
    );
    for (const [at, one] of all.entries()) await one.set('who', names[at], { layer: 'service' });
    expect(all.map(({ value }) => value.who)).toEqual(names);
    for (const one of all) await one.close();
  });

  test('can have dots, slashes and unusual names in their paths', async () => {
    const byName = z.record(z.string(), z.record(z.string(), z.number()));
    const settings = await config(store, 'cart', { schema: byName });
    await settings.set('hosts.a%2Eexample', 1, { layer: 'service' });
    await settings.set('hosts./api', 2, { layer: 'service' });
    await settings.set('hosts.__proto__', 3, { layer: 'service' });
    expect(Object.entries(settings.value['hosts'] ?? {})).toEqual(
      expect.arrayContaining([
        ['a.example', 1],
        ['/api', 2],
      ]),
    );
    expect(({} as Record<string, unknown>)['hosts']).toBeUndefined();
    expect(settings.why('hosts.a%2Eexample')).toMatchObject({ layer: 'service' });
    await settings.close();
  });

  test('that are secret do not occur in errors, logs, history or why()', async () => {
    const logged: string[] = [];
    const log = (fields: object, message: string): void => void logged.push(JSON.stringify(fields), message);
    const logging = await target.connect({
      log: { debug: log, info: log, warn: log, error: log },
      namespace: target.space,
    });
    const telltale: StandardSchemaV1<{ db?: { password?: string } }> = {
      '~standard': {
        version: 1,
        vendor: 'test',
        validate: (value) => {
          const { password } = (value as { db?: { password?: string } }).db ?? {};
          const isFine = password === undefined || password.startsWith('ok');
          return isFine
            ? { value: value as object }
            : { issues: [{ message: `${password} is wrong`, path: ['db'] }, { message: `got ${password}` }] };
        },
      },
    };
    const settings = await config(logging, 'cart', { schema: telltale, secret: ['db.password'] });
    const first = await settings.set('db.password', 'ok hunter2', { layer: 'service' });
    await store.put(`${cart}/db`, '{"password": "hunter2"}');
    await store.put(`${cart}/db.password`, 'hunter2');
    await store.put(`${cart}/db.password`, '"hunter2');
    await eventually('the issue is reported', () => settings.state.issues[0]?.reason.includes('JSON'));
    const refused = await settings.set('db.password', 'hunter2', { layer: 'service' }).catch((error: unknown) => error);
    expect(refused).toMatchObject({ code: 'invalid-value' });
    const all = [logged, settings.state, settings.why('db.password'), refused, (refused as Error).message, (refused as Error).stack];
    expect(JSON.stringify([...all, await settings.history(), await settings.diff(first)])).not.toContain('hunter2');
    expect(logged.length).toBeGreaterThan(0);
    expect(settings.value.db?.password).toBe('ok hunter2');
  });

  test('are validated in order by an asynchronous schema', async () => {
    const slowly: StandardSchemaV1<{ n: number }> = {
      '~standard': {
        version: 1,
        vendor: 'test',
        validate: async (value) => {
          const { n } = value as { n: number };
          // Earlier values take longer.
          await new Promise((resolve) => setTimeout(resolve, 20 - n));
          return n % 3 === 0 ? { issues: [{ message: 'a third', path: ['n'] }] } : { value: { n } };
        },
      },
    };
    const settings = await config(store, 'cart', { schema: slowly, defaults: { n: 1 } });
    const emitted: number[] = [];
    settings.select(({ n }) => n).subscribe((n) => emitted.push(n));
    for (let n = 2; n <= 11; n++) await store.put(`${cart}/n`, String(n));
    await eventually('the last value is emitted', () => emitted.at(-1) === 11);
    expect(emitted).toEqual([1, 2, 4, 5, 7, 8, 10, 11]);
    await settings.close();
  });

  test('are available from the cache while the store is down, and follow it once it is back', async () => {
    const cache = join(dir, 'last-good.json');
    const first = await open({ cache });
    await first.set('http.timeoutMs', 200, { layer: 'service', by: 'ada' });
    await store.put(`${cart}/http.timeoutMs`, '"soon"');
    await eventually('the issue is reported', () => first.state.issues.length > 0);
    await first.close();
    expect(existsSync(cache)).toBe(true);

    const proxy = await TcpProxy.to(target.server.address);
    await proxy[Symbol.asyncDispose]();
    const lazy = await target.connect({ endpoints: proxy.address, lazy: true, namespace: target.space });
    const settings = await config(lazy, 'cart', { schema, defaults, cache });
    expect(settings.value.http.timeoutMs).toBe(200);
    expect(settings.why('http.timeoutMs')).toMatchObject({ layer: 'service', by: 'ada' });
    expect(settings.state.isSynced).toBe(false);
    await lazy.close();

    const back = await open({ cache });
    await back.set('http.timeoutMs', 300, { layer: 'service' });
    await eventually('the settings are synced', () => back.state.isSynced);
    expect(back.state.issues).toEqual([]);
  });

  test('complete when the client is closed, and can still be read', async () => {
    const other = await target.connect({ namespace: target.space });
    const settings = await config(other, 'cart', { schema, defaults });
    const emitted: number[] = [];
    const loop = (async () => {
      for await (const timeoutMs of settings.select(({ http }) => http.timeoutMs)) emitted.push(timeoutMs);
    })();
    await settings.set('http.timeoutMs', 200, { layer: 'service' });
    await other.close();
    await loop;
    expect(emitted).toEqual([100, 200]);
    expect(settings.value.http.timeoutMs).toBe(200);
  });
});

test('select emits only for a real change, although a driver has modified the settings that it got', async () => {
  const db = z.object({ password: z.string(), hosts: z.array(z.string()), url: z.string().transform((text) => new URL(text)) });
  const fixed = { banner: '', db: { password: 'a', hosts: ['x', 'y'], url: 'pg://db/cart?ssl=1' } };
  await using settings = await config(undefined, 'cart', { schema: z.object({ banner: z.string(), db }), fixed });
  const drive = (given: z.infer<typeof db>): void => {
    Object.defineProperty(given, 'password', { enumerable: false });
    given.hosts.pop();
    given.url.search = '';
  };
  const seen: string[] = [];
  drive(settings.value.db);
  for (const name of ['first', 'second'])
    settings
      .select((all) => all.db)
      .subscribe((given) => {
        seen.push(`${name} ${given.password}`);
        drive(given);
      });
  await settings.set('banner', 'sale', { layer: 'service' });
  await settings.set('db.password', 'b', { layer: 'service' });
  await settings.set('banner', 'closed', { layer: 'service' });
  expect(seen).toEqual(['first a', 'second a', 'first b', 'second b']);
});
