import { hash } from 'node:crypto';
import { invalidArgument } from '../core/errors.ts';

/** Names of the items of a group, or their number: 3 stands for `'0'`, `'1'` and `'2'`. */
export type ShardItems = readonly string[] | number;

/** Items as one member lists them. */
export interface ItemList {
  readonly items: ReadonlySet<string>;
  /** Sorted items as JSON. */
  readonly text: string;
  /** Equal for equal sets of items. */
  readonly digest: string;
}

const itemsMax = 50_000;
const itemBytesMax = 512;
/** Below the 1.5 MiB that etcd accepts in a request. */
const textBytesMax = 1_024 * 1_024;

/** @throws ConclaveError `invalid-argument` */
export function toItemList(given: ShardItems): ItemList {
  const count = Array.isArray(given) ? given.length : given;
  if (typeof count !== 'number' || !Number.isInteger(count) || count < 0) {
    const found = typeof given === 'number' ? given : given === null ? 'null' : typeof given;
    throw invalidArgument(`the items of a group must be an array of strings or a whole number from 0, not ${found}`);
  }
  if (count > itemsMax)
    throw invalidArgument(`a group has at most ${itemsMax} items, not ${count}: share a number of buckets, and hash your items to them`);
  const names = typeof given === 'number' ? Array.from({ length: given }, (_, at) => `${at}`) : given;
  const items = new Set<string>();
  for (const item of names) {
    assertItem(item);
    if (items.has(item)) throw invalidArgument(`the item ${JSON.stringify(item)} is listed twice: list each item once`);
    items.add(item);
  }
  const text = JSON.stringify([...items].sort());
  if (Buffer.byteLength(text) > textBytesMax)
    throw invalidArgument(`the items of a group have at most ${textBytesMax} bytes as JSON: use shorter names, or fewer`);
  return { items, text, digest: hash('sha256', text, 'hex').slice(0, 24) };
}

/** Returns the list that another member has published, or undefined if the text is not the list with this digest. */
export function itemListIn(text: string, digest: string): ItemList | undefined {
  try {
    const list = toItemList(JSON.parse(text));
    return list.digest === digest ? list : undefined;
  } catch {
    // The coordinator deletes such a key, and a member publishes its list again.
    return undefined;
  }
}

function assertItem(item: string): void {
  if (typeof item !== 'string') throw invalidArgument(`an item must be a string, not ${typeof item}: convert it with String()`);
  if (item === '' || Buffer.byteLength(item) > itemBytesMax)
    throw invalidArgument(`an item must have 1 to ${itemBytesMax} bytes, not ${Buffer.byteLength(item)}`);
  if (!item.isWellFormed()) throw invalidArgument(`the item ${JSON.stringify(item)} contains half a character`);
}
