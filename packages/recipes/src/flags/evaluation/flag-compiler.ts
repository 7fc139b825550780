import type { Logger } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { depthMax, isTooDeep, parseJson, withDigits } from '../../core/json-text.ts';
import type { StoredKey } from '../../core/key-store.ts';
import { fromStored } from '../definition/description.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import { hashingField } from '../definition/fractional.ts';
import { operationsIn } from '../definition/rule.ts';
import type { FlagLayout } from '../layout.ts';
import { Evaluators, type Source } from './evaluators.ts';
import { effectFault, forSchema, operationFault, structureFault } from './faults.ts';
import { type CompiledFlag, type FlagIssue, FlagSet } from './flag-set.ts';
import { typeCheckOf } from './type-check.ts';

type Flagd = typeof import('@openfeature/flagd-core');
type Rules = typeof import('./compiled-rule.ts');

/** Flag that can be evaluated, or the reason why it cannot. */
type Compiled = (CompiledFlag & { readonly fault?: undefined }) | { readonly fault: string };

interface Known {
  /** Evaluators that the flag refers to. */
  readonly names: ReadonlySet<string>;
  /** Their versions when it was compiled. */
  readonly versions: string;
  readonly compiled: Compiled;
}

/** Maximum number of warnings of failed evaluations for one definition of a flag. */
const reasonsMax = 5;

const tooDeep = `the value has more than ${depthMax} levels`;

const silent = { error() {}, warn() {}, info() {}, debug() {} };

/** Compiles the content of the store to flags, and validates them with flagd's schema. */
export class FlagCompiler {
  readonly #flagd: Flagd;
  readonly #rules: Rules;
  readonly #layout: FlagLayout;
  readonly #log: Logger;
  /** Flags that are already compiled. */
  readonly #known = new WeakMap<StoredKey, Known>();
  /** Evaluators that are already parsed, or their faults. */
  readonly #sources = new WeakMap<StoredKey, Source | string>();
  /** Evaluators of the changes that are being validated. */
  readonly #planned = new WeakMap<ReadonlyMap<string, unknown>, Evaluators>();
  readonly #reported = new WeakMap<StoredKey, string>();

  private constructor([flagd, rules]: readonly [Flagd, Rules], layout: FlagLayout, log: Logger) {
    this.#flagd = flagd;
    this.#rules = rules;
    this.#layout = layout;
    this.#log = log;
  }

  /** Loads the libraries on demand, because programs without flags do not need them. */
  static async load(layout: FlagLayout, log: Logger): Promise<FlagCompiler> {
    return new FlagCompiler(await Promise.all([import('@openfeature/flagd-core'), import('./compiled-rule.ts')]), layout, log);
  }

  /** Compiles all flags. Like flagd, it leaves out only those that cannot be evaluated. Other faults are reported. */
  read(keys: readonly StoredKey[]): FlagSet {
    const issues: FlagIssue[] = [];
    const addIssue = ({ key, modRevision: revision }: StoredKey, reason: string): void =>
      void issues.push(withDigits<FlagIssue>({ code: 'invalid-value', message: `${key}: ${reason}`, key, revision, reason }));
    const found = { flag: new Map<string, StoredKey>(), evaluator: new Map<string, StoredKey>(), kill: new Map<string, StoredKey>() };
    for (const key of keys) {
      const [kind, name] = this.#layout.parse(key.key) ?? [];
      if (kind === undefined || name === undefined)
        addIssue(key, 'the key is unknown: keys of a project begin with flag/, evaluator/ or kill/');
      else found[kind].set(name, key);
    }
    const sources = new Map<string, Source>();
    for (const [name, key] of found.evaluator) {
      const source = this.#sources.getOrInsertComputed(key, sourceOf);
      if (typeof source === 'string') addIssue(key, source);
      else sources.set(name, source);
    }
    const evaluators = new Evaluators(sources);
    const versions = new Map<string, string>();
    const compiledFlags = new Map<string, CompiledFlag>();
    const faults = new Map<string, string>();
    for (const [name, key] of found.flag) {
      let known = this.#known.get(key);
      if (known === undefined || known.versions !== evaluators.versionsOf(known.names)) {
        const names = new Set<string>();
        known = { compiled: this.#compile(name, key.value, evaluators, names), names, versions: evaluators.versionsOf(names) };
        this.#known.set(key, known);
      }
      versions.set(name, `${key.modRevision} ${found.kill.get(name)?.modRevision} ${known.versions}`);
      const { compiled } = known;
      if (compiled.fault !== undefined) {
        addIssue(key, compiled.fault);
        faults.set(name, compiled.fault);
        continue;
      }
      if (compiled.flaw !== undefined) addIssue(key, `${compiled.flaw}${compiled.isPortable ? '' : '; serveFlags leaves this flag out'}`);
      compiledFlags.set(name, compiled);
    }
    for (const [name, key] of found.kill) {
      if (name === '') found.kill.delete(name);
      else if (!versions.has(name)) versions.set(name, `removed ${key.modRevision}`);
      // The switch of a removed flag stays, and is no typing error. So `checkout-2` is not suggested for a switch `checkout-1`.
      const isAlike = (other: string): boolean => Math.abs(other.length - name.length) <= 1 && digitsOf(other) === digitsOf(name);
      const meant = found.flag.has(name) ? undefined : nearest(name, [...found.flag.keys()].filter(isAlike));
      if (meant !== undefined && !found.kill.has(meant)) addIssue(key, `there is no such flag to kill: did you mean "${meant}"?`);
    }
    const killed = new Set(found.kill.keys());
    return new FlagSet({ keys, issues, compiled: compiledFlags, killed, faults, versions });
  }

  /** Warns of each issue, once. */
  report({ keys, issues }: FlagSet): void {
    const byKey = new Map(issues.length === 0 ? [] : keys.map((one) => [one.key, one]));
    for (const { key, revision, reason } of issues) {
      const found = byKey.get(key);
      if (found === undefined || this.#reported.get(found) === reason) continue;
      this.#reported.set(found, reason);
      this.#log.warn(
        { code: 'CONCLAVE_INVALID_FLAG', key, revision: `${revision}`, reason },
        `${key} is invalid, and callers may get default values until you correct or delete it: ${reason}`,
      );
    }
  }

  /**
   * Returns the error of a flag before it is written, or undefined. Stricter than flagd, which also evaluates incomplete flags.
   */
  faultOf(name: string, definition: FlagDefinition, evaluators: ReadonlyMap<string, unknown>): string | undefined {
    const compiled = this.#compile(name, JSON.stringify(definition), this.#evaluatorsOf(evaluators));
    return compiled.fault === undefined ? compiled.flaw : compiled.fault;
  }

  /** Returns the error of an evaluator before it is written, or undefined. */
  faultOfRule(name: string, evaluators: ReadonlyMap<string, unknown>): string | undefined {
    const rule = evaluators.get(name);
    const fault =
      operationsIn(rule).map(operationFault).find(Boolean) ?? this.#schemaFault({ flags: {}, $evaluators: { [name]: forSchema(rule) } });
    if (fault !== undefined) return fault;
    try {
      this.#evaluatorsOf(evaluators).resolve({ $ref: name });
      return undefined;
    } catch (error) {
      return (error as Error).message;
    }
  }

  #evaluatorsOf(rules: ReadonlyMap<string, unknown>): Evaluators {
    return this.#planned.getOrInsertComputed(rules, () => new Evaluators(new Map([...rules].map(([name, rule]) => [name, { rule }]))));
  }

  /** @param names - gets the evaluators that the result depends on */
  #compile(name: string, text: string, evaluators: Evaluators, names?: Set<string>): Compiled {
    if (isTooDeep(text)) return { fault: tooDeep };
    let definition: FlagDefinition;
    try {
      definition = fromStored(parseJson(text) as FlagDefinition);
    } catch (error) {
      return { fault: `the value is not JSON: ${(error as Error).message}` };
    }
    if (typeof definition !== 'object' || definition === null) return { fault: 'a flag must be an object with state and variants' };
    const explained = (message: string): Compiled => ({ fault: this.#flagSchemaFault(definition) ?? message });
    try {
      const targeting = evaluators.resolve(definition.targeting, names).rule;
      const { state } = definition;
      const defaultVariant = definition.defaultVariant || undefined;
      const variants = new Map(Object.entries(definition.variants));
      if (typeof definition.defaultVariant === 'string' ? !variants.has(definition.defaultVariant) : defaultVariant !== undefined)
        return { fault: `the default variant ${JSON.stringify(definition.defaultVariant)} is not among the variants` };
      if (state !== 'ENABLED' && state !== 'DISABLED') return explained('state must be ENABLED or DISABLED');
      // All callers get the same objects. Frozen, they cannot be modified by one of them.
      const metadata = definition.metadata ?? {};
      freeze([definition.variants, metadata]);
      const rule = Object.keys(targeting ?? {}).length === 0 ? undefined : this.#ruleOf(name, targeting);
      const subject = new this.#rules.Subject(name, metadata[hashingField] === 'cbor', this.#faultReporterOf(name));
      const structureProblem = structureFault(definition);
      const flaw = structureProblem ?? effectFault(definition, targeting) ?? rule?.fault ?? this.#flagSchemaFault(definition);
      const checkTypes = typeCheckOf(rule?.compared ?? [], (attribute, type) => this.#warnOfType(name, attribute, type));
      return {
        state,
        variants,
        defaultVariant,
        metadata,
        rule,
        subject,
        targeting,
        flaw,
        isPortable: structureProblem === undefined,
        checkTypes,
      };
    } catch (error) {
      return explained((error as Error).message);
    }
  }

  #ruleOf(name: string, targeting: unknown): CompiledFlag['rule'] {
    try {
      return this.#rules.CompiledRule.of(targeting);
    } catch (cause) {
      const remedy = Object(cause).name === 'EvalError' ? ': rules need code generation, which this process forbids' : '';
      throw new TypeError(`Invalid targeting configuration for flag '${name}'${remedy}`, { cause });
    }
  }

  /** Returns a function that warns of failed evaluations of a flag, once for each of the first reasons. */
  #faultReporterOf(name: string): (reason: string) => void {
    const reported = new Set<string>();
    return (reason) => {
      if (reported.has(reason) || reported.size >= reasonsMax) return;
      reported.add(reason);
      this.#log.warn(
        { code: 'CONCLAVE_FLAG_NOT_EVALUATED', flag: name, reason },
        `callers of the flag ${name} get a default value until you correct the flag or the call: ${reason}`,
      );
    };
  }

  #warnOfType(flag: string, attribute: string, type: string): void {
    this.#log.warn(
      { code: 'CONCLAVE_FLAG_TYPES_DIFFER', flag, attribute },
      `the flag ${flag} got ${attribute} as a ${type}, but its rule has that value in another type, so they do not match: use the same type in the rule and the context`,
    );
  }

  /** Validates a flag with flagd's schema, except for its values and metadata, which `structureFault` checks. */
  #flagSchemaFault(definition: FlagDefinition): string | undefined {
    const { state, variants, targeting } = definition;
    if (operationsIn(targeting).some(([operator]) => operator === 'fractionalEvaluation'))
      return 'flagd has replaced fractionalEvaluation by fractional: write {"fractional": [{"var": "email"}, ["on", 10], ["off", 90]]}';
    const flag = { state, variants: variants && { any: true }, targeting: forSchema(targeting ?? undefined) };
    return guessedFieldFault(definition) ?? this.#schemaFault({ flags: { flag } });
  }

  /** Validates a configuration with flagd's schema. Returns the error, or undefined. */
  #schemaFault(configuration: object): string | undefined {
    try {
      new this.#flagd.MemoryStorage(silent, { disableDynamicCodeGeneration: true }).setConfigurations(JSON.stringify(configuration), true);
      return undefined;
    } catch (error) {
      return schemaSentence((error as Error).message);
    }
  }
}

/** Says what to write in place of the fields that other flag services have. flagd's schema would only miss `state`. */
function guessedFieldFault(definition: FlagDefinition): string | undefined {
  if (definition.state !== undefined && definition.variants !== undefined) return undefined;
  const { percent, enabled } = definition as { readonly percent?: unknown; readonly enabled?: unknown };
  if (percent !== undefined) {
    const options = `{ percent: ${typeof percent === 'number' ? percent : 10} }`;
    return `"percent" is an option of a rollout: write { rollout: ${options} } in a file, or rollout(${options}) in code`;
  }
  if (enabled === undefined) return undefined;
  return definition.variants === undefined
    ? `a flag has no field "enabled": write just ${enabled !== false} in place of the object`
    : `a flag has no field "enabled": write "state": "${enabled === false ? 'DISABLED' : 'ENABLED'}"`;
}

/** Error of the JSON schema. flagd's message contains a list of them. */
interface SchemaError {
  readonly instancePath: string;
  readonly message: string;
  readonly params: { readonly pattern?: string; readonly additionalProperty?: string; readonly allowedValues?: readonly string[] };
}

/** Converts the error with the longest path to a sentence. It comes from the alternative of the schema that matches best. */
function schemaSentence(message: string): string | undefined {
  const start = message.indexOf('[');
  // Not an error of the schema. Compiling the flag gives a better message.
  if (start < 0) return undefined;
  const errors: readonly SchemaError[] = JSON.parse(message.slice(start));
  const depthOf = ({ instancePath }: SchemaError): number => instancePath.split('/').length;
  const deepest = Math.max(...errors.map(depthOf));
  const error = errors.find((one) => depthOf(one) === deepest);
  if (error === undefined) return message;
  const { instancePath, params } = error;
  // The path begins with /flags/NAME or /$evaluators/NAME.
  const path = instancePath.split('/').slice(3).join('.');
  if (params.pattern !== undefined) return `${path} has a form that flagd does not accept`;
  const detail = params.allowedValues?.join(', ') ?? params.additionalProperty;
  return `${path === '' ? '' : `${path} `}${error.message}${detail === undefined ? '' : `: ${detail}`}`;
}

/** Returns the reason if the value is no rule. */
function sourceOf({ value }: StoredKey): Source | string {
  try {
    return isTooDeep(value) ? tooDeep : { rule: parseJson(value) };
  } catch (error) {
    return `the value is not JSON: ${(error as Error).message}`;
  }
}

function digitsOf(name: string): string {
  return name.replaceAll(/\D/g, '');
}

function freeze(value: unknown): void {
  if (typeof value !== 'object' || value === null) return;
  for (const part of Object.values(value)) freeze(part);
  Object.freeze(value);
}
