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

/**
 * Returns whether a pipe stands where its failure can make the line succeed: after `!`, in a condition, before `&& exit 1`, or
 * before a use of `$?` other than in `echo` or `exit`. Skips `$(…)`, which is used for its output.
 */
export function hasPipeInCondition(line: string): boolean {
  let bare = line.replace(/\\\n/g, '').replace(/\\.|'[^']*'|"(?:\\.|[^"\\])*"|`[^`]*`|\$\{[^}]*\}|[<>][&|]|&>|(?<!\S)#.*?$/gms, '_');
  while (/\$\([^()]*\)/.test(bare)) bare = bare.replace(/\$\([^()]*\)/g, '_');
  const afterPipe = /(?<!\|)\|(?!\|)(.*)/s.exec(bare)?.[1];
  const failsOnSuccess = /&&\s*(?:[{(][^})]*?|\S*\/)?\b(?:exit [1-9]|false\b)/;
  const usesExitCode = /(?<!exit "?|\becho [^;&|\n]*)\$\?/;
  if (afterPipe !== undefined && (failsOnSuccess.test(afterPipe) || usesExitCode.test(line))) return true;
  /** Open groups, conditions and negations, innermost last. */
  const open: string[] = [];
  let isCommandNext = true;
  for (const [token] of bare.matchAll(/\|\||&&|[|&;()\n]|[^\s|&;()]+/g)) {
    if (token === '|' && open.some((one) => one !== 'group')) return true;
    const word: string = isCommandNext ? token : '';
    if (/^(\|\||&&|[&;)\n])$/.test(token) && open.at(-1) === 'negation') open.pop();
    if (token === '(' || word === '{') open.push('group');
    if (word === '!') open.push('negation');
    if (/^(if|elif|while|until)$/.test(word)) open.push('condition');
    if (token === ')' || word === '}' || (/^(then|do)$/.test(word) && open.at(-1) === 'condition')) open.pop();
    isCommandNext = /^[|&;()\n]/.test(token) || /^([!{}]|if|elif|while|until|then|else|do)$/.test(word);
  }
  return false;
}

/** Ignores a `|` that is escaped, a part of `||` or `>|`, or in quotes that hold no command. */
function hasPipe(line: string): boolean {
  const inert = isPosix ? /\\.|'[^']*'|"(?:\\.|[^"\\])*"|[|>]\|/gs : /\^.|"[^"]*"|\|\|/gs;
  return line.replace(inert, (part) => (/^".*(\$\(|`)/s.test(part) ? part : '')).includes('|');
}
