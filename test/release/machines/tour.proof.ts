// `npm start` builds and runs the tour with two traits of a Mac: pages of 16 KiB, and the hidden files that Finder leaves.
import { execFileSync } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { listFolder, ScratchDir } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { run } from '../package/program.ts';
import { withPages } from './with-pages.ts';

/** Copies the sources, and the built files without tsc's build info, so that the next build repeats every step. */
function copyCheckout(copy: string): void {
  const filter = (file: string): boolean => !file.endsWith('.tsbuildinfo');
  for (const name of listFolder('packages')) {
    const dist = join('packages', name, 'dist');
    cpSync(dist, join(copy, dist), { recursive: true, preserveTimestamps: true, filter });
  }
  const listed = execFileSync('git', ['ls-files', '-z', '--cached', '--others', '--exclude-standard'], { encoding: 'utf8' });
  for (const file of listed.split('\0').filter(existsSync)) cpSync(file, join(copy, file));
}

/** Links to the installed libraries, which saves an install. The links to our own packages are relative, and so lead into the copy. */
function linkLibraries(copy: string): void {
  mkdirSync(join(copy, 'node_modules'));
  for (const name of readdirSync('node_modules')) {
    const path = join('node_modules', name);
    if (name === '@conclave') cpSync(path, join(copy, path), { recursive: true, verbatimSymlinks: true });
    else if (name === '.conclave-lock') cpSync(path, join(copy, path));
    else if (!name.startsWith('.')) symlinkSync(resolve(path), join(copy, path));
  }
}

/** Leaves `.DS_Store` in each folder, and `._name` beside each entry, as macOS does on a foreign file system. Follows no link. */
function leaveFinderFiles(folder: string): void {
  for (const entry of readdirSync(folder, { withFileTypes: true })) {
    if (entry.isDirectory()) leaveFinderFiles(join(folder, entry.name));
    writeFileSync(join(folder, `._${entry.name}`), '\0\x05\x16\x07\0\x02\0\0Mac OS X        ');
  }
  writeFileSync(join(folder, '.DS_Store'), '\0\0\0\x01Bud1');
}

test("npm start builds and runs the tour with pages of 16 KiB and Finder's files in every folder", async () => {
  using dir = new ScratchDir('mac-tour');
  const copy = join(dir.path, 'conclave');
  copyCheckout(copy);
  linkLibraries(copy);
  leaveFinderFiles(copy);

  // The tour deletes its databases, so their page sizes are logged while it runs.
  const log = join(dir.path, 'pages.log');
  const variables = Object.entries({ ...withPages(16_384), LMDB_PAGE_LOG: log }).map(([name, value]) => `${name}=${value}`);
  const output = await run('env', [...variables, 'npm', 'start'], { cwd: copy });

  expect(output).toContain('all three members hold the same keys, values and revisions');
  expect(existsSync(join(copy, 'packages', 'server', 'dist', 'tsconfig.tsbuildinfo'))).toBe(true);
  const databases = new Set(readFileSync(log, 'utf8').trim().split('\n'));
  expect([...databases].map((line) => Number.parseInt(line, 10))).toEqual([16_384, 16_384, 16_384]);
}, 900_000);
