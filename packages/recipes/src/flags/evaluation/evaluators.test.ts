import { flags } from '@conclave/recipes';
import { type Logger, put } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, onTestFinished, test, vi } from 'vitest';
import type { StoredKey } from '../../core/key-store.ts';
import { variantsIn } from '../definition/rule.ts';
import { FlagLayout } from '../layout.ts';
import { Evaluators } from './evaluators.ts';
import { FlagCompiler } from './flag-compiler.ts';

const home = 'conclave/flags/1/shop/';
const quiet: Logger = { debug() {}, info() {}, warn() {}, error() {} };
const flagOn = (evaluator: string) =>
  ({
    state: 'ENABLED',
    variants: { on: true, off: false },
    defaultVariant: 'off',
    targeting: { if: [{ $ref: evaluator }, 'on', 'off'] },
  }) as const;
const doubling = (count: number): [string, object][] =>
  Array.from({ length: count }, (_, at) => [
    `e${at}`,
    at === 0 ? { '!': [{ var: 'no' }] } : { and: Array(2).fill({ $ref: `e${at - 1}` }) },
  ]);
let revision = 0n;
const stored = (path: string, value: unknown): StoredKey => ({ key: home + path, value: JSON.stringify(value), modRevision: ++revision });

test('a change of an evaluator compiles only the flags that use it, also through another', async () => {
  const compiler = await FlagCompiler.load(new FlagLayout('shop'), quiet);
  const staff = (name: string): StoredKey => stored('evaluator/staff', { in: [{ var: 'targetingKey' }, [name]] });
  const others = [
    stored('evaluator/beta', { or: [{ $ref: 'staff' }, { var: 'isTester' }] }),
    stored('evaluator/paying', { var: 'isPaying' }),
    ...['beta', 'staff', 'paying', 'later'].map((name) => stored(`flag/${name}`, flagOn(name))),
  ];
  const grace = staff('grace');
  const sets = [[staff('ada')], [grace], [grace, stored('evaluator/later', { '!': [false] })]].map((keys) =>
    compiler.read([...others, ...keys]),
  );
  const changed = sets
    .slice(1)
    .map(({ versions }, at) => [...versions.keys()].filter((name) => versions.get(name) !== sets[at]?.versions.get(name)));
  expect(changed).toEqual([['beta', 'staff'], ['later']]);
  const answers = sets.map((set) => ['beta', 'later'].map((name) => set.evaluate(name, { targetingKey: 'grace' }, Date.now).value));
  expect(answers).toEqual([
    [false, undefined],
    [true, undefined],
    [true, true],
  ]);
});

test('flags that share a split each hash their own name', async () => {
  const fractional = [
    ['on', 1],
    ['off', 1],
  ];
  const compiler = await FlagCompiler.load(new FlagLayout('shop'), quiet);
  const setOf = (targeting: object) =>
    compiler.read([
      stored('evaluator/half', { fractional }),
      ...['a', 'b'].map((name) => stored(`flag/${name}`, { ...flagOn(''), targeting })),
    ]);
  const [shared, own] = [{ $ref: 'half' }, { fractional }]
    .map(setOf)
    .map((set) =>
      ['a', 'b'].map((name) => Array.from({ length: 50 }, (_, at) => set.evaluate(name, { targetingKey: `${at}` }, Date.now).value)),
    );
  expect(shared).toEqual(own);
  expect(shared?.[0]).not.toEqual(shared?.[1]);
});

test('the search for variants visits each evaluator once, however many ways lead to it', () => {
  const branches = (at: number) => (at === 0 ? ['on', 'typo'] : Array(2).fill({ $ref: `e${at - 1}` }));
  const sources = new Map(Array.from({ length: 10 }, (_, at) => [`e${at}`, { rule: { if: [{ var: 'a' }, ...branches(at)] } }]));
  const { rule } = new Evaluators(sources).resolve({ if: [{ var: 'b' }, { $ref: 'e9' }, 'off'] });
  expect(variantsIn(rule)).toEqual(['on', 'typo', 'off']);
});

test.each([
  ['double 24 times', doubling(24), 'more than 10,000,000 characters'],
  [
    'form a chain of 120',
    doubling(120).map(([name, rule], at): [string, object] => [name, at === 0 ? rule : { $ref: `e${at - 1}` }]),
    'more than 100',
  ],
  ['double 8 times', doubling(8), undefined],
])('readers and writers agree on evaluators that %s', async (_, evaluators, fault) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const last = `e${evaluators.length - 1}`;
  const writes = [...evaluators.map(([name, rule]) => stored(`evaluator/${name}`, rule)), stored('flag/stored', flagOn(last))];
  await c.run(
    client
      .txn()
      .then(...writes.map(({ key, value }) => put(key, value)))
      .commit(),
  );
  const shop = await c.run(flags(client, 'shop'));
  const refusal = await c.run(
    shop.set('new', flagOn(last)).then(
      () => undefined,
      ({ message }: Error) => message,
    ),
  );
  const expected = fault && expect.stringContaining(fault);
  expect([shop.details('stored', false).errorMessage, refusal]).toEqual([expected, expected]);
  expect(shop.boolean('stored', false)).toBe(fault === undefined);
});

test.each([
  ['a comparison', (rule: object) => rule],
  ['an iterator', (rule: object) => ({ some: [[0], rule] })],
])('evaluators that double within %s are not written out for each flag', async (_, around) => {
  const rules = doubling(17).map(([name, rule], at) => [name, at === 0 ? rule : { '==': Object(rule).and }] as const);
  const evaluators = [...rules, ['all', around({ $ref: 'e16' })] as const].map(([name, rule]) => stored(`evaluator/${name}`, rule));
  const compiler = await FlagCompiler.load(new FlagLayout('shop'), quiet);
  const compile = vi.spyOn(globalThis, 'eval');
  onTestFinished(() => compile.mockRestore());
  const set = compiler.read([...evaluators, stored('flag/f', flagOn('all'))]);
  expect(set.evaluate('f', {}, Date.now).value).toBe(true);
  expect(compile.mock.calls.join('').length).toBeLessThan(1_000_000);
});
