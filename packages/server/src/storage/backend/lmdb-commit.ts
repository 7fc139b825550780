import { isError } from '@conclave/wire';
import type { Database, GetOptions, Transaction } from 'lmdb';
import type { Row, ScanOptions, Table } from './backend.ts';
import { checksumOf, compareBytes, readInt32 } from './bytes.ts';
import type { Content } from './catalog-run.ts';
import type { Inventory } from './inventory.ts';
import { type Digest, filedKey, filedKeyBytes, isLong, unfile } from './long-keys.ts';
import { checksumBytes } from './row-format.ts';
import { damagedRow, StateCorruptionError } from './state-corruption-error.ts';

/** An open LMDB file. */
export interface LmdbTables {
  readonly file: string;
  readonly stores: Readonly<Record<Table, LmdbStore>>;
  readonly digest: Digest;
}

/** The engine accepts a transaction in every read, but its types omit it in some. */
export type LmdbStore = Database<Uint8Array, Uint8Array> & {
  getBinaryFast(key: Uint8Array, options: GetOptions): Buffer | undefined;
};

/** Rows and bytes that a step of a scrub reads, in about a millisecond. */
const scrubRows = 256;
const scrubBytes = 512 << 10;
const noBytes = new Uint8Array(0);

/**
 * Reads one commit of the LMDB backend. Its inventory says which rows exist, and has the short values. The others come from the
 * file, and a read throws StateCorruptionError ('state-corrupt') unless it finds what the inventory expects.
 */
export class LmdbCommit {
  readonly inventory: Inventory;
  readonly #tables: LmdbTables;
  readonly #within: { readonly transaction: Transaction };
  #users = 1;

  constructor(tables: LmdbTables, inventory: Inventory, transaction: Transaction) {
    this.#tables = tables;
    this.inventory = inventory;
    this.#within = { transaction };
  }

  /** Keeps the commit readable until a further {@link release}. */
  retain(): void {
    this.#users++;
  }

  release(): void {
    if (--this.#users === 0) this.#within.transaction.done();
  }

  get(table: Table, key: Uint8Array): Uint8Array | undefined {
    const content = this.inventory.catalogs[table].get(key);
    return typeof content === 'number' ? this.#read(table, key, content) : content;
  }

  scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options: ScanOptions = {}): Iterable<Row> {
    return this.inventory.catalogs[table].scan(start, end, options, (key, content) => {
      if (typeof content !== 'number') return { key, value: content };
      return { key, value: options.keysOnly ? noBytes : this.#read(table, key, content) };
    });
  }

  /** Compares some rows of the file with the inventory. Returns the key to continue from, or undefined at the end of the table. */
  scrub(table: Table, start: Uint8Array): Uint8Array | undefined {
    let count = 0;
    let bytes = 0;
    for (const { key, content } of this.inventory.catalogs[table].scan(start, undefined, {}, (key, content) => ({ key, content }))) {
      if (count >= scrubRows || bytes >= scrubBytes) {
        this.#checkCount(table, { start, end: key }, count);
        return key;
      }
      bytes += key.length + this.#read(table, key, content).length;
      count++;
    }
    this.#checkCount(table, { start }, count);
    return undefined;
  }

  /** Finds deleted rows that an old page has brought back. Long keys are stored in another order, and `local` also has the sums. */
  #checkCount(table: Table, range: { readonly start: Uint8Array; readonly end?: Uint8Array }, expected: number): void {
    if (table === 'local' || isLong(range.start) || isLong(range.end ?? noBytes)) return;
    const { file, stores } = this.#tables;
    const count = readingLmdb(() => stores[table].getKeysCount({ ...range, ...this.#within }));
    if (count !== expected) throw new StateCorruptionError(`${file}: a part of table ${table} has ${count} rows instead of ${expected}`);
  }

  #read(table: Table, key: Uint8Array, expected: Content): Uint8Array {
    const checksum = typeof expected === 'number' ? expected : checksumOf(expected);
    const value = isLong(key) ? this.#long(table, key, checksum) : this.stored(table, key, checksum);
    if (value === undefined) throw damagedRow(this.#tables.file, table, key, 'is missing');
    return value;
  }

  #long(table: Table, key: Uint8Array, checksum: number): Uint8Array | undefined {
    const filed = filedKey(key, this.#tables.digest);
    for (let slot = 0; slot <= 0xff; slot++) {
      filed[filedKeyBytes - 1] = slot;
      const stored = this.stored(table, filed, undefined);
      const row = stored && unfile(stored);
      if (row !== undefined && compareBytes(row.key, key) === 0 && checksumOf(row.value) === checksum) return row.value;
    }
    return undefined;
  }

  /** Returns the data under a stored key, without its checksum. @param expected - the checksum, if it is known */
  stored(table: Table, key: Uint8Array, expected: number | undefined): Uint8Array | undefined {
    // The engine would read a later commit, whose rows would look damaged.
    if (this.#users === 0) throw new Error(`a read of ${table} was continued after its commit was replaced or closed`);
    let stored: Buffer | undefined;
    try {
      stored = this.#tables.stores[table].getBinaryFast(key, this.#within);
    } catch (cause) {
      throw asDamage(cause);
    }
    if (stored === undefined) return undefined;
    const checksum = readInt32(stored, 0);
    if (stored.length >= checksumBytes && checksum === (expected ?? checksum)) {
      const value = copiedValue(stored);
      if (checksumOf(value) === checksum) return value;
    }
    throw damagedRow(this.#tables.file, table, key);
  }
}

/** Copies a value out of a buffer of the engine, whose `length` is that of the stored data and not of the memory. */
function copiedValue(stored: Uint8Array): Uint8Array {
  const length = stored.length - checksumBytes;
  const isShared = length <= slabBytes / 8;
  if (isShared && slabUsed + length > slabBytes) [slab, slabUsed] = [Buffer.allocUnsafeSlow(slabBytes).buffer, 0];
  const copy = isShared ? new Uint8Array(slab, slabUsed, length) : new Uint8Array(Buffer.allocUnsafeSlow(length).buffer);
  if (isShared) slabUsed += length;
  copy.set(viewOf(stored, length));
  return copy;
}

/** Returns the value in a buffer of the engine. Keeps the views of short values, because creating one costs more than the copy. */
function viewOf(bytes: Uint8Array, length: number): Uint8Array {
  if (length > viewBytesMax) return new Uint8Array(bytes.buffer, bytes.byteOffset + checksumBytes, length);
  if (bytes !== viewed) {
    viewed = bytes;
    views = new Array(viewBytesMax + 1);
  }
  views[length] ??= new Uint8Array(bytes.buffer, bytes.byteOffset + checksumBytes, length);
  return views[length];
}

const viewBytesMax = 1_024;
/** Buffer in which the engine returns values, and its views by their length. */
let viewed: Uint8Array | undefined;
let views: (Uint8Array | undefined)[] = [];
const slabBytes = 32 << 10;
let slab: ArrayBufferLike = new ArrayBuffer(0);
let slabUsed = slabBytes + 1;

/**
 * Error codes of the engine for a damaged file: page not found, wrong page type, not an LMDB file, wrong version of the format,
 * branches in a circle.
 */
const corruptCodes: readonly unknown[] = [-30797, -30796, -30793, -30794, -30787];

/** Runs a call into the engine, and turns its errors about damaged pages into StateCorruptionError. */
export function readingLmdb<T>(read: () => T): T {
  try {
    return read();
  } catch (cause) {
    throw asDamage(cause);
  }
}

function asDamage(cause: unknown): unknown {
  if (!isError(cause) || !('code' in cause) || !corruptCodes.includes(cause.code)) return cause;
  return new StateCorruptionError(`the database is damaged: ${cause.message}`, { cause });
}
