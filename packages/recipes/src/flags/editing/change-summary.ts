import { fieldChanges, objectIn, shortened, valueChange } from '../../core/journal/edit-summary.ts';
import type { Edit } from '../../core/journal/journal.ts';
import { fromStored } from '../definition/description.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import { audienceOf, isAbridged, withPlainValue } from './audience.ts';
import { rulesOf } from './flag-rules.ts';
import { percentScopeOf } from './rollout.ts';

/** Describes the change of a flag, an evaluator or a kill switch, such as `on 10% → on 50%`. */
export function summarizeFlagEdit({ old, value }: Pick<Edit, 'old' | 'value'>): string {
  const before = fromStored(objectIn(old));
  const after = fromStored(objectIn(value));
  // A kill switch is the only part of a flag that is no object.
  if (before === undefined && after === undefined) return value === null ? 'revived' : 'killed';
  if (after === undefined && value !== null) return valueChange(old, value);
  if (after === undefined) return `removed (was: ${sentenceOf(before) ?? shortened(old ?? '')})`;
  if (before === undefined) {
    const created = ['created', ...reachOf(after)].join(', ');
    return percentScopeOf(targetingOf(after)) === 'all' ? created : `${created} (${sentenceOf(after) ?? shortened(value ?? '')})`;
  }
  const [oldValue, newValue] = [before, after].map(plainValueOf);
  if (oldValue === undefined || newValue === undefined || oldValue === newValue)
    return fieldChanges(before, after, new Map([['targeting', ruleChange(before, after)]]));
  const withValue = (flag: object, text: string): object => ({ ...flag, variants: text, defaultVariant: null });
  return fieldChanges(withValue(before, oldValue), withValue(after, newValue), new Map([['variants', valueChange(oldValue, newValue)]]));
}

/** Returns the JSON of a flag's value if the flag has the form that a plain value gives it. */
function plainValueOf(flag: Partial<FlagDefinition>): string | undefined {
  const { variants, defaultVariant } = flag;
  const isPlain = Object.keys(variants ?? {}).join() === 'fixed' || JSON.stringify(variants) === '{"on":true,"off":false}';
  return isPlain && JSON.stringify(targetingOf(flag)) === '{}' ? JSON.stringify(variants?.[defaultVariant ?? '']) : undefined;
}

function ruleChange(before: object, after: object): string {
  const from = reachOf(before).join(' ');
  const to = reachOf(after).join(' ');
  const oldRule = JSON.stringify(targetingOf(before));
  const newRule = JSON.stringify(targetingOf(after));
  const old = sentenceOf(before);
  const now = sentenceOf(after);
  const reach = from === to ? 'rule changed' : `${from || '(none)'} → ${to || '(none)'}`;
  const withoutWeights = (rule: string): string => rule.replaceAll(/(?<=\["(?:on|off)",)\d+/g, '');
  if (from !== to && percentScopeOf(targetingOf(after)) === 'all' && withoutWeights(oldRule) === withoutWeights(newRule)) return reach;
  if (old === undefined || now === undefined || old === now) return `${reach} (${valueChange(oldRule, newRule)})`;
  const sentences = `${reach} (${old} → ${now})`;
  return isAbridged(old) || isAbridged(now) ? `${sentences}, ${valueChange(oldRule, newRule)}` : sentences;
}

function targetingOf(flag: Partial<FlagDefinition>): unknown {
  return flag.targeting ?? {};
}

function sentenceOf(stored: object | undefined): string | undefined {
  return audienceIn(stored, false)?.slice(0, -1);
}

/** Says who gets a flag. Returns undefined for an evaluator. */
export function audienceIn(stored: unknown, isKilled: boolean): string | undefined {
  const flag: FlagDefinition = Object(stored);
  if (!('variants' in flag)) return undefined;
  try {
    const state = isKilled ? 'killed' : flag.state === 'DISABLED' ? 'disabled' : undefined;
    return withPlainValue(audienceOf(flag, rulesOf(flag), state), flag);
  } catch {
    // Other clients may write invalid flags, which are then shown as JSON.
    return undefined;
  }
}

/** Describes who gets a flag. A percentage within a larger rule applies only to those whom the rule leaves to it. */
function reachOf(flag: object | undefined): string[] {
  const { targeting, state } = Object(flag) as { readonly targeting?: unknown; readonly state?: unknown };
  const shares = sharesIn(targeting);
  const hasRule = Object.keys(targeting ?? {}).length > 0;
  if (state === 'DISABLED') return ['disabled'];
  const scope = percentScopeOf(targeting);
  if (!hasRule || scope === 'all') return shares;
  if (shares.length === 0) return ['by a rule'];
  return [shares.length === 1 && scope === 'rest' ? `by a rule, otherwise ${shares[0]}` : `${shares.join(' ')} within a rule`];
}

/** Returns the first share of each percentage in a rule of flagd, such as `on 10%`. */
function sharesIn(rule: unknown): string[] {
  if (typeof rule !== 'object' || rule === null) return [];
  const buckets = 'fractional' in rule && Array.isArray(rule.fractional) ? rule.fractional.filter(Array.isArray) : [];
  const [variant, weight = 1] = buckets.find(([name]) => name === 'on') ?? buckets[0] ?? [];
  if (variant === undefined) return Object.values(rule).flatMap(sharesIn);
  return [`${variant} ${Math.round((10_000 * weight) / buckets.reduce((sum, [, one = 1]) => sum + one, 0)) / 100}%`];
}
