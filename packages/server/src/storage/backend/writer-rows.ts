import type { WriterContext } from './writer-context.ts';

/** A row in its chunk, with the offsets of its header, its stored key, its stored data and its end. */
type PackedRow = Readonly<{ buffer: ArrayBuffer; view: DataView } & Record<RowField, number>>;
type RowField = 'table' | 'flags' | 'at' | 'keyAt' | 'storedAt' | 'end';

/** The rows of one commit. */
export interface WriterRows {
  /** Chunks in the order in which their rows are written. Each holds whole rows and nothing else. */
  readonly chunks: ArrayBuffer[];
  /** Set, by the number of a table, if the commit empties that table before it writes. */
  isEmptied: readonly boolean[];
  /** Visits each row. The object is valid only during the visit, because one for each row would cost more. */
  forEach(visit: (row: PackedRow) => void): void;
  /**
   * Lists all rows in one turn of the event loop, and therefore in one transaction, which the engine begins after this turn. An
   * error in this method must end the thread, because the engine would write the rows listed before it.
   */
  write(): Promise<unknown>;
}

export function writerRows({ crc32, format, stores }: WriterContext): WriterRows {
  const { flagsAt, keyLengthAt, dataLengthAt, rowHeaderBytes, checksumBytes, deleteFlag, longFlag, skipFlag, checksumFlag } = format;
  const slotMax = 0xff;
  const wholeKeyAt = checksumBytes + Uint32Array.BYTES_PER_ELEMENT;

  const slots = {
    /** Stored data of long keys as this commit will leave them, by table and digest. The position in the array is the slot. */
    byDigest: new Map<string, (Buffer | undefined)[]>(),

    of(table: number, filed: Buffer): (Buffer | undefined)[] {
      const name = `${table} ${filed.toString('latin1', 0, filed.length - 1)}`;
      const known = slots.byDigest.get(name);
      if (known !== undefined) return known;
      const held: (Buffer | undefined)[] = [];
      slots.byDigest.set(name, held);
      if (rows.isEmptied[table]) return held;
      const end = Buffer.from(filed).fill(slotMax, filed.length - 1);
      for (const { key, value } of stores[table]!.getRange({ start: filed, end, inclusiveEnd: true }))
        held[key[key.length - 1]!] = Buffer.from(value);
      return held;
    },

    /** Returns the slot that holds the long key of `stored`, or the lowest free one. */
    find(held: readonly (Buffer | undefined)[], stored: Buffer): number {
      const keyEnd = wholeKeyAt + stored.readUInt32LE(checksumBytes);
      let free = held.length;
      for (let slot = held.length - 1; slot >= 0; slot--) {
        const value = held[slot];
        if (value === undefined) free = slot;
        else if (value.length >= keyEnd && value.compare(stored, checksumBytes, keyEnd, checksumBytes, keyEnd) === 0) return slot;
      }
      if (free > slotMax) throw new Error('more than 256 long keys share a digest');
      return free;
    },

    /** Writes the slot of a long key into the last byte of its stored key, or marks the row to be skipped. */
    place({ buffer, view, table, flags, at, keyAt, storedAt, end }: PackedRow): void {
      const stored = Buffer.from(buffer, storedAt, end - storedAt);
      const held = slots.of(table, Buffer.from(buffer, keyAt, storedAt - keyAt));
      const slot = slots.find(held, stored);
      if (flags & deleteFlag && held[slot] === undefined) view.setUint8(at + flagsAt, skipFlag);
      else held[slot] = flags & deleteFlag ? undefined : stored;
      view.setUint8(storedAt - 1, slot);
    },
  };

  const rows: WriterRows = {
    chunks: [],
    isEmptied: [],

    forEach(visit) {
      for (const buffer of rows.chunks) {
        const view = new DataView(buffer);
        const row = { buffer, view, table: 0, flags: 0, at: 0, keyAt: 0, storedAt: 0, end: 0 };
        for (const { byteLength } = buffer; row.at < byteLength; row.at = row.end) {
          row.table = view.getUint8(row.at);
          row.flags = view.getUint8(row.at + flagsAt);
          row.keyAt = row.at + rowHeaderBytes;
          row.storedAt = row.keyAt + view.getUint16(row.at + keyLengthAt, true);
          row.end = row.storedAt + view.getUint32(row.at + dataLengthAt, true);
          visit(row);
        }
      }
    },

    write() {
      rows.forEach((row) => {
        const { buffer, view, flags, storedAt, end } = row;
        const valueAt = storedAt + checksumBytes;
        if (!(flags & (deleteFlag | checksumFlag))) view.setUint32(storedAt, crc32(new Uint8Array(buffer, valueAt, end - valueAt)), true);
        if (flags & longFlag) slots.place(row);
      });
      let written: Promise<unknown> = Promise.resolve();
      for (const [table, store] of stores.entries()) if (rows.isEmptied[table]) written = store.clearAsync();
      rows.forEach(({ buffer, table, flags, keyAt, storedAt, end }) => {
        if (flags === skipFlag) return;
        const store = stores[table]!;
        const key = new Uint8Array(buffer, keyAt, storedAt - keyAt);
        written = flags & deleteFlag ? store.remove(key) : store.put(key, new Uint8Array(buffer, storedAt, end - storedAt));
      });
      return written;
    },
  };
  return rows;
}
