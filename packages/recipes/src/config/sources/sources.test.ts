// Tests of variables in files, .env files, secret files, and the options of the start.
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: the files refer to variables
import { mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type ConfigOptions, config } from '@conclave/recipes';
import { type Client, connect, prefix } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { captureWarnings, eventually, systemHas } from '@conclave/testkit';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest';
import { z } from 'zod';

let dir: string;
let server: ConclaveServer;
let client: Client;

beforeAll(async () => {
  dir = mkdtempSync(join(tmpdir(), 'conclave-config-sources-'));
  server = await startServer();
  client = await connect({ endpoints: 'memory', transport: server.transport });
});
afterEach(() => void vi.unstubAllEnvs());
afterAll(async () => {
  await client.close();
  await server[Symbol.asyncDispose]();
  rmSync(dir, { recursive: true, force: true });
});

function saved(name: string, content: string | Uint8Array): string {
  writeFileSync(join(dir, name), content);
  return join(dir, name);
}

async function load(options: Partial<ConfigOptions>): Promise<unknown> {
  await using settings = await config(client, 'cart', { schema: z.any(), ...options });
  return settings.value;
}

const failure = (text: RegExp) => ({ code: 'invalid-argument', message: expect.stringMatching(text) });

describe('a reference to a variable', () => {
  test('is replaced only on request', async () => {
    vi.stubEnv('CART_HOST', 'db.example');
    const file = saved('a.yaml', 'url: pg://${CART_HOST}/shop\n');
    using warnings = captureWarnings();
    expect(await load({ file, expand: true })).toEqual({ url: 'pg://db.example/shop' });
    expect(await load({ file, expand: false })).toEqual({ url: 'pg://${CART_HOST}/shop' });
    await load({ file: saved('template.yaml', 'greeting: Hello ${cartUser}, $${CART_HOST}\n') });
    await expect(load({ file })).rejects.toMatchObject(failure(/a\.yaml .* in url: pass expand: true .* expand: false to keep the text/));
    expect(warnings.all).toEqual([]);
  });

  test.each([
    ['${CART_UNSET:-a b}', 'a b'],
    ['${CART_EMPTY:-a}', 'a'],
    ['<${CART_EMPTY-a}>', '<>'],
    ['${CART_UNSET:-}', ''],
    ['$${CART_HOST} $CART_HOST pa$$word', '${CART_HOST} $CART_HOST pa$$word'],
    ['${CART_TRICKY}', '$& ${CART_HOST}'],
  ])('%s gives "%s"', async (text, expected) => {
    vi.stubEnv('CART_EMPTY', '');
    vi.stubEnv('CART_TRICKY', '$& ${CART_HOST}');
    expect(await load({ file: saved('a.json', JSON.stringify({ list: [text] })), expand: true })).toEqual({ list: [expected] });
  });

  test('gives a number or a boolean if the schema wants one, and never a structure', async () => {
    for (const [name, text] of Object.entries({ PORT: '8080', ON: 'yes', OBJECT: '{"admin":true}', LINES: 'a\nadmin: true' }))
      vi.stubEnv(`CART_${name}`, text);
    const file = saved('a.yaml', 'port: ${CART_PORT}\npin: ${CART_PORT}\nisOn: "${CART_ON}"\na: ${CART_OBJECT}\nb: ${CART_LINES}\n');
    const schema = z.looseObject({ port: z.number(), pin: z.string(), isOn: z.boolean() });
    expect(await load({ file, expand: true, schema })).toEqual({
      port: 8080,
      pin: '8080',
      isOn: true,
      a: '{"admin":true}',
      b: 'a\nadmin: true',
    });
    const wanting = z.object({ a: z.object({ admin: z.boolean() }) });
    await expect(load({ file, expand: true, schema: wanting })).rejects.toMatchObject({ code: 'invalid-value' });
  });

  test.each([
    [
      'db:\n  host: ${CART_A}\n  user: ${CART_B} # ${CART_C}\n',
      /db\.host needs the variable CART_A: set it.*db\.user needs the variable CART_B[^;]*$/,
    ],
    ['a: hunter2${\n', /^(?!.*hunter2).*a has an invalid reference/],
    ['a: ${CART_A:-${CART_B:-c}\n', /a has an invalid reference/],
    ['a: ${toString}\n', /needs the variable toString/],
    ['a: [${CART_A}]\n', /line 1: .*put a reference to a variable in quotes/],
  ])('in %j stops the start with its cause', async (text, cause) => {
    await expect(load({ file: saved('a.yaml', text), expand: true })).rejects.toMatchObject(failure(cause));
  });
});

describe.each<[string, (text: string) => Partial<ConfigOptions>]>([
  ['a file', (text) => ({ file: saved('a.json', JSON.stringify({ a: text })) })],
  ['a .env file', (text) => ({ envFile: saved('.env', `CART_A=${text}\nCART_UNUSED=$(date)\n`), env: { CART_A: 'a' } })],
])('the syntax of references in %s', (_, having) => {
  beforeEach(() => {
    vi.stubEnv('CART_SET', 'set');
    vi.stubEnv('CART_EMPTY', '');
  });

  test.each([
    ['$CART_SET', 'set'],
    ['<${CART_SET}>', '<set>'],
    ['${CART_SET:?is required}', 'set'],
    ['<${CART_EMPTY?is required}>', '<>'],
    ['<${CART_SET:+a}${CART_EMPTY:+b}${CART_EMPTY+c}${CART_UNSET+d}>', '<ac>'],
    ['${CART_UNSET:-<${CART_EMPTY:-${CART_SET}}>}!', '<set>!'],
    ['${CART_SET:-${CART_UNSET}}', 'set'],
  ])('%s is replaced, refused or kept, as expand says', async (text, expected) => {
    expect(await load({ ...having(text), expand: true })).toEqual({ a: expected });
    await expect(load(having(text))).rejects.toMatchObject(failure(/pass expand: true/));
    expect(await load({ ...having(text), expand: false })).toEqual({ a: text });
  });

  test.each([
    ['$(cat $(pwd)/hunter2)', /is a command/],
    ['$HUNTER2', /is a reference to a variable that is not set/],
    ['${CART_UNSET?hunter2}', /needs the variable CART_UNSET/],
    ['${CART_EMPTY:?hunter2}', /needs the variable CART_EMPTY/],
  ])('%s is refused without being quoted, unless expand is false', async (text, cause) => {
    await expect(load({ ...having(text), expand: true })).rejects.toMatchObject(failure(cause));
    for (const expand of [true, undefined])
      await expect(load({ ...having(text), expand })).rejects.toMatchObject(failure(/^(?!.*hunter2)/i));
    expect(await load({ ...having(text), expand: false })).toEqual({ a: text });
  });

  test.each(['pa$$word', 'pa$CART_SET', '$CART_SET!', '$secret', '$2b$10$ABC', 'at $(date)', '$(a) or $(b)'])(
    '%s is text',
    async (text) => {
      for (const expand of [true, undefined]) expect(await load({ ...having(text), expand })).toEqual({ a: text });
    },
  );

  test('a template in lower case is text without expand', async () => {
    expect(await load(having('Hello ${cartUser}'))).toEqual({ a: 'Hello ${cartUser}' });
  });
});

describe('a .env file', () => {
  const text = '# CART_C=no\nexport CART_A = plain ü # comment\nCART_B="two\nlines # kept"\n\nCART_C=\'a\\nb\'\nCART_D=from file\n';
  const env = { CART_A: 'a', CART_B: 'b', CART_C: 'c', CART_D: 'd' };
  const windows = text.replaceAll('\n', '\r\n');

  test.each([
    ['UTF-8', Buffer.from(text)],
    ['UTF-8 with a mark and CRLF', Buffer.from(`\uFEFF${windows}`)],
    ['UTF-16', Buffer.from(`\uFEFF${windows}`, 'utf16le')],
    ['UTF-16 with the high byte first', Buffer.from(`\uFEFF${text}`, 'utf16le').swap16()],
  ])('in %s supplies the variables that the process lacks', async (_, bytes) => {
    vi.stubEnv('CART_D', 'real');
    expect(await load({ env, envFile: saved('.env', bytes) })).toEqual({ a: 'plain ü', b: 'two\nlines # kept', c: 'a\\nb', d: 'real' });
    expect(process.env['CART_A']).toBeUndefined();
  });

  test('overrides earlier ones, may be missing, and serves references', async () => {
    const envFile = [saved('.env', 'CART_A=1\nCART_B=1'), join(dir, 'missing'), saved('.env.local', 'CART_B=2')];
    expect(await load({ envFile, expand: true, file: saved('a.yaml', 'a: ${CART_A}-${CART_B}') })).toEqual({ a: '1-2' });
  });

  test('refers to its other lines, to earlier files and to the process, except within single quotes', async () => {
    vi.stubEnv('CART_HOST', '${real}');
    const lines = 'CART_A="pg://${CART_USER}@${CART_HOST}"\nCART_USER=${CART_USER:-ada}\nCART_HOST=file\nCART_B=${CART_B}2\n';
    const envFile = [saved('.env', 'CART_B=1'), saved('.env.local', `${lines}CART_C='$CART_USER'\nCART_D=\${CART_C}`)];
    expect(await load({ env, envFile, expand: true })).toEqual({ a: 'pg://ada@${real}', b: '12', c: '$CART_USER', d: '$CART_USER' });
  });

  test('is refused if its references form a circle', async () => {
    const envFile = saved('.env', 'CART_A=${CART_B}\nCART_B=${CART_A}');
    await expect(load({ env, envFile, expand: true })).rejects.toMatchObject(failure(/line 2: CART_B needs the variable CART_A/));
  });

  test('skips the lines that set nothing, as dotenv does', async () => {
    const lines = [
      'set OTHER_A=hunter2',
      'CART_B=`one',
      'two \\"',
      'three`',
      '[db]',
      "CART_C='c'",
      'OTHER_D:hunter2',
      " # it's",
      'CART E=1',
    ];
    expect(await load({ env, envFile: saved('.env', lines.join('\r\n')) })).toEqual({ b: 'one\ntwo \\"\nthree', c: 'c' });
  });

  test('is refused if it is unreadable, has an open quote, or would have no effect', async () => {
    await expect(load({ env, envFile: dir })).rejects.toMatchObject(failure(/cannot be read/));
    const open = saved('.env', 'CART_A=1\nCART_B="hunter2\nCART_C=3\n');
    await expect(load({ env, envFile: open })).rejects.toMatchObject(
      failure(/line 2: the value of CART_B begins with a quote that is not closed$/),
    );
    await expect(load({ envFile: open })).rejects.toMatchObject(failure(/no effect by itself/));
  });
});

describe('a secret file', () => {
  const schema = z.object({ db: z.object({ login: z.string().min(4, { error: ({ input }) => `${JSON.stringify(input)} is short` }) }) });

  // Windows cannot replace a link by renaming another.
  test.runIf(systemHas('posix'))('follows a swapped link, ignores invalid content, and stays out of the cache', async () => {
    const mount = (version: string, content: string): void => {
      mkdirSync(join(dir, version));
      saved(`${version}/db`, content);
      symlinkSync(join(dir, version), join(dir, '..next'));
      renameSync(join(dir, '..next'), join(dir, '..data'));
    };
    mount('v1', '12345\r\n');
    using warnings = captureWarnings();
    await using c = await cluster();
    const file = join(dir, '..data', 'db');
    const cache = join(dir, 'cache.json');
    const settings = await c.run(config(await c.client(), 'cart', { schema, cache, secretFiles: { 'db.login': file } }));
    const emitted: string[] = [];
    settings.select(({ db }) => db.login).subscribe((login) => emitted.push(login));
    await c.run(settings.set('db.login', 'stored', { layer: 'service' }));
    expect(settings.why('db.login')).toMatchObject({ layer: 'secret-file', key: file });
    expect(await c.run(settings.history())).toMatchObject([{ value: undefined }]);
    mount('v2', 'hunter2\n');
    await c.advance(6_000);
    mount('v3', 'zq7\n');
    await c.advance(6_000);
    expect(settings.state.issues).toMatchObject([{ layer: 'secret-file', path: 'db.login' }]);
    expect(JSON.stringify([settings.state, warnings.all.map(({ message }) => message)])).not.toContain('zq7');
    rmSync(file);
    await c.advance(6_000);
    expect(settings.state.issues[0]?.reason).toContain('cannot be read');
    mount('v4', 'line 1\nline 2\n');
    await c.advance(6_000);
    await c.run(settings.close());
    expect([emitted, settings.state.issues]).toEqual([['12345', 'hunter2', 'line 1\nline 2\n'], []]);
    expect(new Set(warnings.codes())).toEqual(new Set(['CONCLAVE_SECRET_FILE_IGNORED']));
    expect(readFileSync(cache, 'utf8')).not.toMatch(/hunter2|line 1/);
  });

  test('must exist and have content at the start, and yields to a variable', async () => {
    await expect(load({ secretFiles: { a: join(dir, 'missing') } })).rejects.toMatchObject(failure(/missing cannot be read/));
    await expect(load({ secretFiles: { a: saved('empty', '\n') } })).rejects.toMatchObject(failure(/is empty/));
    vi.stubEnv('CART_A', 'variable');
    expect(await load({ secretFiles: { a: saved('a', 'file'), b: undefined }, env: { CART_A: 'a' } })).toEqual({ a: 'variable' });
  });
});

test('a report has no secret of a file, however it is spelt, copied or supplied', async () => {
  using _ = captureWarnings();
  vi.stubEnv('CART_A', 'hunter1');
  const text = 'a: x${CART_A}\nlogin: &it hunter2\ncopy: [*it]\nlogni: hunter3\ndb: {password: b,hunter4}\nhost: db.example\n';
  const schema = z.object({ a: z.any(), login: z.any(), copy: z.any(), db: z.any(), host: z.any(), mounted: z.any() });
  const sources = { file: saved('a.yaml', text), expand: true, secretFiles: { mounted: saved('mounted', 'hunter5') } };
  await using settings = await config(client, 'reporting', { schema, ...sources, secret: ['login'], report: true });
  await eventually('the process has reported', () => settings.state.isReported);
  const stored = (await client.list(prefix('conclave/'))).kvs.map(({ value }) => value).join();
  expect(stored).toContain('db.example');
  expect(stored).not.toContain('hunter');
});

describe('the start', () => {
  const schema = z.object({ limit: z.number() });

  test('with lazy needs valid settings without the store, and follows the store later', async () => {
    await using c = await cluster();
    const own = await c.client();
    await c.run(own.put('conclave/config/1/shared/limit', '2'));
    c.crash(1);
    await expect(c.run(config(own, 'cart', { schema, lazy: true }))).rejects.toMatchObject({
      code: 'invalid-value',
      message: expect.stringMatching(/with the option lazy, cart needs valid settings without the store.*limit/),
    });
    const settings = await c.run(config(own, 'cart', { schema, defaults: { limit: 1 }, lazy: true }));
    expect([settings.value.limit, settings.state.isSynced]).toEqual([1, false]);
    await c.restart();
    await c.advance(10_000);
    expect([settings.value.limit, settings.state.isSynced]).toEqual([2, true]);
  });

  test('with lazy is followed by a change that the value contains', async () => {
    await using settings = await config(client, 'lazy', { schema, defaults: { limit: 1 }, lazy: true });
    await settings.set('limit', 3, { layer: 'service' });
    expect(settings.value.limit).toBe(3);
  });

  test('ends after timeoutMs, or when its signal is aborted', async () => {
    await using c = await cluster();
    const own = await c.client();
    c.crash(1);
    const controller = new AbortController();
    const began = own.runtime.monotonic();
    const cancelled = config(own, 'cart', { schema, signal: controller.signal }).catch((error: unknown) => error);
    await expect(c.run(config(own, 'cart', { schema, timeoutMs: 300 }))).rejects.toMatchObject({ code: 'deadline-exceeded' });
    expect(own.runtime.monotonic() - began).toBeCloseTo(300, -2);
    controller.abort();
    expect(await c.run(cancelled)).toMatchObject({ code: 'cancelled' });
  });

  test('uses the cache after timeoutMs, if the store is connected and slow', async () => {
    await using c = await cluster();
    const own = await c.client();
    const options = { schema, defaults: { limit: 1 }, cache: join(dir, 'slow.json') };
    await (await c.run(config(own, 'cart', options))).close();
    const slow = Object.assign(own.namespace(''), { state: own.state, view: () => new Promise<never>(() => undefined) });
    const began = own.runtime.monotonic();
    expect((await c.run(config(slow, 'cart', { ...options, timeoutMs: 300 }))).state.isSynced).toBe(false);
    expect(own.runtime.monotonic() - began).toBeCloseTo(300, -2);
  });

  test.each([{ defaults: { limit: 1 } }, { fixed: { limit: 1 } }])(
    'with %j has a signal that later closes the settings',
    async (options) => {
      const controller = new AbortController();
      const settings = await config(client, 'cart', { schema, ...options, signal: controller.signal });
      const completed = new Promise<void>((complete) => settings.status().subscribe({ complete }));
      controller.abort();
      await completed;
      await expect(config(client, 'cart', { schema, ...options, signal: controller.signal })).rejects.toMatchObject({ code: 'cancelled' });
    },
  );

  test.each([
    [{ report: 'yes' }, /report must be/],
    [{ report: { jsonSchema: z.string() } }, /plain object/],
    [{ expand: 1 }, /expand must be/],
    [{ envFile: true }, /envFile must be/],
    [{ secretFiles: ['a'] }, /secretFiles must/],
    [{ secret: 'a' }, /secret must be a list/],
    [{ timeoutMs: -1 }, /timeoutMs must/],
  ])('rejects %j', async (options, cause) => {
    await expect(load(options as object)).rejects.toMatchObject(failure(cause));
  });
});
