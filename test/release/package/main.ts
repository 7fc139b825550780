// `npm run package`: installs the package into empty projects, from the git URL and from the packed file, and follows the README
// and the guide to embedding there; and from the release tarballs with pnpm, as the guide says.
// Also follows the README in a fresh clone. `-- --nodes 20,22,24,26` repeats it with each of these Node versions, and adds
// yarn, an older pnpm, npm 10, 11 and 12, and the guide to other stacks.
import { deepEqual, equal, match } from 'node:assert/strict';
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { BlockChecklist, readBlocks, sampleOf } from '@conclave/testkit';
import { checkFirstMinutes, firstCommands } from './first-minutes.ts';
import { checkFirstProgram, firstProgram } from './first-program.ts';
import { checkOtherStacks } from './other-stacks.ts';
import { run } from './program.ts';
import { checkPrometheus } from './prometheus.ts';
import { checkRelease, checkReleaseAtUrl } from './releases.ts';

const { values } = parseArgs({ options: { nodes: { type: 'string' } } });
const checkout = resolve('.');
const home = mkdtempSync(join(tmpdir(), 'conclave-package-'));
const fromGit = /^npm install (--allow-git=\w+ git\S*\/path\/to\/conclave)\s/m.exec(readFileSync('README.md', 'utf8'))?.[1] ?? '';
const gitWords = fromGit.replace('/path/to/conclave', checkout).split(' ');
const fromFile = /^npm install (\/path\/to\/conclave\/\S*)/m.exec(readFileSync('docs/guides/installing.md', 'utf8'))?.[1] ?? '';

const failed: string[] = [];
const say = (line: string): void => void process.stdout.write(`${line}\n`);

/** Runs a check, and prints its result and duration. Rejects if the check fails, to skip the checks that depend on it. */
async function check<Value>(what: string, work: () => Promise<Value>): Promise<Value> {
  const started = performance.now();
  const took = (): string => `${((performance.now() - started) / 1000).toFixed(1)} s`;
  try {
    const value = await work();
    say(`ok      ${what}, ${took()}`);
    return value;
  } catch (error) {
    failed.push(what);
    say(`FAILED  ${what}, ${took()}\n${error instanceof Error ? error.message : String(error)}`);
    throw error;
  }
}

function project(name: string): string {
  const dir = join(home, name);
  mkdirSync(dir, { recursive: true });
  // Same content as from `npm init -y`.
  writeFileSync(join(dir, 'package.json'), JSON.stringify({ name, version: '1.0.0', type: 'commonjs' }));
  return dir;
}

const npm = (dir: string, ...args: string[]): Promise<string> =>
  run('npm', [...args, '--no-audit', '--no-fund', '--prefer-offline', '--loglevel=error'], { cwd: dir });

/** Checks that the installed command runs. */
async function checkCommand(dir: string): Promise<void> {
  const output = await run('npx', ['--no', '--', 'conclave-server', '--version'], { cwd: dir });
  if (!output.includes('Conclave Version: ')) throw new Error(`unexpected output of conclave-server --version: ${output}`);
}

/** Follows the README with npx, which must ask no registry for the name. */
async function checkByNpx(dir: string): Promise<void> {
  const output = await checkFirstMinutes(dir, ['npx', '--yes=false', '--loglevel=http']);
  if (/^npm http .*\/conclave\b/m.test(output)) throw new Error(`npx has looked the name up:\n${output}`);
}

async function checkClone(): Promise<void> {
  const dir = join(home, 'clone');
  await check('git clone', () => run('git', ['clone', '--quiet', checkout, dir]));
  await check('in a fresh clone: conclave dev, its page and a lock', () => checkByNpx(dir));
  await check('in the clone: npm start', async () =>
    match(await run('npm', ['start'], { cwd: dir }), /checks passed[\s\S]*npx conclave dev --demo\n$/),
  );
}

async function checkGit(): Promise<void> {
  const dir = join(home, 'from-git');
  mkdirSync(dir);
  await check('the README needs three commands', async () =>
    deepEqual([firstCommands.length, firstCommands[0]], [3, `npm install ${fromGit}`]),
  );
  await check(`npm install ${fromGit}`, () => npm(dir, 'install', ...gitWords));
  await check('from git: conclave-server --version', () => checkCommand(dir));
  await check('from git: conclave dev, its page and a lock', () => checkByNpx(dir));
  await check('from git: the first program', () => checkFirstProgram({ dir, node: [process.execPath] }));
}

/** Follows the README with a major version of npm, on Node 24, which all of them support. */
async function checkGitWith(version: number): Promise<void> {
  const tools = project(`npm-${version}-tools`);
  const dir = project(`npm-${version}`);
  await check(`npm ${version}: npm install ${fromGit}`, async () => {
    await npm(tools, 'install', `npm@${version}`, 'node@24');
    const path = `PATH=${join(tools, 'node_modules', '.bin')}:${process.env['PATH']}`;
    await run('env', [path, 'npm', 'install', ...gitWords], { cwd: dir });
    await checkFirstMinutes(dir, ['env', path, 'npx', '--yes=false']);
  });
}

async function checkFile(): Promise<void> {
  const dir = project('from-file');
  const file = await check('npm pack', async () => {
    await run('npm', ['pack', '--silent', '--pack-destination', home], { cwd: checkout });
    return join(home, fromFile.replace('/path/to/conclave/', ''));
  });
  await check('the contents of the file', async () => checkContents(await run('tar', ['tzf', file])));
  await check(`npm install ${fromFile}`, () => npm(dir, 'install', file, 'jest@30'));
  await check('from the file: conclave-server --version', () => checkCommand(dir));
  await check('from the file: conclave dev, its page and a lock', () => checkByNpx(dir));
  for (const kind of ['nodenext', 'bundler', 'commonjs'] as const) await check(`strict TypeScript, ${kind}`, () => checkTypes(dir, kind));
  const tsc = join(checkout, 'node_modules', '@typescript', 'native', 'bin', 'tsc');
  await check('metrics with either client of Prometheus', () => checkPrometheus(dir, (name) => npm(dir, 'install', name), tsc));
  // Replaces the installation of Vitest in the project.
  symlinkSync(join(checkout, 'node_modules', 'vitest'), join(dir, 'node_modules', 'vitest'), 'junction');
  for (const node of await nodes()) {
    const version = (await run(node, ['--version'])).trim();
    await check(`Node ${version}: the first program`, () => checkFirstProgram({ dir, node: [node] }));
    const compiled = readFileSync(join(dir, 'nodenext', 'first.mjs'), 'utf8');
    await check(`Node ${version}: the first program, from TypeScript`, () => checkFirstProgram({ dir, node: [node], text: compiled }));
    await check(`Node ${version}: required by CommonJS`, () => run(node, [join('commonjs', 'unit.js')], { cwd: dir }));
    await check(`Node ${version}: Vitest`, () => checkRunner(dir, node, 'vitest'));
    await check(`Node ${version}: Jest`, () => checkRunner(dir, node, 'jest'));
  }
  await check('an update from a version with other dependencies', () => checkUpdate(file));
  if (values.nodes !== undefined) await checkOtherStacks(home, file, check);
}

/** Follows the guide to updating. The old version is this one, with an earlier release of a dependency. */
async function checkUpdate(file: string): Promise<void> {
  const dir = project('update');
  const { croner } = JSON.parse(readFileSync('package.json', 'utf8')).dependencies;
  await run('tar', ['xzf', file], { cwd: dir });
  for (const manifest of ['package.json', 'packages/recipes/package.json'].map((path) => join(dir, 'package', path)))
    writeFileSync(manifest, readFileSync(manifest, 'utf8').replace(`"croner": "${croner}"`, '"croner": "11.1.0"'));
  await run('tar', ['czf', 'old.tgz', 'package'], { cwd: dir });
  const importer = join(dir, 'node_modules/conclave/packages/recipes/package.json');
  const installed = (): string => {
    const folders = createRequire(importer).resolve.paths('croner') ?? [];
    const manifest = folders.map((folder) => join(folder, 'croner/package.json')).find(existsSync) ?? '';
    return JSON.parse(readFileSync(manifest, 'utf8')).version;
  };
  await npm(dir, 'install', './old.tgz');
  equal(installed(), '11.1.0');
  const steps = new BlockChecklist(readBlocks('docs/guides/installing.md', ['sh'])).below('Updating');
  for (const line of steps.trim().split('\n')) {
    const [, ...words] = line.split(' ');
    await npm(dir, ...words.map((word) => (word === fromFile ? file : word)));
  }
  equal(installed(), croner);
  await checkCommand(dir);
}

function checkContents(listing: string): void {
  const stray = listing.split('\n').filter((file) => /\.test\.|\/src\/|\/testkit\/|tsbuildinfo|[^d]\.ts$/.test(file));
  if (stray.length > 0 || !listing.includes('package/LICENSE') || !listing.includes('package/CHANGELOG.md'))
    throw new Error(`the packed file contains sources, or lacks the licence or the changelog: ${stray.join(', ')}`);
}

const unit = `import { lock } from '@conclave/recipes';
import { connect, type KeyValue } from '@conclave/sdk';
import { startServer } from '@conclave/server';

export async function isServed(dataDir?: string): Promise<boolean> {
  const server = await startServer(dataDir === undefined ? {} : { dataDir });
  const client = await connect({ endpoints: 'memory', transport: server.transport });
  await lock(client, 'jobs/nightly', () => client.put('greeting', 'hello'));
  const stored: KeyValue | undefined = await client.get('greeting');
  await client.close();
  await server.close();
  return stored?.value === 'hello';
}
void isServed('unit-data').then((is) => {
  if (!is) process.exitCode = 1;
});
`;

/**
 * Compiler options by kind of project. CommonJS projects with older compilers find types through `main`, which only TypeScript up
 * to 6 supports.
 */
const resolutions = {
  nodenext: { module: 'nodenext' },
  bundler: { module: 'esnext', moduleResolution: 'bundler' },
  commonjs: { module: 'commonjs', moduleResolution: 'node10', ignoreDeprecations: '6.0' },
};

async function checkTypes(dir: string, kind: keyof typeof resolutions): Promise<void> {
  writeFileSync(join(dir, 'first.mts'), firstProgram);
  writeFileSync(join(dir, 'unit.ts'), unit);
  const compilerOptions = { strict: true, target: 'es2023', types: ['node'], ...resolutions[kind], rootDir: '.', outDir: kind };
  const files = kind === 'commonjs' ? ['unit.ts'] : ['first.mts', 'unit.ts'];
  writeFileSync(join(dir, 'tsconfig.json'), JSON.stringify({ compilerOptions, files }));
  const compiler = kind === 'commonjs' ? join('typescript', 'bin', 'tsc6') : join('@typescript', 'native', 'bin', 'tsc');
  await run(process.execPath, [join(checkout, 'node_modules', compiler)], { cwd: dir });
}

async function checkRunner(dir: string, node: string, runner: 'vitest' | 'jest'): Promise<void> {
  const imports = runner === 'vitest' ? "import { expect, test } from 'vitest';\n" : '';
  const text = `${imports}import { mkdtempSync } from 'node:fs';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';

test.each(['in memory', 'with a data dir'])('a server %s', async (kind) => {
  const server = await startServer(kind === 'in memory' ? {} : { dataDir: mkdtempSync('${runner}-') });
  const client = await connect({ endpoints: 'memory', transport: server.transport });
  await client.put('greeting', 'hello');
  expect((await client.get('greeting')).value).toBe('hello');
  await client.close();
  await server.close();
}, 60_000);
`;
  writeFileSync(join(dir, `${runner}.test.mjs`), text);
  const args = {
    vitest: ['node_modules/vitest/vitest.mjs', 'run', 'vitest.test.mjs'],
    jest: ['--experimental-vm-modules', 'node_modules/jest/bin/jest.js', '--testMatch', '**/jest.test.mjs'],
  };
  await run(node, args[runner], { cwd: dir });
}

async function checkReleases(): Promise<void> {
  await check('release tarballs with pnpm 12', () => checkRelease(home, 'pnpm', 'pnpm@12'));
  if (values.nodes === undefined) return;
  await check('release tarballs with yarn 4', () => checkRelease(home, 'yarn', '@yarnpkg/cli-dist@4'));
  await check('release tarballs with yarn 1', () => checkRelease(home, 'yarn', 'yarn@1'));
  await check('release tarballs at a URL with pnpm 10', () => checkReleaseAtUrl(home));
}

/** Returns the paths of the Node versions given by `--nodes`, installed from npm. Default: the current Node. */
async function nodes(): Promise<readonly string[]> {
  if (values.nodes === undefined) return [process.execPath];
  return Promise.all(
    values.nodes.split(',').map(async (version) => {
      const dir = project(`node-${version}`);
      await check(`npm install node@${version}`, () => npm(dir, 'install', `node@${version}`));
      return join(dir, 'node_modules', 'node', 'bin', 'node');
    }),
  );
}

try {
  const parts = [checkFile, ...sampleOf([checkGit, checkClone, checkReleases], 1)].map((part) => part());
  await Promise.allSettled(parts);
  if (values.nodes !== undefined) await Promise.allSettled([10, 11, 12].map(checkGitWith));
} finally {
  rmSync(home, { recursive: true, force: true });
}
say(failed.length === 0 ? 'All checks of the installed package passed.' : `FAILED: ${failed.join('; ')}`);
process.exitCode = failed.length === 0 ? 0 : 1;
