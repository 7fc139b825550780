/** Converts between the JsonLogic of a flag and a list of rules that a form can show. */

import { isDeepStrictEqual } from 'node:util';
import type { JsonValue } from '@conclave/sdk';
import { invalidArgument } from '../../core/errors.ts';
import { isObject } from '../../core/json-text.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import { bucketsFault, hashingField } from '../definition/fractional.ts';
import { operationsIn } from '../definition/rule.ts';
import { type AttributeValue, isMissing, onOf, splitIdOf, weightOf } from './rollout.ts';
import { contains, isAmong, isNoneOf, simplified, withOneSpelling } from './value-tests.ts';

/** Rule of a flag. The first rule whose conditions all hold decides. The last one has no conditions, and serves everyone else. */
export interface FlagRule {
  readonly conditions: readonly FlagRuleCondition[];
  readonly result: FlagRuleResult;
}

/** Test of an attribute. Without `operator`, only JsonLogic can express it. */
export interface FlagRuleCondition {
  /** Only `not` holds for a missing attribute. `sharedRule` has no attribute, and the name of an evaluator as its value. */
  readonly operator?:
    | 'is'
    | 'not'
    | 'contains'
    | 'startsWith'
    | 'endsWith'
    | 'atLeast'
    | 'above'
    | 'atMost'
    | 'below'
    | 'sharedRule'
    | undefined;
  readonly attribute?: string | undefined;
  /** `is` and `not` take several values, the others one. A comparison takes a number, or a version as text. */
  readonly values?: readonly AttributeValue[] | undefined;
  /** Stored form. It is written back unless the fields above have changed. */
  readonly logic?: JsonValue | undefined;
  /** Stored form in words. Ignored in a change. */
  readonly text?: string | undefined;
}

/** Variant or percentages that a rule serves. Without `variant` and `shares`, only JsonLogic can express it. */
export interface FlagRuleResult {
  /** Null stands for the default in the caller's code, in a flag without a default variant. */
  readonly variant?: string | null | undefined;
  /** Percentages that add up to 100, in steps of 0.01. Their order decides which users get which variant. */
  readonly shares?: readonly { readonly variant: string; readonly percent: number }[] | undefined;
  /** Attribute that `shares` split by. Default: `targetingKey`. */
  readonly splitBy?: string | undefined;
  /** Stored form. It is written back unless the fields above have changed. */
  readonly logic?: JsonValue | undefined;
}

/** Rule `fractional` with fixed weights. */
export interface Split {
  readonly buckets: readonly (readonly [variant: string, weight: number])[];
  readonly total: number;
  readonly splitBy: string;
  /** Argument before the buckets, if there is one. */
  readonly id: readonly JsonValue[];
  /** Whether users without the attribute get the default variant. */
  readonly needsId: boolean;
}

export const comparisons = { atLeast: '>=', above: '>', atMost: '<=', below: '<' } as const;

export function rulesOf(flag: FlagDefinition): FlagRule[] {
  const rules: FlagRule[] = [];
  // The evaluator ignores a targeting without keys.
  let rest = Object.keys(flag.targeting ?? {}).length === 0 ? null : (flag.targeting as JsonValue);
  for (;;) {
    const [operator, parts] = operationOf(rest);
    if (operator !== 'if' || parts.length < 2 || splitIn(rest, flag) !== undefined) break;
    for (let at = 0; at + 1 < parts.length; at += 2)
      rules.push({ conditions: conditionsOf(parts[at] as JsonValue), result: resultOf(parts[at + 1] as JsonValue, flag) });
    rest = parts.length % 2 === 1 ? (parts.at(-1) as JsonValue) : null;
  }
  return [...rules, { conditions: [], result: resultOf(rest, flag) }];
}

/** Returns a flag with other rules. Each part that has not changed keeps its stored form. @throws ConclaveError `invalid-argument` */
export function withRules(flag: FlagDefinition, rules: readonly FlagRule[]): FlagDefinition {
  const isRule = (rule: FlagRule): boolean => Array.isArray(rule?.conditions) && [rule.result, ...rule.conditions].every(isObject);
  if (!Array.isArray(rules) || !rules.every(isRule))
    throw invalidArgument('the rules must be a list of { conditions, result }, as in the field rules of a listed flag');
  if (rules.length === 0 || rules.some(({ conditions }, at) => (conditions.length === 0) !== (at === rules.length - 1)))
    throw invalidArgument('each rule needs a condition, except for the last one, which serves everyone else and has none');
  const old = rulesOf(flag);
  const branches = branchesOf(rules, flag);
  if (isDeepStrictEqual(branches, branchesOf(old, flag))) return flag;
  const last = (rules.at(-1) as FlagRule).result;
  if (rules.length === 1 && last.variant !== undefined) return { ...flag, defaultVariant: last.variant, targeting: undefined };
  if (rules.length === 1 && !isObject(branches[0])) throw invalidArgument('the last rule needs a variant or percentages');
  const targeting = rules.length === 1 ? branches[0] : { if: branches };
  const maySplit = (logic: unknown): boolean => operationsIn(logic).some(([operator]) => operator === 'fractional' || operator === '$ref');
  if (maySplit(flag.targeting) || !rules.some(({ result }) => result.shares)) return { ...flag, targeting };
  // The first percentage of a flag follows `rollout`: it has the newer hashing, and is off for users without an id.
  const [off, ...others] = Object.keys(flag.variants).filter((variant) => variant !== onOf(flag));
  const metadata = { [hashingField]: 'cbor', ...flag.metadata };
  if (others.length > 0 || off === undefined || !flag.defaultVariant || rules.some(({ result }) => isCustom(result)))
    return { ...flag, targeting, metadata };
  const named = rules.map(({ conditions, result }) => ({
    conditions,
    result: result.logic === null ? { ...result, logic: undefined } : result,
  }));
  return { ...flag, defaultVariant: off, targeting: rules.length === 1 ? targeting : { if: branchesOf(named, flag) }, metadata };
}

/** Splits the condition of a rule at its outermost `and`. */
export function conditionsOf(logic: JsonValue): FlagRuleCondition[] {
  const [operator, given] = operationOf(logic);
  const parts = operator === 'and' && given.length > 1 ? given : [logic];
  const conditions: FlagRuleCondition[] = [];
  for (let at = 0; at < parts.length; at++) {
    // A comparison of numbers is stored as two parts.
    const pair = at + 1 < parts.length ? conditionOf({ and: parts.slice(at, at + 2) }) : undefined;
    conditions.push(pair?.operator === undefined ? conditionOf(parts[at] as JsonValue) : pair);
    if (pair?.operator !== undefined) at++;
  }
  return conditions;
}

/** Returns undefined unless the logic is a split whose shares are known. */
export function splitIn(logic: JsonValue, flag: FlagDefinition): Split | undefined {
  const [operator, parts] = operationOf(logic);
  if (operator === 'if' && parts.length === 3 && parts[0] === true) {
    const inner = splitIn(parts[2] as JsonValue, flag);
    return inner?.buckets.every(([variant, weight]) => weight === 0 || variant === parts[1]) ? { ...inner, needsId: false } : undefined;
  }
  if (operator !== 'fractional') return undefined;
  const id = Array.isArray(parts[0]) ? [] : parts.slice(0, 1);
  const given = parts.slice(id.length);
  if (bucketsFault(given, false) !== undefined) return undefined;
  const buckets = given.filter((part) => Array.isArray(part)).map(([variant, weight = 1]) => [variant, weight] as const);
  if (!buckets.every((bucket) => isBucketOf(flag, bucket))) return undefined;
  const total = buckets.reduce((sum, [, weight]) => sum + weight, 0);
  if (total === 0) return undefined;
  const splitBy = id.length === 0 ? 'targetingKey' : attributeIn(operationsIn(id).findLast(([name]) => name === 'var')?.[1][0]);
  if (splitBy === undefined) return undefined;
  const isJoined = isDeepStrictEqual(id, [{ cat: [{ var: '$flagd.flagKey' }, { var: splitBy }] }]);
  const needsId = [[], [{ var: splitBy }], [splitIdOf(splitBy)]].some((form) => isDeepStrictEqual(id, form));
  return isJoined || needsId ? { buckets, total, splitBy, id, needsId } : undefined;
}

/** Returns the operator and the list of arguments of an operation, or an empty name for anything else. */
export function operationOf(logic: JsonValue | undefined): readonly [operator: string, parts: readonly JsonValue[]] {
  const [entry, ...others] = isObject(logic) ? Object.entries<JsonValue>(logic) : [];
  if (entry === undefined || others.length > 0) return ['', []];
  return [entry[0], Array.isArray(entry[1]) ? entry[1] : [entry[1]]];
}

/** Returns the attribute that the logic reads, if that is all it does. */
export function variableIn(logic: JsonValue | undefined): string | undefined {
  const [operator, parts] = operationOf(logic);
  return operator === 'var' && parts.length === 1 ? attributeIn(parts[0]) : undefined;
}

function conditionOf(logic: JsonValue): FlagRuleCondition {
  const [name, parts] = operationOf(logic);
  const [first, second, third] = parts;
  const attribute = variableIn(first);
  const found = (operator: FlagRuleCondition['operator'], values: readonly unknown[], tested = attribute): FlagRuleCondition =>
    operator !== undefined && tested !== undefined && values.length > 0 && values.every(isValue)
      ? { operator, attribute: tested, values, logic }
      : { logic };
  if (typeof first === 'string' && isDeepStrictEqual(logic, { $ref: first })) return { operator: 'sharedRule', values: [first], logic };
  if (name === 'none' || name === 'or') {
    const simple = simplified(logic) as JsonValue;
    return operationOf(simple)[0] === name ? { logic } : { ...conditionOf(simple), logic };
  }
  if (name === '!' && parts.length === 1) {
    const inner = conditionOf(first as JsonValue);
    return inner.operator === 'is' ? { ...inner, operator: 'not', logic } : { logic };
  }
  if (name === 'sem_ver' && parts.length === 3 && typeof third === 'string') return found(comparisonOf(second), [third]);
  if (parts.length !== 2) return { logic };
  if (name === 'and') {
    const [sign, [variable, limit]] = operationOf(second);
    const pair = found(comparisonOf(sign), typeof limit === 'number' ? [limit] : [], variableIn(variable));
    return pair.operator !== undefined && isDeepStrictEqual(parts, testsOf(pair)) ? pair : { logic };
  }
  if (name === 'in' && Array.isArray(second)) return found('is', withOneSpelling(second));
  if (name === 'in') {
    const [inner, [list, fallback = '', ...more]] = operationOf(second);
    return inner === 'var' && fallback === '' && more.length === 0 && first !== '' && attributeIn(list) !== undefined
      ? found('contains', [first], list as string)
      : { logic };
  }
  if (name === 'starts_with' && typeof second === 'string') return found('startsWith', [second]);
  if (name === 'ends_with' && typeof second === 'string') return found('endsWith', [second]);
  // JsonLogic compares a missing attribute as 0, so the next three forms fit an operator only for some values.
  if (name === '===' || (name === '==' && second)) return found('is', [second]);
  if (name === '!==' || (name === '!=' && second)) return found('not', [second]);
  if (typeof second !== 'number' || holdsForZero(name, second)) return { logic };
  return found(comparisonOf(name), [second]);
}

function resultOf(logic: JsonValue, flag: FlagDefinition): FlagRuleResult {
  if (logic === null) return { variant: flag.defaultVariant || null, logic };
  if (typeof logic !== 'object') return Object.hasOwn(flag.variants, `${logic}`) ? { variant: `${logic}`, logic } : { logic };
  const split = splitIn(logic, flag);
  if (split === undefined) return { logic };
  const shares = split.buckets.map(([variant, weight]) => ({ variant, percent: Math.round((10_000 * weight) / split.total) / 100 }));
  return { shares, splitBy: split.splitBy, logic };
}

/** Returns the arguments of `if`. */
function branchesOf(rules: readonly FlagRule[], flag: FlagDefinition): JsonValue[] {
  return rules.flatMap(({ conditions, result }, at) => {
    try {
      const parts = conditions.flatMap(partsOf);
      return [...(parts.length > 1 ? [{ and: parts }] : parts), logicOf(result, flag)];
    } catch (error) {
      throw invalidArgument(`${at === rules.length - 1 ? 'the last rule' : `rule ${at + 1}`}: ${(error as Error).message}`);
    }
  });
}

function partsOf(condition: FlagRuleCondition): readonly JsonValue[] {
  const { logic, operator } = condition;
  if (logic === undefined) return testsOf(condition);
  if (operator === undefined) return [logic];
  const fieldsOf = (one: FlagRuleCondition): unknown => [one.operator, one.attribute, one.values];
  if (!isDeepStrictEqual(fieldsOf(condition), fieldsOf(conditionOf(logic)))) return testsOf(condition);
  const [name, parts] = operationOf(logic);
  return name === 'and' ? parts : [logic];
}

function testsOf({ operator, attribute: given, values }: FlagRuleCondition): readonly JsonValue[] {
  if (!Array.isArray(values) || values.length === 0 || !values.every(isValue))
    throw invalidArgument('a condition needs a value: a text, a number or a boolean');
  const [value] = values as [AttributeValue];
  if (operator !== 'is' && operator !== 'not' && (values.length > 1 || value === ''))
    throw invalidArgument(`${operator} takes one value, which must not be empty`);
  if (operator === 'sharedRule') return [{ $ref: value }];
  const attribute = attributeIn(given);
  if (attribute === undefined) throw invalidArgument('a condition needs the name of an attribute, such as country');
  const variable = { var: attribute };
  if (operator === 'is') return [isAmong(attribute, values)];
  if (operator === 'not') return [isNoneOf(attribute, values)];
  if (operator === 'contains') return [contains(attribute, value)];
  if (operator === 'startsWith') return [{ starts_with: [variable, `${value}`] }];
  if (operator === 'endsWith') return [{ ends_with: [variable, `${value}`] }];
  if (operator === undefined || !Object.hasOwn(comparisons, operator))
    throw invalidArgument(`a condition needs an operator such as is, not or atLeast, not ${JSON.stringify(operator)}`);
  const sign = comparisons[operator];
  return typeof value === 'number'
    ? [{ '!': [isMissing(attribute)] }, { [sign]: [variable, value] }]
    : [{ sem_ver: [variable, sign, value] }];
}

function logicOf(result: FlagRuleResult, flag: FlagDefinition): JsonValue {
  const { variant, shares, splitBy = 'targetingKey', logic } = result;
  const fieldsOf = (one: FlagRuleResult): unknown => [one.variant, one.shares, one.splitBy];
  if (logic !== undefined && (isCustom(result) || isDeepStrictEqual(fieldsOf(result), fieldsOf(resultOf(logic, flag))))) return logic;
  if (shares === undefined && (typeof variant === 'string' || (variant === null && !flag.defaultVariant))) return variant;
  if (variant !== undefined || !Array.isArray(shares) || shares.some((share) => !isObject(share)))
    throw invalidArgument('the result needs either the name of a variant, or shares');
  if (attributeIn(splitBy) === undefined) throw invalidArgument('percentages need an attribute to split by, such as targetingKey');
  const buckets = shares.map((share): [string, number] => [share.variant, weightOf(share.percent)]);
  const total = buckets.reduce((sum, [, weight]) => sum + weight, 0);
  if (total !== weightOf(100)) throw invalidArgument(`the percentages add up to ${total / 100}, and must add up to 100`);
  // Another id would move users to other buckets.
  const old = splitIn(logic ?? null, flag);
  const id = old?.splitBy === splitBy ? old.id : splitBy === 'targetingKey' ? [] : [splitIdOf(splitBy)];
  const split = { fractional: [...id, ...buckets] };
  const whole = buckets.find(([, weight]) => weight === total)?.[0];
  // As in `rollout`, 100 % includes the users without an id.
  return whole !== undefined && whole === onOf(flag) ? { if: [true, whole, split] } : split;
}

function isBucketOf({ variants }: FlagDefinition, bucket: readonly unknown[]): bucket is Split['buckets'][number] {
  const [variant, weight] = bucket;
  return typeof variant === 'string' && Object.hasOwn(variants, variant) && typeof weight === 'number' && weight >= 0;
}

function isCustom({ variant, shares }: FlagRuleResult): boolean {
  return variant === undefined && shares === undefined;
}

export function comparisonOf(sign: unknown): keyof typeof comparisons | undefined {
  return (Object.keys(comparisons) as (keyof typeof comparisons)[]).find((operator) => comparisons[operator] === sign);
}

function holdsForZero(sign: string, limit: number): boolean {
  return limit === 0 ? sign.endsWith('=') : sign.startsWith(limit > 0 ? '<' : '>');
}

function attributeIn(name: unknown): string | undefined {
  return typeof name === 'string' && name !== '' ? name : undefined;
}

function isValue(value: unknown): value is AttributeValue {
  return typeof value === 'string' || typeof value === 'boolean' || Number.isFinite(value);
}
