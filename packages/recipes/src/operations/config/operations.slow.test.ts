import { type Config, type ConfigOptions, config } from '@conclave/recipes';
import { type Operations, operations } from '@conclave/recipes/operations';
import { type Feed, type Namespace, prefix } from '@conclave/sdk';
import { captureWarnings, eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { z } from 'zod';

const schemaUpTo = (max: number) =>
  z
    .object({
      http: z.object({ timeoutMs: z.number().positive().max(max), retries: z.number().default(2), name: z.string().optional() }),
      pool: z.object({ min: z.number(), max: z.number() }),
      db: z.object({ host: z.string(), login: z.string().default('dev hunter2') }).optional(),
    })
    .refine(({ pool }) => pool.min <= pool.max, { path: ['pool', 'min'], message: 'must not be above max' });
const schema = schemaUpTo(1_000);
const defaults = { http: { timeoutMs: 100 }, pool: { min: 1, max: 10 } };
const root = 'conclave/config/1';
const cart = `${root}/service/default/cart`;
const failure = (code: string, text: RegExp) => ({ code, message: expect.stringMatching(text) });

onEveryTarget('the operations on settings', (target) => {
  let store: Namespace;
  let ops: Operations;
  let warnings: ReturnType<typeof captureWarnings>;
  const opened: Config<unknown>[] = [];

  beforeEach(() => {
    store = target.namespace;
    ops = operations(store, { by: 'ada' });
    warnings = captureWarnings();
  });
  afterEach(async () => {
    for (const one of opened.splice(0)) await one.close();
    warnings[Symbol.dispose]();
    vi.unstubAllEnvs();
  });

  async function open(options: Partial<ConfigOptions> = {}, service = 'cart', client = store): Promise<Config<z.infer<typeof schema>>> {
    const settings = await config(client, service, { schema, defaults, report: true, ...options } as ConfigOptions<typeof schema>);
    opened.push(settings);
    await eventually('the process has reported', () => settings.state.isReported !== false);
    return settings;
  }

  async function until<T>(feed: Feed<T>, holds: (value: T) => boolean): Promise<T> {
    for await (const value of feed) if (holds(value)) return value;
    throw new Error('the feed has ended');
  }

  const textBelow = async (start: string): Promise<string> => (await store.list(prefix(start))).kvs.map(({ value }) => value).join('\n');

  test('list the services, and show their settings with all layers', async () => {
    vi.stubEnv('CART_MAX', '20');
    await open({ environment: 'prod', instance: 'a/1', env: { CART_MAX: 'pool.max' } });
    const prod = { service: 'cart', environment: 'prod' };
    await ops.config.set({ layer: 'shared' }, 'http.timeoutMs', 200);
    const { revision } = await ops.config.set(prod, 'http.timeoutMs', 500, { reason: 'slow backend' });
    await ops.config.set({ ...prod, instance: 'a/1' }, 'http.timeoutMs', 700);
    await store.put(`${root}/service/prod/cart/http.name`, '12345');
    await store.put(`${root}/service/test/mail/limit`, '1');
    const list = await ops.config.list();
    const shown = await ops.config.get(prod);
    const why = await ops.config.why(prod, 'http.timeoutMs');
    expect(list).toMatchObject({ sharedSettings: 1, environments: [{ environment: 'prod' }, { environment: 'test' }], problems: [] });
    expect(list.services).toEqual([
      { ...prod, settings: 2, instances: ['a/1'], hasSchema: true, processes: 1, refusing: 0 },
      { service: 'mail', environment: 'test', settings: 1, instances: [], hasSchema: false, processes: 0, refusing: 0 },
    ]);
    expect(shown.settings.map(({ path, value, origins }) => [path, value, ...origins.map(({ layer }) => layer)])).toEqual([
      ['http.name', '12345', 'service'],
      ['http.retries', 2, 'schema'],
      ['http.timeoutMs', 500, 'service', 'shared', 'defaults'],
      ['pool.max', 20, 'env', 'defaults'],
      ['pool.min', 1, 'defaults'],
    ]);
    expect(why.origins[0]).toMatchObject({ value: 500, revision, by: 'ada', reason: 'slow backend', at: expect.stringMatching(/Z$/) });
    expect(why.exceptions).toMatchObject([{ instance: 'a/1', process: { pid: process.pid }, origin: { layer: 'instance', value: 700 } }]);
    expect((await ops.config.why({ subject: 'instance/prod/cart/a%2F1' }, 'http')).value).toEqual({
      name: '12345',
      retries: 2,
      timeoutMs: 700,
    });
    const all = [list, shown, why, await ops.config.history(prod), await ops.config.progress(prod), await ops.config.check(prod, 'a', 1)];
    expect(JSON.parse(JSON.stringify(all))).toStrictEqual(all);
    expect(warnings.codes()).toEqual([]);
  });

  test('follow each answer', async () => {
    const { config: live } = ops;
    await live.set('cart', 'limit', 1);
    const answers = Promise.all([
      until(live.watch(), ({ services }) => services[0]?.settings === 2),
      until(live.watchOne('cart'), ({ settings }) => settings.length === 2),
      until(live.watchWhy('cart', 'other'), ({ value }) => value === 2),
      until(live.watchHistory('cart'), ({ changes }) => changes.length === 2),
    ]);
    const changed = await live.set('cart', 'other', 2);
    expect((await live.progress('cart', { revision: changed })).total).toBe(0);
    expect((await live.list({ prefix: 'ca' })).services).toHaveLength(1);
    expect((await live.list({ name: 'ca' })).services).toEqual([]);
    expect((await answers)[3].changes[0]).toMatchObject({ subject: 'service/default/cart', edits: [{ name: 'other', value: '2' }] });
  });

  test('check a change against every running version, and against the latest one when none runs', async () => {
    expect(await ops.config.check('cart', 'http.timeoutMs', 'soon')).toMatchObject({ isValid: true, isChecked: false });
    const strict = await open();
    const wide = await open({ schema: schemaUpTo(5_000) });
    const { services } = await ops.config.check('cart', 'http.timeoutMs', 2_000);
    expect(services.map(({ result }) => result).sort()).toEqual(['invalid', 'valid']);
    await expect(ops.config.set('cart', 'http.timeoutMs', 2_000)).rejects.toMatchObject(
      failure('invalid-value', /http\.timeoutMs \(cart in default\): the value is greater than 1000/),
    );
    await expect(ops.config.set('cart', 'http.timeoutMs', 0)).rejects.toMatchObject(failure('invalid-value', /must be greater than 0/));
    await expect(ops.config.set('cart', 'http.timeoutMS', 1)).rejects.toMatchObject(failure('invalid-value', /did you mean "timeoutMs"/));
    await expect(ops.config.set('cart', 'db.login', 'a')).rejects.toMatchObject(failure('invalid-value', /db\.host.*missing/));
    expect((await store.list(prefix(`${cart}/`))).kvs).toEqual([]);
    await strict.close();
    await wide.close();
    await until(ops.config.watchProgress('cart'), ({ total }) => total === 0);
    expect(await ops.config.set('cart', 'http.timeoutMs', 2_000)).toMatchObject({ isChecked: true });
    expect(await ops.config.check('cart', 'http.timeoutMs', 6_000)).toMatchObject({ isValid: false, isChecked: true });
    expect(await ops.config.set('cart', 'http.timeoutMs', 6_000, { force: true })).toMatchObject({ isChecked: false });
    // An invalid setting blocks no other one, and is not replaced by another invalid value.
    expect(await ops.config.check('cart', 'pool.max', 5)).toMatchObject({ isValid: true });
    expect(await ops.config.check('cart', 'http.timeoutMs', 7_000)).toMatchObject({ isValid: false });
    expect((await ops.config.get('cart')).issues).toMatchObject([{ path: 'http.timeoutMs' }]);
  });

  test('check a wide layer against each service that it affects', async () => {
    await open({ environment: 'prod' });
    await open({ environment: 'test', schema: schemaUpTo(300) }, 'mail');
    const check = (layer: 'shared' | 'environment', path: string) => ops.config.check({ layer, environment: 'prod' }, path, 500);
    expect(await check('environment', 'http.timeoutMs')).toMatchObject({ isValid: true, isChecked: true, services: [{ service: 'cart' }] });
    expect(await check('shared', 'http.timeoutMs')).toMatchObject({
      isValid: false,
      services: [{ result: 'valid' }, { result: 'invalid' }],
    });
    expect(await check('shared', 'forOthers')).toMatchObject({ isValid: true, isChecked: false });
    await store.put(`${root}/service/test/mail/http.timeoutMs`, '200');
    expect(await check('shared', 'http.timeoutMs')).toMatchObject({ isValid: true, isChecked: true });
    await store.put(`${root}/service/prod/silent/limit`, '1');
    expect(await check('shared', 'http.timeoutMs')).toMatchObject({
      isValid: true,
      isChecked: false,
      services: [{}, {}, { result: 'unchecked' }],
    });
  });

  test('tell how far a change has come, and who refuses it why', async () => {
    await open({ instance: 'a' });
    await open({ instance: 'b', defaults: { ...defaults, pool: { min: 1, max: 3 } } });
    const refused = await ops.config.set('cart', 'pool.min', 5);
    const progress = await ops.config.wait('cart', { revision: refused.revision });
    expect([refused.isChecked, progress]).toMatchObject([true, { total: 2, accepted: 1, refused: 1, lagging: 0, isComplete: false }]);
    expect(progress.processes.filter(({ state }) => state === 'refused')).toMatchObject([
      { instance: 'b', process: { pid: process.pid }, issues: [{ path: 'pool.min', reason: 'must not be above max' }] },
    ]);
    expect((await ops.config.why('cart', 'pool.min')).origins[0]?.refusedBy).toBe(1);
    const later = await ops.config.set({ service: 'cart', instance: 'a' }, 'http.name', 'shop');
    expect(await ops.config.wait('cart', { revision: later.revision })).toMatchObject({ accepted: 2, isComplete: true });
    expect(await ops.config.progress('cart')).toMatchObject({ refused: 1 });
    await store.delete(`${cart}/pool.min`);
    expect(await until(ops.config.watchProgress('cart'), ({ isComplete }) => isComplete)).toMatchObject({ accepted: 2 });
    await expect(ops.config.wait('cart', { revision: 10 ** 9 })).rejects.toMatchObject({ code: 'future-revision' });
    expect(await ops.config.wait('unheard')).toMatchObject({ total: 0, isComplete: false });
  });

  test('count a refused change as accepted once another one has made it valid', async () => {
    await open();
    const { revision } = await ops.config.set('cart', 'pool.min', 50);
    expect(await ops.config.wait('cart', { revision })).toMatchObject({ refused: 1 });
    await ops.config.wait('cart', { revision: (await ops.config.set('cart', 'pool.max', 60)).revision });
    expect(await ops.config.progress('cart', { revision })).toMatchObject({ isComplete: true });
  });

  test('show a refused deletion, and a refusal of a process that starts later', async () => {
    await ops.config.set('cart', 'db', { host: 'a' });
    await ops.config.set('cart', 'db.login', 'b');
    await open();
    const { revision } = await store.delete(`${cart}/db`);
    expect((await ops.config.wait('cart', { revision })).processes).toMatchObject([{ state: 'refused', issues: [{ path: 'db.host' }] }]);
    await ops.config.set('cart', 'db.host', 'c');
    const bad = await ops.config.set('cart', 'pool.min', 50);
    await eventually('the copy', async () => (await store.list(prefix('conclave/last-good/'))).count > 0);
    await open();
    expect(await ops.config.wait('cart', { revision: bad.revision })).toMatchObject({ total: 2, refused: 2 });
    expect((await ops.config.list()).services).toMatchObject([{ refusing: 2 }]);
  });

  test('record who, when and why, and undo a change after a compaction', async () => {
    const settings = await open();
    const good = await settings.set('pool.max', 20, { layer: 'service', by: 'bob', reason: 'sale' });
    expect(settings.why('pool.max')).toMatchObject({ by: 'bob', reason: 'sale', at: expect.stringMatching(/Z$/) });
    await ops.config.set('cart', 'pool', { max: 30 }, { reason: 'more' });
    const back = await settings.rollBack(good, { layer: 'service', by: 'eve', reason: 'too much' });
    const own = await settings.history();
    await store.compact((await store.put('other', '')).revision);
    const sorted = (changes: typeof own) =>
      changes.toSorted((one, other) => one.path.localeCompare(other.path)).map((one) => ({ ...one, at: typeof one.at }));
    expect(sorted(await settings.history())).toEqual(sorted(own));
    expect(own.at(-1)).toMatchObject({ path: 'pool.max', value: 20, by: 'bob', reason: 'sale', at: expect.any(String) });
    const undone = await ops.changes.undo(back, { reason: 'fine after all' });
    await ops.config.wait('cart', undone);
    expect(settings.value.pool.max).toBe(30);
    expect((await ops.config.history('cart')).changes.map(({ action, by, reason }) => [action, by, reason])).toEqual([
      ['undo', 'ada', 'fine after all'],
      ['roll-back', 'eve', 'too much'],
      ['set', 'ada', 'more'],
      ['set', 'bob', 'sale'],
    ]);
    await expect(ops.changes.undo(good)).rejects.toMatchObject({ code: 'conflict' });
  });

  test('refuse an undo that the schema refuses, a lost update, and a misspelt name', async () => {
    await store.put(`${root}/service/prod/cart/http.timeoutMs`, '9000');
    const prod = { service: 'cart', environment: 'prod' };
    const seen = (await ops.config.get(prod)).revision;
    const { revision } = await ops.config.set(prod, 'http', { timeoutMs: 1 }, { ifRevision: seen });
    await open({ environment: 'prod', instance: 'cart-7' });
    const attempts: [() => Promise<unknown>, string, RegExp][] = [
      [() => ops.changes.undo(revision), 'invalid-value', /greater than 1000/],
      [() => ops.config.unset(prod, 'http', { ifRevision: seen }), 'conflict', /by ada/],
      [() => ops.config.unset(prod, 'http.timeoutMs'), 'invalid-argument', /a part of the value of http/],
      [() => ops.config.unset(prod, 'htpp'), 'invalid-argument', /did you mean "http"/],
      [() => ops.config.set({ ...prod, service: 'crat' }, 'a', 1), 'invalid-argument', /did you mean "cart"/],
      [() => ops.config.get({ ...prod, environment: 'prdo' }), 'invalid-argument', /did you mean "prod"/],
      [() => ops.config.progress({ ...prod, instance: 'cart-8' }), 'invalid-argument', /did you mean "cart-7"/],
      [() => ops.config.history('cart'), 'invalid-argument', /only in "prod"/],
      [() => ops.config.why(prod, 'http.timeoutMS'), 'invalid-argument', /did you mean "timeoutMs"/],
      [() => ops.config.set({ environment: 'prod' }, 'a', 1), 'invalid-argument', /name a service/],
      [() => ops.config.set(prod, 'a', undefined), 'invalid-argument', /call unset/],
      [() => ops.config.set(prod, 'a', '', { isText: true }), 'invalid-argument', /empty/],
      [() => ops.config.set(prod, 'a', 1, { forse: true } as object), 'invalid-argument', /did you mean "force"/],
    ];
    for (const [attempt, code, cause] of attempts) await expect(attempt()).rejects.toMatchObject(failure(code, cause));
    expect((await ops.config.history(prod)).changes[0]?.revision).toBe(revision);
    await ops.config.unset(prod, 'http');
    expect((await ops.config.why(prod, 'http.timeoutMs')).value).toBe(100);
  });

  test('keep secrets out of reports, answers and the journal, whoever writes them', async () => {
    vi.stubEnv('CART_NAME', 'hunter2');
    await open({
      secret: ['db.login'],
      env: { CART_NAME: 'http.name' },
      defaults: { ...defaults, db: { host: 'pg://a:hunter2@b', login: 'hunter2' } },
    });
    expect(await textBelow('conclave/')).not.toContain('hunter2');
    const other = await open({ report: false, schema: z.any(), secret: ['smtp.login'] }, 'mail');
    await other.set('db.login', 'hunter2', { layer: 'shared' });
    await other.set('smtp.login', 'hunter2', { layer: 'service' });
    await ops.config.set('mail', 'smtp.login', 'new hunter2');
    await ops.config.set('mail', 'api', { maxTokens: 5, list: [{ apiKey: 'hunter2' }] });
    const { revision } = await ops.config.set('cart', 'db', { host: 'b', login: 'second hunter2' });
    await store.put(`${root}/service/default/mail/dbPassword`, 'hunter2');
    const answers = await Promise.all(
      ['cart', 'mail'].flatMap((name) => [ops.config.get(name), ops.config.why(name, 'db'), ops.config.history(name)]),
    );
    expect(JSON.stringify([answers, await ops.changes.list(), await textBelow('conclave/journal/')])).not.toContain('hunter2');
    expect((await ops.config.get('mail')).settings.filter(({ hidden }) => hidden === null)).toMatchObject([
      { path: 'api.maxTokens', value: 5 },
    ]);
    expect(await ops.config.why('cart', 'db.login', { reveal: true })).toMatchObject({ value: 'second hunter2', hidden: null });
    await store.put('app/token', 'hunter2');
    const { kvs } = await store.list(prefix(''));
    expect((await ops.config.findSecrets(kvs)).keys).toEqual(kvs.filter(({ value }) => value.includes('hunter2')).map(({ key }) => key));
    const undone = await ops.changes.undo(revision);
    expect((await ops.config.why('cart', 'db.login', { reveal: true })).value).toBe('hunter2');
    await store.compact(BigInt(undone.revision));
    await expect(ops.changes.undo(undone.revision)).rejects.toMatchObject({ code: 'compacted' });
  });

  test('hide a report that has a value which an operator has declared secret, also from outside of its namespace', async () => {
    await open({ schema: z.any(), defaults: { signing: 'hunter2' } });
    await ops.config.set('cart', 'signing', 'second hunter2', { secret: true });
    const { kvs } = await target.client.list(prefix(target.space));
    const withSecret = kvs.filter(({ value }) => value.includes('hunter2')).map(({ key }) => key);
    expect(withSecret).toHaveLength(3);
    expect((await operations(target.client).config.findSecrets(kvs)).keys).toEqual(withSecret);
  });

  test('hide secrets by their names, by the reports of other environments, and by the option secret', async () => {
    const settings = await open({ schema: z.any(), secret: ['sign'] });
    const prod = { service: 'cart', environment: 'prod' };
    await ops.config.set('cart', 'password', 'hunter2');
    await settings.set('apiKey', 'hunter2', { layer: 'service' });
    await store.put(`${cart}/db.passwd`, 'hunter2');
    await ops.config.set(prod, 'sign', 'hunter2');
    await ops.config.set({ layer: 'environment', environment: 'prod' }, 'sign', 'hunter2');
    await ops.config.set({ service: 'mail', instance: 'a' }, 'smtp.login', 'hunter2', { secret: true });
    await ops.config.unset({ service: 'mail', instance: 'a' }, 'smtp');
    await ops.config.set({ service: 'mail', environment: 'prod' }, 'smtp', { login: 'hunter2' });
    await ops.config.set({ layer: 'shared' }, 'seed', 'hunter2', { secret: true });
    await ops.config.set('mail', 'seed', 'hunter2');
    await ops.config.set('mail', 'sign', 'Yours, Ada');
    const targets = ['cart', prod, 'mail', { service: 'mail', environment: 'prod' }];
    const answers = await Promise.all(targets.flatMap((one) => [ops.config.get(one), ops.config.history(one)]));
    const journal = await textBelow('conclave/journal/');
    expect(JSON.stringify([answers, await ops.changes.list(), journal])).not.toContain('hunter2');
    expect([journal.includes('Yours, Ada'), journal.includes('/secret/')]).toEqual([true, false]);
    expect(await settings.history(3)).toMatchObject([{ path: 'seed' }, { value: 'hunter2' }, { path: 'apiKey', value: 'hunter2' }]);
  });

  test('refuse a target that is spelt out as the name of a service', async () => {
    await ops.config.set({ service: 'cart', environment: 'prod' }, 'limit', 1);
    const meant = {
      'prod/cart': { environment: 'prod', service: 'cart' },
      'cart/prod': { environment: 'prod', service: 'cart' },
      'test/mail/a': { environment: 'test', service: 'mail', instance: 'a' },
      'service/prod/cart': { subject: 'service/prod/cart' },
      shared: { subject: 'shared' },
      prod: { layer: 'environment', environment: 'prod' },
    };
    for (const [name, one] of Object.entries(meant))
      await expect(ops.config.set(name, 'limit', 2)).rejects.toThrow(`did you mean the target ${JSON.stringify(one)}?`);
    await expect(ops.config.get('prod/cart')).rejects.toMatchObject({ code: 'invalid-argument' });
    expect((await ops.config.get('team/mail')).settings).toEqual([]);
    await ops.config.set('team/mail', 'limit', 1, { force: true });
    await ops.config.set('team/mail', 'limit', 2);
    expect((await ops.config.list()).services).toMatchObject([{ service: 'team/mail' }, { service: 'cart' }]);
  });

  test('confirm only a revision that affects the target', async () => {
    await open();
    const overwritten = await ops.config.set({ layer: 'shared' }, 'pool.max', 20);
    await ops.config.set({ layer: 'shared' }, 'pool.max', 30);
    const put = await store.put(`${cart}/pool.min`, '2');
    const deleted = await store.delete(`${cart}/pool.min`);
    const other = await ops.config.set('mail', 'limit', 1);
    const refusal = failure('invalid-argument', /changed no setting that affects service\/default\/cart/);
    await expect(ops.config.wait('cart', { revision: other.revision })).rejects.toMatchObject(refusal);
    await expect(until(ops.config.watchProgress('cart', { revision: other.revision }), () => true)).rejects.toMatchObject(refusal);
    const confirm = async (changes: readonly { revision: string | bigint }[]): Promise<void> => {
      for (const { revision } of changes) expect(await ops.config.wait('cart', { revision })).toMatchObject({ isComplete: true });
    };
    await confirm([overwritten, put, deleted, await ops.config.unset('cart', 'http.name')]);
    await store.compact(deleted.revision);
    await confirm([overwritten, put, deleted]);
  });

  test('name the nearest path for a removal, and do nothing for a known one that is not set', async () => {
    await open();
    await expect(ops.config.unset('cart', 'http.retires')).rejects.toMatchObject(failure('invalid-argument', /mean "http.retries"/));
    await expect(ops.config.check({ layer: 'shared' }, 'htpp.name', undefined)).rejects.toThrow('mean "http.name"');
    await ops.config.set({ layer: 'shared' }, 'limit', 1);
    await expect(ops.config.unset('mail', 'limti')).rejects.toThrow('mean "limit"');
    const { revision } = await ops.config.set('cart', 'http.names', 'a', { force: true });
    expect((await ops.config.wait('cart', { revision })).processes).toMatchObject([
      { state: 'accepted', issues: [{ path: 'http.names' }] },
    ]);
    await ops.config.unset('cart', 'http.name');
    await ops.config.unset('cart', 'http.retires', { force: true });
    expect((await ops.config.history('cart')).changes[0]?.revision).toBe(revision);
    await ops.config.unset('cart', 'http.names');
    expect(await ops.config.unset('cart', 'http.names')).toMatchObject({ whyUnchecked: 'there was nothing to change' });
  });

  test('list the keys that have no effect as problems', async () => {
    const stray = ['services/prod/cart/mode', 'service/prod/mode', 'service/prod/cart/a/b', 'shared', 'secret/cart/a'];
    const keys = [...stray.map((rest) => `${root}/${rest}`), 'conclave/config/shared/mode'];
    for (const key of [...keys, 'conclave/config/2/shared/mode']) await store.put(key, '1');
    await ops.config.set('mail', 'login', 'a', { secret: true });
    const { problems } = await ops.config.list();
    expect(problems.map(({ key }) => key)).toEqual(keys.toSorted());
    expect(problems.find(({ key }) => key === keys[0])?.message).toContain('did you mean "service"');
  });

  test('report damaged keys as problems, and go on', async () => {
    const deep = `${'['.repeat(5_000)}${']'.repeat(5_000)}`;
    const damaged = {
      [`${cart}/empty`]: '',
      [`${cart}/deep`]: `${'['.repeat(500)}${']'.repeat(500)}`,
      [`${cart}/${'a.'.repeat(5_000)}a`]: '1',
      [`${cart}/huge`]: 'x'.repeat(1_000_000),
      [`${root}/process/default/cart/a`]: 'null',
      [`${root}/process/default/cart/b`]: deep,
      [`${root}/process/default/cart/c`]: '{"version":"v","keys":1,"revision":"x"}',
      [`${root}/schema/default/cart/a`]: '{"schema":[],"layers":[]}',
      [`${root}/schema/default/cart/b`]: '{"schema":{"$ref":"other.json"},"layers":[]}',
    };
    const harmless = {
      [`${cart}/__proto__.a`]: '1',
      [`${cart}/__proto__.a/note/by`]: 'null',
      [`${root}/secret/%zz`]: '',
      [`${root}/service/%zz/a/b`]: '1',
    };
    for (const [key, value] of Object.entries({ ...damaged, ...harmless })) await store.put(key, value);
    const { settings, problems } = await ops.config.get('cart');
    expect(problems.map(({ key }) => key).sort()).toEqual(Object.keys(damaged).sort());
    expect(settings).toMatchObject([{ path: '__proto__.a', value: 1 }]);
    expect((await ops.config.list()).services).toHaveLength(1);
    expect(await ops.config.set('cart', 'limit', 1)).toMatchObject({ isChecked: false });
    expect(({} as { a?: unknown }).a).toBeUndefined();
  });

  test('work for a user with permissions for the four layers alone', async () => {
    const { client: admin, space } = target;
    for (const name of ['root', 'app']) {
      await admin.roles.add(name);
      await admin.users.add(name, { password: 'secret' });
      await admin.users.grantRole(name, name);
    }
    const grant = (start: string) => admin.roles.grantPermission('app', { type: 'readwrite', target: prefix(`${space}${start}/`) });
    for (const layer of ['shared', 'environment/default', 'service/default/cart', 'instance/default/cart/a'])
      await grant(`${root}/${layer}`);
    await admin.auth.enable();
    // The shared client has no credentials, and may still be saving the copy of an earlier test.
    const codes = new Set<unknown>();
    const warn = ({ code }: { code?: unknown }): void => void (code !== undefined && codes.add(code));
    const log = { debug() {}, info() {}, warn, error: warn };
    const as = (username: string) => target.connect({ namespace: space, credentials: { username, password: 'secret' }, log });
    try {
      const app = await as('app');
      const settings = await open({ report: false, instance: 'a' }, 'cart', app);
      await settings.set('pool.max', 20, { layer: 'service', reason: 'sale' });
      expect([settings.why('pool.max'), await settings.history()]).toMatchObject([{ reason: 'sale' }, [{ value: 20, reason: 'sale' }]]);
      const limited = operations(app).config;
      const whyUnchecked = expect.stringMatching(/lacks read permission for .*conclave\/config\/1\/schema\/default\/cart\//);
      expect(await limited.set('cart', 'pool.max', 30)).toMatchObject({ isChecked: false, whyUnchecked });
      expect((await limited.check('cart', 'pool.max', 'a')).services).toMatchObject([{ issues: [{ reason: whyUnchecked }] }]);
      expect((await limited.list()).problems.map(({ key }) => key)).not.toContain('conclave/config/');
      const { settings: shown, problems } = await limited.get('cart');
      expect([shown, new Set(problems.map(({ code }) => code))]).toMatchObject([[{ value: 30 }], new Set(['permission-denied'])]);
      await expect(limited.set('mail', 'limit', 1)).rejects.toMatchObject({ code: 'permission-denied' });
      await using reporting = await config(app, 'cart', { schema, defaults, report: true });
      await eventually('the process warns', () => codes.has('CONCLAVE_NOT_REPORTED'));
      expect([reporting.value.pool.max, reporting.state.isReported]).toEqual([30, false]);
      expect(codes).toEqual(new Set(['CONCLAVE_CHANGE_NOT_RECORDED', 'CONCLAVE_CHANGE_NOT_CHECKED', 'CONCLAVE_NOT_REPORTED']));
      await limited.set('cart', 'http.name', 'hunter2', { secret: true });
      expect(await limited.why('cart', 'http.name')).toMatchObject({ hidden: 'secret' });
      await eventually('the operations warn', () => codes.has('CONCLAVE_SECRET_NOT_SHARED'));
    } finally {
      await (await as('root')).auth.disable();
    }
  });
});
