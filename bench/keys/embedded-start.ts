import { execFileSync } from 'node:child_process';
import { pathToFileURL } from 'node:url';
import { ScratchDir } from '@conclave/testkit';

const program = `
  const [library, dataDir] = process.argv.slice(1);
  const startedAt = performance.now();
  import(library).then(async ({ startServer }) => {
    const server = await startServer({ dataDir });
    process.stdout.write(String(performance.now() - startedAt));
    await server.close();
  });`;

/** Returns the milliseconds that a new process takes to import a server's package and to start an empty server. */
export function embeddedStart(library: string, place: 'in memory' | 'on disk'): number {
  using dir = new ScratchDir('embedded');
  const args = [pathToFileURL(library).href, ...(place === 'on disk' ? [dir.path] : [])];
  return Number(execFileSync(process.execPath, ['-e', program, ...args], { encoding: 'utf8' }));
}
