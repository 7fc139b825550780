/** Puts the rules of a flag into words. A part without exact words is called custom, so that no sentence claims too much. */
import type { JsonValue } from '@conclave/sdk';
import { typeOfFlag } from '../definition/declaration.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import { comparisonOf, conditionsOf, type FlagRule, type FlagRuleCondition, operationOf, splitIn, variableIn } from './flag-rules.ts';
import type { AttributeValue } from './rollout.ts';

/** Result of a rule in words. */
interface Serving {
  /** Set if all users of the rule get the same. */
  readonly name?: string;
  /** Percentages by variant. */
  readonly shares?: ReadonlyMap<string, string>;
  readonly splitBy?: string;
  /** Result for users without the attribute, if they take no part in the split. */
  readonly withoutId?: string | undefined;
}

interface ServedRule {
  readonly conditions: FlagRule['conditions'];
  readonly serving: Serving;
}

const callersDefault = 'the default in the code';
const offWhileKilled = 'Off for everyone while the flag is killed';
const customResult = 'the result of a custom rule';
/** Number of rules that a sentence spells out. */
const rulesMax = 6;
/** Length of a list of values above which a sentence only counts them. A list is never cut, which could uncover a part of a secret. */
const sentenceValuesMax = 100;
const ruleValuesMax = 1_000;
const valueCharactersMax = 60;

const verbs = {
  contains: 'contains',
  startsWith: 'starts with',
  endsWith: 'ends with',
  atLeast: 'is at least',
  above: 'is above',
  atMost: 'is at most',
  below: 'is below',
} as const;

/** Returns one sentence that says who gets which variant. @param state - reason why the rules do not apply now */
export function audienceOf(flag: FlagDefinition, rules: readonly FlagRule[], state?: 'killed' | 'disabled'): string {
  const clauses = clausesOf(flag, rules).join('; ');
  if (state === 'killed' && typeOfFlag(flag) === 'boolean') return `${offWhileKilled}; after that, ${clauses}.`;
  if (state !== undefined) return `Everyone gets ${callersDefault} while the flag is ${state}; after that, ${clauses}.`;
  return `${clauses.charAt(0).toUpperCase()}${clauses.slice(1)}.`;
}

/** Puts the value of a plain flag into its sentence, in place of the name of its only variant. */
export function withPlainValue(audience: string, flag: FlagDefinition | null): string {
  if (flag?.defaultVariant !== 'fixed' || JSON.stringify(flag.targeting ?? {}) !== '{}') return audience;
  const value = JSON.stringify(Object(flag.variants).fixed ?? null);
  const shown = value.length > valueCharactersMax ? `${value.slice(0, valueCharactersMax - 1).replace(/[\ud800-\udbff]$/, '')}…` : value;
  return audience.replace('"fixed" for everyone', () => `${shown} for everyone`);
}

/** Adds what applications declare to the sentence of a flag that is disabled or invalid. */
export function withDeclaredDefaults(audience: string, declared: string): string {
  return audience.replace(callersDefault, () => `${callersDefault} (${declared})`);
}

/** Returns whether a sentence may leave out values or rules. */
export function isAbridged(audience: string): boolean {
  return /\d listed |a long text|a custom |further rules/.test(audience);
}

/** Returns the sentence of a flag that cannot be evaluated. */
export function audienceWithout(cause: 'invalid' | 'removed', isKilled: boolean): string {
  return `${isKilled ? `${offWhileKilled}; after that, everyone` : 'Everyone'} gets ${callersDefault}, because the flag is ${cause}.`;
}

/** Adds the words to each condition. */
export function withTexts(rules: readonly FlagRule[]): FlagRule[] {
  return rules.map(({ conditions, result }) => ({
    conditions: conditions.map((condition) => ({ ...condition, text: conditionText(condition, ruleValuesMax) })),
    result,
  }));
}

/** Returns whether the rules give `false` to everyone, as far as they have exact words. */
export function isOffForAll(flag: FlagDefinition, rules: readonly FlagRule[]): boolean {
  return sharedResultOf(flag, rules) === 'off';
}

/** Returns the result in words, such as `on`, if the rules give the same to everyone. */
export function sharedResultOf(flag: FlagDefinition, rules: readonly FlagRule[]): string | undefined {
  const { served, last } = servingsOf(flag, rules);
  return served.length === 0 ? last.name : undefined;
}

/** Returns whether some users get the default in the code, as far as the rules have exact words. */
export function leavesToCallers(flag: FlagDefinition, rules: readonly FlagRule[]): boolean {
  return rules.map(({ result }) => servingOf(flag, result)).some(({ name, withoutId }) => (name ?? withoutId) === callersDefault);
}

/** Returns the result for everyone else, and the rules before it. Leaves out those at the end that give the same result. */
function servingsOf(flag: FlagDefinition, rules: readonly FlagRule[]): { readonly served: readonly ServedRule[]; readonly last: Serving } {
  const served = rules.map(({ conditions, result }) => ({ conditions, serving: servingOf(flag, result) }));
  const { serving: last } = served.pop() as ServedRule;
  const isRedundant = ({ conditions, serving }: ServedRule): boolean =>
    last.name !== undefined && last.name !== customResult && serving.name === last.name && conditions.every(({ attribute }) => attribute);
  served.length = served.findLastIndex((rule) => !isRedundant(rule)) + 1;
  return { served, last };
}

function clausesOf(flag: FlagDefinition, rules: readonly FlagRule[]): string[] {
  const { served, last } = servingsOf(flag, rules);
  const clauses: string[] = [];
  const add = (clause: string): void => void clauses.push(clauses.length === 0 ? clause : `otherwise ${clause}`);
  for (const [at, { conditions, serving }] of served.entries()) {
    if (at === rulesMax) return [...clauses, 'further rules decide for everyone else'];
    const who = usersText(conditions);
    if (serving.name === undefined) add(splitText(serving, who, at === served.length - 1 && last.name === 'off' && isRollout(serving)));
    else if (serving.name === served[at - 1]?.serving.name) clauses.push(`${clauses.pop()}, and for ${who}`);
    else add(`${serving.name} for ${who}`);
  }
  if (last.name !== undefined) return [...clauses, `${last.name} for everyone${clauses.length === 0 ? '' : ' else'}`];
  add(splitText(last, 'users', isRollout(last)));
  return isRollout(last) ? [...clauses, 'off for everyone else'] : clauses;
}

/** Returns whether a split is on for a share, and off for all others. */
function isRollout({ shares, withoutId = 'off' }: Serving): boolean {
  return shares?.size === 2 && shares.has('on') && withoutId === 'off';
}

/** @param isBrief - whether the next clause covers those for whom the flag is off */
function splitText({ shares = new Map(), splitBy = 'targetingKey', withoutId }: Serving, who: string, isBrief: boolean): string {
  const parts = [...shares].flatMap(([name, percent]) => (isBrief && name === 'off' ? [] : `${name} for ${percent}`));
  const notes = [
    ...(splitBy === 'targetingKey' ? [] : [`split by ${attributeText(splitBy)}`]),
    ...(isBrief || withoutId === undefined ? [] : [`${withoutId} without ${splitBy === 'targetingKey' ? 'a user id' : 'it'}`]),
  ];
  const list = parts.length === 1 ? parts[0] : `${parts.slice(0, -1).join(', ')} and ${parts.at(-1)}`;
  return `${list} of ${who}${notes.length === 0 ? '' : ` (${notes.join(', ')})`}`;
}

function servingOf(flag: FlagDefinition, { variant, logic = null }: FlagRule['result']): Serving {
  if (variant !== undefined) return { name: variantText(flag, variant) };
  const split = splitIn(logic, flag);
  if (split === undefined) return { name: customResult };
  const weights = new Map<string, number>();
  for (const [bucket, weight] of split.buckets) {
    const name = variantText(flag, bucket);
    if (weight > 0) weights.set(name, (weights.get(name) ?? 0) + weight);
  }
  const withoutId = split.needsId ? variantText(flag, flag.defaultVariant || null) : undefined;
  const [only = ''] = weights.keys();
  if (weights.size === 1 && (withoutId ?? only) === only) return { name: only };
  const percentOf = (weight: number): string =>
    `${(10_000 * weight) % split.total === 0 ? '' : 'about '}${Math.round((10_000 * weight) / split.total) / 100} %`;
  return { shares: new Map([...weights].map(([name, weight]) => [name, percentOf(weight)])), splitBy: split.splitBy, withoutId };
}

/** Names a boolean by its value, whatever its variant is called. Other values may be long or secret. */
function variantText({ variants }: FlagDefinition, variant: string | null): string {
  if (variant === null) return callersDefault;
  return variants[variant] === true ? 'on' : variants[variant] === false ? 'off' : JSON.stringify(variant);
}

function usersText(conditions: readonly FlagRuleCondition[]): string {
  const [{ operator, attribute, values = [] } = {}] = conditions;
  if (conditions.length > 1 || operator !== 'is' || attribute !== 'targetingKey')
    return `users where ${allText(conditions, sentenceValuesMax)}`;
  const users = values.length === 1 ? 'user' : 'users';
  const list = listText(values, sentenceValuesMax);
  return list === undefined ? `${values.length} listed ${users}` : `the ${users} ${list}`;
}

function allText(conditions: readonly FlagRuleCondition[], valuesMax: number): string {
  return conditions.map((condition) => conditionText(condition, valuesMax)).join(' and ');
}

function conditionText({ operator, attribute = '', values = [], logic = null }: FlagRuleCondition, valuesMax: number): string {
  if (operator === undefined) return logicText(logic, valuesMax);
  const list = listText(values, valuesMax) ?? (values.length === 1 ? 'a long text' : `${values.length} listed values`);
  if (operator === 'sharedRule') return `the shared rule ${JSON.stringify(values[0])} holds`;
  const subject = attributeText(attribute);
  if (operator === 'is') return `${subject} is ${values.length === 1 ? '' : 'one of '}${list}`;
  if (operator === 'not') return `${subject} is ${values.length === 1 ? 'not' : 'none of'} ${list}`;
  return `${subject} ${verbs[operator]} ${operationOf(logic)[0] === 'sem_ver' ? 'version ' : ''}${list}`;
}

function logicText(logic: JsonValue, valuesMax: number): string {
  const [name, parts] = operationOf(logic);
  const inner = parts.map((part) => () => allText(conditionsOf(part), valuesMax));
  if ((name === 'or' || name === 'and') && parts.length > 0)
    return `(${inner.map((text) => text()).join(name === 'or' ? ', or ' : ' and ')})`;
  if (name === '!' && parts.length === 1 && operationOf(parts[0])[0] !== '') return `not (${inner[0]?.()})`;
  const attribute = variableIn(parts[0]);
  const comparison = comparisonOf(name);
  if (attribute === undefined || comparison === undefined || parts.length !== 2 || typeof parts[1] !== 'number')
    return 'a custom condition holds';
  return `${attributeText(attribute)} ${verbs[comparison]} ${parts[1]} or missing`;
}

function listText(values: readonly AttributeValue[], charactersMax: number): string | undefined {
  const text = values.map((value) => JSON.stringify(value)).join(', ');
  return text.length > charactersMax ? undefined : text;
}

function attributeText(attribute: string): string {
  if (attribute === 'targetingKey') return 'the user id';
  return /^[\w$.-]+$/.test(attribute) ? attribute : JSON.stringify(attribute);
}
