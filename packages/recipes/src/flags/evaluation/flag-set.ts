import type { JsonValue } from '@conclave/sdk';
import type { StoredKey } from '../../core/key-store.ts';
import type { FlagType } from '../definition/declaration.ts';
import type { FlagContext } from '../definition/flag-definition.ts';
import { ContextFault } from './attributes.ts';
import type { CompiledRule, Subject } from './compiled-rule.ts';

/** Value of a flag with its origin, as in the OpenFeature specification. */
export interface FlagDetails<T> {
  readonly value: T;
  /** Name of the value; undefined if it is the caller's default value. */
  readonly variant?: string | undefined;
  /** `STATIC`, `TARGETING_MATCH`, `DEFAULT`, `DISABLED` (also after `kill`) or `ERROR`. */
  readonly reason?: string | undefined;
  /** `FLAG_NOT_FOUND`, `TYPE_MISMATCH`, `PARSE_ERROR` or `GENERAL`. */
  readonly errorCode?: string | undefined;
  readonly errorMessage?: string | undefined;
  /** Metadata of the flag. */
  readonly flagMetadata?: Readonly<Record<string, string | number | boolean>> | undefined;
}

/** Key that is invalid. */
export interface FlagIssue {
  readonly code: 'invalid-value';
  /** Key and reason in one text. */
  readonly message: string;
  readonly key: string;
  readonly revision: bigint;
  readonly reason: string;
}

/** Flag that can be evaluated. */
export interface CompiledFlag {
  readonly state: 'ENABLED' | 'DISABLED';
  readonly variants: ReadonlyMap<string, JsonValue>;
  readonly defaultVariant: string | undefined;
  readonly metadata: NonNullable<FlagDetails<unknown>['flagMetadata']>;
  /** Undefined for a flag without a rule. */
  readonly rule: CompiledRule | undefined;
  readonly subject: Subject;
  /** Rule in which evaluators have replaced their references. */
  readonly targeting: unknown;
  /** Fault that does not prevent the evaluation. */
  readonly flaw: string | undefined;
  /** False if evaluators in other languages may refuse a message that contains the flag. */
  readonly isPortable: boolean;
  /** Warns of an attribute that misses the rule only by its type. */
  readonly checkTypes: ((context: FlagContext) => void) | undefined;
}

export interface FlagSetInit {
  /** Content of the store that the set was compiled from. */
  readonly keys: readonly StoredKey[];
  readonly issues: readonly FlagIssue[];
  /** Flags that can be evaluated, including killed ones. */
  readonly compiled: ReadonlyMap<string, CompiledFlag>;
  readonly killed: ReadonlySet<string>;
  /** Reasons why flags are left out, by flag. */
  readonly faults: ReadonlyMap<string, string>;
  /** Version of each flag and each killed name. Differs after every change that can affect the value of the flag. */
  readonly versions: ReadonlyMap<string, string>;
}

/** Variant of a killed boolean flag, whatever its definition has. */
const killedVariant = 'off';
/** Providers of flagd take no value from a disabled flag. */
const killedDefinition = { state: 'ENABLED', variants: { [killedVariant]: false }, defaultVariant: killedVariant };

/** All flags of a project at one point in time. */
export class FlagSet {
  readonly #init: FlagSetInit;

  constructor(init: FlagSetInit) {
    this.#init = init;
  }

  get keys(): readonly StoredKey[] {
    return this.#init.keys;
  }

  get issues(): readonly FlagIssue[] {
    return this.#init.issues;
  }

  get versions(): ReadonlyMap<string, string> {
    return this.#init.versions;
  }

  /**
   * Returns the flags as JSON for evaluators in other processes, by name. As in messages of flagd itself, references are replaced
   * by their evaluators. Each flag is separate, so that readers can refuse one and accept the others.
   */
  definitions(flagSetId: string): ReadonlyMap<string, string> {
    const { compiled, killed } = this.#init;
    const definitions = new Map<string, string>();
    for (const [name, { defaultVariant, state, variants, metadata, targeting, isPortable }] of compiled) {
      if (!isPortable) continue;
      const definition = {
        state: killed.has(name) ? 'DISABLED' : state,
        variants: Object.fromEntries(variants),
        defaultVariant,
        targeting: targeting ?? undefined,
        metadata: { ...metadata, flagSetId },
      };
      definitions.set(name, JSON.stringify(definition));
    }
    for (const name of killed) {
      if (this.#typeOf(name) !== 'boolean') continue;
      const metadata = this.isPortable(name) ? compiled.get(name)?.metadata : undefined;
      definitions.set(name, JSON.stringify({ ...killedDefinition, metadata: { ...metadata, flagSetId } }));
    }
    return definitions;
  }

  /** Evaluates a flag, with the reasons and messages of flagd-core. Never throws. */
  answer<T>(type: FlagType, name: string, defaultValue: T, context: FlagContext | undefined, wall: () => number): FlagDetails<T> {
    const { compiled, killed } = this.#init;
    if (killed.size > 0 && killed.has(name))
      return type === 'boolean'
        ? { value: false as T, variant: killedVariant, reason: 'DISABLED', flagMetadata: {} }
        : { value: defaultValue, reason: 'DISABLED', flagMetadata: {} };
    const flag = compiled.get(name);
    if (flag === undefined) return this.#missing(name, defaultValue);
    const { rule, metadata: flagMetadata } = flag;
    if (flag.state === 'DISABLED') return { value: defaultValue, reason: 'DISABLED', flagMetadata };
    let matched: string | undefined | Failure;
    try {
      matched = rule && variantByRule(flag, rule, context, wall);
    } catch (error) {
      return { ...failed(flag, defaultValue, 'GENERAL', String(error)), flagMetadata: {} };
    }
    if (typeof matched === 'object') return failed(flag, defaultValue, 'GENERAL', matched.message);
    const variant = matched ?? flag.defaultVariant;
    if (variant === undefined) return { value: defaultValue, reason: 'DEFAULT', flagMetadata };
    const value = flag.variants.get(variant);
    if (value === undefined) return failed(flag, defaultValue, 'GENERAL', `Variant '${variant}' not found in flag with key '${name}'`);
    if (typeof value !== type) {
      const message = `Evaluated type of the flag ${name} does not match. Expected ${type}, got ${typeof value}`;
      return failed(flag, defaultValue, 'TYPE_MISMATCH', message);
    }
    const reason = rule === undefined ? 'STATIC' : matched === undefined ? 'DEFAULT' : 'TARGETING_MATCH';
    return { value: value as T, reason, variant, flagMetadata };
  }

  #missing<T>(name: string, value: T): FlagDetails<T> {
    const fault = this.#init.faults.get(name);
    const errorCode = fault === undefined ? 'FLAG_NOT_FOUND' : 'PARSE_ERROR';
    return { value, reason: 'ERROR', errorCode, errorMessage: fault ?? `flag '${String(name)}' not found`, flagMetadata: {} };
  }

  canEvaluate(name: string): boolean {
    return this.#init.compiled.has(name);
  }

  isPortable(name: string): boolean {
    return this.#init.compiled.get(name)?.isPortable === true;
  }

  /** Evaluates a flag of any type. The value is undefined if callers get their default values. Never throws. */
  evaluate(name: string, context: FlagContext, wall: () => number): FlagDetails<JsonValue | undefined> {
    return this.answer<JsonValue | undefined>(this.#typeOf(name), name, undefined, context, wall);
  }

  /** Returns the variant for a context, or undefined if callers get their default values. */
  variantOf(name: string, context: FlagContext, wall: () => number): string | undefined {
    const flag = this.#init.compiled.get(name);
    if (flag === undefined || flag.state === 'DISABLED' || this.#init.killed.has(name)) return undefined;
    const matched = flag.rule && variantByRule(flag, flag.rule, context, wall);
    const variant = typeof matched === 'object' ? undefined : (matched ?? flag.defaultVariant);
    return variant !== undefined && flag.variants.has(variant) ? variant : undefined;
  }

  valueOfVariant(name: string, variant: string): JsonValue {
    return this.#init.compiled.get(name)?.variants.get(variant) ?? null;
  }

  /** A flag that is missing or invalid counts as a boolean, so that its kill gives false. */
  #typeOf(name: string): FlagType {
    const [first = false] = this.#init.compiled.get(name)?.variants.values() ?? [];
    return typeof first as FlagType;
  }
}

interface Failure {
  readonly message: string;
}

/** Returns undefined if the rule chooses no variant. @throws if its result cannot be converted to text */
function variantByRule(
  flag: CompiledFlag,
  rule: CompiledRule,
  given: FlagContext | undefined,
  wall: () => number,
): string | undefined | Failure {
  let result: unknown;
  const context = given ?? {};
  try {
    result = rule.evaluate(flag.subject, context, wall);
  } catch (error) {
    // What the engine throws, such as NaN, would explain nothing.
    return error instanceof ContextFault ? error : { message: `Error evaluating targeting rule for flag '${flag.subject.name}'` };
  } finally {
    flag.checkTypes?.(context);
  }
  return typeof result === 'string' ? result : (result as number | undefined)?.toString();
}

function failed<T>({ subject, metadata }: CompiledFlag, value: T, errorCode: string, errorMessage: string): FlagDetails<T> {
  subject.onFault(errorMessage);
  return { value, reason: 'ERROR', errorCode, errorMessage, flagMetadata: metadata };
}
