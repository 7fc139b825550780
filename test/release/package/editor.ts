// Follows the section on editors in the guide to installing, with TypeScript's language server.
import { equal } from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { blocksOf } from '@conclave/testkit';

/** Adds the guide's fields to the manifest of a project. */
export function listOptionalPeers(dir: string): void {
  const [peers = ''] = blocksOf('docs/guides/installing.md', ['json']);
  const manifest = join(dir, 'package.json');
  writeFileSync(manifest, JSON.stringify({ ...JSON.parse(readFileSync(manifest, 'utf8')), ...JSON.parse(peers) }));
}

interface Completions {
  readonly command?: string;
  readonly body: { readonly entries: readonly { readonly name: string; readonly source?: string }[] };
}

/** Asks for an import of `prefix`, in a project that already uses the SDK in another file. */
export async function checkOfferedImport(dir: string): Promise<void> {
  const file = join(dir, 'second.mts');
  writeFileSync(join(dir, 'tsconfig.json'), JSON.stringify({ compilerOptions: { module: 'nodenext' } }));
  writeFileSync(join(dir, 'first.mts'), "export { connect } from '@conclave/sdk';\n");
  writeFileSync(file, 'export {};\nprefix;\n');
  const requests = {
    configure: { preferences: { includeCompletionsForModuleExports: true, allowIncompleteCompletions: true } },
    updateOpen: { openFiles: [{ file }] },
    completionInfo: { file, line: 2, offset: 7 },
  };
  const server = spawn(process.execPath, [resolve('node_modules/@typescript/old/lib/tsserver.js'), '--disableAutomaticTypingAcquisition']);
  for (const [command, given] of Object.entries(requests)) server.stdin.write(`${JSON.stringify({ command, arguments: given })}\n`);
  let offered: string | undefined;
  for await (const line of createInterface(server.stdout)) {
    const message: Completions | undefined = line.startsWith('{') ? JSON.parse(line) : undefined;
    if (message?.command !== 'completionInfo') continue;
    server.kill();
    offered = message.body.entries.find(({ name }) => name === 'prefix')?.source;
  }
  equal(offered, '@conclave/sdk');
}
