// Runs the table of the guide to installing as printed, with one package manager and one kind of source.
import { deepEqual, equal } from 'node:assert/strict';
import { appendFileSync, existsSync, mkdirSync, readFileSync, realpathSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import type { AddressInfo } from 'node:net';
import { join, resolve } from 'node:path';
import { readBlocks } from '@conclave/testkit';
import { lastRelease } from '../versions.ts';
import { listOptionalPeers } from './editor.ts';
import { checkFirstMinutes } from './first-minutes.ts';
import { run } from './program.ts';
import { checkUnit, projectFor } from './project.ts';
import { checkReadmePrograms, readmeLibraries } from './readme-programs.ts';

const guide = 'docs/guides/installing.md';
const checkout = resolve('.');
const pin: string = JSON.parse(readFileSync('package.json', 'utf8')).dependencies.croner;
/** Another version of croner than that of any release. */
const otherPin = '11.1.0';

/** Package managers, as packages of npm. */
export const managers: readonly string[] = ['npm@11', 'pnpm@12', 'npm@12', '@yarnpkg/cli-dist@4'];

export type SourceKind = 'tarball' | 'git';

export interface UpdateRun {
  readonly home: string;
  /** The packed product. */
  readonly file: string;
  readonly kind: SourceKind;
  readonly tool: string;
  readonly check: (what: string, work: () => Promise<void>) => Promise<void>;
}

/** Values for the guide's `<source>`. */
interface Sources {
  readonly present: string;
  /** Returns the same version with another dependency. From git, it is a newer commit at the same URL. */
  next(): Promise<string>;
  release(commit: string): Promise<string>;
}

function changePin(tree: string): void {
  for (const manifest of ['package.json', 'packages/recipes/package.json'].map((path) => join(tree, path)))
    writeFileSync(manifest, readFileSync(manifest, 'utf8').replace(`"croner": "${pin}"`, `"croner": "${otherPin}"`));
}

async function gitSources(dir: string): Promise<Sources> {
  await run('git', ['clone', '--quiet', checkout, dir]);
  const git = (...words: string[]): Promise<string> => run('git', words, { cwd: dir });
  await git('checkout', '--quiet', '-B', 'main');
  const url = `git+file://127.0.0.1${dir}`;
  return {
    present: url,
    async next() {
      changePin(dir);
      await git('-c', 'user.name=user', '-c', 'user.email=user@example.com', 'commit', '--all', '--message', 'Change a dependency');
      return url;
    },
    async release(commit) {
      await git('tag', '--force', `release-${commit}`, commit);
      return `${url}#release-${commit}`;
    },
  };
}

const packedReleases = new Map<string, Promise<string>>();

function tarballSources(dir: string, file: string): Sources {
  mkdirSync(dir);
  const pack = async (commit: string): Promise<string> => {
    const name = await run('npm', ['pack', '--silent', '--allow-git=all', `git+file://${checkout}#${commit}`], { cwd: dir });
    return join(dir, name.trim());
  };
  return {
    present: file,
    async next() {
      await run('tar', ['xzf', file], { cwd: dir });
      changePin(join(dir, 'package'));
      await run('tar', ['czf', 'next.tgz', 'package'], { cwd: dir });
      return join(dir, 'next.tgz');
    },
    release(commit) {
      const packed = packedReleases.get(commit) ?? pack(commit);
      packedReleases.set(commit, packed);
      return packed;
    },
  };
}

function commandsOf(manager: string): { readonly install: string; readonly update: string } {
  const row = new RegExp(`^\\| \\[?${manager} [^|]*\\| \`(.*)\` \\| \`(.*)\` \\|$`, 'm').exec(readFileSync(guide, 'utf8'));
  if (row === null) throw new Error(`the guide's table has no row for ${manager}`);
  return { install: row[1] as string, update: row[2] as string };
}

/** Returns the version of croner that the recipes load. */
function installedPin(dir: string): string {
  const importer = realpathSync(join(dir, 'node_modules/conclave/packages/recipes/package.json'));
  const folders = createRequire(importer).resolve.paths('croner') ?? [];
  const manifest = folders.map((folder) => join(folder, 'croner/package.json')).find(existsSync) ?? '';
  return JSON.parse(readFileSync(manifest, 'utf8')).version;
}

export async function checkUpdates({ home, file, kind, tool, check }: UpdateRun): Promise<void> {
  const manager = /yarn|pnpm|npm/.exec(tool)?.[0] ?? '';
  const dir = join(home, `update-${tool.replaceAll(/\W/g, '-')}-${kind}`);
  const shell = await projectFor(dir, [tool]);
  const sources = kind === 'git' ? await gitSources(`${dir}-source`) : tarballSources(`${dir}-source`, file);
  const { install, update } = commandsOf(manager);

  const lookups: string[] = [];
  const registry = createServer((request, response) => {
    lookups.push(`${request.url}`);
    response.writeHead(404).end('{}');
  });
  await new Promise<void>((listening) => registry.listen(0, '127.0.0.1', listening).unref());
  const scope = `http://127.0.0.1:${(registry.address() as AddressInfo).port}`;
  writeFileSync(join(dir, '.npmrc'), `allow-git=root\nprefer-offline=true\n@conclave:registry=${scope}\n`);
  const [yarnSettings] = readBlocks(guide, ['yaml']);
  const approved = yarnSettings?.code.replace(/https:.*/, sources.present.replace('git+', ''));
  // With CI=true, yarn would refuse to write its lockfile.
  appendFileSync(
    join(dir, '.yarnrc.yml'),
    `${approved}enableImmutableInstalls: false\nnpmScopes: { conclave: { npmRegistryServer: '${scope}' } }\n`,
  );

  // Projects with and without the guide's optional peers must both work.
  const hasPeers = kind === 'tarball' && manager === 'npm';
  if (hasPeers) listOptionalPeers(dir);

  const step = (what: string, command: string, source: string, wantedPin: string): Promise<void> =>
    check(`${tool} from ${kind}: ${what}`, async () => {
      await shell(command.replaceAll('<source>', source));
      equal(installedPin(dir), wantedPin);
      await checkUnit(shell, 'node');
      await shell('node_modules/.bin/conclave-server --version');
      deepEqual(lookups, []);
    });

  if (manager === 'npm') {
    const release = await sources.release(lastRelease);
    const releasedPin = JSON.parse(await run('git', ['show', `${lastRelease}:package.json`])).dependencies.croner;
    await step('install the last release', install, release, releasedPin);
    await step('update from it', update, sources.present, pin);
    await step('roll back to it', update, release, releasedPin);
    await step('update again', update, sources.present, pin);
  } else await step('install', install, sources.present, pin);
  await step('repeat the install', install, sources.present, pin);
  await step('update to another dependency', update, await sources.next(), otherPin);
  const frozen = { npm: 'npm ci', pnpm: 'pnpm install --frozen-lockfile' }[manager] ?? 'yarn install --immutable';
  await step('install from the lockfile', `rm -rf node_modules; ${frozen}`, '', otherPin);
  await check(`${tool} from ${kind}: the README`, async () => {
    await shell(`${manager} add ${readmeLibraries.join(' ')}`);
    await checkReadmePrograms(dir);
    const path = `PATH=${dir}-tool/node_modules/.bin:${process.env['PATH']}`;
    await checkFirstMinutes(dir, ['env', path, ...(manager === 'npm' ? ['npx', '--yes=false'] : [manager])]);
  });
  registry.close();
}
