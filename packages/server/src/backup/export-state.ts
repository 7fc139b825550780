import { Role, User } from '@conclave/protocol';
import { encodeRevision, readAuthState } from '../auth/auth-rows.ts';
import { leaseOfRow } from '../lease/lease-table.ts';
import { Compaction, survives } from '../mvcc/compaction.ts';
import { etcdKey, etcdRow } from '../mvcc/etcd-row.ts';
import { neverCompacted } from '../mvcc/revisions.ts';
import { logKey } from '../mvcc/row.ts';
import type { Slicer } from '../mvcc/slicer.ts';
import type { BackendView, Row } from '../storage/backend/backend.ts';
import type { Buckets, RowBatches } from './bolt-format.ts';
import { type BucketName, bucketNames, encodeLease, type RowName } from './etcd-schema.ts';

/** The applied state at one entry. It stays the same until it is closed. */
export type StateView = BackendView;

type State = Pick<StateView, 'get' | 'scan'>;

const batchRows = 128;
const batchBytes = 128 * 1024;

/**
 * Presents an unchanging state as etcd's database. The result depends on the applied entries only: it is the same on every
 * member, however many compacted rows each has removed. Members, alarms and versions belong to the cluster and are left out.
 */
export function exportState(state: State, slicer: Slicer): Buckets {
  const { isEnabled, revision, users, roles } = readAuthState(state);
  const compacted = Compaction.storedRevision(state);
  const filled: Partial<Record<BucketName, () => RowBatches>> = {
    auth: () => [[named('authEnabled', Uint8Array.of(isEnabled ? 1 : 0)), named('authRevision', encodeRevision(revision))]],
    authRoles: () => [roles.map((role) => ({ key: role.name, value: Role.encode(role) }))],
    authUsers: () => [users.map((user) => ({ key: user.name, value: User.encode(user) }))],
    key: () => history(state, compacted, slicer),
    lease: () => leases(state, slicer),
    meta: () => [compactionRows(compacted)],
  };
  return new Map(bucketNames.map((name) => [name, filled[name] ?? (() => [])]));
}

async function* history(state: State, compacted: number, slicer: Slicer): AsyncGenerator<readonly Row[]> {
  const isRemoving = Compaction.storedCursor(state) !== undefined;
  for await (const rows of batchesOf(state, 'log', slicer)) {
    yield rows.filter((row) => !isRemoving || survives(state, row, compacted)).map(etcdRow);
  }
  if (compacted <= 1) return;
  // etcd's tools take the revision from the last row, and a restored state may have none at its revision. The deletion of the
  // empty key supplies it: no read, watch or HashKV sees that row.
  const [recent] = state.scan('log', logKey(compacted, 0), undefined, { limit: 1 });
  if (recent === undefined) yield [{ key: etcdKey(logKey(compacted, 0), true), value: new Uint8Array(0) }];
}

async function* leases(state: State, slicer: Slicer): AsyncGenerator<readonly Row[]> {
  for await (const rows of batchesOf(state, 'leases', slicer)) {
    yield rows.map((row) => ({ key: row.key, value: encodeLease(leaseOfRow(row)) }));
  }
}

function compactionRows(compacted: number): Row[] {
  if (compacted === neverCompacted) return [];
  const revision = etcdKey(logKey(compacted, 0), false);
  return [named('finishedCompactRev', revision), named('scheduledCompactRev', revision)];
}

/** Yields copies of all rows of a table. No scan is open between two batches. */
async function* batchesOf(state: State, table: 'log' | 'leases', slicer: Slicer): AsyncGenerator<readonly Row[]> {
  for (let start: Uint8Array = Uint8Array.of(0); ;) {
    const rows: Row[] = [];
    let bytes = 0;
    for (const { key, value } of state.scan(table, start, undefined, { limit: batchRows })) {
      rows.push({ key: new Uint8Array(key), value: Buffer.from(value) });
      bytes += value.length;
      if (bytes >= batchBytes) break;
    }
    const last = rows.at(-1);
    if (last === undefined) return;
    start = Uint8Array.of(...last.key, 0);
    yield rows;
    if (slicer.isSpent()) await slicer.nextSlice();
  }
}

function named(name: RowName, value: Uint8Array): Row {
  return { key: Buffer.from(name), value };
}
