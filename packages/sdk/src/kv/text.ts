import { types } from 'node:util';
import { numberOrType, typeOf } from '@conclave/wire';
import { type ConclaveError, invalidArgument } from '../errors/conclave-error.ts';

/**
 * Key as an argument. Text is sent as UTF-8. Numbers, which only JavaScript code can pass, are converted to text; other types are
 * rejected with `invalid-argument`.
 */
export type Key = string | Uint8Array;

/** Value as an argument, with the same rules as {@link Key}. */
export type Value = string | Uint8Array;

/** Revision, version or id as an argument. Results always contain `bigint`. */
export type Integer = bigint | number;

export const noBytes: Uint8Array = new Uint8Array(0);

/**
 * Converts a key to bytes. Accepts numbers, because JavaScript code passes them and they have only one text form. Rejects
 * everything else, which would be encoded as empty.
 */
export function toBytes(given: Key, what = 'a key'): Uint8Array {
  return typeof given === 'string' ? Buffer.from(given, 'utf8') : isBytes(given) ? given : numberToBytes(given, what);
}

/** Converts the value of `key` to bytes, by the same rules. */
export function toValueBytes(value: Value, key: Key): Uint8Array {
  if (typeof value === 'string') return Buffer.from(value, 'utf8');
  return isBytes(value) ? value : numberToBytes(value, `the value of ${isBytes(key) ? toText(key) : key}`);
}

/** Copies a key or a value that is sent after its call has returned, when the caller may reuse its bytes. */
export function copyOfBytes<Given>(given: Given): Given {
  return isBytes(given) ? (Buffer.from(given) as Given) : given;
}

/**
 * Copies bytes that live long into memory of their own. Small Buffers, such as those of {@link toBytes} and of responses, share a block
 * of Node's pool, and keep all its 64 KiB alive. A Buffer stays a Buffer.
 */
export function ownBytes(bytes: Uint8Array): Uint8Array {
  return Uint8Array.prototype.slice.call(bytes);
}

/** Copies the bytes in a key, a range or an operation, as {@link copyOfBytes} does. */
export function copyOf<Given>(given: Given): Given {
  if (isBytes(given)) return copyOfBytes(given);
  if (Array.isArray(given)) return given.map(copyOf) as Given;
  // A lease stays the same object, because each attempt asks it whether it is still held.
  if (typeof given !== 'object' || given === null || 'assertHeld' in given) return given;
  if (given.constructor !== Object && !('kind' in given)) return given;
  return Object.fromEntries(
    Object.entries(given).map(([name, part]) => [name, name === 'value' ? copyOfBytes(part) : copyOf(part)]),
  ) as Given;
}

/** Returns whether `given` is a Uint8Array, also of another realm: test runners and plugins have their own. */
export function isBytes(given: unknown): given is Uint8Array {
  return types.isUint8Array(given);
}

/** Rejects everything that is not a string, for fields that are sent as text. */
export function assertText(given: unknown, what: string): asserts given is string {
  if (typeof given !== 'string') throw invalidArgument(`${what} must be text, not ${typeOf(given)}`);
}

/** Checks a duration. Tests for an object first, because comparing a Temporal value throws a TypeError. */
export function assertAtLeast(name: string, value: number, min: number): void {
  if (Object(value) === value || !(value >= min)) throw invalidArgument(`${name} must be ${min} or more, not ${numberOrType(value)}`);
}

/** Checks the TTL of a lease or a marker. */
export function assertTtl(ttlSeconds: number): void {
  if (Number.isSafeInteger(ttlSeconds) && ttlSeconds >= 1) return;
  throw invalidArgument(`ttlSeconds must be an integer of 1 or more, not ${numberOrType(ttlSeconds)}`);
}

/** Returns the error for a value that is neither text nor bytes. Contains only its type: values do not belong in logs. */
export function notBytes(given: unknown, what: string): ConclaveError<'invalid-argument'> {
  return invalidArgument(`${what} must be text or bytes, not ${typeOf(given)}${remedyFor(given)}`);
}

function numberToBytes(given: unknown, what: string): Uint8Array {
  if (typeof given === 'bigint' || (typeof given === 'number' && Number.isFinite(given))) return Buffer.from(String(given), 'utf8');
  throw notBytes(given, what);
}

function remedyFor(given: unknown): string {
  if (types.isPromise(given)) return ': await it first';
  if (types.isAnyArrayBuffer(given)) return ': wrap it in a Uint8Array';
  if (ArrayBuffer.isView(given)) return ': wrap its buffer in a Uint8Array';
  return typeof given === 'object' && given !== null ? ': convert it to text first, for example with JSON.stringify' : '';
}

export function toText(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('utf8');
}

/** Returns bytes as a string with one character per byte, to compare or to use as a map key. */
export function idOf(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1');
}

/** Returns the bytes of an {@link idOf}. */
export function bytesOf(id: string): Uint8Array {
  return new Uint8Array(Buffer.from(id, 'latin1'));
}

export function concatBytes(head: Uint8Array, tail: Uint8Array): Uint8Array {
  const joined = new Uint8Array(head.length + tail.length);
  joined.set(head);
  joined.set(tail, head.length);
  return joined;
}

/** Converts a value to a counter for the wire: an exact number of 0 or more. */
export function toCounter(value: Integer, name: string): number {
  const counter = isBlank(value) ? Number.NaN : Number(value);
  if (!Number.isSafeInteger(counter) || counter < 0)
    throw invalidArgument(`${name} must be an integer from 0 to 2^53-1, not ${isBlank(value) ? typeOf(value) : value}`);
  return counter;
}

/**
 * Returns whether JavaScript would convert this to a number although it is none: an unset variable is not revision 0, and `true`
 * is not revision 1.
 */
function isBlank(value: unknown): boolean {
  return typeof value === 'string' ? value.trim() === '' : typeof value === 'boolean' || (typeof value === 'object' && value !== null);
}

/** Converts a value to an id for the wire: any signed 64-bit integer. */
export function toId(value: Integer, name: string): bigint {
  if (typeof value === 'number' && !Number.isSafeInteger(value)) throw invalidArgument(`${name} must be a bigint: ${value} is not exact`);
  const id = integerOf(value, name);
  if (BigInt.asIntN(64, id) !== id) throw invalidArgument(`${name} must fit into 64 bits: ${value} does not`);
  return id;
}

/** Converts a value to a bigint. */
export function integerOf(value: Integer, name: string): bigint {
  try {
    if (!isBlank(value)) return BigInt(value);
  } catch {
    // Reported below.
  }
  throw invalidArgument(`${name} must be a bigint, not ${typeOf(value)}`);
}
