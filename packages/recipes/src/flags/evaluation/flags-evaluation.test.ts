// Checks that flags are evaluated like by flagd, with expected results from its test suite.
import { type Flags, flags } from '@conclave/recipes';
import { type Client, connect, type JsonValue } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';

const home = 'conclave/flags/1/shop';

const jon = { targetingKey: 'jon@company.com' };
const jane = { targetingKey: 'jane@company.com' };
/** Context in the second half of a percentage by `targetingKey` alone. `jon` is in the first half. */
const user1 = { targetingKey: 'user1' };
const byKey = { var: 'targetingKey' };
const version = { var: 'version' };
const hasVersion = (operator: string, other: string): object => ({ if: [{ sem_ver: [version, operator, other] }, 'a', 'b'] });
const versions = (...all: readonly unknown[]): readonly Context[] => all.map((one) => ({ version: one }));
const ifPremium = (then: unknown, otherwise: unknown): object => ({ if: [{ '==': [{ var: 'tier' }, 'premium'] }, then, otherwise] });
const premium = { tier: 'premium' };
const basic = { tier: 'basic' };

type Context = Readonly<Record<string, unknown>>;
type Answers = Readonly<Partial<Record<'a' | 'b' | 'c' | 'default', readonly Context[]>>>;

/** Rules by flag, with the contexts that must get each variant. The flags have the variants a, b, c and default. */
const rules: Readonly<Record<string, readonly [rule: unknown, answers: Answers]>> = {
  // The hash includes the name of the flag.
  'fractional-flag-shorthand': [{ fractional: [['a'], ['b', 1]] }, { a: [jon], b: [jane] }],
  'a percentage of all': [{ fractional: [['a', 1]] }, { a: [jon, jane, user1] }],
  'a percentage whose variant is computed': [
    { fractional: [byKey, [ifPremium('a', 'b'), 50], ['c', 50]] },
    { a: [{ ...jon, ...premium }], b: [{ ...jon, ...basic }], c: [{ ...user1, ...premium }] },
  ],
  'a percentage whose variant is an attribute': [
    { fractional: [byKey, [{ var: 'color' }, 50], ['c', 50]] },
    { a: [{ ...jon, color: 'a' }], b: [{ ...jon, color: 'b' }], c: [{ ...user1, color: 'a' }], default: [jon] },
  ],
  'a percentage whose weight is computed': [
    { fractional: [byKey, ['a', ifPremium(100, 0)], ['b', 10]] },
    { a: [jon, user1].map((one) => ({ ...one, ...premium })), b: [jon, user1].map((one) => ({ ...one, ...basic })) },
  ],
  'a percentage as a condition': [
    {
      if: [
        {
          fractional: [
            [false, 0],
            [true, 100],
          ],
        },
        'a',
        'b',
      ],
    },
    { a: [jon, jane] },
  ],
  'a percentage as a condition that is false': [
    {
      if: [
        {
          fractional: [
            [false, 100],
            [true, 0],
          ],
        },
        'a',
        'b',
      ],
    },
    { b: [jon, jane] },
  ],
  'a percentage by an attribute that is missing': [{ fractional: [{ var: 'missing' }, ['a', 50], ['b', 50]] }, { default: [jon, {}] }],
  'a percentage by nothing': [{ fractional: [null, ['a']] }, { default: [jon, {}] }],
  'a percentage without weight': [{ fractional: [byKey, ['a', 0], ['b', 0]] }, { default: [jon, jane] }],
  'a percentage with a weight below zero': [{ fractional: [byKey, ['a', -50], ['b', 100]] }, { b: [jon, jane, user1] }],
  'a version with a v': [hasVersion('=', 'v1.0.0'), { a: versions('1.0.0', 'v1.0.0', 'V1.0.0'), b: versions('2.0.0') }],
  'a part of a version': [hasVersion('^', '1'), { a: versions('1.5.0', '1.0.0', '1.0', '1', 1, 1.2), b: versions('2.0.0') }],
  'a version that is a number': [hasVersion('>', '1.1'), { a: versions(1.2, 2, '1.2'), b: versions(1.1, 1) }],
  'a version with the name of a build': [hasVersion('=', '1.0.0+build'), { a: versions('1.0.0', '1.0.0+other'), b: versions('2.0.0') }],
  'a version that is none': [{ sem_ver: [version, '=', '1.0.0'] }, { default: versions('not-a-version', undefined) }],
  'an operator that sem_ver does not have': [{ sem_ver: [version, '===', '1.0.0'] }, { default: versions('1.0.0') }],
  'sem_ver with too little': [{ sem_ver: [version, '='] }, { default: versions('1.0.0') }],
  'starts_with a number': [{ starts_with: [{ var: 'id' }, 'abc'] }, { default: [{ id: 123 }] }],
  'ends_with a number': [{ ends_with: [{ var: 'id' }, 'xyz'] }, { default: [{ id: 123 }] }],
  'starts_with with too little': [{ starts_with: ['abc'] }, { default: [{}] }],
  'ends_with with too little': [{ ends_with: ['xyz'] }, { default: [{}] }],
  'one targetingKey': [{ if: [{ '==': [byKey, jon.targetingKey] }, 'a', null] }, { a: [jon], default: [jane, {}] }],
  'several attributes': [
    { if: [{ and: [{ '!': { var: 'customer' } }, { '==': [{ var: 'role' }, 'admin'] }, { '>': [{ var: 'age' }, 10] }] }, 'a'] },
    { a: [{ customer: false, role: 'admin', age: 65 }], default: [{ customer: true, role: 'admin', age: 65 }, { role: null }, {}] },
  ],
  'the time': [
    { if: [{ '<': [{ var: '$flagd.timestamp' }, { var: 'time' }] }, 'a', 'b'] },
    { a: [{ time: 4_133_980_802 }], b: [{ time: 1 }] },
  ],
  'the name of the flag': [{ if: [{ '==': [{ var: '$flagd.flagKey' }, 'the name of the flag'] }, 'a'] }, { a: [{}] }],
};

/** Falsy or empty value of each type, and another value. */
const zeros: Readonly<Record<string, readonly [zero: JsonValue, other: JsonValue]>> = {
  boolean: [false, true],
  string: ['', 'text'],
  number: [0, 0.5],
  object: [{}, { title: 'text', count: 100 }],
};

let server: Awaited<ReturnType<typeof startServer>>;
let client: Client;
let shop: Flags;

beforeAll(async () => {
  server = await startServer();
  client = await connect({ endpoints: 'memory', transport: server.transport, deadlineMs: 60_000 });
  const put = async (name: string, variants: readonly string[], targeting: unknown, more: object = {}): Promise<void> => {
    const named = Object.fromEntries(variants.map((variant) => [variant, variant]));
    const flag = { state: 'ENABLED', variants: named, defaultVariant: variants[0], targeting, ...more };
    await client.put(`${home}/flag/${name}`, JSON.stringify(flag));
  };
  const user = { var: 'user.name' };
  const suits = ['clubs', 'diamonds', 'hearts', 'spades'];
  const quarters = suits.map((suit) => [suit, 25]);
  await put('fractional-flag', suits, { fractional: [{ cat: [{ var: '$flagd.flagKey' }, user] }, ...quarters] });
  await put('shared', suits, { fractional: [{ cat: ['shared-seed', user] }, ...quarters] });
  const halves = { fractional: [{ var: 'targetingKey' }, ['lower', 50], ['upper', 50]] };
  await put('halves', ['lower', 'upper'], halves);
  const is = (operator: string, other: string): object => ({ sem_ver: [version, operator, other] });
  const compared = { if: [is('=', '2.0.0'), 'equal', is('>', '2.0.0'), 'greater', is('<', '2.0.0'), 'lesser', 'none'] };
  await put('version', ['none', 'equal', 'greater', 'lesser'], compared);
  await put('range', ['none', 'minor', 'major'], { if: [is('~', '3.0.0'), 'minor', is('^', '3.0.0'), 'major', 'none'] });
  const part = { if: [{ starts_with: [{ var: 'id' }, 'abc'] }, 'prefix', { ends_with: [{ var: 'id' }, 'xyz'] }, 'postfix', 'none'] };
  await put('part', ['none', 'prefix', 'postfix'], part);
  await client.put(`${home}/evaluator/ours`, '{ "ends_with": [{ "var": "email" }, "@shop.example"] }');
  await client.put(`${home}/evaluator/ours or admin`, '{ "or": [{ "$ref": "ours" }, { "==": [{ "var": "role" }, "admin"] }] }');
  await put('greeting', ['bye', 'hi'], { if: [{ $ref: 'ours' }, 'hi', 'bye'] });
  await put('menu', ['short', 'long'], { if: [{ $ref: 'ours or admin' }, 'long'] });
  await put('lost', ['on'], { if: [{ $ref: 'missing' }, 'on'] });
  await put('strange', ['on'], { unknown_operator: [1] });
  await put('no-default', ['on'], {}, { defaultVariant: null });
  await put('no-default-but-rule', ['on'], { if: [{ var: 'vip' }, 'on'] }, { defaultVariant: undefined });
  await put('nowhere', ['on'], { if: [true, 'missing'] });
  await put('short', ['off', 'on'], { if: ['on'] });
  await put('form', ['form'], {}, { variants: { form: { fields: ['name', 'street'] } } });
  await put('no-default-and-rule-without-result', ['on'], { if: [{ var: 'vip' }, 'on', null] }, { defaultVariant: null });
  await put('numbered', ['1', '2'], { if: [true, 2] });
  await put('null-rule', ['on'], null);
  const metadata = { text: '1.0.2', whole: 2, part: 0.1, yes: true };
  await put('described', ['on'], {}, { metadata });
  for (const [name, [rule]] of Object.entries(rules)) await put(name, ['default', 'a', 'b', 'c'], rule);
  const ifVip = { if: [{ var: 'vip' }, 'zero'] };
  for (const [name, [zero, other]] of Object.entries(zeros)) {
    await put(`${name} zero`, [], {}, { variants: { zero, other }, defaultVariant: 'zero' });
    await put(`${name} zero by rule`, [], ifVip, { variants: { zero, other }, defaultVariant: 'zero' });
    await put(`${name} disabled`, [], {}, { variants: { zero, other }, defaultVariant: 'zero', state: 'DISABLED' });
  }
  shop = await flags(client, 'shop');
});
afterAll(async () => {
  await client.close();
  await server.close();
});

test.each([
  ['fractional-flag', { jack: 'hearts', queen: 'spades', ten: 'clubs', nine: 'diamonds', 3: 'clubs' }],
  ['shared', { seven: 'hearts', eight: 'diamonds', nine: 'clubs', two: 'spades' }],
])('users get the same variants of %s as in flagd', (flag, expected) => {
  const found = Object.keys(expected).map((name) => [name, shop.string(flag, '', { user: { name } })]);
  expect(Object.fromEntries(found)).toEqual(expected);
});

test('a percentage is exact at the limits of the hash range', () => {
  const keys = ['ejOoVL', 'bY9fO-', 'SI7p-', '6LvT0', 'ceQdGm'];
  expect(keys.map((targetingKey) => shop.string('halves', '', { targetingKey }))).toEqual(['lower', 'lower', 'lower', 'upper', 'upper']);
});

test.each([
  ['version', 'version', { '2.0.0': 'equal', '2.1.0': 'greater', '1.9.0': 'lesser', '2.0.0-alpha': 'lesser', '2.0.0.0': 'none' }],
  ['range', 'version', { '3.0.1': 'minor', '3.1.0': 'major', '4.0.0': 'none' }],
  ['part', 'id', { abcdef: 'prefix', uvwxyz: 'postfix', abcxyz: 'prefix', lmnopq: 'none' }],
])('%s compares %s', (flag, attribute, expected) => {
  const found = Object.keys(expected).map((value) => [value, shop.string(flag, '', { [attribute]: value })]);
  expect(Object.fromEntries(found)).toEqual(expected);
});

test.each(Object.entries(rules))('rules support %s', (flag, [, answers]) => {
  for (const [variant, contexts] of Object.entries(answers))
    for (const context of contexts) {
      const reason = variant === 'default' ? 'DEFAULT' : 'TARGETING_MATCH';
      expect([context, shop.details(flag, '', context)]).toMatchObject([context, { value: variant, variant, reason }]);
    }
});

test.each(Object.entries(zeros))('a %s that is falsy or empty is a valid value, and its type is checked', (type, [zero, other]) => {
  const details = (flag: string, context = {}): unknown => shop.details(flag, other, context);
  expect(details(`${type} zero`)).toEqual({ value: zero, variant: 'zero', reason: 'STATIC', flagMetadata: {} });
  expect(details(`${type} zero by rule`, { vip: true })).toMatchObject({ value: zero, variant: 'zero', reason: 'TARGETING_MATCH' });
  for (const context of [{}, { vip: null }, { vip: false }])
    expect(details(`${type} zero by rule`, context)).toMatchObject({ value: zero, variant: 'zero', reason: 'DEFAULT' });
  expect(details(`${type} disabled`)).toMatchObject({ value: other, reason: 'DISABLED' });
  expect(details('none')).toMatchObject({ value: other, reason: 'ERROR', errorCode: 'FLAG_NOT_FOUND' });
  for (const another of Object.keys(zeros).filter((one) => one !== type))
    expect(details(`${another} zero`)).toMatchObject({ value: other, reason: 'ERROR', errorCode: 'TYPE_MISMATCH' });
});

test('metadata of a flag is frozen', () => {
  const { flagMetadata } = shop.details('described', '');
  expect(flagMetadata).toEqual({ text: '1.0.2', whole: 2, part: 0.1, yes: true });
  expect(() => Object.assign(flagMetadata ?? {}, { whole: 3 })).toThrow(TypeError);
});

test('evaluators can be shared, and refer to each other', () => {
  const ours = { email: 'ada@shop.example' };
  expect([shop.string('greeting', '', ours), shop.string('greeting', '')]).toEqual(['hi', 'bye']);
  expect([ours, { role: 'admin' }, {}].map((context) => shop.string('menu', '', context))).toEqual(['long', 'long', 'short']);
});

describe('details() returns the reason of a value:', () => {
  test.each([
    ['greeting', 'x', { value: 'bye', variant: 'bye', reason: 'TARGETING_MATCH' }],
    ['menu', 'x', { value: 'short', variant: 'short', reason: 'DEFAULT' }],
    ['short', 'x', { value: 'on', reason: 'TARGETING_MATCH' }],
    ['form', {}, { value: { fields: ['name', 'street'] }, reason: 'STATIC' }],
    ['no-default', 'x', { value: 'x', reason: 'DEFAULT' }],
    ['no-default-but-rule', 'x', { value: 'x', reason: 'DEFAULT' }],
    ['no-default-and-rule-without-result', 'x', { value: 'x', reason: 'DEFAULT' }],
    ['numbered', 'x', { value: '2', variant: '2', reason: 'TARGETING_MATCH' }],
    ['null-rule', 'x', { value: 'on', variant: 'on', reason: 'STATIC' }],
    ['nowhere', 'x', { value: 'x', reason: 'ERROR', errorCode: 'GENERAL' }],
    ['lost', 'x', { value: 'x', reason: 'ERROR', errorCode: 'PARSE_ERROR' }],
    ['strange', 'x', { value: 'x', reason: 'ERROR', errorCode: 'PARSE_ERROR' }],
  ] as const)('%s, default %j', (flag, defaultValue, expected) => {
    const details = shop.details(flag, defaultValue as string);
    expect(details).toMatchObject(expected);
    if (details.value === defaultValue) expect(details.variant).toBeUndefined();
  });
});

test('evaluations never throw, and returned objects are frozen', () => {
  const hostile = {
    get email(): string {
      throw new Error('no');
    },
  };
  const odd: readonly unknown[] = [
    null,
    7,
    'text',
    [],
    hostile,
    { email: Symbol('x') },
    { email: Object.create(null) },
    { targetingKey: {} },
  ];
  for (const context of odd)
    for (const flag of ['greeting', 'menu', 'version', 'part', 'fractional-flag', 'halves', undefined, Symbol('flag')])
      expect(typeof shop.string(flag as string, '', context as { targetingKey: string })).toBe('string');
  const form = shop.object('form', { fields: [''] });
  expect(() => form.fields.push('x')).toThrow(TypeError);
  expect(shop.object('form', { fields: [''] }).fields).toHaveLength(2);
});
