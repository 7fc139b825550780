// Tests of settings as people type them: values that can mean several things, and misspelt paths.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Config, type ConfigOptions, config } from '@conclave/recipes';
import { type Client, connect, type Namespace, type StandardSchemaV1 } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { captureWarnings, eventually, ScratchDir } from '@conclave/testkit';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, expectTypeOf, test, vi } from 'vitest';
import { z } from 'zod';

const own = 'conclave/config/1/service/default/cart';

let server: ConclaveServer;
let client: Client;
let store: Namespace;
let dir: ScratchDir;
let count = 0;

beforeAll(async () => {
  dir = new ScratchDir('config-typed');
  server = await startServer();
  client = await connect({ endpoints: 'memory', transport: server.transport });
});
beforeEach(() => {
  store = client.namespace(`${++count}/`);
});
afterEach(() => void vi.unstubAllEnvs());
afterAll(async () => {
  await client.close();
  await server.close();
  dir[Symbol.dispose]();
});

function fileWith(name: string, content: string): string {
  writeFileSync(join(dir.path, name), content);
  return join(dir.path, name);
}

type Place = 'store' | 'env' | 'yaml' | 'json' | 'object';

/** Returns the setting that a text becomes, or the reason why it is refused. */
async function read(place: Place, type: z.ZodType, text: string): Promise<{ value: unknown } | { reason: string }> {
  if (place === 'store') await store.put(`${own}/all.one`, text);
  if (place === 'object') await store.put(`${own}/all`, `{"one": ${text}}`);
  if (place === 'env') vi.stubEnv('ONE', text);
  const content = { yaml: `all:\n  one: ${text}\n`, json: `{"all": {"one": ${text}}}` }[place as string];
  const schema = z.object({ all: z.object({ one: type.optional() }).optional() });
  const file = content === undefined ? undefined : fileWith(`cart.${place}`, content);
  try {
    await using settings = await config(store, 'cart', { schema, file, env: { ONE: 'all.one' } });
    const [issue] = settings.state.issues;
    return issue === undefined ? { value: settings.value.all?.one } : { reason: issue.reason };
  } catch (error) {
    return { reason: (error as Error).message };
  }
}

const long = '1234567890123456789';

describe.each<Place>(['store', 'env', 'yaml', 'json', 'object'])('a value in the place "%s"', (place) => {
  test.each<[string, z.ZodType, unknown]>([
    [long, z.string(), long],
    [long, z.bigint(), BigInt(long)],
    [long, z.coerce.bigint(), BigInt(long)],
    ['1152921504606847000', z.coerce.bigint(), 1152921504606847000n],
    [long, z.unknown(), long],
    ['1.10', z.string(), '1.10'],
    ['1.10', z.coerce.string(), '1.10'],
    ['1.10', z.number(), 1.1],
    ['1e21', z.number(), 1e21],
    ['12345', z.string(), '12345'],
    ['2', z.enum(['1', '2']), '2'],
    ['true', z.string(), 'true'],
    ['1', z.boolean(), true],
    ['0', z.boolean(), false],
    ['false', z.coerce.boolean(), false],
    ['[1.10, 7]', z.array(z.string()), ['1.10', '7']],
    ['{"id": 7}', z.union([z.object({ id: z.string() }), z.object({ name: z.string() })]), { id: '7' }],
  ])('%s is read as the schema means it (%#)', async (text, type, value) => {
    expect(await read(place, type, text)).toEqual({ value });
  });

  test.each<[string, z.ZodType, string]>([
    [long, z.number(), 'never rounded'],
    [long, z.coerce.number(), 'never rounded'],
    ['9007199254740993', z.number(), 'never rounded'],
    ['50', z.number().max(10), 'Too big'],
    ['1.5', z.number().int(), 'expected int'],
    ['12345', z.string().min(8), 'Too small'],
    ['2', z.boolean(), 'expected boolean'],
  ])('%s is refused with the reason that applies (%#)', async (text, type, reason) => {
    expect(await read(place, type, text)).toEqual({ reason: expect.stringContaining(reason) });
  });
});

test.each<[Place, string, z.ZodType, unknown]>([
  ['store', '[::1]:8080', z.string(), '[::1]:8080'],
  ['store', '{name} left', z.string(), '{name} left'],
  ['store', '{"a": 1}', z.string(), '{"a": 1}'],
  ['store', '"123"', z.string(), '123'],
  ['store', '[1]', z.string().min(2), '[1]'],
  ['store', '[1]', z.string().length(3), '[1]'],
  ['store', '{"length": 0}', z.string().min(1), '{"length": 0}'],
  ['store', 'db2.example\n', z.string(), 'db2.example'],
  ['store', '007\r\n', z.string(), '007'],
  ['store', 'two\nlines\n', z.string(), 'two\nlines\n'],
  ['store', 'Off\n', z.boolean(), false],
  ['store', '0.50', z.union([z.string(), z.number()]), 0.5],
  ['store', 'null', z.string().nullable(), null],
  ['env', 'TRUE', z.boolean(), true],
  ['env', 'no', z.boolean(), false],
  ['env', 'secret\n', z.string(), 'secret'],
  ['env', '', z.number(), undefined],
  ['env', '', z.url(), undefined],
  ['env', '', z.string(), ''],
  ['yaml', 'yes', z.boolean(), true],
  ['yaml', 'no', z.string(), 'no'],
  ['yaml', '01234', z.string(), '01234'],
  ['yaml', `{1.10: a, ${long}: b}`, z.record(z.string(), z.string()), { '1.10': 'a', [long]: 'b' }],
])('in the place "%s", %j is read as it is meant (%#)', async (place, text, type, value) => {
  expect(await read(place, type, text)).toEqual({ value });
});

test.each<[Place, string, z.ZodType, string]>([
  ['store', '{"a": 1', z.unknown(), 'not valid JSON'],
  ['store', '["a",', z.union([z.string(), z.array(z.string())]), 'not valid JSON'],
  ['store', '{"a": 1', z.object({ a: z.number() }), 'not valid JSON'],
  ['store', '', z.string(), 'the value is empty'],
  ['store', '[1]', z.array(z.number()).min(2), 'Too small'],
  ['env', '[1,2,3]', z.array(z.number()).max(2), 'expected array to have <=2'],
  ['store', 'yes', z.coerce.number(), 'refuses this text'],
  ['yaml', '"1"', z.boolean(), 'expected boolean'],
  ['yaml', '', z.string(), 'expected string'],
])('in the place "%s", %j is refused (%#)', async (place, text, type, reason) => {
  expect(await read(place, type, text)).toEqual({ reason: expect.stringContaining(reason) });
});

test('an empty variable leaves the value of a lower layer, and adds no object', async () => {
  vi.stubEnv('LIMIT', '');
  vi.stubEnv('PORT', '');
  const schema = z.object({ limit: z.number(), db: z.object({ port: z.number(), host: z.string() }).optional() });
  await using settings = await config(store, 'cart', { schema, defaults: { limit: 10 }, env: { LIMIT: 'limit', PORT: 'db.port' } });
  expect([settings.value, settings.why('limit')?.layer]).toEqual([{ limit: 10 }, 'defaults']);
});

test('set takes a value as it is, and rollBack restores a typed one', async () => {
  await using settings = await config(store, 'cart', { schema: z.object({ name: z.string().default('') }) });
  await expect(settings.set('name', 12345, { layer: 'service' })).rejects.toMatchObject({ code: 'invalid-value' });
  const { revision } = await store.put(`${own}/name`, '1.10\n');
  await settings.set('name', 'line\n', { layer: 'service' });
  expect(settings.value.name).toBe('line\n');
  await settings.rollBack(revision, { layer: 'service' });
  expect(settings.value.name).toBe('1.10');
});

test('an error does not repeat a text of the file that the schema quotes', async () => {
  const validate = (value: unknown) => ({ issues: [{ path: ['token'], message: `got "${(value as { token: string }).token}"` }] });
  const schema: StandardSchemaV1 = { '~standard': { version: 1, vendor: 'test', validate } };
  await expect(config(store, 'cart', { schema, file: fileWith('quoted.yaml', 'token: hunter2\n') })).rejects.toThrow(/: got …$/);
});

function withoutJsonSchema(given: z.ZodType): StandardSchemaV1 {
  return { '~standard': { version: 1, vendor: 'test', validate: given['~standard'].validate } };
}

describe('a path that the schema does not have', () => {
  const schema = z.object({
    http: z.object({ timeoutMs: z.number().default(1_000) }).prefault({}),
    db: z.object({ host: z.string(), password: z.string() }).optional(),
    hosts: z.array(z.object({ name: z.string() })).optional(),
  });
  const issuesOf = ({ state }: Config<unknown>): readonly unknown[] => state.issues.map(({ layer, path }) => [layer, path]);

  test('is reported when it is written, except in the layers that services share, until it is deleted', async () => {
    using warnings = captureWarnings();
    await using settings = await config(store, 'cart', { schema, instance: '7' });
    for (const layer of ['shared', 'environment', 'service'] as const) await settings.set('http.timeoutMS', 500, { layer });
    expect(settings.state.issues).toMatchObject([
      { layer: 'service', key: `${own}/http.timeoutMS`, reason: 'the schema has no name "timeoutMS": did you mean "timeoutMs"?' },
    ]);
    await store.put('conclave/config/1/instance/default/cart/7/htp.timeoutMs', '500');
    await settings.set('hosts', [{ name: 'a', prot: 80 }], { layer: 'service' });
    await settings.set('http.timeoutMS', undefined, { layer: 'service' });
    expect(issuesOf(settings).map(String).toSorted()).toEqual(['instance,htp.timeoutMs', 'service,hosts.0.prot']);
    await eventually('the warnings are emitted', () => warnings.all.length === 3);
    expect(warnings.codes()).toEqual(['CONCLAVE_UNKNOWN_SETTING']);
  });

  test('is reported in a file, and within the value of a variable', async () => {
    vi.stubEnv('SET', '{"timeOut": 500}');
    const file = fileWith('dotted.yaml', 'http.timeoutMs: 500\n');
    await using settings = await config(store, 'cart', { schema, file, env: { SET: 'http', UNSET: 'db.host' } });
    expect(settings.state.issues.map(({ key, reason }) => [key, reason])).toEqual([
      [file, expect.stringContaining('a dot in a name does not nest')],
      ['SET', expect.stringContaining('did you mean "timeoutMs"')],
    ]);
  });

  test.each(['db.hots', 'db.server', 'database.host'])('%s refuses the start in env, set or not, and in secretFiles', async (path) => {
    vi.stubEnv('SET', 'hunter2');
    const base = { schema, defaults: { db: { host: 'localhost', password: 'development' } } };
    for (const options of [{ env: { SET: path } }, { env: { UNSET: path } }, { secretFiles: { [path]: fileWith('db', 'hunter2') } }])
      await expect(config(store, 'cart', { ...base, ...options })).rejects.toMatchObject({
        code: 'invalid-argument',
        message: expect.stringMatching(new RegExp(`^(?!.*hunter2).*${path} .*the schema has no name`)),
      });
  });

  test('without a JSON Schema, a misspelt path in env or secretFiles refuses the start once it has a value', async () => {
    vi.stubEnv('SET', 'hunter2');
    const base = { schema: withoutJsonSchema(schema), defaults: { db: { host: 'localhost', password: 'development' } } };
    for (const options of [{ env: { SET: 'db.pasword' } }, { secretFiles: { 'db.pasword': fileWith('db', 'hunter2') } }])
      await expect(config(store, 'cart', { ...base, ...options })).rejects.toMatchObject({
        code: 'invalid-value',
        message: expect.stringMatching(/^(?!.*hunter2).*db\.pasword .*did you mean "password"/),
      });
    const single = withoutJsonSchema(z.object({ db: z.object({ password: z.string().default('development') }) }));
    await expect(config(store, 'cart', { schema: single, env: { SET: 'db.pasword' } })).rejects.toThrow(/did you mean/);
    await using settings = await config(store, 'cart', { ...base, env: { UNSET: 'db.pasword' } });
    expect(issuesOf(settings)).toEqual([['env', 'db.pasword']]);
  });

  describe.each<[string, (given: z.ZodType) => StandardSchemaV1]>([
    ['with a JSON Schema', (given) => given],
    ['without one', withoutJsonSchema],
  ])('%s', (_, wrap) => {
    test('env may name the paths of all alternatives of a union, and a name that is read before the schema', async () => {
      vi.stubEnv('SET', 'a');
      const db = z.union([z.object({ host: z.string(), pool: z.number().optional() }), z.object({ hosts: z.string(), user: z.string() })]);
      const env = { SET: 'db.hosts', UNSET: 'db.host' };
      await using union = await config(store, 'cart', { schema: wrap(z.object({ db })), defaults: { db: { user: 'ada' } }, env });
      expect(union.value).toEqual({ db: { hosts: 'a', user: 'ada' } });
      const renamed = z.preprocess(
        (all: Record<string, unknown>) => ({ host: all['host'] ?? all['hosts'], port: all['port'] }),
        z.object({ host: z.string() }),
      );
      await using alias = await config(store, 'cart', { schema: wrap(renamed), env: { SET: 'host', UNSET: 'hosts' } });
      expect(alias.state.issues).toEqual([]);
    });

    test('env may name a path that resembles one of the default alternative', async () => {
      vi.stubEnv('SET', 'a');
      const single = z.object({ mode: z.literal('single').default('single'), host: z.string().optional() });
      const redis = z.union([single, z.object({ mode: z.literal('cluster'), hosts: z.string() })]);
      await store.put(`${own}/redis.mode`, 'cluster');
      await using settings = await config(store, 'cart', { schema: wrap(z.object({ redis })), env: { SET: 'redis.hosts' } });
      expect(settings.value).toEqual({ redis: { mode: 'cluster', hosts: 'a' } });
    });

    test.each<[string, string, Record<string, string>]>([
      ['host', 'hosts', {}],
      ['endpoints', 'host', {}],
      ['url', 'uri', { UNSET: 'redis.url' }],
    ])('the alternative with %s may be in use while a variable sets %s of another', async (used, other, more) => {
      vi.stubEnv('SET', 'a');
      const first = z.object({ mode: z.literal('one').default('one'), [used]: z.string().default('localhost') });
      const redis = z.union([first, z.object({ mode: z.literal('other'), [other]: z.string() })]);
      await using settings = await config(store, 'cart', { schema: wrap(z.object({ redis })), env: { SET: `redis.${other}`, ...more } });
      expect(settings.value).toEqual({ redis: { mode: 'one', [used]: 'localhost' } });
    });

    test('env may name a path of an alternative that the store selects', async () => {
      vi.stubEnv('SET', 'a');
      const kinds = z.discriminatedUnion('kind', [
        z.object({ kind: z.literal('disk') }),
        z.object({ kind: z.literal('s3'), bucket: z.string() }),
      ]);
      await store.put(`${own}/kind`, 's3');
      await using settings = await config(store, 'cart', {
        schema: wrap(z.object({ port: z.number().default(1) }).and(kinds)),
        env: { SET: 'bucket' },
      });
      expect(settings.value).toEqual({ port: 1, kind: 's3', bucket: 'a' });
    });

    test.each([{}, { storage: { kind: 'disk' } }])('env may name a path of another alternative or a record (%j)', async (defaults) => {
      vi.stubEnv('SET', 'a');
      const s3 = z.object({ kind: z.literal('s3'), kindOfKey: z.string() }).meta({ id: 'S3' });
      const storage = z.discriminatedUnion('kind', [z.object({ kind: z.literal('disk'), path: z.string().optional() }), s3]);
      const open = z.object({ storage, labels: z.record(z.string(), z.string()).optional(), extra: z.unknown().optional() });
      await store.put(`${own}/storage.kind`, 'disk');
      const env = { SET: 'storage.kindOfKey', A: 'labels.a', B: 'extra.b.c' };
      await using settings = await config(store, 'cart', { schema: wrap(open), defaults, env });
      expect(settings.value).toEqual({ storage: { kind: 'disk' } });
    });

    test.each(['http: {timeoutMS: 5}', 'http: {timeout_ms: 5}', 'hosts: [{name: a}]\nHTTP: {timeoutMs: 5}'])(
      'the file %j refuses the start, unless a layer sets the name that it resembles',
      async (text) => {
        const options = { schema: wrap(schema), file: fileWith('cased.yaml', text) };
        await expect(config(store, 'cart', options)).rejects.toMatchObject({
          code: 'invalid-value',
          message: expect.stringMatching(/cased\.yaml\): the schema has no name .*did you mean/),
        });
        await store.put(`${own}/http.timeoutMs`, '7');
        await using settings = await config(store, 'cart', options);
        expect(settings.state.issues).toMatchObject([{ code: 'unknown-setting', layer: 'file' }]);
      },
    );
  });

  test('does not refuse a file whose names the schema converts', async () => {
    const camelCased = (all: object) =>
      Object.fromEntries(Object.entries(all).map(([name, value]) => [name.replace(/_(.)/, (_, first) => first.toUpperCase()), value]));
    const converting = z.preprocess(
      camelCased,
      z.object({ useTls: z.coerce.boolean(), logLevel: z.enum(['info', 'debug']).catch('info') }),
    );
    const file = fileWith('snake.yaml', 'use_tls: true\nlog_level: info');
    await using settings = await config(store, 'cart', { schema: converting, file });
    expect(settings.value).toEqual({ useTls: true, logLevel: 'info' });
  });

  test('only warns of other similar names in a file', async () => {
    await using settings = await config(store, 'cart', { schema, file: fileWith('similar.yaml', 'http: {timeout: 5}') });
    expect(issuesOf(settings)).toEqual([['file', 'http.timeout']]);
  });

  test('is reported in secret, and the value that was probably meant stays hidden', async () => {
    await using settings = await config(store, 'cart', { schema, secret: ['db.pasword', 'database.password', 'db.host'] });
    expect(issuesOf(settings)).toEqual([
      [undefined, 'db.pasword'],
      [undefined, 'database.password'],
    ]);
    await using other = await config(store, 'cart', { schema, defaults: { db: { host: 'a', password: '' } }, secret: ['db.pasword'] });
    await other.set('db.password', 'hunter2', { layer: 'service' });
    expect(await other.history()).toMatchObject([{ path: 'db.password', value: undefined }]);
  });

  test('is told apart from names that are renamed, passed on, or belong to another alternative', async () => {
    const storage = z.discriminatedUnion('kind', [
      z.object({ kind: z.literal('disk') }),
      z.object({ kind: z.literal('s3'), key: z.string() }),
    ]);
    const renaming = z
      .object({ pool: z.object({ max: z.number() }), extra: z.unknown(), limits: z.record(z.string(), z.number()), storage })
      .transform(({ pool, extra, limits }) => ({ size: pool.max, options: extra, limits: new Map(Object.entries(limits)) }));
    const fixed = { pool: { max: 1 }, extra: { any: { name: 1 } }, limits: { a: 1 }, storage: { kind: 'disk' } } as const;
    await using settings = await config(undefined, 'cart', { schema: renaming, fixed, secret: ['storage.key', 'extra.token', 'limits.b'] });
    await settings.set('storage.key', 'for later', { layer: 'service' });
    expect(issuesOf(settings)).toEqual([]);
    await settings.set('pool.mx', 2, { layer: 'service' });
    expect(issuesOf(settings)).toEqual([['service', 'pool.mx']]);
  });

  test('is reported if the schema copies the settings first', async () => {
    const copying = z.preprocess(({ old, ...rest }: Record<string, unknown>) => ({ limit: old, ...rest }), z.object({ limit: z.number() }));
    await using settings = await config(store, 'cart', { schema: copying, file: fileWith('copied.yaml', 'old: 1\nlimt: 2\n') });
    expect(settings.state.issues).toMatchObject([{ path: 'limt', reason: expect.stringContaining('did you mean "limit"') }]);
  });

  test('still compiles, while editors get the known paths', () => {
    type Known<Path> = Path extends unknown ? (string extends Path ? never : Path) : never;
    type Paths = 'http' | 'http.timeoutMs' | 'db' | 'db.host' | 'db.password' | 'hosts';
    type Settings = Config<z.infer<typeof schema>>;
    expectTypeOf<Known<Parameters<Settings['set']>[0]>>().toEqualTypeOf<Paths>();
    expectTypeOf<Known<NonNullable<ConfigOptions<typeof schema>['secret']>[number]>>().toEqualTypeOf<Paths>();
    expectTypeOf<string>().toExtend<Parameters<Settings['why']>[0]>();
    expectTypeOf<Settings>().toExtend<Config<unknown>>();
    expectTypeOf<ConfigOptions<typeof schema>>().toExtend<ConfigOptions>();
  });
});

describe('a schema with a fallback', () => {
  test.each<Place>(['store', 'env', 'yaml', 'json', 'object'])('gets the reading that it accepts from the place "%s"', async (place) => {
    expect(await read(place, z.number().catch(3), '500')).toEqual({ value: 500 });
    expect(await read(place, z.string().catch('c'), '12345')).toEqual({ value: '12345' });
    expect(await read(place, z.boolean().catch(false), '1')).toEqual({ value: true });
    expect(await read(place, z.number().catch(3), '3')).toEqual({ value: 3 });
    expect(await read(place, z.array(z.number()).catch([]), '[1]')).toEqual({ value: [1] });
    for (const text of ['500', '"many"', '[1]'])
      expect(await read(place, z.number().max(9).catch(3), text)).toEqual({ reason: expect.stringContaining('by its fallback') });
  });
});

test('a setting named by works, and a key sort/by is reported', async () => {
  const schema = z.object({ by: z.string().default('-'), sort: z.object({ by: z.string() }) });
  await using settings = await config(store, 'cart', { schema, defaults: { sort: { by: '-' } } });
  const first = await settings.set('by', 'x', { layer: 'service', by: 'ada' });
  expect([settings.value.by, settings.why('by')?.by]).toEqual(['x', 'ada']);
  await settings.set('by', 'y', { layer: 'service' });
  await settings.rollBack(first, { layer: 'service' });
  await settings.set('sort', { by: 'name' }, { layer: 'service', by: 'ada' });
  expect([settings.value.by, settings.state.issues]).toEqual(['x', []]);
  await store.put(`${own}/sort/by`, 'price');
  await eventually('the key is reported', () => settings.state.issues.length > 0);
  expect(settings.state.issues).toMatchObject([{ path: 'sort.by', key: `${own}/sort/by`, reason: expect.stringContaining('write .by') }]);
});

test.each(['abc,hunter2', 'abc, hunter2', 'abc,hunter2: x', 'abc,[hunter2]', ',hunter2'])(
  'no message quotes a part of the YAML value %s within braces',
  async (text) => {
    using warnings = captureWarnings();
    const file = fileWith('comma.yaml', `# cart\ndb: {pw: ${text}}\n`);
    const pw = z.string().nullable();
    for (const db of [z.object({ pw }), z.strictObject({ pw }), z.object({ pw }).catchall(z.never())]) {
      for (const secret of [[], ['db.pw'], ['db']]) {
        const told = await config(store, 'cart', { schema: z.object({ db }), file, secret }).then(
          (settings) => settings.close().then(() => JSON.stringify(settings.state.issues)),
          (error) => `${error.message} ${JSON.stringify(error.details)}`,
        );
        expect(told).toMatch(secret.length > 0 ? /line 2|secret/ : /line 2/);
        expect(told).not.toContain('hunter2');
      }
    }
    expect(warnings.all.filter(({ message }) => message.includes('hunter2'))).toEqual([]);
  },
);

test('a name that occurs twice in one object of a JSON file refuses the start', async () => {
  const start = '{"a": 1, "//": 1, "//": 2, "b": [{"a": "{"}, {"a": "a"}]';
  const open = (text: string) => config(store, 'cart', { schema: z.looseObject({}), file: fileWith('twice.json', text) });
  await expect(open(`${start},\n"\\u0061": 2}`)).rejects.toThrow(/twice\.json, line 2: a name occurs twice: remove one of them$/);
  await using settings = await open(`${start}}`);
  expect(settings.value['a']).toBe(1);
});

test('an empty variable that equals the default is accepted, although a transform gives a new function each time', async () => {
  vi.stubEnv('EMPTY', '');
  const prefix = z
    .string()
    .default('')
    .transform((text) => () => text);
  await using settings = await config(store, 'cart', { schema: z.object({ prefix }), env: { EMPTY: 'prefix' } });
  expect(settings.value.prefix()).toBe('');
});
