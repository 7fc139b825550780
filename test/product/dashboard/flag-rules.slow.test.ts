// Holds the sentence of random flags, and their way through the editor, against the real evaluator.
import { type FlagContext, type FlagDefinition, flags, rollout } from '@conclave/recipes';
import { type FlagInfo, type FlagRule, operations } from '@conclave/recipes/operations';
import { connect, type JsonValue } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { Random } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { afterAll, expect, test } from 'vitest';
import { draftOf, newCondition, type RuleDraft, ruleOf, tests } from '../../../packages/dashboard/page/rules.ts';

const seed = 1;
const random = new Random(seed);
const server = await startServer();
const client = await connect({ endpoints: 'memory', transport: server.transport, log: false });
const ops = operations(client);
afterAll(async () => {
  await client.close();
  await server.close();
});

const pools = {
  targetingKey: ['ada', 'bob', 'a, "b"; otherwise c'],
  country: ['de', 'at', ' de', '7', ''],
  'user.age': [-1, 0, 7, 18],
  app: ['1.9.0', '2.1.0', '2.10.0'],
  beta: [true, false],
} as const;
const some = <T>(most: number, make: () => T): T[] => Array.from({ length: 1 + random.below(most) }, make);
const pick = <T>(...makers: readonly (() => T)[]): T => random.pick(makers)();
/** Conditions that the editor cannot express. */
const customs: JsonValue[] = [
  { '==': [{ '%': [{ var: 'user.age' }, 2] }, 1] },
  { '!!': [{ var: 'beta' }] },
  { '<': [0, { var: 'user.age' }, 9] },
];

function randomCondition(depth = 0): JsonValue {
  const attribute = random.pick(Object.keys(pools) as (keyof typeof pools)[]);
  const value = (): JsonValue => random.pick<JsonValue>(pools[attribute]);
  const age = { var: 'user.age' };
  const sign = random.pick(['<', '<=', '>', '>=']);
  const limit = random.pick(pools['user.age']);
  const inner = (): JsonValue => randomCondition(depth + 1);
  if (depth < 2 && random.chance(0.4))
    return pick<JsonValue>(
      () => ({ and: [inner(), ...some(2, inner)] }),
      () => ({ or: some(2, inner) }),
      () => ({ '!': [inner()] }),
    );
  return pick<JsonValue>(
    () => ({ in: [{ var: attribute }, attribute === 'beta' ? [value()] : some(3, value)] }),
    () => ({ [random.pick(['==', '!=', '===', '!=='])]: [{ var: attribute }, value()] }),
    () => ({ [sign]: [age, limit] }),
    () => ({ and: [{ '!': [{ in: [{ var: ['user.age', ''] }, ['', null]] }] }, { [sign]: [age, limit] }] }),
    () => ({ sem_ver: [{ var: 'app' }, random.pick([sign, sign, '^']), random.pick(pools.app)] }),
    () => ({ [random.pick(['starts_with', 'ends_with'])]: [{ var: 'country' }, random.pick(['d', 'e'])] }),
    () => ({ in: ['e', { var: random.chance(0.5) ? 'country' : ['country', ''] }] }),
    () => (random.chance(0.5) ? { $ref: 'germans' } : random.pick(customs)),
  );
}

function randomFlag(): FlagDefinition {
  const percent = random.pick([0, 25, 60.5, 100]);
  if (random.chance(0.15))
    return rollout({
      users: random.pick([[], ['ada']]),
      when: random.chance(0.3)
        ? undefined
        : random.pick([{ country: { not: 'de' }, 'user.age': { below: 18 } }, [{ beta: true }, { app: { atLeast: '2.1.0' } }]]),
      percent,
      splitBy: random.chance(0.5) ? undefined : 'company',
    });
  const variants = random.pick<Record<string, JsonValue>>([
    { on: true, off: false },
    { on: false, off: true },
    { true: true, false: false },
    { a: 1, b: 2, on: 3 },
  ]);
  const names = Object.keys(variants);
  const split = (): JsonValue => {
    const id = random.pick([[], [], [{ var: 'company' }], [{ cat: [{ var: '$flagd.flagKey' }, { var: 'company' }] }]]);
    const weighted = random.pick(names);
    return { fractional: [...id, ...names.map((name) => [name, random.below(3) + Number(name === weighted)])] };
  };
  const variant = (): JsonValue => (names[0] === 'true' ? random.chance(0.5) : random.pick(names));
  const result = (): JsonValue =>
    pick<JsonValue>(variant, variant, variant, split, split, () =>
      random.chance(0.7) ? null : { if: [randomCondition(), variant(), split()] },
    );
  const chain = (): JsonValue => ({
    if: [...some(3, () => [randomCondition(), result()]).flat(), ...(random.chance(0.8) ? [random.chance(0.2) ? chain() : result()] : [])],
  });
  const targeting = pick<JsonValue>(chain, chain, chain, chain, split, () => ({}));
  return { state: random.chance(0.05) ? 'DISABLED' : 'ENABLED', variants, defaultVariant: random.pick([...names, null]), targeting };
}

function randomContext(): FlagContext {
  const maybe = (name: string, values: readonly unknown[]) => (random.chance(0.75) ? { [name]: random.pick(values) } : {});
  const { targetingKey, country, app, beta } = pools;
  const parts = Object.entries({ targetingKey, country, app, beta, company: ['x', 'y', 'z'] }).map(([name, values]) => maybe(name, values));
  return Object.assign({ user: maybe('age', pools['user.age']) }, ...parts);
}

/** Result that a sentence promises: percentages by the word for a variant, and the attribute that they split by. */
interface Claim {
  readonly shares: ReadonlyMap<string, number>;
  readonly splitBy?: string;
}

/** Reads a sentence as a person would, without a look at the flag. Returns undefined if it leaves the result open. */
function claimOf(sentence: string, context: FlagContext): Claim | undefined {
  const all = (word: string): Claim => ({ shares: new Map([[word, 100]]) });
  if (sentence.startsWith('Everyone gets the default in the code')) return all('the default in the code');
  if (sentence.startsWith('Off for everyone while')) return all('off');
  const texts: string[] = [];
  const plain = sentence.replace(/"(?:[^"\\]|\\.)*"/g, (text) => `#${texts.push(text) - 1}`).replace(/^./, (first) => first.toLowerCase());
  const quoted = (word: string): string => word.replace(/#(\d+)/g, (_, at) => texts[at] as string);
  const attributeOf = (name: string): unknown =>
    (name === 'the user id' ? 'targetingKey' : name).split('.').reduce<unknown>((inner, step) => Object(inner)[step], context);
  const splitOutside = (text: string, separator: string): string[] => {
    const parts: string[] = [];
    for (const part of text.split(separator)) {
      const isOpen = parts.length > 0 && parts.at(-1)?.split('(').length !== parts.at(-1)?.split(')').length;
      parts.push(isOpen ? `${parts.pop()}${separator}${part}` : part);
    }
    return parts;
  };
  const any = (list: readonly (boolean | undefined)[]) => list.includes(true) || (list.includes(undefined) ? undefined : false);
  const not = (truth: boolean | undefined) => (truth === undefined ? undefined : !truth);
  const holds = (text: string): boolean | undefined => {
    const [alternatives, parts] = [splitOutside(text, ', or '), splitOutside(text, ' and ')];
    if (alternatives.length > 1) return any(alternatives.map(holds));
    if (parts.length > 1) return not(any(parts.map(holds).map(not)));
    if (text.startsWith('(')) return holds(text.slice(1, -1));
    if (text.startsWith('not (')) return not(holds(text.slice(4)));
    if (text === 'a custom condition holds') return undefined;
    if (quoted(text) === 'the shared rule "germans" holds') return context['country'] === 'de';
    const form =
      /^(.+?) (is (?:one of|none of|not|at least|at most|above|below)|is|contains|starts with|ends with) (version )?(.+?)( or missing)?$/;
    const [, name = '', verb, isVersion, list = '', orMissing] = form.exec(text) ?? expect.fail(`no reading of: ${text}`);
    const values = JSON.parse(`[${quoted(list)}]`);
    const given = attributeOf(name) as string;
    if (verb === 'is' || verb === 'is one of') return values.includes(given);
    if (verb === 'is not' || verb === 'is none of') return !values.includes(given);
    if (given === undefined) return orMissing !== undefined;
    if (!verb?.startsWith('is'))
      return given[verb === 'contains' ? 'includes' : verb === 'starts with' ? 'startsWith' : 'endsWith'](values[0]);
    const order = isVersion ? given.localeCompare(values[0], 'en', { numeric: true }) : Number(given) - values[0];
    return { 'is at least': order >= 0, 'is at most': order <= 0, 'is above': order > 0, 'is below': order < 0 }[verb];
  };
  const includes = (who: string): boolean | undefined =>
    /^(everyone( else)?|users)$/.test(who) || holds(who.replace(/^the users? /, 'the user id is one of ').replace(/^users where /, ''));
  const clauses = plain.slice(0, -1).split('; ');
  for (const [at, clause] of clauses.map((one) => one.replace(/^otherwise /, '')).entries()) {
    if (clause === 'further rules decide for everyone else') return undefined;
    const [, list, who = '', notes = ''] = /^(.+ %) of (.+?)(?: \(((?:split by|[^()]+ without) [^()]+)\))?$/.exec(clause) ?? [];
    const [, word = '', groups = ''] = /^(.+?) for (.+)$/.exec(clause) ?? [];
    const isIncluded = list === undefined ? any(groups.split(', and for ').map(includes)) : includes(who);
    if (isIncluded === false) continue;
    if (isIncluded === undefined || word === 'the result of a custom rule') return undefined;
    if (list === undefined) return all(quoted(word));
    const shares = new Map(
      [...list.matchAll(/(\S+) for (?:about )?([\d.]+) %/g)].map(([, name = '', share]) => [quoted(name), Number(share)]),
    );
    const rest = 100 - [...shares.values()].reduce((sum, share) => sum + share);
    if (rest > 0.1) shares.set(/^(\S+) for everyone else$/.exec(clauses[at + 1] ?? '')?.[1] ?? expect.fail('a share is missing'), rest);
    const splitBy = /split by (\w+)/.exec(notes)?.[1] ?? 'targetingKey';
    // A plain percentage is one of the users with an id, so the others belong to everyone else.
    const withoutId = /([^,]+) without/.exec(notes)?.[1]?.trim() ?? (notes === '' ? [...shares.keys()].at(-1) : undefined);
    return withoutId !== undefined && context[splitBy] === undefined ? all(quoted(withoutId)) : { shares, splitBy };
  }
  return expect.fail('the sentence leaves somebody out');
}

await ops.flags.setEvaluator('shop', 'germans', { in: [{ var: 'country' }, ['de']] });
await Promise.all(
  Array.from({ length: 200 }, (_, at) =>
    client.put(`conclave/flags/1/shop/flag/f${at}`, JSON.stringify({ ...randomFlag(), owner: 'ada' })),
  ),
);
const { flags: listed } = await ops.flags.list({ project: 'shop' });
const contexts = Array.from({ length: 60 }, randomContext);
const shop = await flags(client, 'shop');
const before = shop.snapshot();

function wordOf(reader: typeof before, { name, definition }: FlagInfo, context: FlagContext): string {
  const isBoolean = typeof definition?.variants['a'] !== 'number';
  const { value, variant } = isBoolean ? reader.details(name, false, context) : reader.details(name, 0, context);
  return variant === undefined ? 'the default in the code' : isBoolean ? (value ? 'on' : 'off') : JSON.stringify(variant);
}

test(`the sentence of a flag promises what the evaluator gives, with seed ${seed}`, () => {
  const checked = { results: 0, splits: 0 };
  for (const flag of listed) {
    let hasSampled = false;
    for (const context of contexts) {
      const claim = claimOf(flag.audience ?? '', context);
      if (claim === undefined) continue;
      const about = (): string => `${flag.audience} ${JSON.stringify([context, flag.definition])}`;
      const word = wordOf(before, flag, context);
      if (!claim.shares.has(word)) expect.fail(`${word} for ${about()}`);
      checked.results++;
      if (claim.splitBy === undefined || hasSampled) continue;
      const users = Array.from({ length: 400 }, (_, at) => ({ ...context, [claim.splitBy as string]: `user ${at}` }));
      // Another id can also mean another rule.
      if (JSON.stringify([...(claimOf(flag.audience ?? '', users[0] ?? {})?.shares ?? [])]) !== JSON.stringify([...claim.shares])) continue;
      const words = users.map((user) => wordOf(before, flag, user));
      for (const [name, percent] of claim.shares)
        expect(Math.abs(words.filter((one) => one === name).length / 4 - percent), about()).toBeLessThan(9);
      hasSampled = true;
      checked.splits++;
    }
  }
  expect(checked.results).toBeGreaterThan(0.7 * listed.length * contexts.length);
  expect(checked.splits).toBeGreaterThan(40);
});

test(`saving a flag in the editor changes nobody's result, and keeps every stored part, with seed ${seed}`, async () => {
  const valid = listed.filter(({ issue }) => issue === null).slice(0, 50);
  expect(valid).toHaveLength(50);
  const sent = (drafts: readonly RuleDraft[]): FlagRule[] => JSON.parse(JSON.stringify(drafts.map(ruleOf)));
  const forNobody = {
    ...draftOf({ conditions: [], result: { variant: 'on' } }),
    conditions: [{ ...newCondition(), attribute: 'country', text: 'nowhere' }],
  };
  for (const { name, rules = [], definition } of valid) {
    const drafts = rules.map(draftOf);
    expect(await ops.flags.setRules('shop', name, sent(drafts))).toMatchObject({ revision: '0' });
    const result = { variant: Object.keys(definition?.variants ?? {})[0] };
    await ops.flags.setRules('shop', name, sent(drafts.toSpliced(random.below(drafts.length), 0, { ...forNobody, result })));
  }
  await ops.flags.set('shop', 'last', rollout({ percent: 100 }));
  await eventually('the process has all changes', () => shop.boolean('last', false));
  const { flags: saved } = await ops.flags.list({ project: 'shop' });
  for (const flag of valid) {
    const { rules, definition } = saved.find(({ name }) => name === flag.name) as FlagInfo;
    const wordsOf = (reader: typeof before): string[] => contexts.map((context) => wordOf(reader, flag, context));
    expect(wordsOf(shop), JSON.stringify(flag.definition)).toEqual(wordsOf(before));
    expect(rules.filter(({ conditions }) => conditions[0]?.values?.[0] !== 'nowhere')).toEqual(flag.rules);
    expect({ ...definition, targeting: null }).toEqual({ ...flag.definition, targeting: null });
    for (const custom of customs.map((one) => JSON.stringify(one)))
      expect(JSON.stringify(definition).split(custom).length).toBe(JSON.stringify(flag.definition).split(custom).length);
  }
});

test('the editor names each comparison as the sentence of the flag does', () => {
  const conditions = listed.flatMap(({ rules }) => rules.flatMap((rule) => draftOf(rule).conditions));
  const compared = conditions.filter(({ test: kind }) => kind !== undefined && !['is', 'not', 'sharedRule'].includes(kind));
  expect(new Set(compared.map(({ test: kind }) => kind)).size).toBeGreaterThan(6);
  for (const { stored, test: kind } of compared) expect(stored?.text).toContain(` ${kind && tests[kind]} `);
});

test('an edited list keeps the types and commas of its other values', () => {
  const draft = draftOf({ conditions: [{ attribute: 'zip', operator: 'is', values: [7, '8', 'a, b', ''] }], result: { variant: 'on' } });
  const conditions = draft.conditions.map((one) => ({ ...one, text: `${one.text}, 9, "10", 007` }));
  expect(ruleOf({ ...draft, conditions }).conditions[0]?.values).toEqual([7, '8', 'a, b', '', '9', 9, '10', '007']);
});
