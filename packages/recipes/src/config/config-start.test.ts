// Tests of services that start while their store is down, and of fixed settings without a store.
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type ConfigOptions, config } from '@conclave/recipes';
import { type Client, connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually, freePort, heldTimers, systemHas, within } from '@conclave/testkit';
import { afterAll, beforeAll, beforeEach, describe, expect, expectTypeOf, test } from 'vitest';
import { z } from 'zod';

const schema = z.object({ limit: z.number().max(100), name: z.string().default('cart') });
const defaults = { limit: 10 };

let dir: string;
let cache: string;
let lastGood: string;

beforeAll(async () => {
  dir = mkdtempSync(join(tmpdir(), 'conclave-config-start-'));
  cache = join(dir, 'last-good.json');
  await using server = await startServer();
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  await using settings = await config(client, 'cart', { schema, defaults, cache });
  await settings.set('limit', 20, { layer: 'service' });
  await settings.close();
  lastGood = readFileSync(cache, 'utf8');
});
beforeEach(() => writeFileSync(cache, lastGood));
afterAll(() => rmSync(dir, { recursive: true, force: true }));

describe('a service with cached settings', () => {
  test('starts without waiting longer than 50 ms when the store refuses connections', async () => {
    const port = await freePort();
    const runtime = heldTimers(50);
    await using client = await connect({ endpoints: `127.0.0.1:${port}`, lazy: true, runtime });
    const settings = await within('the start', config(client, 'cart', { schema, defaults, cache }));
    runtime.release();
    expect(settings.value).toEqual({ limit: 20, name: 'cart' });
    expect(settings.state).toEqual({ isSynced: false, issues: [] });
  });

  test('follows the store as soon as it is up', async () => {
    const port = await freePort();
    const client = await connect({ endpoints: `127.0.0.1:${port}`, lazy: true });
    const settings = await config(client, 'cart', { schema, defaults, cache });
    const emitted: number[] = [];
    settings.select(({ limit }) => limit).subscribe((limit) => emitted.push(limit));
    await using server = await startServer({ listen: `127.0.0.1:${port}` });
    await using operator = await connect({ endpoints: server.endpoints[0] });
    await operator.put('conclave/config/1/service/default/cart/limit', '30');
    await eventually('the change is emitted', () => emitted.at(-1) === 30);
    expect(emitted[0]).toBe(20);
    await client.close();
  });

  test('ignores a cache that is damaged, of another service, or no longer valid', async () => {
    await using server = await startServer();
    await using client = await connect({ endpoints: 'memory', transport: server.transport });
    const damaged = join(dir, 'damaged.json');
    writeFileSync(damaged, '{"of":');
    await using one = await config(client, 'cart', { schema, defaults, cache: damaged });
    await using other = await config(client, 'till', { schema, defaults, cache });
    await other.close();
    await using newer = await config(client, 'cart', { schema: schema.extend({ limit: z.number().max(15) }), defaults, cache });
    expect([one.value.limit, other.value.limit, newer.value.limit]).toEqual([10, 10, 10]);
    await one.close();
    if (systemHas('posix')) expect((statSync(damaged).mode & 0o777).toString(8)).toBe('600');
  });
});

test('config() rejects at its deadline without a store and a cache, and suggests the option cache', async () => {
  await using client = await connect({ endpoints: `127.0.0.1:${await freePort()}`, lazy: true, deadlineMs: 100 });
  await expect(config(client, 'cart', { schema, defaults })).rejects.toMatchObject({
    code: 'deadline-exceeded',
    message: expect.stringContaining('cache'),
  });
});

describe('fixed settings', () => {
  test('need no client, and ignore files, environment variables and the cache', async () => {
    process.env['CART_LIMIT'] = '50';
    const options = { schema, defaults: { name: 'till' }, file: 'none.yaml', env: { CART_LIMIT: 'limit' }, cache: join(dir, 'none.json') };
    await using settings = await config(undefined, 'cart', { ...options, fixed: { limit: 7 } });
    delete process.env['CART_LIMIT'];
    expectTypeOf(settings.value).toEqualTypeOf<{ limit: number; name: string }>();
    expect(settings.value).toEqual({ limit: 7, name: 'till' });
    expect(settings.state).toEqual({ isSynced: true, issues: [] });
    await expect(config(undefined, 'cart', { schema, fixed: { limit: 700 } })).rejects.toMatchObject({ code: 'invalid-value' });
  });

  test('can be changed like stored ones', async () => {
    const settings = await config(undefined, 'cart', { schema, fixed: { limit: 7 }, instance: '1' });
    const emitted: number[] = [];
    const subscription = settings
      .select(({ limit }) => limit)
      .subscribe({ next: (limit) => emitted.push(limit), complete: () => emitted.push(0) });
    const first = await settings.set('limit', 8, { layer: 'service', by: 'ada' });
    await settings.set('limit', 9, { layer: 'instance' });
    await expect(settings.set('limit', 900, { layer: 'instance' })).rejects.toMatchObject({ code: 'invalid-value' });
    await expect(settings.set('limit', 5, { layer: 'service', ifRevision: 0 })).rejects.toMatchObject({ code: 'conflict' });
    await settings.rollBack(first, { layer: 'instance' });
    expect(settings.why('limit')).toMatchObject({ layer: 'service', by: 'ada' });
    expect((await settings.history()).map(({ layer, old, value }) => [layer, old, value])).toEqual([
      ['instance', 9, undefined],
      ['instance', undefined, 9],
      ['service', undefined, 8],
    ]);
    await settings.close();
    expect(emitted).toEqual([7, 8, 9, 8, 0]);
    expect(subscription.closed).toBe(true);
  });
});

describe('config() rejects invalid arguments:', () => {
  const anything = <T>(value: unknown): T => value as T;
  const fixed = { limit: 7 };

  test.each([
    ['an empty environment', { schema, fixed, environment: '' }, /environment needs a name/],
    ['an instance that is a number', { schema, fixed, instance: 7 }, /instance needs a name of type string, not number/],
    ['an invalid path', { schema, fixed, secret: ['a..b'] }, /"a..b" is not a path/],
    ['a schema of another kind', { schema: {}, fixed }, /Standard Schema/],
    ['no schema', { fixed }, /needs a schema/],
    ['null as the schema', { schema: null, fixed }, /needs a schema/],
    ['no options', undefined, /needs a schema/],
    ['no client', { schema, defaults }, /needs the client/],
    ['values without names', { schema, fixed: [7] }, /fixed must be an object/],
  ])('%s', async (_, options, message) => {
    await expect(config(undefined, 'cart', anything<ConfigOptions>(options))).rejects.toMatchObject({
      code: 'invalid-argument',
      message: expect.stringMatching(message),
    });
  });

  test('invalid arguments of its methods', async () => {
    const settings = await config(anything<Client>(undefined), 'cart', { schema, fixed });
    const refused = (message: RegExp): object => ({
      code: 'invalid-argument',
      outcome: 'not-applied',
      message: expect.stringMatching(message),
    });
    await expect(settings.set('limit', 8, anything(undefined))).rejects.toMatchObject(refused(/layer must be/));
    await expect(settings.set('limit', 8, { layer: 'instance' })).rejects.toMatchObject(refused(/option instance/));
    await expect(settings.set('limit', 8, anything({ layer: 'service', ifrevision: 1 }))).rejects.toMatchObject(
      refused(/no option "ifrevision".*ifRevision/),
    );
    await expect(settings.set('limit', 8, { layer: 'service', by: anything(7) })).rejects.toMatchObject(refused(/by must be text/));
    await expect(settings.set('limit', 8n, { layer: 'service' })).rejects.toMatchObject(refused(/cannot be converted to JSON/));
    await expect(settings.set('limit', () => 8, { layer: 'service' })).rejects.toMatchObject(refused(/cannot be converted to JSON/));
    await expect(settings.set('', 8, { layer: 'service' })).rejects.toMatchObject(refused(/is not a path/));
    await expect(settings.rollBack(0, { layer: 'service' })).rejects.toMatchObject(refused(/must be a revision/));
    await expect(settings.diff('first')).rejects.toMatchObject(refused(/must be a revision/));
    expect(() => settings.why(anything(undefined))).toThrow(/a path must be text/);
    expect(settings.value.limit).toBe(7);
  });
});
