// Tests of the imports of a pipeline, in virtual time.
import { type FlagDefaults, flags } from '@conclave/recipes';
import { type FlagFileOptions, operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { expect, onTestFinished, test } from 'vitest';

async function setUp() {
  const c = await cluster({ size: 1 });
  onTestFinished(() => c.close());
  const ops = operations(await c.client(), { by: 'ci' });
  const begin = (text: string, options?: FlagFileOptions) => ops.flags.import('shop', text, { wait: true, fileName: 'f.yaml', ...options });
  return {
    c,
    ops,
    begin,
    load: (text: string, options?: FlagFileOptions) => c.run(begin(text, options)),
    names: async () => (await c.run(ops.flags.list())).flags.map(({ name }) => name),
    async declare(application: string, defaults: FlagDefaults): Promise<void> {
      await c.run(flags(await c.client({ log: false, identity: { application } }), 'shop', { defaults, report: true }));
      await c.advance(100);
    },
  };
}

test.for([
  ['flags:\n  payments: off', 'line 2: payments: its type is string, but cart declares it as boolean: write false'],
  ['# note\r\nflags:\r\n  payments: YES\r\n', 'line 3: payments: its type is string, but cart declares it as boolean: write true'],
  ['{\n"flags": {\n"payments": "false"}}', 'line 3: payments: its type is string, but cart declares it as boolean: write true or false'],
  ['base: &base\n  size: "20"\nflags:\n  <<: *base', 'line 2: size: its type is string, but cart declares it as number'],
  ['flags:\n  size: { rollout: { percent: 5 } }', 'line 2: size: its type is boolean'],
  ['flags:\n  - key: size\n    state: ENABLED\n    variants: { a: b }\n    defaultVariant: a', 'line 2: size: its type is string'],
] as const)('refuses %j, also if it is new, and in a dry run', async ([text, message]) => {
  const { load, declare, names } = await setUp();
  await declare('cart', { payments: true, size: 1 });
  for (const preview of [true, false]) await expect(load(text, { preview, allowNew: true })).rejects.toThrow(`f.yaml, ${message}`);
  expect(await names()).toEqual([]);
});

test('names allowNew in the details when it refuses to prune with it', async () => {
  const { load } = await setUp();
  await expect(load('flags: {}', { prune: true, allowNew: true })).rejects.toMatchObject({ details: { options: ['allowNew'] } });
});

test('checks a flag that does not change, unless it is forced', async () => {
  const { load, declare } = await setUp();
  await load('flags: { payments: 1 }');
  await declare('@shop/cart', { payments: true });
  await expect(load('flags: { payments: 1 }')).rejects.toThrow('run "conclave del conclave/flag-reports/1/shop/');
  expect((await load('flags: { payments: 1 }', { force: true })).warnings).toEqual([expect.stringContaining('the check has failed')]);
});

test('warns if the applications disagree on a type', async () => {
  const { load, declare } = await setUp();
  await declare('cart', { size: 1 });
  await declare('web', { size: 'large' });
  expect((await load('flags: { size: 2 }')).warnings).toEqual([expect.stringContaining('size: web declares it as string')]);
});

test('waits for a report that arrives late', async () => {
  const { c, begin, declare } = await setUp();
  await declare('cart', { old: true });
  const imported = begin('flags: { fresh: true }', { prune: true });
  await c.advance(3_000);
  await declare('cart', { fresh: false });
  expect(await c.run(imported)).not.toHaveProperty('warnings');
});

test('writes, warns and prunes nothing if nobody declares anything', async () => {
  const { load, names } = await setUp();
  await load('flags: { old: true }');
  expect((await load('flags: { fresh: true }', { prune: true })).warnings).toEqual([expect.stringContaining('nothing is pruned')]);
  expect(await names()).toEqual(['fresh', 'old']);
});

test('prunes a project that only browsers read, but not beside a misspelt name', async () => {
  const { load, names } = await setUp();
  await load('flags: { old: true }');
  expect(await load('undeclared: [banner]\nflags: { baner: a }', { prune: true })).toMatchObject({ isPruneSkipped: true });
  expect(await load('undeclared: [banner]\nflags: { banner: a }', { prune: true })).not.toHaveProperty('warnings');
  expect(await names()).toEqual(['banner']);
});

test('protects a change by hand unless it may overwrite it, and revives no killed flag', async () => {
  const { c, ops, load, declare } = await setUp();
  await declare('cart', { size: 1 });
  await c.run(ops.flags.set('shop', 'size', 5));
  await c.run(ops.flags.kill('shop', 'size'));
  await expect(load('flags: { size: 2 }')).rejects.toMatchObject({ code: 'conflict' });
  await load('flags: { size: 2 }', { overwrite: true });
  expect((await c.run(ops.flags.list())).flags).toMatchObject([{ state: 'killed', definition: { variants: { fixed: 2 } } }]);
});

test.for([
  ['flags: { a: off }', 1],
  ['flags: { a: &word No, b: *word }', 2],
  ['flags: { a: "off", b: !!str on }', 0],
  ['{"flags": {"a": "off"}}', 0],
  ['flags: { a: { state: ENABLED, variants: { on: true, off: false }, defaultVariant: off, targeting: { if: [true, on, off] } } }', 0],
  ['flags: { a: { state: ENABLED, variants: { fixed: off }, defaultVariant: fixed } }', 0],
] as const)('without wait, %s has %i unquoted words that are refused', async ([text, count]) => {
  const { load } = await setUp();
  const refusal = await load(text, { wait: false }).then(() => '', String);
  expect(refusal.match(/put the text in quotes/g) ?? []).toHaveLength(count);
  expect(refusal === '').toBe(count === 0);
});

test.for([
  ['overwrite or the option protectManual', 'flags: {}', { overwrite: true, protectManual: true }],
  ['prunes only if every name is declared', 'flags: {}', { prune: true, allowNew: true }],
  ['must be a list of names', 'undeclared: banner\nflags: {}', {}],
] as const)('refuses a mistake with "%s"', async ([message, text, options]) => {
  await expect((await setUp()).load(text, options)).rejects.toThrow(message);
});

test('refuses an unquoted `off` beside a description', async () => {
  const { load } = await setUp();
  const loading = load('flags:\n  a: { value: off, description: A }\n  b: { value: "off" }', { wait: false });
  await expect(loading).rejects.toThrow(/f.yaml, line 2: a: write false for a boolean, or put the text in quotes$/);
});

test.for(['rollout: { percent: 10 }', 'value: true'])('an empty description beside "%s" clears the stored one', async (form) => {
  const { c, ops, load } = await setUp();
  await load(`flags:\n  a:\n    ${form}\n    description: Old`);
  await load(`flags:\n  a:\n    ${form}\n    description:`);
  expect((await c.run(ops.flags.list())).flags).toMatchObject([{ definition: { description: null } }]);
});

const full = 'size:\n    state: ENABLED\n    variants: { a: 1 }\n    defaultVariant: a';

test.for([
  ['flags:\n  size: 2\npayments: false', 3],
  [`flags:\n  ${full}\n    payments: false`, 6],
  ['apiVersion: v1\nkind: FeatureFlag\nspec:\n  flagSpec:\n    flags:\n      size: 2\n    payments: false', 7],
  ['{"flags": {"size": 2},\n"payments": false}', 2],
] as const)('refuses the misplaced flag in %j, whether it is declared or stored', async ([text, line]) => {
  const message = `f.yaml, line ${line}: payments: it is named like a flag`;
  const declared = await setUp();
  await declared.declare('cart', { payments: true, size: 1 });
  await expect(declared.load(text, { allowNew: true })).rejects.toThrow(message);
  const stored = await setUp();
  await stored.load('flags: { payments: false }');
  await expect(stored.load(text, { prune: true })).rejects.toThrow(message);
  expect(await stored.names()).toEqual(['payments']);
  expect((await stored.load(text, { wait: false })).warnings).toEqual([expect.stringContaining(message)]);
});

test.for([
  'owner: shop\nflags:\n  size: 2',
  'size: &size 2\nflags:\n  size: *size',
  'size: &size 3\nflags:\n  size: { value: 2, description: Was 3 }',
  `flags:\n  ${full}\n    owner: shop`,
  'size: large\nflags:\n  size: 2',
  'payments: &payments [ada, bob]\nflags:\n  size: 2',
])('prunes a declared flag although %j has other fields', async (text) => {
  const { load, declare, names } = await setUp();
  await declare('cart', { payments: true, size: 1 });
  await load('flags: { payments: false }');
  expect(await load(text, { prune: true })).not.toHaveProperty('warnings');
  expect(await names()).toEqual(['size']);
});

test.for([
  ['flags:\n  size: 2\nmetadata:\n  payments: false', 4],
  [`flags:\n  ${full}\n    metadata:\n      payments: false`, 7],
  ['flags:\n  size:\n    rollout:\n      values: { on: 2, off: 1 }\n      when:\n        payments: false', 6],
] as const)(
  'refuses a stored flag that moves into %j, but accepts that name beside the flag, and later without it',
  async ([text, line]) => {
    const { load, declare, names } = await setUp();
    await declare('cart', { payments: true, size: 1 });
    await load('flags: { payments: false }');
    await expect(load(text, { prune: true })).rejects.toThrow(`f.yaml, line ${line}: payments: it is named like a flag`);
    expect(await load(text.replace('flags:', 'flags:\n  payments: false'))).not.toHaveProperty('warnings');
    expect(await load(text, { prune: true })).not.toHaveProperty('warnings');
    expect(await names()).toEqual(['size']);
  },
);

test('refuses a field at the top that contradicts a flag of the file', async () => {
  const { load, declare } = await setUp();
  await declare('cart', { payments: true });
  await expect(load('flags:\n  payments: true\npayments: false')).rejects.toThrow('payments: it is named like a flag');
});

test('a refusal names the remedies for a report that another process has replaced', async () => {
  const { load, declare } = await setUp();
  await declare('cart', { payments: true, size: 1 });
  await declare('cart', { size: 1 });
  const file = 'flags: { payments: false, size: 2 }';
  await expect(load(file)).rejects.toThrow(/failed deploy, restart one process.*web and worker share a name, give each/);
  await declare('cart', { payments: true, size: 1 });
  expect(await load(file)).not.toHaveProperty('warnings');
});

test('a file with a killed flag does not undo a revive, also after an earlier incident', async () => {
  const { c, ops, load, declare } = await setUp();
  await declare('cart', { payments: true });
  const exported = async (): Promise<string> => JSON.stringify((await c.run(ops.flags.export('shop'))).file);
  await load('flags: { payments: false }');
  await c.run(ops.flags.kill('shop', 'payments').then(() => ops.flags.revive('shop', 'payments')));
  await load(await exported());
  await c.run(ops.flags.kill('shop', 'payments'));
  const killed = await exported();
  await load(killed);
  await c.run(ops.flags.revive('shop', 'payments'));
  await expect(load(killed)).rejects.toMatchObject({ code: 'conflict' });
});

test('an import without wait protects a change by hand too, in the operations and in the recipe', async () => {
  const { c, load } = await setUp();
  const shop = await c.run(flags(await c.client(), 'shop'));
  await load('flags: { payments: true }', { wait: false });
  await c.run(shop.set('payments', false));
  await expect(load('flags: { payments: true }', { wait: false })).rejects.toThrow('pass the option overwrite');
  await expect(c.run(shop.import('flags: { payments: true }'))).rejects.toMatchObject({ code: 'conflict' });
  await c.run(shop.import('flags: { payments: true }', { overwrite: true }));
  await load('flags: { payments: false }', { wait: false });
});

test.for([
  'flags:\n  size: 2\nchat: false',
  `flags:\n  ${full}\n    metadata:\n      chat: false`,
  'flags:\n  size:\n    rollout:\n      values: { on: 2, off: 1 }\n      when:\n        chat: false',
])('no import prunes the undeclared flag that has slipped in %j, and one that prunes nothing accepts a namesake', async (text) => {
  const { c, load, declare, names } = await setUp();
  await declare('cart', { size: 1 });
  await load('flags: { chat: false, size: 1 }', { wait: false });
  const shop = await c.run(flags(await c.client(), 'shop'));
  const message = 'chat: it is named like a flag';
  for (const wait of [true, false]) await expect(load(`undeclared: [chat]\n${text}`, { wait, prune: true })).rejects.toThrow(message);
  await expect(c.run(shop.import(text, { prune: true }))).rejects.toThrow(message);
  await expect(load(`undeclared: [chat]\n${text}`, { allowNew: true })).rejects.toThrow(message);
  await load(text);
  expect(await names()).toEqual(['chat', 'size']);
});

test.for(['size: 50', 'size: { value: 50 }'])('%j corrects a type that no application declares', async (entry) => {
  const { c, ops, load, declare } = await setUp();
  await load('flags: { size: "50", limit: "5" }');
  await declare('cart', { size: 1, limit: 1 });
  await declare('web', { size: 1 });
  await c.run(ops.flags.set('shop', 'limit', 5));
  await load(`flags: { ${entry} }`);
  const { flags: all } = await c.run(ops.flags.list({ context: {} }));
  expect(all.map(({ evaluation }) => evaluation?.value)).toEqual([5, 50]);
});

test.for([[[]], [[1, '1']], [[true]]] as const)('a plain value cannot change the type beside the defaults %j', async ([defaults]) => {
  const { load, declare } = await setUp();
  await load('flags: { size: "50" }');
  for (const [at, size] of defaults.entries()) await declare(`app-${at}`, { size });
  await expect(load('flags: { size: 50 }', { force: true })).rejects.toThrow('has the type string, and the value has the type number');
});
