import type { PackedValues, Row, RowCount, ScanOptions, Table } from './backend.ts';
import type { LayerRow } from './merge-layers.ts';

/**
 * The applied state as the layers above see it: applied changes that are not committed yet, merged over the backend. Writes are
 * visible to reads at once. They reach the disk later, in the order they were made; each flush is one transaction.
 *
 * Two ordered in-memory generations lie over the backend: apply fills one while the other is being flushed. A read merges the
 * three, and the newest value wins. A generation is dropped only after its commit has resolved. Both are bounded in bytes:
 * `isFull` tells apply to wait.
 */
export interface Store {
  /** Limits for the layers above. */
  readonly bounds: { readonly deferredChanges: number; readonly cachedBytesMax?: number };
  get(table: Table, key: Uint8Array): Uint8Array | undefined;
  /**
   * Like `Backend.scan`, but lazy and over the merged layers. Consume the rows without returning to the event loop and
   * without writing in between. The rows and their bytes stay unchanged until the caller returns to the event loop, even if
   * their keys are written after the scan. A scan that is continued after a commit may throw.
   */
  scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Iterable<Row>;
  /** Like {@link scan}. Rows whose deletion is not committed yet appear without a value, so that the reader can pause among them. */
  scanWithDeleted(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Iterable<LayerRow>;
  /** Like `Backend.countRange`, over the merged layers. The count may be above or below `limit`. */
  countRange(table: Table, start: Uint8Array, end: Uint8Array | undefined, limit: number): RowCount | undefined;
  /** Like `Backend.peek`, for rows that never change: it does not see the layers in memory. */
  peek(table: Table, key: Uint8Array): Uint8Array | undefined;
  /** Like `Backend.getMany`, for the same rows. */
  getCommitted(table: Table, keys: Uint8Array, keyBytes: number): Promise<PackedValues> | undefined;
  /** Returns the number of committed rows. */
  countCommitted(table: Table): number;
  /** Keeps a large value without copying it, so the array must not change afterwards. */
  put(table: Table, key: Uint8Array, value: Uint8Array): void;
  delete(table: Table, key: Uint8Array): void;
  /**
   * Marks the end of an entry's changes: everything written so far belongs to entries up to `index`. A flush contains whole
   * entries only, so the applied index and the data it produced commit in the same transaction.
   */
  applied(index: number): void;
  /** Marks that the current entry continues in a later turn of the event loop. Until {@link applied}, only that entry may write. */
  keepEntryOpen(): void;
  /** True from {@link keepEntryOpen} until {@link applied}. The rows may show half an entry then. */
  readonly isEntryOpen: boolean;
  /** Calls `listener` once, when the open entry ends. It must not write. */
  onEntryEnd(listener: () => void): void;
  /**
   * The highest index whose changes are durable in the backend. The log may be released up to this index. Right after opening, it
   * is the index to continue from; 0 for a new store.
   */
  readonly durableIndex: number;
  /**
   * True when a flush is in progress and the next generation has reached its bound, and while rows are replaced.
   * Apply must then wait for `onRoom`.
   */
  readonly isFull: boolean;
  /** Number of the generation that is being filled. It rises when a commit begins, and when a replacement drops that generation. */
  readonly generation: number;
  /** Calls `listener` once, when `isFull` next becomes false. */
  onRoom(listener: () => void): void;
  /**
   * Opens the store again after a snapshot has replaced all rows. `reload` reads the new rows; from then on they can be read and
   * written. From the start of the replacement until then, reads are refused with `request-timeout-applied-index` (etcd's error
   * for a state that is not available yet), writes throw, and `isFull` is true. Without a replacement, this does nothing.
   */
  reopen(reload: () => void): void;
  /** False from the start of a replacement until {@link reopen}. */
  readonly isReadable: boolean;
  /** Commits everything applied so far. Resolves when it is durable, and rejects when a commit failed. */
  flush(): Promise<void>;
  size(): { readonly total: number; readonly inUse: number };
  /** Flushes and closes. */
  close(): Promise<void>;
}
