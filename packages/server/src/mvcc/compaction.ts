import type { Row } from '../storage/backend/backend.ts';
import type { Store } from '../storage/backend/store.ts';
import { fieldsOf, isTombstone, keyOf } from './key-value.ts';
import { neverCompacted, type Revisions } from './revisions.ts';
import { logKey, type Position, pastAfter, pastAt, pastMainOf, pastPrefix, pastSubOf, readLogKey } from './row.ts';

const ascii = new TextEncoder();
const compactedRow = ascii.encode('compactRevision');
const cursorRow = ascii.encode('compactCursor');

// A step ends after this many bytes, whatever the number of rows, because a row may hold a value of a megabyte and more.
const bytesPerStep = 1 << 20;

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
 * The cursor into `log` is stored in the same transaction as the deletions it accounts for. So a restart
 * continues correctly, whatever was lost.
 */
export class Compaction {
  removedVersions = 0;
  readonly #store: Store;
  readonly #revisions: Revisions;
  /** All rows of `log` before the cursor are finished. undefined when nothing is left to do. */
  #cursor: Uint8Array | undefined;

  constructor(store: Store, revisions: Revisions) {
    this.#store = store;
    this.#revisions = revisions;
    this.#cursor = Compaction.storedCursor(store);
  }

  /** Reads the cursor again after a snapshot has replaced history, and with it the progress of its compaction. */
  reload(): void {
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

  /**
   * Processes at most `maxRows` rows of `log`. Returns true when nothing is left to do. Returns false without doing anything
   * while a read in progress needs rows that would be removed.
   */
  step(maxRows: number): boolean {
    if (this.#cursor === undefined) return true;
    const target = this.#revisions.compacted;
    if (this.#revisions.isPinnedBelow(target)) return false;
    const rows = this.#collect(this.#cursor, target, maxRows);
    for (const row of rows) this.#pass(row, target);
    const last = rows.at(-1);
    if (last === undefined) {
      this.#cursor = undefined;
      this.#store.delete('meta', cursorRow);
      return true;
    }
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
      if (bytes >= bytesPerStep) break;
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
    if (newest === undefined || pastMainOf(newest.key) !== main) throw new Error(`table past has no row for revision ${main} of table log`);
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
export function survives(store: Pick<Store, 'scan'>, row: Row, compacted: number): boolean {
  return readLogKey(row.key).main >= compacted || isLiveAt(store, row, compacted);
}

/** Returns true if a read at `revision` returns this row of `log`, which must not be newer than that. */
export function isLiveAt(store: Pick<Store, 'scan'>, { key, value }: Row, revision: number): boolean {
  if (isTombstone(value)) return false;
  const { main, sub } = readLogKey(key);
  const prefix = pastPrefix(keyOf(value));
  const [newest] = store.scan('past', pastAt(prefix, revision), pastAfter(prefix), { limit: 1 });
  if (newest === undefined) throw new Error(`table past has no row for revision ${main} of table log`);
  return pastMainOf(newest.key) === main && pastSubOf(newest.value) === sub;
}
