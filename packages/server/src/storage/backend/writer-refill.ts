import type { TreeStats, WriterContext } from './writer-context.ts';
import type { WriterRows } from './writer-rows.ts';

/** A committed row. Its key is latin1 text. */
type MovedRow = { readonly key: string; readonly stored: Buffer };

/**
 * Fills the pages of `log` again. Compaction removes rows from all of them, and the engine merges a page only when it is three
 * quarters empty. So a commit that deletes rows there also deletes some of their neighbours, and puts them back.
 */
export function writerRefill({ fs, format, path, root, tables, stores }: WriterContext): (rows: WriterRows) => void {
  const { rowHeaderBytes, deleteFlag, checksumFlag } = format;
  const log = tables.indexOf('log');
  /** Keeps the pages about two thirds full. */
  const creditPerDeletion = 2.5;
  const keyBytesLimit = 64;
  /** A row in a leaf takes at most half of it, with this much for its key and the headers. A larger value has its own pages. */
  const overheadBytes = 148;
  const freeBytesMin = 1 << 30;
  /** Rows that may be moved, at most those of two runs. It carries over to the next commit, also as a debt. */
  let credit = 0;

  const refill = {
    /** Returns the committed rows to move, in order: runs of hundreds or more that begin at a deleted row. */
    neighbours(rows: WriterRows): MovedRow[] {
      const deleted: string[] = [];
      const written: [ArrayBuffer, number, number][] = [];
      rows.forEach(({ buffer, table, flags, keyAt, storedAt }) => {
        if (table !== log) return;
        if (flags === deleteFlag) deleted.push(Buffer.from(buffer, keyAt, storedAt - keyAt).toString('latin1'));
        else written.push([buffer, keyAt, storedAt - keyAt]);
      });
      if (deleted.length === 0) return [];
      const changed = new Set([...deleted, ...written.map((key) => Buffer.from(...key).toString('latin1'))]);
      const store = stores[log]!;
      const end = Buffer.from(deleted.sort().at(-1)!, 'latin1');
      const moved: MovedRow[] = [];
      let passed = '';
      root.resetReadTxn();
      const { pageSize, entryCount, treeLeafPageCount } = store.getStats() as TreeStats;
      // A run leaves a partly filled page at each end, so it must span many. Larger pages need longer runs, unless the rows are larger too.
      const rowsPerPage = entryCount / Math.max(1, treeLeafPageCount);
      const runCredit = Math.max(256, Math.min(24 * rowsPerPage, pageSize / 16));
      for (const start of deleted) {
        credit = Math.min(2 * runCredit, credit + creditPerDeletion);
        if (credit < runCredit || start <= passed) continue;
        // Above every key, in case the run reaches the end.
        passed = '\u0100';
        for (const key of store.getKeys({ start: Buffer.from(start, 'latin1'), end })) {
          const text = Buffer.prototype.latin1Slice.call(key, 0, key.length);
          if (changed.has(text)) continue;
          const stored = store.getBinaryFast(key)!;
          if (stored.length < pageSize / 2 - overheadBytes && key.length < keyBytesLimit)
            moved.push({ key: text, stored: Buffer.from(stored.subarray(0, stored.length)) });
          credit -= 1 + stored.length / pageSize;
          if (credit > 0) continue;
          passed = text;
          break;
        }
      }
      return moved;
    },

    /** Returns a chunk that deletes the rows and puts them back. They keep their checksums: a damaged row must not get a valid one. */
    pack(moved: readonly MovedRow[]): ArrayBuffer {
      const bytes = Buffer.alloc(moved.reduce((sum, { key, stored }) => sum + 2 * (rowHeaderBytes + key.length) + stored.length, 0));
      let at = 0;
      // Rows that are put in order leave half-empty pages behind. So five of eight go first, and the others fill those pages.
      const first = moved.filter((_, position) => (position * 5) % 8 < 5);
      const others = moved.filter((_, position) => (position * 5) % 8 >= 5);
      for (const [position, { key, stored }] of [...moved, ...first, ...others].entries()) {
        const isDeletion = position < moved.length;
        at = bytes.writeUInt8(log, at);
        at = bytes.writeUInt8(isDeletion ? deleteFlag : checksumFlag, at);
        at = bytes.writeUInt16LE(key.length, at);
        at = bytes.writeUInt32LE(isDeletion ? 0 : stored.length, at);
        at += bytes.write(key, at, 'latin1');
        if (!isDeletion) at += stored.copy(bytes, at);
      }
      return bytes.buffer;
    },
  };

  return (rows) => {
    const moved = rows.isEmptied[log] ? [] : refill.neighbours(rows);
    if (moved.length === 0) return;
    const { bavail, bsize } = fs.statfsSync(path);
    if (bavail * bsize >= freeBytesMin) rows.chunks.push(refill.pack(moved));
  };
}
