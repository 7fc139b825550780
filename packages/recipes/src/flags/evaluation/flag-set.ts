import type { JsonValue } from '@conclave/sdk';
import type { FeatureFlag, FlagdCore } from '@openfeature/flagd-core';
import type { StoredKey } from '../../core/key-store.ts';
import type { FlagType } from '../definition/declaration.ts';
import type { FlagContext } from '../definition/flag-definition.ts';
import { timeAttribute, withFlagdTime } from '../definition/rule.ts';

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
  // `code` and `message` are always set. They are optional so that programs written for 0.2.0 still compile.
  readonly code?: 'invalid-value';
  /** Key and reason in one text. */
  readonly message?: string;
  readonly key: string;
  readonly revision: bigint;
  readonly reason: string;
}

/** Flag that can be evaluated. */
export interface CompiledFlag {
  readonly flag: FeatureFlag;
  /** Rule in which evaluators have replaced their references. */
  readonly targeting: unknown;
  /** True if the rule reads the time. */
  readonly isTimed: boolean;
  /** Fault that does not prevent the evaluation. */
  readonly flaw: string | undefined;
  /** False if evaluators in other languages may refuse a message that contains the flag. */
  readonly isPortable: boolean;
  /** Warns of an attribute that misses the rule only by its type. */
  readonly checkTypes: ((context: FlagContext) => void) | undefined;
  /** Reports a failed evaluation. */
  onFault(reason: string): void;
}

export interface FlagSetInit {
  readonly core: FlagdCore;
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
  /** Flags with rules that read the time. */
  readonly timed: ReadonlySet<string>;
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
    for (const [name, { flag, targeting, isPortable }] of compiled) {
      if (!isPortable) continue;
      const { defaultVariant, state, variants, metadata } = flag;
      const definition = {
        state: killed.has(name) ? 'DISABLED' : state,
        variants: Object.fromEntries(variants),
        defaultVariant,
        targeting: targeting ?? undefined,
        metadata: { ...metadata, flagSetId },
      };
      definitions.set(name, withFlagdTime(JSON.stringify(definition)));
    }
    for (const name of killed) {
      if (this.#typeOf(name) !== 'boolean') continue;
      const metadata = this.isPortable(name) ? compiled.get(name)?.flag.metadata : undefined;
      definitions.set(name, JSON.stringify({ ...killedDefinition, metadata: { ...metadata, flagSetId } }));
    }
    return definitions;
  }

  /** Evaluates a flag. Never throws. */
  answer<T>(type: FlagType, name: string, defaultValue: T, context: FlagContext | undefined, wall: () => number): FlagDetails<T> {
    const { compiled, core, faults, killed } = this.#init;
    if (killed.size > 0 && type === 'boolean' && killed.has(name))
      return { value: false as T, variant: killedVariant, reason: 'DISABLED', flagMetadata: {} };
    try {
      const given = this.#contextOf(name, context, wall);
      const details = core.resolve(type, name, defaultValue as never, given) as FlagDetails<T>;
      if (details.reason !== 'STATIC' && details.reason !== 'DISABLED') compiled.get(name)?.checkTypes?.(given);
      if (details.errorCode === undefined) return details;
      compiled.get(name)?.onFault(details.errorMessage ?? details.errorCode);
      const fault = details.errorCode === 'FLAG_NOT_FOUND' ? faults.get(name) : undefined;
      return fault === undefined ? details : { ...details, errorCode: 'PARSE_ERROR', errorMessage: fault };
    } catch (error) {
      // Attributes can run code of the caller, such as getters.
      compiled.get(name)?.onFault(String(error));
      return { value: defaultValue, reason: 'ERROR', errorCode: 'GENERAL', errorMessage: String(error), flagMetadata: {} };
    }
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
    const flag = this.#init.core.getFlag(name);
    return flag === undefined || flag.state === 'DISABLED'
      ? undefined
      : flag.evaluate(this.#contextOf(name, context, wall) as never).variant;
  }

  valueOfVariant(name: string, variant: string): JsonValue {
    return (this.#init.core.getFlag(name)?.variants.get(variant) ?? null) as JsonValue;
  }

  /** A flag that is missing or invalid counts as a boolean, so that its kill gives false. */
  #typeOf(name: string): FlagType {
    const [first = false] = this.#init.compiled.get(name)?.flag.variants.values() ?? [];
    return typeof first as FlagType;
  }

  #contextOf(name: string, context: FlagContext | undefined, wall: () => number): never {
    const { timed } = this.#init;
    const given = timed.size > 0 && timed.has(name) ? { ...context, [timeAttribute]: Math.floor(wall() / 1_000) } : (context ?? {});
    return given as never;
  }
}
