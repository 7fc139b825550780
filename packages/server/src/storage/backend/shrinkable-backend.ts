import { rmSync } from 'node:fs';
import { type FileHandle, open, rename, rm, statfs, truncate } from 'node:fs/promises';
import { join } from 'node:path';
import { syncFile } from '../node-disk.ts';
import type { Backend, BackendView, Changes, Row, RowCount, ScanOptions, Table } from './backend.ts';
import type { Inventory } from './inventory.ts';
import { createUnflushed, LmdbBackend, type LmdbBackendOptions, syncFolder } from './lmdb.ts';
import { RollingCopy } from './rolling-copy.ts';

export interface ShrinkableBackendOptions extends LmdbBackendOptions {
  /** Bytes that a defragmentation copies between two commits, at least. Default: 2 MiB. */
  readonly stepBytes?: number;
}

/** Bytes of the disk that a defragmentation leaves to the log and to commits. */
const spareBytes = 16 << 20;

/**
 * An LMDB backend whose file can shrink. LMDB reuses free pages but never returns them, so {@link defragment} copies the rows to
 * a new file and renames it over the old one. Commits and steps of the copy take turns; reads wait for neither.
 *
 * Both files are durable and hold the same rows when the name changes, and no commit follows until the name is durable. So a
 * crash at any moment leaves a complete file.
 */
export class ShrinkableBackend implements Backend {
  readonly canDefragment: boolean = process.platform !== 'win32';
  readonly #options: ShrinkableBackendOptions;
  readonly #copyPath: string;
  #current: LmdbBackend;
  /** Replaced files that views still read, each with the promise of its release. */
  readonly #retired = new Map<LmdbBackend, Promise<void>>();
  /** Resolves when all commits and steps so far have ended. Never rejects. */
  #turn: Promise<void> = Promise.resolve();
  #copy: RollingCopy | undefined;
  /** Resolves when no defragmentation runs. Never rejects. */
  #defragmentation: Promise<void> = Promise.resolve();
  /** Ends the wait of a step for its turn. */
  #interrupt: (reason: Error) => void = ignore;
  #shortage: Error | undefined;
  #failedCommit: Error | undefined;
  /** Set if the file was replaced but the new one cannot be used. Commits to the old one would be lost. */
  #failedSwitch: Error | undefined;
  #mayWait = false;
  #isClosed = false;

  /** Removes the copy that a crash has left. @throws as the constructor of {@link LmdbBackend} */
  constructor(options: ShrinkableBackendOptions, inventory?: Inventory) {
    this.#options = options;
    this.#copyPath = join(options.path, 'defragment');
    rmSync(this.#copyPath, { recursive: true, force: true });
    this.#current = this.#open(inventory);
    // A process that was killed right after the rename has not made the name durable.
    syncFolder(options.path);
  }

  get(table: Table, key: Uint8Array): Uint8Array | undefined {
    return this.#current.get(table, key);
  }

  scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Iterable<Row> {
    return this.#current.scan(table, start, end, options);
  }

  countRange(table: Table, start: Uint8Array, end: Uint8Array | undefined, limit: number): RowCount | undefined {
    return this.#current.countRange(table, start, end, limit);
  }

  peek(table: Table, key: Uint8Array): Uint8Array | undefined {
    return this.#current.peek(table, key);
  }

  getMany(table: Table, keys: Uint8Array, keyBytes: number): ReturnType<LmdbBackend['getMany']> {
    return this.#current.getMany(table, keys, keyBytes);
  }

  scrub(table: Table, start: Uint8Array): Uint8Array | undefined {
    return this.#current.scrub(table, start);
  }

  count(table: Table): number {
    return this.#current.count(table);
  }

  view(): BackendView {
    return this.#current.view();
  }

  size(): { readonly total: number; readonly inUse: number } {
    return this.#current.size();
  }

  waitForRoom(mayWait: boolean): void {
    this.#mayWait = mayWait;
    this.#current.waitForRoom(mayWait);
  }

  commit(changes: Changes): Promise<void> {
    const committed = this.#turn.then(() => {
      if (this.#failedSwitch !== undefined) throw this.#failedSwitch;
      return this.#current.commit(this.#copy?.follow(changes) ?? changes);
    });
    this.#turn = committed.catch((cause: unknown) => {
      this.#failedCommit = new Error('a commit has failed', { cause });
    });
    return committed;
  }

  defragment(): Promise<void> {
    const done = this.#defragmentation.then(() => this.#defragment());
    this.#defragmentation = done.catch(ignore);
    return done;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.waitForRoom(false);
    await this.#defragmentation;
    await this.#turn;
    for (const backend of this.#retired.keys()) backend.closeViews();
    await Promise.all([this.#current.close(), ...this.#retired.values()]);
  }

  #open(inventory: Inventory | undefined): LmdbBackend {
    const onShortage = (shortage: Error | undefined): void => {
      this.#shortage = shortage;
      // Aborts a defragmentation, because the current commit may be waiting for the disk space that its copy uses.
      if (shortage !== undefined) this.#interrupt(shortage);
      this.#options.onShortage?.(shortage);
    };
    const backend = new LmdbBackend({ ...this.#options, onShortage }, inventory);
    backend.waitForRoom(this.#mayWait);
    return backend;
  }

  async #defragment(): Promise<void> {
    if (!this.canDefragment) throw new Error('Windows cannot replace a database file that is open. The member reuses its free space');
    this.#checkUsable();
    await this.#checkRoom(this.size().inUse);
    const { stepBytes = 2 << 20 } = this.#options;
    // Rows of an earlier copy, whose removal has failed, must not get into this one.
    await rm(this.#copyPath, { recursive: true, force: true });
    await createUnflushed(this.#copyPath);
    const target = new LmdbBackend({ ...this.#options, path: this.#copyPath, onShortage: ignore });
    const source = this.#current;
    const copy = new RollingCopy(source, stepBytes);
    this.#copy = copy;
    try {
      while (!copy.isComplete) await this.#inTurn(() => this.#step(copy, target));
    } finally {
      this.#copy = undefined;
      await target.close();
      await rm(this.#copyPath, { recursive: true, force: true });
    }
    if (!source.hasViews) await this.#retired.get(source);
  }

  /** Runs `step` between two commits. */
  #inTurn(step: () => Promise<void>): Promise<void> {
    this.#checkUsable();
    const before = this.#turn;
    const done = new Promise<void>((resolve, reject) => {
      this.#interrupt = reject;
      void before.then(resolve);
    }).then(step);
    this.#turn = done.catch(() => before);
    return done;
  }

  async #step(copy: RollingCopy, target: LmdbBackend): Promise<void> {
    this.#checkUsable();
    await this.#checkRoom(copy.stepBytes);
    await target.commit(copy.step());
    if (copy.isComplete) await this.#switchTo(target);
  }

  async #switchTo(target: LmdbBackend): Promise<void> {
    const { path } = this.#options;
    target.inventory.check(this.#current.inventory.sums, this.#copyPath);
    const { pagesEnd } = target;
    await target.close();
    // Cuts off the space that was reserved for further steps.
    await truncate(join(this.#copyPath, 'data.mdb'), pagesEnd);
    await sync(join(this.#copyPath, 'data.mdb'));
    const old = this.#current;
    const oldFile = await open(join(path, 'data.mdb'));
    let isRenamed = false;
    try {
      await rename(join(this.#copyPath, 'data.mdb'), join(path, 'data.mdb'));
      isRenamed = true;
      // The old environment stays open for its views, and two cannot share a table of readers.
      await rename(join(this.#copyPath, 'lock.mdb'), join(path, 'lock.mdb'));
      await sync(path);
      this.#current = this.#open(target.inventory);
    } catch (cause) {
      // After EIO it is unknown which file has the name.
      if (isRenamed || (cause as NodeJS.ErrnoException).code === 'EIO') {
        this.#failedSwitch = new Error('the defragmented file cannot be used', { cause });
      }
      await oldFile.close();
      throw cause;
    }
    this.#retired.set(old, this.#retire(old, oldFile));
  }

  /** Closes a replaced file after its last view. `file` is closed last, so that the kernel frees the blocks on another thread. */
  async #retire(backend: LmdbBackend, file: FileHandle): Promise<void> {
    try {
      await backend.viewsClosed();
      await backend.close();
      await file.close();
    } catch (error) {
      this.#options.runtime.log.warn({ error: String(error) }, 'could not release the database file that was replaced');
    }
    this.#retired.delete(backend);
  }

  #checkUsable(): void {
    if (this.#isClosed) throw new Error('the backend is closed');
    const obstacle = this.#failedSwitch ?? this.#failedCommit ?? this.#shortage;
    if (obstacle !== undefined) throw obstacle;
  }

  async #checkRoom(bytes: number): Promise<void> {
    const { bavail, bsize } = await statfs(this.#options.path);
    if (bavail * bsize >= bytes + spareBytes) return;
    throw Object.assign(new Error(`${bytes + spareBytes} bytes are needed, ${bavail * bsize} are free`), { code: 'ENOSPC' });
  }
}

/** Makes a file or a folder durable, on another thread. */
async function sync(path: string): Promise<void> {
  const handle = await open(path);
  await syncFile(handle).finally(() => handle.close());
}

function ignore(): void {}
