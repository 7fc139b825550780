import type { JsonValue } from '@conclave/sdk';
import { sharedByCopies } from '@conclave/sdk/internal';
import { invalidArgument } from '../../core/errors.ts';
import { anything, OptionTable, rule } from '../../core/options.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import { hashingField } from '../definition/fractional.ts';
import { operationsIn } from '../definition/rule.ts';
import { contains, isAmong, isNoneOf } from './value-tests.ts';

/** Value of an attribute. A number also matches as text: `7` is `'7'`, but not `'007'`. */
export type AttributeValue = string | number | boolean;

/** Tests of one attribute, which must all hold. Only `not` holds for a missing attribute. */
export interface AttributeTest {
  /** Values that the attribute must not be, or have as an item if it is a list. */
  readonly not?: AttributeValue | readonly AttributeValue[] | undefined;
  /** Item of an attribute that is a list, or part of one that is text. */
  readonly contains?: AttributeValue | undefined;
  readonly startsWith?: string | undefined;
  readonly endsWith?: string | undefined;
  /** A number, or a version as text, such as `'2.1.0'`. */
  readonly atLeast?: number | string | undefined;
  /** A number, or a version as text. */
  readonly below?: number | string | undefined;
}

/** Attributes that must all match: a value, a list of allowed values, or tests. A dot in a name leads into an object. */
export type FlagCondition = Readonly<Record<string, AttributeValue | readonly AttributeValue[] | AttributeTest>>;

export interface RolloutOptions {
  /** Values of `targetingKey` that always get the flag. Default: none. */
  readonly users?: readonly string[] | undefined;
  /** Condition for all others, or a list of which one must hold. Default: none. */
  readonly when?: FlagCondition | readonly FlagCondition[] | undefined;
  /** Share of those others that get the flag, from 0 to 100 in steps of 0.01. Default: 100 with `when`, otherwise 0. */
  readonly percent?: number | undefined;
  /** Attribute that `percent` splits by, such as `companyId`. Default: `targetingKey`. */
  readonly splitBy?: string | undefined;
  /** Values of the two variants. Default: true and false. */
  readonly values?: { readonly on: JsonValue; readonly off: JsonValue } | undefined;
}

const rolloutTable = new OptionTable<RolloutOptions>('rollout', {
  users: rule("a list of texts, such as ['ada', '7']", (value) => Array.isArray(value) && value.every((user) => typeof user === 'string')),
  when: anything,
  percent: anything,
  splitBy: rule('the name of an attribute', (value) => typeof value === 'string' && value !== ''),
  values: rule('an object with the fields on and off', (value) => Object(value).on !== undefined && Object(value).off !== undefined),
});
const attributeTestTable = new OptionTable<AttributeTest>('a test of an attribute', {
  not: anything,
  contains: anything,
  startsWith: anything,
  endsWith: anything,
  atLeast: anything,
  below: anything,
});

/** Sum of the two weights. A user's place in this range depends neither on the weights nor on their sum. */
const total = 10_000;
/** Definitions that `rollout` has returned. */
const written = sharedByCopies('rollouts', new WeakSet<FlagDefinition>());

type Bucket = readonly [variant: string, weight?: number];

/**
 * Returns the definition of a flag that is on for some users, under a condition, or for a percentage. Users keep the flag when you
 * raise the percentage.
 *
 * @throws ConclaveError `invalid-argument`
 * @example
 * ```ts
 * const shop = await flags(client, 'shop');
 * await shop.set('new-checkout', rollout({ users: ['ada'], when: { country: ['de', 'at'] }, percent: 10 }));
 * console.log(shop.boolean('new-checkout', false, { targetingKey: 'ada' })); // true
 * ```
 */
export function rollout(options: RolloutOptions = {}): FlagDefinition {
  const { users = [], splitBy, values = { on: true, off: false } } = rolloutTable.check(options);
  // For these two, null is an error: leaving one of them out can turn the flag on for more users.
  const { when, percent = when === undefined ? 0 : 100 } = options ?? {};
  const id = splitBy === undefined ? [] : [splitIdOf(splitBy)];
  const split = splitOf([...id, ['on'], ['off']], 'on', percent);
  const branches = [
    ...(users.length === 0 ? [] : [isAmong('targetingKey', users), 'on']),
    ...(when === undefined ? [split] : [anyOf(Array.isArray(when) ? when : [when]), split, 'off']),
  ];
  const definition: FlagDefinition = {
    state: 'ENABLED',
    variants: { on: values.on, off: values.off },
    defaultVariant: 'off',
    targeting: branches.length === 1 ? split : { if: branches },
    metadata: { [hashingField]: 'cbor' },
  };
  written.add(definition);
  return definition;
}

export function isRollout(flag: FlagDefinition): boolean {
  return written.has(flag);
}

/** Copies the hashing and the order of buckets from the old definition into a result of `rollout`, so that users keep their variants. */
export function keepingBucketsOf(old: FlagDefinition, text: string): string {
  const [split] = splitsIn(old.targeting);
  if (split === undefined) return text;
  const isReversed = bucketsOf(split).at(-1)?.[0] === onOf(old);
  const flag: FlagDefinition = JSON.parse(text);
  for (const given of isReversed ? (splitsIn(flag.targeting) as unknown[][]) : []) given.push(...given.splice(-2).reverse());
  return JSON.stringify({
    ...flag,
    metadata: { ...flag.metadata, [hashingField]: old.metadata?.[hashingField] === 'cbor' ? 'cbor' : 'text' },
  });
}

/** Returns the share of the variant that is on, or null unless the flag has one percentage between two variants. */
export function percentOf(flag: FlagDefinition): number | null {
  const [split, ...more] = splitsIn(flag.targeting);
  const buckets = bucketsOf(split ?? []);
  const on = buckets.find(([variant]) => variant === onOf(flag));
  if (more.length > 0 || buckets.length !== 2 || on === undefined) return null;
  const percent = Math.round((total * (on[1] ?? 1)) / buckets.reduce((sum, [, weight = 1]) => sum + weight, 0)) / 100;
  return Number.isFinite(percent) ? percent : null;
}

/** Returns to whom a percentage in the rule applies: to all, to the rest whom no condition matches, or only to some. */
export function percentScopeOf(targeting: unknown): 'all' | 'rest' | 'some' {
  if (/^\{"(fractional"|if":\[true,)/.test(JSON.stringify(targeting ?? {}))) return 'all';
  const branches = (Object(targeting) as { readonly if?: unknown }).if;
  const hasElse = Array.isArray(branches) && branches.length % 2 === 1;
  return hasElse && percentScopeOf(branches.at(-1)) !== 'some' ? 'rest' : 'some';
}

/** Changes the weights of the flag's percentage, and nothing else that decides a user's place. A flag without a rule gets one. */
export function withPercent(name: string, flag: FlagDefinition, percent: number): FlagDefinition {
  const on = onOf(flag);
  const off = Object.keys(flag.variants ?? {}).filter((variant) => variant !== on);
  if (on !== undefined && off.length === 1 && Object.keys(flag.targeting ?? {}).length === 0)
    return {
      ...flag,
      defaultVariant: off[0],
      targeting: splitOf([[on], off], on, percent),
      metadata: { [hashingField]: 'cbor', ...flag.metadata },
    };
  if (on === undefined || percentOf(flag) === null)
    throw invalidArgument(
      `the flag ${name} needs exactly one percentage between the variant "on", or one that is true, and another: set it with rollout()`,
      { method: 'rollout()' },
    );
  const replaced = (rule: JsonValue): JsonValue => {
    if (typeof rule !== 'object' || rule === null) return rule;
    if (Array.isArray(rule)) return rule.map(replaced);
    const { fractional, if: branches } = rule as { readonly fractional?: JsonValue; readonly if?: JsonValue };
    if (Array.isArray(fractional)) return splitOf(fractional, on, percent);
    if (Array.isArray(branches) && branches[0] === true && branches[1] === on && branches[2]?.fractional) return replaced(branches[2]);
    return Object.fromEntries(Object.entries(rule).map(([operator, given]) => [operator, replaced(given)]));
  };
  return { ...flag, targeting: replaced(flag.targeting ?? null) };
}

/** Returns the id to hash. It has the name of the flag, so that the first users of one flag are not the first of all. */
export function splitIdOf(attribute: string): JsonValue {
  return { if: [isMissing(attribute), null, { cat: [{ var: '$flagd.flagKey' }, { var: attribute }] }] };
}

/** @throws ConclaveError `invalid-argument` */
export function weightOf(percent: number): number {
  const weight = typeof percent === 'number' ? Math.round((total / 100) * percent) : Number.NaN;
  if (typeof percent !== 'number' || !(percent >= 0 && percent <= 100) || Math.abs(weight - (total / 100) * percent) > 1e-6)
    throw invalidArgument(
      `percent must be a number from 0 to 100 with at most two decimals, not ${typeof percent === 'bigint' ? `${percent}n` : JSON.stringify(percent)}`,
    );
  return weight;
}

/** Returns a `fractional` rule with these arguments and new weights. */
function splitOf(given: readonly JsonValue[], on: string, percent: number): JsonValue {
  const weight = weightOf(percent);
  const fractional = given.map((part) => (Array.isArray(part) ? [part[0], part[0] === on ? weight : total - weight] : part));
  // At 100 %, contexts without an id get the flag too. The unused split stays, so that the percentage can be lowered again.
  return percent === 100 ? { if: [true, on, { fractional }] } : { fractional };
}

function splitsIn(rule: unknown): readonly (readonly unknown[])[] {
  return operationsIn(rule).flatMap(([operator, given]) => (operator === 'fractional' ? [given] : []));
}

function bucketsOf(given: readonly unknown[]): readonly Bucket[] {
  return given.filter((part): part is Bucket => Array.isArray(part));
}

export function onOf({ variants }: FlagDefinition): string | undefined {
  const names = Object.keys(variants ?? {});
  return names.includes('on') ? 'on' : names.find((name) => variants[name] === true);
}

function anyOf(conditions: readonly FlagCondition[]): JsonValue {
  if (conditions.length === 0) throw invalidArgument('when needs at least one condition');
  const rules = conditions.map((condition) => {
    const isObject = typeof condition === 'object' && condition !== null && !Array.isArray(condition);
    const tests = Object.entries(isObject ? condition : {}).flatMap(([attribute, test]) => testsOf(attribute, test));
    if (tests.length === 0) throw invalidArgument("a condition needs at least one attribute, such as { country: 'de' }");
    return tests.length === 1 ? (tests[0] as JsonValue) : { and: tests };
  });
  return rules.length === 1 ? (rules[0] as JsonValue) : { or: rules };
}

function testsOf(attribute: string, test: FlagCondition[string]): JsonValue[] {
  const value = { var: attribute };
  const listOf = (allowed: unknown): readonly JsonValue[] => {
    const list: readonly unknown[] = Array.isArray(allowed) ? allowed : [allowed];
    if (list.every((one) => typeof one === 'string' || typeof one === 'boolean' || Number.isFinite(one)))
      return list as readonly JsonValue[];
    throw invalidArgument(
      `the condition for ${attribute} must be text, a number, a boolean, a list of them, or a test such as { atLeast: 3 }`,
    );
  };
  if (typeof test !== 'object' || test === null || Array.isArray(test)) return [isAmong(attribute, listOf(test))];
  attributeTestTable.check(test as AttributeTest);
  const tests = Object.entries(test).flatMap(([name, given]): JsonValue[] => {
    if (given === undefined) return [];
    if (name === 'not') return [isNoneOf(attribute, listOf(given))];
    if (name === 'contains' && typeof given !== 'object') return [contains(attribute, given)];
    const comparison = name === 'atLeast' ? '>=' : name === 'below' ? '<' : undefined;
    if (typeof given === 'string')
      return [
        comparison ? { sem_ver: [value, comparison, given] } : { [name === 'startsWith' ? 'starts_with' : 'ends_with']: [value, given] },
      ];
    // JsonLogic compares a missing attribute as 0.
    if (comparison && Number.isFinite(given)) return [{ '!': [isMissing(attribute)] }, { [comparison]: [value, given] }];
    throw invalidArgument(`${name} of ${attribute} must be ${comparison ? 'a number or a version' : 'text'}, not ${String(given)}`);
  });
  if (tests.length === 0) throw invalidArgument(`the condition for ${attribute} needs a test, such as { atLeast: 3 }`);
  return tests;
}

export function isMissing(attribute: string): JsonValue {
  return { in: [{ var: [attribute, ''] }, ['', null]] };
}
