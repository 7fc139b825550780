/** The operators that flagd adds to JsonLogic. Each prepares the constant parts of its rule once. */

import { isDate } from 'node:util/types';
import { coerce, parse, type SemVer } from 'semver';
import { bucketsFault } from '../definition/fractional.ts';
import { operationsIn } from '../definition/rule.ts';
import { givenAt, idTextOf, memberOf, plainOf } from './attributes.ts';
import { BucketHash } from './bucket-hash.ts';

/** Gets the values of its arguments. */
export type Operator = (given: readonly unknown[], context: object) => unknown;

/** Flag whose rule is being evaluated. Operators get it at run time, because flags share the code of an evaluator. */
export class Subject {
  readonly name: string;
  readonly isCbor: boolean;
  /** Hash of what comes before a `targetingKey`. */
  readonly start: BucketHash;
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
    this.start = isCbor ? new BucketHash().add('\x82').addCbor(name) : new BucketHash().add(name);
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

/** Recently seen texts. The library takes a microsecond to parse a version, and nine to refuse one. */
const versions = new Map<string, SemVer | null>();
const versionsMax = 1_000;
/** Longest version that the library accepts, with a `v` before it. */
const versionCharactersMax = 257;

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
    const test = comparisons.get(String(given[1]));
    if (given.length === 3 && one !== null && other !== null && test !== undefined) {
      subject.versionMisses = Number.NEGATIVE_INFINITY;
      return test(one, other);
    }
    if (!given.some((part) => (part ?? '') === '')) subject.onFault('its rule sem_ver got a value that is not a version such as 2.1.0');
    else if (++subject.versionMisses === missesMax)
      subject.onFault('its rule sem_ver matches nobody, because no context has had the attribute that it compares');
    return null;
  };
}

function versionOf(given: unknown): SemVer | null {
  const whole = String(given);
  const known = versions.get(whole);
  if (known !== undefined) return known;
  const text = whole.replace(/^v/i, '');
  const version = /^\d+(?:\.\d+)?$/.test(text) ? coerce(text) : parse(text);
  if (versions.size >= versionsMax) versions.clear();
  if (whole.length <= versionCharactersMax) versions.set(whole, version);
  return version;
}

/** Id from `cat` with two parts, as `splitBy` writes it. Joining them would take as long as the rest of the evaluation. */
class TwoParts {
  readonly first: string;
  readonly second: string;

  constructor(first: string, second: string) {
    this.first = first;
    this.second = second;
  }
}

/** Converts a value as the engine's `cat` does. */
// biome-ignore lint/style/useTemplate: unlike a template, `+` prefers `valueOf`
export const joined = (value: unknown): string => '' + (value as string);

/** Stands for such a `cat` in the id of `fractional`. */
export const twoParts: Operator = (given) => new TwoParts(joined(given[0]), joined(given[1]));

/** Shares of a `fractional` rule. */
class Buckets {
  readonly #variants: readonly unknown[];
  /** Lowest hash that lies beyond each bucket. */
  readonly #ends: readonly number[];
  readonly #fault: string | undefined;

  constructor(given: readonly unknown[]) {
    this.#fault = bucketsFault(given, false);
    const all = this.#fault === undefined ? (given as readonly (readonly [unknown, number?])[]) : [];
    const buckets = all.every(([variant]) => ['string', 'number', 'boolean'].includes(typeof (variant ?? ''))) ? all : [];
    let sum = 0n;
    const sums = buckets.map(([, weight = 1]) => (sum += BigInt(Math.max(0, weight))));
    this.#variants = buckets.map(([variant]) => variant ?? null);
    // flagd puts a hash at the place `hash * sum >> 32`, which has too many digits for a number.
    this.#ends = sum === 0n ? [] : sums.map((upTo) => Number(((upTo << 32n) + sum - 1n) / sum));
  }

  variantOf(hash: number, { onFault }: Subject): unknown {
    if (this.#fault !== undefined) onFault(this.#fault);
    const ends = this.#ends;
    for (let at = 0; at < ends.length; at++) if (hash < (ends[at] as number)) return this.#variants[at];
    return null;
  }
}

interface Split {
  /** Rule of the id, to report the attributes that it never finds. */
  readonly id: unknown;
  /** Buckets without a rule in them. The operator then gets only the id, or nothing for the `targetingKey`. */
  readonly constant: readonly unknown[] | undefined;
  /** Called in place of choosing a bucket. */
  readonly refuse: (() => never) | undefined;
}

/** Returns `fractional`. */
export function split({ id, constant, refuse }: Split, subjectOf: () => Subject): Operator {
  const prepared = constant && new Buckets(constant);
  const parts = attributesIn(id).map((names) => ({ names, misses: 0 }));
  return (given, context) => {
    if (prepared === undefined && given.length === 0) return null;
    const subject = subjectOf();
    const [first] = given;
    const isFirstBucket = Array.isArray(first);
    const isImplicit = isFirstBucket || given.length === 0;
    const hash = isImplicit ? implicitHash(targetingKeyOf(context), subject) : explicitHash(first, subject);
    if (!isImplicit && first !== null) for (const part of parts) if (part.misses >= 0) checkPart(part, context, subject);
    if (hash === undefined) return null;
    refuse?.();
    if (prepared !== undefined && !isFirstBucket) return prepared.variantOf(hash, subject);
    return new Buckets([...given.slice(isImplicit ? 0 : 1), ...(constant ?? [])]).variantOf(hash, subject);
  };
}

/** Returns undefined for an empty id. A number counts as its text, so that 0 is a user too. */
function targetingKeyOf(context: object): unknown {
  const id = memberOf(context, 'targetingKey');
  return Number.isFinite(id) || typeof id === 'bigint' ? `${id}` : id || undefined;
}

function implicitHash(id: unknown, subject: Subject): number | undefined {
  if (isMissing(id, subject, 'a targetingKey')) return undefined;
  if (!subject.isCbor) return subject.start.copy().add(idTextOf(id, String)).result();
  const text = plainOf(id);
  if (typeof text === 'string') return subject.start.copy().addCbor(text).result();
  // Fails the evaluation for an object that has no text.
  idTextOf(text, String);
  subject.onFault('its rule fractional needs a targetingKey that is text or a number');
  return undefined;
}

function explicitHash(id: unknown, subject: Subject): number | undefined {
  if (isMissing(id, subject, 'the attribute that it splits by')) return undefined;
  if (id instanceof TwoParts)
    return (subject.isCbor ? new BucketHash().addCborText(id.first, id.second) : new BucketHash().add(id.first).add(id.second)).result();
  if (subject.isCbor) return new BucketHash().addCbor(isOpaque(id) ? idTextOf(plainOf(id), String) : id).result();
  const plain = plainOf(id);
  if (typeof plain !== 'object') return new BucketHash().add(`${plain as string}`).result();
  idTextOf(plain, String);
  subject.onFault('its rule fractional needs text or a number to split by');
  return undefined;
}

/** Returns whether CBOR, which encodes the fields of an object, would give the same bytes for all objects of its class. */
function isOpaque(id: unknown): boolean {
  return typeof id === 'object' && !Array.isArray(id) && Object.keys(id as object).length === 0 && !isDate(id);
}

function isMissing(id: unknown, subject: Subject, needed: string): boolean {
  if (id !== undefined && id !== null) subject.idMisses = Number.NEGATIVE_INFINITY;
  else if (++subject.idMisses === missesMax) subject.onFault(`its rule fractional reaches nobody, because no context has had ${needed}`);
  return id === undefined || id === null;
}

/** Reports a part of an id that no context has had, because `cat` silently builds an id without it. */
function checkPart(part: { readonly names: readonly string[]; misses: number }, context: object, { onFault }: Subject): void {
  if (part.names.some((name) => (givenAt(context, name.split('.')) ?? '') !== '')) part.misses = -1;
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
