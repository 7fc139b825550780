import { isDeepStrictEqual } from 'node:util';
import { isDate } from 'node:util/types';
import type { ValueIssue } from '@conclave/sdk';
import { areRelated, hasPath, isPlain, isShared, leavesOf, merged, type Setting, valueAt, winningSetting } from '../values/setting.ts';
import { readAs, spelledBoolean, type TypedText, valueFields } from '../values/typed-text.ts';

/** Result of a schema. `hasThrown` is set if the issue is an error that the schema threw. */
type Validated<T> =
  { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly ValueIssue[]; readonly hasThrown?: boolean };

export type Validate<T> = (value: unknown) => Promise<Validated<T>>;

/** Issue of the schema. */
export interface SchemaIssue {
  readonly path: readonly string[];
  readonly message: string;
  /** Advice on how the value was typed or named. Never quotes the value. */
  readonly hint?: string | undefined;
  /** Set if the value is at fault, although a higher layer overrides it. */
  readonly setting?: Setting | undefined;
}

/** Settings with one reading for each typed value, and the result of the schema for them. */
export type Reading<T> = { readonly settings: readonly Setting[] } & (
  | { readonly value: T; readonly replaced: readonly Path[]; readonly blanks: readonly Blank[]; readonly issues?: undefined }
  | { readonly issues: readonly SchemaIssue[] }
);

type Path = readonly string[];

/** Empty variable that the schema would accept, but that yields to the value of a lower layer, or to a default of the schema. */
interface Blank {
  readonly path: Path;
  readonly setting: Setting | undefined;
}

/** Typed value at its place. */
interface Leaf {
  readonly id: string;
  readonly typed: TypedText;
  readonly path: readonly string[];
  /** Position of its setting in the list. */
  readonly at: number;
  /** Position of the chosen reading. */
  readonly nth: number;
}

/** Positions of the chosen readings, by the id of the leaf. Default: 0. */
type Choices = ReadonlyMap<string, number>;

interface Attempt<T> {
  readonly choices: Choices;
  readonly settings: readonly Setting[];
  readonly leaves: readonly Leaf[];
  readonly result: Validated<T>;
}

/** Maximum number of single values that are read differently for an issue that concerns several values. */
const guessesMax = 16;

/** Maximum number of converted values that are compared with the fallback of the schema. */
const probesMax = 64;

const hints = {
  rounded: 'the number has more digits than a JavaScript number holds, and is never rounded: use a text or a bigint in the schema',
  'not-json': 'the value starts with a quote or a bracket, and is not valid JSON',
  strict: 'remove the name, or if another program needs it, loosen the schema, or use two services',
};

/** Finds the readings of typed values that the schema accepts. Needs a single validation if it accepts the first ones. */
export class TypeResolver<T> {
  readonly #settings: readonly Setting[];
  readonly #validate: Validate<T>;

  constructor(settings: readonly Setting[], validate: Validate<T>) {
    this.#settings = settings;
    this.#validate = validate;
  }

  async find(): Promise<Reading<T>> {
    let attempt = await this.#search(new Map());
    for (const guess of this.#guesses(attempt)) {
      const other = await this.#search(guess);
      if (other.result.issues !== undefined) continue;
      attempt = other;
      break;
    }
    const replaced: Path[] = [];
    const blanks: Blank[] = [];
    attempt = await this.#withoutFallbacks(await this.#withoutCoercion(attempt), replaced);
    attempt = await this.#withoutBlanks(attempt, blanks);
    const { result } = attempt;
    const settings = attempt.settings.filter(({ value }) => value !== undefined);
    if (result.issues === undefined) {
      const issues = await this.#misreadings(attempt, result.value);
      return issues.length === 0 ? { settings, value: result.value, replaced, blanks } : { settings, issues };
    }
    const hasRightType = rightTypeAmong(result.issues);
    const issues = result.issues.flatMap((issue): SchemaIssue | readonly SchemaIssue[] => {
      const ofOwnLayers = lackedInOwnLayers(issue, settings);
      if (ofOwnLayers.length > 0) return ofOwnLayers;
      const path = pathOf(issue);
      const isBelow = (leaf: Leaf): boolean => leaf.typed.doubt === 'not-json' && path.length > 0 && areRelated(path, leaf.path);
      const doubt = (leafAt(attempt, path) ?? attempt.leaves.find(isBelow))?.typed.doubt;
      return { path, message: issue.message, hint: doubt === undefined || hasRightType(issue) ? undefined : hints[doubt] };
    });
    return { settings, issues };
  }

  /** Tries the next reading of each value that the schema refuses. If none fits, keeps the reading that gives the most useful issue. */
  async #search(start: Choices): Promise<Attempt<T>> {
    const choices = new Map(start);
    const rightlyTyped = new Map<string, number>();
    const exhausted = new Set<string>();
    let moved: readonly Leaf[] = [];
    for (;;) {
      const attempt = await this.#attempt(new Map(choices));
      const { result } = attempt;
      if (result.issues === undefined) return attempt;
      const refused = new Map<string, Leaf>(result.hasThrown ? moved.map((leaf) => [leaf.id, leaf]) : []);
      const hasRightType = rightTypeAmong(result.issues);
      for (const issue of result.issues) {
        const leaf = leafAt(attempt, pathOf(issue));
        if (leaf === undefined) continue;
        refused.set(leaf.id, leaf);
        if (hasRightType(issue)) rightlyTyped.getOrInsert(leaf.id, leaf.nth);
      }
      moved = [...refused.values()].flatMap((leaf): Leaf[] => {
        const { id, typed, nth } = leaf;
        if (exhausted.has(id)) return [];
        // A number that is too large must not pass as text.
        const isMeant = rightlyTyped.get(id) === nth && typeof typed.readings[nth] !== 'string';
        if (isMeant || nth + 1 >= typed.readings.length) exhausted.add(id);
        const next = isMeant ? nth : exhausted.has(id) ? (rightlyTyped.get(id) ?? usualOf(typed)) : nth + 1;
        choices.set(id, next);
        return next === nth ? [] : [{ ...leaf, nth: next }];
      });
      if (moved.length === 0) return attempt;
    }
  }

  /** Returns further choices for an issue that names no single value, as with a union. Varies all variables at once, then each value. */
  #guesses({ choices, leaves, result }: Attempt<T>): readonly Choices[] {
    const hasRightType = rightTypeAmong(result.issues ?? []);
    const paths = (result.issues ?? []).filter((issue) => !hasRightType(issue)).map(pathOf);
    const open = leaves.filter(
      ({ id, path, typed }) =>
        !choices.has(id) && typed.readings.length > 1 && paths.some((above) => above.length < path.length && areRelated(above, path)),
    );
    const variables = open.filter(({ at }) => this.#settings[at]?.layer === 'env');
    const together = new Map([...choices, ...variables.map(({ id }) => [id, 1] as const)]);
    const alone = open
      .toReversed()
      .flatMap(({ id, typed }) => typed.readings.slice(1).map((_, nth) => new Map([...choices, [id, nth + 1]])));
    return [...(variables.length > 1 ? [together] : []), ...alone.slice(0, guessesMax)];
  }

  /** Passes the text to a schema that would convert `1.10` to "1.1", and false to one that would convert "false" to true. */
  async #withoutCoercion(first: Attempt<T>): Promise<Attempt<T>> {
    let attempt = first;
    if (first.result.issues !== undefined) return first;
    for (const { id, typed, path, nth } of first.leaves) {
      const better = typed.readings.indexOf(uncoerced(typed, typed.readings[nth], valueAt(first.result.value, path)) ?? Number.NaN);
      if (better < 0) continue;
      const other = await this.#attempt(new Map([...attempt.choices, [id, better]]));
      if (other.result.issues === undefined) attempt = other;
    }
    return attempt;
  }

  /**
   * Finds other readings for values that the schema replaces by a fallback, and adds the paths without one to `replaced`. A schema
   * has a fallback if it gives the same result for a value that fits no type.
   */
  async #withoutFallbacks(first: Attempt<T>, replaced: Path[]): Promise<Attempt<T>> {
    if (first.result.issues !== undefined) return first;
    let attempt = first;
    const input = merged(first.settings);
    const paths = converted(input, first.result.value, []).filter((path) => winningSetting(first.settings, path)?.layer !== 'defaults');
    for (const path of paths.slice(0, probesMax)) {
      const output = valueAt(first.result.value, path);
      const gives = (result: Validated<T>): boolean =>
        result.issues === undefined && isDeepStrictEqual(valueAt(result.value, path), output);
      const leaf = leafAt(first, path);
      if (!gives(attempt.result) || (leaf !== undefined && means(leaf.typed, output))) continue;
      if (!gives(await this.#validate(withValue(input, path, Symbol('any'))))) continue;
      const before = attempt;
      for (const [nth, reading] of leaf?.typed.readings.entries() ?? []) {
        if (leaf === undefined || nth === leaf.nth) continue;
        const other = await this.#attempt(new Map([...attempt.choices, [leaf.id, nth]]));
        if (other.result.issues !== undefined || gives(other.result)) continue;
        if (isSpelled(leaf.typed, reading) && typeof valueAt(other.result.value, path) !== 'boolean') continue;
        attempt = other;
        break;
      }
      // An empty variable counts as not set.
      if (attempt === before && leaf?.typed.readings.includes(undefined) !== true) replaced.push(path);
    }
    return attempt;
  }

  /** Reads empty variables as not set where they would become 0, or replace another value. Adds those that may be meant to `blanks`. */
  async #withoutBlanks(first: Attempt<T>, blanks: Blank[]): Promise<Attempt<T>> {
    if (first.result.issues !== undefined) return first;
    const choices = new Map(first.choices);
    const { settings } = first;
    const doubtful: (Blank & { readonly output: unknown })[] = [];
    for (const { id, typed, path, at, nth } of first.leaves) {
      const unset = typed.readings.indexOf(undefined);
      const setting = settings[at];
      if (unset < 0 || nth === unset || setting === undefined || winningSetting(settings, path) !== setting) continue;
      const output = valueAt(first.result.value, path);
      // A transform may have moved the field. It is a number then if the schema gives the same result for 0.
      const asZero = output === undefined ? await this.#validate(withValue(merged(settings), path, 0)) : undefined;
      const isZero = output === 0 || output === 0n || isDeepStrictEqual(asZero, first.result);
      const isInList = path.some((_, depth) => Array.isArray(valueAt(merged([setting]), path.slice(0, depth))));
      const lower = settings
        .slice(0, at)
        .map((one) => valueAt(merged([one]), path))
        .findLast((value) => value !== undefined);
      const replacesValue =
        !isInList &&
        (lower === undefined
          ? await this.#hasOtherDefault(merged(settings), first.result.value, path)
          : (lower ?? typed.text) !== typed.text);
      if (!isZero && !replacesValue) continue;
      choices.set(id, unset);
      if (!isZero && output !== undefined) doubtful.push({ path, setting, output });
    }
    if (isDeepStrictEqual(choices, first.choices)) return first;
    const attempt = await this.#search(choices);
    const value = attempt.result.issues === undefined ? attempt.result.value : undefined;
    // The choice does not matter if the schema makes the same of both, such as false.
    for (const { path, setting, output } of doubtful) if (!isDeepStrictEqual(valueAt(value, path), output)) blanks.push({ path, setting });
    return attempt;
  }

  /** Returns whether the schema gives another value without the empty text at a path, or without an object that has only such texts. */
  async #hasOtherDefault(input: unknown, output: T, path: Path): Promise<boolean> {
    const isBlank = (leaf: unknown): boolean => typeof leaf === 'string' && leaf.trim() === '';
    for (let above = path; above.length > 0 && leavesOf(valueAt(input, above)).every(isBlank); above = above.slice(0, -1)) {
      const other = await this.#validate(withValue(input, above, undefined));
      if (other.issues !== undefined) continue;
      // A transform may have moved the field.
      const places = valueAt(output, path) === undefined ? converted(output, other.value, []) : [path];
      const differs = (value: unknown, place: Path): boolean => !isDeepStrictEqual(valueAt(value, place), valueAt(output, place));
      const changed = places.filter((place) => (valueAt(other.value, place) ?? null) !== null && differs(other.value, place));
      if (changed.length === 0) continue;
      // A transform that returns a function gives another value each time.
      const again = await this.#validate(input);
      if (again.issues === undefined && changed.some((place) => !differs(again.value, place))) return true;
    }
    return false;
  }

  /** Returns issues for readings that the schema accepts, although they are not what was meant. */
  async #misreadings(attempt: Attempt<T>, value: T): Promise<readonly SchemaIssue[]> {
    const issues: SchemaIssue[] = [];
    for (const leaf of attempt.leaves) {
      const { typed, path, at, nth } = leaf;
      const output = valueAt(value, path);
      const refuse = (hint: string): void => void issues.push({ path, message: '', hint, setting: attempt.settings[at] });
      if (typed.doubt === 'not-json' && (await this.#takesStructure(attempt, leaf))) refuse(hints['not-json']);
      const isRounded = typed.doubt === 'rounded' && typeof output === 'number';
      const isConverted = isSpelled(typed, typed.readings[nth]) && (typeof output === 'number' || isDate(output));
      if (!(isRounded || isConverted) || winningSetting(attempt.settings, path) !== attempt.settings[at]) continue;
      refuse(isRounded ? hints.rounded : 'the schema refuses this text');
    }
    return issues;
  }

  /** Returns whether the schema takes an object or a list in the place of a text. Such a text is JSON with a typing error. */
  async #takesStructure({ settings }: Attempt<T>, { typed, path, at }: Leaf): Promise<boolean> {
    const value = /^\s*\[/.test(typed.text) ? [] : {};
    const result = await this.#validate(merged(settings.map((setting, nth) => (nth === at ? { ...setting, value } : setting))));
    if (result.issues !== undefined) return result.issues.every((issue) => pathOf(issue).length > path.length);
    return typeof valueAt(result.value, path) === 'object';
  }

  async #attempt(choices: Choices): Promise<Attempt<T>> {
    const leaves: Leaf[] = [];
    let settings = this.#settings.map((setting, at): Setting => {
      if (setting.typed === undefined) return setting;
      const choose = (typed: TypedText, path: readonly string[]): unknown => {
        const id = `${at} ${JSON.stringify(path)}`;
        const nth = choices.get(id) ?? 0;
        leaves.push({ id, typed, path, at, nth });
        return typed.readings[nth];
      };
      return { ...setting, value: readAs(setting.typed, choose, setting.path) };
    });
    // Leaves out the shared names that a strict schema lacks. Valibot tells only the first one of each object.
    for (;;) {
      const result = await this.#validate(merged(settings));
      const lacked = (result.issues ?? []).flatMap(lackedBy);
      const rest = settings.map((setting) => (isShared(setting) ? lacked.reduce(without, setting) : setting));
      if (rest.every((setting, at) => setting === settings[at])) return { choices, settings, leaves, result };
      settings = rest;
    }
  }
}

/** Returns the paths that an issue of zod, valibot or arktype refuses because a strict schema lacks their last name. */
function lackedBy(issue: ValueIssue): readonly Path[] {
  const { code, type, expected, keys, errors = [] } = Object(issue);
  const path = pathOf(issue);
  if (code === 'unrecognized_keys') return keys.map((name: string) => [...path, name]);
  if (expected === 'removed' || (type === 'strict_object' && expected === 'never')) return [path];
  if (code !== 'invalid_union') return [];
  const [first = [], ...others] = (errors as ValueIssue[][]).map((issues) => issues.flatMap(lackedBy));
  const common = first.filter((one) => others.every((paths) => paths.some((other) => isDeepStrictEqual(one, other))));
  return common.map((rest) => [...path, ...rest]);
}

/** Returns an issue for each name that the service or the instance has in the store, and that a strict schema lacks. */
function lackedInOwnLayers(issue: ValueIssue, settings: readonly Setting[]): readonly SchemaIssue[] {
  return lackedBy(issue).flatMap((path) => {
    const setting = winningSetting(settings, path);
    if (setting?.layer !== 'service' && setting?.layer !== 'instance') return [];
    // A name within a value may be secret, so it stays in the message, which is masked.
    if (setting.path.length < path.length) return { path: pathOf(issue), message: issue.message, hint: hints.strict, setting };
    return { path, message: 'the schema does not allow this name', hint: hints.strict, setting };
  });
}

function without(setting: Setting, path: Path): Setting {
  if (setting.value === undefined || !hasPath(setting, path)) return setting;
  return { ...setting, value: withValue(setting.value, path.slice(setting.path.length), undefined) };
}

function pathOf({ path = [] }: ValueIssue): readonly string[] {
  return path.map((step) => String(typeof step === 'object' ? step.key : step));
}

/** Returns the typed value that an issue concerns: the one at its path, or one above it that is not read as an object. */
function leafAt({ settings, leaves }: Attempt<unknown>, path: readonly string[]): Leaf | undefined {
  const setting = winningSetting(settings, path);
  return leaves.findLast(({ at, typed, nth, path: own }) => {
    if (settings[at] !== setting || own.length > path.length || !areRelated(own, path)) return false;
    return own.length === path.length || typeof typed.readings[nth] !== 'object';
  });
}

/** Returns a test of whether one of these issues of zod, valibot or arktype is known to concern a value of the right type. */
function rightTypeAmong(issues: readonly ValueIssue[]): (issue: ValueIssue) => boolean {
  const fieldsOf = (issue: ValueIssue) => issue as Partial<Record<'code' | 'kind' | 'expected', unknown>>;
  const placeOf = (issue: ValueIssue): string => JSON.stringify(pathOf(issue));
  // Zod also checks the length of a list in the place of a text, and the other way round.
  const wrong = new Set(issues.filter((one) => fieldsOf(one).code === 'invalid_type' && fieldsOf(one).expected !== 'int').map(placeOf));
  return (issue) => {
    const { code, kind } = fieldsOf(issue);
    const isLimit = /^(?:too_|not_multiple|invalid_format|invalid_string|custom|min|max|pattern|divisor)/.test(String(code));
    return (kind === 'validation' || isLimit) && !wrong.has(placeOf(issue));
  };
}

/** Returns the position of the reading as JSON, or else of the first one. */
function usualOf(typed: TypedText): number {
  const isUsual = (reading: unknown): boolean => !['string', 'bigint', 'undefined'].includes(typeof reading) && !isSpelled(typed, reading);
  return Math.max(0, typed.readings.findIndex(isUsual));
}

/** Returns whether a reading is a boolean that was spelled otherwise than in JSON. */
function isSpelled({ text }: TypedText, reading: unknown): boolean {
  return typeof reading === 'boolean' && text.trim() !== `${reading}`;
}

/** Returns a better reading if the schema has only converted the present one, with a result other than the typed value. */
function uncoerced({ text }: TypedText, reading: unknown, output: unknown): string | false | undefined {
  if (typeof reading === 'string') return output === true && spelledBoolean(text) === false ? false : undefined;
  if (typeof output === 'bigint') return typeof reading === 'number' && `${output}` !== text ? text : undefined;
  return typeof output === 'string' && output !== text && output === String(reading) ? text : undefined;
}

/** Returns the paths of the values that the output has in another form. */
function converted(input: unknown, output: unknown, path: Path): readonly Path[] {
  const areLists = Array.isArray(input) && Array.isArray(output) && input.length === output.length;
  if (!areLists && !(isPlain(input) && isPlain(output))) return path.length === 0 || isDeepStrictEqual(input, output) ? [] : [path];
  return Object.entries(input as object).flatMap(([name, part]) =>
    Object.hasOwn(output as object, name) ? converted(part, valueAt(output, [name]), [...path, name]) : [],
  );
}

/** Returns a copy of a value with another part at a path. Undefined removes the name. */
function withValue(whole: unknown, [name, ...rest]: Path, part: unknown): unknown {
  if (name === undefined) return part;
  const inner = withValue(valueAt(whole, [name]), rest, part);
  if (Array.isArray(whole)) return whole.with(Number(name), inner);
  return Object.fromEntries(Object.entries({ ...(whole as object), [name]: inner }).filter(([, value]) => value !== undefined));
}

/** Returns whether an output is the typed value, apart from its spelling. */
function means({ text, readings }: TypedText, output: unknown): boolean {
  if (typeof output === 'string') return output.toLowerCase() === text.trim().toLowerCase();
  return output !== undefined && readings.some((reading) => isDeepStrictEqual(valueFields(reading).value, output));
}
