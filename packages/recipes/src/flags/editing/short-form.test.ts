import { flags, rollout } from '@conclave/recipes';
import { cluster } from '@conclave/testing';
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
  const fixed = { dark: { description: 'At night', ...rollout({ percent: 10 }) } };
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

test.for([
  { value: 'false', codes: ['CONCLAVE_FLAG_TYPE_CHANGED'] },
  { value: 50, codes: ['CONCLAVE_FLAG_TYPE_CHANGED'] },
  { value: false, codes: [] },
])('replacing a rollout with $value causes the warnings $codes', async ({ value, codes }) => {
  await using c = await cluster({ size: 1 });
  const seen: unknown[] = [];
  const log = { debug() {}, info() {}, warn: ({ code }: { code?: string }) => void seen.push(code), error() {} };
  const shop = await c.run(flags(await c.client({ log }), 'shop'));
  await c.run(shop.set('dark', rollout({ percent: 10 })));
  await c.run(shop.set('dark', value));
  expect(seen).toEqual(codes);
});
