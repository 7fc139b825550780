import { join } from 'node:path';

const preload = join(import.meta.dirname, 'page-size.cjs');

/** Returns the environment variables with which a process and its children create databases with pages of this size. */
export function withPages(pageBytes: number): Record<string, string> {
  return { LMDB_PAGE_BYTES: `${pageBytes}`, NODE_OPTIONS: `--require ${JSON.stringify(preload)}` };
}
