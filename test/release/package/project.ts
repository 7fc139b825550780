import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { run } from './program.ts';

/** Runs a shell command in a project, with its package manager in the path. */
export type Shell = (command: string) => Promise<string>;

/** Creates a project, and installs a package manager for it with its default settings. `tools` are packages of npm. */
export async function projectFor(dir: string, tools: readonly string[]): Promise<Shell> {
  const toolDir = `${dir}-tool`;
  for (const folder of [dir, toolDir]) mkdirSync(folder, { recursive: true });
  await run('npm', ['install', '--prefix', toolDir, '--no-audit', '--no-fund', '--loglevel=error', ...tools]);
  writeFileSync(join(dir, 'package.json'), JSON.stringify({ name: 'user', version: '1.0.0', license: 'MIT' }));
  writeFileSync(join(dir, 'unit.mjs'), unit);
  // From version 2 on, yarn does not read npm's settings.
  const registry = new URL((await run('npm', ['config', 'get', 'registry'])).trim());
  writeFileSync(join(dir, '.yarnrc.yml'), `npmRegistryServer: ${registry.href}\nunsafeHttpWhitelist: [${registry.hostname}, 127.0.0.1]\n`);
  return (command) => run('sh', ['-ec', `PATH="${toolDir}/node_modules/.bin:$PATH"; ${command}`], { cwd: dir });
}

export async function checkUnit(shell: Shell, node: string): Promise<void> {
  const output = await shell(`rm -rf data; ${node} unit.mjs`);
  if (!output.split('\n').includes('hello 5')) throw new Error(`unexpected output of ${node} unit.mjs: ${output}`);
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
