import * as fs from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { isError, type Logger, sharedByCopies, silentLog } from '@conclave/wire';
import { syncDirectory, syncFile } from './node-disk.ts';
import { StorageError } from './storage-error.ts';
import { tryLock } from './try-lock.ts';

/**
 * The folder of a member on disk, owned by this process until it is closed.
 *
 * ```
 * FORMAT         version of this layout and of the rows in the backend
 * LOCK           empty; locked while a process uses the folder, like FORMAT
 * member/wal/    the log
 * member/state/  the backend
 * member/snap/   received snapshots that are not installed yet
 * ```
 */
export interface DataDir {
  readonly path: string;
  /** Path of the log. `openWal` creates it. */
  readonly walPath: string;
  /** Path of received snapshots. Created when the first one is received. */
  readonly snapshotPath: string;
  /** Path of the backend. The folder exists, and only its owner can access it. */
  readonly statePath: string;
  /** Makes FORMAT name the newest format, durably. That keeps releases away which would misread its rows. */
  raiseFormat(): Promise<void>;
  /**
   * Closes the folder to this process for good, after a fatal error: what the process would read may be in the page cache only.
   * Another process may open the folder once this one has closed it or ended.
   */
  poison(): void;
  /** Releases the folder. Idempotent. Everything in it must be closed before. */
  close(): Promise<void>;
}

/** Modes of our own entries. A volume with Kubernetes' `fsGroup` opens them to the group at every mount. */
const privateModes = { FORMAT: 0o600, LOCK: 0o600, member: 0o700 };
/** Begins the name of the folder in which a restore works. */
export const stagingPrefix = 'unfinished-restore-';

const newestFormat = 2;
const formatText = `conclave data format ${newestFormat}\n`;
const formatPattern = /^conclave data format (\d+)\n$/;

/**
 * Folders that this process uses or has poisoned, by real path. Needed because a lock does not exclude
 * its own process on every platform.
 */
const ownedHere = sharedByCopies('data-dirs', new Map<string, 'open' | 'poisoned'>());

/**
 * Takes ownership of a data dir, and creates it and its parent folders if they are missing.
 *
 * The lock is one of the operating system. It ends with the process, however that ends, and leaves no file behind that a later
 * start would have to interpret. FORMAT is locked too, because a user may take LOCK for a leftover and remove it. Without
 * FORMAT, the folder is not a data dir.
 *
 * The folder is taken as a volume or a package provides it: with any mode, owner and other files, or as a link. All data is in
 * `member`, which only its owner can access. As in etcd, `log` gets a warning about an open mode and about other files.
 *
 * @throws StorageError `data-dir-locked`, `data-dir-unusable`, `format-newer`, `format-unknown`
 *
 * @example
 * const dataDir = await openDataDir('/var/lib/conclave');
 * const { wal, recovered } = await openWal({ disk, dir: dataDir.walPath, ... });
 */
export async function openDataDir(path: string, log: Logger = silentLog): Promise<DataDir> {
  await makeParents(path);
  await makeFolder(path);
  const realPath = await fs.promises.realpath(path);
  refuseSecondUse(path, realPath);
  ownedHere.set(realPath, 'open');
  try {
    const locks = [await lockFile(path, join(realPath, 'LOCK'))];
    try {
      await checkFormat(realPath);
      locks.push(await lockFile(path, join(realPath, 'FORMAT')));
      await makeFolder(join(realPath, 'member'));
      await makeFolder(join(realPath, 'member', 'state'));
      for (const [name, mode] of Object.entries(privateModes)) await keepPrivate(join(realPath, name), mode, log);
      await warnOfSurroundings(realPath, log);
      await syncDirectory(join(realPath, 'member'));
      await syncDirectory(realPath);
      await syncParent(realPath);
    } catch (error) {
      for (const lock of locks) await lock.close();
      throw error;
    }
    return new OwnedDataDir(realPath, locks);
  } catch (error) {
    ownedHere.delete(realPath);
    throw error;
  }
}

/**
 * Keeps servers out of an existing data dir until the result is closed. Writes nothing, so the folder may belong to another user
 * or lie on a read-only disk.
 *
 * @throws StorageError `data-dir-locked`, `data-dir-unusable`, `format-newer`, `format-unknown`
 */
export async function lockForReading(path: string): Promise<Pick<DataDir, 'close'>> {
  const lock = await lockFile(path, join(path, 'FORMAT'), { shared: true });
  try {
    await checkFormat(path);
    return lock;
  } catch (error) {
    await lock.close();
    throw error;
  }
}

/**
 * Creates a folder if it is missing, and keeps other processes out of it until the result is closed.
 *
 * @throws StorageError `data-dir-locked`, `data-dir-unusable`
 */
export async function lockFolder(path: string): Promise<Pick<DataDir, 'close'>> {
  await makeParents(path);
  await makeFolder(path);
  await syncParent(path);
  return await lockFile(path, join(path, 'LOCK'));
}

class OwnedDataDir implements DataDir {
  readonly path: string;
  /** LOCK and FORMAT. */
  readonly #locks: readonly fs.promises.FileHandle[];
  #isClosed = false;

  constructor(path: string, locks: readonly fs.promises.FileHandle[]) {
    this.path = path;
    this.#locks = locks;
  }

  get walPath(): string {
    return join(this.path, 'member', 'wal');
  }

  get snapshotPath(): string {
    return join(this.path, 'member', 'snap');
  }

  get statePath(): string {
    return join(this.path, 'member', 'state');
  }

  /** Writes in place: a new file would not be locked. A single byte changes, so a crash leaves the old number or the new one. */
  async raiseFormat(): Promise<void> {
    const file = this.#locks[1]!;
    await file.write(formatText, 0);
    await syncFile(file);
  }

  poison(): void {
    ownedHere.set(this.path, 'poisoned');
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    // Closing the files releases the locks.
    for (const lock of this.#locks) await lock.close();
    if (ownedHere.get(this.path) === 'open') ownedHere.delete(this.path);
  }
}

function refuseSecondUse(path: string, realPath: string): void {
  const use = ownedHere.get(realPath);
  if (use === 'open') throw new StorageError('data-dir-locked', `data dir ${path} is in use by another server of this process`);
  if (use === 'poisoned') {
    throw new StorageError(
      'data-dir-unusable',
      `data dir ${path} had a fatal error in this process, so only another process may open it again`,
    );
  }
}

/** Locks a file of the data dir at `path`. An exclusive lock creates the file if it is missing. */
async function lockFile(path: string, file: string, { shared = false } = {}): Promise<fs.promises.FileHandle> {
  const noFollow = fs.constants.O_NOFOLLOW ?? 0;
  const access = shared ? fs.constants.O_RDONLY : fs.constants.O_RDWR | fs.constants.O_CREAT;
  const lock = await fs.promises.open(file, access | noFollow, 0o600).catch((error: NodeJS.ErrnoException) => {
    const remedy = error.code === 'EACCES' ? '. Give the user who runs the server access to the folder and its files' : '';
    throw new StorageError('data-dir-unusable', `data dir ${path} cannot be locked: ${messageOf(error)}${remedy}`, { cause: error });
  });
  try {
    if (await tryLock(lock.fd, { shared })) return lock;
  } catch (error) {
    await lock.close();
    throw new StorageError('data-dir-unusable', `data dir ${path} cannot be locked: ${messageOf(error)}`, { cause: error });
  }
  await lock.close();
  throw inUse(path);
}

function inUse(path: string): StorageError {
  return new StorageError('data-dir-locked', `data dir ${path} is in use by another process`);
}

/** Creates the missing folders above `path`, durably: a power cut must not take the data dir away with them. */
export async function makeParents(path: string): Promise<void> {
  const parent = dirname(resolve(path));
  if (parent === path || fs.existsSync(parent)) return;
  await makeParents(parent);
  await makeFolder(parent);
  await syncParent(parent);
}

/** Makes the name of a folder durable, unless this user may not read its parent. Somebody else has then created the folder. */
export async function syncParent(path: string): Promise<void> {
  await syncDirectory(dirname(resolve(path))).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'EACCES' && error.code !== 'EPERM') throw error;
  });
}

/** Creates a folder that only its owner can access. Accepts an existing folder, or a link to one. */
async function makeFolder(path: string): Promise<void> {
  try {
    await fs.promises.mkdir(path, { mode: 0o700 });
    return;
  } catch (error) {
    if (!isExisting(error)) throw new StorageError('data-dir-unusable', `cannot create ${path}: ${messageOf(error)}`, { cause: error });
  }
  if (!fs.existsSync(path)) throw new StorageError('data-dir-unusable', `${path} is a link to nothing: create or mount its target`);
  if (!(await fs.promises.stat(path)).isDirectory()) throw new StorageError('data-dir-unusable', `${path} is not a folder`);
}

async function isOpenToOthers(path: string, permissions = 0o077): Promise<boolean> {
  // Windows has no modes of this kind.
  return process.platform !== 'win32' && ((await fs.promises.stat(path)).mode & permissions) !== 0;
}

/** Makes a file or folder private. That fails if it belongs to another user, or if its file system has no modes. */
async function keepPrivate(path: string, mode: number, log: Logger): Promise<void> {
  if (!(await isOpenToOthers(path))) return;
  await fs.promises.chmod(path, mode).catch((err: unknown) => log.warn({ path, err }, 'cannot make a part of the data dir private'));
}

async function warnOfSurroundings(path: string, log: Logger): Promise<void> {
  if (await isOpenToOthers(path, 0o002))
    log.warn(
      { code: 'CONCLAVE_DATA_DIR_OPEN', path },
      `every user may write to the data dir ${path}, and so replace its data: set its mode to 700`,
    );
  else if (await isOpenToOthers(path)) log.warn({ path }, 'the data dir is accessible to other users: the recommended mode is 700');
  // The root of a volume has a folder lost+found; self-signed certificates are in fixtures.
  const expected = [...Object.keys(privateModes), 'fixtures', 'lost+found'];
  const others = (await fs.promises.readdir(path)).filter((name) => !expected.includes(name));
  if (others.length > 0) log.warn({ path, files: others.slice(0, 10) }, 'the data dir contains other files, which are left alone');
}

/** Makes a folder a data dir, unless it is one. Refuses a folder that has a member's data and no FORMAT. */
async function checkFormat(path: string): Promise<void> {
  const file = join(path, 'FORMAT');
  const text = await fs.promises.readFile(file, 'utf8').catch((error: NodeJS.ErrnoException) => {
    // On Windows, a lock of the whole file also keeps readers out.
    if (error.code === 'EBUSY') throw inUse(path);
    if (error.code !== 'ENOENT') throw error;
    return undefined;
  });
  if (text === undefined) {
    await writeFormat(path, file);
    return;
  }
  const found = Number(formatPattern.exec(text)?.[1]);
  if (Number.isNaN(found)) throw new StorageError('format-unknown', `${file} has unknown content`);
  if (found > newestFormat) {
    throw new StorageError(
      'format-newer',
      `data dir ${path} has format ${found}, but this version of Conclave supports only formats up to ${newestFormat}: use a newer version`,
    );
  }
}

async function writeFormat(path: string, file: string): Promise<void> {
  const unfinished = `${file}.tmp`;
  if (fs.existsSync(join(path, 'member', 'snap', 'db'))) {
    const remedy = 'Save a backup with "conclave backup", and restore it into another folder with "conclave-server restore"';
    throw new StorageError('format-unknown', `${path} is a data dir of etcd. ${remedy}`);
  }
  const names = await fs.promises.readdir(path);
  const hasData =
    names.includes('member') &&
    (await fs.promises.readdir(join(path, 'member')).then(
      (found) => found.length > 0,
      () => true,
    ));
  const left = hasData ? 'member' : names.find((name) => name.startsWith(stagingPrefix));
  if (left !== undefined) {
    const reason = 'A restore was interrupted, or it belongs to another program. Remove it, or choose another folder';
    throw new StorageError('format-unknown', `${path} is not a data dir: it contains ${left}, but no file FORMAT. ${reason}`);
  }
  // In a folder that others may write to, the name may be a link of theirs.
  await fs.promises.rm(unfinished, { force: true });
  const handle = await fs.promises.open(unfinished, 'wx', 0o600);
  try {
    await handle.writeFile(formatText);
    await syncFile(handle);
  } finally {
    await handle.close();
  }
  await fs.promises.rename(unfinished, file);
}

function isExisting(error: unknown): boolean {
  return isError(error) && 'code' in error && error.code === 'EEXIST';
}

function messageOf(error: unknown): string {
  return isError(error) ? error.message : String(error);
}
