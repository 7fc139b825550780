/** The operators that flagd adds to JsonLogic. Each prepares the constant parts of its rule once. */

import { isDate } from 'node:util/types';
import { encode } from 'cborg';
import { coerce, parse, type SemVer } from 'semver';
import { bucketsFault } from '../definition/fractional.ts';
import { operationsIn } from '../definition/rule.ts';

/** Gets the values of its arguments. */
export type Operator = (given: readonly unknown[], context: { readonly targetingKey?: unknown }) => unknown;

/** Flag whose rule is being evaluated. Operators get it at run time, because flags share the code of an evaluator. */
export class Subject {
  readonly name: string;
  readonly isCbor: boolean;
  /** Beginning of the text that is hashed for a `targetingKey`. */
  readonly prefix: string;
  readonly onFault: (reason: string) => void;
  /** Time of the evaluation, in seconds since 1970. Set only if the rule reads it. */
  seconds = 0;
  /** Evaluations that lacked the id, or the version. -Infinity once one has had it. */
  idMisses = 0;
  versionMisses = 0;

  constructor(name: string, isCbor: boolean, onFault: (reason: string) => void) {
    this.name = name;
    this.isCbor = isCbor;
    // 0x82 begins a list of two.
    this.prefix = isCbor ? `\x82${cborOf(name)}` : name;
    this.onFault = onFault;
  }
}

/** Number of evaluations without an attribute, and none with it, after which its name counts as misspelt. */
const missesMax = 100;

export function affixTest(method: 'startsWith' | 'endsWith'): Operator {
  return (given) => {
    const [text, affix] = given;
    if (given.length !== 2 || typeof text !== 'string' || typeof affix !== 'string') return null;
    return method === 'startsWith' ? text.startsWith(affix) : text.endsWith(affix);
  };
}

const comparisons = new Map<unknown, (one: SemVer, other: SemVer) => boolean>([
  ['=', (one, other) => one.compare(other) === 0],
  ['!=', (one, other) => one.compare(other) !== 0],
  ['<', (one, other) => one.compare(other) < 0],
  ['<=', (one, other) => one.compare(other) <= 0],
  ['>', (one, other) => one.compare(other) > 0],
  ['>=', (one, other) => one.compare(other) >= 0],
  ['^', (one, other) => one.major === other.major],
  ['~', (one, other) => one.major === other.major && one.minor === other.minor],
]);

/** Returns `sem_ver`, which reports the versions that it cannot compare. Single contexts without a version are normal. */
export function versionTest(args: readonly unknown[], subjectOf: () => Subject): Operator {
  const [left, , right] = args.map((part) => (typeof part === 'object' ? null : versionOf(part)));
  return (given) => {
    const subject = subjectOf();
    const one = left ?? versionOf(given[0]);
    const other = right ?? versionOf(given[2]);
    const compare = comparisons.get(String(given[1]));
    if (given.length === 3 && one !== null && other !== null && compare !== undefined) {
      subject.versionMisses = Number.NEGATIVE_INFINITY;
      return compare(one, other);
    }
    if (!given.some((part) => (part ?? '') === '')) subject.onFault('its rule sem_ver got a value that is not a version such as 2.1.0');
    else if (++subject.versionMisses === missesMax)
      subject.onFault('its rule sem_ver matches nobody, because no context has had the attribute that it compares');
    return null;
  };
}

function versionOf(given: unknown): SemVer | null {
  const text = String(given).replace(/^v/i, '');
  if (/^\d+(?:\.\d+)?$/.test(text)) return coerce(text);
  // The library takes microseconds to refuse a text.
  return text.includes('.') ? parse(text) : null;
}

/** Shares of a `fractional` rule. */
class Buckets {
  readonly #variants: readonly unknown[];
  /** Lowest hash that lies beyond each bucket. */
  readonly #ends: readonly number[];
  readonly #fault: string | undefined;

  constructor(given: readonly unknown[]) {
    this.#fault = bucketsFault(given, false);
    const all = this.#fault === undefined ? (given as readonly (readonly [unknown, number?])[]) : [];
    const buckets = all.some(([variant]) => Object(variant) === variant) ? [] : all;
    let sum = 0n;
    const sums = buckets.map(([, weight = 1]) => (sum += BigInt(Math.max(0, weight))));
    this.#variants = buckets.map(([variant]) => variant ?? null);
    // flagd puts a hash at the place `hash * sum >> 32`, which has too many digits for a number.
    this.#ends = sum === 0n ? [] : sums.map((upTo) => Number(((upTo << 32n) + sum - 1n) / sum));
  }

  variantOf(text: string, { onFault }: Subject): unknown {
    if (this.#fault !== undefined) onFault(this.#fault);
    const hash = hashOf(text);
    const ends = this.#ends;
    for (let at = 0; at < ends.length; at++) if (hash < (ends[at] as number)) return this.#variants[at];
    return null;
  }
}

/**
 * Returns `fractional`.
 *
 * @param id - rule of the id, to report the attributes that it never finds
 * @param constant - buckets without a rule in them. The operator then gets only the id, or nothing for the `targetingKey`.
 */
export function split(id: unknown, constant: readonly unknown[] | undefined, subjectOf: () => Subject): Operator {
  const prepared = constant && new Buckets(constant);
  const parts = attributesIn(id).map((names) => ({ names, misses: 0 }));
  return (given, context) => {
    if (prepared === undefined && given.length === 0) return null;
    const subject = subjectOf();
    const [first] = given;
    const isFirstBucket = Array.isArray(first);
    const isImplicit = isFirstBucket || given.length === 0;
    const text = isImplicit ? implicitText(context.targetingKey || undefined, subject) : explicitText(first, subject);
    if (!isImplicit && first !== null) for (const part of parts) if (part.misses >= 0) checkPart(part, context, subject);
    if (text === undefined) return null;
    if (prepared !== undefined && !isFirstBucket) return prepared.variantOf(text, subject);
    return new Buckets([...given.slice(isImplicit ? 0 : 1), ...(constant ?? [])]).variantOf(text, subject);
  };
}

function implicitText(id: unknown, subject: Subject): string | undefined {
  if (isMissing(id, subject, 'a targetingKey')) return undefined;
  if (!subject.isCbor) return `${subject.prefix}${id as string}`;
  return typeof id === 'string'
    ? subject.prefix + cborOf(id)
    : void subject.onFault('its rule fractional needs a targetingKey that is text');
}

function explicitText(id: unknown, subject: Subject): string | undefined {
  if (isMissing(id, subject, 'the attribute that it splits by')) return undefined;
  if (subject.isCbor) return cborOf(id);
  return typeof id === 'object' ? void subject.onFault('its rule fractional needs text or a number to split by') : `${id as string}`;
}

function isMissing(id: unknown, subject: Subject, needed: string): boolean {
  if (id !== undefined && id !== null) subject.idMisses = Number.NEGATIVE_INFINITY;
  else if (++subject.idMisses === missesMax) subject.onFault(`its rule fractional reaches nobody, because no context has had ${needed}`);
  return id === undefined || id === null;
}

/** Reports a part of an id that no context has had, because `cat` silently builds an id without it. */
function checkPart(part: { readonly names: readonly string[]; misses: number }, context: object, { onFault }: Subject): void {
  const attribute = (name: string): unknown => name.split('.').reduce<unknown>((inner, step) => Object(inner)[step], context);
  if (part.names.some((name) => (attribute(name) ?? '') !== '')) part.misses = -1;
  else if (++part.misses === missesMax)
    onFault(`its rule fractional puts different users into one bucket, because no context has had ${part.names.join(' or ')}`);
}

/** Returns the attributes that each part of an id reads. A part needs only one of its attributes. */
function attributesIn(id: unknown): readonly (readonly string[])[] {
  const operations = operationsIn(id);
  if (operations[0]?.[0] === 'cat') return operations[0][1].flatMap(attributesIn);
  const read = operations.flatMap(([operator, [name]]) => (operator === 'var' ? [name] : []));
  if (!read.every((name): name is string => typeof name === 'string' && name !== '')) return [];
  const names = read.filter((name) => !name.startsWith('$flagd.'));
  return names.length === 0 ? [] : [names];
}

/** Returns the CBOR of a value, with a character for each byte. Writes short texts itself, because the library takes a microsecond. */
function cborOf(value: unknown): string {
  if (typeof value !== 'string' || value.length > 255) return Buffer.from(encode(withIntegers(value))).toString('latin1');
  const bytes = /^[\0-\x7f]*$/.test(value) ? value : Buffer.from(value).toString('latin1');
  const { length } = bytes;
  if (length < 24) return String.fromCharCode(0x60 + length) + bytes;
  return (length < 256 ? String.fromCharCode(0x78, length) : String.fromCharCode(0x79, length >> 8, length & 0xff)) + bytes;
}

/** Prepares a value for CBOR. Other languages encode each whole number that fits in 64 bits as an integer. */
function withIntegers(value: unknown): unknown {
  if (typeof value === 'number') return Number.isInteger(value) && value >= -(2 ** 63) && value < 2 ** 64 ? BigInt(value) : value;
  if (typeof value !== 'object' || value === null) return value;
  if (Array.isArray(value)) return value.map(withIntegers);
  if (isDate(value)) return value.toJSON();
  return new Map(Object.entries(value).flatMap(([name, part]) => (part === undefined ? [] : [[name, withIntegers(part)]])));
}

/**
 * Returns the 32-bit MurmurHash3 of a text whose characters are bytes. Wider characters spill into their neighbours as in flagd-core, whose
 * buckets users must keep.
 */
function hashOf(text: string): number {
  const { length } = text;
  let hash = 0;
  let at = 0;
  for (; at + 4 <= length; at += 4) {
    const last = text.charCodeAt(at + 3);
    hash ^= scrambled(text.charCodeAt(at) ^ (text.charCodeAt(at + 1) << 8) ^ (text.charCodeAt(at + 2) << 16) ^ (last << 24) ^ (last >> 8));
    hash = (Math.imul((hash << 13) | (hash >>> 19), 5) + 0xe6546b64) | 0;
  }
  let rest = 0;
  for (let shift = 0; at < length; at++, shift += 8) rest ^= text.charCodeAt(at) << shift;
  if (rest > 0) hash ^= scrambled(rest);
  hash ^= length;
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
  return (hash ^ (hash >>> 16)) >>> 0;
}

function scrambled(block: number): number {
  const product = Math.imul(block, 0xcc9e2d51);
  return Math.imul((product << 15) | (product >>> 17), 0x1b873593);
}
