// Tests that the names within local values, and the choices of secrets, stay out of the store.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type ConfigOptions, config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { prefix, type StandardSchemaV1 } from '@conclave/sdk';
import { ScratchDir } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { z } from 'zod';
import { notedCluster } from '../../../test/noted-cluster.ts';

const cart = 'conclave/config/1/service/default/cart';
const versions = 'conclave/config/1/schema/default/cart/';
const env = { CART_CUSTOMERS: 'customers' };
let n: Awaited<ReturnType<typeof notedCluster>>;

beforeEach(async () => {
  n = await notedCluster();
});
afterEach(async () => {
  vi.unstubAllEnvs();
  await n[Symbol.asyncDispose]();
});

async function start(schema: StandardSchemaV1, options: Partial<ConfigOptions> = {}): Promise<void> {
  await n.store.run(config(n.client, 'cart', { schema, ...options }));
  await n.store.advance(1_000);
}

async function put(key: string, value: string): Promise<void> {
  await n.store.run(n.other.put(key, value));
  await n.store.advance(1_000);
}

const listed = async (start: string) => (await n.store.run(n.other.list(prefix(start)))).kvs;
const everything = async () => (await listed('')).map(({ key, value }) => key + value).join();
const version = async () => JSON.parse((await listed(versions))[0]?.value ?? '');
const paths = async () => (await version()).layers.map(({ path }: { path: string }) => path);
const issues = async () => (await n.store.run(operations(n.other).config.progress('cart'))).processes[0]?.issues;
const withoutJsonSchema = (schema: z.ZodType): StandardSchemaV1 => ({
  '~standard': { version: 1, vendor: 'test', validate: (value) => schema['~standard'].validate(value) },
});

describe.each([undefined, true])('with report: %s', (report) => {
  test.each<[string, z.ZodType, unknown, string[]]>([
    ['a record', z.record(z.string(), z.number()), { planted: 1 }, ['customers']],
    ['any object', z.looseObject({}), { planted: { a: true } }, ['customers']],
    ['a nested record', z.object({ eu: z.record(z.string(), z.string()) }), { eu: { planted: 'acme' } }, ['customers.eu']],
    ['a loose object', z.looseObject({ eu: z.number() }), { eu: 1, planted: 2 }, ['customers.eu']],
    ['an object that drops the name', z.object({ eu: z.number() }), { eu: 1, planted: 2 }, ['customers.eu']],
    ['a list', z.array(z.object({ eu: z.number() })), [{ eu: 1, planted: 2 }], ['customers']],
    ['an object of declared names', z.object({ eu: z.number(), us: z.number() }), { eu: 1, us: 2 }, ['customers.eu', 'customers.us']],
  ])('the paths of a variable for %s have only declared names', async (_, customers, value, expected) => {
    vi.stubEnv('CART_CUSTOMERS', JSON.stringify(value));
    await start(z.object({ customers }), { env, report });
    expect(await everything()).not.toContain('planted');
    expect(await paths()).toEqual(expected);
  });

  test('without a JSON Schema, a path of a variable or a secret file is the one in the options', async () => {
    using dir = new ScratchDir('report');
    writeFileSync(join(dir.path, 'shops'), '{"planted": "a"}');
    vi.stubEnv('CART_CUSTOMERS', '{"planted": "b"}');
    const names = z.record(z.string(), z.string());
    const schema = withoutJsonSchema(z.object({ customers: names, eu: z.object({ shops: names }) }));
    await start(schema, { env, secretFiles: { 'eu.shops': join(dir.path, 'shops') }, report });
    expect(await everything()).not.toContain('planted');
    expect(await paths()).toEqual(['eu.shops', 'customers']);
  });

  test('neither a refusal nor a failed start has a name of a variable', async () => {
    vi.stubEnv('CART_CUSTOMERS', '{"planted": 5}');
    const schema = z.object({ limit: z.number().default(9), customers: z.record(z.string(), z.number()) }).superRefine((all, context) => {
      for (const [name, amount] of Object.entries(all.customers))
        for (const path of amount > all.limit ? [['customers', name], ['limit'], []] : [])
          context.addIssue({ code: 'custom', path, message: `too low for ${name}` });
    });
    await start(schema, { env, report });
    await put(`${cart}/limit`, '1');
    expect((await issues())?.map(({ path }) => path)).toEqual(['customers', 'limit', '']);
    await expect(start(schema.describe('another program'), { env, report })).rejects.toMatchObject({ code: 'invalid-value' });
    expect(await everything()).toContain('/stopped-');
    expect(await everything()).not.toContain('planted');
  });

  test('an issue has the names that the store has, and the declared ones below them', async () => {
    await start(z.object({ rates: z.record(z.string(), z.array(z.object({ net: z.number() }))).optional() }), { report });
    await put(`${cart}/rates.eu`, '[{}]');
    expect(await issues()).toMatchObject([{ path: 'rates.eu.0.net' }]);
  });

  test.each<[string, z.ZodType, string[]]>([
    ['in a list', z.object({ partners: z.array(z.enum(['planted1', 'planted2'])) }), ['partners']],
    ['behind a definition', z.object({ partner: z.enum(['planted1', 'planted2']).meta({ id: 'Partner' }) }), ['partner']],
    ['under a name that looks secret', z.object({ apiKey: z.union([z.literal('planted1'), z.literal('planted2')]) }), []],
    ['as the names of a record', z.object({ partners: z.record(z.enum(['planted1', 'planted2']), z.number()) }), ['partners']],
    ['in a record', z.object({ all: z.record(z.string(), z.object({ id: z.enum(['planted1', 'planted2']) })) }), ['all.eu.id']],
  ])('the choices of a secret %s are left out, and other choices stay', async (_, inner, secret) => {
    const schema = z.object({ inner: inner.optional(), mode: z.enum(['fast', 'safe']).optional() });
    await start(schema, { secret: secret.map((path) => `inner.${path}`), report });
    expect(await everything()).not.toContain('planted');
    expect((await version()).schema.properties.mode.enum).toEqual(['fast', 'safe']);
  });
});

test('without a JSON Schema, a default report has only the local paths that the options name', async () => {
  await start(withoutJsonSchema(z.any()), { defaults: { planted: 1, db: { login: 'a', planted: 2 } }, secret: ['db.login'] });
  expect(await paths()).toEqual(['db.login']);
});

test('a condition of a JSON Schema is left out only if it has the choice of a secret', async () => {
  const not = { properties: { mode: { const: 'fast' } }, required: ['mode'] };
  const jsonSchema = { allOf: [{ not }, { not: { properties: { login: { const: 'planted' } } } }] };
  await start(z.any(), { secret: ['login'], report: { jsonSchema } });
  expect((await version()).schema).toEqual({ allOf: [{ not }, {}] });
});

describe('a map in the defaults', () => {
  const rates = z.record(z.string(), z.object({ net: z.number(), tax: z.number() }));
  const schema = z.object({ rates, db: z.object({ host: z.string(), port: z.number().optional() }) });
  const defaults = { rates: { eu: { net: 1, tax: 2 } }, db: { host: 'a', legacy: 1 } };

  test.each([
    [undefined, ['rates', 'db.host']],
    [true, ['rates.eu.net', 'rates.eu.tax', 'db.host', 'db.legacy']],
  ])('has its names only in a full report (report: %s)', async (report, expected) => {
    await start(schema, { defaults, report });
    expect(await paths()).toEqual(expected);
  });

  test('lets a part of an entry be changed, and still refuses a wrong type', async () => {
    await start(schema, { defaults });
    const ops = operations(n.other).config;
    expect(await n.store.run(ops.check('cart', 'rates.eu.net', 5))).toMatchObject({ isValid: true });
    expect(await n.store.run(ops.check('cart', 'rates.eu.net', 'many'))).toMatchObject({ isValid: false });
  });

  test('does not make an import take the parent of an unknown name for unused', async () => {
    await start(schema, { defaults });
    const importing = () =>
      n.store.run(operations(n.other).config.import('cart', { name: 'a.yaml', text: 'db: {port: 1}' }, { wait: true }));
    await importing();
    expect(await importing()).toMatchObject({ settings: [] });
  });
});

test.each([
  [undefined, 'b04b10e00a4e50ca'],
  [true, '10342dbe9318b17f'],
])('a start replaces the record that 0.9.0 has written for its schema (report: %s)', async (report, digest) => {
  vi.stubEnv('CART_CUSTOMERS', '{"planted": "acme"}');
  const properties = { customers: { type: 'object' }, apiKey: { enum: ['planted1', 'planted2'] } };
  const schema = withoutJsonSchema(z.object({ customers: z.record(z.string(), z.string()) }));
  const described = { '~standard': { ...schema['~standard'], jsonSchema: { input: () => ({ properties }) } } };
  const layers = [{ layer: 'env', key: 'CART_CUSTOMERS', path: 'customers.planted', hidden: 'not-reported' }];
  await put(versions + digest, JSON.stringify({ schema: { properties }, layers }));
  await start(described, { env, report });
  expect(await everything()).not.toContain('planted');
});
