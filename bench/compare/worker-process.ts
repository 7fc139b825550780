import { execFile, spawn } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { ClientName } from './compared.ts';

const file = join(import.meta.dirname, 'worker.ts');

/** Runs a task with a client in a separate process, and returns its result. */
export async function runWorker<T>(what: string, name: ClientName, address: string, args: readonly string[]): Promise<T> {
  const { stdout } = await promisify(execFile)(process.execPath, [...flags(), what, name, address, ...args], { maxBuffer: 2 ** 20 });
  return JSON.parse(stdout.slice(stdout.lastIndexOf('{'))) as T;
}

/** Starts a task that runs until it is disposed of. */
export function startWorker(what: string, name: ClientName, address: string, args: readonly string[]): Disposable {
  const child = spawn(process.execPath, [...flags(), what, name, address, ...args], { stdio: 'ignore' });
  return { [Symbol.dispose]: () => void child.kill('SIGKILL') };
}

/** Returns the arguments that run the worker with the built packages, as users do, instead of the sources. */
function flags(): readonly string[] {
  return ['--expose-gc', ...process.execArgv.filter((flag) => !flag.startsWith('--conditions')), file];
}
