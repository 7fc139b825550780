import { readFileSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { basename, join } from 'node:path';
import { conclaveVersion } from '@conclave/wire';
import { checkFirstMinutes } from './first-minutes.ts';
import { run } from './program.ts';
import { checkUnit, projectFor } from './project.ts';

const guide = readFileSync('docs/guides/installing.md', 'utf8');

/** Creates the release tarballs, and installs them with the command that the guide has for this package manager. */
export async function checkRelease(home: string, manager: 'pnpm' | 'yarn', tool: string): Promise<void> {
  const dir = join(home, tool.replaceAll(/\W/g, '-'));
  const shell = await projectFor(dir, [tool]);
  await run(process.execPath, ['scripts/release.ts', '--out', join(dir, 'vendor')]);
  const command = new RegExp(`^${manager} add \\./vendor.*`, 'm').exec(guide)?.[0];
  if (command === undefined) throw new Error(`the guide has no command "${manager} add"`);
  await shell(command);
  // A colleague installs from the lockfile.
  rmSync(join(dir, 'node_modules'), { recursive: true, force: true });
  await shell(`${manager} install`);
  await checkUnit(shell, manager === 'yarn' ? 'yarn node' : 'node');
  // The guide prescribes npx for yarn 1, which drops `--` and the options before it.
  await checkFirstMinutes(dir, tool === 'yarn@1' ? ['npx', '--yes=false'] : [join(`${dir}-tool`, 'node_modules', '.bin', manager)]);
}

/** Creates tarballs that depend on each other by URL, serves them from a local web server, and installs them with pnpm 10. */
export async function checkReleaseAtUrl(home: string): Promise<void> {
  const folder = join(home, 'release');
  const files = createServer((request, response) => {
    response.end(readFileSync(join(folder, basename(request.url ?? ''))));
  });
  await new Promise<void>((resolve) => files.listen(0, '127.0.0.1', resolve));
  try {
    const base = `http://127.0.0.1:${(files.address() as AddressInfo).port}`;
    await run(process.execPath, ['scripts/release.ts', base, folder]);
    const shell = await projectFor(join(home, 'from-url'), ['pnpm@10']);
    await shell(
      `pnpm add ${['sdk', 'recipes', 'server'].map((name) => `${base}/conclave-${name}-${conclaveVersion}.tgz`).join(' ')} rxjs@7`,
    );
    await checkUnit(shell, 'node');
  } finally {
    files.close();
    files.closeAllConnections();
  }
}
