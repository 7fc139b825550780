import { type KeyRange, prefix, type Target } from '@conclave/sdk';

/**
 * Returns whether the keys of a permission are one key, a prefix or another range. The store does not tell a prefix from a range.
 * For the command `conclave`.
 *
 * @hidden
 * @example
 * ```ts
 * import { scopeOf } from '@conclave/recipes/internal';
 *
 * console.log(scopeOf('cart').scope); // key
 * ```
 */
export function scopeOf(target: Target): {
  readonly scope: 'key' | 'prefix' | 'range';
  readonly start: Uint8Array;
  readonly end?: Uint8Array | undefined;
} {
  if (typeof target === 'string' || ArrayBuffer.isView(target)) return { scope: 'key', start: Buffer.from(target) };
  const { start, end } = target as KeyRange;
  const prefixEnd = prefix(start).end;
  const isPrefix = prefixEnd === undefined || end === undefined ? prefixEnd === end : Buffer.compare(end, prefixEnd) === 0;
  return { scope: isPrefix ? 'prefix' : 'range', start, end };
}
