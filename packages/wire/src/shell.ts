import { spawnSync } from 'node:child_process';

const isPosix = process.platform !== 'win32';

/**
 * Returns a line and the option `shell` of `spawn`, with which a pipe fails if any of its programs does. Debian's `sh` and `cmd.exe` look
 * only at the last one.
 *
 * @param subject - begins the error, such as `--check cannot be run`
 * @throws Error if the line has a pipe, and no shell here can check it
 */
export function checkingPipes(line: string, subject: string): { readonly line: string; readonly shell: string | true } {
  if (!hasPipe(line)) return { line, shell: true };
  const canCheck = (shell: string): boolean => spawnSync(shell, ['-c', 'set -o pipefail'], { stdio: 'ignore' }).status === 0;
  const shell = isPosix ? ['/bin/sh', 'bash'].find(canCheck) : undefined;
  if (shell !== undefined) return { line: `set -o pipefail; ${line}`, shell };
  throw new Error(
    `${subject}, because no shell here can check all programs of its pipe: ${isPosix ? 'install bash, or ' : ''}` +
      'move the pipe into a script that checks them',
  );
}

/** Ignores a `|` that is escaped, a part of `||` or `>|`, or in quotes that hold no command. */
function hasPipe(line: string): boolean {
  const inert = isPosix ? /\\.|'[^']*'|"(?:\\.|[^"\\])*"|[|>]\|/gs : /\^.|"[^"]*"|\|\|/gs;
  return line.replace(inert, (part) => (/^".*(\$\(|`)/s.test(part) ? part : '')).includes('|');
}
