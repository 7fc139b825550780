import { isUtf8 } from 'node:buffer';
import { type ChildProcess, spawn } from 'node:child_process';
import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { shellWord } from '../output/text.ts';
import { rawEntries } from './inheritance.ts';

export interface Launch {
  /** Program and its arguments, which are the last arguments of this process. */
  readonly words: readonly string[];
  readonly env: NodeJS.ProcessEnv;
  /** Descriptors to pass on besides the standard ones. */
  readonly descriptors: readonly number[];
  readonly ignoresHangUp: boolean;
  readonly hasOwnSession: boolean;
}

export const shellPath = '/bin/sh';
/** Variable with the script for the shell. Other users could read it in an argument. */
const scriptVariable = 'CONCLAVE_START';
const shellName = /^[A-Za-z_]\w*=/;

/**
 * Starts a program with what this process has inherited. Node can pass on neither an ignored signal nor bytes that are not UTF-8.
 * For those, a shell prepares the start and then becomes the program.
 */
export function launch({ words, env, descriptors, ignoresHangUp, hasOwnSession }: Launch): ChildProcess {
  const stdio = Array.from({ length: Math.max(2, ...descriptors) + 1 }, (_, fd) => (fd <= 2 || descriptors.includes(fd) ? fd : 'ignore'));
  const options = { stdio, detached: hasOwnSession };
  if (process.platform === 'win32') {
    // Node does not start a batch file, such as npm. The library finds it, and quotes its arguments for cmd.exe.
    const crossSpawn: typeof import('cross-spawn') = createRequire(import.meta.url)('cross-spawn');
    return crossSpawn.spawn(words[0] ?? '', words.slice(1), { ...options, env });
  }
  const rawWords = rawEntries('cmdline').slice(-words.length);
  const exactWords = words.map((word, at) => (textOf(rawWords[at] ?? '') === word ? (rawWords[at] ?? '') : bytesOf(word)));
  const binaryVariables = rawEntries('environ').filter((entry) => isBinary(entry) && entry.includes('='));
  const needsShell = ignoresHangUp || binaryVariables.length > 0 || exactWords.some(isBinary);
  if (!needsShell || !existsSync(shellPath)) return spawn(words[0] ?? '', words.slice(1), { ...options, env });

  const variables = Object.entries(env).flatMap(([name, value]) => (value === undefined ? [] : bytesOf(`${name}=${value}`)));
  // Some shells drop variables whose names are not valid shell names, such as the exported functions of bash.
  const foreign = [...variables, ...binaryVariables].filter((entry) => !shellName.test(entry));
  // Other users can read the arguments of env for a moment, so every other variable stays out of them.
  // env would take a program with = in its name for a variable.
  const runner = foreign.length === 0 ? [] : ['/usr/bin/env', '--', ...foreign, ...(words[0]?.includes('=') ? ['nice', '-n', '0'] : [])];
  const script = [
    `unset ${scriptVariable}`,
    ...(ignoresHangUp ? ["trap '' HUP"] : []),
    ...binaryVariables.filter((entry) => shellName.test(entry)).map((entry) => `export ${shellWord(entry)}`),
    ['exec', ...runner.map(shellWord), ...exactWords.map((word, at) => (isBinary(word) ? shellWord(word) : `"\${${at + 1}}"`))].join(' '),
  ].join('\n');
  const escaped = script.replace(/[\\\x80-\xff]/g, (byte) => `\\0${byte.charCodeAt(0).toString(8).padStart(3, '0')}`);
  const start = `eval "$(printf %b "$${scriptVariable}")"`;
  return spawn(shellPath, ['-c', start, 'conclave', ...words], { ...options, env: { ...env, [scriptVariable]: escaped } });
}

/** Returns a text with one character for each of its bytes. */
function bytesOf(text: string): string {
  return Buffer.from(text).toString('latin1');
}

function textOf(bytes: string): string {
  return Buffer.from(bytes, 'latin1').toString();
}

function isBinary(bytes: string): boolean {
  return !isUtf8(Buffer.from(bytes, 'latin1'));
}
