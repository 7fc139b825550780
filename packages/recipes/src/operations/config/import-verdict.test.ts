// Tests of the imports of a pipeline, in virtual time.
import { type ConfigOptions, config } from '@conclave/recipes';
import { operations, type SettingsImportOptions } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { expect, onTestFinished, test, vi } from 'vitest';
import { z } from 'zod';

const currency = z.string().refine((code) => code !== 'YEN', 'no such currency');
const price = z.object({ amount: z.number(), currency, password: z.string().optional(), note: z.string().optional() });
const euros = 'amount: 10\ncurrency: EUR';
const yen = 'amount: 1600\ncurrency: YEN';
const corrected = 'amount: 1600\ncurrency: JPY';
const prune = { prune: true };
const failure = (message: RegExp, code = 'not-accepted') => ({ code, message: expect.stringMatching(message) });

async function setUp(first = euros) {
  const c = await cluster({ size: 1 });
  onTestFinished(() => c[Symbol.asyncDispose]());
  const ops = operations(await c.client(), { by: 'ci' });
  const begin = (text: string, options?: SettingsImportOptions, service = 'cart') =>
    ops.config.import(service, { name: 'cart.yaml', text }, { wait: true, ...options });
  const load = (...given: Parameters<typeof begin>) => c.run(begin(...given));
  let pid = 0;
  await load(first);
  return {
    c,
    ops,
    begin,
    load,
    stored: async () => (await c.run(ops.config.export('cart'))).text.trim(),
    async start(schema: z.ZodType<object> = price, options: Partial<Omit<ConfigOptions<typeof schema>, 'schema'>> = {}) {
      const client = await c.client({ log: false, identity: { application: 'cart', host: 'web', pid: ++pid } });
      const settings = await c.run(config(client, 'cart', { schema, report: true, ...options }));
      const seen: object[] = [];
      settings.select((value) => value).subscribe((value) => seen.push(value));
      await c.advance(500);
      return { client, settings, seen };
    },
  };
}

/** Returns a schema whose answer to the amount 1600 waits for `answer`. */
function hesitant() {
  let answer = (): void => undefined;
  const answered = new Promise<boolean>((resolve) => {
    answer = () => resolve(true);
  });
  return { schema: price.extend({ amount: z.number().refine(async (amount) => amount !== 1600 || (await answered)) }), answer };
}

test('takes back a change that all refuse, with its secrets and new keys, and accepts the correction', async () => {
  const { load, start, stored } = await setUp(`${euros}\npassword: a`);
  const { seen } = await start();
  await start();
  for (const _ of [1, 2])
    await expect(load(`${yen}\npassword: hunter2\nnote: x`)).rejects.toMatchObject(failure(/pid 2.*no such currency.*taken back/));
  expect(await stored()).toBe(euros);
  expect((await start()).seen).toEqual(seen);
  expect(await load(`${corrected}\npassword: c\nnote: x`)).toMatchObject({ warnings: [], progress: { accepted: 3 } });
  expect(seen).toHaveLength(2);
});

test('protects a manual change again after taking back its replacement', async () => {
  const { c, ops, load, start } = await setUp();
  await start();
  await c.run(ops.config.set('cart', 'amount', 5, { by: 'ada' }));
  await expect(load(yen, { overwrite: true })).rejects.toMatchObject(failure(/taken back/));
  expect((await load(corrected, { preview: true })).settings).toMatchObject([{ manual: { by: 'ada' } }, { manual: null }]);
  await load('amount: 5');
  await expect(load(yen)).rejects.toMatchObject(failure(/taken back/));
  await load(corrected);
});

test.each([
  ['accepts it', price.extend({ currency: z.string() }), /1 of 2 processes accepted it.*stays/],
  ['does not answer', hesitant().schema, /no answer came in time from cart on web, pid 2.*stays/],
])('leaves a refused change if another process %s', async (_, schema, message) => {
  const { load, start, stored } = await setUp();
  await start();
  await start(schema);
  await expect(load(yen)).rejects.toMatchObject({ ...failure(message), outcome: 'applied' });
  expect(await stored()).toBe(yen);
});

test.each([
  ['refused', 'currency', yen, /currency was changed again.*stays/],
  ['accepted', 'currency', corrected, /currency was changed again.*stays/],
  ['refused', 'note', yen, /taken back/],
])('keeps a change that follows an import which is %s: %s', async (_, path, text, message) => {
  const { c, ops, begin, start, stored } = await setUp();
  const { schema, answer } = hesitant();
  await start(schema);
  const ended = begin(text).catch((error: unknown) => error);
  await c.advance(10_000);
  await c.run(ops.config.set('cart', path, 'USD'));
  answer();
  expect(await c.run(ended)).toMatchObject(failure(message));
  expect(await stored()).toContain(`${path}: USD`);
});

test('fails if all processes end after the write', async () => {
  const { c, begin, start } = await setUp();
  const { client } = await start(hesitant().schema);
  const ended = begin(corrected).catch((error: unknown) => error);
  await c.advance(10_000);
  c.crash(client);
  expect(await c.run(ended)).toMatchObject(failure(/stopped reporting/));
});

test('fails for an earlier refusal until the file corrects it, and never causes a mix', async () => {
  const { c, ops, load, start } = await setUp();
  const { seen } = await start();
  await load(`${yen}\npassword: hunter2`, { wait: false });
  await c.advance(1_000);
  await expect(load(yen)).rejects.toMatchObject({ ...failure(/stored settings are refused.*no such currency/), outcome: 'not-applied' });
  const text = 'amount: 1700\ncurrency: YEN\npassword: hunter2';
  await expect(load(text)).rejects.toMatchObject(failure(/stays in the store/));
  expect((await start()).seen).toEqual(seen);
  const trial = await c.run(
    ops.trials.startImport('cart', { name: 'cart.yaml', text: `${text}\nnote: x` }, { wait: true, stages: [1], soakMs: 0 }),
  );
  expect((await c.run(trial.result)).outcome).toBe('failed');
  expect(seen).toHaveLength(1);
  await load(`${corrected}\npassword: hunter2`);
  await load(`${corrected}\npassword: hunter3`);
});

test('passes if the file corrects a refusal through another setting', async () => {
  const { load, start } = await setUp('min: 1\nmax: 5');
  const { settings } = await start(z.object({ min: z.number(), max: z.number() }).refine(({ min, max }) => min < max));
  await load('min: 7\nmax: 5', { wait: false });
  await load('min: 7\nmax: 9');
  expect(settings.value).toEqual({ min: 7, max: 9 });
});

test('passes if the refused setting has left the file', async () => {
  const { load, start, stored } = await setUp();
  await start(price.extend({ retries: z.number().default(1) }));
  await load(`${euros}\nretries: many`, { wait: false, force: true });
  await load(euros, prune);
  expect(await stored()).toBe(euros);
});

test('fails for a refused deletion, also for an earlier one', async () => {
  const { load, start } = await setUp(`${euros}\nnote: x`);
  await start(price.refine(({ note }) => note !== undefined));
  await expect(load(euros, prune)).rejects.toMatchObject(failure(/taken back/));
  await load(euros, { ...prune, wait: false });
  await expect(load(euros, prune)).rejects.toMatchObject(failure(/stored settings are refused/));
});

test.each([
  ['with', {}],
  ['without', { report: { jsonSchema: null } }],
])('keeps the real setting beside a typo, %s a JSON Schema', async (_, options) => {
  const { load, start, stored } = await setUp(`${euros}\nnote: x`);
  await start(price, options);
  const typo = `${euros}\nnoet: y`;
  await expect(load(typo, prune)).rejects.toThrow(/noet/);
  await load(typo, { allowNew: true });
  await expect(load(typo, prune)).rejects.toMatchObject(failure(/line 3: noet/, 'invalid-value'));
  await expect(load(typo, { ...prune, allowNew: true })).rejects.toMatchObject({ code: 'invalid-argument' });
  expect(await stored()).toContain('note: x');
  await load(`${euros}\nnote: y`, prune);
});

test('warns and prunes nothing if the only process has just died', async () => {
  const { c, load, start, stored } = await setUp(`${euros}\nnote: x`);
  c.crash((await start()).client);
  expect((await load(corrected, prune)).warnings).toEqual([expect.stringMatching(/nothing is pruned/)]);
  expect(await stored()).toBe(`${corrected}\nnote: x`);
});

test('passes with a warning if the only process has missed a renewal of its report', async () => {
  const { c, load, start } = await setUp();
  c.crash((await start()).client);
  await c.advance(5_000);
  expect((await load(corrected)).warnings).toEqual([expect.stringMatching(/no process/)]);
});

test('takes back a change that all refuse, although a dead process refused the store before', async () => {
  const { c, ops, load, start, stored } = await setUp();
  await start();
  const dead = await start(price.extend({ amount: z.number().max(10) }));
  await c.run(ops.config.set('cart', 'amount', 11, { force: true }));
  await c.advance(500);
  c.crash(dead.client);
  await expect(load(yen, { overwrite: true })).rejects.toMatchObject(failure(/taken back/));
  expect(await stored()).toContain('EUR');
});

test.each([true, false])('names a process that needs a pruned setting, and passes once it has died (preview: %s)', async (preview) => {
  const { c, load, start } = await setUp();
  const old = await start();
  await start(price.omit({ currency: true }));
  await expect(load('amount: 10', { ...prune, preview })).rejects.toMatchObject(failure(/of cart on web, pid 1$/, 'invalid-value'));
  c.crash(old.client);
  expect((await load('amount: 10', { ...prune, preview })).settings).toMatchObject([{ action: 'delete' }]);
});

test('refuses a name that only a dead process knows', async () => {
  const { c, load, start } = await setUp();
  const old = await start();
  await start(price.omit({ currency: true }));
  c.crash(old.client);
  await expect(load(euros, prune)).rejects.toMatchObject(failure(/no name "currency"/, 'invalid-value'));
});

test('accepts a new service with a related name, and refuses a typo', async () => {
  const { load } = await setUp();
  for (const name of ['cart-worker', 'cartApi', 'cart-eu', 'cart-us', 'cart2', 'mail-sender', 'mail']) await load(euros, {}, name);
  for (const name of ['carts', 'crat', 'Cart', 'cart-wroker', 'cart_worker', 'cart-ue'])
    await expect(load(euros, {}, name)).rejects.toThrow(/did you mean/);
});

test('names the kept secret that makes a pruned object invalid', async () => {
  const { load, start } = await setUp('oauth: {issuer: a, tokenUrl: b}\npassword: c');
  await start(z.object({ oauth: z.object({ issuer: z.string(), tokenUrl: z.string() }).optional() }));
  await expect(load('{}', prune)).rejects.toThrow(/keeps oauth.tokenUrl as secret/);
});

test('forces only an explicit null, and only above names that merely look secret', async () => {
  const { load, start } = await setUp('oauth: {tokenUrl: a}\ndb: {login: b}');
  const part = z.record(z.string(), z.string()).nullable();
  const { settings } = await start(z.object({ oauth: part, db: part }), { secret: ['db.login'] });
  await expect(load('oauth: null')).rejects.toThrow(/the option force/);
  for (const text of ['oauth:', 'oauth: # null', 'db: null'])
    await expect(load(text, { force: true })).rejects.toThrow(/unset the secret$/);
  await load('oauth: null', { force: true });
  expect(settings.value).toEqual({ oauth: null, db: { login: 'b' } });
});

test('protects a change that the journal lacks after taking back its replacement', async () => {
  const { c, load, start } = await setUp();
  const { client } = await start();
  await c.run(client.put('conclave/config/1/service/default/cart/amount', '5'));
  await expect(load(yen, { overwrite: true })).rejects.toMatchObject(failure(/taken back/));
  await expect(load(corrected)).rejects.toMatchObject(failure(/amount/, 'conflict'));
});

test.for([
  { end: 'crashes', warnings: [expect.stringMatching(/^cart on web, pid 2 stopped reporting during the import/)] },
  { end: 'closes', warnings: [] },
])('an import names a process that $end before it answers only if that is a crash', async ({ end, warnings }) => {
  const { c, begin, start } = await setUp();
  await start();
  const slow = await start(hesitant().schema);
  const imported = begin(corrected);
  await c.advance(8_000);
  if (end === 'crashes') c.crash(slow.client);
  else void slow.client.close();
  expect((await c.run(imported)).warnings).toEqual(warnings);
});

test('an import names the processes in which a variable or the value of an instance wins', async () => {
  const { c, ops, load, start } = await setUp();
  vi.stubEnv('PRICE', '5');
  onTestFinished(() => void vi.unstubAllEnvs());
  await start();
  await start(price, { env: { PRICE: 'amount' } });
  await start(price, { instance: 'b' });
  await c.run(ops.config.set({ service: 'cart', instance: 'b' }, 'currency', 'CHF'));
  expect((await load(euros)).warnings.toSorted()).toEqual([
    expect.stringMatching(/^amount: the variable PRICE wins over the file in cart on web, pid 2:/),
    expect.stringMatching(/^currency: the layer instance wins over the file in cart on web, pid 3:/),
  ]);
});

test('an import names the environments of the processes if none has its own', async () => {
  const { c, ops, start } = await setUp();
  await start(price.partial(), { environment: 'production' });
  const named = ops.config.import({ service: 'cart', environment: 'default' }, { name: 'cart.yaml', text: corrected }, { wait: true });
  expect((await c.run(named)).warnings).toContainEqual(expect.stringContaining('have the environment production'));
});

test.for(['unset', 'set --secret'])('a prune fails at an imported setting that looks secret, until %s', async (cure) => {
  const { c, ops, load, stored } = await setUp('limit: 1\nauthorization: {admins: [eve]}');
  const options = { prune: true, wait: false };
  const path = 'authorization.admins';
  expect((await load('limit: 1', { ...options, preview: true })).undecidedSecrets).toEqual([path]);
  await expect(load('limit: 2', { ...options, force: true, overwrite: true })).rejects.toMatchObject(
    failure(/authorization.admins.*unset.*set --secret/, 'conflict'),
  );
  expect(await stored()).toBe('limit: 1');
  await c.run(cure === 'unset' ? ops.config.unset('cart', path) : ops.config.set('cart', path, ['eve'], { secret: true }));
  expect((await load('limit: 2', options)).keptSecrets).toEqual(cure === 'unset' ? undefined : [path]);
});

test('a prune keeps the passwords that a person has set, also after it has split their object', async () => {
  const { c, ops, load } = await setUp('password: imported');
  await c.run(ops.config.set('cart', 'password', 'rotated'));
  await c.run(ops.config.set('cart', 'db', { host: 'a', password: 'b' }));
  for (const _ of [1, 2])
    expect((await load('limit: 1', { prune: true, wait: false, overwrite: true })).keptSecrets?.toSorted()).toEqual([
      'db.password',
      'password',
    ]);
});

test.for([
  ['db.login', 'x', { secret: true }, 'db.login'],
  ['db.password', 'x', {}, 'db.password'],
  ['db', { host: 'a', auth: { password: 'x' } }, {}, 'db.auth.password'],
] as const)('a value above the secret in %s is refused unless it is forced', async ([path, secret, options, name]) => {
  const { c, ops, load } = await setUp();
  await c.run(ops.config.set('cart', path, secret, options));
  const refusal = failure(new RegExp(`${name}: the change would delete.*force`), 'invalid-value');
  for (const value of [{ host: 'b' }, {}, null, 'text', []])
    await expect(c.run(ops.config.set('cart', 'db', value))).rejects.toMatchObject(refusal);
  await expect(c.run(ops.trials.plan('cart', { db: { host: 'b' } }, { stages: [1] }))).rejects.toMatchObject(refusal);
  await expect(load('db: text', { wait: false, overwrite: true })).rejects.toThrow(`would delete ${name}`);
  expect(await c.run(ops.config.check('cart', 'db', '{"host":"b"}', { isText: true }))).toMatchObject({ isValid: false });
  await c.run(ops.config.set('cart', 'db', { host: 'b' }, { force: true }));
  expect((await c.run(ops.config.export('cart'))).secrets).toEqual([]);
});

test('an object may replace a secret and drop ordinary values, and unset removes everything', async () => {
  const { c, ops } = await setUp();
  await c.run(ops.config.set('cart', 'db', { host: 'a', password: 'x' }));
  await c.run(ops.config.set('cart', 'db', { password: 'y' }));
  await c.run(ops.config.unset('cart', 'db'));
  expect((await c.run(ops.config.export('cart'))).secrets).toEqual([]);
});

test.each([false, true])('waits for a process that has just started and reports by default (preview: %s)', async (preview) => {
  const { load, start } = await setUp(`${euros}\nnote: x`);
  await start(price, { report: undefined });
  expect(await load(euros, { prune: true, preview })).toMatchObject({
    settings: [{ path: 'note', action: 'delete' }],
    progress: { accepted: 1 },
    warnings: [],
  });
});

test('finds a misspelt name right after a start', async () => {
  const { load, start } = await setUp(`${euros}\nnoet: x`);
  await start(price, { report: undefined });
  await expect(load(`${euros}\nnoet: x`, prune)).rejects.toMatchObject(failure(/noet/, 'invalid-value'));
});

test('waits for the answer to a change right after a start', async () => {
  const { c, ops, start } = await setUp();
  await start(price, { report: undefined });
  const { revision } = await c.run(ops.config.set('cart', 'amount', 5));
  expect(await c.run(ops.config.wait('cart', { revision }))).toMatchObject({ accepted: 1, isComplete: true });
});

test.each([undefined, true, false])('concludes at once that a service with report: %s has stopped', async (report) => {
  const { c, ops, begin, start } = await setUp();
  const { client, settings } = await start(price, { report });
  await c.run(settings.close());
  for (const call of [() => ops.config.wait('cart'), async () => (await begin(euros)).progress]) {
    const before = client.runtime.monotonic();
    expect(await c.run(call())).toMatchObject({ total: 0 });
    expect(Math.round((client.runtime.monotonic() - before) / 1_000)).toBe(0);
  }
});

test.each([false, true])('changes no unnamed default while the service runs only elsewhere (has run in default: %s)', async (hasRun) => {
  const { c, ops, load, start } = await setUp();
  if (hasRun) await c.run((await start()).settings.close());
  await start(price, { environment: 'prod', defaults: { amount: 1, currency: 'EUR' } });
  const refusal = failure(/"prod".*"default": name one with the option environment/, 'invalid-argument');
  await expect(c.run(ops.config.set('cart', 'amount', 5))).rejects.toMatchObject(refusal);
  await expect(load(corrected)).rejects.toMatchObject(refusal);
  await c.run(ops.config.set({ service: 'cart', environment: 'default' }, 'amount', 5));
  await start();
  await c.run(ops.config.set('cart', 'amount', 6));
});
