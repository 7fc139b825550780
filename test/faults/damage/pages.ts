/** Finds the pages in use in an undamaged database of Conclave (LMDB) or of etcd (bbolt). */

export interface Span {
  readonly at: number;
  readonly bytes: number;
}

export interface Page extends Span {
  readonly table: string;
  readonly kind: 'header' | 'branch' | 'leaf' | 'overflow' | 'free list';
  /** Bytes in use, in groups that are hit equally often: for a leaf its header, the places of its rows, keys and values. */
  readonly used: readonly (readonly Span[])[];
}

const noPage = 2n ** 64n - 1n;

function span(at: number, bytes: number): Span {
  return { at, bytes };
}

/** Splits the bytes of a large value at the ends of pages. */
function overflowPages(table: string, { at, bytes }: Span, pageBytes: number): Page[] {
  return Array.from({ length: Math.ceil(bytes / pageBytes) }, (_, number) => {
    const start = at + number * pageBytes;
    const used = Math.min(pageBytes, at + bytes - start);
    return { at: start, bytes: pageBytes, table, kind: 'overflow', used: [[span(start, Math.min(24, used))], [span(start, used)]] };
  });
}

export function lmdbPages(file: Buffer): readonly Page[] {
  const headerBytes = 24;
  const nodeBytes = 8;
  const bytes = file.readUInt32LE(48);
  const pages = [0, bytes].map((at): Page => ({ at, bytes, table: 'file', kind: 'header', used: [[span(at, 160)]] }));
  const walk = (number: bigint, table: string): void => {
    if (number === noPage) return;
    const at = Number(number) * bytes;
    const isBranch = (file.readUInt16LE(at + 18) & 1) !== 0;
    const rows = file.readUInt16LE(at + 20) / 2;
    const places = [span(at + headerBytes, 2 * rows)];
    const keys: Span[] = [];
    const values: Span[] = [];
    for (let row = 0; row < rows; row++) {
      const node = at + headerBytes + file.readUInt16LE(at + headerBytes + 2 * row);
      const key = span(node + nodeBytes, file.readUInt16LE(node + 6));
      const value = span(key.at + key.bytes, file.readUInt32LE(node));
      places.push(span(node, nodeBytes));
      keys.push(key);
      if (isBranch) {
        walk(BigInt(file.readUIntLE(node, 6)), table);
        continue;
      }
      const isLarge = (file.readUInt16LE(node + 4) & 1) !== 0;
      values.push(isLarge ? span(value.at, 24) : value);
      if (isLarge) pages.push(...overflowPages(table, span(file.readUIntLE(value.at, 6) * bytes, headerBytes + value.bytes), bytes));
      if (table === 'tables') walk(file.readBigUInt64LE(value.at + 40), file.toString('latin1', key.at, value.at).replace(/\0$/, ''));
    }
    const kind = table === 'file' ? 'free list' : isBranch ? 'branch' : 'leaf';
    pages.push({ at, bytes, table, kind, used: [[span(at, headerBytes)], places, keys, values] });
  };
  const newest = file.readBigUInt64LE(152) > file.readBigUInt64LE(bytes + 152) ? 0 : bytes;
  walk(file.readBigUInt64LE(newest + 88), 'file');
  walk(file.readBigUInt64LE(newest + 136), 'tables');
  return pages;
}

/** etcd stores no free list. Its small tables lie within the rows of the list of tables. */
export function boltPages(file: Buffer): readonly Page[] {
  const headerBytes = 16;
  const nodeBytes = 16;
  const bytes = file.readUInt32LE(24);
  const pages = [0, bytes].map((at): Page => ({ at, bytes, table: 'file', kind: 'header', used: [[span(at, 80)]] }));
  const walk = (number: bigint, table: string): void => {
    if (number === 0n) return;
    const at = Number(number) * bytes;
    const isBranch = (file.readUInt16LE(at + 8) & 1) !== 0;
    const rows = file.readUInt16LE(at + 10);
    const keys: Span[] = [];
    const values: Span[] = [];
    for (let row = 0; row < rows; row++) {
      const node = at + headerBytes + nodeBytes * row;
      const fields = isBranch ? node : node + 4;
      const key = span(node + file.readUInt32LE(fields), file.readUInt32LE(fields + 4));
      keys.push(key);
      if (isBranch) {
        walk(file.readBigUInt64LE(node + 8), table);
        continue;
      }
      const value = span(key.at + key.bytes, file.readUInt32LE(node + 12));
      values.push(value);
      if (table === 'tables') walk(file.readBigUInt64LE(value.at), file.toString('latin1', key.at, value.at));
    }
    const used = [[span(at, headerBytes)], [span(at + headerBytes, nodeBytes * rows)], keys, values];
    pages.push({ at, bytes, table, kind: isBranch ? 'branch' : 'leaf', used });
    const end = Math.max(at + bytes, ...values.map((value) => value.at + value.bytes));
    pages.push(...overflowPages(table, span(at + bytes, end - at - bytes), bytes));
  };
  const newest = file.readBigUInt64LE(64) > file.readBigUInt64LE(bytes + 64) ? 0 : bytes;
  walk(file.readBigUInt64LE(newest + 32), 'tables');
  return pages;
}
