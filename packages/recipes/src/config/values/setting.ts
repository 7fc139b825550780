/** Layers in the store: for all services, for one environment, for one service in it, and for one instance of that service. */
export type StoredLayer = 'shared' | 'environment' | 'service' | 'instance';

/**
 * All layers. Later ones override earlier ones: `defaults`, `file`, `shared`, `environment`, `service`, `instance`, `secret-file`,
 * `env`.
 */
export type ConfigLayer = 'defaults' | 'file' | StoredLayer | 'secret-file' | 'env';

/** Origin of a value. */
export interface ConfigOrigin {
  readonly layer: ConfigLayer;
  /** Key in the store, path of the file, or name of the environment variable; undefined for defaults. */
  readonly key: string | undefined;
  /** Revision at which it was written; undefined outside of the store. */
  readonly revision: bigint | undefined;
  /** Author, if specified. */
  readonly by: string | undefined;
  /** Time of the change by the clock of its author, as ISO text. Missing for changes by other clients and by 0.1.0. */
  readonly at?: string | undefined;
  /** Reason for the change, if specified. */
  readonly reason?: string | undefined;
  /** Id of the trial that the value belongs to. Missing for a value that its layer has. */
  readonly trial?: string;
}

/** Value of a layer, such as a number or the content of a whole file. */
export interface Setting extends ConfigOrigin {
  /** Position in the settings, as a list of names. */
  readonly path: readonly string[];
  readonly value: unknown;
  /** Same value with its other readings, as instances of `TypedText`; undefined if it was not typed by a person. */
  readonly typed?: unknown;
  /** Reason why the key or the value cannot be parsed. */
  readonly fault?: string;
  /** Set if the key is no path. It then sets nothing, so no schema refuses it. */
  readonly isMisnamed?: boolean;
  /** Names in a file that may be parts of values. No message quotes them. */
  readonly fragments?: readonly Fragment[];
  /** Paths of the values in a file that refer to variables. */
  readonly expanded?: readonly (readonly string[])[];
}

/** Text that YAML reads as a name, such as `b` in `{password: a,b}`. */
export interface Fragment {
  readonly name: string;
  readonly hasValue: boolean;
  /** Explanation with the line, for messages. */
  readonly reason: string;
}

/**
 * Paths of a type, such as `http.timeoutMs`, for suggestions in editors. Any other text is accepted too. Omit `Depth`, which counts
 * the levels above.
 */
export type SettingPath<T, Depth extends readonly unknown[] = []> =
  | (Depth['length'] extends 0 ? string & {} : never)
  | (Depth['length'] extends 5
      ? never
      : T extends readonly unknown[] | Date | URL | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | ((...given: never) => unknown)
        ? never
        : T extends object
          ? {
              [Name in keyof T & string]: string extends Name ? never : Name | `${Name}.${SettingPath<T[Name], [...Depth, unknown]>}`;
            }[keyof T & string]
          : never);

/** Makes every property of a type optional, at any depth. */
export type PartialSettings<T> = T extends readonly unknown[] | ((...given: never) => unknown)
  ? T
  : T extends object
    ? { readonly [Name in keyof T]?: PartialSettings<T[Name]> }
    : T;

/** Type of the setting at a path, such as `http.timeoutMs`. It is `never` if `T` has no such path. A path cannot lead into a list. */
export type SettingValue<T, Path extends string> = unknown extends T
  ? unknown
  : Path extends `${infer Name}.${infer Rest}`
    ? SettingValue<SettingValue<T, Name>, Rest>
    : T extends readonly unknown[] | Date | URL | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | string | number | boolean
      ? never
      : Path extends keyof T
        ? T[Path]
        : Path extends `${infer Index extends number}`
          ? T[Index & keyof T]
          : Path extends `${infer Start}%2E${infer Rest}`
            ? SettingValue<{ [Name in keyof T as Name extends `${Start}.${infer End}` ? End : never]: T[Name] }, Rest>
            : never;

type Plain = Record<string, unknown>;

/** Merges the settings. Later ones override earlier ones: objects are merged, everything else is replaced. Modifies no input. */
export function merged(settings: readonly Pick<Setting, 'path' | 'value'>[]): unknown {
  const whole: Plain = {};
  for (const { path, value } of settings.filter((setting) => setting.value !== undefined))
    mergeInto(
      whole,
      path.reduceRight<unknown>((inner, name) => ({ [name]: inner }), value),
    );
  return whole;
}

/** Returns the setting that determines the value at a path: the last one that sets any part of it. */
export function winningSetting(settings: readonly Setting[], path: readonly string[]): Setting | undefined {
  return settings.findLast((setting) => setsPath(setting, path));
}

/** Returns whether two paths are equal, or one contains the other. */
export function areRelated(one: readonly string[], other: readonly string[]): boolean {
  return one.every((name, at) => at >= other.length || other[at] === name);
}

/** Returns all values within a value that are not objects. */
export function leavesOf(value: unknown): readonly unknown[] {
  if (typeof value !== 'object' || value === null) return [value];
  return Object.values(value).flatMap(leavesOf);
}

/** Splits a value into its parts that are not objects with names. Lists and empty objects stay whole. */
export function partsOf(value: unknown, path: readonly string[]): readonly Pick<Setting, 'path' | 'value'>[] {
  if (value === undefined) return [];
  if (!isPlain(value)) return [{ path, value }];
  const entries = Object.entries(value);
  if (entries.length === 0) return path.length === 0 ? [] : [{ path, value }];
  return entries.flatMap(([name, part]) => partsOf(part, [...path, name]));
}

/** Number of levels of stored data that the operations follow. */
export const depthMax = 100;

export function isTooDeep(value: unknown, depthLeft: number = depthMax): boolean {
  if (depthLeft < 0) return true;
  return typeof value === 'object' && value !== null && Object.values(value).some((part) => isTooDeep(part, depthLeft - 1));
}

/** Returns the value at a path, or undefined if there is none. */
export function valueAt(value: unknown, path: readonly string[]): unknown {
  return path.reduce(
    (inner, name) => (typeof inner === 'object' && inner !== null && Object.hasOwn(inner, name) ? (inner as Plain)[name] : undefined),
    value,
  );
}

/** Returns whether a value is a plain object. Accepts objects of other realms, because test runners have their own `Object`. */
export function isPlain(value: unknown): value is Plain {
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

function mergeInto(target: Plain, above: unknown): Plain {
  for (const [name, value] of Object.entries(above as Plain)) {
    if (value === undefined) continue;
    const below = Object.hasOwn(target, name) ? target[name] : undefined;
    const mergedValue = isPlain(value) ? mergeInto(isPlain(below) ? below : {}, value) : value;
    if (name !== '__proto__') target[name] = mergedValue;
    // An assignment to `__proto__` would set the prototype.
    else Object.defineProperty(target, name, { value: mergedValue, writable: true, enumerable: true, configurable: true });
  }
  return target;
}

/** Returns whether a setting sets any part of the value at a path. */
export function setsPath({ path: own, value }: Pick<Setting, 'path' | 'value'>, path: readonly string[]): boolean {
  if (!areRelated(own, path)) return false;
  let inner = value;
  for (const name of path.slice(own.length)) {
    // A value without properties determines everything below it.
    if (!isPlain(inner)) break;
    inner = Object.hasOwn(inner, name) ? inner[name] : undefined;
  }
  return inner !== undefined;
}

/** Returns whether a setting has each name of a path, in its own path or in its value. */
export function hasPath({ path: own, value }: Pick<Setting, 'path' | 'value'>, path: readonly string[]): boolean {
  return areRelated(own, path) && (own.length >= path.length || valueAt(value, path.slice(own.length)) !== undefined);
}

/** Returns whether a setting is in a layer that also holds the settings of other services. */
export function isShared({ layer }: Setting): boolean {
  return layer === 'shared' || layer === 'environment';
}
