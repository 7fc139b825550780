import { execFileSync, spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { build } from 'esbuild';

/** The server of a commit. */
export interface Release {
  readonly name: string;
  /** Path of its `conclave-server`. */
  readonly script: string;
  readonly entryVersion: number;
}

const root = resolve(import.meta.dirname, '../..');

/**
 * Builds the server of a commit from the history, with that commit's packages and today's dependencies. Returns undefined if the
 * checkout lacks the commit.
 */
export async function buildRelease(commit: string): Promise<Release | undefined> {
  const found = spawnSync('git', ['rev-parse', '--verify', '--quiet', `${commit}^{commit}`], { cwd: root, encoding: 'utf8' });
  if (found.status !== 0) return undefined;
  const hash = found.stdout.trim();
  const dir = join(root, '.cache', 'upgrade', hash);
  const tree = join(dir, 'tree');
  const scope = join(tree, 'node_modules', '@conclave');
  rmSync(dir, { recursive: true, force: true });
  mkdirSync(scope, { recursive: true });
  const archive = join(tree, 'packages.tar');
  execFileSync('git', ['archive', '--output', archive, hash, 'packages'], { cwd: root });
  execFileSync('tar', ['-xf', archive], { cwd: tree });
  for (const name of readdirSync(join(tree, 'packages'))) symlinkSync(join(tree, 'packages', name), join(scope, name));
  const sources = join(tree, 'packages', 'server', 'src');
  const script = join(dir, 'conclave-server.mjs');
  await build({
    entryPoints: [join(sources, existsSync(join(sources, 'main.ts')) ? 'main.ts' : 'cli/main.ts')],
    outfile: script,
    bundle: true,
    platform: 'node',
    format: 'esm',
    target: 'node20',
    conditions: ['@conclave/source'],
    external: ['lmdb', 'fs-native-extensions', '@grpc/grpc-js'],
    tsconfigRaw: {},
    logLevel: 'error',
  });
  const entryVersion = entryVersionIn(tree);
  rmSync(tree, { recursive: true });
  return { name: commit, script, entryVersion };
}

/** Returns the entry version of the sources in a folder. Default: this checkout. */
export function entryVersionIn(tree: string = root): number {
  const source = readFileSync(join(tree, 'packages/server/src/apply/entry.ts'), 'utf8');
  const version = /export const entryVersion = (\d+)/.exec(source)?.[1];
  if (version === undefined) throw new Error(`the sources in ${tree} name no entry version`);
  return Number(version);
}
