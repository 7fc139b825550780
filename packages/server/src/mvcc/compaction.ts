import type { Row } from '../storage/backend/backend.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import type { Store } from '../storage/backend/store.ts';
import { CompactionBatch, compactionStepBytes } from './compaction-batch.ts';
import type { Tables } from './deferred-rows.ts';
import type { KeyIndex } from './key-index.ts';
import { fieldsOf, isTombstone, keyOf } from './key-value.ts';
import { neverCompacted, type Revisions } from './revisions.ts';
import { logKey, type Position, pastAfter, pastAt, pastMainOf, pastPrefix, pastSubOf, readLogKey } from './row.ts';
import { isLiveAt } from './versions.ts';

const ascii = new TextEncoder();
export const compactedRow: Uint8Array = ascii.encode('compactRevision');
const cursorRow = ascii.encode('compactCursor');

/** Share of a step's rows that format 1 passes. Each of them takes a seek. */
const seekShare = 1 / 10;

/** A row of `log` that compaction passes. `version` is 0 for a deletion. */
interface Passed extends Position {
  readonly prefix: Uint8Array;
  readonly version: number;
}

/**
 * Removes rows from storage that reads can no longer ask for.
 *
 * The log decides the compact revision: from that entry on, every member refuses reads below it. Each member removes the rows
 * later, in bounded steps and at its own pace, and no response depends on its progress. A version of a key is removed once a
 * newer one at or before the compact revision has been passed, and a deletion once it is below that revision. Everything at the
 * compact revision itself stays, so that a watch can still start there.
 *
 * The cursor into `log` is stored no earlier than the deletions it accounts for. So a restart continues correctly, whatever was
 * lost. Format 2 removes rows in large batches. Format 1 must be complete after every step, because an older release may continue
 * from there, so it passes one row at a time.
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
    if (this.#index.format === 1) return this.#passRows(this.#cursor, target, Math.ceil(maxRows * seekShare));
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

  #passRows(cursor: Uint8Array, target: number, maxRows: number): boolean {
    const rows = this.#collect(cursor, target, maxRows);
    for (const row of rows) this.#pass(row, target);
    const last = rows.at(-1);
    if (last === undefined) return this.#end();
    this.#moveTo(logKey(last.main, last.sub + 1));
    return false;
  }

  /** Returns the next rows to pass. Their data is extracted first, because nothing may be written during a scan. */
  #collect(cursor: Uint8Array, target: number, maxRows: number): Passed[] {
    const rows: Passed[] = [];
    let bytes = 0;
    for (const { key, value } of this.#store.scan('log', cursor, logKey(target + 1, 0), { limit: maxRows })) {
      const version = isTombstone(value) ? 0 : fieldsOf(value).version;
      rows.push({ ...readLogKey(key), prefix: pastPrefix(keyOf(value)), version });
      bytes += value.length;
      if (bytes >= compactionStepBytes) break;
    }
    return rows;
  }

  #pass({ main, sub, prefix, version }: Passed, target: number): void {
    const isLastOfRevision = this.#subAt(prefix, main, version) === sub;
    if (main === target || (isLastOfRevision && version > 0)) return;
    this.removedVersions++;
    this.#store.delete('log', logKey(main, sub));
    if (isLastOfRevision) this.#store.delete('past', pastAt(prefix, main));
  }

  /**
   * Removes the version of a key before `main`, and returns the sub-revision of the key's last change at `main`.
   *
   * There is at most one to remove, because each version is removed when the next one is passed. There is none before the version
   * that created the key: the deletion before it was passed earlier. This holds even for a deletion at the previous compact
   * revision, because the cursor went back to there.
   */
  #subAt(prefix: Uint8Array, main: number, version: number): number {
    const limit = version === 1 ? 1 : 2;
    const [newest, older] = this.#store.scan('past', pastAt(prefix, main), pastAfter(prefix), { limit });
    if (newest === undefined || pastMainOf(newest.key) !== main)
      throw new StateCorruptionError(`table past has no row for revision ${main} of table log`);
    if (older !== undefined) {
      this.removedVersions++;
      this.#store.delete('log', logKey(pastMainOf(older.key), pastSubOf(older.value)));
      this.#store.delete('past', new Uint8Array(older.key));
    }
    return pastSubOf(newest.value);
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
