// Tests of environment variables that are set but empty, as Compose passes a missing one.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type ConfigOptions, config } from '@conclave/recipes';
import { ScratchDir } from '@conclave/testkit';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { z } from 'zod';
import { notedCluster } from '../../../test/noted-cluster.ts';

const stored = 'conclave/config/1/service/default/cart/host';
const refusal = {
  code: 'invalid-value',
  message: expect.stringMatching(/host \(CART_HOST\): the variable is empty|the variable CART_HOST is empty/),
};
let n: Awaited<ReturnType<typeof notedCluster>>;
let dir: ScratchDir;

beforeEach(async () => {
  vi.stubEnv('CART_HOST', '');
  n = await notedCluster();
  dir = new ScratchDir('variables');
});
afterEach(async () => {
  vi.unstubAllEnvs();
  dir[Symbol.dispose]();
  await n[Symbol.asyncDispose]();
});

function saved(name: string, text: string): string {
  writeFileSync(join(dir.path, name), text);
  return join(dir.path, name);
}

const open = (host: z.ZodType, options: Partial<ConfigOptions> = {}) =>
  n.store.run(config(n.client, 'cart', { schema: z.object({ host }), env: { CART_HOST: 'host' }, ...options }));

test.for<[string, () => Promise<Partial<ConfigOptions>>]>([
  ['a default', async () => ({ defaults: { host: 'db' } })],
  ['a file', async () => ({ file: saved('a.yaml', 'host: db') })],
  ['a secret file', async () => ({ secretFiles: { host: saved('host', 'db') } })],
  ['the store', () => n.store.run(n.other.put(stored, 'db')).then(() => ({}))],
])('beside %s, it refuses the start if the schema accepts empty text, and otherwise is not set', async ([, prepare]) => {
  const options = await prepare();
  await expect(open(z.string(), options)).rejects.toMatchObject(refusal);
  expect((await open(z.string().min(1), options)).value).toEqual({ host: 'db' });
});

test('the empty text stays if no layer has another value', async () => {
  expect((await open(z.string())).value).toEqual({ host: '' });
  expect((await open(z.string(), { defaults: { host: '' } })).value).toEqual({ host: '' });
  expect(n.warnings).toEqual([]);
});

test.for<[string, z.ZodType, unknown, unknown]>([
  ['a coerced boolean', z.coerce.boolean(), false, true],
  ['a compared text', z.string().transform((text) => text === 'true'), 'false', 'true'],
  ['a list', z.preprocess((given) => (given === '' ? [] : given), z.array(z.string())), [], ['db']],
  ['a fallback', z.string().transform((text) => text || 'db'), 'db', 'other'],
])('with %s, it refuses the start only if the lower value gives another result', async ([, host, same, other]) => {
  expect((await open(host, { defaults: { host: same } })).value).toEqual({ host: host.parse('') });
  expect(n.warnings).toEqual([]);
  await expect(open(host, { defaults: { host: other } })).rejects.toMatchObject(refusal);
});

test('a default of the schema counts as a lower layer', async () => {
  await expect(open(z.string().default('db'))).rejects.toMatchObject(refusal);
  await expect(
    open(
      z
        .string()
        .default('true')
        .transform((text) => text === 'true'),
    ),
  ).rejects.toMatchObject(refusal);
  expect((await open(z.string().min(1).default('db'))).value).toEqual({ host: 'db' });
  const renaming = z.object({ host: z.string().default('db') }).transform(({ host }) => ({ server: host }));
  expect((await open(z.any(), { schema: renaming })).value).toEqual({ server: 'db' });
});

test.for<[string, z.ZodType]>([
  ['an object', z.object({ host: z.string(), user: z.string() }).default({ host: 'db', user: 'cart' })],
  ['a setting in an object', z.object({ host: z.string().default('db'), user: z.string() }).prefault({ user: 'cart' })],
  ['a setting in an object that no layer has', z.object({ host: z.string().default('db'), user: z.string() })],
])('the default of %s counts too', async ([, db]) => {
  vi.stubEnv('CART_USER', '');
  const options = { schema: z.object({ db }), env: { CART_HOST: 'db.host', CART_USER: 'db.user' } };
  await expect(open(z.any(), options)).rejects.toMatchObject(refusal);
});

test('the empty text stays if the schema has no other default, or a layer has that text', async () => {
  for (const host of [z.string().optional(), z.string().default('')]) expect((await open(host)).value).toEqual({ host: '' });
  expect((await open(z.string().default('db'), { defaults: { host: '' } })).value).toEqual({ host: '' });
  expect((await open(z.coerce.boolean().default(false))).value).toEqual({ host: false });
});

test('null is no value, in the schema as in a layer', async () => {
  const host = z.string().nullish();
  expect((await open(host, { defaults: { host: null } })).value).toEqual({ host: '' });
  expect((await open(host.default(null))).value).toEqual({ host: '' });
  expect((await open(host.transform((text) => text ?? null))).value).toEqual({ host: '' });
});

test('it is not set if the schema replaces it with catch', async () => {
  for (const host of ['db', 'other'])
    expect((await open(z.enum(['db', 'other']).catch('db'), { defaults: { host } })).value).toEqual({ host });
});

test('a value that is stored later is refused, with a warning', async () => {
  const settings = await open(z.string());
  await n.store.run(n.other.put(stored, 'db'));
  await n.store.advance(1_000);
  expect(settings.value).toEqual({ host: '' });
  expect(n.warnings).toEqual([expect.stringContaining('CART_HOST')]);
});

test('it never becomes 0 in a field that the schema renames', async () => {
  const renaming = (host: z.ZodType) => ({ schema: z.object({ host }).transform(({ host }) => ({ server: host })) });
  expect((await open(z.any(), renaming(z.coerce.number().default(5)))).value).toEqual({ server: 5 });
  expect((await open(z.any(), renaming(z.string()))).value).toEqual({ server: '' });
});

test('it never becomes 0', async () => {
  expect((await open(z.coerce.number(), { defaults: { host: 5 } })).value).toEqual({ host: 5 });
  expect((await open(z.coerce.number().default(7))).value).toEqual({ host: 7 });
  expect((await open(z.coerce.bigint().optional())).value).toEqual({});
  await expect(open(z.coerce.number())).rejects.toMatchObject({ code: 'invalid-value' });
});

test('the same holds for a reference in a file', async () => {
  // biome-ignore lint/suspicious/noTemplateCurlyInString: a reference to a variable
  const options = { env: {}, file: saved('a.yaml', 'host: ${CART_HOST}'), expand: true };
  await expect(open(z.string(), { ...options, defaults: { host: 'db' } })).rejects.toThrow('the variable is empty');
  expect((await open(z.string(), options)).value).toEqual({ host: '' });
});
