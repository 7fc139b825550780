// Tests of the report of a process without the option `report`.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type ConfigOptions, config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, ConclaveError, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { ScratchDir } from '@conclave/testkit';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { z } from 'zod';

const schema = z.object({
  limit: z.number().max(100).default(10),
  mode: z.enum(['fast', 'safe']).optional(),
  login: z.string().optional(),
});

let c: Awaited<ReturnType<typeof cluster>>;
let client: Client;
beforeEach(async () => {
  c = await cluster({ size: 1 });
  client = await c.client();
});
afterEach(async () => {
  vi.unstubAllEnvs();
  await c.close();
});

const stored = () => c.run(client.list(prefix('conclave/')));
const kinds = async () => (await c.run(client.list(prefix('conclave/config/')))).kvs.map(({ key }) => key.split('/')[3]);

async function run(options: Partial<ConfigOptions>, ms: number, own = client) {
  const settings = await c.run(config(own, 'cart', { schema, ...options }));
  await c.advance(ms);
  return settings;
}

test('no value of the schema, of a local layer or of a message reaches the store', async () => {
  using dir = new ScratchDir('report');
  const file = join(dir.path, 'cart.json');
  writeFileSync(file, JSON.stringify({ fromFile: 'planted-file' }));
  vi.stubEnv('CART_NUMBER', '77441122');
  const shared = z.enum(['planted-ref-1', 'planted-ref-2']).meta({ id: 'shared' });
  const own = z
    .object({
      fromDefaults: z.string(),
      fromFile: z.string(),
      fromVariable: z.number(),
      filled: z
        .string()
        .default('planted-default')
        .meta({ examples: ['planted-example'], 'x-sample': 'planted-keyword' }),
      list: z.array(z.object({ part: z.string().default('planted-item') })).optional(),
      constant: z.literal('planted-const').optional(),
      apiKey: z.enum(['planted-name-1', 'planted-name-2']).optional(),
      url: z.enum(['db://a:planted@host', 'db://host']).optional(),
      logins: z.record(z.string(), z.enum(['planted-record-1', 'planted-record-2'])).optional(),
      login: shared.optional(),
      limit: z.number().default(1),
    })
    .superRefine((all, context) => {
      if (all.limit > 5) context.addIssue({ code: 'custom', path: ['limit'], message: `planted ${all.fromDefaults.toUpperCase()}` });
    });
  const local = { defaults: { fromDefaults: 'planted-defaults' }, file, env: { CART_NUMBER: 'fromVariable' } };
  await run({ schema: own, ...local, secret: ['login', 'logins.ada'] } as ConfigOptions, 6_000);
  const ops = operations(client).config;
  await c.run(ops.set('cart', 'limit', 6));
  await c.advance(500);
  expect(await c.run(ops.progress('cart'))).toMatchObject({ refused: 1, processes: [{ issues: [{ path: 'limit' }] }] });
  expect((await stored()).kvs.map(({ key, value }) => key + value).join()).not.toMatch(/planted|77441122/i);
  const { settings } = await c.run(ops.get('cart'));
  expect(settings.filter(({ hidden }) => hidden === 'not-reported').map(({ path }) => path)).toEqual([
    'filled',
    'fromDefaults',
    'fromFile',
    'fromVariable',
  ]);
});

test('a short script writes its schema, its marks and its copy once, and leaves no record', async () => {
  await c.run((await run({ secret: ['login'] }, 4_000)).close());
  const { kvs } = await stored();
  expect(await kinds()).toEqual(['schema', 'secret']);
  await c.run((await run({ secret: ['login'] }, 4_000, await c.client({ identity: { pid: 2 } }))).close());
  await c.advance(10_000);
  expect((await stored()).kvs).toEqual(kvs);
});

test.each([
  ['limit', 101],
  ['mode', 'slow'],
  ['limt', 1],
])('the schema refuses %s = %s only while its process runs', async (path, value) => {
  const ops = operations(client).config;
  const settings = await run({}, 6_000);
  expect(settings.state.isReported).toBe(true);
  await expect(c.run(ops.set('cart', path, value))).rejects.toMatchObject({ code: 'invalid-value' });
  await c.run(settings.close());
  expect(await c.run(ops.check('cart', path, value))).toMatchObject({ isValid: true, isChecked: false });
});

test.each([undefined, true])('a running process refuses no name of another that does not run now (report: %s)', async (report) => {
  const ops = operations(client).config;
  await c.run((await run({ schema: z.object({ batchSize: z.number().optional() }), report }, 1_000)).close());
  await run({}, 6_000);
  expect(await c.run(ops.check('cart', 'batchSize', 5))).toMatchObject({ isValid: true, isChecked: false });
  const file = { name: 'cart.yaml', text: 'batchSize: 5' };
  await expect(c.run(ops.import('cart', file, { wait: true }))).rejects.toMatchObject({ code: 'invalid-value' });
  expect((await c.run(ops.import('cart', file))).warnings).toEqual([expect.stringMatching(/no running process has the path/)]);
  await expect(c.run(ops.set('cart', 'batchSiz', 5))).rejects.toMatchObject({ code: 'invalid-value' });
  await run({ report: true }, 1_000);
  await expect(c.run(ops.set('cart', 'batchSize', 6))).rejects.toMatchObject({ code: 'invalid-value' });
});

test("a script's open schema does not let a misspelt name pass", async () => {
  await c.run((await run({ schema: z.looseObject({}) }, 1_000)).close());
  await run({}, 6_000);
  await expect(c.run(operations(client).config.set('cart', 'limmit', 5))).rejects.toMatchObject({ code: 'invalid-value' });
});

test.each([z.object, z.looseObject])("a script's own name passes although it resembles one of a running process", async (object) => {
  const own = object({ limits: z.record(z.string(), z.number()).optional() });
  await c.run((await run({ schema: own }, 1_000)).close());
  await run({}, 6_000);
  expect(await c.run(operations(client).config.check('cart', 'limits.eu', 5))).toMatchObject({ isValid: true, isChecked: false });
});

test('scripts do not displace the schema of a full report', async () => {
  await c.run((await run({ report: true }, 1_000)).close());
  await c.run((await run({}, 1_000)).close());
  for (let at = 0; at < 11; at++) await c.run((await run({ schema: schema.extend({ [`n${at}`]: z.number().optional() }) }, 300)).close());
  expect(await kinds()).toHaveLength(11);
  await expect(c.run(operations(client).config.set('cart', 'limit', 101))).rejects.toMatchObject({ code: 'invalid-value' });
});

test('a schema without a JSON Schema reports its verdicts, and does not warn', async () => {
  const warn = vi.spyOn(client.runtime.log, 'warn');
  const plain = { '~standard': { version: 1, vendor: 'own', validate: (value: unknown) => ({ value }) } } as const;
  expect((await run({ schema: plain }, 6_000)).state.isReported).toBe(true);
  expect(warn).not.toHaveBeenCalled();
});

test.each([
  ['secret', ['login'], 1],
  ['schema', ['login'], 0],
  ['schema', [], 0],
  ['process', [], 0],
])('a role without access to %s/ and with the secrets %j stops reporting, with %i warnings', async (kind, secret, warnings) => {
  const own = await c.client();
  const warn = vi.spyOn(own.runtime.log, 'warn').mockImplementation(() => undefined);
  const list = own.list.bind(own);
  let denials = 0;
  vi.spyOn(own, 'list').mockImplementation((target, options) => {
    if (
      !JSON.stringify(target, (_, part) =>
        part instanceof Uint8Array || part?.type === 'Buffer' ? Buffer.from(part).toString() : part,
      ).includes(`/1/${kind}/`)
    )
      return list(target, options);
    denials++;
    return Promise.reject(new ConclaveError({ code: 'permission-denied', message: 'denied', outcome: 'not-applied' }));
  });
  await run({ secret } as Partial<ConfigOptions>, 60_000, own);
  expect(denials).toBeGreaterThan(0);
  expect(denials).toBeLessThanOrEqual(2);
  expect(warn).toHaveBeenCalledTimes(warnings);
  expect(await c.run(client.lease.list())).toEqual((await c.run(client.list(prefix('conclave/last-good/')))).kvs.map(({ lease }) => lease));
});

test.each([undefined, true])('names within a declared secret stay out of the store (report: %s)', async (report) => {
  const own = z.object({ clients: z.record(z.string(), z.string()) });
  const defaults = { clients: { planted1: 'acme', planted2: 'bolt' } };
  await run({ schema: own, defaults, secret: ['clients'], report } as ConfigOptions, 6_000);
  expect((await stored()).kvs.map(({ key, value }) => key + value).join()).not.toContain('planted');
  expect((await c.run(operations(client).config.get('cart'))).settings).toMatchObject([{ path: 'clients' }]);
});

test.each([false, true])('a script that closes its client at once leaves its schema and marks (closes settings: %s)', async (closes) => {
  const own = await c.client();
  const script = async () => {
    const settings = await config(own, 'cart', { schema, secret: ['login'] });
    if (closes) await settings.close();
    await own.close();
  };
  await c.run(script());
  expect(await kinds()).toEqual(['schema', 'secret']);
});

test('a script that has started without the store does not wait for it at its end', async () => {
  const own = await c.client();
  c.isolate(own);
  await run({ secret: ['login'], lazy: true } as Partial<ConfigOptions>, 100, own);
  const before = own.runtime.monotonic();
  await c.run(own.close());
  expect(own.runtime.monotonic() - before).toBeLessThan(500);
});

test('the doctor is critical after an empty variable above a stored value has stopped a start', async () => {
  vi.stubEnv('CART_LOGIN', '');
  const stops = async () => (await c.run(operations(client).doctor.check())).findings.filter(({ code }) => code === 'setting-stops-start');
  await c.run(client.put('conclave/config/1/service/default/cart/login', 'ada'));
  const warn = vi.spyOn(client.runtime.log, 'warn');
  await expect(run({ env: { CART_LOGIN: 'login' } } as Partial<ConfigOptions>, 0)).rejects.toThrow('CART_LOGIN');
  expect(warn).not.toHaveBeenCalled();
  expect(await stops()).toMatchObject([{ severity: 'critical' }]);
  await c.run(client.delete('conclave/config/1/service/default/cart/login'));
  expect(await stops()).toEqual([]);
});

test('the doctor stays critical for an instance that cannot start, although another one can', async () => {
  await c.run(client.put('conclave/config/1/instance/default/cart/a/limit', '500'));
  await expect(run({ instance: 'a' }, 0)).rejects.toMatchObject({ code: 'invalid-value' });
  await run({ instance: 'b' }, 1_000);
  expect((await c.run(operations(client).doctor.check())).findings).toMatchObject([{ code: 'setting-stops-start', severity: 'critical' }]);
});
