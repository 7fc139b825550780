import type { Row, Table } from '../storage/backend/backend.ts';
import { compareBytes, successor } from '../storage/backend/bytes.ts';
import { PackedRows } from '../storage/backend/packed-rows.ts';
import type { Store } from '../storage/backend/store.ts';
import { fieldsOf } from './key-value.ts';
import { isPastOf, isPastTombstone, logKey, type Position, pastAt, pastMainOf, pastPrefix, pastSubOf, readLogKey } from './row.ts';

export interface BatchRange {
  /** First row of `log` to pass. */
  readonly cursor: Uint8Array;
  /** Last revision that may be passed. Never above the watermark. */
  readonly lastRevision: number;
  /** The compact revision. */
  readonly target: number;
}

interface Change extends Position {
  /** The key, as its rows in `past` begin. */
  readonly prefix: Uint8Array;
  readonly isDeletion: boolean;
}

const noBytes = new Uint8Array(0);
/** Reused for each row of `#newest`. */
const changeRow = new Uint8Array(17);
/** Bytes after which a step ends, whatever the number of rows, because a row may hold a value of a megabyte and more. */
const compactionStepBytes = 1 << 20;
/** Bytes of a key that count as one more row of a batch. */
const keyBytesPerRow = 128;
/** Rows of `past` to step over before seeking the next key. */
const stepsBeforeSeek = 12;

/**
 * Removes the compacted versions that many whole revisions have replaced, in format 2. It finds all of them first, and then removes
 * them in the order of each table, so that they share pages.
 *
 * A crash may leave any first part of the removals, and the batch is then repeated. So a row goes only after all rows that are found
 * through it, or that it hides: replaced rows of `log`, then their rows of `past`, then deletions from `past`, and last from `log`.
 */
export class CompactionBatch {
  readonly target: number;
  /** The first revision that this batch does not pass. Final once {@link step} has returned true. */
  endRevision: number;
  removedVersions = 0;
  removedRows = 0;
  readonly #store: Store;
  /** Next row of `log` to read; undefined once all are read. */
  #cursor: Uint8Array | undefined;
  #rowsLeft: number;
  #lastMain = -1;
  /**
   * The keys that revision `#lastMain` has created so far. They replace nothing, so they are left out, unless the revision has other
   * changes too, and may have changed a key twice. Undefined from the first such change on.
   */
  #creations: Change[] | undefined;
  /** By prefix in `past`: the row of `log` that changed the key last, and a byte that is 1 for a deletion. */
  readonly #newest = new PackedRows();
  /** Lowest row of `past` that was not passed yet. */
  #pastCursor: Uint8Array = noBytes;
  readonly #replacedLog = new PackedRows();
  readonly #replacedPast = new PackedRows();
  readonly #deletedPast = new PackedRows();
  readonly #deletedLog = new PackedRows();
  readonly #removals: readonly (readonly [Table, PackedRows])[] = [
    ['log', this.#replacedLog],
    ['past', this.#replacedPast],
    ['past', this.#deletedPast],
    ['log', this.#deletedLog],
  ];

  constructor(store: Store, { cursor, lastRevision, target }: BatchRange) {
    this.#store = store;
    this.#cursor = cursor;
    this.#rowsLeft = 3 * store.bounds.deferredChanges;
    this.endRevision = lastRevision + 1;
    this.target = target;
  }

  /** Reads or removes about `maxRows` rows. Returns true when the batch is done. */
  step(maxRows: number): boolean {
    if (this.#cursor !== undefined) this.#cursor = this.#readLog(this.#cursor, maxRows);
    else if (this.#newest.size > 0) this.#readPast(maxRows);
    else return this.#remove(maxRows);
    return false;
  }

  /** Notes the last change of each key. Returns the next row to read. */
  #readLog(cursor: Uint8Array, maxRows: number): Uint8Array | undefined {
    let rows = 0;
    let bytes = 0;
    for (const { key: position, value } of this.#store.scan('log', cursor, logKey(this.endRevision, 0))) {
      const { main, sub } = readLogKey(position);
      if (this.#rowsLeft <= 0 && main > this.#lastMain) {
        this.endRevision = main;
        return undefined;
      }
      if (rows++ === maxRows || bytes >= compactionStepBytes) return new Uint8Array(position);
      if (main > this.#lastMain) this.#creations = [];
      this.#lastMain = main;
      const { keyStart, keyEnd, version } = fieldsOf(value);
      const change = { prefix: pastPrefix(value.subarray(keyStart, keyEnd)), main, sub, isDeletion: version === 0 };
      if (version === 1 && this.#creations !== undefined) this.#creations.push(change);
      else {
        for (const creation of this.#creations ?? []) this.#note(creation);
        this.#creations = undefined;
        this.#note(change);
      }
      bytes += value.length;
    }
    return undefined;
  }

  #note({ prefix, main, sub, isDeletion }: Change): void {
    logKey(main, sub, changeRow)[16] = Number(isDeletion);
    const before = this.#newest.set(prefix, changeRow);
    if (before !== undefined && this.#mayLackPast(before, main)) this.#logRowsOf(before[16] === 1).set(before.subarray(0, 16), noBytes);
    this.#rowsLeft -= 1 + prefix.length / keyBytesPerRow;
  }

  /** A deletion leaves `log` last even if the key was created again, because a repeated batch finds the key only through it. */
  #logRowsOf(isDeletion: boolean): PackedRows {
    return isDeletion ? this.#deletedLog : this.#replacedLog;
  }

  /**
   * Returns true if a change that one at `main` replaces is compacted, and may have no row in `past`. Of several changes of a key in one
   * revision, `past` names only the last. And a crash may have ended a shorter batch between the two rows of a deletion.
   */
  #mayLackPast(change: Uint8Array, main: number): boolean {
    const replaced = readLogKey(change).main;
    return replaced < this.target && (replaced === main || change[16] === 1);
  }

  /** Goes through `past` beside the keys, and notes the versions that are older than the last change of their key. */
  #readPast(maxRows: number): void {
    const past = new PastReader(this.#store);
    let done = 0;
    try {
      for (const { key: prefix, value: change } of this.#newest.scan(noBytes, undefined)) {
        if (past.work++ >= maxRows || !this.#noteOlder(past, prefix, readLogKey(change!).main, maxRows)) break;
        const { main } = readLogKey(change!);
        if (change![16] === 1 && main < this.target) {
          this.#deletedPast.set(pastAt(prefix, main), noBytes);
          this.#deletedLog.set(change!.subarray(0, 16), noBytes);
        }
        done++;
      }
    } finally {
      past.close();
    }
    this.#newest.take(noBytes, undefined, done);
  }

  /** Notes the versions of a key before `main`. Returns false if the step has ended among them. */
  #noteOlder(past: PastReader, prefix: Uint8Array, main: number, maxRows: number): boolean {
    const older = pastAt(prefix, main - 1);
    let row = past.seek(compareBytes(older, this.#pastCursor) < 0 ? this.#pastCursor : older);
    for (; row !== undefined && isPastOf(row.key, prefix); row = past.next()) {
      this.#logRowsOf(isPastTombstone(row.value)).set(logKey(pastMainOf(row.key), pastSubOf(row.value)), noBytes);
      this.#replacedPast.set(row.key, noBytes);
      if (past.work <= maxRows) continue;
      this.#pastCursor = successor(row.key);
      return false;
    }
    return true;
  }

  #remove(maxRows: number): boolean {
    const removal = this.#removals.find(([, rows]) => rows.size > 0);
    if (removal === undefined) return true;
    const [table, rows] = removal;
    for (const { key } of rows.take(noBytes, undefined, maxRows)) {
      this.#store.delete(table, key);
      this.removedRows++;
      if (table === 'log') this.removedVersions++;
    }
    return false;
  }
}

/** Moves forward through `past`, within one turn. Steps to a row that is near, and seeks one that is far. */
class PastReader {
  /** Rows passed. */
  work = 0;
  readonly #store: Store;
  #rows: Iterator<Row, undefined> | undefined;
  #row: Row | undefined;

  constructor(store: Store) {
    this.#store = store;
  }

  /** Returns the first row at or after `key`. */
  seek(key: Uint8Array): Row | undefined {
    for (let steps = 0; this.#rows !== undefined && steps < stepsBeforeSeek; steps++) {
      if (this.#row === undefined || compareBytes(this.#row.key, key) >= 0) return this.#row;
      this.next();
    }
    this.close();
    this.#rows = this.#store.scan('past', key, undefined)[Symbol.iterator]();
    return this.next();
  }

  next(): Row | undefined {
    this.work++;
    this.#row = this.#rows!.next().value;
    return this.#row;
  }

  close(): void {
    this.#rows?.return?.();
  }
}
