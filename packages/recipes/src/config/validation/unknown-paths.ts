import { isDeepStrictEqual } from 'node:util';
import type { StandardSchemaV1 } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { areRelated, isPlain, merged, type Setting, valueAt } from '../values/setting.ts';
import { declares, type JsonSchema, jsonSchemaOf, unknownName } from './json-schema.ts';
import type { Validate } from './type-resolver.ts';

/** Maximum number of names that are tried with another value. */
const trialsMax = 16;

/** Name in the settings that the schema drops. */
export interface UnknownPath {
  readonly path: readonly string[];
  /** Similar name that the schema has in the same place. */
  readonly meant: string | undefined;
  /** False if the name may belong to another alternative of a union. */
  readonly isCertain: boolean;
  /** Set if the JSON Schema lacks the name. Otherwise only the validations that were tried have not asked for it. */
  readonly isDescribed?: true;
  /** Set if the schema has read the name, so it may have converted it, as from snake case. */
  readonly isRead?: true;
}

/**
 * Finds the names that a schema drops. Standard Schema has no list of names, and a name that is missing in the output may have been
 * renamed. So this validates once more, and records which names the schema asks for.
 */
export class UnknownPaths {
  readonly #schema: StandardSchemaV1;
  readonly #validate: Validate<unknown>;
  /** Empty if the schema cannot describe itself. */
  #description: JsonSchema | undefined;

  constructor(schema: StandardSchemaV1, validate: Validate<unknown>) {
    this.#schema = schema;
    this.#validate = validate;
  }

  /** Returns for each path its first unknown name, if it has one. The paths need no value, because the schema is offered one. */
  async among(paths: readonly (readonly string[])[], settings: readonly Setting[]): Promise<readonly (UnknownPath | undefined)[]> {
    if (paths.length === 0) return [];
    const offers = paths.map((path) => ({ path, value: '' }));
    const dropped = await this.in(merged([...offers, ...settings]));
    return await Array.fromAsync(offers, async (offer): Promise<UnknownPath | undefined> => {
      const { path } = offer;
      const described = unknownName([this.#described()], path);
      if (described !== undefined)
        return { path: path.slice(0, described.at + 1), meant: described.meant, isCertain: true, isDescribed: true };
      const isStart = (one: UnknownPath): boolean => one.path.length <= path.length && areRelated(one.path, path);
      const found = dropped.find(isStart);
      if (found === undefined) return undefined;
      // Without other values, a union asks for the names of all its alternatives, or only for the one name that tells them apart.
      const alone = (await this.in(merged([offer]))).find(isStart);
      return alone && { ...found, isCertain: alone.isCertain };
    });
  }

  async in(input: unknown): Promise<readonly UnknownPath[]> {
    const asked = new Map<unknown, Set<string>>();
    const result = await this.#validate(recording(input, asked));
    if (result.issues !== undefined && result.hasThrown) return [];
    // Copies the recorded names now, because reading the output below would add to them.
    const names = new Map([...asked].map(([part, set]) => [part, new Set(set)]));
    const output = result.issues === undefined ? result.value : undefined;
    const unknown: UnknownPath[] = [];
    const copied: (readonly string[])[] = [];
    const search = (part: unknown, above: readonly string[]): void => {
      if (!Array.isArray(part) && !isPlain(part)) return;
      const all = names.get(part) ?? new Set();
      const known = [...all].filter((name) => name !== 'then' && !(name in Object.prototype));
      for (const [name, inner] of Object.entries(part)) {
        const path = [...above, name];
        const isDropped = valueAt(output, path) === undefined && !declares(this.#described(), path);
        if (Array.isArray(part) || all.has(name)) {
          if (isDropped && isPlain(valueAt(output, above))) copied.push(path);
          search(inner, path);
        } else if (isDropped && known.length > 0) {
          // A schema that asks for no name at all takes the object as it is.
          unknown.push({ path, meant: nearest(name, known), isCertain: known.length > 1 });
        }
      }
    };
    search(input, []);
    // A step that copies an object reads all its names. Such a name is unknown if no value for it changes the result.
    for (const path of copied.slice(0, trialsMax)) {
      if (unknown.some((found) => areRelated(found.path, path))) continue;
      const trial = await this.#validate(
        merged([
          { path: [], value: input },
          { path, value: Symbol('any') },
        ]),
      );
      if (trial.issues !== undefined || !isDeepStrictEqual(trial.value, output)) continue;
      const meant = nearest(path.at(-1) ?? '', Object.keys(valueAt(output, path.slice(0, -1)) as object));
      unknown.push({ path, meant, isCertain: false, isRead: true });
    }
    return unknown;
  }

  #described(): JsonSchema {
    this.#description ??= jsonSchemaOf(this.#schema) ?? {};
    return this.#description;
  }
}

/** Returns whether an output has all names of an input. */
export function keepsAll(input: unknown, output: unknown): boolean {
  if (input === undefined) return true;
  if (!Array.isArray(input) && !isPlain(input)) return output !== undefined;
  return output !== undefined && Object.entries(input).every(([name, part]) => keepsAll(part, valueAt(output, [name])));
}

/** Returns a copy of a value that records the names that are read, by the original object. */
function recording(value: unknown, asked: Map<unknown, Set<string>>): unknown {
  if (Array.isArray(value)) return value.map((item) => recording(item, asked));
  if (!isPlain(value)) return value;
  const names = asked.getOrInsert(value, new Set());
  const note = (name: string | symbol): void => void (typeof name === 'string' && names.add(name));
  return new Proxy(Object.fromEntries(Object.entries(value).map(([name, part]) => [name, recording(part, asked)])), {
    get: (target, name) => {
      note(name);
      return Reflect.get(target, name);
    },
    has: (target, name) => {
      note(name);
      return Reflect.has(target, name);
    },
  });
}
