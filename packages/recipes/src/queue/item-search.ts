/** Finds an item by its id. DESIGN.md explains why that takes a search. */

import {
  type Comparison,
  get,
  isConclaveError,
  type KeyValue,
  key,
  list,
  type Namespace,
  prefix,
  type RequestOptions,
} from '@conclave/sdk';
import { namePart } from '../core/arguments.ts';
import { deadKey, entryIn, keys, replacementKey, stateOf, valueKey } from './layout.ts';
import type { QueueRemoved } from './types.ts';

/** Keys of an item at one revision. */
export interface ItemKeys {
  readonly id: string;
  /** Key of the value, without its content. Undefined if the item is gone. */
  readonly value: KeyValue | undefined;
  readonly entry: KeyValue | undefined;
  readonly replacement: KeyValue | undefined;
}

export interface Whereabouts extends ItemKeys {
  readonly revision: bigint;
}

/** Returns the conditions that an item is still as it was found. A missing key has the revision 0. */
export function unchanged({ id, value, entry, replacement }: ItemKeys): Comparison[] {
  return [
    key(valueKey(id)).modRevision.equals(value?.modRevision ?? 0n),
    key(replacementKey(id)).modRevision.equals(replacement?.modRevision ?? 0n),
    ...(entry === undefined ? [] : [key(entry.keyBytes).modRevision.equals(entry.modRevision)]),
  ];
}

export function stateIn({ value, entry, replacement }: ItemKeys): QueueRemoved['state'] {
  if (entry !== undefined) return stateOf(entry.key) ?? 'waiting';
  if (value !== undefined) return 'waiting';
  return replacement === undefined ? 'gone' : 'delayed';
}

/** Reads an item without a search, and so has its entry only if it is running or dead. @param space - namespace of the queue */
export async function whereabouts(space: Namespace, id: string, options: RequestOptions): Promise<Whereabouts> {
  const { responses, revision } = await space
    .txn()
    .then(list(valueKey(id), { keysOnly: true }), list(deadKey(id)), list(prefix(keys.claims)), get(replacementKey(id)))
    .commit(options);
  const [value, dead, claims, replacement] = responses;
  const entry = dead?.kvs[0] ?? claims?.kvs.find((claim) => entryIn(claim).id === id);
  return { id, revision, value: value?.kvs[0], entry, replacement };
}

/**
 * Finds the entry of an item in any state. A waiting or delayed one comes without its content. A value has no entry only if that was
 * deleted by hand.
 *
 * @param rest - returns the options for the next request
 */
export async function locate(space: Namespace, id: string, rest: () => RequestOptions): Promise<Whereabouts> {
  const ending = `/${namePart(id)}`;
  const isWanted = ({ key }: KeyValue): boolean => key.endsWith(ending);
  for (;;) {
    const found = await whereabouts(space, id, rest());
    const { revision, value } = found;
    if (value === undefined || found.entry !== undefined) return found;
    try {
      const writtenWithValue = { minModRevision: value.modRevision, maxModRevision: value.modRevision };
      const { kvs } = await space.list(prefix(keys.waiting), { ...rest(), ...writtenWithValue, revision, keysOnly: true });
      const unmoved = kvs.find(isWanted);
      if (unmoved !== undefined) return { ...found, entry: unmoved };
      for await (const entry of space.scan(prefix(keys.waiting), { ...rest(), revision, keysOnly: true }))
        if (isWanted(entry)) return { ...found, entry };
      return found;
    } catch (error) {
      // After a compaction, the search begins again at a newer revision.
      if (!isConclaveError(error, 'compacted')) throw error;
    }
  }
}
