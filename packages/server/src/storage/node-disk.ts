import * as fs from 'node:fs';
import { dirname } from 'node:path';
import { promisify } from 'node:util';
import { isError, type Runtime } from '@conclave/wire';
import type { Disk, DiskCallback, DiskFile } from './disk.ts';
import { FlushWorker } from './flush-worker.ts';

/**
 * The thread on which flushes run.
 *
 * - `inline`: the calling thread, as long as the disk is quick and the thread is not busy. This saves a cluster of one member two
 *   thread hops.
 * - `worker`: a separate thread, for members that must hear their peers during a slow flush. It is never a thread of libuv's
 *   pool, where a few queued password hashes would delay a flush by a second.
 * - `pool`: a thread of libuv's pool, for rare writes that no request waits for.
 */
export type FlushMode = 'inline' | 'worker' | 'pool';

export interface NodeDiskOptions {
  readonly flush: FlushMode;
  readonly runtime: Pick<Runtime, 'monotonic'>;
  /** Opens files for reading only. Default: false. */
  readonly isReadOnly?: boolean;
}

interface Write {
  readonly offset: number;
  readonly bytes: Uint8Array;
  readonly isBusy: boolean | undefined;
}

/** The file system of this machine. */
export class NodeDisk implements Disk {
  readonly #runtime: NodeDiskOptions['runtime'];
  /** Keeps open files from the garbage collector, which ends the process when it finds one. */
  readonly #handles = new Set<fs.promises.FileHandle>();
  readonly #access: number;
  #mode: FlushMode;
  #worker: FlushWorker | undefined;
  /** Moving average of the time that a flush takes on the calling thread. */
  #usualMs = 0;
  #slowUntil = 0;

  constructor(options: NodeDiskOptions) {
    this.#runtime = options.runtime;
    this.#access = options.isReadOnly === true ? fs.constants.O_RDONLY : fs.constants.O_RDWR;
    this.#mode = options.flush;
    if (options.flush === 'worker') this.#worker = new FlushWorker();
  }

  /** Sets the mode for all flushes from now on. */
  setFlush(mode: FlushMode): void {
    this.#mode = mode;
    if (mode === 'worker') this.#worker ??= new FlushWorker();
  }

  async makeDir(path: string): Promise<void> {
    await fs.promises.mkdir(path, { mode: 0o700 }).catch(unlessCode('EEXIST'));
  }

  async list(path: string): Promise<readonly string[]> {
    return await fs.promises.readdir(path);
  }

  async create(path: string): Promise<DiskFile> {
    return this.#openFile(path, fs.constants.O_CREAT | fs.constants.O_EXCL);
  }

  async open(path: string): Promise<DiskFile> {
    return this.#openFile(path, 0);
  }

  async rename(from: string, to: string): Promise<void> {
    await fs.promises.rename(from, to);
  }

  async unlink(path: string): Promise<void> {
    await fs.promises.unlink(path);
  }

  async syncDir(path: string): Promise<void> {
    await syncDirectory(path);
  }

  /** Ends the worker, if there is one, and closes the files that a failed or interrupted operation has left open. */
  async close(): Promise<void> {
    await this.#worker?.close();
    for (const handle of this.#handles) await handle.close();
    this.#handles.clear();
  }

  async #openFile(path: string, flags: number): Promise<DiskFile> {
    const noFollow = fs.constants.O_NOFOLLOW ?? 0;
    const handle = await fs.promises.open(path, this.#access | noFollow | flags, 0o600);
    for (const earlier of this.#handles) if (earlier.fd === -1) this.#handles.delete(earlier);
    this.#handles.add(handle);
    return new NodeFile(dirname(path), handle, (offset, bytes, done, isBusy) => this.#flush(handle.fd, { offset, bytes, isBusy }, done));
  }

  #flush(fd: number, { offset, bytes, isBusy }: Write, done: DiskCallback): void {
    if (this.#mode === 'pool') {
      flushInPool(fd, offset, bytes).then(() => done(undefined), done);
      return;
    }
    const startedAt = this.#runtime.monotonic();
    if (this.#mode === 'worker' || isBusy === true || startedAt < this.#slowUntil) {
      this.#worker ??= new FlushWorker();
      this.#worker.flush(fd, offset, bytes, done);
      return;
    }
    const error = flushInline(fd, offset, bytes);
    const endedAt = this.#runtime.monotonic();
    this.#usualMs += (endedAt - startedAt - this.#usualMs) / 32;
    if (this.#usualMs > slowFlushMs) {
      this.#usualMs = 0;
      this.#slowUntil = endedAt + slowForMs;
    }
    done(error);
  }
}

class NodeFile implements DiskFile {
  readonly #dir: string;
  readonly #handle: fs.promises.FileHandle;
  readonly flush: DiskFile['flush'];

  constructor(dir: string, handle: fs.promises.FileHandle, flush: DiskFile['flush']) {
    this.#dir = dir;
    this.#handle = handle;
    this.flush = flush;
  }

  async size(): Promise<number> {
    return (await this.#handle.stat()).size;
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    const bytes = Buffer.allocUnsafe(length);
    let filled = 0;
    while (filled < length) {
      const { bytesRead } = await this.#handle.read(bytes, filled, length - filled, offset + filled);
      if (bytesRead === 0) break;
      filled += bytesRead;
    }
    return bytes.subarray(0, filled);
  }

  async fillZero(length: number): Promise<void> {
    const { bavail, bsize } = await fs.promises.statfs(this.#dir);
    // Checked first, because finding out by writing would briefly take the last free space from all other programs.
    if (bavail * bsize < length) throw noSpace(`${length} bytes are needed, but only ${bavail * bsize} are free in ${this.#dir}`);
    const zeroes = Buffer.alloc(Math.min(length, fillWriteBytes));
    for (let at = 0; at < length;) {
      const end = Math.min(length, at + fillStepBytes);
      while (at < end) at += (await this.#handle.write(zeroes, 0, Math.min(zeroes.length, end - at), at)).bytesWritten;
      // Flushes each step by itself, because 64 MiB of dirty pages flushed at once would delay every other flush of this disk.
      await promisify(fs.fdatasync)(this.#handle.fd);
    }
  }

  async close(): Promise<void> {
    await this.#handle.close();
  }
}

function noSpace(reason: string): Error {
  return Object.assign(new Error(`ENOSPC: no space left on device, ${reason}`), { code: 'ENOSPC', syscall: 'write' });
}

/**
 * A disk is slow if its flushes take longer than this on average, or if one took 32 times as long. The worker then flushes for 20 s,
 * so that the application in this process is not blocked. After that, flushes block it again until the disk counts as slow.
 */
const slowFlushMs = 2;
const slowForMs = 20_000;

const fillStepBytes = 1024 * 1024;
/** Linux caches a file in pieces as large as the writes that created them. Each later flush works through a whole piece. */
const fillWriteBytes = 128 * 1024;

function flushInline(fd: number, offset: number, bytes: Uint8Array): Error | undefined {
  try {
    let written = 0;
    while (written < bytes.length) written += fs.writeSync(fd, bytes, written, bytes.length - written, offset + written);
    fs.fdatasyncSync(fd);
    return undefined;
  } catch (error) {
    return isError(error) ? error : new Error(String(error));
  }
}

async function flushInPool(fd: number, offset: number, bytes: Uint8Array): Promise<void> {
  const write = promisify(fs.write);
  let written = 0;
  while (written < bytes.length) written += (await write(fd, bytes, written, bytes.length - written, offset + written)).bytesWritten;
  await promisify(fs.fdatasync)(fd);
}

/**
 * Makes the names in a folder durable. Does nothing on Windows, which cannot open folders for this; there, the
 * journal of NTFS makes renames durable.
 */
export async function syncDirectory(path: string): Promise<void> {
  if (process.platform === 'win32') return;
  const handle = await fs.promises.open(path, 'r');
  try {
    await syncFile(handle);
  } finally {
    await handle.close();
  }
}

/** Makes a file durable. Uses its descriptor, because the file handles of Yarn's Plug'n'Play have no `sync` or `datasync`. */
export function syncFile({ fd }: fs.promises.FileHandle): Promise<void> {
  return promisify(fs.fsync)(fd);
}

function unlessCode(code: string): (error: NodeJS.ErrnoException) => void {
  return (error) => {
    if (error.code !== code) throw error;
  };
}
