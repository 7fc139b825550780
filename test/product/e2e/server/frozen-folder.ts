import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { gunzipSync, gzipSync } from 'node:zlib';
import { listFolder } from '@conclave/testkit';

export const testdata: string = join(import.meta.dirname, 'testdata');

/** Replaces `folder` with the files of a data dir, each of them compressed. */
export function pack(dataDir: string, folder: string): void {
  rmSync(folder, { recursive: true, force: true });
  for (const file of readdirSync(dataDir, { recursive: true, withFileTypes: true })) {
    if (!file.isFile()) continue;
    const path = join(file.parentPath, file.name);
    const copy = join(folder, path.slice(dataDir.length));
    mkdirSync(dirname(copy), { recursive: true });
    writeFileSync(`${copy}.gz`, gzipSync(readFileSync(path), { level: 9 }));
  }
}

export function unpack(folder: string, dataDir: string): void {
  for (const file of listFolder(folder, { recursive: true })) {
    if (!file.endsWith('.gz')) continue;
    const path = join(dataDir, file.slice(0, -'.gz'.length));
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    writeFileSync(path, gunzipSync(readFileSync(join(folder, file))), { mode: 0o600 });
  }
}
