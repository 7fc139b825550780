import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import { blocksOf } from '../docs/pages.ts';
import { checkFirstProgram } from '../package/first-program.ts';
import { run } from '../package/program.ts';

// Inside the repository, so that the program finds the built packages.
const scratch = join('.cache', 'readme');
mkdirSync(scratch, { recursive: true });
const dir = mkdtempSync(join(scratch, 'run-'));
afterAll(() => rmSync(dir, { recursive: true, force: true }));

it('the first program of the README can run in two processes', () => checkFirstProgram({ dir, node: [process.execPath] }), 120_000);

it('the in-memory server of the README works', async () => {
  const inMemory = blocksOf('README.md').find((code) => code.includes("endpoints: 'memory'")) ?? '';
  const imports = "import { connect } from '@conclave/sdk';\nimport { startServer } from '@conclave/server';\n";
  const use = "await client.put('a', 'b');\nconsole.log((await client.get('a')).value);\nawait client.close();\nawait server.close();\n";
  const file = join(dir, 'in-memory.mjs');
  writeFileSync(file, `${imports}${inMemory}${use}`);
  expect(await run(process.execPath, [file])).toBe('b\n');
});
