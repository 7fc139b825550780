// Tests of percentages, and of flags that would have no effect.
import { type FlagDefinition, type Flags, flags } from '@conclave/recipes';
import { connect, type JsonValue } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { captureWarnings, eventually } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';

const onOff = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'off' } as const;
const shares = (on: JsonValue, off: JsonValue): JsonValue[] => [
  ['on', on],
  ['off', off],
];

const letters = 'abcdefgh'.split('');
/** Returns a flag with eight equal shares. */
function eighths(by: readonly JsonValue[], metadata = {}): FlagDefinition {
  const variants = Object.fromEntries(letters.map((letter) => [letter, letter]));
  return { state: 'ENABLED', variants, targeting: { fractional: [...by, ...letters.map((letter) => [letter, 1])] }, metadata };
}

const open = (metadata = {}): Promise<Flags> =>
  flags(undefined, 'shop', { fixed: { 'by-key': eighths([], metadata), 'by-id': eighths([{ var: 'id' }], metadata) } });
const byKey = (shop: Flags): string =>
  Array.from({ length: 24 }, (_, at) => shop.string('by-key', '-', { targetingKey: `user ${at}` })).join('');
const byId = (shop: Flags, ids: readonly unknown[]): string => ids.map((id) => shop.string('by-id', '-', { id })).join('');

describe('a percentage', () => {
  test('keeps its users unless the flag selects another hashing', async () => {
    for (const shop of [await open(), await open({ fractionalHashing: 'text' })]) {
      expect([byKey(shop), byId(shop, ['ada', '', 'grüße 😀', '7'])]).toEqual(['cedgddfghefbhfebfheabagb', 'dafb']);
    }
  });

  // The letters were checked against openfeature-flagd-core 2.0 for Python.
  test('with the hashing "cbor" splits like the current evaluators of other languages', async () => {
    const shop = await open({ fractionalHashing: 'cbor' });
    expect(byKey(shop)).toBe('bahbfehbdgbaddadbhfahfcf');
    const ids = ['ada', '', 'grüße 😀', 0, 7, -7, 2 ** 32, 2 ** 63, 1e20, 1.5, 0.1, 2 ** -20, true, { bb: 1, c: [2, null] }];
    expect(byId(shop, ids)).toBe('cbccdbfefaafbb');
    expect(byId(shop, [7n, -0, null, undefined])).toBe('dc--');
  });

  test('splits by a numeric id as by its digits', async () => {
    const shop = await open();
    const ids = Array.from({ length: 50 }, (_, id) => id);
    expect(byId(shop, ids)).toBe(byId(shop, ids.map(String)));
    expect(new Set(byId(shop, ids))).toEqual(new Set(letters));
  });
});

test('evaluations that cannot reach their users cause one warning for each flag', async () => {
  using warnings = captureWarnings();
  const fixed = {
    misspelt: eighths([{ var: 'userid' }]),
    'often anonymous': eighths([]),
    'by an object': eighths([{ var: 'user' }]),
    'by a boolean key': eighths([], { fractionalHashing: 'cbor' }),
    computed: { ...onOff, targeting: { fractional: [{ var: 'userId' }, ...shares({ '/': [25, 2] }, 50)] } },
    mistyped: 7,
  };
  const shop = await flags(undefined, 'shop', { fixed });
  shop.string('often anonymous', '', { targetingKey: 'ada' });
  for (let userId = 1; userId <= 200; userId++) {
    for (const name of [...Object.keys(fixed), 'not created yet'])
      shop.details(name, name === 'computed' ? (false as never) : '', {
        userId,
        user: {},
        targetingKey: name.includes('key') ? (true as never) : '',
      });
  }
  await eventually('the warnings are emitted', () => warnings.all.length > 0);
  expect(warnings.codes()).toEqual(['CONCLAVE_FLAG_NOT_EVALUATED']);
  expect(warnings.all.map(({ message }) => message)).toEqual(
    [
      /by an object.*pass its id/,
      /boolean key.*targetingKey that is text or a number/,
      /computed.*not 12.5/,
      /mistyped.*Expected string/,
      /misspelt.*reaches nobody/,
    ].map((pattern) => expect.stringMatching(pattern)),
  );
});

test('parts of flags written by hand that have no effect are reported', async () => {
  await using server = await startServer();
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  const half = { fractional: shares(50, 50) };
  const written: Readonly<Record<string, readonly [fields: object, reason: string | undefined]>> = {
    decimals: [{ targeting: { fractional: shares(12.5, 87.5) } }, 'whole numbers, not 12.5'],
    quoted: [{ targeting: { fractional: shares('10', '90') } }, 'whole numbers, not "10"'],
    flat: [{ targeting: { fractional: ['on', 10, 'off', 90] } }, 'must be a list such as'],
    huge: [{ targeting: { fractional: shares(2 ** 31, 1) } }, 'must not add up to more than'],
    shared: [{ targeting: { if: [{ $ref: 'few' }, 'on'] } }, 'whole numbers, not 0.5'],
    misspelt: [{ targetting: half }, 'no field "targetting": did you mean "targeting"?'],
    renamed: [{ rules: [half] }, 'no field "rules": did you mean "targeting"?'],
    variant: [{ targeting: { fractional: [['onn', 1]] } }, 'leads to "onn"'],
    hashing: [{ targeting: half, metadata: { fractionalHashing: 'v3' } }, '"cbor" or "text"'],
    described: [{ targeting: half, description: 'for half of all users' }, undefined],
  };
  const home = 'conclave/flags/1/shop';
  await client.put(`${home}/evaluator/few`, '{"fractional": [[true, 0.5], [false, 99.5]]}');
  for (const [name, [fields]] of Object.entries(written)) await client.put(`${home}/flag/${name}`, JSON.stringify({ ...onOff, ...fields }));
  for (const name of ['describet', 'described2', 'removed']) await client.put(`${home}/kill/${name}`, '');
  await using shop = await flags(client, 'shop');
  const expected = Object.entries(written).flatMap(([name, [, reason]]) =>
    reason === undefined ? [] : [[`flag/${name}`, expect.stringContaining(reason)]],
  );
  expect(Object.fromEntries(shop.state.issues.map(({ key, reason }) => [key.slice(home.length + 1), reason]))).toEqual(
    Object.fromEntries([...expected, ['kill/describet', expect.stringContaining('did you mean "described"?')]]),
  );
});

test('fixed flags can be objects and lists, and an invalid definition is still refused', async () => {
  const fixed = { theme: { color: 'red' }, sizes: ['s', 'm'], region: { state: 'CA' }, product: { variants: ['s'] }, none: [] };
  const shop = await flags(undefined, 'shop', { fixed });
  for (const [name, value] of Object.entries(fixed)) expect(shop.object(name, {})).toEqual(value);
  await expect(flags(undefined, 'shop', { fixed: { one: { ...onOff, state: 'on' } } })).rejects.toMatchObject({ code: 'invalid-value' });
});

test('set accepts lists as variants and versions as evaluators read them, and refuses other versions in plain words', async () => {
  const shop = await flags(undefined, 'shop', { fixed: {} });
  await shop.set('sizes', { state: 'ENABLED', variants: { few: ['s'], all: ['s', 'm'] }, defaultVariant: 'all' });
  expect(shop.object('sizes', [])).toEqual(['s', 'm']);
  const since = (version: string): JsonValue => ({ sem_ver: [{ var: 'version' }, '>=', version] });
  for (const version of ['v1.0.0', 'V1.0.0-rc.1', '1.0', '1']) {
    await shop.setEvaluator('recent', since(version));
    await shop.set('new', { ...onOff, targeting: { if: [{ and: [since(version), { $ref: 'recent' }] }, 'on'] } });
    expect(['0.9.0', '1.0.1'].map((own) => shop.boolean('new', false, { version: own }))).toEqual([false, true]);
  }
  const message = 'sem_ver needs a version such as 2.1.0, not "1.x"';
  await expect(shop.set('new', { ...onOff, targeting: { if: [since('1.x'), 'on'] } })).rejects.toThrow(message);
  await expect(shop.setEvaluator('recent', since('1.x'))).rejects.toThrow(message);
  expect(shop.state.issues).toEqual([]);
});

test('a percentage with a computed id keeps its buckets, and warns of an attribute that no context has', async () => {
  using warnings = captureWarnings();
  const by = (part: JsonValue): FlagDefinition => eighths([{ cat: [{ var: '$flagd.flagKey' }, { var: 'shop' }, part] }]);
  const fixed = {
    right: by({ var: 'user.id' }),
    either: by({ if: [{ var: 'device' }, { var: 'device' }, { var: 'user.id' }] }),
    misspelt: by({ var: 'userid' }),
    plain: eighths([{ var: 'whole' }]),
  };
  const shop = await flags(undefined, 'shop', { fixed });
  for (let id = 0; id < 120; id++) {
    const context = { shop: 'a', user: { id }, whole: `righta${id}` };
    const [right, , , plain] = Object.keys(fixed).map((name) => shop.string(name, '-', context));
    expect(right).toBe(plain);
  }
  await eventually('the warning is emitted', () => warnings.all.length > 0);
  expect(warnings.all.map(({ message }) => message)).toEqual([expect.stringMatching(/flag misspelt.*no context has had userid/)]);
});

test('a version as a number and weights of 0 are refused, and versions that cannot be compared cause warnings', async () => {
  using warnings = captureWarnings();
  const since = (name: string, version: JsonValue): FlagDefinition => ({
    ...onOff,
    targeting: { if: [{ sem_ver: [{ var: name }, '>=', version] }, 'on'] },
  });
  const shop = await flags(undefined, 'shop', { fixed: { right: since('a', 1), odd: since('b', '1.0.0'), absent: since('c', '1.0.0') } });
  await expect(shop.set('new', since('a', 1.1))).rejects.toThrow('needs its version in quotes');
  await expect(shop.set('new', { ...onOff, targeting: { fractional: shares(0, 0) } })).rejects.toThrow('needs a weight above 0');
  for (let count = 0; count < 100; count++)
    expect(['right', 'odd', 'absent'].map((name) => shop.boolean(name, true, { a: '2.1.0', b: '2.1.0.5' }))).toEqual([true, false, false]);
  await eventually('the warnings are emitted', () => warnings.all.length > 1);
  expect(warnings.all.map(({ message }) => message)).toEqual([
    expect.stringMatching(/flag odd.*not a version/),
    expect.stringMatching(/flag absent.*matches nobody/),
  ]);
});
