import { nearest } from '@conclave/sdk/internal';
import { isObject } from '../../core/json-text.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import { bucketsFault, hashingField, hashings } from '../definition/fractional.ts';
import { isConstantList, type Operation, variantsIn } from '../definition/rule.ts';

const fields: readonly string[] = ['state', 'variants', 'defaultVariant', 'targeting', 'metadata'] satisfies (keyof FlagDefinition)[];
const comparisons: readonly unknown[] = ['=', '!=', '<', '<=', '>', '>=', '^', '~'];
/** Versions that evaluators accept. flagd's schema allows only complete ones without a `v`. */
const version = /^v?(?:\d+(?:\.\d+)?|(?:0|[1-9]\d*)(?:\.(?:0|[1-9]\d*)){2}(?:-[\da-z.-]+)?(?:\+[\da-z.-]+)?)$/i;

/** Returns a fault outside of the rule. Evaluators in other languages may refuse all flags because of one such fault. */
export function structureFault({ variants, defaultVariant, metadata, targeting }: FlagDefinition): string | undefined {
  if (!isObject(variants) || Object.keys(variants).length === 0) return 'variants must be an object with at least one value by name';
  const types = new Set(Object.values(variants).map((value) => (value === null ? 'null' : typeof value)));
  if (types.size > 1 || types.has('null')) return 'the variants must be all booleans, all texts, all numbers, or all objects and lists';
  if (Object.hasOwn(variants, '')) return 'a variant needs a name that is not empty';
  if (typeof (defaultVariant ?? '') !== 'string') return 'defaultVariant must be the name of a variant, in quotes';
  if (!isObject(targeting ?? {})) return 'targeting must be a rule such as {"if": […]}';
  if (!isObject(metadata ?? {})) return 'metadata must be an object';
  for (const [name, value] of Object.entries(metadata ?? {})) {
    if (name === '') return 'a field of metadata needs a name that is not empty';
    if (typeof value === 'object') return `metadata.${name} must be text, a number or a boolean`;
  }
  return undefined;
}

/** Returns a fault that keeps a part of the flag from having an effect. @param rule - targeting without references */
export function effectFault(definition: FlagDefinition, rule: unknown): string | undefined {
  for (const [name, value] of Object.entries(definition)) {
    if (fields.includes(name)) continue;
    // Other fields, such as a description, do no harm.
    const meant = nearest(name, fields) ?? (/"(?:if|fractional|\$ref)":/.test(JSON.stringify({ [name]: value })) ? 'targeting' : undefined);
    if (meant !== undefined) return `a flag has no field ${JSON.stringify(name)}: did you mean "${meant}"?`;
  }
  for (const [name, value] of Object.entries(definition.metadata ?? {})) {
    if (name === hashingField ? !hashings.includes(value) : /^fractional.?hash/i.test(name))
      return `the hashing is selected by metadata.${hashingField}, with the value "cbor" or "text"`;
  }
  const unknown = variantsIn(rule).find((variant) => !Object.hasOwn(definition.variants, variant));
  return unknown === undefined ? undefined : `targeting leads to ${JSON.stringify(unknown)}, which is not among the variants`;
}

/** Returns a fault of one of flagd's own operators, for which its schema has no readable message. */
export function operationFault([operator, given]: Operation): string | undefined {
  if (operator === 'fractional') return bucketsFault(Array.isArray(given[0]) ? given : given.slice(1), true);
  if (operator !== 'sem_ver') return undefined;
  const [one, comparison, other] = given;
  if (given.length !== 3 || !comparisons.includes(comparison))
    return `sem_ver needs a version, one of ${comparisons.join(' ')}, and another version`;
  if ([one, other].some((part) => typeof part === 'number' && !Number.isInteger(part)))
    return 'sem_ver needs its version in quotes: as a number, 1.10 is the version 1.1';
  const wrong = [one, other].find((part) => !isObject(part) && !version.test(String(part)));
  return wrong === undefined ? undefined : `sem_ver needs a version such as 2.1.0, not ${JSON.stringify(wrong)}`;
}

/** Returns a rule for flagd's schema, without the forms that evaluators accept and the schema does not, and without long lists. */
export function forSchema(rule: unknown): unknown {
  if (Array.isArray(rule)) return rule.map(forSchema);
  if (!isObject(rule)) return rule;
  const complete = (part: unknown): unknown => (!isObject(part) && version.test(String(part)) ? '1.0.0' : part);
  return Object.fromEntries(
    Object.entries(rule).map(([name, given]) => [
      name,
      name === 'sem_ver' && Array.isArray(given) ? given.map(complete) : forSchema(name === 'in' ? withShortList(given) : given),
    ]),
  );
}

/** Keeps one value of each type in the list of `in`. */
function withShortList(given: unknown): unknown {
  if (!Array.isArray(given) || !Array.isArray(given[1]) || !isConstantList(given[1])) return given;
  return given.with(1, [...new Map(given[1].map((value) => [typeof value, value])).values()]);
}
