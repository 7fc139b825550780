import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import type { RootDatabase, RootDatabaseOptions } from 'lmdb';
import { environment } from './lmdb.ts';
import { LmdbFile } from './lmdb-file.ts';
import { StateCorruptionError } from './state-corruption-error.ts';

interface CheckData {
  /** File URL from which the package `lmdb` is resolved. */
  readonly requireFrom: string;
  readonly path: string;
  readonly root: RootDatabaseOptions;
  readonly damageExitCode: number;
}

type Root = RootDatabase<Uint8Array, Uint8Array>;

const damageExitCode = 4;
/** Signals with which the engine ends a process on a damaged page. Others come from outside, and prove nothing. */
const crashSignals: readonly unknown[] = ['SIGSEGV', 'SIGBUS', 'SIGABRT', 'SIGFPE', 'SIGILL', 'SIGTRAP'];

/**
 * Opens a database, begins a write and drops it. Does so in another process, because the engine may end the process for damage
 * that {@link LmdbFile} cannot judge, such as the flags in a header.
 *
 * Passes a database that does not exist yet, and leaves other obstacles, such as missing permissions, to whoever opens it next.
 *
 * @throws StateCorruptionError 'state-corrupt'
 */
export async function checkLmdb(path: string, signal?: AbortSignal): Promise<void> {
  const file = join(path, 'data.mdb');
  const opened = LmdbFile.open(file);
  if (opened === undefined) return;
  opened.close();
  // A CommonJS bundle has `__filename` only.
  const data: CheckData = { requireFrom: import.meta.url ?? __filename, path, root: environment, damageExitCode };
  // Options such as an inspector are meant for this process.
  const env = { ...process.env, NODE_OPTIONS: '' };
  const program = `(${checkProgram.toString()})(${JSON.stringify(data)})`;
  const child = spawn(process.execPath, ['-e', program], { env, signal, stdio: ['ignore', 'pipe', 'ignore'] });
  let finding = '';
  child.stdout.setEncoding('utf8').on('data', (text: string) => {
    finding += text;
  });
  // A check that is aborted or cannot start has found nothing.
  const [code, ending] = await once(child, 'close').catch(() => []);
  // The program writes a space before it opens the file. Until then, a failure has another cause.
  if (finding === '') return;
  if (code === damageExitCode) throw new StateCorruptionError(`${file}: ${finding.trim()}`);
  if (crashSignals.includes(ending)) throw new StateCorruptionError(`${file}: reading it ends a process with ${ending}`);
}

/** The program of the other process. Like `writerProgram`, it is passed as text, and refers to nothing outside itself. */
function checkProgram(data: CheckData): void {
  const { writeSync } = process.getBuiltinModule('node:fs');
  const lmdb: typeof import('lmdb') = process.getBuiltinModule('node:module').createRequire(data.requireFrom)('lmdb');
  writeSync(1, ' ');
  try {
    const root: Root = lmdb.open(data.path, data.root);
    root.transactionSync(() => {
      root.putSync(Uint8Array.of(0), Buffer.alloc(1 << 20));
      // The engine reports a failed write only to the next read.
      root.getBinaryFast(Uint8Array.of(0));
      return lmdb.ABORT;
    });
  } catch (error) {
    // The engine passes on errors of the system with their positive numbers.
    if (Number((error as { readonly code?: unknown }).code) > 0) throw error;
    writeSync(1, (error as Error).message);
    process.exit(data.damageExitCode);
  }
}
