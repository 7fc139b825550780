import { type Change, checkKey, type Table, tables } from './backend.ts';
import { filedKeyBytes, isLong } from './long-keys.ts';
import { checksumBytes, checksumFlag, dataLengthAt, deleteFlag, flagsAt, keyLengthAt, longFlag, rowHeaderBytes } from './row-format.ts';

export interface PackedChange extends Change {
  /** The CRC-32 of the value, if it is known already. */
  readonly checksum?: number | undefined;
}

/**
 * Packs changes into chunks for the writer thread, in the format described in `row-format.ts`. Each call packs one chunk:
 * packing costs about 0.7 µs a row, so a whole commit at once would block the event loop.
 */
export class ChunkPacker {
  readonly #changes: Iterator<PackedChange>;
  readonly #file: (key: Uint8Array) => Uint8Array;
  #next: IteratorResult<PackedChange> | undefined;
  #bytes = scratch;
  #view = new DataView(this.#bytes.buffer);

  /** @param file - returns the stored form of a long key */
  constructor(changes: Iterable<PackedChange>, file: (key: Uint8Array) => Uint8Array) {
    this.#changes = changes[Symbol.iterator]();
    this.#file = file;
  }

  get isDone(): boolean {
    return this.#next?.done === true;
  }

  /** Packs the next rows; at least one if any is left. */
  next(): ArrayBuffer {
    let at = 0;
    this.#next ??= this.#changes.next();
    for (let rows = 0; !this.#next.done && rows < chunkRowsMax; rows++) {
      const change: PackedChange = this.#next.value;
      checkKey(change.table, change.key);
      const size = packedSizeMax(change);
      if (at + size > this.#bytes.length) {
        if (at > 0) break;
        this.#bytes = new Uint8Array(size);
        this.#view = new DataView(this.#bytes.buffer);
      }
      at = this.#pack(change, at);
      this.#next = this.#changes.next();
    }
    return this.#bytes.buffer.slice(0, at);
  }

  #pack({ table, key, value, checksum }: PackedChange, start: number): number {
    const bytes = this.#bytes;
    const long = isLong(key);
    const storedKey = long ? this.#file(key) : key;
    bytes[start] = tableNumbers[table];
    bytes[start + flagsAt] = (value === undefined ? deleteFlag : 0) | (long ? longFlag : checksum === undefined ? 0 : checksumFlag);
    this.#view.setUint16(start + keyLengthAt, storedKey.length, true);
    const stored = copy(storedKey, bytes, start + rowHeaderBytes);
    this.#view.setInt32(stored, checksum ?? 0, true);
    let end = stored + checksumBytes;
    if (long) {
      this.#view.setUint32(end, key.length, true);
      end = copy(key, bytes, end + 4);
    }
    if (value !== undefined) end = copy(value, bytes, end);
    this.#view.setUint32(start + dataLengthAt, end - stored, true);
    return end;
  }
}

/** Bounds of a chunk, chosen so that packing it takes well under a millisecond. A larger row gets a chunk to itself. */
const chunkRowsMax = 1000;
const chunkBytesMax = 256 << 10;
/** Shared by all packers, because each chunk is copied out before another is begun. */
const scratch = new Uint8Array(chunkBytesMax);

const tableNumbers = Object.fromEntries(tables.map((table, number) => [table, number])) as Readonly<Record<Table, number>>;

function packedSizeMax({ key, value }: Change): number {
  const fixed = rowHeaderBytes + checksumBytes + key.length + (value === undefined ? 0 : value.length);
  return isLong(key) ? fixed + filedKeyBytes + 4 : fixed;
}

/** Copies `source` and returns the end of the copy. For short arrays a loop is faster than a call into native code. */
function copy(source: Uint8Array, target: Uint8Array, at: number): number {
  const length = source.length;
  if (length > loopCopyMax) target.set(source, at);
  else for (let i = 0; i < length; i++) target[at + i] = source[i]!;
  return at + length;
}

const loopCopyMax = 48;
