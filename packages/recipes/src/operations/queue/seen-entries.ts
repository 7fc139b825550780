/** Selects the entries that a change of many items takes. */

import { isConclaveError, type KeyValue, type Namespace, prefix, type RequestOptions, type Target } from '@conclave/sdk';
import { keys } from '../../queue/layout.ts';
import { readKeys } from './item-page.ts';

export interface SeenEntries {
  readonly count: number;
  has(entry: KeyValue): boolean;
}

interface Search {
  readonly space: Namespace;
  readonly targets: readonly Target[];
  readonly seenAt: bigint;
  /** Has the revision at which the entries are selected. */
  readonly options: RequestOptions & { readonly revision: bigint };
}

const batchSize = 64;

/** Returns the entries among the targets that were there at an earlier revision too. */
export async function seenEntries(search: Search): Promise<SeenEntries> {
  const { space, targets, seenAt, options } = search;
  const newer = new Set<string>();
  let unchanged = 0;
  for (const target of targets) {
    for await (const kv of space.scan(target, { ...options, keysOnly: true })) {
      if (kv.modRevision <= seenAt) unchanged++;
      else if (kv.key.startsWith(keys.waiting)) newer.add(idPartOf(kv));
    }
  }
  const moved = newer.size === 0 ? newer : await movedAmong(newer, search);
  return { count: unchanged + moved.size, has: (kv) => kv.modRevision <= seenAt || moved.has(idPartOf(kv)) };
}

/** Returns the ids of the items that only have another place among the waiting and delayed ones, as after the end of a delay. */
async function movedAmong(ids: ReadonlySet<string>, { space, seenAt, options }: Search): Promise<ReadonlySet<string>> {
  const earlier: string[] = [];
  try {
    for await (const kv of space.scan(prefix(keys.waiting), { ...options, revision: seenAt, keysOnly: true }))
      if (ids.has(idPartOf(kv))) earlier.push(idPartOf(kv));
  } catch (error) {
    // Without the history, a moved item cannot be told from a new one, and stays.
    if (!isConclaveError(error, 'compacted')) throw error;
  }
  const moved = new Set<string>();
  for (let at = 0; at < earlier.length; at += batchSize) {
    const valueKeys = earlier.slice(at, at + batchSize).map((id) => keys.values + id);
    // A newer value belongs to a new item with the id of one that has finished or was replaced.
    for (const value of await readKeys(space, valueKeys, options)) if (value && value.modRevision <= seenAt) moved.add(idPartOf(value));
  }
  return moved;
}

function idPartOf({ key }: KeyValue): string {
  return key.slice(key.lastIndexOf('/') + 1);
}
