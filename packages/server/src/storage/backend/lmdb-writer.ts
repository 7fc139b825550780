import type { Database, RootDatabaseOptions } from 'lmdb';

/**
 * The thread that writes to LMDB. It receives a commit as packed rows in one or more chunks, and answers
 * when the transaction is durable. Between commits, it looks up values for the main thread.
 *
 * It is a separate thread because lmdb-js otherwise encodes every row on the thread that serves requests (measured:
 * 1.7–3 µs a row against 0.7 for packing), cannot spread one transaction over several turns of the event loop, and would
 * wait for the disk in libuv's pool.
 *
 * A chunk is a sequence of rows, little endian:
 *
 *     table (1) · flags (1) · length of the stored key (2) · length of the stored data (4) · stored key · stored data
 *
 * The stored data begins with 4 bytes that are reserved for its checksum. For a long key, the whole key follows (see
 * `long-keys.ts`).
 */
export interface WriterData {
  /** File URL from which the package `lmdb` is resolved. */
  readonly requireFrom: string;
  readonly path: string;
  readonly root: RootDatabaseOptions;
  readonly table: { readonly keyEncoding: 'binary'; readonly encoding: 'binary' };
  readonly tables: readonly string[];
  /** Shared count of the reads that were sent and not yet looked up. */
  readonly backlog: Int32Array;
}

export type WriterRequest =
  /** Sent before the chunks of a commit that empties all tables except `local` first. */
  | { readonly kind: 'clear' }
  /** Carries rows, and the number of the file's last page after the commit before. */
  | { readonly kind: 'chunk'; readonly chunk: ArrayBuffer; readonly isLast: boolean; readonly lastPage: number }
  /** Sets whether a commit that finds the disk full waits for space, or fails. Initially it fails. */
  | { readonly kind: 'waitForRoom'; readonly mayWait: boolean }
  /** Asks the writer to check whether there is enough space again. */
  | { readonly kind: 'checkRoom' }
  /** Asks for the committed values of keys of equal length, which lie one after the other. */
  | { readonly kind: 'read'; readonly table: number; readonly keys: Uint8Array; readonly keyBytes: number }
  | { readonly kind: 'close' };

/** The error with which the system refused disk space. */
interface Shortage {
  readonly error: string;
  readonly code: string;
}

export type WriterReply =
  | { readonly kind: 'committed' }
  /** Refuses a commit, because the file's header is damaged. */
  | { readonly kind: 'damaged' }
  /** Answers a read with the values one after the other, and the end of each. A value that it has left out is empty. */
  | { readonly kind: 'values'; readonly bytes: ArrayBuffer; readonly ends: Int32Array }
  | { readonly kind: 'failed'; readonly error: string; readonly code?: string }
  /**
   * Reports that there is less space than there should be, or, with undefined, that there is enough
   * again. A commit may be waiting for it.
   */
  | { readonly kind: 'room'; readonly shortage: Shortage | undefined };

interface Chunk {
  readonly buffer: ArrayBuffer;
  readonly view: DataView;
  readonly length: number;
}

interface TreeStats {
  /** Bytes. A file keeps the page size of the machine that created it: 4 KiB on most, 16 KiB on Apple silicon, up to 64 KiB. */
  readonly pageSize: number;
  readonly entryCount: number;
  readonly treeDepth: number;
  readonly treeBranchPageCount: number;
  readonly treeLeafPageCount: number;
}

export const rowHeaderBytes = 8;
export const checksumBytes = 4;
export const deleteFlag = 1;
export const longFlag = 2;
/** Marks a row whose checksum is filled in. */
export const checksumFlag = 8;

// The program below repeats these numbers, because it can refer to nothing outside itself.

/**
 * The program of the writer thread. It is passed as source text (`Worker` with `eval`), so that it runs the same way
 * from TypeScript sources, from the build and from a bundle, without a file to find at run time. It can therefore
 * refer to nothing outside itself but types. No function in it has a name, because some compilers wrap named functions
 * in a helper that is missing here.
 *
 * An exiting process, or the termination of a worker, stops this thread wherever its JavaScript is. The engine's mutex must not
 * be held then, because the engine's clean-up would wait for it forever. So no transaction is open while JavaScript runs: this
 * program only lists the rows, and the engine writes the whole list on a thread of libuv's pool, which Node waits for.
 *
 * The engine must never meet a full disk either, because that corrupts its memory. The space that a commit may need is reserved
 * before it begins, as zeroes after the last page.
 */
export function writerProgram(): void {
  const { parentPort, workerData } = process.getBuiltinModule('node:worker_threads');
  const { crc32 } = process.getBuiltinModule('node:zlib');
  const fs = process.getBuiltinModule('node:fs');
  const data: WriterData = workerData;
  const lmdb: typeof import('lmdb') = process.getBuiltinModule('node:module').createRequire(data.requireFrom)('lmdb');
  const root = lmdb.open(data.path, data.root);
  const stores = data.tables.map((name): Database<Uint8Array, Uint8Array> => root.openDB({ name, ...data.table }));
  const file = `${data.path}/data.mdb`;
  let chunks: Chunk[] = [];
  let isReplacement = false;
  let mayWait = false;

  const reader = {
    scratch: new Uint8Array(512 << 10),
    /** Buffer in which the engine returns values, and its views by their length. Creating a view costs more than a short copy. */
    viewed: undefined as Uint8Array | undefined,
    views: [] as (Uint8Array | undefined)[],

    /** Returns stored data without its checksum. Repeats `viewOf` of `lmdb-commit.ts`, which this program cannot import. */
    valueOf(stored: Uint8Array): Uint8Array {
      const length = stored.length - 4;
      if (length > 1_024) return new Uint8Array(stored.buffer, stored.byteOffset + 4, length);
      if (stored !== reader.viewed) [reader.viewed, reader.views] = [stored, new Array(1_025)];
      reader.views[length] ??= new Uint8Array(stored.buffer, stored.byteOffset + 4, length);
      return reader.views[length];
    },

    /** Leaves out what is missing, damaged or beyond the scratch space. The main thread reads that itself, and reports any damage. */
    read(table: number, keys: Uint8Array, keyBytes: number): void {
      const { scratch } = reader;
      const ends = new Int32Array(keys.length / keyBytes);
      const key = new Uint8Array(keyBytes);
      let used = 0;
      let row = 0;
      try {
        for (; row < ends.length; row++) {
          for (let at = 0; at < keyBytes; at++) key[at] = keys[row * keyBytes + at]!;
          const stored = stores[table]!.getBinaryFast(key);
          if (stored !== undefined && used + stored.length > scratch.length) break;
          if (stored !== undefined && stored.length > 4) {
            const value = reader.valueOf(stored);
            if ((crc32(value) | 0) === (stored[0]! | (stored[1]! << 8) | (stored[2]! << 16) | (stored[3]! << 24))) {
              scratch.set(value, used);
              used += value.length;
            }
          }
          ends[row] = used;
        }
      } catch {
        // The main thread meets the same damaged page.
      }
      // An open snapshot would pin the pages that later commits free.
      root.resetReadTxn();
      Atomics.sub(data.backlog, 0, 1);
      const bytes = scratch.buffer.slice(0, used);
      parentPort!.postMessage({ kind: 'values', bytes, ends: ends.fill(used, row) } satisfies WriterReply, [bytes]);
    },
  };

  const rows = {
    /** Returns true if the commit empties the table before it writes. */
    isEmptied(table: number): boolean {
      return isReplacement && data.tables[table] !== 'local';
    },

    /**
     * Stored data of long keys, as this commit will leave them. Listed by table and digest; the
     * position in the array is the slot.
     */
    slots: new Map<string, (Buffer | undefined)[]>(),

    slotsOf(table: number, filed: Buffer): (Buffer | undefined)[] {
      const name = `${table} ${filed.toString('latin1', 0, filed.length - 1)}`;
      const known = rows.slots.get(name);
      if (known !== undefined) return known;
      const held: (Buffer | undefined)[] = [];
      rows.slots.set(name, held);
      if (rows.isEmptied(table)) return held;
      const end = Buffer.from(filed);
      end[filed.length - 1] = 0xff;
      for (const { key, value } of stores[table]!.getRange({ start: filed, end, inclusiveEnd: true }))
        held[key[key.length - 1]!] = Buffer.from(value);
      return held;
    },

    /** Returns the slot that holds the long key of `stored`, or the lowest free one. */
    slotOf(held: readonly (Buffer | undefined)[], stored: Buffer): { readonly slot: number; readonly isHeld: boolean } {
      const keyEnd = 8 + stored.readUInt32LE(4);
      let free = held.length;
      for (let slot = held.length - 1; slot >= 0; slot--) {
        const value = held[slot];
        if (value === undefined) free = slot;
        else if (value.length >= keyEnd && value.compare(stored, 4, keyEnd, 4, keyEnd) === 0) return { slot, isHeld: true };
      }
      if (free > 0xff) throw new Error('more than 256 long keys share a digest');
      return { slot: free, isHeld: false };
    },

    /** Assigns a slot to a long key. Returns false for a deletion of a key that does not exist. */
    place(table: number, flags: number, key: Buffer, stored: Buffer): boolean {
      const held = rows.slotsOf(table, key);
      const { slot, isHeld } = rows.slotOf(held, stored);
      if (flags & 1 && !isHeld) return false;
      key[key.length - 1] = slot;
      held[slot] = flags & 1 ? undefined : stored;
      return true;
    },

    /** Visits each row with the offsets of its header, its stored data and its end. Views of all rows would cost more. */
    forEach(visit: (chunk: Chunk, at: number, storedAt: number, end: number) => void): void {
      for (const chunk of chunks) {
        for (let at = 0; at < chunk.length; ) {
          const storedAt = at + 8 + chunk.view.getUint16(at + 2, true);
          const end = storedAt + chunk.view.getUint32(at + 4, true);
          visit(chunk, at, storedAt, end);
          at = end;
        }
      }
    },
  };

  /**
   * Fills the pages of `log` again. Compaction removes rows from all of them, and the engine merges a page only when it is three
   * quarters empty. So a commit that deletes rows there also deletes some of their neighbours, and puts them back.
   */
  const refill = {
    table: data.tables.indexOf('log'),
    /** Rows that may be moved. Each deleted row adds 2.5, which keeps the pages about two thirds full. */
    credit: 0,

    /**
     * Returns the credit with which a run begins. A run leaves a partly filled page at each end, so it must span many pages. Larger
     * pages need longer runs for that, unless the rows are larger too.
     */
    runCredit({ pageSize, entryCount, treeLeafPageCount }: TreeStats): number {
      const rowsPerPage = entryCount / Math.max(1, treeLeafPageCount);
      return Math.max(256, Math.min(24 * rowsPerPage, pageSize / 16));
    },

    /** Returns the committed rows to move, in order: runs of hundreds or more that begin at a deleted row. */
    neighbours(): { readonly key: string; readonly stored: Uint8Array }[] {
      const deleted: string[] = [];
      const written: [ArrayBuffer, number, number][] = [];
      rows.forEach(({ buffer, view }, at, storedAt) => {
        if (view.getUint8(at) !== refill.table) return;
        if (view.getUint8(at + 1) === 1) deleted.push(Buffer.from(buffer, at + 8, storedAt - at - 8).toString('latin1'));
        else written.push([buffer, at + 8, storedAt - at - 8]);
      });
      if (deleted.length === 0) return [];
      const changed = new Set([...deleted, ...written.map((key) => Buffer.from(...key).toString('latin1'))]);
      const store = stores[refill.table]!;
      const end = Buffer.from(deleted.sort().at(-1)!, 'latin1');
      const moved: { key: string; stored: Uint8Array }[] = [];
      let passed = '';
      root.resetReadTxn();
      const tree = store.getStats() as TreeStats;
      const runCredit = refill.runCredit(tree);
      // A larger value has its own pages. A row in a leaf takes at most half of it, with its key and the headers.
      const largeBytes = tree.pageSize / 2 - 148;
      for (const start of deleted) {
        refill.credit = Math.min(2 * runCredit, refill.credit + 2.5);
        if (refill.credit < runCredit || start <= passed) continue;
        // Above every key, in case the run reaches the end.
        passed = '\u0100';
        for (const key of store.getKeys({ start: Buffer.from(start, 'latin1'), end })) {
          const text = Buffer.prototype.latin1Slice.call(key, 0, key.length);
          if (changed.has(text)) continue;
          const stored = store.getBinaryFast(key)!;
          if (stored.length < largeBytes && key.length < 64)
            moved.push({ key: text, stored: Buffer.from(stored.subarray(0, stored.length)) });
          refill.credit -= 1 + stored.length / tree.pageSize;
          if (refill.credit > 0) continue;
          passed = text;
          break;
        }
      }
      return moved;
    },

    /** Adds the moves to the commit, unless the disk is nearly full. */
    add(): void {
      if (isReplacement) return;
      const moved = refill.neighbours();
      if (moved.length === 0) return;
      const { bavail, bsize } = fs.statfsSync(data.path);
      if (bavail * bsize < 1 << 30) return;
      const buffer = new ArrayBuffer(moved.reduce((sum, { key, stored }) => sum + 2 * (8 + key.length) + stored.length, 0));
      const bytes = Buffer.from(buffer);
      const view = new DataView(buffer);
      let at = 0;
      // Rows that are put in order leave half-empty pages behind. So five of eight go first, and the others fill those pages.
      for (const pass of ['delete', 'first', 'others']) {
        for (let position = 0; position < moved.length; position++) {
          const { key, stored } = moved[position]!;
          if (pass !== 'delete' && (pass === 'first') !== (position * 5) % 8 < 5) continue;
          const length = pass === 'delete' ? 0 : stored.length;
          bytes[at] = refill.table;
          // The flag 8 keeps the stored checksum: a damaged row must not get a valid one.
          bytes[at + 1] = pass === 'delete' ? 1 : 8;
          view.setUint16(at + 2, key.length, true);
          view.setUint32(at + 4, length, true);
          bytes.write(key, at + 8, 'latin1');
          if (length > 0) bytes.set(stored, at + 8 + key.length);
          at += 8 + key.length + length;
        }
      }
      chunks.push({ buffer, view, length: at });
    },
  };

  const room = {
    handle: fs.openSync(file, 'r+'),
    shortage: undefined as Shortage | undefined,
    /** Last page of the previous commit. An intact file may end before it, because freed pages are not written. */
    lastPage: 0,

    /**
     * Number of pages that the commit may take from the end of the file: `most` if no free page can be reused, `usual` otherwise.
     */
    pagesNeeded(pageBytes: number, freeTreePages: number): { readonly most: number; readonly usual: number } {
      const totals = data.tables.map(() => ({ rows: 0, inLeaves: 0, inOwnPages: 0 }));
      rows.forEach(({ view }, at, storedAt, end) => {
        const total = totals[view.getUint8(at)]!;
        const keyBytes = storedAt - at - 8;
        const storedBytes = end - storedAt;
        const isLarge = keyBytes + storedBytes + 8 > pageBytes / 2 - 32;
        total.rows++;
        total.inLeaves += keyBytes + 16 + (isLarge ? 8 : storedBytes);
        if (isLarge) total.inOwnPages += Math.ceil((storedBytes + 32) / pageBytes);
      });
      const lists = 16 + 2 * freeTreePages;
      let most = lists;
      let usual = lists;
      for (const [table, { rows: count, inLeaves, inOwnPages }] of totals.entries()) {
        if (count === 0) continue;
        const isEmptied = rows.isEmptied(table);
        const tree = stores[table]!.getStats() as TreeStats;
        const filled = Math.ceil(inLeaves / pageBytes);
        // A changed row copies its leaf, and a deleted one also a neighbour. An added row may split its leaf. The same happens
        // to the branches up to the root.
        const leaves = isEmptied ? 0 : Math.min(2 * count, tree.treeLeafPageCount);
        const added = Math.min(count, leaves + 4 * filled) + 1;
        const branches = isEmptied ? 0 : Math.min(leaves * tree.treeDepth, tree.treeBranchPageCount);
        most += Math.ceil(1.01 * (leaves + 2 * added + branches + inOwnPages)) + tree.treeDepth;
        usual += 2 * filled + inOwnPages + 4;
      }
      return { most, usual: Math.min(most, usual) };
    },

    shortageOf(available: number): Shortage {
      return { code: 'ENOSPC', error: `ENOSPC: ${available} bytes are free in ${data.path}` };
    },

    /** Appends zeroes from `size` to `end`, durably. Restores the size of the file if they do not fit. */
    extend(size: number, end: number): void {
      const zeroes = Buffer.alloc(128 << 10);
      try {
        for (let at = size; at < end; ) at += fs.writeSync(room.handle, zeroes, 0, Math.min(zeroes.length, end - at), at);
        fs.fdatasyncSync(room.handle);
      } catch (error) {
        // Leaves the little remaining space to the log.
        fs.ftruncateSync(room.handle, size);
        throw error;
      }
    },

    /** Returns true if the current commit cannot meet a full disk. Reserves more than it needs, if possible. */
    isReserved(): boolean {
      const { pageSize, lastPageNumber, free } = root.getStats() as {
        pageSize: number;
        lastPageNumber: number;
        free: { treeBranchPageCount: number; treeLeafPageCount: number; overflowPages: number };
      };
      const freeTreePages = free.treeBranchPageCount + free.treeLeafPageCount + free.overflowPages;
      const { size, blocks } = fs.fstatSync(room.handle);
      // A damaged count would fill the disk with zeroes, or keep the commit waiting for more space than there is.
      // A check between commits ignores such counts, so that the shortage can end and the next commit reports them.
      const isPlausible = freeTreePages <= lastPageNumber && lastPageNumber <= Math.max(room.lastPage, size / pageSize);
      const { most, usual } = room.pagesNeeded(pageSize, isPlausible ? freeTreePages : 0);
      root.resetReadTxn();
      if (!isPlausible && writer.state === 'waiting') {
        writer.end({ kind: 'damaged' });
        return false;
      }
      const { bavail, bsize, type } = fs.statfsSync(data.path);
      const available = bavail * bsize;
      // Btrfs, ZFS and bcachefs write every page to a new place, and on Windows the engine extends the
      // file: there, only free space counts.
      const isInPlace = process.platform !== 'win32' && ![0x9123683e, 0x2fc12fc1, 0xca451a4e].includes(type);
      if (!isInPlace) {
        const isEnough = available > 2 * most * pageSize + (4 << 20);
        room.report(isEnough ? undefined : room.shortageOf(available));
        return isEnough;
      }
      const end = ((isPlausible ? lastPageNumber : room.lastPage) + 1) * pageSize;
      // Older releases left pages within the file that were never written.
      const holes = Math.max(0, size - blocks * 512);
      const isRoomy = available > most * pageSize + (256 << 20);
      const needed = end + (isRoomy ? usual : most) * pageSize;
      // Reserves more after a shortage, so that the member does not change between read-only and writable with every commit.
      const wanted = needed + Math.max(usual * pageSize, room.shortage === undefined ? 1 << 19 : 1 << 23);
      let reserved = size;
      let shortage: Shortage | undefined;
      for (const goal of [wanted, needed]) {
        if (reserved >= (goal === wanted && room.shortage === undefined ? needed + (1 << 18) : goal)) break;
        if (goal - reserved > available) {
          shortage = room.shortageOf(available);
          continue;
        }
        try {
          room.extend(reserved, goal);
          reserved = goal;
        } catch (error) {
          const { code, message } = error as NodeJS.ErrnoException;
          if (code !== 'ENOSPC' && code !== 'EDQUOT') throw error;
          shortage = { code, error: message };
        }
      }
      const isFilled = holes === 0 || isRoomy || available > holes;
      if (!isFilled) shortage ??= room.shortageOf(available);
      room.report(shortage);
      return reserved >= needed && isFilled;
    },

    report(shortage: Shortage | undefined): void {
      if (shortage?.code === room.shortage?.code) return;
      room.shortage = shortage;
      writer.answer({ kind: 'room', shortage });
    },
  };

  const writer = {
    state: 'idle' as 'idle' | 'filling' | 'waiting' | 'writing',

    answer(reply: WriterReply): void {
      parentPort!.postMessage(reply);
    },

    end(reply: WriterReply): void {
      if (writer.state === 'idle') return;
      writer.state = 'idle';
      chunks = [];
      isReplacement = false;
      rows.slots.clear();
      writer.answer(reply);
    },

    /** Checks the disk space and reports a shortage. Writes the waiting commit, if there is one and enough space for it. */
    writeIfRoom(): void {
      if (writer.state === 'writing' || writer.state === 'filling') return;
      let isReserved: boolean;
      try {
        isReserved = room.isReserved();
      } catch (error) {
        writer.end({ kind: 'failed', error: String(error) });
        return;
      }
      if (writer.state === 'idle') return;
      if (isReserved) writer.write();
      else if (!mayWait) writer.end({ kind: 'failed', error: room.shortage!.error, code: room.shortage!.code });
    },

    /**
     * Lists all rows in one turn of the event loop, and therefore in one transaction, which the engine begins after this turn. An
     * error in this method must end the thread, because the engine would write the rows listed before it.
     */
    write(): void {
      const skipFlag = 4;
      rows.forEach(({ buffer, view }, at, storedAt, end) => {
        const flags = view.getUint8(at + 1);
        if (!(flags & (1 | 8))) view.setUint32(storedAt, crc32(new Uint8Array(buffer, storedAt + 4, end - storedAt - 4)), true);
        if (!(flags & 2)) return;
        const bytes = Buffer.from(buffer);
        const isPlaced = rows.place(view.getUint8(at), flags, bytes.subarray(at + 8, storedAt), bytes.subarray(storedAt, end));
        if (!isPlaced) view.setUint8(at + 1, skipFlag);
      });
      writer.state = 'writing';
      let written: Promise<unknown> = Promise.resolve();
      if (isReplacement) for (const [table, store] of stores.entries()) if (rows.isEmptied(table)) written = store.clearAsync();
      rows.forEach(({ buffer, view }, at, storedAt, end) => {
        const flags = view.getUint8(at + 1);
        if (flags === skipFlag) return;
        const store = stores[view.getUint8(at)]!;
        const key = new Uint8Array(buffer, at + 8, storedAt - at - 8);
        written = flags & 1 ? store.remove(key) : store.put(key, new Uint8Array(buffer, storedAt, end - storedAt));
      });
      written.then(
        () => writer.end({ kind: 'committed' }),
        () => undefined,
      );
    },
  };

  // The engine reports to the console of this thread why a commit failed, and reports some failures nowhere else.
  console.error = (error: unknown) => writer.end({ kind: 'failed', error: String(error) });

  parentPort!.on('message', (request: WriterRequest) => {
    if (request.kind === 'close') {
      root.close().then(
        () => {
          fs.closeSync(room.handle);
          parentPort!.close();
        },
        (error: unknown) => {
          throw error;
        },
      );
    } else if (request.kind === 'waitForRoom') {
      mayWait = request.mayWait;
      if (writer.state === 'waiting') writer.writeIfRoom();
    } else if (request.kind === 'read') {
      reader.read(request.table, request.keys, request.keyBytes);
    } else if (request.kind === 'checkRoom') {
      writer.writeIfRoom();
    } else if (request.kind === 'clear') {
      isReplacement = true;
    } else {
      chunks.push({ buffer: request.chunk, view: new DataView(request.chunk), length: request.chunk.byteLength });
      writer.state = request.isLast ? 'waiting' : 'filling';
      if (!request.isLast) return;
      room.lastPage = request.lastPage;
      refill.add();
      writer.writeIfRoom();
    }
  });
}
