import { isDeepStrictEqual } from 'node:util';
import { looksSecret } from '../storage/secrets.ts';
import type { JsonSchema } from '../validation/json-schema.ts';
import { isPlain } from '../values/setting.ts';

type Path = readonly string[];

/** Keywords that hold no value of a setting. */
const structure = /^(?:\$schema|\$id|\$ref|\$anchor|type|format|required|uniqueItems|(?:min|max)(?:Length|Items|Properties))$/;
/** Keywords that describe or narrow a value, and may spell out a secret one. */
const details = /^(?:title|description|pattern|multipleOf|minimum|maximum|exclusiveMinimum|exclusiveMaximum)$/;
/** Keywords with schemas for parts that have no fixed name. */
const unnamed = /^(?:additionalProperties|propertyNames|items|prefixItems|additionalItems)$/;
/** Keywords with schemas that say something else if a part of them is left out. */
const conditions = /^(?:if|then|else|not|contains|dependentSchemas|dependencies|unevaluated(?:Properties|Items))$/;

interface Position {
  readonly path: Path;
  /** Rests of the declared secret paths that lead through this part. An empty one makes the part secret. */
  readonly secret: readonly Path[];
  /** Set within a union, where a constant is one choice and not the value. */
  readonly isChoice: boolean;
}

/** Part of a schema at its position. */
interface Part extends Position {
  readonly node: JsonSchema;
  readonly isSecret: boolean;
}

/**
 * Returns a schema without any value of a setting. Choices stay, unless they may be secret. `hasDefault` stands for a default.
 * Keywords that are not listed here are left out, which only lets more values pass.
 */
export function bareSchema(schema: JsonSchema, declared: readonly Path[]): JsonSchema {
  return filtered(schema, declared, (keyword, inner, { path, secret, isChoice, isSecret }) => {
    if (keyword === 'const' || keyword === 'enum') {
      const isValue = !isChoice && (keyword === 'const' || [inner].flat().length < 2);
      return !isValue && !isSecret && !looksSecret(path, inner);
    }
    const isHidden = secret.some((rest) => rest.length === 0) || looksSecret(keyword === 'pattern' ? path : [], inner);
    return structure.test(keyword) || (details.test(keyword) && !isHidden);
  });
}

/** Returns a schema without the choices that may be secret. */
export function withoutSecretChoices(schema: JsonSchema, declared: readonly Path[]): JsonSchema {
  return filtered(schema, declared, (keyword, inner, { node, path, secret, isSecret }) => {
    if (conditions.test(keyword)) return !isSecret && isDeepStrictEqual(withoutSecretChoices(Object(inner), secret), Object(inner));
    // A record lists the choices for its names as required.
    const hasChoices = keyword === 'const' || keyword === 'enum' || (keyword === 'required' && 'propertyNames' in node);
    return !hasChoices || (!isSecret && !looksSecret(path, inner));
  });
}

/** @param keeps - decides on each keyword that leads to no further part */
function filtered(
  schema: JsonSchema,
  declared: readonly Path[],
  keeps: (keyword: string, inner: unknown, part: Part) => boolean,
): JsonSchema {
  /** Set once a secret may be described by a definition. */
  let refersToSecret = false;
  const visit = (node: unknown, at: Position): unknown => {
    if (Array.isArray(node)) return node.map((item) => visit(item, at));
    if (!isPlain(node)) return node;
    const { path, secret, isChoice } = at;
    const isSecret = secret.some((rest) => rest.length === 0) || (!('properties' in node) && looksSecret(path, ''));
    refersToSecret ||= '$ref' in node && (isSecret || secret.length > 0);
    const below = (name?: string): Position => ({
      path: name === undefined ? path : [...path, name],
      secret: secret.filter(([first]) => first === undefined || first === (name ?? first)).map((rest) => rest.slice(1)),
      isChoice,
    });
    const each = (parts: unknown, position: (name: string) => Position): unknown =>
      Object.fromEntries(Object.entries(Object(parts)).map(([name, part]) => [name, visit(part, position(name))]));
    const kept = (keyword: string, inner: unknown): unknown => {
      if (unnamed.test(keyword)) return visit(inner, below());
      if (keyword === 'properties') return each(inner, below);
      if (keyword === 'patternProperties') return each(inner, () => below());
      if (keyword === 'allOf') return visit(inner, at);
      if (keyword === 'anyOf' || keyword === 'oneOf') return visit(inner, { ...at, isChoice: true });
      if (keyword === '$defs' || keyword === 'definitions')
        return each(inner, () => ({ path: [], secret: refersToSecret ? [[]] : [], isChoice: false }));
      return keeps(keyword, inner, { ...at, node, isSecret }) ? inner : undefined;
    };
    const entries = Object.entries(node).map(([keyword, inner]) => {
      const value = kept(keyword, inner);
      return keyword === 'default' && value === undefined ? ['hasDefault', true] : [keyword, value];
    });
    return Object.fromEntries(entries.filter(([, inner]) => inner !== undefined));
  };
  const top = { path: [], secret: declared, isChoice: false };
  const first = visit(schema, top);
  // The definitions may have come before the reference.
  return (refersToSecret ? visit(schema, top) : first) as JsonSchema;
}
