/** Converts between the rules of a flag and the texts in the fields of their editor. */

import type { AttributeValue } from '@conclave/recipes';
import type { FlagRule, FlagRuleCondition, FlagRuleResult } from '@conclave/recipes/operations';

export interface ConditionDraft {
  readonly id: number;
  /** Condition as it is stored. A condition without `test` cannot be edited. */
  readonly stored?: FlagRuleCondition;
  readonly attribute: string;
  readonly test: Test | undefined;
  readonly text: string;
}

export interface ShareDraft {
  readonly variant: string;
  readonly text: string;
}

export interface RuleDraft {
  readonly id: number;
  readonly conditions: readonly ConditionDraft[];
  /** Result as it is stored, or the chosen variant. */
  readonly result: FlagRuleResult;
  /** Set while the rule serves percentages. */
  readonly shares: readonly ShareDraft[] | undefined;
  readonly splitBy: string;
}

/** Repeats the words of the flag's sentence, because the page imports no code of the recipes. A test keeps them equal. */
export const tests = {
  is: 'is one of',
  not: 'is none of',
  contains: 'contains',
  startsWith: 'starts with',
  endsWith: 'ends with',
  atLeast: 'is at least',
  above: 'is above',
  atMost: 'is at most',
  below: 'is below',
  'version atLeast': 'is at least version',
  'version above': 'is above version',
  'version atMost': 'is at most version',
  'version below': 'is below version',
  sharedRule: 'shared rule',
} as const;

export type Test = keyof typeof tests;

const comparisons: readonly unknown[] = ['atLeast', 'above', 'atMost', 'below'];
let lastId = 0;

export function draftOf({ conditions, result }: FlagRule): RuleDraft {
  const shares = result.shares?.map(({ variant, percent }) => ({ variant, text: `${percent}` }));
  return { id: ++lastId, conditions: conditions.map(conditionDraftOf), result, shares, splitBy: result.splitBy ?? 'targetingKey' };
}

export function newCondition(): ConditionDraft {
  return { id: ++lastId, attribute: '', test: 'is', text: '' };
}

/** @throws Error that says which field is not complete */
export function ruleOf({ conditions: drafts, result, shares, splitBy }: RuleDraft): FlagRule {
  const conditions = drafts.map(conditionOf);
  if (shares === undefined) return { conditions, result };
  const percents = shares.map(({ variant, text }) => ({ variant, percent: numberIn(text) }));
  if (!percents.every(({ percent }) => percent >= 0 && percent <= 100)) throw new Error('a percentage must be from 0 to 100');
  return { conditions, result: { shares: percents, splitBy: splitBy.trim(), logic: result.logic } };
}

/** Returns percentages that give everyone the present variant. A stored split keeps its order, so that users keep their places. */
export function sharesFor(variants: readonly string[], { variant: present, shares }: FlagRuleResult): ShareDraft[] {
  if (shares !== undefined) return shares.map(({ variant, percent }) => ({ variant, text: `${percent}` }));
  return variants.map((variant) => ({ variant, text: variant === (present ?? variants[0]) ? '100' : '0' }));
}

export function listIn(text: string): string[] {
  return text.split(',').flatMap((one) => one.trim() || []);
}

function conditionDraftOf(stored: FlagRuleCondition): ConditionDraft {
  const { operator, attribute = '', values = [] } = stored;
  const isVersion = comparisons.includes(operator) && typeof values[0] === 'string';
  // A field of one line would drop a line break from a single value.
  const isEditable = isList(operator) || !/[\r\n]/.test(`${values[0]}`);
  const text = isList(operator) ? [...new Set(values.map(itemOf))].join(', ') : `${values[0] ?? ''}`;
  return { id: ++lastId, stored, attribute, test: isVersion ? (`version ${operator}` as Test) : isEditable ? operator : undefined, text };
}

function conditionOf({ stored, attribute: typed, test, text }: ConditionDraft): FlagRuleCondition {
  const before = stored && conditionDraftOf(stored);
  if (test === undefined || (before?.attribute === typed && before.test === test && before.text === text)) return stored ?? {};
  if (test === 'sharedRule') return { operator: test, values: [text] };
  const attribute = typed.trim();
  if (attribute === '') throw new Error('enter the attribute of each condition');
  if (text.trim() === '') throw new Error(`enter a value for ${attribute}`);
  const operator = test.replace('version ', '') as FlagRuleCondition['operator'];
  if (isList(test)) return { attribute, operator, values: valuesIn(text, attribute, before?.attribute === typed ? stored?.values : []) };
  // A stored number stays one while only the attribute changes.
  if (before?.test === test && before.text === text) return { attribute, operator, values: stored?.values };
  if (!comparisons.includes(test)) return { attribute, operator, values: [text.trim()] };
  if (!Number.isFinite(numberIn(text))) throw new Error(`${attribute} is compared with a number, and ${text.trim()} is none`);
  return { attribute, operator, values: [numberIn(text)] };
}

/** Reads items with commas between them. An item in double quotes is a text as JSON writes it. */
function valuesIn(text: string, attribute: string, stored: readonly AttributeValue[] = []): AttributeValue[] {
  const items = [...text.matchAll(/\s*("(?:[^"\\]|\\.)*"\s*(?=,|$)|[^,]+)/g)].flatMap(([, item = '']) => item.trim() || []);
  const values = items.flatMap((item): readonly AttributeValue[] => {
    const kept = stored.filter((value) => itemOf(value) === item);
    if (kept.length > 0) return kept;
    if (item.startsWith('"')) return [quotedIn(item)];
    // A person cannot tell from here whether the application passes 7 or '7', so both match.
    const isTyped = item === 'true' || item === 'false' || (Number.isFinite(Number(item)) && `${Number(item)}` === item);
    return isTyped && attribute !== 'targetingKey' ? [item, JSON.parse(item)] : [item];
  });
  return [...new Set(values)];
}

function quotedIn(item: string): string {
  try {
    return JSON.parse(item);
  } catch {
    throw new Error(`close the quotes of ${item}, and put a comma after them`);
  }
}

function itemOf(value: AttributeValue): string {
  return typeof value === 'string' && /^$|^\s|\s$|[,"\p{Cc}]/u.test(value) ? JSON.stringify(value) : `${value}`;
}

function isList(test: string | undefined): boolean {
  return test === 'is' || test === 'not';
}

function numberIn(text: string): number {
  return text.trim() === '' ? Number.NaN : Number(text);
}
