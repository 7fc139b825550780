import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { basename, join, resolve } from 'node:path';
import { etcdBinary, serverScript } from '@conclave/testkit';

/** A server program to measure. */
export interface Subject {
  readonly name: string;
  readonly command: readonly string[];
  /** Path of the command `conclave` that examines it. */
  readonly cli: string;
  /** Path of the module that exports `startServer`. */
  readonly library?: string;
  /** Time without writes after which the server has begun all work that it deferred. */
  readonly idleMs: number;
}

const root = resolve(import.meta.dirname, '../..');
export const cacheDir: string = join(root, '.cache', 'bench');
export const ourIdleMs = 6_000;
const cliPath = 'packages/cli/bin/conclave.js';
const libraryPath = 'packages/server/dist/index.js';

/** Returns the path of a Go program of this folder, after building it if it is outdated. */
export function buildGo(program: 'etcd' | 'load'): string {
  return output(join(import.meta.dirname, 'build.sh'), program);
}

export function ourSubject(nodeFlags: readonly string[]): Subject {
  return {
    name: 'ours',
    command: [process.execPath, ...nodeFlags, serverScript()],
    cli: join(root, cliPath),
    library: join(root, libraryPath),
    idleMs: ourIdleMs,
  };
}

export function etcdSubject(path: string | undefined): Subject {
  const binary = path ?? etcdBinary('3.7', 'etcd') ?? buildGo('etcd');
  const version = /etcd Version: (\S+)/.exec(output(binary, '--version'))?.[1];
  return { name: `etcd-${version}`, command: [binary], cli: join(root, cliPath), idleMs: 500 };
}

/** Builds a commit with its own build script and today's dependencies, so that it runs as it was shipped. */
export function earlierTree(commit: string): string {
  const hash = output('git', 'rev-parse', '--short', '--verify', `${commit}^{commit}`);
  const tree = join(cacheDir, hash);
  const stamp = join(tree, 'built');
  if (!existsSync(stamp)) {
    const scope = join(tree, 'node_modules', '@conclave');
    rmSync(tree, { recursive: true, force: true });
    mkdirSync(scope, { recursive: true });
    output('git', 'archive', '--output', join(tree, 'tree.tar'), hash);
    output('tar', '-xf', join(tree, 'tree.tar'), '-C', tree);
    for (const name of readdirSync(join(tree, 'packages'))) symlinkSync(join(tree, 'packages', name), join(scope, name));
    for (const name of readdirSync(join(root, 'node_modules')))
      if (name !== '@conclave') symlinkSync(join(root, 'node_modules', name), join(tree, 'node_modules', name));
    // Today's libraries may have other types.
    const options = join(tree, 'tsconfig.base.json');
    writeFileSync(options, readFileSync(options, 'utf8').replace('"strict": true', '"strict": true, "noCheck": true'));
    execFileSync(process.execPath, [join(tree, 'scripts', 'build.mjs')], { stdio: 'inherit' });
    writeFileSync(stamp, '');
  }
  return tree;
}

export function earlierSubject(commit: string): Subject {
  const tree = earlierTree(commit);
  return {
    name: basename(tree),
    command: [process.execPath, join(tree, 'packages/server/bin/conclave-server.js')],
    cli: join(tree, cliPath),
    library: join(tree, libraryPath),
    idleMs: ourIdleMs,
  };
}

function output(program: string, ...args: string[]): string {
  return execFileSync(program, args, { cwd: root, encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit'] }).trim();
}
