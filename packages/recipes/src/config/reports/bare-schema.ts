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

interface Position {
  readonly path: Path;
  /** Rests of the declared secret paths that lead through this part. An empty one makes the part secret. */
  readonly secret: readonly Path[];
  /** Set within a union, where a constant is one choice and not the value. */
  readonly isChoice: boolean;
}

/**
 * Returns a schema without any value of a setting. Choices stay, unless they may be secret. `hasDefault` stands for a default.
 * Keywords that are not listed here are left out, which only lets more values pass.
 */
export function bareSchema(schema: JsonSchema, declared: readonly Path[]): JsonSchema {
  /** Set once a secret may be described by a definition. */
  let refersToSecret = false;
  const bare = (node: unknown, at: Position): unknown => {
    if (Array.isArray(node)) return node.map((item) => bare(item, at));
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
      Object.fromEntries(Object.entries(Object(parts)).map(([name, part]) => [name, bare(part, position(name))]));
    const kept = (keyword: string, inner: unknown): unknown => {
      if (structure.test(keyword)) return inner;
      if (unnamed.test(keyword)) return bare(inner, below());
      if (keyword === 'properties') return each(inner, below);
      if (keyword === 'patternProperties') return each(inner, () => below());
      if (keyword === 'allOf') return bare(inner, at);
      if (keyword === 'anyOf' || keyword === 'oneOf') return bare(inner, { ...at, isChoice: true });
      if (keyword === '$defs' || keyword === 'definitions')
        return each(inner, () => ({ path: [], secret: refersToSecret ? [[]] : [], isChoice: false }));
      if (keyword === 'const' || keyword === 'enum') {
        const isValue = !isChoice && (keyword === 'const' || [inner].flat().length < 2);
        return isValue || isSecret || looksSecret(path, inner) ? undefined : inner;
      }
      const isHidden = secret.some((rest) => rest.length === 0) || looksSecret(keyword === 'pattern' ? path : [], inner);
      return details.test(keyword) && !isHidden ? inner : undefined;
    };
    const entries = Object.entries(node).map(([keyword, inner]) =>
      keyword === 'default' ? ['hasDefault', true] : [keyword, kept(keyword, inner)],
    );
    return Object.fromEntries(entries.filter(([, inner]) => inner !== undefined));
  };
  const top = { path: [], secret: declared, isChoice: false };
  const first = bare(schema, top);
  // The definitions may have come before the reference.
  return (refersToSecret ? bare(schema, top) : first) as JsonSchema;
}
