import { execFileSync, spawnSync } from 'node:child_process';
import { constants, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, statfsSync, truncateSync, writeFileSync } from 'node:fs';
import { copyFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { systemHas } from '@conclave/testkit';

const gib = 1024 ** 3;
const storeBytes = 12 * gib;
const diskBytes = 2 * gib;
const freeBytesMin = 6 * gib;

/** Returns the reason why power cuts cannot be simulated on this machine; undefined if they can. */
export function whyNot(): string | undefined {
  if (!systemHas('mounts')) return 'this test needs root on Linux, to mount file systems';
  for (const tool of ['mkfs.xfs', 'mkfs.ext4', 'losetup', 'mount']) {
    if (spawnSync('which', [tool]).status !== 0) return `${tool} is not installed (on Debian: xfsprogs, e2fsprogs, mount)`;
  }
  if (spawnSync('losetup', ['--find']).status !== 0) return 'no loop device is free';
  const { bavail, bsize } = statfsSync(tmpdir());
  return bavail * bsize < freeBytesMin ? `${tmpdir()} has less than ${freeBytesMin / gib} GiB of free space` : undefined;
}

const live = new Set<ImageStore>();
process.on('exit', () => {
  for (const store of live) store[Symbol.dispose]();
});

/**
 * XFS file system in a file, which stores disk images. XFS copies files atomically by sharing their blocks. So the copy of a
 * mounted image equals a disk after a power cut: it has all flushed data, and none that the kernel still buffers.
 */
export class ImageStore implements Disposable {
  readonly #dir: string;
  readonly #disks = new Set<CrashDisk>();
  #named = 0;

  constructor() {
    unmountLeftOvers();
    this.#dir = mkdtempSync(join(tmpdir(), prefix));
    live.add(this);
    writeFileSync(join(this.#dir, 'owner'), String(process.pid));
    const file = join(this.#dir, 'store.xfs');
    writeFileSync(file, '');
    truncateSync(file, storeBytes);
    run('mkfs.xfs', ['-q', '-m', 'reflink=1', file]);
    mkdirSync(this.path);
    // `discard` frees the space of removed images on the underlying disk.
    run('mount', ['-o', 'loop,noatime,discard', file, this.path]);
  }

  get path(): string {
    return join(this.#dir, 'images');
  }

  /** Returns the path for a new image. */
  newImage(): string {
    return join(this.path, `${++this.#named}.ext4`);
  }

  /** Returns a disk that mounts one image at a time. */
  newDisk(): CrashDisk {
    const disk = new CrashDisk(this, join(this.#dir, `disk${this.#disks.size}`));
    this.#disks.add(disk);
    return disk;
  }

  /** Synchronous, because it must also work while the process exits. */
  [Symbol.dispose](): void {
    if (!live.delete(this)) return;
    for (const disk of this.#disks) disk.unmount();
    unmount(this.path);
    rmSync(this.#dir, { recursive: true, force: true });
  }
}

/** File system for which power cuts can be simulated. */
export class CrashDisk {
  /** Mount point. */
  readonly path: string;
  readonly #store: ImageStore;
  #image: string | undefined;

  constructor(store: ImageStore, path: string) {
    this.#store = store;
    this.path = path;
    mkdirSync(path);
  }

  /** Replaces the file system with a new, empty one. */
  format(): void {
    const image = this.#store.newImage();
    writeFileSync(image, '');
    truncateSync(image, diskBytes);
    run('mkfs.ext4', ['-q', '-F', '-E', 'lazy_itable_init=1,lazy_journal_init=1,nodiscard', image]);
    this.mount(image);
  }

  /** Mounts an image. The kernel repairs the file system from its journal, as after a power cut. */
  mount(image: string): void {
    this.unmount();
    // The long commit interval keeps the kernel from writing unflushed data by itself.
    run('mount', ['-o', 'loop,noatime,commit=1000', image, this.path]);
    this.#image = image;
  }

  /** Writes all data that the kernel still buffers. */
  sync(): void {
    run('sync', ['-f', this.path]);
  }

  /** Simulates a power cut. Returns an image of the disk at one instant during the call. */
  async cut(): Promise<string> {
    const copy = this.#store.newImage();
    await copyFile(this.#image ?? '', copy, constants.COPYFILE_FICLONE_FORCE);
    return copy;
  }

  unmount(): void {
    if (this.#image === undefined) return;
    unmount(this.path);
    rmSync(this.#image, { force: true });
    this.#image = undefined;
  }
}

const prefix = 'conclave-powerloss-';

function run(command: string, args: readonly string[]): void {
  execFileSync(command, args, { stdio: ['ignore', 'ignore', 'pipe'] });
}

/** Unmounts a file system and frees its loop device. Retries, because processes that are ending may still use it. */
function unmount(path: string): void {
  for (let attempt = 0; attempt < 20; attempt++) {
    if (spawnSync('umount', [path]).status === 0) return;
    if (!readFileSync('/proc/mounts', 'utf8').includes(` ${path} `)) return;
    spawnSync('sleep', ['0.05']);
  }
  run('umount', ['--lazy', path]);
}

/** Unmounts the file systems of earlier runs that were killed. */
function unmountLeftOvers(): void {
  const mounts = readFileSync('/proc/mounts', 'utf8').split('\n');
  const paths = mounts.map((line) => line.split(' ')[1] ?? '').filter((path) => path.includes(`/${prefix}`));
  for (const path of paths.reverse()) {
    const dir = path.slice(0, path.indexOf('/', path.indexOf(prefix)));
    const owner = existsSync(join(dir, 'owner')) ? readFileSync(join(dir, 'owner'), 'utf8') : '';
    if (owner !== '' && existsSync(`/proc/${owner}`)) continue;
    unmount(path);
    if (path === join(dir, 'images')) rmSync(dir, { recursive: true, force: true });
  }
}
