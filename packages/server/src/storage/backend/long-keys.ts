import { hash } from 'node:crypto';
import { readInt32 } from './bytes.ts';

/**
 * LMDB takes keys of up to 1,978 bytes, while etcd has no limit. A key longer than {@link plainKeyBytesMax} is
 * stored as a shorter _filed key_:
 *
 *     first 1,945 bytes of the key · SHA-256 of the whole key (32 bytes) · slot (1 byte)
 *
 * The whole key is stored before the value. A filed key is always longer than a plain one, so its length distinguishes it. Filed
 * keys with the same first bytes are stored in the order of their digests. Reads take the true order from the catalog.
 *
 * Keys with the same digest, should they ever occur, each take the lowest free slot.
 */
export const plainKeyBytesMax = 1945;

const digestBytes = 32;

/** The longest key that LMDB takes. Filed keys have exactly this length. */
export const filedKeyBytes: number = plainKeyBytesMax + digestBytes + 1;

/** Reduces a long key to 32 bytes. A parameter only so that tests can make keys collide. */
export type Digest = (key: Uint8Array) => Uint8Array;

export const sha256: Digest = (key) => hash('sha256', key, 'buffer');

/** Returns the filed form of a long key, with slot 0. */
export function filedKey(key: Uint8Array, digest: Digest): Uint8Array {
  const filed = new Uint8Array(filedKeyBytes);
  filed.set(key.subarray(0, plainKeyBytesMax));
  filed.set(digest(key), plainKeyBytesMax);
  return filed;
}

export function isFiled(storedKey: Uint8Array): boolean {
  return storedKey.length > plainKeyBytesMax;
}

export function isLong(key: Uint8Array): boolean {
  return key.length > plainKeyBytesMax;
}

/** Splits the data stored under a filed key: length of the whole key (4 bytes, little endian), the whole key, the value. */
export function unfile(stored: Uint8Array): { readonly key: Uint8Array; readonly value: Uint8Array } {
  const length = readInt32(stored, 0);
  return { key: stored.subarray(4, 4 + length), value: stored.subarray(4 + length) };
}
