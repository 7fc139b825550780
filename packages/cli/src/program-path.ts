import { createRequire } from 'node:module';
import { join } from 'node:path';

/** Returns the built main.ts of a folder, wherever the bundler has put the caller. */
export function programPath(folder: 'demo' | 'program'): string {
  return join(createRequire(import.meta.url).resolve('@conclave/cli/package.json'), '..', 'dist', folder, 'main.js');
}
