import { flags, rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { repetitions } from '@conclave/testkit';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';

const file = `metadata: { team: shop }
flags:
  dark: true
  banner: false
  size: 20
  color: blue
  checkout:
    description: One page
    rollout: { users: [ada], when: { country: de } }
`;

test('a file gives bare values and rollouts, and changes nothing the second time', async () => {
  await using shop = await flags(undefined, 'shop', { fixed: {} });
  await shop.import(file);
  expect([shop.boolean('dark', false), shop.boolean('banner', true), shop.number('size', 1), shop.string('color', '')]).toEqual([
    true,
    false,
    20,
    'blue',
  ]);
  expect([{ targetingKey: 'ada' }, { country: 'de' }, {}].map((user) => shop.boolean('checkout', false, user))).toEqual([
    true,
    true,
    false,
  ]);
  expect(shop.details('size', 1).flagMetadata).toEqual({ team: 'shop' });
  expect((await shop.import(file, { prune: true })).differences).toEqual([]);
  expect((await shop.import(shop.export().file, { prune: true })).differences).toEqual([]);
  await shop.import({ flags: { checkout: true } });
  await shop.setPercent('checkout', 5);
  expect(shop.list().find(({ name }) => name === 'checkout')).toMatchObject({ description: 'One page', percent: 5 });
});

test('users keep their buckets when a rollout replaces a flag with the older hashing and another order', async () => {
  const targeting = {
    fractional: [
      ['off', 70],
      ['on', 30],
    ],
  };
  await using shop = await flags(undefined, 'shop', {
    fixed: { dark: { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'off', targeting } },
  });
  const users = Array.from({ length: 500 }, (_, at) => `user ${at}`);
  const chosen = (): string[] => users.filter((targetingKey) => shop.boolean('dark', false, { targetingKey }));
  const before = chosen();
  const raised = { flags: { dark: { rollout: { percent: 40 } } } };
  await shop.import(raised);
  expect(chosen()).toEqual(expect.arrayContaining(before));
  expect(chosen().length).toBeGreaterThan(before.length);
  expect((await shop.import(raised)).differences).toEqual([]);
});

test('a definition of flagd with a field "rollout" stays a definition', async () => {
  await using shop = await flags(undefined, 'shop', { fixed: {} });
  await shop.import('flags: { dark: { state: ENABLED, variants: { a: true }, defaultVariant: a, rollout: soon } }');
  expect(shop.boolean('dark', false)).toBe(true);
});

test.each([
  ['{ rollout: 10 }', '"rollout" of the flag dark must have options'],
  ['{ rollout: { percnt: 10 } }', /"rollout" of the flag dark is invalid: .*percnt/],
  ['{ rollout: { users: [acme, 42] } }', 'not a list with 42: put that entry in quotes'],
  ['{ rollout: { users: [acme, null] } }', /not a list with null$/],
  ['{ rollout: { users: 42 } }', /not 42$/],
  ['{ rollout: { percent: 101 } }', 'from 0 to 100'],
  ['{ rollout: {}, percent: 10 }', 'the flag dark has "percent" beside "rollout"'],
  ['{ rollout: {}, description: 5 }', 'the description of the flag dark must be a text'],
  ['{ value: true, size: 20 }', 'the flag dark has "size" beside "value"'],
  ['{ value: true, rollout: {} }', 'the flag dark has "value" beside "rollout"'],
  ['{ value: { a: 1 } }', '"value" of the flag dark must be a boolean, a number or a text'],
  ['{ value: null, description: Dark }', '"value" of the flag dark must be'],
  ['{ value: true, description: 5 }', 'the description of the flag dark must be a text'],
  ['{ percent: 50 }', 'write { rollout: { percent: 50 } } in a file, or rollout({ percent: 50 }) in code'],
  ['{ enabled: true, percent: 50 }', 'write { rollout: { percent: 50 } }'],
  ['{ enabled: true }', 'write just true in place of the object'],
  ['{ enabled: false, variants: { a: 1 }, defaultVariant: a }', 'write "state": "DISABLED"'],
  ['.inf', 'dark'],
  ['null', 'dark'],
])('the flag %s is refused, and nothing is written', async (entry, message) => {
  await using shop = await flags(undefined, 'shop', { fixed: {} });
  await expect(shop.import(`flags:\n  good: true\n  dark: ${entry}`)).rejects.toThrow(message);
  expect(shop.list()).toEqual([]);
});

test.each([true, false, 30, -0.5, 0, '', '30', 'true'])('set stores %j as a file does, and keeps the description', async (value) => {
  const fixed = { dark: { description: 'At night', ...rollout({ percent: 10, values: { on: value, off: value } }) } };
  await using shop = await flags(undefined, 'shop', { fixed });
  await using imported = await flags(undefined, 'shop', { fixed });
  await shop.set('dark', value);
  await imported.import({ flags: { dark: value } });
  expect(shop.export().file).toEqual(imported.export().file);
  expect(shop.list({})).toMatchObject([{ description: 'At night', evaluation: { value } }]);
});

test('a plain value revives no killed flag, and can be previewed and rolled back', async () => {
  await using shop = await flags(undefined, 'shop', { fixed: { dark: rollout({ percent: 10 }) } });
  expect(shop.preview('dark', true, [{}])).toEqual([{ context: {}, old: 'off', variant: 'on' }]);
  await Promise.all([shop.set('dark', true), shop.kill('dark')]);
  await shop.set('dark', true);
  expect(shop.boolean('dark', false)).toBe(false);
  await shop.revive('dark');
  expect(shop.boolean('dark', false)).toBe(true);
  await shop.rollBack('dark');
  expect(shop.list()[0]?.percent).toBe(10);
});

test.each([Number.NaN, Number.POSITIVE_INFINITY, null, 30n])('set refuses %s', async (value) => {
  await using shop = await flags(undefined, 'shop', { fixed: {} });
  await expect(shop.set('size', value as number)).rejects.toMatchObject({ code: 'invalid-argument' });
});

test('a preview and the summaries of an import use the value of a plain flag', async () => {
  await using shop = await flags(undefined, 'shop', { fixed: { size: 30, dark: true, old: 'gone' } });
  const context = { targetingKey: 'ada' };
  expect(shop.preview('size', 40, [context])).toEqual([{ context, old: 'fixed', variant: 'fixed', values: { old: 30, next: 40 } }]);
  expect(shop.preview('size', 30, [context])).toEqual([]);
  const { differences } = await shop.import({ flags: { size: 40, dark: false, limit: 725 } }, { prune: true });
  expect(differences.map(({ summary }) => summary)).toEqual([
    '30 → 40',
    'true → false',
    'created (725 for everyone)',
    'removed (was: "gone" for everyone)',
  ]);
});

test.for(['false', 50])('the plain value %j cannot change the type of a flag, but a whole definition can', async (value) => {
  await using shop = await flags(undefined, 'shop', { fixed: { dark: rollout({ percent: 10 }) } });
  await expect(shop.set('dark', value)).rejects.toThrow('has the type boolean');
  for (const dark of [value, { value }]) await expect(shop.import({ flags: { dark } })).rejects.toThrow('has the type boolean');
  await shop.set('dark', { state: 'ENABLED', variants: { one: value }, defaultVariant: 'one' });
  expect(shop.list({})).toMatchObject([{ evaluation: { value } }]);
  await shop.rollBack('dark');
  await shop.set('dark', false);
  expect(shop.boolean('dark', true)).toBe(false);
});

test('a plain flag of a file can have a description, but for `fixed` that shape is an object', async () => {
  const shape = { value: 20, description: 'Items on a page' };
  await using shop = await flags(undefined, 'shop', { fixed: { layout: shape } });
  await shop.import({ flags: { size: shape } });
  await shop.import('flags: { size: { value: 30 } }');
  expect(shop.number('size', 1)).toBe(30);
  expect(shop.list().map(({ description }) => description)).toEqual([null, 'Items on a page']);
  expect(shop.object('layout', {})).toEqual(shape);
  await expect(shop.set('size', shape as never)).rejects.toThrow('value');
});

const oddTexts = [
  'on',
  'No',
  '1.10',
  '007',
  '~',
  'null',
  '<<',
  '*a',
  'a: b',
  '# a',
  ' a ',
  'a\r\nb\n',
  '2020-01-01',
  'ü🙂',
  '\u0085\u00a0\u2028\ufeff',
];
const aText = fc.oneof(fc.constantFrom(...oddTexts), fc.string({ minLength: 1 }));
const aName = fc.constantFrom('a', 'b.c', 'on', '7', '<<', 'value', 'rollout', 'a b', 'targetingKey');
const aNumber = fc.oneof(fc.integer(), fc.constantFrom(0.5, 1e21, 1e-7));
const aPlainValue = fc.oneof(fc.boolean(), aNumber, aText);
const someValues = fc.oneof(aPlainValue, fc.array(aPlainValue, { minLength: 1, maxLength: 3 }));
const aLimit = fc.oneof(aNumber, fc.constant('2.1.0'));
const aTest = fc
  .record(
    { not: someValues, contains: aPlainValue, startsWith: aText, endsWith: aText, atLeast: aLimit, below: aLimit },
    { requiredKeys: [] },
  )
  .filter((tests) => Object.keys(tests).length > 0);
const aCondition = fc.dictionary(aName, fc.oneof(someValues, aTest), { minKeys: 1, maxKeys: 3 });
const someOptions = fc.record(
  {
    users: fc.array(aText, { maxLength: 3 }),
    when: fc.oneof(aCondition, fc.array(aCondition, { minLength: 1, maxLength: 3 })),
    percent: fc.oneof(
      fc.constantFrom(0, 100),
      fc.integer({ min: 0, max: 10_000 }).map((weight) => weight / 100),
    ),
    splitBy: aName,
    values: fc.oneof(fc.record({ on: aText, off: aText }), fc.constant({ on: { a: [1] }, off: {} })),
  },
  { requiredKeys: [] },
);
/** Entries of a file that have no short form. */
const definitions = [
  { ...rollout({ percent: 10 }), state: 'DISABLED' },
  { ...rollout({ percent: 10 }), metadata: { team: 'shop' } },
  { ...rollout({ users: ['ada'] }), defaultVariant: 'on' },
  { ...rollout(), targeting: { if: [{ $ref: 'staff' }, 'on', null] } },
  { state: 'ENABLED', variants: { fixed: { value: 1, description: 'a' } }, defaultVariant: 'fixed' },
  { state: 'ENABLED', variants: { red: '#c00', blue: '#00c' }, defaultVariant: 'red' },
  { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: null },
];
const anEntry = fc.record({
  form: fc.oneof(fc.record({ value: aPlainValue }), fc.record({ rollout: someOptions }), fc.constantFrom(...definitions)),
  described: fc.record({ description: aText }, { requiredKeys: [] }),
  isKilled: fc.integer({ min: 0, max: 4 }).map((one) => one === 0),
});

test('a short export gives an empty project equal definitions, descriptions and kills, and is short where it can be', async () => {
  await using c = await cluster({ size: 1 });
  const { flags: ops } = operations(await c.client());
  const contentOf = async (project: string) =>
    (await ops.list({ project })).flags.map(({ name, state, description, definition }) => ({ name, state, description, definition }));
  let projects = 0;
  const property = fc.property(fc.dictionary(aName, anEntry, { minKeys: 1 }), async (given) => {
    const source = `source-${projects++}`;
    const entries = Object.entries(given);
    const file = {
      flags: Object.fromEntries(entries.map(([name, { form, described }]) => [name, { ...form, ...described }])),
      $evaluators: { staff: { ends_with: [{ var: 'email' }, '@example.com'] } },
    };
    const check = async (): Promise<void> => {
      await ops.import(source, JSON.stringify(file));
      for (const [name, { isKilled }] of entries) if (isKilled) await ops.kill(source, name);
      const { file: short, yaml } = await ops.exportShort(source);
      expect(short).not.toHaveProperty('$schema');
      for (const [name, { form, isKilled }] of entries)
        expect('variants' in Object(short.flags[name]), JSON.stringify(form)).toBe(isKilled || 'variants' in form);
      for (const text of [Buffer.from(yaml), JSON.stringify(short)]) {
        const copy = `copy-${projects++}`;
        expect(await ops.import(copy, text)).not.toHaveProperty('warnings');
        expect(await contentOf(copy)).toEqual(await contentOf(source));
      }
    };
    await c.run(check());
  });
  await fc.assert(property, { numRuns: repetitions(30, 600), seed: 1 });
});
