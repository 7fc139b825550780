/**
 * The applied state as ordered tables of bytes. It is derived state: the write-ahead log makes entries durable, and the content
 * of a lost commit is applied again from there. Commits are therefore asynchronous and large, and no request waits for one.
 *
 * Implementations: `lmdb.ts` on disk and `memory.ts` in memory. Tests run the same commands against both.
 */
export interface Backend {
  /**
   * Returns the value, or undefined. The bytes are valid until the caller returns to the event
   * loop; copy them to keep them longer.
   */
  get(table: Table, key: Uint8Array): Uint8Array | undefined;
  /**
   * Returns rows with `start <= key < end` from the newest commit, at most `limit` of them, in ascending or descending key order.
   * An undefined `end` means the end of the table. Consume the rows without returning to the event loop.
   */
  scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Iterable<Row>;
  /** Returns the number of rows in the table, without reading them if the engine can. */
  count(table: Table): number;
  /**
   * Counts the rows with `start <= key < end`, up to `limit`, faster than a scan. Returns undefined if it cannot do that for these keys.
   */
  countRange?(table: Table, start: Uint8Array, end: Uint8Array | undefined, limit: number): RowCount | undefined;
  /**
   * Commits all changes in one transaction. Resolves once it is durable and visible to reads. Only one commit may be in progress.
   * A rejection is fatal for the member. A change without a `value` deletes the row. Changes are applied in the given
   * order; the last one of a key wins.
   */
  commit(changes: Changes): Promise<void>;
  /**
   * Sets whether a commit that finds the disk full waits for space, or rejects with the system's
   * error code. Initially it rejects.
   */
  waitForRoom?(mayWait: boolean): void;
  /**
   * Reads the value of a short key in half the time of {@link get}. The value is whole, but on a damaged disk it may be missing or
   * belong to another row. Only for values that say which row they belong to.
   */
  peek?(table: Table, key: Uint8Array): Uint8Array | undefined;
  /**
   * Like {@link peek}, for many values and on another thread. Never rejects. Returns undefined if that thread is busy.
   *
   * @param keys - keys of `keyBytes` each, one after the other
   */
  getMany?(table: Table, keys: Uint8Array, keyBytes: number): Promise<PackedValues> | undefined;
  /**
   * Reads some rows from `start` on from the disk, and throws if they are damaged. Returns the key to continue from, or undefined at
   * the end of the table.
   */
  scrub?(table: Table, start: Uint8Array): Uint8Array | undefined;
  /** Returns a view of the state that is committed now. Later commits do not appear in it. */
  view(): BackendView;
  /** Returns the size of the file in bytes, and how many of them hold live data. Both are above zero. */
  size(): { readonly total: number; readonly inUse: number };
  /**
   * Returns the unused part of the file to the file system. Reads, commits and views continue meanwhile. Rejects with the code
   * ENOSPC if the disk has too little space for it, and when the backend is closed before the end.
   */
  defragment?(): Promise<void>;
  /** False if `defragment` always rejects on this system. Default: true. @internal */
  readonly canDefragment?: boolean;
  close(): Promise<void>;
}

/**
 * The state of one commit, readable over many turns of the event loop. While it is open, pages that later commits free
 * cannot be reused: close it soon.
 */
export interface BackendView extends Pick<Backend, 'get' | 'scan'> {
  /** Idempotent. The view cannot be read afterwards. */
  close(): void;
}

export interface ScanOptions {
  readonly reverse?: boolean;
  readonly limit?: number;
  /**
   * Returns keys only: values may be empty, and the disk is not read. Default: false.
   */
  readonly keysOnly?: boolean;
  /** Lets the scan overwrite the bytes of a row with those of the next, which is faster. Default: false. */
  readonly reusesBytes?: boolean;
}

/** Values that lie one after the other, with the end of each. An empty one was left out. The buffer belongs to the receiver. */
export interface PackedValues {
  readonly bytes: ArrayBuffer;
  readonly ends: Int32Array;
}

export interface RowCount {
  readonly count: number;
  /** The key after the counted part of the range; undefined if that is the whole range. */
  readonly next: Uint8Array | undefined;
}

export interface Row {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
}

export interface Changes {
  readonly rows: Iterable<Change>;
  /** Empties all tables except `local` first, in the same transaction. Default: false. */
  readonly isReplacement?: boolean;
}

export interface Change {
  readonly table: Table;
  readonly key: Uint8Array;
  /** undefined deletes the row. */
  readonly value: Uint8Array | undefined;
}

/**
 * - `log`: revision (main, sub: 8 bytes big endian each) → KeyValue bytes or tombstone. For watch catch-up, hashing, compaction
 *   and export.
 * - `head`: key → the live KeyValue, or its position in `log`. Reads at the current revision use this table and skip no old versions.
 * - `past`: key and inverted revision → position in `log`. Only for reads at an older revision.
 * - `leases`: lease id → granted TTL. `leaseKeys`: lease id and key → empty.
 * - `meta`: small rows by name: applied index and term, compaction, cluster version, auth.
 * - `members`: member id → member, or a record of its removal.
 * - `local`: data that a member keeps about itself and its peers (`local-memory.ts`). The only table that differs between
 *   members, so it is not part of snapshots and hashes.
 */
export type Table = 'log' | 'head' | 'past' | 'leases' | 'leaseKeys' | 'meta' | 'members' | 'local';

/** The position of a table is its number in formats that refer to tables by number, so new tables must be added at the end. */
export const tables: readonly Table[] = ['log', 'head', 'past', 'leases', 'leaseKeys', 'meta', 'members', 'local'];

/**
 * The row of table `meta` that holds the index of the last flushed entry: 8 bytes, big endian. The store writes it in the same
 * transaction as the data of that entry, so the two always match. The only other writer is `snapshot/restore.ts`.
 */
export const durableIndexKey: Uint8Array = new TextEncoder().encode('durableIndex');
/** The row of table `meta` that holds the watermark of the index of keys. Format 1 has none. */
export const watermarkKey: Uint8Array = new TextEncoder().encode('indexedRevision');
/** The row of table `local` that holds the number of starts: 8 bytes, big endian. */
export const incarnationKey: Uint8Array = new TextEncoder().encode('incarnation');

/** Rejects the empty key. Every engine does this, because LMDB has to. */
export function checkKey(table: Table, key: Uint8Array): void {
  if (key.length === 0) throw new Error(`table ${table}: a row needs a key`);
}
