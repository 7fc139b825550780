import type { StandardSchemaV1 } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { isPlain, type Setting, valueAt } from '../values/setting.ts';
import { widenToInput } from './zod-input.ts';

type Path = readonly string[];

export type JsonSchema = Readonly<Record<string, unknown>>;

/** Optional part of a schema, from the specification Standard JSON Schema. */
interface Describing {
  readonly jsonSchema?: { input(options: object): JsonSchema };
}

/** Keywords whose value has a schema for each name. */
const maps = new Set(['properties', 'patternProperties', 'dependentSchemas', 'dependencies', '$defs', 'definitions']);
const alternatives = ['anyOf', 'oneOf', 'allOf'];
const data = new Set(['const', 'enum', 'default', 'examples', 'dependentRequired']);

/** Returns the JSON Schema of the input of a schema, or undefined if its library gives none. */
export function jsonSchemaOf(schema: StandardSchemaV1): JsonSchema | undefined {
  // Zod and arktype, in this order, then describe a part that JSON Schema lacks as any value, instead of throwing.
  const libraryOptions = { unrepresentable: 'any', fallback: ({ base }: { readonly base: unknown }) => base, override: widenToInput };
  try {
    return (schema['~standard'] as Describing).jsonSchema?.input({ target: 'draft-2020-12', libraryOptions });
  } catch {
    // Not every schema has a form in JSON.
    return undefined;
  }
}

/** Returns a copy of a schema in which `change` has replaced each part. The path of a part is undefined if it has no single one. */
export function rewritten(
  node: unknown,
  path: Path | undefined,
  change: (part: JsonSchema, path: Path | undefined) => JsonSchema,
): unknown {
  if (Array.isArray(node)) return node.map((item) => rewritten(item, path, change));
  if (!isPlain(node)) return node;
  const entries = Object.entries(change(node, path)).map(([keyword, inner]) => {
    if (data.has(keyword)) return [keyword, inner];
    if (!maps.has(keyword) || !isPlain(inner))
      return [keyword, rewritten(inner, alternatives.includes(keyword) ? path : undefined, change)];
    const pathOf = (name: string): Path | undefined => (keyword === 'properties' && path !== undefined ? [...path, name] : undefined);
    return [keyword, Object.fromEntries(Object.entries(inner).map(([name, part]) => [name, rewritten(part, pathOf(name), change)]))];
  });
  return Object.fromEntries(entries.filter(([, inner]) => inner !== undefined));
}

/** Returns the defaults that a schema fills into a value. One that is not reported has the value undefined. */
export function defaultsFor(node: unknown, value: unknown, path: Path): readonly Pick<Setting, 'path' | 'value'>[] {
  if (value === undefined)
    return [{ path, value: valueAt(node, ['default']) }].filter((one) => one.value !== undefined || valueAt(node, ['hasDefault']) === true);
  const properties = valueAt(node, ['properties']);
  if (!isPlain(value) || !isPlain(properties)) return [];
  return Object.entries(properties).flatMap(([name, part]) => defaultsFor(part, valueAt(value, [name]), [...path, name]));
}

/** Returns the first name of a path that none of the schemas has, with a similar one. Returns undefined if one may have the path. */
export function unknownName(
  schemas: readonly JsonSchema[],
  path: Path,
): { readonly name: string; readonly at: number; readonly meant: string | undefined } | undefined {
  let nodes = schemas.map((schema) => ({ schema, node: schema as unknown }));
  for (const [at, name] of path.entries()) {
    const parts = nodes.flatMap(({ schema, node }) => alternativesOf(node, schema, new Set()).map((part) => ({ schema, part })));
    // Names within a text, a number or a list are a matter of types.
    if (!parts.some(({ part: { type = 'object' } }) => [type].flat().includes('object'))) return undefined;
    const known = parts.flatMap(({ part }) => Object.keys(Object(part['properties'])));
    nodes = parts.flatMap(({ schema, part }) => {
      const { properties, additionalProperties, patternProperties, type = 'object' } = part;
      const isOpen = patternProperties !== undefined || (properties === undefined && [type].flat().includes('object'));
      const node = valueAt(properties, [name]) ?? (additionalProperties || (isOpen ? {} : undefined));
      return node === undefined ? [] : [{ schema, node }];
    });
    if (nodes.length === 0) return { name, at, meant: nearest(name, known) };
  }
  return undefined;
}

/** Returns whether a schema lists the last name of a path, or has a list there. It is not enough that it takes any name. */
export function declares(schema: JsonSchema, path: Path): boolean {
  let nodes: readonly unknown[] = [schema];
  for (const [at, name] of path.entries()) {
    const ofList = /^\d+$/.test(name) ? [['prefixItems', name], ['items']] : [];
    const places = [['properties', name], ...ofList, ...(at < path.length - 1 ? [['additionalProperties']] : [])];
    nodes = nodes
      .flatMap((node) => alternativesOf(node, schema, new Set()))
      .flatMap((part) => places.map((place) => valueAt(part, place)).find((node) => node !== undefined) ?? []);
  }
  return nodes.length > 0;
}

/** Resolves references within the schema, and unions. A part that cannot be resolved stands for any value. */
export function alternativesOf(node: unknown, schema: JsonSchema, seen: Set<unknown>): readonly JsonSchema[] {
  if (!isPlain(node)) return [{}];
  if (seen.has(node)) return [];
  seen.add(node);
  const { $ref, properties } = node;
  const target = typeof $ref === 'string' && $ref.startsWith('#') ? valueAt(schema, $ref.split('/').slice(1)) : undefined;
  const inner = [...alternatives.flatMap((keyword) => node[keyword] ?? []), ...($ref === undefined ? [] : [target])];
  return [
    ...(properties !== undefined || inner.length === 0 ? [node] : []),
    ...inner.flatMap((part) => alternativesOf(part, schema, seen)),
  ];
}
