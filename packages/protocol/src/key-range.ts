/**
 * Ranges of keys, in the form of the wire and as intervals.
 *
 * Keys are bytes in bytewise order, in which a prefix comes before its extensions. On the wire a range is a pair (key,
 * rangeEnd). Two values of rangeEnd have a special meaning: empty selects the single key, and one zero byte means that
 * the range has no end.
 */

const noBytes: Uint8Array = new Uint8Array(0);
const zeroByte: Uint8Array = new Uint8Array([0]);

/**
 * Compares two keys bytewise. Negative if `a` comes first, 0 if they are equal, positive if `b` comes first.
 *
 * @public
 */
export function compareBytes(a: Uint8Array, b: Uint8Array): number {
  const length = Math.min(a.length, b.length);
  for (let at = 0; at < length; at++) {
    const difference = (a[at] as number) - (b[at] as number);
    if (difference !== 0) return difference;
  }
  return a.length - b.length;
}

/**
 * Returns the rangeEnd that, with `prefix` as the key, selects all keys that start with it.
 *
 * An empty prefix, or one of 0xff bytes only, has no upper bound: the result is then `"\0"`. With an empty prefix the key
 * must be `"\0"` too, see {@link allKeys}.
 *
 * @public
 */
export function prefixEnd(prefix: Uint8Array): Uint8Array {
  let length = prefix.length;
  while (length > 0 && prefix[length - 1] === 0xff) length--;
  if (length === 0) return zeroByte.slice();
  // Not `prefix.slice`: that of a Buffer returns a view, and changing it would change the caller's prefix.
  const end = new Uint8Array(length === prefix.length ? prefix : prefix.subarray(0, length));
  end[length - 1] = (end[length - 1] as number) + 1;
  return end;
}

/**
 * Returns the range of all keys. Creates new arrays for each call, because callers may modify them.
 *
 * @public
 */
export function allKeys(): { key: Uint8Array; rangeEnd: Uint8Array } {
  return { key: zeroByte.slice(), rangeEnd: zeroByte.slice() };
}

/**
 * A range of keys as a half-open interval [start, end).
 *
 * The original key and rangeEnd are kept unchanged, and {@link start} and {@link end} select exactly the same keys. This
 * matters for permission checks: if (key, empty) became (key, "\0"), a user allowed to read one key could read all keys
 * after it.
 *
 * Invariant: the interval contains exactly the keys `k` with start <= k and, unless end is undefined, k < end.
 *
 * @example
 * ```ts
 * const pods = KeyRange.fromWire(key('/pods/'), prefixEnd(key('/pods/')));
 * pods.contains(key('/pods/a')); // true
 * ```
 * @public
 */
export class KeyRange {
  /** The key of the wire form. */
  readonly key: Uint8Array;
  /** The rangeEnd of the wire form. */
  readonly rangeEnd: Uint8Array;
  /** Lowest key in the range. */
  readonly start: Uint8Array;
  /** Lowest key after the range. Undefined if the range has no end. */
  readonly end: Uint8Array | undefined;

  private constructor(key: Uint8Array, rangeEnd: Uint8Array, end: Uint8Array | undefined) {
    this.key = key;
    this.rangeEnd = rangeEnd;
    this.start = key;
    this.end = end;
  }

  /** Returns the range of a request. Keeps references to the given bytes, which must not change afterwards. */
  static fromWire(key: Uint8Array, rangeEnd: Uint8Array): KeyRange {
    if (rangeEnd.length === 0) return new KeyRange(key, rangeEnd, successor(key));
    const isOpen = rangeEnd.length === 1 && rangeEnd[0] === 0;
    return new KeyRange(key, rangeEnd, isOpen ? undefined : rangeEnd);
  }

  /** Returns the range of a single key. */
  static single(key: Uint8Array): KeyRange {
    return KeyRange.fromWire(key, noBytes);
  }

  /** Returns the range of all keys that start with `prefix`. */
  static prefix(prefix: Uint8Array): KeyRange {
    return prefix.length === 0 ? KeyRange.all() : KeyRange.fromWire(prefix, prefixEnd(prefix));
  }

  /** Returns the range of all keys. */
  static all(): KeyRange {
    const { key, rangeEnd } = allKeys();
    return KeyRange.fromWire(key, rangeEnd);
  }

  /** Whether the wire form selects a single key. False for a range that happens to contain one key. */
  get isSingle(): boolean {
    return this.rangeEnd.length === 0;
  }

  /** Whether the range can contain no key. */
  isEmpty(): boolean {
    return this.end !== undefined && compareBytes(this.start, this.end) >= 0;
  }

  contains(key: Uint8Array): boolean {
    return compareBytes(this.start, key) <= 0 && (this.end === undefined || compareBytes(key, this.end) < 0);
  }

  /** Whether this range contains every key of `other`. True for an empty `other`. */
  covers(other: KeyRange): boolean {
    if (other.isEmpty()) return true;
    if (compareBytes(this.start, other.start) > 0) return false;
    if (this.end === undefined) return true;
    return other.end !== undefined && compareBytes(other.end, this.end) <= 0;
  }

  /** Whether the ranges have a key in common. */
  overlaps(other: KeyRange): boolean {
    if (this.isEmpty() || other.isEmpty()) return false;
    return (
      (this.end === undefined || compareBytes(other.start, this.end) < 0) &&
      (other.end === undefined || compareBytes(this.start, other.end) < 0)
    );
  }
}

/** Returns the lowest key after `key`. */
function successor(key: Uint8Array): Uint8Array {
  const next = new Uint8Array(key.length + 1);
  next.set(key);
  return next;
}
