import { crc32 } from 'node:zlib';
import { allocateKey } from './slab.ts';

/** Compares byte strings in the order of every table: unsigned bytes from the front, and a prefix before the longer string. */
export function compareBytes(a: Uint8Array, b: Uint8Array): number {
  const length = Math.min(a.length, b.length);
  // A call into native code costs more than it saves for keys of ordinary length.
  if (length > loopBytesMax) return Buffer.compare(a, b);
  for (let i = 0; i < length; i++) {
    const difference = a[i]! - b[i]!;
    if (difference !== 0) return difference;
  }
  return a.length - b.length;
}

const loopBytesMax = 64;

/** Returns the number of leading bytes that are equal in both. */
export function sharedBytes(a: Uint8Array, b: Uint8Array): number {
  const most = Math.min(a.length, b.length);
  let at = 0;
  while (at < most && a[at] === b[at]) at++;
  return at;
}

/** Returns the smallest byte string above `key`. */
export function successor(key: Uint8Array): Uint8Array {
  const next = new Uint8Array(key.length + 1);
  next.set(key);
  return next;
}

/** Returns a key as latin1 text, with one code unit per byte. Such texts have the order of their keys. */
export function textOf(key: Uint8Array): string {
  const { length } = key;
  if (length > loopBytesMax) return Buffer.prototype.latin1Slice.call(key, 0, length);
  // A short array may lie in V8's heap. Newer versions of Node move it out for a native call, which costs more than this copy.
  for (let at = 0; at < length; at++) scratch[at] = key[at]!;
  return Buffer.prototype.latin1Slice.call(scratch, 0, length);
}

const scratch = Buffer.allocUnsafeSlow(loopBytesMax);

/** Reverses {@link textOf}. */
export function bytesOfText(text: string): Uint8Array {
  const bytes = allocateKey(text.length);
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at);
  return bytes;
}

/** Reads 4 bytes, little endian, as a signed number. */
export function readInt32(bytes: Uint8Array, at: number): number {
  return bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24);
}

/** Returns zlib's CRC-32 as a signed number. */
export function checksumOf(bytes: Uint8Array): number {
  if (bytes.length > loopBytesMax) return crc32(bytes) | 0;
  let sum = -1;
  for (let at = 0; at < bytes.length; at++) sum = crcTable[(sum ^ bytes[at]!) & 0xff]! ^ (sum >>> 8);
  return ~sum;
}

const crcTable = Int32Array.from({ length: 256 }, (_, byte) => ~crc32(Uint8Array.of(byte), 0xffffffff));

/** Returns a hash of 32 bits, several times as quickly as {@link checksumOf}. Stored sums depend on it, so it must never change. */
export function hashOfBytes(bytes: Uint8Array, seed = 0, start = 0, end: number = bytes.length): number {
  let hash = mixed(seed ^ (end - start));
  let at = start;
  for (; at + 4 <= end; at += 4) hash = mixed(hash ^ readInt32(bytes, at));
  for (; at < end; at++) hash = mixed(hash ^ bytes[at]!);
  return hash;
}

/** Spreads each bit over the others. It never maps two numbers to one, so a single flipped bit always changes a hash. */
export function mixed(value: number): number {
  const product = Math.imul(value ^ (value >>> 16), 0x9e3779b1);
  return product ^ (product >>> 15);
}
