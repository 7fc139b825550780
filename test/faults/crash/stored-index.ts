import { copyFileSync } from 'node:fs';
import { join } from 'node:path';
import type { StoreBounds } from '@conclave/server/internal';
import { ScratchDir } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { LmdbBackend, loadLmdb } from '../../../packages/server/src/storage/backend/lmdb.ts';
import { type Crossings, checkIndex, stagesOf } from '../../../packages/server/test/index-check.ts';

/** Returns the environment for a server process whose sweeps and batches of compaction take many steps and commits even under a light load. */
export function smallBounds(more: Partial<StoreBounds> = {}): Record<string, string> {
  return {
    NODE_OPTIONS: `--import=${new URL('small-bounds.mjs', import.meta.url)}`,
    SMALL_BOUNDS: JSON.stringify({ deferredChanges: 8_000, ...more }),
  };
}

/**
 * Checks the index of keys in the data dir of a server that does not run, and counts its unfinished work. Reads a copy, so that the
 * next start finds the files as the crash left them.
 */
export async function checkStoredIndex(dataDir: string, crossings?: Crossings): Promise<void> {
  using copy = new ScratchDir('stored-index');
  copyFileSync(join(dataDir, 'member/state/data.mdb'), join(copy.path, 'data.mdb'));
  await loadLmdb();
  const backend = new LmdbBackend({ path: copy.path, runtime: systemRuntime() });
  try {
    for (const stage of stagesOf(backend)) crossings?.add(stage);
    checkIndex(backend);
  } finally {
    await backend.close();
  }
}
