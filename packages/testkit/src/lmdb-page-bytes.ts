import { readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { listFolder } from './list-folder.ts';

const pageBytesOffset = 48;

/**
 * Returns the page size of the one LMDB database in or below a folder. A file has the page size of the machine that created it:
 * 4 KiB on most, 16 KiB on Apple silicon, and up to 64 KiB.
 */
export function lmdbPageBytes(folder: string): number {
  const files = listFolder(folder, { recursive: true }).filter((file) => basename(file) === 'data.mdb');
  if (files.length !== 1) throw new Error(`${folder} has ${files.length} databases instead of one`);
  return readFileSync(join(folder, files[0]!)).readUInt32LE(pageBytesOffset);
}
