// Tests of how rules read a context, with the objects of real services.
import { type FlagContext, type FlagDefinition, type FlagDetails, flags, rollout } from '@conclave/recipes';
import type { JsonValue } from '@conclave/sdk';
import { afterEach, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { notedCluster } from '../../../test/noted-cluster.ts';

class Model {
  readonly #values: Readonly<Record<string, unknown>>;
  constructor(values: Readonly<Record<string, unknown>>) {
    this.#values = values;
  }
  get plan(): unknown {
    return this.#values['plan'];
  }
  get targetingKey(): unknown {
    return this.#values['id'];
  }
  get unloaded(): never {
    throw new Error('the relation is not loaded');
  }
  toJSON(): object {
    return this.#values;
  }
}

class Id {
  readonly #text: string;
  constructor(text: string) {
    this.#text = text;
  }
  toJSON(): string {
    return this.#text;
  }
}

let n: Awaited<ReturnType<typeof notedCluster>>;
beforeEach(async () => {
  n = await notedCluster();
});
afterEach(() => n[Symbol.asyncDispose]());

const withRule = (targeting: JsonValue, fractionalHashing = 'cbor'): FlagDefinition => ({
  ...rollout(),
  targeting,
  metadata: { fractionalHashing },
});
const onIf = (condition: JsonValue): FlagDefinition => withRule({ if: [condition, 'on', 'off'] });
const halves = [
  ['on', 1],
  ['off', 1],
];
const numbers = Array.from({ length: 200 }, (_, at) => at);

async function evaluatorOf(sale: FlagDefinition): Promise<(context: object) => FlagDetails<boolean>> {
  const shop = await n.store.run(flags(n.client, 'shop', { fixed: { sale } }));
  return (context) => shop.details('sale', false, context as FlagContext);
}

test.each<[string, (plan: string) => object]>([
  ['a getter of a class', (plan) => new Model({ plan })],
  ['an inherited field', (plan) => Object.create({ plan })],
  ['an object without a prototype', (plan) => Object.assign(Object.create(null), { plan })],
  ['a Set', (plan) => ({ plan: new Set([plan]) })],
  ['an object that is text in JSON', (plan) => ({ plan: new Id(plan) })],
  ['a Set of such objects', (plan) => ({ plan: new Set([new Id(plan)]) })],
])('`not` sees the plan in %s', async (_, contextOf) => {
  const evaluate = await evaluatorOf(rollout({ when: { plan: { not: 'free' } } }));
  expect(['free', 'pro'].map((plan) => evaluate(contextOf(plan)).value)).toEqual([false, true]);
  expect(n.warnings).toEqual([]);
});

test.each<[string, JsonValue, object]>([
  ['a bigint as text', { in: [{ var: 'id' }, ['42']] }, { id: 42n }],
  ['a bigint beside a number', { '>': [{ var: 'id' }, 7] }, { id: 42n }],
  ['two bigints by their size', { '<': [{ var: 'used' }, { var: 'quota' }] }, { used: 9n, quota: 10n }],
  ['two decimal objects by their size', { '<': [{ var: 'used' }, { var: 'quota' }] }, { used: new Id('9.5'), quota: new Id('10') }],
  [
    'two amounts of an item by their size',
    { some: [{ var: 'teams' }, { '<': [{ var: 'used' }, { var: 'quota' }] }] },
    { teams: [{ used: 9n, quota: new Id('10') }] },
  ],
  ['two texts in their order', { '<': [{ var: 'one' }, { var: 'other' }] }, { one: '10', other: '9' }],
  ['a day in the order of its text', { '<': [{ var: 'since' }, '2027-01-10'] }, { since: new Id('2026-12-31') }],
  ['the bigint 0 as false', { '!': { var: 'credits' } }, { credits: 0n }],
  ['the length of a Set', { '==': [{ var: 'roles.length' }, 1] }, { roles: new Set(['admin']) }],
  ['a part of an object that is text in JSON', { '==': [{ var: 'url.host' }, 'shop.example'] }, { url: new URL('https://shop.example') }],
  [
    'the attributes of items',
    { some: [{ var: 'teams' }, { in: ['a', { var: 'plan' }] }] },
    { teams: [new Model({ plan: new Set(['a']) })] },
  ],
  ['a getter by a computed name', { '==': [{ var: { cat: ['pl', 'an'] } }, 'a'] }, new Model({ plan: new Id('a') })],
  ['a getter for `missing`', { '!': { missing: ['plan'] } }, new Model({ plan: 'a' })],
  ['an own attribute that is named like a member of every object', { '==': [{ var: 'valueOf' }, 'a'] }, { valueOf: 'a' }],
  ['no member of every object', { '!': { or: [{ var: 'constructor.name' }, { var: '__proto__' }] } }, new Model({})],
  ['no such member for `missing`', { missing: ['toString'] }, {}],
  ['no promise that it does not name', { var: 'isStaff' }, { isStaff: true, orders: Promise.resolve([]) }],
])('a rule reads %s', async (_, condition, context) => {
  expect((await evaluatorOf(onIf(condition)))(context)).toMatchObject({ value: true });
  expect(n.warnings).toEqual([]);
});

test('a rule does not see what a library has added to Object.prototype', async () => {
  const evaluate = await evaluatorOf(rollout({ when: { plan: 'pro' } }));
  Object.defineProperty(Object.prototype, 'plan', { value: 'pro', configurable: true });
  onTestFinished(() => void Reflect.deleteProperty(Object.prototype, 'plan'));
  expect([{}, new Model({ plan: 'pro' })].map((context) => evaluate(context).value)).toEqual([false, true]);
});

test.each<[string, object]>([
  ['the context', Promise.resolve({ user: { plan: 'free' } })],
  ['an object on the path', { user: Promise.resolve({ plan: 'free' }) }],
  ['the attribute', { user: { plan: Promise.resolve('free') } }],
  ['an item', { user: { plan: [Promise.resolve('free')] } }],
  // biome-ignore lint/suspicious/noThenProperty: stands for the query of an ORM
  ['a query', { user: { then() {} } }],
])('the evaluation fails if %s is a promise', async (_, context) => {
  const evaluate = await evaluatorOf(rollout({ when: { 'user.plan': { not: 'free' } } }));
  expect(evaluate(context)).toMatchObject({ value: false, reason: 'ERROR' });
  expect(n.warnings).toEqual([expect.stringMatching(/^CONCLAVE_FLAG_NOT_EVALUATED: .*is a promise: await it/)]);
});

test.each(['\0', '$flagd', '$flagd.timestamp', '$conclaveTime'])('the attribute %j sets neither the time nor the name', async (name) => {
  const isLate = (time: JsonValue): JsonValue => ({ '>': [{ var: time }, 4e9] });
  const isRenamed = { '!==': [{ var: '$flagd.flagKey' }, 'sale'] };
  const evaluate = await evaluatorOf(onIf({ or: [isLate('$flagd.timestamp'), isLate({ cat: ['$flagd.', 'timestamp'] }), isRenamed] }));
  for (const value of [5e9, { timestamp: 5e9, flagKey: 'other' }]) expect(evaluate({ [name]: value })).toMatchObject({ variant: 'off' });
});

describe.each(['cbor', 'text'])('with the hashing %s,', (hashing) => {
  const byKey = withRule({ fractional: halves }, hashing);
  const byCompany = { ...rollout({ percent: 50, splitBy: 'company' }), metadata: { fractionalHashing: hashing } };
  const directly = withRule({ fractional: [{ var: 'company' }, ...halves] }, hashing);

  test.each<[string, FlagDefinition, (id: number) => object]>([
    ['a numeric targetingKey', byKey, (id) => ({ targetingKey: id })],
    ['a bigint', byKey, (id) => ({ targetingKey: BigInt(id) })],
    ['the id object of a model', byKey, (id) => new Model({ id: new Id(`${id}`) })],
    ['an id object in `splitBy`', byCompany, (id) => ({ company: new Id(`${id}`) })],
    ['an id object in `fractional`', directly, (id) => ({ company: new Id(`${id}`) })],
  ])('%s gets the bucket of its text', async (_, flag, contextOf) => {
    const evaluate = await evaluatorOf(flag);
    const expected = numbers.map((id) => evaluate({ targetingKey: `${id}`, company: `${id}` }));
    expect(numbers.map((id) => evaluate(contextOf(id)))).toEqual(expected);
    expect(n.warnings).toEqual([]);
  });

  test('an object with a text of its own keeps the bucket of that text', async () => {
    const evaluate = await evaluatorOf(byCompany);
    const companyOf = (id: number): object => ({ toString: () => `${id}`, toJSON: () => 'other' });
    expect(numbers.map((id) => evaluate({ company: companyOf(id) }))).toEqual(numbers.map((id) => evaluate({ company: id })));
  });

  test.each<[string, FlagDefinition, object]>([
    ['a targetingKey', byKey, { targetingKey: { id: 1 } }],
    ['an attribute in `splitBy`', byCompany, { company: { id: 1 } }],
    ['an item of such an attribute', byCompany, { company: [{ id: 1 }] }],
    ['an attribute in `fractional`', directly, { company: new Map([['id', 1]]) }],
  ])('the evaluation fails if %s is an object without a text', async (_, flag, context) => {
    expect((await evaluatorOf(flag))(context)).toMatchObject({ reason: 'ERROR', errorMessage: expect.stringContaining('pass its id') });
  });

  test('an object may be the condition within an id', async () => {
    const id = { cat: ['sale', { if: [{ var: 'company' }, { var: 'company.id' }, { var: 'targetingKey' }] }] };
    const evaluate = await evaluatorOf(withRule({ fractional: [id, ...halves] }, hashing));
    expect(numbers.map((one) => evaluate({ company: { id: one } }))).toEqual(numbers.map((one) => evaluate({ targetingKey: one })));
  });
});

test('a model and its id compile as a context', async () => {
  class User {
    readonly targetingKey = new Id('ada');
  }
  const shop = await n.store.run(flags(n.client, 'shop', { fixed: { sale: rollout({ users: ['ada'] }) } }));
  expect(shop.boolean('sale', false, new User())).toBe(true);
});
