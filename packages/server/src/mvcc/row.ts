/**
 * Keys of the rows in the tables `log` and `past`. Their byte order is the order that reads need: `log` by revision, `past` by
 * key and then from the newest version of a key to its oldest.
 */

import { allocate, allocateKey } from '../storage/backend/slab.ts';

const two32 = 4294967296;

/** Position of a change in history: its revision, and its number within the revision, from 0. */
export interface Position {
  readonly main: number;
  readonly sub: number;
}

const positionSize = 16;

/** Returns the key of a row in `log`: main and sub, 8 bytes big endian each. Overwrites `bytes` from `at` on if they are given. */
export function logKey(main: number, sub: number, bytes: Uint8Array = new Uint8Array(positionSize), at = 0): Uint8Array {
  put64(bytes, at, main);
  put64(bytes, at + 8, sub);
  return bytes;
}

export function readLogKey(bytes: Uint8Array): Position {
  return { main: get64(bytes, 0), sub: get64(bytes, 8) };
}

// In these rows, a zero byte of the key is followed by 0xff, and two zero bytes end the key. So a key sorts before its
// extensions, and all rows of a key are adjacent, whatever bytes follow.
const afterZero = 0xff;

/** Returns the prefix of all rows of `key` in `past`. No row of another key has it. */
export function pastPrefix(key: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(escapedSize(key) + 2);
  putEscaped(bytes, key);
  return bytes;
}

/** Returns the lowest row in `past` of the keys that are not below `key`. */
export function pastStart(key: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(escapedSize(key));
  putEscaped(bytes, key);
  return bytes;
}

/** Returns the key of the row in `past` for the version written at `main`. Newer versions of a key sort before older ones. */
export function pastKey(key: Uint8Array, main: number): Uint8Array {
  const size = escapedSize(key);
  const bytes = allocateKey(size + 2 + 8);
  if (size === key.length) bytes.set(key);
  else putEscaped(bytes, key);
  putInverted(bytes, size + 2, main);
  return bytes;
}

/** Returns the position in `past` at which the versions of `prefix` at or before `main` begin, newest first. */
export function pastAt(prefix: Uint8Array, main: number): Uint8Array {
  const bytes = new Uint8Array(prefix.length + 8);
  bytes.set(prefix);
  putInverted(bytes, prefix.length, main);
  return bytes;
}

/** Returns the lowest bytes above every row that begins with `prefix`. */
export function pastAfter(prefix: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(prefix);
  bytes[bytes.length - 1] = 1;
  return bytes;
}

/** Returns true if a row of `past` belongs to the key of a prefix, which is the first `length` bytes of `prefix`. */
export function isPastOf(row: Uint8Array, prefix: Uint8Array, length: number = prefix.length): boolean {
  if (row.length !== length + 8) return false;
  for (let at = length - 1; at >= 0; at--) if (row[at] !== prefix[at]) return false;
  return true;
}

/** Compares the key of a row in `past` with a key, like `compareBytes`. */
export function comparePastKey(row: Uint8Array, key: Uint8Array): number {
  const end = row.length - 10;
  const { length } = key;
  let matched = 0;
  for (let at = 0; at < end; at++) {
    if (matched === length) return 1;
    const byte = row[at]!;
    const difference = byte - key[matched++]!;
    if (difference !== 0) return difference;
    if (byte === 0) at++;
  }
  return matched - length;
}

export function pastPrefixOf(row: Uint8Array): Uint8Array {
  return row.subarray(0, row.length - 8);
}

/** Returns the revision of a row in `past`. */
export function pastMainOf(row: Uint8Array): number {
  const at = row.length - 8;
  return (~get32(row, at) >>> 0) * two32 + (~get32(row, at + 4) >>> 0);
}

/** Returns the key from which a prefix was made. */
export function keyOfPrefix(prefix: Uint8Array): Uint8Array {
  // A view of an array in V8's heap would move it out, at several times the cost of the rest.
  const bytes = allocate(prefix.length - 2);
  let length = 0;
  for (let at = 0; at < prefix.length - 2; at++) {
    bytes[length++] = prefix[at] as number;
    if (prefix[at] === 0) at++;
  }
  return length === bytes.length ? bytes : bytes.subarray(0, length);
}

/**
 * Returns the value of a row in `past`: the sub-revision, and whether it is a deletion. Common values
 * are shared and must not be changed.
 */
export function pastValue(sub: number, tombstone: boolean): Uint8Array {
  return sub === 0 ? (tombstone ? firstDeletion : firstPut) : newPastValue(sub, tombstone);
}

const firstPut = newPastValue(0, false);
const firstDeletion = newPastValue(0, true);

function newPastValue(sub: number, tombstone: boolean): Uint8Array {
  const bytes = new Uint8Array(5);
  bytes[0] = tombstone ? 1 : 0;
  put32(bytes, 1, sub);
  return bytes;
}

export function isPastTombstone(value: Uint8Array): boolean {
  return value[0] === 1;
}

export function pastSubOf(value: Uint8Array): number {
  return get32(value, 1);
}

function escapedSize(key: Uint8Array): number {
  let size = key.length;
  for (let at = 0; at < key.length; at++) if (key[at] === 0) size++;
  return size;
}

function putEscaped(bytes: Uint8Array, key: Uint8Array): void {
  let to = 0;
  for (let at = 0; at < key.length; at++) {
    const byte = key[at] as number;
    bytes[to++] = byte;
    if (byte === 0) bytes[to++] = afterZero;
  }
}

function putInverted(bytes: Uint8Array, at: number, main: number): void {
  put32(bytes, at, ~Math.floor(main / two32));
  put32(bytes, at + 4, ~main);
}

function put64(bytes: Uint8Array, at: number, value: number): void {
  put32(bytes, at, Math.floor(value / two32));
  put32(bytes, at + 4, value);
}

function get64(bytes: Uint8Array, at: number): number {
  return get32(bytes, at) * two32 + get32(bytes, at + 4);
}

function put32(bytes: Uint8Array, at: number, value: number): void {
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}

function get32(bytes: Uint8Array, at: number): number {
  return (
    (((bytes[at] as number) << 24) | ((bytes[at + 1] as number) << 16) | ((bytes[at + 2] as number) << 8) | (bytes[at + 3] as number)) >>> 0
  );
}
