// `npm run package`: installs the package into empty projects, from the git URL and from the packed file, and follows the README
// and the guide to embedding there. Installs and updates it with npm, pnpm and yarn, as the guide says.
// Also follows the README in a fresh clone. `-- --whole` adds Node 26.0, the refusal of older versions, and the guide to other stacks.
import { deepEqual, match } from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { sampleOf } from '@conclave/testkit';
import { conclaveVersion } from '@conclave/wire';
import { checkOfferedImport, listOptionalPeers } from './editor.ts';
import { checkFirstMinutes, firstCommands } from './first-minutes.ts';
import { checkFirstProgram, firstProgram } from './first-program.ts';
import { checkGrpcVersion, grpcVersions } from './grpc-versions.ts';
import { checkRefusals, checkRefusedImports } from './older-node.ts';
import { checkOtherStacks } from './other-stacks.ts';
import { run } from './program.ts';
import { checkPrometheus } from './prometheus.ts';
import { checkFirstScreen, checkReadmePrograms, readmeLibraries } from './readme-programs.ts';
import { checkRelease, checkReleaseAtUrl } from './releases.ts';
import { checkUpdates, managers, type SourceKind } from './updates.ts';

const { values } = parseArgs({ options: { whole: { type: 'boolean', default: false } } });
const checkout = resolve('.');
const home = mkdtempSync(join(tmpdir(), 'conclave-package-'));
const fromGit = /^npm install (--allow-git=\w+ git\S*\/path\/to\/conclave)\s/m.exec(readFileSync('README.md', 'utf8'))?.[1] ?? '';
const gitWords = fromGit.replace('/path/to/conclave', checkout).split(' ');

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
  await run(process.execPath, ['node_modules/@conclave/server/bin/conclave-server.js', '--version'], { cwd: dir });
  if (!output.includes('Conclave Version: ')) throw new Error(`unexpected output of conclave-server --version: ${output}`);
}

/** Checks that npm finds the installed tree valid. */
async function checkInventory(dir: string): Promise<void> {
  await npm(dir, 'ls', '--all');
  match(await npm(dir, 'sbom', '--sbom-format', 'spdx'), /pkg:npm\/lmdb@/);
  match(await npm(dir, 'sbom', '--sbom-format', 'cyclonedx', '--package-lock-only'), /pkg:npm\/lmdb@/);
}

/** Follows the README with npx, which must ask no registry for the name. */
async function checkByNpx(dir: string): Promise<void> {
  const output = await checkFirstMinutes(dir, ['npx', '--yes=false', '--loglevel=http']);
  if (/^npm http .*\/conclave\b/m.test(output)) throw new Error(`npx has looked the name up:\n${output}`);
}

const packed = check('npm pack', async () => {
  await run('npm', ['pack', '--silent', '--pack-destination', home], { cwd: checkout });
  return join(home, `conclave-${conclaveVersion}.tgz`);
});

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
  await check('from git: npm ls and npm sbom', async () => {
    // A bill of materials needs the name of the project.
    await npm(dir, 'pkg', 'set', 'name=from-git', 'version=1.0.0');
    await checkInventory(dir);
  });
  await check('from git: conclave-server --version', () => checkCommand(dir));
  await check('from git: conclave dev, its page and a lock', () => checkByNpx(dir));
  await check("from git: the README's first program", () => checkFirstScreen(dir));
  await check('from git: the first program', () => checkFirstProgram({ dir, node: [process.execPath] }));
  await check("from git: the README's programs", async () => {
    await npm(dir, 'install', ...readmeLibraries);
    await checkReadmePrograms(dir);
  });
}

async function checkFile(): Promise<void> {
  const dir = project('from-file');
  const file = await packed;
  await check('the contents of the file', async () => checkContents(await run('tar', ['tzf', file])));
  await check('npm install of the file', () => npm(dir, 'install', file, 'jest@30', 'fastify@5'));
  await check('from the file: npm ls and npm sbom', () => checkInventory(dir));
  await check('from the file: conclave-server --version', () => checkCommand(dir));
  await check('from the file: conclave dev, its page and a lock', () => checkByNpx(dir));
  await check("from the file: the README's first program", () => checkFirstScreen(dir));
  for (const kind of ['nodenext', 'bundler', 'commonjs'] as const) await check(`strict TypeScript, ${kind}`, () => checkTypes(dir, kind));
  const tsc = join(checkout, 'node_modules', '@typescript', 'native', 'bin', 'tsc');
  await check('metrics with either client of Prometheus', () => checkPrometheus(dir, (name) => npm(dir, 'install', name), tsc));
  // Replaces the installation of Vitest in the project.
  symlinkSync(join(checkout, 'node_modules', 'vitest'), join(dir, 'node_modules', 'vitest'), 'junction');
  for (const node of [process.execPath, ...(values.whole ? [await installNode('26.0.0')] : [])]) {
    const version = (await run(node, ['--version'])).trim();
    await check(`Node ${version}: the first program`, () => checkFirstProgram({ dir, node: [node] }));
    const compiled = readFileSync(join(dir, 'nodenext', 'first.mjs'), 'utf8');
    await check(`Node ${version}: the first program, from TypeScript`, () => checkFirstProgram({ dir, node: [node], text: compiled }));
    await check(`Node ${version}: required by CommonJS`, () => run(node, [join('commonjs', 'unit.js')], { cwd: dir }));
    await check(`Node ${version}: Vitest`, () => checkRunner(dir, node, 'vitest'));
    await check(`Node ${version}: Jest`, () => checkRunner(dir, node, 'jest'));
  }
  if (!values.whole) return;
  for (const version of [16, 22, 24]) {
    const older = { node: await installNode(`${version}`), project: dir };
    await check(`Node ${version} is refused`, async () => checkRefusals(older));
    if (version >= 22) await check(`Node ${version} cannot import a package`, async () => checkRefusedImports(older));
  }
  await checkOtherStacks(home, file, check);
}

async function checkOwnGrpc(): Promise<void> {
  const file = await packed;
  for (const [index, version] of grpcVersions.entries())
    await check(`beside the project's grpc-js ${version}`, async () => {
      const dir = project(`grpc-${index}`);
      await npm(dir, 'install', '--save-exact', `@grpc/grpc-js@${version}`);
      await npm(dir, 'install', file);
      await checkGrpcVersion(dir);
    });
}

async function checkEditor(): Promise<void> {
  const file = await packed;
  await check('an editor offers an import that Node loads', async () => {
    const dir = project('editor');
    listOptionalPeers(dir);
    await npm(dir, 'install', file);
    await checkInventory(dir);
    await checkOfferedImport(dir);
  });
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

/** Needs types through the forwarding packages: an inferred one in a declaration, a default export, and an augmented interface. */
const typed = `import conclave, { type Settings } from '@conclave/frameworks/fastify';
import { connect } from '@conclave/sdk';
import Fastify from 'fastify';

declare module '@conclave/frameworks/fastify' {
  interface Settings {
    limit: number;
  }
}

export const open = () => connect('127.0.0.1:2379');
export const limitOf = (settings: Settings): number => settings.limit;
export const limit = (): number => Fastify().register(conclave, { name: 'cart', url: '127.0.0.1:2379' }).conclave.settings.value.limit;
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
  writeFileSync(join(dir, 'typed.ts'), typed);
  const common = { strict: true, declaration: true, target: 'es2023', types: ['node'], rootDir: '.' };
  const compilerOptions = { ...common, ...resolutions[kind], outDir: kind };
  const files = ['unit.ts', 'typed.ts', ...(kind === 'commonjs' ? [] : ['first.mts'])];
  writeFileSync(join(dir, 'tsconfig.json'), JSON.stringify({ compilerOptions, files }));
  const compiler = kind === 'commonjs' ? join('typescript', 'bin', 'tsc6') : join('@typescript', 'native', 'bin', 'tsc');
  await run(process.execPath, [join(checkout, 'node_modules', compiler)], { cwd: dir });
  match(readFileSync(join(dir, kind, 'typed.d.ts'), 'utf8'), /import\("@conclave\/sdk"[^)]*\)\.Client/);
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
  if (!values.whole) return;
  await check('release tarballs with yarn 4', () => checkRelease(home, 'yarn', '@yarnpkg/cli-dist@4'));
  await check('release tarballs with yarn 1', () => checkRelease(home, 'yarn', 'yarn@1'));
  await check('release tarballs at a URL with pnpm 10', () => checkReleaseAtUrl(home));
}

async function checkUpdatesFrom(kind: SourceKind): Promise<void> {
  const file = await packed;
  // npm builds from git anew in each of six steps, which takes too long for a sample.
  const tools = kind === 'git' && !values.whole ? managers.filter((tool) => !tool.startsWith('npm@')) : managers;
  // `check` reports a failure, and the other managers are still worth trying.
  for (const tool of sampleOf(tools, 1))
    await checkUpdates({ home, file, kind, tool, check }).catch((error: unknown) => failed.push(`${tool} from ${kind}: ${error}`));
}

/** Installs a version of Node from npm, and returns its path. */
async function installNode(version: string): Promise<string> {
  const dir = project(`node-${version}`);
  await check(`npm install node@${version}`, () => npm(dir, 'install', `node@${version}`));
  return join(dir, 'node_modules', 'node', 'bin', 'node');
}

try {
  const parts = [checkFile, checkOwnGrpc, checkEditor, ...sampleOf([checkGit, checkClone, checkReleases], 1)].map((part) => part());
  await Promise.allSettled(parts);
  await Promise.allSettled((['tarball', 'git'] as const).map(checkUpdatesFrom));
} finally {
  rmSync(home, { recursive: true, force: true });
}
say(failed.length === 0 ? 'All checks of the installed package passed.' : `FAILED: ${failed.join('; ')}`);
process.exitCode = failed.length === 0 ? 0 : 1;
