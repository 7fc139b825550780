import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { launch } from './launch.ts';

/** Launches a program from a process that takes its system for Windows. Returns the output. */
async function launchOnWindows(words: readonly string[], env: NodeJS.ProcessEnv = {}): Promise<string> {
  const program = `
    import { launch } from ${JSON.stringify(new URL('launch.ts', import.meta.url))};
    Object.defineProperty(process, 'platform', { value: 'win32' });
    launch({ words: ${JSON.stringify(words)}, env: process.env, descriptors: [], ignoresHangUp: false, hasOwnSession: false });`;
  const args = ['--conditions=@conclave/source', '--input-type=module', '--eval', program];
  return (await promisify(execFile)(process.execPath, args, { env: { ...process.env, ...env } })).stdout;
}

function batchFileIn(dir: ScratchDir): string {
  const path = join(dir.path, 'deploy.cmd');
  writeFileSync(path, '', { mode: 0o755 });
  return path;
}

test.runIf(systemHas('posix'))('on Windows, passes a batch file to cmd.exe with quoted arguments', async () => {
  using dir = new ScratchDir('launch');
  const comspec = join(dir.path, 'cmd');
  writeFileSync(comspec, '#!/bin/sh\nprintf "%s\\n" "$@"\n', { mode: 0o755 });
  const output = await launchOnWindows([batchFileIn(dir), 'a b', '"&echo hi', '%PATH%'], { comspec });
  expect(output).toMatch(/^\/c\n".*deploy\.cmd"? "a b" """&echo hi" "%%cd:~,%PATH%%cd:~,%""\n$/m);
});

test('on Windows, refuses a line break for a batch file, which would begin another command', async () => {
  using dir = new ScratchDir('launch');
  await expect(launchOnWindows([batchFileIn(dir), 'a\necho hi'])).rejects.toThrow('cannot contain line breaks');
});

test('passes empty arguments that /proc does not list, as on macOS', async () => {
  // More arguments than this process has.
  const words = [process.execPath, '-e', 'process.exit(process.argv.length)', 'first', ...Array.from({ length: 50 }, () => '')];
  const child = launch({ words, env: process.env, descriptors: [], ignoresHangUp: false, hasOwnSession: false });
  expect(await once(child, 'exit')).toEqual([52, null]);
});
