import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

const timeoutMs = 300_000;

type Command = (...words: readonly string[]) => Promise<string>;

/** Returns a function that runs a script, and returns its output or rejects. It uses no hook, because scenarios run concurrently. */
export function commandOf(script: string): Command {
  const options = { env: { PATH: process.env['PATH'] }, timeout: timeoutMs };
  return async (...words) => (await promisify(execFile)(process.execPath, [script, ...words], options)).stdout;
}

/** Runs the built command `conclave`. */
export const command: Command = commandOf('packages/cli/bin/conclave.js');
