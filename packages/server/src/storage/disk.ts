/**
 * The disk as the durable parts of a member see it. They open files through this port only, so the same code runs on a simulated
 * disk that loses, tears and scrambles whatever was not flushed.
 *
 * Rules of the port:
 * - Data is durable only after `flush` or `fillZero` completed; a name only after `syncDir` of its folder completed.
 * - After a failed write or flush, the state of the file is unknown, and trying again proves nothing: kernels mark the pages
 *   clean all the same. The caller must stop, and never retry on the same file.
 * - Errors carry the system's `code` (ENOENT, EEXIST, EIO, ENOSPC, ...).
 * - The call on the hot path, `flush`, takes a callback and may complete before it returns. All others return promises.
 *
 * Paths are absolute, with the separator of the platform.
 */
export interface Disk {
  /** Creates one folder that only its owner can access. Does nothing if it exists. */
  makeDir(path: string): Promise<void>;
  /** Returns the names in a folder, in no particular order. ENOENT when it does not exist. */
  list(path: string): Promise<readonly string[]>;
  /** Creates an empty file that only its owner can access. EEXIST when the name is taken. */
  create(path: string): Promise<DiskFile>;
  /** Opens an existing file for reading and writing. ENOENT when it does not exist. Never follows a symbolic link. */
  open(path: string): Promise<DiskFile>;
  /** Renames a file within one folder, atomically. Replaces a file that has the new name. */
  rename(from: string, to: string): Promise<void>;
  unlink(path: string): Promise<void>;
  /** Makes the names in this folder durable: everything that was created, renamed or removed in it. */
  syncDir(path: string): Promise<void>;
}

/** `error` is undefined on success. */
export type DiskCallback = (error: Error | undefined) => void;

export interface DiskFile {
  size(): Promise<number>;
  /** Reads up to `length` bytes from `offset`; fewer only at the end of the file. */
  read(offset: number, length: number): Promise<Uint8Array>;
  /**
   * Writes all of `bytes` at `offset`, growing the file if needed, then calls fdatasync. `done` runs once, when the bytes
   * are durable or the attempt has failed; it may run before `flush` returns. `bytes` must not change until then. Only one
   * flush of a file may be in progress.
   *
   * @param isBusy - true if the calling thread is likely to have other work meanwhile
   */
  flush(offset: number, bytes: Uint8Array, done: DiskCallback, isBusy?: boolean): void;
  /**
   * Overwrites bytes 0 to `length` with zeroes and makes them durable. Works in steps that are small enough to block neither the
   * caller's thread nor the flushes of other files. For files that no request waits for.
   */
  fillZero(length: number): Promise<void>;
  close(): Promise<void>;
}
