// Tests of the export and the import of settings, on each server with its default limits.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { config } from '@conclave/recipes';
import { operations, type SettingsImportOptions } from '@conclave/recipes/operations';
import { prefix } from '@conclave/sdk';
import { captureWarnings, eventually, ScratchDir } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';

const layer = 'conclave/config/1/service/default/cart/';
const yaml = (text: string) => ({ name: 'cart.yaml', text });
const linesOf = (count: number, line: (at: number) => string): string => Array.from({ length: count }, (_, at) => line(at)).join('\n');
const refusal = (code: string, message: RegExp) => ({ code, message: expect.stringMatching(message) });
const limits = z.object({
  limit: z.number().max(100).default(1),
  db: z.object({ host: z.string(), login: z.string() }).partial().optional(),
});

onEveryTarget('the export and import of settings', (target) => {
  let spaces = 0;

  function setUp() {
    const client = target.client.namespace(`import-${spaces++}/`);
    const ops = operations(client, { by: 'ada' });
    return {
      client,
      ops,
      load: (text: string, options?: SettingsImportOptions) => ops.config.import('cart', yaml(text), options),
      exported: async () => (await ops.config.export('cart')).text,
      async start<Schema extends z.ZodType<object>>(schema: Schema) {
        const settings = await config(client, 'cart', { schema, secret: Object.is(schema, limits) ? ['db.login'] : [], report: true });
        onTestFinished(() => settings.close());
        await eventually('the report', () => settings.state.isReported);
        return settings;
      },
    };
  }

  test('is one change with one undo, for 1,000 settings', async () => {
    const { ops, load, exported } = setUp();
    const file = (value: string): string => linesOf(1_000, (at) => `someLongerName${1_000 + at}: ${value}-of-an-ordinary-length-${at}`);
    await load(file('old'));
    const { revision } = await load(file('new'));
    const { changes } = await ops.changes.list({ recordedOnly: true });
    expect(changes.map(({ action, edits }) => [action, edits.length, edits[0]?.hidden])).toEqual(Array(2).fill(['import', 1_000, null]));
    await ops.changes.undo(revision);
    expect(await exported()).toBe(`${file('old')}\n`);
  });

  test.each<[string, string, string, RegExp]>([
    ['a repeated name', 'a.yaml', 'a: 1\na: 2', /^a.yaml, line 2: a name occurs twice: remove/],
    ['a repeated name in JSON', 'a.json', '{"a":1,\r\n"a":2}', /^a.json, line 2: a name occurs twice.*remove/],
    ['two documents', 'a.yaml', 'a: 1\n---\nb: 2', /line 2: a second document/],
    ['an empty file', 'a.yaml', '\n', /is empty/],
    ['a list', 'a.yaml', '- 1', /not a list/],
    ['a large file', 'a.yaml', `a: ${'x'.repeat(2 ** 20)}`, /larger than 1 MiB: split/],
    ['deep brackets', 'a.json', `{"a":\n${'['.repeat(100_000)}`, /line 2: .* more than 100 levels/],
    ['deep lists', 'a.yaml', `a:\n${'- '.repeat(100_000)}1`, /line 2: .* more than 100 levels/],
    ['many names', 'a.yaml', linesOf(10_001, (at) => `a${at}: 1`), /line 10001: .* 10,000 names/],
    ['many aliases', 'a.yaml', `a: &a 1\n${linesOf(101, (at) => `b${at}: *a`)}`, /line 102: .* 100 aliases/],
    [
      'aliases that multiply',
      'a.yaml',
      `a0: &a0 [1]\n${linesOf(30, (at) => `a${at + 1}: &a${at + 1} [*a${at}, *a${at}]`)}`,
      /too many aliases/,
    ],
    ['a text that a comma splits', 'a.yaml', 'db: {password: hunter,2x}', /line 1: a name within/],
    ['a variable as a whole value', 'a.yaml', 'a: pa$$word\nb: $KEY', /line 2: b refers to a variable/],
    ['a required variable', 'a.yaml', `a: Hello \${user}\nb: \${KEY:?is required}`, /line 2: b refers to a variable/],
    ['a command', 'a.yaml', 'a: at $(date)\nb: [$(cat key)]', /line 2: b refers to a variable or a command/],
    ['a mask', 'a.yaml', 'a: 1\ndb:\n  login: (secret)', /line 3: db.login has the mask/],
    ['a masked URL', 'a.json', '{\n"db": "pg://u:***@host"}', /line 2: db has the mask/],
    ['an infinite number', 'a.yaml', 'a: [.inf]', /line 1: a has a value that JSON cannot hold/],
    ['an empty name', 'a.yaml', '"": 1', /line 1: .* name that is empty/],
    ['too many changes', 'a.yaml', linesOf(2_001, (at) => `a${at}: 1`), /can change 2000 settings.*in parts/],
    ['values that the journal would drop', 'a.yaml', `a: ${'x'.repeat(256 * 1_024)}`, /224 KiB.*in parts/],
  ])('refuses %s, and writes nothing', async (_, name, text, message) => {
    const { client, ops } = setUp();
    await expect(ops.config.import('cart', { name, text })).rejects.toMatchObject(refusal('invalid-argument', message));
    expect((await client.list(prefix(''))).count).toBe(0);
  });

  test('names the lines that the schema refuses, unless it is forced', async () => {
    const { load, start } = setUp();
    await start(limits);
    const text = 'db:\n  hots: a\nlimit: 101';
    await expect(load(text)).rejects.toMatchObject(
      refusal('invalid-value', /cart.yaml, line 2: db.hots.*"host".*cart.yaml, line 3: limit/),
    );
    expect((await load(text, { force: true })).warnings).toEqual([expect.stringMatching(/check has failed/)]);
  });

  test.each<[string, z.ZodType]>([
    ['texts', z.string()],
    ['numbers and booleans', z.union([z.number(), z.boolean()])],
    ['anything', z.unknown()],
  ])('gives a schema of %s the values that the option file gives', async (_, type) => {
    using dir = new ScratchDir('import');
    const { load, start, ops } = setUp();
    const text = 'a: no\nb: 1.10\nc: 007\nd: True\ne: 0x1F\nlist: [no, 1.10, 007]\nday: 2030-01-31\n';
    const one = type.optional();
    const schema = z.object({ a: one, b: one, c: one, d: one, e: one, list: z.array(type).optional(), day: z.string().optional() });
    const file = join(dir.path, 'cart.yaml');
    writeFileSync(file, text);
    await using fromFile = await config(setUp().client, 'cart', { schema, file });
    const settings = await start(schema);
    expect((await load(text)).warnings).toEqual([]);
    await eventually('the import', () => settings.value.day !== undefined);
    expect(settings.value).toEqual(fromFile.value);
    expect((await load(text)).settings).toEqual([]);
    const json = await ops.config.export('cart', { format: 'json' });
    expect((await ops.config.import('cart', { name: 'cart.json', text: json.text })).settings).toEqual([]);
  });

  test('warns of doubtful values and of unknown secrets if no process has reported', async () => {
    const { load, exported, ops } = setUp();
    const { warnings } = await load(`a: 007\nc: no\nd: 1.10`);
    expect(warnings.map((text) => text.slice(0, 24))).toEqual(['a: the value has several', 'the values were not chec']);
    expect(await exported()).toBe(`a: 7\nc: no\nd: 1.10\n`);
    expect((await ops.config.export('cart')).warnings).toEqual([expect.stringMatching(/no process has reported which/)]);
    expect((await load('d: 1.1', { preview: true })).settings).toMatchObject([{ old: '1.10', value: '1.1' }]);
  });

  test('neither exports, shows nor prunes a secret, also within an object', async () => {
    const { ops, load, start, client } = setUp();
    await start(limits);
    await ops.config.set('cart', 'db', { host: 'main', login: 'hunter2' });
    expect(await ops.config.export('cart')).toMatchObject({ text: 'db:\n  host: main\n', secrets: ['db.login'], warnings: [] });
    const preview = await load('db: {login: hunter3}', { preview: true });
    expect(preview.settings).toMatchObject([{ path: 'db.login', action: 'change', old: null, value: null, hidden: 'secret' }]);
    const { settings } = await load('limit: 2', { prune: true, overwrite: true });
    expect(settings.map(({ action, path }) => `${action} ${path}`)).toEqual(['delete db.host', 'create limit']);
    expect((await client.get(`${layer}db.login`))?.value).toBe('"hunter2"');
    expect(JSON.stringify((await client.list(prefix('conclave/journal/'))).kvs.map(({ value }) => value))).not.toContain('hunter');
  });

  test('replaces a manual change only with the option overwrite', async () => {
    const { ops, load, client } = setUp();
    await load(linesOf(6, (at) => `a${at}: 1`));
    await ops.config.set('cart', 'a0', 5, { by: 'grace', reason: 'outage' });
    await ops.config.unset('cart', 'a1');
    await client.put(`${layer}a2`, '5');
    await client.delete(`${layer}a3`);
    await ops.changes.undo(await ops.config.set('cart', 'a4', 5));
    const text = linesOf(7, (at) => `a${at}: 2`);
    const { settings } = await load(text, { preview: true });
    const unrecorded = { at: null, by: null };
    const expected = [{ by: 'grace', reason: 'outage' }, { by: 'ada' }, unrecorded, unrecorded, null, null, null];
    expect(settings.map(({ manual }) => manual)).toMatchObject(expected);
    await expect(load(text)).rejects.toMatchObject(refusal('conflict', /a0, a1, a2, a3 was no import/));
    await load(text, { overwrite: true });
    expect((await load(linesOf(7, (at) => `a${at}: 3`))).settings).toHaveLength(7);
  });

  test('refuses a null that the schema forbids, and keeps other nulls and the text "null"', async () => {
    const { load, start } = setUp();
    const settings = await start(z.object({ host: z.string(), proxy: z.string().nullable(), list: z.array(z.string()) }).partial());
    for (const text of ['host:', 'host: ~', '\ufeffhost: null\r\n', '{"host": null}', 'list: [a, null]'])
      await expect(load(text)).rejects.toMatchObject(refusal('invalid-value', /line 1: .*not null/));
    await load('host: "null"\nproxy:');
    await eventually('the import', () => settings.value.host !== undefined);
    expect(settings.value).toEqual({ host: 'null', proxy: null });
  });

  test('refuses a null document only if it would prune something', async () => {
    const { load, ops } = setUp();
    await load('a: 1');
    const json = (text: string) => ({ name: 'a.json', text });
    for (const file of [...['null', '~', '# {}', '\ufeff# a\r\n---\r\n'].map(yaml), json('\tnull\r\n')]) {
      await expect(ops.config.import('cart', file, { prune: true })).rejects.toMatchObject(refusal('invalid-argument', /would delete a:/));
      expect((await ops.config.import('cart', file)).revision).toBe('0');
    }
    expect((await ops.config.import('cart', json('{\r\n\t}'), { prune: true })).settings).toMatchObject([{ action: 'delete' }]);
    expect((await load('null', { prune: true })).revision).toBe('0');
  });

  test('refuses a null that would delete a secret, and names the secrets that pruning keeps', async () => {
    const { load } = setUp();
    expect(await load('db: {host: a, tokenUrl: b}\nlog: {level: c}', { prune: true })).not.toHaveProperty('keptSecrets');
    for (const text of ['db:', 'db:\n  tokenUrl:'])
      await expect(load(text, { overwrite: true })).rejects.toMatchObject(refusal('invalid-argument', /line \d: .*delete db.tokenUrl/));
    expect(await load('log:')).not.toHaveProperty('keptSecrets');
    expect((await load('db: {}', { prune: true, preview: true })).keptSecrets).toEqual(['db.tokenUrl']);
  });

  test('accepts new names with allowNew, and checks everything else', async () => {
    const { load, start } = setUp();
    await start(limits.extend({ strict: z.strictObject({}).optional() }));
    const options = { allowNew: true };
    await expect(load('shipping: a')).rejects.toMatchObject(refusal('invalid-value', /the option allowNew/));
    for (const text of ['shipping: a\nlimit: 101', 'strict: {a: 1}'])
      await expect(load(text, options)).rejects.toMatchObject({ code: 'invalid-value' });
    await expect(load('mail:\n  host:', options)).rejects.toMatchObject(
      refusal('invalid-argument', /line 2: mail.host is new and has no value/),
    );
    const { settings, warnings } = await load('limit: 2\nlimits: 3\nshipping: a\nzone: 007', options);
    expect(settings.map(({ isNew }) => isNew)).toEqual([undefined, true, true, true]);
    expect(warnings).toEqual([expect.stringMatching(/^zone: .*several readings/), expect.stringMatching(/^limits .*mean "limit"/)]);
  });

  test('adopts the manual changes that the file agrees with, without a change in the history', async () => {
    const { ops, load, client } = setUp();
    await load('a: 1\ngone: 1\nraw: 1');
    await ops.config.set('cart', 'a', 5);
    await ops.config.set('cart', 'db', { host: 'x', password: 'hunter2' });
    await client.put(`${layer}raw`, '5');
    const last = await ops.config.unset('cart', 'gone');
    const manual = async () =>
      (await load('a: 9\ndb: {host: z}\ngone: 9\nraw: 9', { preview: true })).settings.flatMap((one) => (one.manual ? one.path : []));
    const copy = 'a: 5\ndb: {host: x}\nraw: 5';
    await load(copy, { prune: true, preview: true });
    await load('a: 5');
    expect(await manual()).toEqual(['db.host', 'gone', 'raw']);
    expect(await load(copy, { prune: true })).toMatchObject({ revision: '0', settings: [] });
    expect(await manual()).toEqual([]);
    expect((await ops.changes.list({ limit: 1, recordedOnly: true })).changes).toMatchObject([{ revision: last.revision, canUndo: true }]);

    const { count } = await client.list(prefix(''));
    await load(copy, { prune: true });
    expect((await client.list(prefix(''))).count).toBe(count);
    const again = await ops.config.set('cart', 'a', 1);
    await client.delete(`${layer}raw`);
    expect(await manual()).toEqual(['a', 'raw']);
    await ops.changes.undo(again);
    expect(await manual()).toEqual(['raw']);
  });

  test('adopts equal values in an import with stages', async () => {
    const { ops, load, start } = setUp();
    await start(limits);
    await ops.config.set('cart', 'limit', 5);
    const run = await ops.trials.startImport('cart', yaml('limit: 5\ndb: {host: a}'), { stages: [1], soakMs: 0 });
    expect((await run.result).outcome).toBe('completed');
    expect((await load('limit: 6')).settings).toMatchObject([{ manual: null }]);
  });

  test('protects and adopts the manual changes of flags too', async () => {
    const { flags } = setUp().ops;
    const load = (text: string) => flags.import('shop', `flags: {${text}}`, { prune: true, protectManual: true });
    await load('dark: true, gone: 1, killed: 1');
    await flags.setPercent('shop', 'dark', 0);
    await flags.remove('shop', 'gone');
    await flags.kill('shop', 'killed');
    const later = 'dark: true, gone: 1, killed: 2';
    await expect(load(later)).rejects.toMatchObject(refusal('conflict', /of dark, gone was no import/));
    expect(await load('dark: {rollout: {percent: 0}}, killed: 1')).toEqual({ revision: '0', differences: [] });
    expect((await load(later)).differences).toHaveLength(3);
  });

  test('refuses a layer that has changed since the preview, also by a deletion of another client', async () => {
    const { load, client } = setUp();
    await load('a: 1\nb: 1');
    const { revision } = await load('a: 2', { preview: true });
    await client.delete(`${layer}b`);
    await expect(load('a: 2', { ifRevision: revision })).rejects.toMatchObject(refusal('conflict', /^b in .* since the preview/));
  });

  test('waits for a running trial, in its layer and in a lower one', async () => {
    const { ops, load, start } = setUp();
    await start(limits);
    const run = await ops.trials.start('cart', { limit: 2 }, { stages: [1], soakMs: 600_000 });
    const runs = refusal('conflict', /already has the trial/);
    await expect(load('db: {host: a}')).rejects.toMatchObject(runs);
    await expect(ops.config.import({ layer: 'shared' }, yaml('limit: 3'))).rejects.toMatchObject(runs);
    expect((await load('limit: 3', { preview: true })).warnings).toEqual([runs.message]);
    await ops.trials.abort('cart');
    await run.result;
  });

  test('counts a trial of a file as an import, also if another operator promotes it', async () => {
    const { ops, load, start, exported } = setUp();
    const settings = await start(limits);
    await ops.config.set('cart', 'db', { host: 'main', login: 'hunter2' });
    const options = { stages: [1], soakMs: 600_000, prune: true };
    await expect(ops.trials.startImport('cart', yaml('limit: 2'), options)).rejects.toMatchObject({ code: 'conflict' });
    const run = await ops.trials.startImport('cart', yaml('limit: 2'), { ...options, overwrite: true });
    await eventually('the trial', () => settings.value.limit === 2);
    expect(settings.value.db).toEqual({ login: 'hunter2' });
    await ops.trials.promote('cart');
    expect((await run.result).outcome).toBe('completed');
    expect(await exported()).toBe('limit: 2\n');
    expect((await load('limit: 3')).settings).toMatchObject([{ manual: null }]);
  });

  test('refuses a trial of more than 50 changes', async () => {
    const planned = setUp().ops.trials.planImport('cart', yaml(linesOf(51, (at) => `a${at}: 1`)), { stages: [1] });
    await expect(planned).rejects.toMatchObject(refusal('invalid-argument', /changes 51 settings.*without stages/));
  });

  // Comes last, because it enables authentication.
  test('writes nothing for a user who may not write the journal, and only warns if it has nothing to write', async () => {
    const { client } = target;
    await client.roles.add('ci');
    await client.roles.grantPermission('ci', { type: 'read', target: prefix('conclave/') });
    await client.roles.grantPermission('ci', { type: 'readwrite', target: prefix(layer) });
    for (const name of ['root', 'ci']) {
      await client.users.add(name, { password: 'secret' });
      await client.users.grantRole(name, name);
    }
    await client.auth.enable();
    const ci = await target.connect({ credentials: { username: 'ci', password: 'secret' }, deadlineMs: 60_000 });
    await expect(operations(ci).config.import('cart', yaml('a: 1'))).rejects.toMatchObject(
      refusal('permission-denied', /conclave\/journal/),
    );
    expect((await ci.list(prefix(layer))).count).toBe(0);

    using warnings = captureWarnings();
    await ci.put(`${layer}a`, '1');
    expect((await operations(ci).config.import('cart', yaml('a: 1'))).revision).toBe('0');
    await expect.poll(() => warnings.codes()).toContain('CONCLAVE_CHANGE_NOT_RECORDED');
  });
});
