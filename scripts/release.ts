// `npm run release`: writes a tarball of each package to `.cache/release`, for package managers that cannot install the packages
// from the root package (Bun, yarn 1). The packages are each other's peers, so a project adds all that it needs.
// With `-- https://files.example/conclave` they depend on each other at that URL instead, which pnpm 12 refuses by default.
// With `-- --publish URL` they depend on each other by name, and are published to that registry.
import { execFileSync, spawnSync } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve, sep } from 'node:path';
import { parseArgs } from 'node:util';
import { listFolder } from '../packages/testkit/src/list-folder.ts';
import { withPackedLinks } from './packed-links.ts';

interface Manifest {
  readonly name: string;
  readonly version: string;
  readonly private?: boolean;
  readonly files: readonly string[];
  readonly dependencies?: Readonly<Record<string, string>>;
  readonly peerDependencies?: Readonly<Record<string, string>>;
  readonly peerDependenciesMeta?: Readonly<Record<string, object>>;
}

const { values, positionals } = parseArgs({ allowPositionals: true, options: { out: { type: 'string' }, publish: { type: 'string' } } });
const [base, folder = values.out ?? join('.cache', 'release'), ...rest] = positionals;
const registry = values.publish;
const urls = [base, registry].filter((url) => url !== undefined);
if (urls.length > 1 || urls.some((url) => !/^https?:\/\/[^/]/.test(url)) || rest.length > 0)
  refuse('Invalid URL. Usage: npm run release -- [https://files.example/conclave | --publish https://registry.example] [--out folder]');
if (registry !== undefined && /^## Unreleased$/m.test(readFileSync('CHANGELOG.md', 'utf8')))
  refuse('CHANGELOG.md has unreleased changes. Give them a version with "npm run set-version".');
if (registry !== undefined && execFileSync('git', ['status', '--porcelain'], { encoding: 'utf8' }) !== '')
  refuse('The checkout has uncommitted changes. Commit or remove them before you publish.');
// The tag also keeps a second attempt from publishing the rest of a version from another commit.
const tag = `v${(JSON.parse(readFileSync('package.json', 'utf8')) as Manifest).version}`;
if (registry !== undefined && execFileSync('git', ['tag', '--list', tag, '--points-at', 'HEAD'], { encoding: 'utf8' }) === '')
  refuse(`This commit does not have the tag ${tag}. Check that tag out, or create it if this commit is the release.`);

const packages = listFolder('packages')
  .map((name) => ({
    dir: join('packages', name),
    manifest: JSON.parse(readFileSync(join('packages', name, 'package.json'), 'utf8')) as Manifest,
  }))
  .filter(({ manifest }) => manifest.private !== true);
const tarballs = new Map(packages.map(({ manifest }) => [manifest.name, tarballOf(manifest)]));
// Trusted publishing needs each manifest to name the repository in which the workflow runs.
const origin = registry === undefined ? undefined : originUrl();
const filesUrl = origin?.replace(/^git\+(.*)\.git$/, `$1/blob/${tag}`);

mkdirSync(folder, { recursive: true });
for (const name of listFolder(folder).filter((name) => /^conclave-.*\.tgz$/.test(name))) rmSync(join(folder, name));
const staging = mkdtempSync(join(tmpdir(), 'conclave-release-'));
try {
  for (const { dir, manifest } of packages) {
    const stage = join(staging, dir);
    const files = manifest.files.filter((file) => !file.startsWith('!'));
    for (const file of [...files, 'LICENSE']) cpSync(join(dir, file), join(stage, file), { recursive: true });
    const directory = dir.replaceAll(sep, '/');
    writeFileSync(join(stage, 'README.md'), withPackedLinks(readFileSync(join(dir, 'README.md'), 'utf8'), directory, filesUrl));
    writeFileSync(join(stage, 'CHANGELOG.md'), withPackedLinks(readFileSync('CHANGELOG.md', 'utf8'), '.', filesUrl));
    const linked = base !== undefined ? withUrls(manifest, base) : registry !== undefined ? manifest : withPeers(manifest);
    const repository = origin && { type: 'git', url: origin, directory };
    const whole = { ...linked, repository, files: [...manifest.files, 'CHANGELOG.md'], scripts: undefined };
    writeFileSync(join(stage, 'package.json'), JSON.stringify(whole, undefined, 2));
    // The files are already built, and the staging folder has no sources.
    const args = ['pack', '--ignore-scripts', '--silent', '--pack-destination', resolve(folder)];
    const npm = spawnSync('npm', args, { cwd: stage, stdio: ['ignore', 'ignore', 'inherit'], shell: process.platform === 'win32' });
    if (npm.status !== 0) throw new Error(`npm pack failed for ${manifest.name}`);
    console.log(join(folder, tarballOf(manifest)));
  }
} finally {
  rmSync(staging, { recursive: true, force: true });
}

const visited = new Set<string>();
if (registry !== undefined) for (const { manifest } of packages) publish(manifest.name);

/** Publishes a package after those that it depends on, so that it can be installed even if the command fails halfway. */
function publish(name: string): void {
  const manifest = packages.find((one) => one.manifest.name === name)?.manifest;
  if (manifest === undefined || visited.has(name)) return;
  visited.add(name);
  for (const dependency of Object.keys(manifest.dependencies ?? {})) publish(dependency);
  const id = `${name}@${manifest.version}`;
  // A registry for the scope in the user's settings would win over `--registry`.
  const where = [`--registry=${registry}`, `--@conclave:registry=${registry}`];
  const shell = process.platform === 'win32';
  if (
    spawnSync('npm', ['view', id, 'version', '--fetch-retries=0', ...where], { encoding: 'utf8', shell }).stdout.trim() === manifest.version
  ) {
    console.log(`The registry already has ${id}.`);
    return;
  }
  const args = ['publish', resolve(folder, tarballOf(manifest)), '--access=public', '--loglevel=warn', ...where];
  if (spawnSync('npm', args, { stdio: 'inherit', shell }).status !== 0)
    refuse(`${id} was not published. Fix the error above, and repeat the command.`);
  console.log(`Published ${id}.`);
}

/** Returns the URL of the remote `origin` as npm writes it, without credentials. Returns undefined unless it is on GitHub. */
function originUrl(): string | undefined {
  const { stdout } = spawnSync('git', ['remote', 'get-url', 'origin'], { encoding: 'utf8' });
  const path = /[@/]github\.com[:/]([\w.-]+\/[\w.-]+?)(\.git)?\/?$/.exec(stdout.trim())?.[1];
  return path && `git+https://github.com/${path}.git`;
}

function refuse(message: string): never {
  console.error(message);
  process.exit(2);
}

/** Turns dependencies on our packages into peers. They are optional, so that no package manager looks for them in a registry. */
function withPeers(manifest: Manifest): Manifest {
  const all = Object.entries(manifest.dependencies ?? {});
  const ours = all.filter(([name]) => tarballs.has(name));
  return {
    ...manifest,
    dependencies: Object.fromEntries(all.filter(([name]) => !tarballs.has(name))),
    peerDependencies: { ...manifest.peerDependencies, ...Object.fromEntries(ours) },
    peerDependenciesMeta: { ...manifest.peerDependenciesMeta, ...Object.fromEntries(ours.map(([name]) => [name, { optional: true }])) },
  };
}

function withUrls(manifest: Manifest, url: string): Manifest {
  const dependencies = Object.entries(manifest.dependencies ?? {}).map(([name, version]) => {
    return [name, tarballs.has(name) ? `${url.replace(/\/+$/, '')}/${tarballs.get(name)}` : version];
  });
  return { ...manifest, dependencies: Object.fromEntries(dependencies) };
}

/** Returns the file name that `npm pack` uses. */
function tarballOf({ name, version }: Manifest): string {
  return `${name.replace('@', '').replace('/', '-')}-${version}.tgz`;
}
