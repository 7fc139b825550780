import { prefixEnd } from '@conclave/protocol';
import { typeOf } from '@conclave/wire';
import { invalidArgument } from '../errors/conclave-error.ts';
import { concatBytes, isBytes, type Key, noBytes, ownBytes, toBytes } from './text.ts';

/**
 * Range of keys, from `start` up to but not including `end`. Created by {@link prefix}, {@link range}, {@link fromKey} and {@link
 * allKeys}.
 */
export interface KeyRange {
  readonly kind: 'range';
  /** First key of the range; empty: no lower bound. */
  readonly start: Uint8Array;
  /** First key after the range; undefined: no upper bound. */
  readonly end: Uint8Array | undefined;
}

/** A single key or a range of keys. */
export type Target = Key | KeyRange;

/**
 * Selects every key that starts with `text`.
 *
 * @example
 * ```ts
 * const { kvs } = await client.list(prefix('config/'));
 * ```
 */
export function prefix(text: Key): KeyRange {
  const start = ownBytes(toBytes(text, 'a prefix'));
  const end = endOf(start);
  return { kind: 'range', start, end: isOpen(end) ? undefined : end };
}

/**
 * Selects every key from `start` up to but not including `end`, in byte order.
 *
 * @example
 * ```ts
 * const { kvs } = await client.list(range('2026-11-01', '2026-12-01')); // all of November
 * ```
 */
export function range(start: Key, end: Key): KeyRange {
  const bound = toBytes(end);
  if (bound.length === 0 || isOpen(bound)) throw invalidArgument('a range needs a non-empty end; for a range without an end, use fromKey');
  return { kind: 'range', start: ownBytes(toBytes(start)), end: ownBytes(bound) };
}

/**
 * Selects every key from `start` on.
 *
 * @example
 * ```ts
 * const { kvs } = await client.list(fromKey('users/m'), { limit: 10 }); // the next ten
 * ```
 */
export function fromKey(start: Key): KeyRange {
  return { kind: 'range', start: ownBytes(toBytes(start)), end: undefined };
}

/**
 * Selects every key; in a namespace, every key of that namespace.
 *
 * @example
 * ```ts
 * const { count } = await client.list(allKeys(), { countOnly: true });
 * ```
 */
export function allKeys(): KeyRange {
  return { kind: 'range', start: noBytes, end: undefined };
}

/**
 * Returns the first key after all keys with this prefix. Works on a copy: `prefixEnd` modifies a slice, and slices of a Buffer
 * share its memory.
 */
function endOf(prefix: Uint8Array): Uint8Array {
  return prefixEnd(prefix);
}

function isKeyRange(target: Target): target is KeyRange {
  if (typeof target !== 'object' || isBytes(target)) return false;
  if (isBytes(target?.start) && (target.end === undefined || isBytes(target.end))) return true;
  throw invalidArgument(`expected a key, or a range created by prefix() or allKeys(), not ${typeOf(target)}`);
}

/** Range in wire format. */
export interface WireRange {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
}

// On the wire, a single zero byte is the lowest possible key. As the end of a range, it means no upper bound.
const zero: Uint8Array = new Uint8Array([0]);

function isOpen(end: Uint8Array): boolean {
  return end.length === 1 && end[0] === 0;
}

/**
 * Prefix that a namespace adds to keys in requests and removes from keys in responses. Empty for a client without a namespace.
 */
export class KeyPrefix {
  readonly bytes: Uint8Array;

  constructor(bytes: Uint8Array) {
    this.bytes = bytes;
  }

  /** Returns the prefix of the namespace `key` within this one. */
  append(key: Key): KeyPrefix {
    return new KeyPrefix(concatBytes(this.bytes, toBytes(key, 'the prefix of a namespace')));
  }

  key(key: Key): Uint8Array {
    const bytes = toBytes(key);
    if (bytes.length === 0) throw invalidArgument('a key must not be empty');
    return this.bytes.length === 0 ? bytes : this.#before(bytes);
  }

  range(target: Target): WireRange {
    if (!isKeyRange(target)) return { key: this.key(target), rangeEnd: noBytes };
    const { start, end } = target;
    if (this.bytes.length === 0) return { key: start.length === 0 ? zero : start, rangeEnd: end ?? zero };
    return { key: this.#before(start), rangeEnd: end === undefined ? endOf(this.bytes) : this.#before(end) };
  }

  /** Returns a range to keep, as a watch does. */
  lastingRange(target: Target): WireRange {
    const { key, rangeEnd } = this.range(target);
    return { key: ownBytes(key), rangeEnd: rangeEnd.length === 0 ? noBytes : ownBytes(rangeEnd) };
  }

  /** Uses Node's pool of buffers, because memory of its own for each key of a request is slow. */
  #before(key: Uint8Array): Uint8Array {
    const joined = Buffer.allocUnsafe(this.bytes.length + key.length);
    joined.set(this.bytes);
    joined.set(key, this.bytes.length);
    return joined;
  }

  /** Removes the prefix from a stored key. */
  strip(key: Uint8Array): Uint8Array {
    return this.bytes.length === 0 ? key : key.subarray(this.bytes.length);
  }

  /** Returns whether a stored key belongs to the namespace. */
  covers(key: Uint8Array): boolean {
    return this.bytes.every((byte, at) => key[at] === byte);
  }
}

/** Empty prefix, for keys as they are stored. */
export const wholeStore: KeyPrefix = new KeyPrefix(noBytes);
