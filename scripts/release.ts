// `npm run release`: writes a tarball of each package to `.cache/release`, for package managers that cannot install the packages
// from the root package (pnpm, yarn). The packages are each other's peers, so a project adds all that it needs.
// With `-- https://files.example/conclave` they depend on each other at that URL instead, which pnpm 12 refuses by default.
import { spawnSync } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';

interface Manifest {
  readonly name: string;
  readonly version: string;
  readonly private?: boolean;
  readonly files: readonly string[];
  readonly dependencies?: Readonly<Record<string, string>>;
  readonly peerDependencies?: Readonly<Record<string, string>>;
  readonly peerDependenciesMeta?: Readonly<Record<string, object>>;
}

const { values, positionals } = parseArgs({ allowPositionals: true, options: { out: { type: 'string' } } });
const [base, folder = values.out ?? join('.cache', 'release'), ...rest] = positionals;
if ((base !== undefined && !/^https?:\/\/[^/]/.test(base)) || rest.length > 0) {
  console.error('Invalid URL of the uploaded tarballs. Usage: npm run release -- [https://files.example/conclave] [--out folder]');
  process.exit(2);
}

const packages = readdirSync('packages')
  .map((name) => ({
    dir: join('packages', name),
    manifest: JSON.parse(readFileSync(join('packages', name, 'package.json'), 'utf8')) as Manifest,
  }))
  .filter(({ manifest }) => manifest.private !== true);
const tarballs = new Map(packages.map(({ manifest }) => [manifest.name, tarballOf(manifest)]));

mkdirSync(folder, { recursive: true });
for (const name of readdirSync(folder).filter((name) => /^conclave-.*\.tgz$/.test(name))) rmSync(join(folder, name));
const staging = mkdtempSync(join(tmpdir(), 'conclave-release-'));
try {
  for (const { dir, manifest } of packages) {
    const stage = join(staging, dir);
    const files = manifest.files.filter((file) => !file.startsWith('!'));
    for (const file of [...files, 'README.md', 'LICENSE']) cpSync(join(dir, file), join(stage, file), { recursive: true });
    const whole = { ...(base === undefined ? withPeers(manifest) : withUrls(manifest, base)), scripts: undefined };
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
