import type { JsonValue, Logger } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { invalidArgument } from '../../core/errors.ts';

/**
 * Default values of the flags that a program reads, by name. As a type argument, it stands for flags without a declaration.
 *
 * @example
 * ```ts
 * import type { FlagDefaults, Flags } from '@conclave/recipes';
 *
 * const defaults = { 'dark-mode': false, 'page-size': 20 } satisfies FlagDefaults;
 * const shop: Flags<typeof defaults> = await flags(client, 'shop', { defaults });
 * console.log(shop.value('page-size')); // 20
 * ```
 */
export type FlagDefaults = Readonly<Record<string, NonNullable<JsonValue>>>;

/**
 * Names of the declared flags that have a type. Without a declaration, it is any text.
 *
 * @example
 * ```ts
 * import type { FlagName } from '@conclave/recipes';
 *
 * const name: FlagName<{ 'dark-mode': boolean; 'page-size': number }, number> = 'page-size';
 * ```
 */
export type FlagName<Declared, Type = unknown> = keyof {
  // With a conditional type around these keys, `Flags<Declared>` could not be passed as `Flags`.
  [Name in keyof Declared as string extends Name ? Name : Declared[Name] extends Type ? Name : never]: true;
} &
  string;

/**
 * Type of a flag with this default value.
 *
 * @example
 * ```ts
 * import type { FlagValue } from '@conclave/recipes';
 *
 * const isOn: FlagValue<false> = true;
 * ```
 */
export type FlagValue<Default> = Default extends boolean
  ? boolean
  : Default extends number
    ? number
    : Default extends string
      ? string
      : Default;

/**
 * Value that `set` takes in place of a definition, and gives to everyone. A declared flag takes only the type of its default.
 *
 * @example
 * ```ts
 * import type { PlainFlag } from '@conclave/recipes';
 *
 * const size: PlainFlag<{ 'page-size': number }, 'page-size'> = 30;
 * ```
 */
export type PlainFlag<Declared = FlagDefaults, Name extends string = string> = Name extends keyof Declared
  ? Extract<FlagValue<Declared[Name]>, boolean | number | string>
  : boolean | number | string;

export const flagTypes = ['boolean', 'string', 'number', 'object'] as const;
export type FlagType = (typeof flagTypes)[number];

interface DeclaredFlag {
  readonly type: FlagType;
  readonly defaultValue: JsonValue;
}

/** Number of undeclared names that cause a warning. A program may build names from its input. */
const warningsMax = 100;

/** Flags that a program has declared with the option `defaults`. */
export class Declaration {
  readonly flags: ReadonlyMap<string, DeclaredFlag>;
  readonly #project: string;
  readonly #log: Logger;
  readonly #warned = new Set<string>();

  constructor(flags: ReadonlyMap<string, DeclaredFlag>, project: string, log: Logger) {
    this.flags = flags;
    this.#project = project;
    this.#log = log;
  }

  /** Warns once of a name that a program without types has read. */
  warnOfUnknown(given: unknown): void {
    const name = typeof given === 'string' ? given : typeof given;
    if (this.#warned.has(name) || this.#warned.size >= warningsMax) return;
    this.#warned.add(name);
    const message = `the flag ${JSON.stringify(name)} of ${this.#project} is not declared, so its value is undefined: ${remedyFor(name, this.flags)}`;
    this.#log.warn({ code: 'CONCLAVE_FLAG_NOT_EVALUATED', flag: name }, message);
  }
}

/** @throws ConclaveError `invalid-argument` for a default that no flag can have, and for a fixed flag that is not declared */
export function declaredIn(defaults: FlagDefaults | undefined, fixed: object | undefined): ReadonlyMap<string, DeclaredFlag> {
  const flags = new Map<string, DeclaredFlag>();
  if (defaults === undefined) return flags;
  for (const [name, defaultValue] of Object.entries(defaults)) {
    const type = flagTypes.find((one) => one === typeof defaultValue);
    if (type === undefined || defaultValue === null)
      throw invalidArgument(`the default of the flag ${name} gives it no type: pass a boolean, a text, a number or an object`);
    flags.set(name, { type, defaultValue: frozenCopyOf(defaultValue) });
  }
  for (const name of Object.keys(fixed ?? {}))
    if (!flags.has(name)) throw invalidArgument(`the fixed flag ${JSON.stringify(name)} is not declared: ${remedyFor(name, flags)}`);
  return flags;
}

/** All readers get the same object, so none may change it. */
function frozenCopyOf(value: JsonValue): JsonValue {
  if (Array.isArray(value)) return Object.freeze(value.map(frozenCopyOf));
  if (typeof value !== 'object' || value === null || Object.getPrototypeOf(Object.getPrototypeOf(value) ?? Object.prototype) !== null)
    return value;
  return Object.freeze(Object.fromEntries(Object.entries(value).map(([name, part]) => [name, frozenCopyOf(part)])));
}

function remedyFor(name: string, flags: ReadonlyMap<string, DeclaredFlag>): string {
  const meant = nearest(name, [...flags.keys()]);
  return meant === undefined ? 'add it to the option defaults' : `did you mean "${meant}"?`;
}

/**
 * Returns the type of a definition's values; undefined if it has none. Exported for the command `conclave`.
 *
 * @hidden
 * @example
 * ```ts
 * import { typeOfFlag } from '@conclave/recipes/internal';
 *
 * console.log(typeOfFlag({ variants: { on: true, off: false } })); // boolean
 * ```
 */
export function typeOfFlag(flag: unknown): string | undefined {
  const [first] = Object.values(Object(Object(flag).variants));
  return first === undefined ? undefined : typeof first;
}
