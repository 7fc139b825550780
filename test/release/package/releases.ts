import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { basename, join } from 'node:path';
import { conclaveVersion } from '@conclave/wire';
import { checkFirstMinutes } from './first-minutes.ts';
import { run } from './program.ts';

const guide = readFileSync('docs/guides/installing.md', 'utf8');

/** Runs a shell command in a project, with its package manager in the path. */
type Shell = (command: string) => Promise<string>;

/** Creates a project, and installs a package manager for it with its default settings. `tool` is a package of npm. */
async function projectFor(dir: string, tool: string): Promise<Shell> {
  const toolDir = `${dir}-tool`;
  for (const folder of [dir, toolDir]) mkdirSync(folder, { recursive: true });
  await run('npm', ['install', '--prefix', toolDir, '--no-audit', '--no-fund', '--loglevel=error', tool]);
  writeFileSync(join(dir, 'package.json'), JSON.stringify({ name: 'user', version: '1.0.0', license: 'MIT' }));
  writeFileSync(join(dir, 'unit.mjs'), unit);
  // From version 2 on, yarn does not read npm's settings.
  const registry = new URL((await run('npm', ['config', 'get', 'registry'])).trim());
  writeFileSync(join(dir, '.yarnrc.yml'), JSON.stringify({ npmRegistryServer: registry.href, unsafeHttpWhitelist: [registry.hostname] }));
  return (command) => run('sh', ['-c', `PATH="${toolDir}/node_modules/.bin:$PATH"; ${command}`], { cwd: dir });
}

async function checkUnit(shell: Shell, node: string): Promise<void> {
  const output = await shell(`${node} unit.mjs`);
  if (!output.split('\n').includes('hello 5')) throw new Error(`unexpected output of ${node} unit.mjs: ${output}`);
}

/** Creates the release tarballs, and installs them with the command that the guide has for this package manager. */
export async function checkRelease(home: string, manager: 'pnpm' | 'yarn', tool: string): Promise<void> {
  const dir = join(home, tool.replaceAll(/\W/g, '-'));
  const shell = await projectFor(dir, tool);
  await run(process.execPath, ['--import', 'tsx', 'scripts/release.ts', '--out', join(dir, 'vendor')]);
  const command = new RegExp(`^${manager} add (.*\\\\\\n)*.*`, 'm').exec(guide)?.[0];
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
    await run(process.execPath, ['--import', 'tsx', 'scripts/release.ts', base, folder]);
    const shell = await projectFor(join(home, 'from-url'), 'pnpm@10');
    await shell(
      `pnpm add ${['sdk', 'recipes', 'server'].map((name) => `${base}/conclave-${name}-${conclaveVersion}.tgz`).join(' ')} rxjs@7`,
    );
    await checkUnit(shell, 'node');
  } finally {
    files.close();
    files.closeAllConnections();
  }
}

/** Uses the parts that touch files, native code and worker threads, which differ most between package managers. */
const unit = `import { existsSync } from 'node:fs';
import { config, lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';

process.on('warning', (warning) => {
  if (warning.name === 'ConclaveWarning') throw warning;
});
const server = await startServer({ dataDir: 'data' });
const client = await connect({ endpoints: 'memory', transport: server.transport });
await lock(client, 'jobs/nightly', () => client.put('greeting', 'hello'));
await client.users.add('ann', { password: 'secret' });
await client.maintenance.at('memory').defragment();
const settings = await config(client, 'cart', { schema: { '~standard': { version: 1, vendor: 'unit', validate: (value) => ({ value }) } }, defaults: { limit: 5 }, cache: 'settings.json' });
console.log((await client.get('greeting')).value, settings.value.limit);
await settings.close();
await client.close();
await server.close();
if (!existsSync('settings.json')) throw new Error('the settings were not saved');
`;
