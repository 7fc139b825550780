import type { Row } from '../storage/backend/backend.ts';
import type { Store } from '../storage/backend/store.ts';
import { CompactionBatch } from './compaction-batch.ts';
import type { Tables } from './deferred-rows.ts';
import type { KeyIndex } from './key-index.ts';
import { neverCompacted, type Revisions } from './revisions.ts';
import { logKey, readLogKey } from './row.ts';
import { isLiveAt } from './versions.ts';

const ascii = new TextEncoder();
export const compactedRow: Uint8Array = ascii.encode('compactRevision');
const cursorRow = ascii.encode('compactCursor');

/**
 * Removes rows from storage that reads can no longer ask for.
 *
 * The log decides the compact revision: from that entry on, every member refuses reads below it. Each member removes the rows
 * later, in bounded steps and at its own pace, and no response depends on its progress. A version of a key is removed once a
 * newer one at or before the compact revision has been passed, and a deletion once it is below that revision. Everything at the
 * compact revision itself stays, so that a watch can still start there.
 *
 * The cursor into `log` is stored no earlier than the deletions it accounts for. So a restart continues correctly, whatever was
 * lost. Rows are removed in large batches.
 */
export class Compaction {
  removedVersions = 0;
  /** Rows of `log` and `past` that batches have removed. */
  removedRows = 0;
  readonly #store: Store;
  readonly #revisions: Revisions;
  readonly #index: KeyIndex;
  #batch: CompactionBatch | undefined;
  /** All rows of `log` before the cursor are finished. undefined when nothing is left to do. */
  #cursor: Uint8Array | undefined;

  constructor(store: Store, revisions: Revisions, index: KeyIndex) {
    this.#store = store;
    this.#index = index;
    this.#revisions = revisions;
    this.#cursor = Compaction.storedCursor(store);
  }

  /** Reads the cursor again after a snapshot has replaced history, and with it the progress of its compaction. */
  reload(): void {
    this.#batch = undefined;
    this.#cursor = Compaction.storedCursor(this.#store);
  }

  /** Returns the compact revision in the store. */
  static storedRevision(store: Pick<Store, 'get'>): number {
    const row = store.get('meta', compactedRow);
    return row === undefined ? neverCompacted : readLogKey(row).main;
  }

  /** Returns the cursor in the store; undefined if no compacted rows are left. */
  static storedCursor(store: Pick<Store, 'get'>): Uint8Array | undefined {
    const cursor = store.get('meta', cursorRow);
    return cursor && new Uint8Array(cursor);
  }

  get isDone(): boolean {
    return this.#cursor === undefined;
  }

  /**
   * Sets a new compact revision, and starts to remove the rows below it.
   *
   * @throws StatusError `compacted` at or below the compact revision, `future-revision` above the current revision.
   */
  schedule(revision: number): void {
    const before = Math.max(0, this.#revisions.compacted);
    this.#revisions.compact(revision);
    this.#store.put('meta', compactedRow, logKey(revision, 0));
    // Rows that the last compaction kept because they were at its own revision are checked again, even if it is not finished.
    const cursorMain = this.#cursor === undefined ? before : readLogKey(this.#cursor).main;
    this.#moveTo(logKey(cursorMain, 0));
  }

  /** Revision below which all compacted rows are removed; infinite when nothing is left to do. */
  get removedBelow(): number {
    return this.#cursor === undefined ? Number.POSITIVE_INFINITY : readLogKey(this.#cursor).main;
  }

  /**
   * Reads or removes about `maxRows` rows. Returns true when nothing is left to do. Does nothing while a read in progress needs rows
   * that would be removed, and at the watermark: a start reads the rows of `log` above it, and `head` may point to those that they replace.
   */
  step(maxRows: number): boolean {
    if (this.#cursor === undefined) return true;
    const target = this.#revisions.compacted;
    if (this.#revisions.isPinnedBelow(target)) return false;
    const lastRevision = Math.min(target, this.#index.watermark);
    if (this.#batch === undefined && lastRevision < this.removedBelow) return false;
    this.#batch ??= new CompactionBatch(this.#store, { cursor: this.#cursor, lastRevision, target });
    const { removedVersions, removedRows } = this.#batch;
    const isAtEnd = this.#batch.step(maxRows);
    this.removedVersions += this.#batch.removedVersions - removedVersions;
    this.removedRows += this.#batch.removedRows - removedRows;
    return isAtEnd && this.#endBatch(this.#batch);
  }

  #endBatch({ endRevision, target }: CompactionBatch): boolean {
    this.#batch = undefined;
    if (endRevision > target && target === this.#revisions.compacted) return this.#end();
    // After a later compaction, the rows that the batch has kept at its target are checked again.
    this.#moveTo(logKey(Math.min(endRevision, target), 0));
    return false;
  }

  #end(): true {
    this.#cursor = undefined;
    this.#store.delete('meta', cursorRow);
    return true;
  }

  #moveTo(cursor: Uint8Array): void {
    this.#cursor = cursor;
    this.#store.put('meta', cursorRow, cursor);
  }
}

/**
 * Returns true if a row of `log` survives the compaction that was decided, even while that is in progress. The result depends
 * only on the logical state, so it is the same on every member.
 */
export function survives(store: Tables, row: Row, compacted: number): boolean {
  return readLogKey(row.key).main >= compacted || isLiveAt(store, row, compacted);
}
