// `npm run check` compiles this file, and fails if a line after `@ts-expect-error` compiles.
import { type Config, config } from '@conclave/recipes';
import type { SchemaOutput, StandardSchemaV1 } from '@conclave/sdk';
import { expect, expectTypeOf, test } from 'vitest';
import { z } from 'zod';

const schema = z.object({
  limit: z.number().default(10),
  mode: z.enum(['fast', 'safe']).optional(),
  hosts: z.string().transform((text) => text.split(',')),
  pool: z.object({ min: z.number().default(1), max: z.number() }).nullish(),
  ports: z.array(z.number()).optional(),
  tenants: z.record(z.string(), z.object({ quota: z.number() })).optional(),
  weights: z.object({ 'a.example': z.number(), 404: z.number() }).partial().optional(),
  cache: z.union([z.literal(false), z.object({ ttl: z.number() })]).optional(),
});
type Output = z.output<typeof schema>;

const open = () => config(undefined, 'cart', { schema, fixed: { hosts: 'a' } });
const layer = { layer: 'service' } as const;

test('write takes the paths and values of the input of the schema', async () => {
  await using settings = await open();
  const tenant = String('acme');
  await settings.write('limit', 20, layer);
  await settings.write('limit', undefined, layer);
  await settings.write('mode', 'safe', layer);
  await settings.write('hosts', 'a,b', layer);
  await settings.write('pool', null, layer);
  await settings.write('pool', { max: 5 }, layer);
  await settings.write('pool.min', 2, layer);
  await settings.write('ports', [80], layer);
  await settings.write(`tenants.${tenant}.quota`, 3, layer);
  await settings.write('weights.a%2Eexample', 4, layer);
  await settings.write('weights.404', 5, layer);
  await settings.write('cache.ttl', 6, layer);
  expect(settings.value).toEqual({
    limit: 10,
    mode: 'safe',
    hosts: ['a', 'b'],
    pool: { min: 2, max: 5 },
    ports: [80],
    tenants: { acme: { quota: 3 } },
    weights: { 'a.example': 4, 404: 5 },
    cache: { ttl: 6 },
  });
});

test('a value of the wrong type does not compile in write, and is refused', async () => {
  await using settings = await open();
  const results = await Promise.allSettled([
    // @ts-expect-error: not a number
    settings.write('limit', 'x', layer),
    // @ts-expect-error: not one of the choices
    settings.write('mode', 'slow', layer),
    // @ts-expect-error: this is the output of the schema
    settings.write('hosts', ['a'], layer),
    // @ts-expect-error: the name is misspelt
    settings.write('pool', { mxa: 5 }, layer),
    // @ts-expect-error: not a number
    settings.write('tenants.acme.quota', 'x', layer),
    // @ts-expect-error: a list is one value
    settings.write('ports.length', 1, layer),
  ]);
  for (const result of results) expect(result).toMatchObject({ reason: { code: 'invalid-value' } });
});

test('an unknown path compiles only in set', async () => {
  await using settings = await open();
  // @ts-expect-error: the path is misspelt
  await settings.write('limt', undefined, layer);
  // @ts-expect-error: the path is misspelt
  await settings.write('tenants.acme.qouta', undefined, layer);
  // @ts-expect-error: the path may be any text
  await settings.write(String('limit'), 1, layer);
  await settings.set('limt', 'x', layer);
  expect(settings.state.issues).toMatchObject([{ path: 'limt' }]);
});

test('a Config that names only its output is checked against that, and mixes with the result of config', async () => {
  await using inferred = await open();
  const settings: Config<Output> = inferred;
  await settings.write('limit', 20, layer);
  // @ts-expect-error: the path is misspelt
  await settings.write('limt', 20, layer);

  const all: [typeof inferred, Config<unknown>, Config<{ limit: number }>] = [settings, inferred, inferred];
  const read = <T>(from: Config<T>): T => from.value;
  const openAny = <Schema extends StandardSchemaV1>(given: Schema): Promise<Config<SchemaOutput<Schema>>> =>
    config(undefined, 'cart', { schema: given });
  expectTypeOf(read(inferred)).toEqualTypeOf<Output>();
  expectTypeOf(openAny<typeof schema>).returns.resolves.toEqualTypeOf<Config<Output>>();
  expect(read(all[2]).limit).toBe(20);
});
