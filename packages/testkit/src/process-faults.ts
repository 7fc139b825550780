import { execFileSync } from 'node:child_process';
import { closeSync, openSync, readSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { ScratchDir } from './scratch-dir.ts';

/**
 * A fault that applies to files whose path contains `path`.
 *
 * - `sync`: `fsync` and `fdatasync` fail, take longer, hang, or report success without flushing.
 * - `write`: writes fail, take longer or hang.
 * - `space`: preallocation fails.
 * - `clock`: the wall clock is wrong. Monotonic clocks are not affected.
 *
 * A call that hangs goes on when its fault is removed.
 */
export type ProcessFault =
  | { readonly on: 'sync'; readonly path: string; readonly action: 'skip' }
  | { readonly on: 'sync' | 'write'; readonly path: string; readonly action: 'hang' }
  | { readonly on: 'sync' | 'write'; readonly path: string; readonly action: 'delay'; readonly ms: number }
  | { readonly on: 'sync' | 'write' | 'space'; readonly path: string; readonly action: 'fail'; readonly code: 'EIO' | 'ENOSPC' }
  | { readonly on: 'clock'; readonly offsetMs: number };

const errno = { EIO: 5, ENOSPC: 28 };
const rulesSize = 4000;
const hitsOffset = 4088;
const pageSize = 4096;

let library: { readonly dir: ScratchDir; readonly path: string } | undefined;

/**
 * Injects disk and clock faults into a process by preloading a library. Works for programs that call the C library, such
 * as Node and its addons, but not for Go programs, which call the kernel directly. Requires Linux, and GCC 14 or later.
 *
 * @example
 * const faults = new ProcessFaults();
 * launchCluster({ kind: 'conclave', member: () => ({ environment: faults.environment }) });
 * faults.set([{ on: 'sync', path: '/wal/', action: 'fail', code: 'EIO' }]);
 */
export class ProcessFaults implements Disposable {
  /** Environment variables for the affected process. */
  readonly environment: Readonly<Record<string, string>>;
  readonly #dir = new ScratchDir('faults');
  readonly #file: number;

  constructor() {
    library ??= compile();
    const path = `${this.#dir.path}/rules`;
    this.#file = openSync(path, 'w+');
    writeSync(this.#file, Buffer.alloc(pageSize));
    this.environment = { LD_PRELOAD: library.path, CONCLAVE_FAULTS: path };
  }

  /** Replaces all faults. Takes effect with the next call, also in a running process. */
  set(faults: readonly ProcessFault[]): void {
    const rules = Buffer.alloc(rulesSize);
    const text = faults.map(ruleOf).join('');
    if (text.length >= rulesSize) throw new Error(`too many faults at once: ${faults.length}`);
    rules.write(text, 'latin1');
    writeSync(this.#file, rules, 0, rulesSize, 0);
  }

  clear(): void {
    this.set([]);
  }

  /** Number of calls whose result was changed. */
  get hits(): bigint {
    const bytes = Buffer.alloc(8);
    readSync(this.#file, bytes, 0, 8, hitsOffset);
    return bytes.readBigUInt64LE();
  }

  [Symbol.dispose](): void {
    closeSync(this.#file);
    this.#dir[Symbol.dispose]();
  }
}

function ruleOf(fault: ProcessFault): string {
  if (fault.on === 'clock') return `clock * offset ${Math.round(fault.offsetMs)}\n`;
  const rule = `${fault.on} ${fault.path}`;
  if (fault.action === 'delay') return `${rule} delay ${Math.round(fault.ms)}\n`;
  return fault.action === 'fail' ? `${rule} errno ${errno[fault.code]}\n` : `${rule} ${fault.action}\n`;
}

function compile(): NonNullable<typeof library> {
  const dir = new ScratchDir('shim');
  const path = `${dir.path}/process-faults.so`;
  // This path works from both `src` and `dist`.
  const source = join(import.meta.dirname, '../src/process-faults.c');
  try {
    execFileSync('gcc', ['-std=c23', '-O2', '-Wall', '-Werror', '-shared', '-fPIC', '-o', path, source, '-ldl']);
  } catch (error) {
    throw new Error('cannot compile the fault injection library: GCC 14 or later and the C library headers are required', {
      cause: error,
    });
  }
  return { dir, path };
}
