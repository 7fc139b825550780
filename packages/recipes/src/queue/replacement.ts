/** Replacement of a running item, which waits beside the claim until the attempt has ended. DESIGN.md has its rules. */

import { del, list, type Namespace, type Operation, prefix, put, type RequestOptions, txn } from '@conclave/sdk';
import { type ItemKeys, locate, stateIn, unchanged } from './item-search.ts';
import { countIn, type Entry, entering, entryIn, fieldsOf, keys, laterKey, replacementKey, valueKey } from './layout.ts';

/**
 * Returns the operation that stores a replacement.
 *
 * @param text - value as JSON
 * @param dueMs - time by the wall clock at which its delay ends; 0 is due by every clock
 */
export function storingReplacement(entry: Entry, text: string, dueMs: number): Operation {
  return put(replacementKey(entry.id), JSON.stringify({ ...entry, dueMs: Math.ceil(dueMs), text }));
}

/** Returns the operation that puts a replacement in the place of its item, if both are as they were found. Undefined without one. */
export function takingOver(found: ItemKeys): Operation | undefined {
  const { value, replacement } = found;
  if (replacement === undefined) return undefined;
  const entry = entryIn(replacement);
  const { dueMs, text } = fieldsOf(replacement);
  const writes = [
    // An empty value, from a record written by hand, makes the item a dead letter.
    put(valueKey(entry.id), typeof text === 'string' ? text : ''),
    ...entering(entry, laterKey(entry.id, countIn(dueMs)), found.entry),
  ];
  // A producer of 0.9.0 has set the timer again, without deleting the replacement.
  const isOutdated = value !== undefined && value.modRevision > replacement.modRevision;
  return txn()
    .if(...unchanged(found))
    .then(del(replacement.keyBytes), ...(isOutdated ? [] : writes));
}

/** Lets the replacements take over whose claims a consumer of 0.9.0 has settled. @param space - namespace of the queue */
export async function adoptReplacements(space: Namespace, options: RequestOptions): Promise<void> {
  const [replacements, claims] = await space
    .txn()
    .then(list(prefix(keys.replacements), { keysOnly: true }), list(prefix(keys.claims)))
    .commit(options);
  const running = new Set(claims?.kvs.map((claim) => entryIn(claim).id));
  for (const { id } of replacements?.kvs.map(entryIn) ?? []) {
    if (running.has(id)) continue;
    const found = await locate(space, id, () => options);
    const operation = stateIn(found) === 'running' ? undefined : takingOver(found);
    if (operation !== undefined) await space.txn().then(operation).commit(options);
  }
}
