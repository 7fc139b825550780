import { createHash } from 'node:crypto';

/**
 * LMDB takes keys of up to 1,978 bytes, while etcd has no limit. A key longer than {@link plainKeyBytesMax} is
 * stored as a shorter _filed key_:
 *
 *     first 1,945 bytes of the key · SHA-256 of the whole key (32 bytes) · slot (1 byte)
 *
 * The whole key is stored before the value. A filed key is always longer than a plain one, so its length distinguishes it. The
 * first 1,945 bytes put two rows in the right order, unless both are filed under the same prefix. Such rows form a bucket: they
 * are adjacent, in the order of their digests, and a reader must sort them by their whole keys. A plain key that equals the
 * prefix comes right before the bucket, which is its correct place.
 *
 * Keys with the same digest, should they ever occur, each take the lowest free slot.
 */
export const plainKeyBytesMax = 1945;

const digestBytes = 32;

/** The longest key that LMDB takes. Filed keys have exactly this length. */
export const filedKeyBytes: number = plainKeyBytesMax + digestBytes + 1;

/** Reduces a long key to 32 bytes. A parameter only so that tests can make keys collide. */
export type Digest = (key: Uint8Array) => Uint8Array;

export const sha256: Digest = (key) => createHash('sha256').update(key).digest();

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

/** Returns true if two filed keys belong to the same bucket. */
export function isSameBucket(a: Uint8Array, b: Uint8Array): boolean {
  return Buffer.compare(a.subarray(0, plainKeyBytesMax), b.subarray(0, plainKeyBytesMax)) === 0;
}

/** Returns true if a read in batches should not stop between two keys: its next scan would read their whole bucket again. */
export function continuesBucket(previous: Uint8Array, key: Uint8Array): boolean {
  return isLong(key) && isSameBucket(previous, key);
}

/** Splits the data stored under a filed key: length of the whole key (4 bytes, little endian), the whole key, the value. */
export function unfile(stored: Uint8Array): { readonly key: Uint8Array; readonly value: Uint8Array } {
  const length = stored[0]! | (stored[1]! << 8) | (stored[2]! << 16) | (stored[3]! << 24);
  return { key: stored.subarray(4, 4 + length), value: stored.subarray(4 + length) };
}
