/** Converts between the short forms of a flags file and definitions of flagd. */
import { isDeepStrictEqual } from 'node:util';
import { ConclaveError, isConclaveError, type JsonValue } from '@conclave/sdk';
import { invalidArgument } from '../../core/errors.ts';
import { isObject } from '../../core/json-text.ts';
import { type FlagType, typeOfFlag } from '../definition/declaration.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import { conditionsOf, type FlagRuleCondition, operationOf, rulesOf, splitIn } from './flag-rules.ts';
import { type FlagCondition, keepingBucketsOf, type RolloutOptions, rollout } from './rollout.ts';
import { simplified } from './value-tests.ts';

/**
 * Flag in a file: a value for everyone, or the options of `rollout`. Without `description`, the stored flag keeps its own. Its users keep
 * their buckets.
 *
 * @example
 * ```ts
 * const shop = await flags(client, 'shop');
 * await shop.import({ flags: { 'page-size': 20, 'new-checkout': { rollout: { percent: 10 } } } });
 * console.log(shop.number('page-size', 10)); // 20
 * ```
 */
export type ShortFlag =
  | boolean
  | number
  | string
  | { readonly value: boolean | number | string; readonly description?: string | undefined }
  | { readonly rollout: RolloutOptions; readonly description?: string | undefined };

/** Stored flag that a short form replaces. */
export interface Replaced {
  /** Empty if there is none. */
  readonly old: FlagDefinition;
  /** Type that all reporting applications declare. A plain value may change the flag to it. */
  readonly declaredType?: FlagType | undefined;
}

/** Older versions of YAML, and settings with a schema, read these words as booleans. */
const booleanWords = new Map(Object.entries({ on: true, yes: true, off: false, no: false }));

/** Returns the definition that an entry of a file stands for. Any other entry stays as it is, for the validation. */
export function expanded(name: string, given: unknown, { old, declaredType }: Replaced): unknown {
  const description = typeof old.description === 'string' ? old.description : undefined;
  const described = (flag: FlagDefinition): FlagDefinition => (description === undefined ? flag : { description, ...flag });
  if (isPlain(given) && typeof given !== declaredType) assertSameType(name, given, old);
  // With both variants, the flag can get a percentage later.
  if (typeof given === 'boolean')
    return described({ state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: given ? 'on' : 'off' });
  if (typeof given === 'string' || typeof given === 'number') return described(always(given));
  // flagd ignores unknown fields, so a definition may have one that is called rollout or value.
  const form = isObject(given) && !('variants' in given) ? ['rollout', 'value'].find((field) => field in given) : undefined;
  if (form === undefined) return given;
  const { [form]: options, ...rest } = given as Record<string, unknown>;
  const other = Object.keys(rest).find((field) => field !== 'description');
  if (other !== undefined) {
    const remedy = form === 'rollout' ? 'move it into "rollout"' : 'check its indentation';
    throw invalidArgument(`the flag ${name} has "${other}" beside "${form}": ${remedy}, or write a definition of flagd`);
  }
  if (typeof (rest['description'] ?? '') !== 'string')
    throw invalidArgument(`the description of the flag ${name} must be a text: put it in quotes`);
  if (form === 'value') {
    if (!isPlain(options))
      throw invalidArgument(
        `"value" of the flag ${name} must be a boolean, a number or a text: for an object, write a definition of flagd`,
      );
    return { ...(expanded(name, options, { old, declaredType }) as FlagDefinition), ...rest };
  }
  if (!isObject(options)) throw invalidArgument(`"rollout" of the flag ${name} must have options, such as { percent: 10 }`);
  try {
    return { ...described(JSON.parse(keepingBucketsOf(old, JSON.stringify(rollout(options))))), ...rest };
  } catch (error) {
    throw isConclaveError(error, 'invalid-argument')
      ? invalidArgument(`"rollout" of the flag ${name} is invalid: ${error.message}`)
      : error;
  }
}

/** Refuses a value that the callers of the flag would ignore in favour of their defaults. */
function assertSameType(name: string, value: unknown, old: FlagDefinition): void {
  const type = typeOfFlag(old);
  // An invalid flag may have variants of several types.
  if (type === undefined || Object.values(old.variants).some((variant) => typeof variant === typeof value)) return;
  const message = `nothing was written: the flag ${name} has the type ${type}, and the value has the type ${typeof value}. Correct the value, or write a whole definition with state and variants to change the type`;
  throw new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied' });
}

/** Returns the boolean that the plain value of a flag looks like, such as false for `off`. */
export function booleanMeantBy(flag: unknown): boolean | undefined {
  const value: unknown = Object(Object(flag).variants).fixed;
  return typeof value === 'string' ? booleanWords.get(value.toLowerCase()) : undefined;
}

/** Returns the short form that gives this definition in an empty project, apart from an upgrade, or else the definition. */
export function shortened(flag: FlagDefinition): FlagDefinition | ShortFlag {
  const { description, variants, defaultVariant, targeting } = flag;
  const given = variants[defaultVariant ?? ''];
  // An object could pass for a definition.
  const value = isPlain(given) ? given : null;
  const plain = description === undefined ? value : { value, description };
  try {
    const guess = targeting === undefined ? plain : { rollout: optionsOf(flag), ...(description !== undefined && { description }) };
    return isDeepStrictEqual(expanded('', guess, { old: Object() }), upgraded(flag)) ? (guess as ShortFlag) : flag;
  } catch (error) {
    // The guess is no valid short form.
    if (isConclaveError(error, 'invalid-argument')) return flag;
    throw error;
  }
}

/** Returns a flag with the rule that `rollout` writes now, if it has that of 0.8.0 for the same options. Anything else stays as it is. */
export function upgraded<Flag>(given: Flag): Flag {
  const flag: FlagDefinition = Object(given);
  if (!isObject(flag.variants) || !isObject(flag.targeting)) return given;
  try {
    const { targeting } = expanded('', { rollout: optionsOf(flag) }, { old: flag }) as FlagDefinition;
    return isDeepStrictEqual(simplified(targeting), simplified(flag.targeting)) ? { ...given, targeting } : given;
  } catch {
    // The rule is no rollout, or is invalid, which the validation reports.
    return given;
  }
}

/** Returns the options of `rollout`, if that has made the flag. For any other flag, they are a wrong guess. */
function optionsOf(flag: FlagDefinition): RolloutOptions {
  const rules = rulesOf(flag);
  const users = rules.find(({ result }) => result.variant === 'on')?.conditions[0]?.values as readonly string[] | undefined;
  const { conditions = [], result } = rules.find((rule) => rule.result.shares) ?? {};
  const split = splitIn(result?.logic ?? null, flag);
  const [operator, alternatives] = operationOf(conditions[0]?.logic);
  const when =
    operator === 'or' && conditions[0]?.operator === undefined
      ? alternatives.map((logic) => conditionOf(conditionsOf(logic)))
      : conditionOf(conditions);
  const { on = null, off = null } = flag.variants;
  return {
    ...(users !== undefined && { users }),
    ...(conditions.length > 0 && { when }),
    percent: result?.shares?.find(({ variant }) => variant === 'on')?.percent ?? 0,
    ...(split !== undefined && split.id.length > 0 && { splitBy: split.splitBy }),
    ...((on !== true || off !== false) && { values: { on, off } }),
  };
}

function conditionOf(tests: readonly FlagRuleCondition[]): FlagCondition {
  const byAttribute = new Map<string, unknown>();
  for (const { attribute = '', operator = 'is', values = [] } of tests) {
    const given = values.length === 1 ? values[0] : values;
    byAttribute.set(attribute, operator === 'is' ? given : { ...Object(byAttribute.get(attribute)), [operator]: given });
  }
  return Object.fromEntries(byAttribute) as FlagCondition;
}

export function isPlain(given: unknown): given is boolean | number | string {
  return typeof given === 'boolean' || typeof given === 'number' || typeof given === 'string';
}

/** Returns a flag with a single value. */
export function always(value: JsonValue): FlagDefinition {
  return { state: 'ENABLED', variants: { fixed: value }, defaultVariant: 'fixed' };
}
