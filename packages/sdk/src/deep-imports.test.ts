// The SDK imports single files of rxjs and cockatiel, because their main entries slow down the start of every process.
// Neither library promises these paths, so an update may move them.
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { listFolder } from '@conclave/testkit';
import { expect, test } from 'vitest';

const load: (path: string) => Record<string, unknown> = createRequire(import.meta.url);

const imports = listFolder(import.meta.dirname, { recursive: true })
  .filter((file) => /(?<!\.(test|test-d|proof))\.ts$/.test(file))
  .map((file) => readFileSync(join(import.meta.dirname, file), 'utf8'))
  .flatMap((source) => [...source.matchAll(/^import (?!type )([^;]*) from '((rxjs|cockatiel)[^']*)';/gm)])
  .flatMap(([, names = '', path = '', library = '']) =>
    (names.match(/(?<=[{,]\s*)(?!type )\w+/g) ?? ['*']).map((name) => ({ name, path, library })),
  );

test.each(['rxjs', 'cockatiel'])('the SDK imports single files of %s, and not its main entry', (name) => {
  const paths = imports.filter(({ library }) => library === name).map(({ path }) => path);
  expect(paths).not.toEqual([]);
  expect(paths).not.toContain(name);
});

test.each(imports)('$path has the public export $name of $library', ({ name, path, library }) => {
  expect(load(path)[name]).toBeDefined();
  expect(load(path)[name]).toBe(load(library)[name]);
});
