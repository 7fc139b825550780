import type { Namespace, RequestOptions } from '@conclave/sdk';
import { type ChangeList, type ChangeSource, readHistory } from '../../core/journal/history.ts';
import { entriesMax, journalRoot } from '../../core/journal/journal.ts';
import { readableParts } from '../../core/listings/listing.ts';

/**
 * Next recorded changes after a revision, oldest first. `revision` is the one to continue from.
 *
 * @hidden
 */
export interface LaterChanges extends ChangeList {
  /** Revision before which the journal may have dropped some of the later changes; 0 if it has all. */
  readonly gapBefore: string;
}

const pageSize = 100;

export async function laterChanges(
  client: Namespace,
  { sources, after }: { readonly sources: readonly ChangeSource[]; readonly after: bigint },
  options: RequestOptions,
): Promise<LaterChanges> {
  const { targets, revision, problems } = await readableParts(client, [journalRoot], options);
  const scopes = new Map<string, bigint[]>();
  for (const target of targets) {
    const { kvs } = await client.list(target, { ...options, revision, keysOnly: true, minCreateRevision: after + 1n });
    for (const { key, createRevision } of kvs) {
      const scope = key.slice(0, key.lastIndexOf('/'));
      scopes.getOrInsert(scope, []).push(createRevision);
    }
  }
  const ascending = (revisions: readonly bigint[]): bigint[] => revisions.toSorted((one, other) => Number(one - other));
  const all = ascending([...scopes.values()].flat());
  const hasMore = all.length > pageSize;
  const upTo = hasMore ? (all[pageSize - 1] as bigint) : (all.at(-1) ?? after);
  const query = { sources, before: upTo + 1n, limit: 2 * pageSize, recordedOnly: true };
  const { changes } = all.length === 0 ? { changes: [] } : await readHistory(client, query, options, after);
  // A scope that is full of later entries has dropped its oldest for them.
  const full = [...scopes.values()].filter(({ length }) => length >= entriesMax);
  const gapBefore = ascending(full.map((revisions) => ascending(revisions)[0] as bigint)).at(-1) ?? 0n;
  return { changes: changes.toReversed(), hasMore, gapBefore: `${gapBefore}`, revision: `${upTo}`, isSynced: true, problems };
}
