import type { TreeStats, WriterContext } from './writer-context.ts';
import type { WriterRows } from './writer-rows.ts';

/** The error with which the system refused disk space. */
export type Shortage = { readonly error: string; readonly code: string };

/** Makes room for a commit or, with `isCommit` false, only checks. Returns the shortage if the rows might meet a full disk. */
type Reserve = (rows: WriterRows, lastPage: number, isCommit: boolean) => 'reserved' | 'damaged' | Shortage;

/**
 * Keeps the engine from meeting a full disk, which corrupts its memory. The space that a commit may need is reserved before it
 * begins, as zeroes after the last page of the open `file`. Calls `onChange` when a shortage begins, ends or changes its code.
 */
export function writerRoom({ fs, path, root, stores }: WriterContext, file: number, onChange: (shortage?: Shortage) => void): Reserve {
  const copyOnWriteTypes = Object.values({ btrfs: 0x9123683e, zfs: 0x2fc12fc1, bcachefs: 0xca451a4e });
  const statBlockBytes = 512;
  /** Upper bounds of the sizes in the engine's pages. */
  const engineBytes = { pageHeader: 32, rowHeader: 8, rowWithPointer: 16, pageNumber: 8 };
  /** Free space beyond the largest need of a commit. On a `roomy` disk, only the usual need is reserved. */
  const marginBytes = { roomy: 256 << 20, copyOnWrite: 4 << 20 };
  /** Reserve beyond the need. It is larger after a shortage, so that the member does not keep turning read-only and back. */
  const spareBytes = { least: 256 << 10, usual: 512 << 10, afterShortage: 8 << 20 };
  /** The last argument of `onChange`. It is set whenever the last rows did not fit. */
  let reported: Shortage | undefined;

  const room = {
    /** Returns the bytes that the rows may take from the end of the file: `most` if no free page can be reused, `usual` otherwise. */
    need(rows: WriterRows, pageBytes: number, freeTreePages: number): { readonly most: number; readonly usual: number } {
      const totals = stores.map(() => ({ count: 0, inLeaves: 0, inOwnPages: 0 }));
      rows.forEach(({ table, keyAt, storedAt, end }) => {
        const total = totals[table]!;
        const isLarge = end - keyAt + engineBytes.rowHeader > pageBytes / 2 - engineBytes.pageHeader;
        total.count++;
        total.inLeaves += engineBytes.rowWithPointer + (isLarge ? storedAt - keyAt + engineBytes.pageNumber : end - keyAt);
        if (isLarge) total.inOwnPages += Math.ceil((end - storedAt + engineBytes.pageHeader) / pageBytes);
      });
      const listPages = 16 + 2 * freeTreePages;
      let most = listPages;
      let usual = listPages;
      for (const [table, { count, inLeaves, inOwnPages }] of totals.entries()) {
        if (count === 0) continue;
        const tree = stores[table]!.getStats() as TreeStats;
        const filled = Math.ceil(inLeaves / pageBytes);
        // A changed row copies its leaf, and a deleted one also a neighbour. An added row may split its leaf. The same happens
        // to the branches up to the root.
        const leaves = rows.isEmptied[table] ? 0 : Math.min(2 * count, tree.treeLeafPageCount);
        const added = Math.min(count, leaves + 4 * filled) + 1;
        const branches = Math.min(leaves * tree.treeDepth, tree.treeBranchPageCount);
        most += Math.ceil(1.01 * (leaves + 2 * added + branches + inOwnPages)) + tree.treeDepth;
        usual += 2 * filled + inOwnPages + 4;
      }
      return { most: most * pageBytes, usual: Math.min(most, usual) * pageBytes };
    },

    /** Appends zeroes from `size` to `end`, durably, and returns the new size. Restores the size of the file if they do not fit. */
    extend(size: number, end: number): number {
      const zeroes = Buffer.alloc(128 << 10);
      try {
        for (let at = size; at < end;) at += fs.writeSync(file, zeroes, 0, Math.min(zeroes.length, end - at), at);
        fs.fdatasyncSync(file);
        return end;
      } catch (error) {
        // Leaves the little remaining space to the log.
        fs.ftruncateSync(file, size);
        throw error;
      }
    },

    report(shortage: Shortage | undefined): void {
      if (shortage?.code === reported?.code) return;
      reported = shortage;
      onChange(shortage);
    },
  };

  return (rows, lastPage, isCommit) => {
    const { pageSize, lastPageNumber, free } = root.getStats() as { pageSize: number; lastPageNumber: number; free: TreeStats };
    const freeTreePages = free.treeBranchPageCount + free.treeLeafPageCount + free.overflowPages;
    const { size, blocks } = fs.fstatSync(file);
    // A damaged count would fill the disk with zeroes, or keep the commit waiting for more space than there is.
    // A check between commits ignores such counts, so that the shortage can end and the next commit reports them.
    const isPlausible = freeTreePages <= lastPageNumber && lastPageNumber <= Math.max(lastPage, size / pageSize);
    const { most, usual } = room.need(rows, pageSize, isPlausible ? freeTreePages : 0);
    root.resetReadTxn();
    if (!isPlausible && isCommit) return 'damaged';
    const { bavail, bsize, type } = fs.statfsSync(path);
    const available = bavail * bsize;
    const full = { code: 'ENOSPC', error: `ENOSPC: ${available} bytes are free in ${path}` };
    // Only free space counts where every page is written to a new place, and on Windows, where the engine extends the file.
    if (process.platform === 'win32' || copyOnWriteTypes.includes(type)) {
      const isEnough = available > 2 * most + marginBytes.copyOnWrite;
      room.report(isEnough ? undefined : full);
      return isEnough ? 'reserved' : reported!;
    }
    const isRoomy = available > most + marginBytes.roomy;
    const needed = ((isPlausible ? lastPageNumber : lastPage) + 1) * pageSize + (isRoomy ? usual : most);
    const wanted = needed + Math.max(usual, reported === undefined ? spareBytes.usual : spareBytes.afterShortage);
    let reserved = size;
    let shortage: Shortage | undefined;
    for (const goal of [wanted, needed]) {
      if (reserved >= (goal === wanted && reported === undefined ? needed + spareBytes.least : goal)) break;
      try {
        if (goal - reserved > available) shortage = full;
        else reserved = room.extend(reserved, goal);
      } catch (error) {
        const { code, message } = error as NodeJS.ErrnoException;
        if (code !== 'ENOSPC' && code !== 'EDQUOT') throw error;
        shortage = { code, error: message };
      }
    }
    // Older releases left pages within the file that were never written.
    const holes = Math.max(0, size - blocks * statBlockBytes);
    const isFilled = holes === 0 || isRoomy || available > holes;
    room.report(shortage ?? (isFilled ? undefined : full));
    return reserved >= needed && isFilled ? 'reserved' : reported!;
  };
}
