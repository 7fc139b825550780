import { type Change, type Changes, durableIndexKey, incarnationKey, type Table, tables, watermarkKey } from './backend.ts';
import { checksumOf, compareBytes, readInt32 } from './bytes.ts';
import { Catalog, contentOf, shortValueBytesMax } from './catalog.ts';
import type { CatalogRow } from './catalog-run.ts';
import type { PackedChange } from './chunk-packer.ts';
import { LmdbFile } from './lmdb-file.ts';
import { type Digest, filedKey, isFiled, sha256, unfile } from './long-keys.ts';
import { checksumBytes } from './row-format.ts';
import { damagedRow, StateCorruptionError } from './state-corruption-error.ts';

/**
 * The row of table `local` that each commit writes, and no read returns. It has the number of starts and the durable index, as
 * their own rows do, and then for each table the number of rows and the sum of their hashes: 4 bytes each, big endian.
 */
export const sumsKey: Uint8Array = new TextEncoder().encode('hashes');
const fieldBytes = 8;
export const stampFields = 2;

/** The catalogs of all tables at one commit. */
export class Inventory {
  /** True if the rows were read from a file that an older release wrote last, so that no sums vouch for them. */
  lacksSums = false;
  readonly catalogs: Readonly<Record<Table, Catalog>>;

  constructor(catalogOf: (table: Table) => Catalog = () => new Catalog()) {
    this.catalogs = Object.fromEntries(tables.map((table) => [table, catalogOf(table)])) as Record<Table, Catalog>;
  }

  /**
   * Reads all rows of a file, and compares them with its sums. Yields the share that is done every few milliseconds. A missing file has no rows.
   *
   * @throws StateCorruptionError 'state-corrupt'
   */
  static *read(path: string, digest: Digest = sha256): Generator<number, Inventory, undefined> {
    const inventory = new Inventory();
    const file = LmdbFile.open(path);
    if (file === undefined) return inventory;
    let sums: Uint8Array | undefined;
    try {
      yield* file.preload();
      for (const table of tables) sums = (yield* inventory.#readTable(file, table, digest)) ?? sums;
    } finally {
      file.close();
    }
    if (sums !== undefined && !inventory.#isNewerThan(sums)) inventory.check(sums, path);
    else inventory.lacksSums = tables.some((table) => inventory.catalogs[table].size > 0);
    return inventory;
  }

  get sums(): Uint8Array {
    const sums = Buffer.alloc((stampFields + tables.length) * fieldBytes);
    for (const [at, stamp] of [this.catalogs.local.get(incarnationKey), this.catalogs.meta.get(durableIndexKey)].entries())
      if (typeof stamp === 'object') sums.set(field(stamp, 0), at * fieldBytes);
    for (const [at, table] of tables.entries()) {
      const { size, sum } = this.catalogs[table];
      sums.writeInt32BE(sum, sums.writeUInt32BE(size, (stampFields + at) * fieldBytes));
    }
    return sums;
  }

  /** Throws StateCorruptionError unless the rows have these sums. */
  check(expected: Uint8Array, path: string): void {
    const { sums } = this;
    const wrong = tables.find((_, at) => compareBytes(field(sums, stampFields + at), field(expected, stampFields + at)) !== 0);
    if (wrong !== undefined) throw new StateCorruptionError(`${path}: the rows of table ${wrong} are not those that were written`);
  }

  /** Returns the inventory after a commit, and the rows to write for it. The inventory is complete when they are consumed. */
  after({ rows, isReplacement }: Changes): { readonly next: Inventory; readonly rows: Iterable<PackedChange> } {
    const next = new Inventory((table) => (isReplacement && table !== 'local' ? new Catalog() : this.catalogs[table].fork()));
    return { next, rows: next.#recorded(rows) };
  }

  *#recorded(rows: Iterable<Change>): Generator<PackedChange, undefined> {
    for (const { table, key, value } of rows) {
      const content = value && contentOf(value);
      this.catalogs[table].set(key, content);
      yield { table, key, value, checksum: typeof content === 'number' ? content : undefined };
    }
    yield { table: 'local', key: sumsKey, value: this.sums };
  }

  /** Fills the catalog of a table. Returns the sums, if they are among its rows. */
  *#readTable(file: LmdbFile, table: Table, digest: Digest): Generator<number, Uint8Array | undefined, undefined> {
    const catalog = this.catalogs[table];
    // These are stored in the order of their digests.
    const long: CatalogRow[] = [];
    let previous: Uint8Array = new Uint8Array(0);
    let sums: Uint8Array | undefined;
    yield* file.rows(table, (key, stored) => {
      const value = stored.subarray(checksumBytes);
      const checksum = checksumOf(value);
      if (stored.length < checksumBytes || checksum !== readInt32(stored, 0)) throw damagedRow(file.path, table, key);
      if (isFiled(key)) {
        const whole = unfile(value);
        if (compareBytes(filedKey(whole.key, digest).subarray(0, -1), key.subarray(0, -1)) !== 0) throw damagedRow(file.path, table, key);
        long.push({ key: whole.key.slice(), content: contentOf(whole.value.slice()) });
      } else if (table === 'local' && compareBytes(key, sumsKey) === 0) {
        sums = value;
      } else {
        catalog.append(key, value.length <= shortValueBytesMax ? value : checksum, previous);
        previous = key;
      }
    });
    for (const { key, content } of long) catalog.set(key, content);
    return sums;
  }

  /** Returns true if an older release, which leaves the sums as they are, has opened the file since they were written. */
  #isNewerThan(stored: Uint8Array): boolean {
    const { sums } = this;
    const hasGrown = (at: number): boolean => compareBytes(field(sums, at), field(stored, at)) > 0;
    // The first release does not count its starts. It knows only format 1, which has no watermark.
    return hasGrown(0) || (hasGrown(1) && this.catalogs.meta.get(watermarkKey) === undefined);
  }
}

export function field(bytes: Uint8Array, at: number): Uint8Array {
  return bytes.subarray(at * fieldBytes, (at + 1) * fieldBytes);
}
