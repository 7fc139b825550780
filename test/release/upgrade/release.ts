import { execFileSync, spawnSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { pathToFileURL } from 'node:url';
import { type BuildOptions, build } from 'esbuild';

/** The server of a commit. */
export interface Release {
  readonly name: string;
  /** Path of its `conclave-server`. */
  readonly script: string;
  readonly entryVersion: number;
}

const root = resolve(import.meta.dirname, '../../..');

/**
 * Builds the server of a commit from the history, with that commit's packages and today's dependencies. Returns undefined if the
 * checkout lacks the commit.
 *
 * @param proof - names the folder of the build, if proofs that run at the same time each need one
 */
export async function buildRelease(commit: string, proof = 'server'): Promise<Release | undefined> {
  const dir = unpack(commit, proof);
  if (dir === undefined) return undefined;
  const tree = join(dir, 'tree');
  const sources = join(tree, 'packages', 'server', 'src');
  const script = join(dir, 'conclave-server.mjs');
  await bundle({ entryPoints: [join(sources, existsSync(join(sources, 'main.ts')) ? 'main.ts' : 'cli/main.ts')], outfile: script });
  const entryVersion = entryVersionIn(tree);
  rmSync(tree, { recursive: true });
  return { name: commit, script, entryVersion };
}

/** Builds the module of a commit that exports `startServer`, and returns its path. Returns undefined if the checkout lacks the commit. */
export async function buildLibrary(commit: string): Promise<string | undefined> {
  const dir = unpack(commit, 'library');
  if (dir === undefined) return undefined;
  const outfile = join(dir, 'server.mjs');
  await bundle({ entryPoints: [join(dir, 'tree/packages/server/src/index.ts')], outfile });
  rmSync(join(dir, 'tree'), { recursive: true });
  return outfile;
}

/** Builds the command `conclave` of a commit that has `serve`, and returns its path. Returns undefined if the checkout lacks the commit. */
export async function buildCommand(commit: string): Promise<string | undefined> {
  const dir = unpack(commit, 'command');
  if (dir === undefined) return undefined;
  const buildProgram = async (name: string, path: string): Promise<string> => {
    const folder = join(dir, 'tree', 'packages', name);
    const outfile = join(folder, 'dist', `${path}.js`);
    const banner = { js: "const require = process.getBuiltinModule('node:module').createRequire(import.meta.url);" };
    await bundle({ entryPoints: [join(folder, 'src', `${path}.ts`)], outfile, banner });
    return outfile;
  };
  await buildProgram('server', 'serve/backup-process/main');
  return await buildProgram('cli', 'main');
}

/** The SDK's `connect` and the recipes of a commit, with today's types. */
export type RecipesRelease = typeof import('@conclave/recipes') & Pick<typeof import('@conclave/sdk'), 'connect'>;

/**
 * Builds the SDK's `connect` and the recipes of a commit into one module, in a new folder. Returns undefined if the checkout lacks the commit.
 *
 * @param more - further statements of export
 */
export async function buildRecipes(commit: string, more = ''): Promise<string | undefined> {
  const dir = unpack(commit, `recipes-${randomUUID()}`);
  if (dir === undefined) return undefined;
  const outfile = join(dir, 'recipes.mjs');
  const contents = `export * from '@conclave/recipes'; export { connect } from '@conclave/sdk'; ${more}`;
  await bundle({ stdin: { contents, resolveDir: join(dir, 'tree') }, outfile });
  return outfile;
}

/**
 * Builds and loads the SDK and the recipes of a commit from the history. Returns undefined if the checkout lacks the commit.
 *
 * @param more - further statements of export, whose types are `More`
 */
export async function loadRecipes<More = unknown>(commit: string, more = ''): Promise<(RecipesRelease & More) | undefined> {
  const module = await buildRecipes(commit, more);
  if (module === undefined) return undefined;
  const release: RecipesRelease & More = await import(pathToFileURL(module).href);
  rmSync(dirname(module), { recursive: true });
  return release;
}

/**
 * Writes a path of a commit, which includes its packages, to the folder `tree` of a new folder, and returns that. If the checkout lacks
 * the commit, it returns undefined, but throws in CI, where every proof has to run.
 */
export function unpack(commit: string, purpose: string, path = 'packages'): string | undefined {
  const found = spawnSync('git', ['rev-parse', '--verify', '--quiet', `${commit}^{commit}`], { cwd: root, encoding: 'utf8' });
  if (found.status !== 0 && process.env['CI'] === 'true')
    throw new Error(`the checkout lacks the commit ${commit}, and CI may not skip its proofs: run git fetch --unshallow`);
  if (found.status !== 0) return undefined;
  const hash = found.stdout.trim();
  const dir = join(root, '.cache', 'upgrade', `${hash}-${purpose}`);
  const tree = join(dir, 'tree');
  const scope = join(tree, 'node_modules', '@conclave');
  rmSync(dir, { recursive: true, force: true });
  mkdirSync(scope, { recursive: true });
  const archive = join(tree, 'packages.tar');
  execFileSync('git', ['archive', '--output', archive, hash, path], { cwd: root });
  execFileSync('tar', ['-xf', archive], { cwd: tree });
  for (const name of readdirSync(join(tree, 'packages'))) symlinkSync(join(tree, 'packages', name), join(scope, name));
  return dir;
}

/** Bundles sources with the packages beside them, and today's dependencies. */
export async function bundle(options: BuildOptions): Promise<void> {
  await build({
    ...options,
    bundle: true,
    platform: 'node',
    format: 'esm',
    target: 'node26',
    conditions: ['@conclave/source'],
    // Its main entry does not load in a bundle.
    alias: { 'jsonc-parser': 'jsonc-parser/lib/esm/main.js' },
    external: ['lmdb', 'fs-native-extensions', '@grpc/grpc-js', '@openfeature/*', 'yaml', '#page'],
    tsconfigRaw: {},
    logLevel: 'error',
  });
}

/** Returns the entry version of the sources in a folder. Default: this checkout. */
export function entryVersionIn(tree: string = root): number {
  const source = readFileSync(join(tree, 'packages/server/src/apply/entry.ts'), 'utf8');
  const version = /export const entryVersion = (\d+)/.exec(source)?.[1];
  if (version === undefined) throw new Error(`the sources in ${tree} name no entry version`);
  return Number(version);
}
