import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { expect, test } from 'vitest';
import { flagsTable, unsupportedFlagsTable } from './config.ts';

// `npx vitest run packages/server/src/cli/flags-table.test.ts -u` writes the table.
test('docs/reference/server.md has the table of all flags', async () => {
  const path = resolve('docs', 'reference', 'server.md');
  const page = readFileSync(path, 'utf8');
  const written = page
    .replace(/^\| flag \|.*\n(\|.*\n)+/m, () => `${flagsTable()}\n`)
    .replace(/^\| flag of etcd \|[\s\S]*?\n(?=\n## )/m, () => `${unsupportedFlagsTable()}\n`);
  expect(written).toContain(unsupportedFlagsTable());
  expect(written).toContain(flagsTable());
  await expect(written).toMatchFileSnapshot(path);
});
