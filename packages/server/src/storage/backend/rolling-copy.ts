import { type Backend, type Change, type Changes, tables } from './backend.ts';
import { compareBytes } from './bytes.ts';

/**
 * Produces the commits that copy a backend while it changes. A cursor moves through the tables in key order. Rows ahead of it are
 * read when it reaches them; changes behind it are repeated in the next step. So no view is held, and the source does not grow.
 *
 * Invariant: after each step, the copy equals the source behind the cursor. The source must not commit during a step.
 */
export class RollingCopy {
  readonly #source: Pick<Backend, 'scan'>;
  readonly #minStepBytes: number;
  /** The cursor: a table, and the lowest key in it that is not copied yet. */
  #table = 0;
  #key: Uint8Array = lowestKey;
  /** Changes behind the cursor since the last step. */
  #missed: Change[] = [];
  #isReplaced = false;
  /** Bytes that the source has committed since the last step. */
  #changedBytes = 0;

  constructor(source: Pick<Backend, 'scan'>, minStepBytes: number) {
    this.#source = source;
    this.#minStepBytes = minStepBytes;
  }

  get isComplete(): boolean {
    return this.#table === tables.length;
  }

  /** Size of the next step. It exceeds the changes since the last one, so the copy ends however fast the source grows. */
  get stepBytes(): number {
    return this.#minStepBytes + this.#changedBytes;
  }

  /** Returns the same changes, for the source to commit. Records them as the source reads them. */
  follow({ rows, isReplacement = false }: Changes): Changes {
    if (isReplacement) {
      this.#isReplaced = true;
      this.#missed = this.#missed.filter(({ table }) => table === 'local');
    }
    return { rows: this.#recorded(rows), isReplacement };
  }

  /** Returns the next commit of the copy. Its rows are read on demand, and may be consumed over many turns. */
  step(): Changes {
    const changes = { rows: this.#rows(this.#missed, this.stepBytes), isReplacement: this.#isReplaced };
    this.#missed = [];
    this.#isReplaced = false;
    this.#changedBytes = 0;
    return changes;
  }

  *#recorded(rows: Iterable<Change>): Generator<Change, undefined> {
    for (const row of rows) {
      const order = tables.indexOf(row.table) - this.#table || compareBytes(row.key, this.#key);
      if (order < 0) this.#missed.push(row);
      this.#changedBytes += bytesOf(row);
      yield row;
    }
  }

  *#rows(missed: readonly Change[], maxBytes: number): Generator<Change, undefined> {
    let left = maxBytes;
    for (let rows = missed; ; rows = this.#read(Math.min(left, scanBytes))) {
      for (const row of rows) left -= bytesOf(row);
      yield* rows;
      if (left <= 0 || this.isComplete) return;
    }
  }

  /** Reads rows at the cursor, and moves it. Returns an array, because a scan must end in the turn in which it began. */
  #read(maxBytes: number): Change[] {
    const table = tables[this.#table]!;
    const rows: Change[] = [];
    let bytes = 0;
    for (const { key, value } of this.#source.scan(table, this.#key, undefined)) {
      if (bytes >= maxBytes) {
        this.#key = key;
        return rows;
      }
      const row = { table, key, value };
      rows.push(row);
      bytes += bytesOf(row);
    }
    this.#table++;
    this.#key = lowestKey;
    return rows;
  }
}

const lowestKey = new Uint8Array(0);
/** Bytes that are read in one scan, in less than a millisecond. */
const scanBytes = 32 << 10;
/** Bytes that a row counts beyond its key and value, which limits the number of small rows. */
const rowOverheadBytes = 64;

function bytesOf({ key, value }: Change): number {
  return rowOverheadBytes + key.length + (value?.length ?? 0);
}
