/** Rows of `log` in the form in which etcd stores history. Backups contain this form, and HashKV sums it. */

import type { Row } from '../storage/backend/backend.ts';
import { fieldsOf, isTombstone } from './key-value.ts';
import type { Position } from './row.ts';

const keyBytes = 17;
const separator = 0x5f;
const tombstoneMark = 0x74;

/** Returns etcd's key for a key of `log`: main, `_`, sub, and `t` for a deletion. */
export function etcdKey(position: Uint8Array, isDeletion: boolean): Uint8Array {
  const key = new Uint8Array(isDeletion ? keyBytes + 1 : keyBytes);
  for (let at = 0; at < position.length; at++) key[at < 8 ? at : at + 1] = position[at]!;
  key[8] = separator;
  if (isDeletion) key[keyBytes] = tombstoneMark;
  return key;
}

/** Converts a row of `log`, and shares the bytes of its value. etcd stores a deletion without its revision. */
export function etcdRow({ key, value }: Row): Row {
  const isDeletion = isTombstone(value);
  return { key: etcdKey(key, isDeletion), value: isDeletion ? value.subarray(0, fieldsOf(value).keyEnd) : value };
}

/** Reverses {@link etcdKey}. Returns undefined for other bytes, and for numbers that `log` and `past` cannot hold. */
export function readEtcdKey(key: Uint8Array): (Position & { readonly isDeletion: boolean }) | undefined {
  const isDeletion = key.length === keyBytes + 1 && key[keyBytes] === tombstoneMark;
  if ((key.length !== keyBytes && !isDeletion) || key[8] !== separator) return undefined;
  const view = new DataView(key.buffer, key.byteOffset);
  const main = Number(view.getBigUint64(0));
  if (!Number.isSafeInteger(main) || view.getUint32(9) !== 0) return undefined;
  return { main, sub: view.getUint32(13), isDeletion };
}
