/** Writes the JsonLogic that compares an attribute with values. It is strict, so the rule lists both spellings of a number. */
import { isDeepStrictEqual } from 'node:util';
import type { JsonValue } from '@conclave/sdk';
import { isObject } from '../../core/json-text.ts';

export function isAmong(attribute: string, values: readonly JsonValue[]): JsonValue {
  const given = withOneSpelling(values);
  return { in: [{ var: attribute }, [...given, ...given.flatMap((value) => otherSpellingOf(value) ?? [])]] };
}

/** Looks into an attribute that is a list. `merge` makes a list of any other. */
export function isNoneOf(attribute: string, values: readonly JsonValue[]): JsonValue {
  return { none: [{ merge: [{ var: attribute }] }, isAmong('', values)] };
}

export function contains(attribute: string, value: JsonValue): JsonValue {
  const test = { in: [value, { var: [attribute, ''] }] };
  const other = otherSpellingOf(value);
  // Evaluators in other languages cannot search a text for a number, so the second test always gets a list.
  return other === undefined ? test : { or: [test, { in: [other, { merge: [{ var: attribute }] }] }] };
}

/** Returns a rule with each of these tests in the simpler form that 0.8.0 wrote: one spelling, and no look into lists. */
export function simplified(logic: unknown): unknown {
  if (Array.isArray(logic)) return logic.map(simplified);
  if (!isObject(logic)) return logic;
  const { none, or, in: among } = Object(logic);
  const excluded = { attribute: none?.[0]?.merge?.[0]?.var, values: none?.[1]?.in?.[1] };
  if (Array.isArray(excluded.values) && isDeepStrictEqual(logic, isNoneOf(excluded.attribute, excluded.values)))
    return { '!': [{ in: [{ var: excluded.attribute }, withOneSpelling(excluded.values)] }] };
  const searched = or?.[0]?.in;
  if (Array.isArray(searched) && isDeepStrictEqual(logic, contains(searched[1]?.var?.[0], searched[0]))) return or[0];
  if (Array.isArray(among) && Array.isArray(among[1])) return { ...logic, in: among.with(1, withOneSpelling(among[1])) };
  return Object.fromEntries(Object.entries(logic).map(([operator, given]) => [operator, simplified(given)]));
}

/** Leaves out each value whose other spelling comes before it. */
export function withOneSpelling(values: readonly JsonValue[]): JsonValue[] {
  const others = new Set<unknown>();
  return values.filter((value) => !others.has(value) && others.add(otherSpellingOf(value)));
}

/** Returns `'42'` for 42, and 42 for `'42'`. A text such as `'007'` or `'1.10'` spells no number. */
function otherSpellingOf(value: unknown): string | number | undefined {
  if (typeof value === 'number') return `${value}`;
  return typeof value === 'string' && Number.isFinite(Number(value)) && `${Number(value)}` === value ? Number(value) : undefined;
}
