import type { Disk, DiskCallback, DiskFile } from '@conclave/server/internal';
import { KnownOptions, type Runtime } from '@conclave/wire';
import { type CrashPolicy, randomCrash } from './crash-policy.ts';
import { Random } from './random.ts';
import { Folder, Inode } from './simulated-inode.ts';

const knownOptions = new KnownOptions<SimulatedDiskOptions>('SimulatedDisk', {
  fault: true,
  ignoresSync: true,
  latencyMs: true,
  onOperation: true,
  runtime: true,
});

/** An operation on the disk, for {@link SimulatedDiskOptions.fault} and {@link SimulatedDiskOptions.onOperation}. */
export interface DiskOperation {
  readonly kind: 'makeDir' | 'list' | 'create' | 'open' | 'rename' | 'unlink' | 'syncDir' | 'size' | 'read' | 'write' | 'sync' | 'close';
  /** Has `/` between its names on every system. */
  readonly path: string;
  /** Bytes by which a write extends its file. Absent if it does not. */
  readonly growth?: number;
}

export interface SimulatedDiskOptions {
  /** Provides the timers for the latency. Required with `latencyMs` only. */
  readonly runtime?: Runtime;
  /** Duration of an operation in milliseconds. Default: 0. A flush then completes before it returns. */
  readonly latencyMs?: (operation: DiskOperation) => number;
  /**
   * Returns the system error code with which an operation fails (EIO, ENOSPC, ...), or undefined. The data of a failed
   * write may still be visible.
   */
  readonly fault?: (operation: DiskOperation) => string | undefined;
  /** Called after every operation that changed something. A crash has a different result before and after each of them. */
  readonly onOperation?: (operation: DiskOperation) => void;
  /** Confirms flushes without doing them. Tests of durability must detect this. */
  readonly ignoresSync?: boolean;
}

/**
 * A disk in memory that loses data that was not flushed.
 *
 * Each file has a durable image, and a list of writes that are visible but not durable. A flush makes them durable. A
 * power failure (`cutPower`) keeps, drops or scrambles each unflushed 512-byte sector, as its policy decides. Creating,
 * renaming and unlinking files becomes durable with `syncDir`. Before that, each change may be lost or kept separately.
 * The end of the process alone (`killProcess`) loses nothing that was visible, and makes nothing durable.
 *
 * A process uses the disk through a mount, which ends with either kind of crash: pending operations never complete, nor
 * do later ones of the dead process.
 *
 * @example
 * const disk = new SimulatedDisk();
 * const log = await open(disk.mount());
 * await log.write('a');
 * disk.cutPower(new Random(seed));
 * expect(await (await open(disk.mount())).read()).toBe('a');
 */
export class SimulatedDisk {
  readonly #options: SimulatedDiskOptions;
  #root = new Folder();
  #mount: Mount | undefined;

  constructor(options: SimulatedDiskOptions = {}) {
    knownOptions.check(options);
    this.#options = options;
  }

  /** Returns the disk for the current process, until the next crash. */
  mount(): Disk {
    this.#mount ??= new Mount(this.#root, this.#options);
    return this.#mount;
  }

  /** Simulates the end of the process. Visible data stays visible, and becomes no more durable. */
  killProcess(): void {
    this.#mount?.end();
    this.#mount = undefined;
  }

  /** Simulates a power failure. `policy` decides about everything that was not durable. With a `Random`, the policy is random. */
  cutPower(policy: Random | CrashPolicy): void {
    this.killProcess();
    this.#root.crash('', policy instanceof Random ? randomCrash(policy) : policy);
  }

  /**
   * Returns an independent copy of the disk, including data that is not durable. Faults, latency and hooks come from
   * `options`.
   */
  fork(options: SimulatedDiskOptions = {}): SimulatedDisk {
    const copy = new SimulatedDisk(options);
    copy.#root = this.#root.fork();
    return copy;
  }

  /** Returns the names in a folder, for assertions. */
  names(path: string): readonly string[] {
    return folderAt(this.#root, path).names();
  }

  /** Returns the current content of a file, for assertions. Throws ENOENT if it does not exist. */
  contents(path: string): Uint8Array {
    return inodeAt(this.#root, path).visible();
  }

  /** Changes bytes durably, to simulate corruption. */
  overwrite(path: string, offset: number, bytes: Uint8Array): void {
    inodeAt(this.#root, path).overwrite(offset, bytes);
  }
}

class Mount implements Disk {
  readonly #root: Folder;
  readonly #options: SimulatedDiskOptions;
  #isDead = false;

  constructor(root: Folder, options: SimulatedDiskOptions) {
    this.#root = root;
    this.#options = options;
  }

  end(): void {
    this.#isDead = true;
  }

  makeDir(path: string): Promise<void> {
    return this.#change({ kind: 'makeDir', path }, () => {
      const { folder, name } = locate(this.#root, path);
      if (folder.get(name) === undefined) folder.enter(name, new Folder());
    });
  }

  list(path: string): Promise<readonly string[]> {
    return this.run({ kind: 'list', path }, () => folderAt(this.#root, path).names());
  }

  create(path: string): Promise<DiskFile> {
    return this.#change({ kind: 'create', path }, () => {
      const { folder, name } = locate(this.#root, path);
      if (folder.get(name) !== undefined) throw systemError('EEXIST', path);
      const inode = new Inode();
      folder.enter(name, inode);
      return new OpenFile(this, inode, path);
    });
  }

  open(path: string): Promise<DiskFile> {
    return this.run({ kind: 'open', path }, () => new OpenFile(this, inodeAt(this.#root, path), path));
  }

  rename(from: string, to: string): Promise<void> {
    return this.#change({ kind: 'rename', path: from }, () => {
      const { folder, name } = locate(this.#root, from);
      const target = locate(this.#root, to);
      const node = folder.get(name);
      if (node === undefined) throw systemError('ENOENT', from);
      if (target.folder !== folder) throw systemError('EXDEV', from);
      folder.rename(name, target.name, node);
    });
  }

  unlink(path: string): Promise<void> {
    return this.#change({ kind: 'unlink', path }, () => {
      const inode = inodeAt(this.#root, path);
      const { folder, name } = locate(this.#root, path);
      folder.remove(name, inode);
    });
  }

  syncDir(path: string): Promise<void> {
    return this.#change({ kind: 'syncDir', path }, () => {
      const folder = folderAt(this.#root, path);
      if (!this.#options.ignoresSync) folder.sync();
    });
  }

  changed(operation: DiskOperation): void {
    this.#options.onOperation?.(portable(operation));
  }

  sync(inode: Inode, path: string): void {
    if (!this.#options.ignoresSync) inode.sync();
    this.changed({ kind: 'sync', path });
  }

  /** Runs `action` after the latency of the operation, or at once without latency. Never runs it if the process has died. */
  perform(operation: DiskOperation, action: (failure: Error | undefined) => void): void {
    const { runtime, latencyMs, fault } = this.#options;
    if (this.#isDead) return;
    const run = (): void => {
      if (this.#isDead) return;
      const code = fault?.(portable(operation));
      action(code === undefined ? undefined : systemError(code, operation.path));
    };
    const delay = latencyMs?.(portable(operation)) ?? 0;
    if (delay <= 0) run();
    else if (runtime !== undefined) runtime.timer(delay, run);
    else throw new Error('a simulated disk with latency needs a runtime');
  }

  /**
   * Does the same as `perform`, but returns a promise. `action` runs exactly when the operation completes, so that a
   * crash is either before or after it.
   */
  run<T>(operation: DiskOperation, action: () => T): Promise<T> {
    return new Promise((resolve, reject) => {
      this.perform(operation, (failure) => {
        if (failure !== undefined) return reject(failure);
        try {
          resolve(action());
        } catch (error) {
          reject(error);
        }
      });
    });
  }

  #change<T>(operation: DiskOperation, action: () => T): Promise<T> {
    return this.run(operation, () => {
      const result = action();
      this.changed(operation);
      return result;
    });
  }
}

class OpenFile implements DiskFile {
  readonly #mount: Mount;
  readonly #inode: Inode;
  readonly #path: string;

  constructor(mount: Mount, inode: Inode, path: string) {
    this.#mount = mount;
    this.#inode = inode;
    this.#path = path;
  }

  size(): Promise<number> {
    return this.#mount.run({ kind: 'size', path: this.#path }, () => this.#inode.size);
  }

  read(offset: number, length: number): Promise<Uint8Array> {
    return this.#mount.run({ kind: 'read', path: this.#path }, () => this.#inode.read(offset, length));
  }

  flush(offset: number, bytes: Uint8Array, done: DiskCallback): void {
    const growth = offset + bytes.length - this.#inode.size;
    this.#mount.perform({ kind: 'write', path: this.#path, ...(growth > 0 && { growth }) }, (failure) => {
      this.#write(offset, bytes);
      if (failure !== undefined) done(failure);
      else this.#sync(done);
    });
  }

  async fillZero(length: number): Promise<void> {
    for (let at = 0; at < length; at += fillStepBytes) {
      const step = Math.min(fillStepBytes, length - at);
      const growth = at + step - this.#inode.size;
      await this.#mount.run({ kind: 'write', path: this.#path, ...(growth > 0 && { growth }) }, () => {
        this.#inode.writeZeroes(at, step);
        this.#mount.changed({ kind: 'write', path: this.#path });
      });
    }
    await new Promise<void>((resolve, reject) => {
      this.#sync((failure) => (failure === undefined ? resolve() : reject(failure)));
    });
  }

  close(): Promise<void> {
    return this.#mount.run({ kind: 'close', path: this.#path }, () => {});
  }

  #write(offset: number, bytes: Uint8Array): void {
    this.#inode.write(offset, bytes);
    this.#mount.changed({ kind: 'write', path: this.#path });
  }

  #sync(done: DiskCallback): void {
    this.#mount.perform({ kind: 'sync', path: this.#path }, (failure) => {
      if (failure === undefined) this.#mount.sync(this.#inode, this.#path);
      else this.#inode.failSync();
      done(failure);
    });
  }
}

const fillStepBytes = 1024 * 1024;

/** Replaces the backslashes with which a server on Windows joins its paths. */
function withSlashes(path: string): string {
  return path.replaceAll('\\', '/');
}

function portable(operation: DiskOperation): DiskOperation {
  return operation.path.includes('\\') ? { ...operation, path: withSlashes(operation.path) } : operation;
}

function folderAt(root: Folder, path: string): Folder {
  let folder = root;
  for (const name of withSlashes(path)
    .split('/')
    .filter((part) => part !== '')) {
    const node = folder.get(name);
    if (node === undefined) throw systemError('ENOENT', path);
    if (!(node instanceof Folder)) throw systemError('ENOTDIR', path);
    folder = node;
  }
  return folder;
}

function inodeAt(root: Folder, path: string): Inode {
  const { folder, name } = locate(root, path);
  const node = folder.get(name);
  if (node === undefined) throw systemError('ENOENT', path);
  if (node instanceof Folder) throw systemError('EISDIR', path);
  return node;
}

function locate(root: Folder, path: string): { folder: Folder; name: string } {
  const cut = withSlashes(path).lastIndexOf('/');
  return { folder: folderAt(root, path.slice(0, cut)), name: path.slice(cut + 1) };
}

function systemError(code: string, path: string): Error {
  return Object.assign(new Error(`${code}: simulated, '${path}'`), { code });
}
