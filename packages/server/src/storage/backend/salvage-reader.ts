import { durableIndexKey, incarnationKey, type Table, tables } from './backend.ts';
import { checksumOf, readInt32, textOf } from './bytes.ts';
import { contentOf, hashOf } from './catalog.ts';
import { field, stampFields, sumsKey } from './inventory.ts';
import type { LmdbFile } from './lmdb-file.ts';
import { isFiled, unfile } from './long-keys.ts';
import { checksumBytes } from './row-format.ts';

/** Called with each row whose value matches its checksum. No checksum covers the key. */
type Visit = (key: Uint8Array, value: Uint8Array) => void;

/** `proven`: the rows match the sums. `plausible`: they do not, or there are no sums, but no page or value is visibly damaged. */
export type Condition = 'proven' | 'plausible' | 'damaged';

/** Reads the intact rows of one commit of a damaged file, and tells how far each table can be trusted. */
export class SalvageReader {
  readonly #file: LmdbFile;
  /** Rows of `meta`, by their keys as text. */
  readonly meta: Map<string, Uint8Array> = new Map();
  readonly metaCondition: Condition;
  /** True if an older release wrote the file last. */
  readonly lacksSums: boolean;
  readonly starts: number | undefined;
  readonly #sums: Uint8Array | undefined;

  constructor(file: LmdbFile) {
    this.#file = file;
    const local = new Map<string, Uint8Array>();
    const condition = this.read('local', (key, value) => local.set(textOf(key), value));
    const sums = local.get(textOf(sumsKey));
    this.starts = numberOf(local.get(textOf(incarnationKey)));
    const isVoid = sums === undefined || (this.starts ?? 0) > (numberOf(field(sums, 0)) ?? 0);
    this.#sums = isVoid ? undefined : sums;
    this.lacksSums = isVoid && condition !== 'damaged';
    this.metaCondition = this.read('meta', (key, value) => this.meta.set(textOf(key), value));
  }

  /** Index of the last applied entry according to `meta`. */
  get indexOfMeta(): number | undefined {
    return this.meta.size === 0 && this.metaCondition !== 'damaged' ? 0 : numberOf(this.meta.get(textOf(durableIndexKey)));
  }

  /** Index of the last applied entry in the proven tables. */
  get indexOfSums(): number | undefined {
    return this.#sums && numberOf(field(this.#sums, 1));
  }

  /** Returns the number of rows that were written. */
  rowsOf(table: Table): number | undefined {
    return this.#sumsOf(table)?.readUInt32BE(0);
  }

  read(table: Table, visit: Visit): Condition {
    const { faults } = this.#file;
    let rows = 0;
    let sum = 0;
    let isDamaged = false;
    const steps = this.#file.rows(table, (storedKey, stored) => {
      const data = intactValueOf(stored);
      if (data === undefined) {
        isDamaged = true;
        return;
      }
      const { key, value } = isFiled(storedKey) ? unfile(data) : { key: storedKey, value: data };
      rows++;
      sum = (sum + hashOf(key, contentOf(value))) | 0;
      if (key.length > 0) visit(key, value);
    });
    Array.from(steps);
    if (rows === this.rowsOf(table) && sum === this.#sumsOf(table)?.readInt32BE(4)) return 'proven';
    return isDamaged || this.#file.faults > faults ? 'damaged' : 'plausible';
  }

  /** Visits the rows of all pages: those below a lost branch, but also those of other tables and other commits. */
  search(visit: Visit): void {
    this.#file.searchLeaves((key, stored) => {
      const value = intactValueOf(stored);
      if (value !== undefined) visit(key, value);
    });
  }

  #sumsOf(table: Table): Buffer | undefined {
    const sums = this.#sums && field(this.#sums, stampFields + tables.indexOf(table));
    return sums?.length === 8 ? Buffer.from(sums) : undefined;
  }
}

function intactValueOf(stored: Uint8Array): Uint8Array | undefined {
  const value = stored.subarray(checksumBytes);
  return stored.length >= checksumBytes && checksumOf(value) === readInt32(stored, 0) ? value : undefined;
}

function numberOf(bytes: Uint8Array | undefined): number | undefined {
  return bytes?.length === 8 ? Number(Buffer.from(bytes).readBigUInt64BE()) : undefined;
}
