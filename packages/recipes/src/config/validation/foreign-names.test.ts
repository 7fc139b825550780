// Tests of keys in the store that a schema has no name for.
import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import type { StandardSchemaV1 } from '@conclave/sdk';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { z } from 'zod';
import { notedCluster } from '../../../test/noted-cluster.ts';

const root = 'conclave/config/1/';
const cart = 'service/default/cart';
const schema = z.strictObject({ limit: z.number().default(1) });
let n: Awaited<ReturnType<typeof notedCluster>>;

beforeEach(async () => {
  n = await notedCluster();
});
afterEach(() => n[Symbol.asyncDispose]());

const open = <Schema extends StandardSchemaV1>(own: Schema) => n.store.run(config(n.client, 'cart', { schema: own, report: true }));

async function put(values: Readonly<Record<string, string>>): Promise<void> {
  for (const [key, value] of Object.entries(values)) await n.store.run(n.other.put(root + key, value));
  await n.store.advance(1_000);
}

test.each([`${cart}/other/host`, `${cart}/db..host`, `${cart}/`, 'shared/limit.'])(
  'the key %s sets nothing, and only warns',
  async (key) => {
    const running = await open(schema);
    await put({ [key]: 'hunter2', [`${cart}/limit`]: '2' });
    expect(n.warnings).toEqual([expect.stringMatching(/^CONCLAVE_UNKNOWN_SETTING: (?!.*hunter2).*does not end with a path/)]);
    for (const { value, state } of [running, await open(schema)]) {
      expect(value).toEqual({ limit: 2 });
      expect(state.issues).toMatchObject([{ code: 'unknown-setting', key: root + key }]);
    }
  },
);

test('a key with an escaped slash is a setting, which is refused if it is empty', async () => {
  await put({ [`${cart}/other%2Fhost`]: 'a' });
  const settings = await open(z.record(z.string(), z.string()));
  await put({ [`${cart}/other%2Fhost`]: '' });
  expect(settings.value).toEqual({ 'other/host': 'a' });
  expect(settings.state.issues).toMatchObject([{ code: 'invalid-value' }]);
});

const disk = z.strictObject({ path: z.string().optional() });
const nested = schema.extend({
  db: z.strictObject({ port: z.number() }).optional(),
  hosts: z.array(z.strictObject({ name: z.string() })).optional(),
  rates: z.partialRecord(z.enum(['eu']), z.number()).optional(),
  storage: z.union([disk, z.strictObject({ bucket: z.string().optional() })]).optional(),
});

/** Returns a strict schema with the name `limit`, whose issues have the fields of another library. */
function imitating(fields: object): StandardSchemaV1 {
  const validate = (value: unknown) => {
    const name = Object.keys(Object(value)).find((one) => one !== 'limit');
    return name === undefined ? { value } : { issues: [{ ...fields, message: 'unknown', path: [{ key: name }] }] };
  };
  return { '~standard': { version: 1, vendor: 'test', validate } };
}

const libraries: [string, StandardSchemaV1][] = [
  ['zod', schema],
  ['valibot', imitating({ type: 'strict_object', expected: 'never' })],
  ['arktype', imitating({ code: 'undeclared', expected: 'removed' })],
];

test.each(libraries)('a strict schema of %s gets no name of the shared layers that it lacks', async (_, own) => {
  await put({ 'shared/mail.host': 'a', 'environment/default/region': 'eu', 'shared/limit': '2' });
  const settings = await open(own);
  expect(settings.value).toEqual({ limit: 2 });
  expect(settings.state.issues).toEqual([]);
});

test.each<[string, string, object]>([
  ['db.pool', '5', {}],
  ['db', '{"port": 1, "pool": {"max": 5}}', { db: { port: 1 } }],
  ['hosts', '[{"name": "a", "zone": 1}]', { hosts: [{ name: 'a' }] }],
  ['rates', '{"eu": 1, "us": 2}', { rates: { eu: 1 } }],
  ['storage', '{"path": "a", "zone": 1}', { storage: { path: 'a' } }],
])('the shared %s = %s loses its unknown names, in the process and in the check', async (path, text, expected) => {
  const settings = await open(nested);
  await n.store.advance(1_000);
  const { services } = await n.store.run(operations(n.other).config.check({ layer: 'shared' }, path, text, { isText: true }));
  expect(services).toMatchObject([{ result: 'valid' }]);
  await put({ [`shared/${path}`]: text });
  expect(settings.value).toEqual({ limit: 1, ...expected });
  expect(settings.state.issues).toEqual([]);
});

test('a shared value is still refused for a name that the schema has, in the process and in the check', async () => {
  const settings = await open(nested);
  await n.store.advance(1_000);
  const value = { port: 'high', pool: 5 };
  const { services } = await n.store.run(operations(n.other).config.check({ layer: 'shared' }, 'db', value));
  expect(services).toMatchObject([{ result: 'invalid', issues: [{ path: 'db.port' }] }]);
  await put({ 'shared/db': JSON.stringify(value) });
  expect(settings.state.issues).toMatchObject([{ code: 'invalid-value', path: 'db.port' }]);
});

test('an empty shared value is refused only by a schema that has its name', async () => {
  await put({ 'shared/region': '' });
  expect((await open(schema)).state.issues).toEqual([]);
  await expect(open(z.object({ region: z.string().optional() }))).rejects.toThrow('the value is empty');
});

const advice = /loosen the schema, or use two services/;

test.each(libraries)("a strict schema of %s refuses a name in the service's layer, and names the key and the cure", async (_, own) => {
  await put({ 'shared/batch': '1', [`${cart}/batch`]: '2', [`${cart}/limit`]: '2' });
  await expect(open(own)).rejects.toMatchObject({
    code: 'invalid-value',
    details: { key: `${root}${cart}/batch`, issues: [{ path: ['batch'], message: expect.stringMatching(advice) }] },
  });
});

test('a running process and the check give the same advice, and quote no name within a secret', async () => {
  const settings = await n.store.run(config(n.client, 'cart', { schema: nested, secret: ['db'], report: true }));
  await n.store.advance(1_000);
  const { services } = await n.store.run(operations(n.other).config.check('cart', 'batch', 2));
  expect(services).toMatchObject([{ issues: [{ path: 'batch', reason: expect.stringMatching(advice) }] }]);
  await put({ [`${cart}/db`]: '{"port": 1, "hunter2": 1}' });
  expect(settings.state.issues).toMatchObject([{ code: 'invalid-value', path: 'db', reason: expect.stringMatching(advice) }]);
  expect(n.warnings.join()).not.toContain('hunter2');
});

test('a name in the defaults is refused without that advice, and a loose schema only warns of a stored one', async () => {
  const refused = n.store.run(config(n.client, 'cart', { schema, defaults: Object({ batch: 1 }) }));
  await expect(refused).rejects.toThrow(/^(?!.*two services).*batch/);
  await put({ [`${cart}/batch`]: '2' });
  expect((await open(z.object(schema.shape))).state.issues).toMatchObject([{ code: 'unknown-setting', path: 'batch' }]);
});
