/** Reads the attributes of a context, for every rule and reader. See "Contexts" in ../DESIGN.md. */

import { isDate, isSet } from 'node:util/types';

/** Fails an evaluation, because any answer for this context would be a guess. The message names the remedy. */
export class ContextFault extends Error {}

/** Returns what a path leads to, as the program has passed it, or undefined. @throws ContextFault, and what a getter throws */
export function givenAt(context: unknown, path: readonly string[]): unknown {
  let value = context;
  for (let at = 0; at < path.length; at++) {
    if (value === undefined || value === null) return undefined;
    value = memberOf(value, path[at] as string);
  }
  return value;
}

/** Returns `owner[name]`, unless that is a function or comes from `Object.prototype`. @throws ContextFault, and what a getter throws */
export function memberOf(owner: NonNullable<unknown>, name: string): unknown {
  return checkedMember(owner, name, (owner as Record<string, unknown>)[name]);
}

/** Same as {@link memberOf}, for a caller that has read the member already. */
export function checkedMember(owner: NonNullable<unknown>, name: string, value: unknown): unknown {
  if (value === undefined) {
    assertSettled(owner);
    return name === 'length' && isSet(owner) ? owner.size : undefined;
  }
  if (typeof value === 'function' || (name in Object.prototype && !isDefinedBy(owner, name))) return undefined;
  assertSettled(value);
  return value;
}

function isDefinedBy(owner: NonNullable<unknown> | null, name: string): boolean {
  if (owner === null || owner === Object.prototype) return false;
  return Object.hasOwn(owner, name) || isDefinedBy(Object.getPrototypeOf(owner), name);
}

/** The queries of an ORM are not always real promises, so any object with `then` counts. */
function assertSettled(value: unknown): void {
  if (typeof value === 'object' && value !== null && 'then' in value && typeof value.then === 'function')
    throw new ContextFault('the context or one of its attributes is a promise: await it');
}

/** Returns the value that a rule sees: a text for a bigint or an id such as an ObjectId, and a list for a Set. @throws ContextFault */
export function plainOf(given: unknown): unknown {
  if (typeof given === 'bigint') return `${given}`;
  if (typeof given !== 'object' || given === null) return given;
  if (Array.isArray(given)) return given.some(needsConversion) ? Array.from(given, plainOf) : given;
  assertSettled(given);
  if (isSet(given)) return Array.from(given, plainOf);
  if (!('toJSON' in given) || typeof given.toJSON !== 'function' || isDate(given)) return given;
  const json: unknown = given.toJSON();
  return typeof json === 'string' ? json : given;
}

/** Returns the value that `<` and `>` see. As text, a bigint or a decimal object for 9 would be more than one for 10. */
export function amountOf(given: unknown): unknown {
  const plain = plainOf(given);
  return plain !== given && typeof plain === 'string' && /^-?\d+(\.\d+)?(e[+-]\d+)?$/.test(plain) ? Number(plain) : plain;
}

function needsConversion(item: unknown): boolean {
  return typeof item === 'object' || typeof item === 'bigint';
}

/**
 * Returns the text by which an id is put into a bucket. An object's own text counts first, so that it keeps its bucket.
 *
 * @param toText - the conversion of the operator that needs the text
 * @throws ContextFault if the text would be the same for all objects
 */
export function idTextOf(given: unknown, toText: (value: unknown) => string): string {
  if (hasText(given, toText)) return toText(given);
  const plain = plainOf(given);
  if (hasText(plain, toText)) return toText(plain);
  throw new ContextFault('its rule fractional splits by an object: pass its id, or split by an attribute such as company.id');
}

function hasText(value: unknown, toText: (value: unknown) => string): boolean {
  if (typeof value !== 'object' || value === null) return true;
  if (Array.isArray(value)) return value.every((item) => hasText(item, toText));
  return 'toString' in value && !toText(value).startsWith('[object ');
}
