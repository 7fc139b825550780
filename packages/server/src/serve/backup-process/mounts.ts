/** Tells a backup folder whose mount is missing from an empty one. Without the tables of Linux, every folder passes. */
import { readdir, readFile, readlink, statfs } from 'node:fs/promises';
import { constants } from 'node:os';
import { basename, dirname, join, relative, resolve } from 'node:path';

/** The folder hangs, or its mount is missing or dead. It may have backups, and may come back without a change of the options. */
export class UnreachableFolderError extends Error {}

interface ConfiguredMount {
  readonly source: string;
  readonly point: string;
  readonly file: string;
}

/** Linux follows no more links in one path. */
const maxLinks = 40;
const deadMountCodes = ['EIO', 'ENODEV', 'ENOTCONN', 'ETIMEDOUT', 'EHOSTDOWN', 'EHOSTUNREACH', 'ECONNREFUSED'];

/**
 * Rejects if /etc/fstab or a mount unit puts the folder on a mount that is not there, unless a mount further down holds the folder.
 *
 * @param root - folder that has `etc` and `proc`
 */
export async function checkMounts(folder: string, root = '/'): Promise<void> {
  const target = await withoutLinks(resolve(folder));
  for (const { source, point, file } of await configuredMounts(root)) {
    if (point === source || !(isWithin(resolve(folder), point) || isWithin(target, point))) continue;
    const wanted = await withoutLinks(point);
    // A link may lead out of the mount.
    if (!isWithin(target, wanted)) continue;
    // Triggers each automount on the way. The table then shows whether that has worked.
    await statfs(target).catch(() => undefined);
    const table = await textOf(join(root, 'proc/self/mountinfo'));
    if (table === '' || mountPointsIn(table).some((one) => isWithin(one, wanted) && isWithin(target, one))) continue;
    throw new UnreachableFolderError(
      `the backup folder ${folder} is not mounted. Mount ${point}, or take it out of ${file} to use the local disk`,
    );
  }
}

/** Returns true if a call on the folder has failed because of its mount. */
export function isUnreachable(error: Error): boolean {
  const { code = '', errno } = (error.cause ?? {}) as NodeJS.ErrnoException;
  // Node has no code for ESTALE.
  return error instanceof UnreachableFolderError || deadMountCodes.includes(code) || errno === -constants.errno.ESTALE;
}

async function configuredMounts(root: string): Promise<readonly ConfiguredMount[]> {
  const fstab = join(root, 'etc/fstab');
  const mounts = rowsOf(await textOf(fstab)).map(([source = '', point = '']) => ({ source, point, file: fstab }));
  const units = join(root, 'etc/systemd/system');
  // A machine without systemd has no such folder.
  const names = await readdir(units).catch(() => []);
  for (const name of names.filter((one) => one.endsWith('.mount'))) {
    const unit = await textOf(join(units, name));
    const setting = (key: string): string => new RegExp(`^\\s*${key}\\s*=(.*)`, 'm').exec(unit)?.[1]?.trim() ?? '';
    mounts.push({ source: setting('What'), point: setting('Where'), file: units });
  }
  return mounts.filter(({ point }) => point.startsWith('/')).map((mount) => ({ ...mount, point: resolve(mount.point) }));
}

function isWithin(path: string, folder: string): boolean {
  return `${path}/`.startsWith(`${folder}/`);
}

/** Returns the points at which other storage is mounted, from a table with the format of proc_pid_mountinfo(5). */
function mountPointsIn(table: string): readonly string[] {
  const mounts = rowsOf(table).map(([id, parentId, device, root = '', point = '', ...rest]) => {
    // All subvolumes of btrfs have the same device.
    const volume = `${device} ${/\bsubvol(id)?=[^,]*/.exec(rest.join())?.[0]}`;
    return { id, parentId, volume, root, point, type: rest[rest.indexOf('-') + 1] };
  });
  const byId = new Map(mounts.map((mount) => [mount.id, mount]));
  return mounts.flatMap(({ parentId, volume, root, point, type }) => {
    // ReadWritePaths of systemd binds a folder onto itself, which leaves it on the same disk.
    const parent = byId.get(parentId);
    const isBoundOntoItself = parent?.volume === volume && join(parent.root, relative(parent.point, point)) === root;
    return type === 'autofs' || isBoundOntoItself ? [] : point;
  });
}

/** Splits a table into fields, in which a space is written as `\040`. */
function rowsOf(table: string): readonly (readonly string[])[] {
  const decode = (field: string): string =>
    field.replaceAll(/\\([0-7]{3})/g, (_, octal: string) => String.fromCharCode(Number.parseInt(octal, 8)));
  const lines = table.split('\n').filter((line) => /^\s*[^#\s]/.test(line));
  return lines.map((line) => line.trim().split(/\s+/).map(decode));
}

/** Resolves links. Unlike `realpath`, it also follows one that leads into a missing mount. */
async function withoutLinks(path: string, budget = { links: maxLinks }): Promise<string> {
  if (dirname(path) === path) return path;
  const parent = await withoutLinks(dirname(path), budget);
  const own = join(parent, basename(path));
  // Fails for anything but a link.
  const target = await readlink(own).catch(() => undefined);
  return target === undefined || budget.links-- <= 0 ? own : await withoutLinks(resolve(parent, target), budget);
}

/** Takes a file that is missing or closed to this user for empty, so that a plain folder works on any machine. */
function textOf(file: string): Promise<string> {
  return readFile(file, 'utf8').catch(() => '');
}
