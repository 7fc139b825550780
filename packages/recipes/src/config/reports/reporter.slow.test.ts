// Tests of reports under faults, in virtual time, and of checks against the verdicts of the schema itself.
import { type ConfigOptions, config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, type Metrics, prefix, type StandardSchemaV1 } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { captureWarnings, eventually } from '@conclave/testkit';
import { expect, test, vi } from 'vitest';
import { z } from 'zod';

const schema = z.object({ limit: z.number().default(10), name: z.string().default('cart') });
const cart = 'conclave/config/1/service/default/cart';

test('a wait names the process that lags, and a report is back after an outage', async () => {
  using warnings = captureWarnings();
  await using c = await cluster();
  const client = await c.client();
  const { config: ops } = operations(client);
  const { promise: answered, resolve: answer } = Promise.withResolvers<void>();
  const slow = schema.refine(async ({ limit }) => limit === 10 || (await answered) === undefined);
  const first = await c.run(config(await c.client(), 'cart', { schema, report: true, instance: 'quick' }));
  await c.run(config(await c.client(), 'cart', { schema: slow, report: true, instance: 'slow' }));
  await c.advance(1_000);
  const { revision } = await c.run(ops.set('cart', 'limit', 20));
  const { processes } = await c.run(ops.wait('cart', { revision, timeoutMs: 3_000 }));
  expect(processes.map(({ instance, state }) => `${instance} ${state}`).sort()).toEqual(['quick accepted', 'slow lagging']);
  const controller = new AbortController();
  const cancelled = ops.wait('cart', { revision, signal: controller.signal }).catch((error: unknown) => error);
  await c.advance(1_000);
  controller.abort();
  expect(await c.run(cancelled)).toMatchObject({ code: 'cancelled' });
  answer();
  expect(await c.run(ops.wait('cart', { revision }))).toMatchObject({ accepted: 2, isComplete: true });

  c.crash(1);
  await c.advance(15_000);
  expect(first.state.isReported).toBe(false);
  await c.restart();
  await c.advance(30_000);
  for (const id of await c.run(client.lease.list())) await c.run(client.lease.revoke(id));
  await c.advance(10_000);
  expect([first.state.isReported, await c.run(ops.progress('cart'))]).toMatchObject([true, { total: 2, accepted: 2 }]);
  expect(warnings.codes()).toEqual([]);
});

test('a report ends with its client, and there is none with report: false', async () => {
  await using c = await cluster();
  const client = await c.client();
  const own = await c.client();
  const kinds = async () => (await c.run(client.list(prefix('conclave/config/')))).kvs.map(({ key }) => key.split('/')[3]);
  await c.run(config(own, 'cart', { schema, secret: ['name'], report: false }));
  await c.advance(1_000);
  expect(await kinds()).toEqual([]);
  await c.run(config(own, 'cart', { schema, secret: ['name'], report: true }));
  await c.advance(1_000);
  expect(await kinds()).toEqual(['process', 'process', 'schema', 'secret']);
  await c.run(own.close());
  expect(await kinds()).toEqual(['schema', 'secret']);
});

test('a service keeps its latest ten versions, and those that run', async () => {
  await using c = await cluster();
  const client = await c.client();
  for (let max = 10; max < 24; max++) {
    const settings = await c.run(config(client, 'cart', { schema: z.object({ limit: z.number().max(max).default(1) }), report: true }));
    await c.advance(200);
    if (max > 10) await c.run(settings.close());
  }
  const { kvs } = await c.run(client.list(prefix('conclave/config/1/schema/')));
  expect(kvs.map(({ value }) => Number(JSON.parse(value).schema.properties.limit.maximum)).sort((one, other) => one - other)).toEqual([
    10, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23,
  ]);
});

test('a library without JSON Schema warns unless one is passed, and its messages lose their secrets', async () => {
  using warnings = captureWarnings();
  await using c = await cluster();
  const client = await c.client();
  const { config: ops } = operations(client);
  const validate = (value: unknown) =>
    JSON.stringify(value).includes('hunter2') ? { issues: [{ message: JSON.stringify(value) }] } : { value };
  const plain: StandardSchemaV1 = { '~standard': { version: 1, vendor: 'test', validate } };
  await c.run(config(client, 'cart', { schema: plain, report: true }));
  await c.run(config(client, 'mail', { schema: plain, report: { jsonSchema: { properties: { limit: { type: 'number' } } } } }));
  await c.advance(1_000);
  expect(warnings.all.map(({ message }) => message)).toEqual([expect.stringMatching(/of cart .*pass one as report\.jsonSchema/)]);
  expect(await c.run(ops.check('mail', 'limit', 'a'))).toMatchObject({
    isChecked: true,
    issues: [{ reason: 'expected number, not string' }],
  });
  const { revision, isChecked } = await c.run(ops.set('cart', 'password', 'hunter2'));
  const { processes } = await c.run(ops.wait('cart', { revision }));
  expect([isChecked, processes]).toMatchObject([false, [{ state: 'refused', issues: [{ reason: '{"password":"…"}' }] }]]);
});

test('the metric counts the refused settings', async () => {
  using _ = captureWarnings();
  await using c = await cluster();
  const settingsRejected = vi.fn();
  const metrics = new Proxy({} as Metrics, { get: (_, name) => (name === 'settingsRejected' ? settingsRejected : () => undefined) });
  const client = await c.client({ metrics });
  const settings = await c.run(config(client, 'cart', { schema: schema.extend({ name: z.string().max(5).optional() }) }));
  for (const [path, value] of Object.entries({ limit: 'many', name: 'too long', other: '1' }))
    await c.run(client.put(`${cart}/${path}`, value));
  await c.run(client.delete(`${cart}/limit`));
  await c.advance(1_000);
  await c.run(settings.close());
  expect(settingsRejected.mock.calls).toEqual([0, 1, 2, 1, 0].map((count) => ['cart', count]));
});

test('a check reads typed text as the service does', async () => {
  using _ = captureWarnings();
  vi.stubEnv('CART_KIND', 'disk');
  await using server = await startServer();
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  const { config: ops } = operations(client);
  const store = z.discriminatedUnion('kind', [
    z.strictObject({ kind: z.literal('disk'), path: z.string().optional() }),
    z.strictObject({ kind: z.literal('cloud'), bucket: z.string(), size: z.number() }),
  ]);
  const shape = {
    count: z.int().min(0).max(100),
    text: z.string().regex(/^[^ ]{2,}$/),
    isOn: z.boolean(),
    level: z.enum(['1', 'high']),
    maybe: z.number().max(100).nullable(),
    list: z.array(z.string()),
    url: z.url(),
    nested: z.object({ id: z.string() }).nullable(),
    'a/b~ü %': z.number(),
  };
  const own = z.object(shape).partial().extend({ store });
  await using settings = await config(client, 'cart', { schema: own, report: true, env: { CART_KIND: 'store.kind' } } as ConfigOptions);
  vi.unstubAllEnvs();
  await eventually('the process has reported', () => settings.state.isReported);
  const paths = ['count', 'text', 'isOn', 'level', 'maybe', 'list', 'url', 'nested', 'a/b~ü %25', 'store.path'];
  const texts = ['1', '500', '1.10', 'yes', 'null', '"1"', '[1]', '{"id": 7}', '12345678901234567890', 'pg://a:b^@c/d'];
  const differences: string[] = [];
  for (const path of paths)
    for (const text of texts) {
      const { isValid } = await ops.check('cart', path, text, { isText: true });
      const key = `${cart}/${path.replace('/', '%2F')}`;
      const { revision } = await client.put(key, text);
      const isAccepted = await new Promise((resolve) => {
        const look = (): void =>
          void (settings.why(path)?.revision === revision
            ? resolve(true)
            : settings.state.issues.some((issue) => issue.revision === revision)
              ? resolve(false)
              : setImmediate(look));
        look();
      });
      if (isValid !== isAccepted) differences.push(`${path} ${text} ${isValid}`);
      await client.delete(key);
    }
  expect(differences).toEqual([]);
});

test.each([
  ['refers to itself', { $ref: '#' }],
  ['refers to another document', { $ref: 'other.json' }],
  ['has a keyword of the wrong type', { required: 5 }],
])('a stored schema that %s is a problem, and checks nothing', async (_, broken) => {
  await using c = await cluster();
  const client = await c.client();
  await c.run(client.put('conclave/config/1/schema/default/cart/v', JSON.stringify({ schema: broken, layers: [] })));
  expect(await c.run(operations(client).config.check('cart', 'limit', 1))).toMatchObject({
    isValid: true,
    isChecked: false,
    problems: [{ key: 'conclave/config/1/schema/default/cart/v' }],
  });
});
