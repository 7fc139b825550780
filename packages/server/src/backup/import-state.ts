import { type AuthState, authRows, encodeRevision, namedKey } from '../auth/auth-rows.ts';
import { LeaseTable } from '../lease/lease-table.ts';
import { Compaction } from '../mvcc/compaction.ts';
import { KeyIndex } from '../mvcc/key-index.ts';
import { encodeKv, encodeTombstone, keyOf } from '../mvcc/key-value.ts';
import { neverCompacted, Revisions } from '../mvcc/revisions.ts';
import { logKey } from '../mvcc/row.ts';
import { watermarkKey } from '../storage/backend/backend.ts';
import type { Store } from '../storage/backend/store.ts';
import type { EtcdDatabase, HistoryRow } from './etcd-database.ts';

export interface ImportOptions {
  /** Log index to which the rows belong. */
  readonly index: number;
  /** If it is above the last row of history, it also becomes the current revision. */
  readonly compactRevision: number;
  readonly auth: AuthState;
}

/** Writes history, leases, users and roles into a store that has none. Resolves when they are durable. */
export async function importState(database: EtcdDatabase, store: Store, options: ImportOptions): Promise<void> {
  const { index, compactRevision, auth } = options;
  const endBatch = async (): Promise<void> => {
    store.applied(index);
    if (store.isFull) await store.flush();
  };
  // A salvage knows the commits of an unfinished restore by their watermark.
  store.put('meta', watermarkKey, logKey(0, 0));
  const leases = new LeaseTable(store);
  for await (const batch of database.leases()) {
    for (const { id, ttlSeconds } of batch) leases.grant(id, ttlSeconds);
    await endBatch();
  }
  const keys = new KeyIndex(store);
  let revision = 0;
  for await (const batch of database.history()) {
    for (const row of batch) {
      if (row.main > revision) keys.keepPace();
      revision = row.main;
      if (row.kv.key.length > 0) importRow(keys, leases, row);
    }
    await endBatch();
  }
  while (keys.watermark <= revision) {
    keys.writeDeferred();
    await endBatch();
  }
  // etcd may have been in the middle of a compaction. The member removes what is left when it runs.
  if (compactRevision !== neverCompacted)
    new Compaction(store, new Revisions(compactRevision, neverCompacted), keys).schedule(compactRevision);
  for (const { key, value } of authRows(auth)) store.put('meta', key, value);
  // A backup does not say when passwords were changed. Every older JWT must be void, or one that was revoked would work again.
  for (const { name } of auth.users) store.put('meta', namedKey('since', name), encodeRevision(auth.revision));
  store.applied(index);
  await store.flush();
}

function importRow(keys: KeyIndex, leases: LeaseTable, { main, sub, isDeletion, kv }: HistoryRow): void {
  const stored = isDeletion ? encodeTombstone(kv.key, main) : encodeKv(kv);
  const key = keyOf(stored);
  const previous = keys.head(key);
  const previousLease = previous?.lease ?? 0n;
  if (previousLease !== 0n) leases.detach(previousLease, key);
  // An old version may name a lease that has ended since.
  if (kv.lease !== 0n && leases.has(kv.lease)) leases.attach(kv.lease, key);
  const { createRevision, version, lease } = kv;
  keys.add({ main, sub, key, kv: stored, createRevision, version: isDeletion ? 0 : version, lease }, previous);
}
