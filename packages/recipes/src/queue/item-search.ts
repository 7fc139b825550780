/** Finds an item by its id. DESIGN.md explains why that takes a search. */

import { isConclaveError, type KeyValue, list, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { namePart } from '../core/arguments.ts';
import { deadKey, entryIn, keys, valueKey } from './layout.ts';

/** Keys of an item at one revision. */
export interface Whereabouts {
  readonly revision: bigint;
  /** Key of the value, without its content. Undefined if the item is gone. */
  readonly value: KeyValue | undefined;
  readonly entry: KeyValue | undefined;
}

/** Reads an item without a search, and so has its entry only if it is running or dead. @param space - namespace of the queue */
export async function whereabouts(space: Namespace, id: string, options: RequestOptions): Promise<Whereabouts> {
  const { responses, revision } = await space
    .txn()
    .then(list(valueKey(id), { keysOnly: true }), list(deadKey(id)), list(prefix(keys.claims)))
    .commit(options);
  const [value, dead, claims] = responses;
  return { revision, value: value?.kvs[0], entry: dead?.kvs[0] ?? claims?.kvs.find((claim) => entryIn(claim).id === id) };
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
      if (unmoved !== undefined) return { revision, value, entry: unmoved };
      for await (const entry of space.scan(prefix(keys.waiting), { ...rest(), revision, keysOnly: true }))
        if (isWanted(entry)) return { revision, value, entry };
      return found;
    } catch (error) {
      // After a compaction, the search begins again at a newer revision.
      if (!isConclaveError(error, 'compacted')) throw error;
    }
  }
}
