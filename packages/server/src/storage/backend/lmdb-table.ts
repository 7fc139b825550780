import { crc32 } from 'node:zlib';
import { isError } from '@conclave/wire';
import type { Database, GetOptions, RangeOptions, Transaction } from 'lmdb';
import type { Row, RowCount, ScanOptions } from './backend.ts';
import { compareBytes, endOfPrefix } from './bytes.ts';
import { checksumBytes } from './lmdb-writer.ts';
import { type Digest, filedKey, filedKeyBytes, isFiled, isLong, isSameBucket, plainKeyBytesMax, unfile } from './long-keys.ts';
import { StateCorruptionError } from './state-corruption-error.ts';

/** Reads one table of the LMDB backend. Throws StateCorruptionError ('state-corrupt') for data that cannot have been written. */
export class LmdbTable {
  readonly #name: string;
  readonly #store: TransactionalReads;
  readonly #digest: Digest;
  /** The transaction to read in; empty for the newest one. */
  readonly #within: { readonly transaction?: Transaction };
  #openScans = 0;

  /** @param name - the table and its file, for error messages */
  constructor(name: string, store: Database<Uint8Array | undefined, Uint8Array>, digest: Digest, transaction?: Transaction) {
    this.#name = name;
    this.#store = store as TransactionalReads;
    this.#digest = digest;
    this.#within = transaction === undefined ? {} : { transaction };
  }

  /** Returns the table as seen by one read transaction. */
  in(transaction: Transaction): LmdbTable {
    return new LmdbTable(this.#name, this.#store, this.#digest, transaction);
  }

  /** Number of scans that were started but neither consumed nor returned. Each holds a read transaction, which pins pages. */
  get openScans(): number {
    return this.#openScans;
  }

  get(key: Uint8Array): Uint8Array | undefined {
    if (key.length === 0) return undefined;
    return isLong(key) ? this.#getLong(key) : this.#getPlain(key);
  }

  scan(start: Uint8Array, end: Uint8Array | undefined, options: ScanOptions): Iterable<Row> {
    const { limit = Number.POSITIVE_INFINITY } = options;
    if (limit <= 0 || end?.length === 0) return [];
    const rows = this.#inOrder(start, end, options);
    // Only a long bound can fall inside a bucket, where the stored range is too wide.
    const isExact = !isLong(start) && (end === undefined || !isLong(end));
    return isExact && limit === Number.POSITIVE_INFINITY ? rows : within(rows, start, end, limit);
  }

  /** Lets the engine step over the rows, which is twenty times as fast as reading their keys. Cannot begin or end within a bucket. */
  count(start: Uint8Array, end: Uint8Array | undefined, limit: number): RowCount | undefined {
    if (isLong(start) || (end !== undefined && (isLong(end) || end.length === 0))) return undefined;
    return readingLmdb(() => {
      const [next] = this.#store.getKeys(Object.assign(storedRange(start, end, false), this.#within, { offset: limit, limit: 1 }));
      if (next !== undefined) return isFiled(next) ? undefined : { count: limit, next };
      return { count: this.#store.getKeysCount(Object.assign(storedRange(start, end, false), this.#within)), next };
    });
  }

  stats(): TableStats {
    const { pageSize, entryCount, treeBranchPageCount, treeLeafPageCount, overflowPages } = this.#store.getStats() as TreeStats;
    return { rows: entryCount, bytes: (treeBranchPageCount + treeLeafPageCount + overflowPages) * pageSize };
  }

  #getPlain(key: Uint8Array): Uint8Array | undefined {
    let stored: Buffer | undefined;
    try {
      stored = this.#store.getBinaryFast(key, this.#within);
    } catch (cause) {
      throw asDamage(cause);
    }
    if (stored === undefined) return undefined;
    return checkedValue(stored, stored.length) ?? this.#damaged(key);
  }

  #getLong(key: Uint8Array): Uint8Array | undefined {
    const start = filedKey(key, this.#digest);
    const end = start.slice();
    end[filedKeyBytes - 1] = 0xff;
    const slots = readingLmdb(() => [...this.#store.getRange({ start, end, inclusiveEnd: true, ...this.#within })]);
    return slots.map(({ key: filed, value }) => unfile(value ?? this.#damaged(filed))).find((row) => compareBytes(row.key, key) === 0)
      ?.value;
  }

  /** Returns the rows of the stored range in the order of their whole keys. */
  *#inOrder(start: Uint8Array, end: Uint8Array | undefined, options: ScanOptions): Generator<Row, undefined> {
    const { reverse = false, keysOnly = false } = options;
    const range = storedRange(start, end, reverse);
    Object.assign(range, this.#within);
    const found = (keysOnly ? this.#store.getKeys(range) : this.#store.getRange(range))[Symbol.iterator]();
    this.#openScans++;
    try {
      let bucket: StoredRow[] = [];
      for (let next = found.next(); !next.done; next = found.next()) {
        const row = ArrayBuffer.isView(next.value) ? this.#keyOnly(next.value) : next.value;
        const { key, value } = row;
        if (value === undefined) this.#damaged(key);
        if (bucket.length > 0 && !(isFiled(key) && isSameBucket(key, bucket[0]!.key))) {
          yield* sorted(bucket, reverse);
          bucket = [];
        }
        if (isFiled(key)) bucket.push({ key, stored: value });
        else yield row as Row;
      }
      if (bucket.length > 0) yield* sorted(bucket, reverse);
    } catch (cause) {
      throw asDamage(cause);
    } finally {
      this.#openScans--;
      // Releases the read transaction. Has no effect after the last row.
      found.return?.();
    }
  }

  /** Returns the row of a stored key. Reads its value only if that holds a long key. */
  #keyOnly(key: Uint8Array): Row {
    return { key, value: isFiled(key) ? (this.#getPlain(key) ?? this.#gone(key)) : noBytes };
  }

  #gone(key: Uint8Array): never {
    throw new StateCorruptionError(`${this.#name}: a key of ${key.length} bytes is listed but has no value`);
  }

  #damaged(key: Uint8Array): never {
    const shown = Buffer.from(key.subarray(0, 64)).toString('hex');
    throw new StateCorruptionError(`${this.#name}: the value of key ${shown} (${key.length} bytes, hex) does not match its checksum`);
  }
}

/**
 * Decodes a stored value in place of the engine, which would create a buffer for each. Returns undefined if the value does not
 * match its checksum. `bytes` is reused for the next read, and its `length` is not that of the memory behind it.
 */
export function checkedValue(bytes: Uint8Array, size: number): Uint8Array | undefined {
  if (size < checksumBytes) return undefined;
  const expected = bytes[0]! | (bytes[1]! << 8) | (bytes[2]! << 16) | (bytes[3]! << 24);
  const value = copied(bytes, checksumBytes, size);
  if (value.length > loopBytesMax) return (crc32(value) | 0) === expected ? value : undefined;
  let sum = -1;
  for (let at = 0; at < value.length; at++) sum = crcTable[(sum ^ value[at]!) & 0xff]! ^ (sum >>> 8);
  return ~sum === expected ? value : undefined;
}

/** Copies bytes out of a buffer of the engine. Small copies share slabs, because a buffer for each costs more than reading it. */
export function copied(bytes: Uint8Array, start: number, end: number): Uint8Array {
  const length = end - start;
  const isShared = length <= slabBytes / 8;
  if (isShared && slabUsed + length > slabBytes) [slab, slabUsed] = [Buffer.allocUnsafeSlow(slabBytes).buffer, 0];
  const copy = isShared ? new Uint8Array(slab, slabUsed, length) : new Uint8Array(Buffer.allocUnsafeSlow(length).buffer);
  if (isShared) slabUsed += length;
  if (length > loopBytesMax) copy.set(viewOf(bytes, start, length));
  else for (let at = 0; at < length; at++) copy[at] = bytes[start + at]!;
  return copy;
}

/** Returns a part of a buffer of the engine. Keeps the views of short values, because creating one costs more than the copy. */
function viewOf(bytes: Uint8Array, start: number, length: number): Uint8Array {
  if (start !== checksumBytes || length > viewBytesMax) return new Uint8Array(bytes.buffer, bytes.byteOffset + start, length);
  if (bytes !== viewed) {
    viewed = bytes;
    views = new Array(viewBytesMax + 1);
  }
  views[length] ??= new Uint8Array(bytes.buffer, bytes.byteOffset + start, length);
  return views[length];
}

const viewBytesMax = 1_024;
/** Buffer in which the engine returns values, and its views by their length. */
let viewed: Uint8Array | undefined;
let views: (Uint8Array | undefined)[] = [];
const slabBytes = 32 << 10;
let slab: ArrayBufferLike = new ArrayBuffer(0);
let slabUsed = slabBytes + 1;
/** Bytes up to which a loop is faster than a call into native code. */
const loopBytesMax = 64;
const crcTable = Int32Array.from({ length: 256 }, (_, byte) => ~crc32(Uint8Array.of(byte), 0xffffffff));

function* within(rows: Iterable<Row>, start: Uint8Array, end: Uint8Array | undefined, limit: number): Generator<Row, undefined> {
  let left = limit;
  for (const row of rows) {
    if (compareBytes(row.key, start) < 0 || (end !== undefined && compareBytes(row.key, end) >= 0)) continue;
    yield row;
    if (--left === 0) return;
  }
}

/** The engine accepts a transaction in every read, but its types omit it in some. */
type TransactionalReads = Database<Uint8Array | undefined, Uint8Array> & {
  getBinaryFast(key: Uint8Array, options: GetOptions): Buffer | undefined;
};

export interface TableStats {
  readonly rows: number;
  /** Size of the pages in use. */
  readonly bytes: number;
}

interface TreeStats {
  readonly pageSize: number;
  readonly entryCount: number;
  readonly treeBranchPageCount: number;
  readonly treeLeafPageCount: number;
  readonly overflowPages: number;
}

interface StoredRow {
  readonly key: Uint8Array;
  /** Without the checksum. */
  readonly stored: Uint8Array;
}

/**
 * Returns the range of stored keys that holds all rows with `start <= key < end`. For long bounds
 * it includes their whole buckets.
 */
function storedRange(start: Uint8Array, end: Uint8Array | undefined, reverse: boolean): RangeOptions {
  const low = start.length === 0 ? lowestKey : start.subarray(0, plainKeyBytesMax);
  const high = end !== undefined && isLong(end) ? endOfPrefix(end.subarray(0, plainKeyBytesMax)) : end;
  if (!reverse) return high === undefined ? { start: low } : { start: low, end: high };
  // The engine walks down from `start`. `end` is always set, because its default would omit a row.
  const downTo = { reverse, end: low, inclusiveEnd: true };
  return high === undefined ? downTo : { ...downTo, start: high, exclusiveStart: true };
}

const lowestKey = Uint8Array.of(0);
const noBytes = new Uint8Array(0);

function sorted(bucket: readonly StoredRow[], reverse: boolean): Row[] {
  const rows = bucket.map(({ stored }) => unfile(stored));
  const direction = reverse ? -1 : 1;
  return rows.sort((a, b) => direction * compareBytes(a.key, b.key));
}

/**
 * Error codes of the engine for a damaged file: page not found, wrong page type, not an LMDB file, wrong version of the format.
 */
const corruptCodes: readonly unknown[] = [-30797, -30796, -30793, -30794];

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
