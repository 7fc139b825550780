// `npm run lockfile`: writes package-lock.json for every platform.
//
// npm omits the prebuilt binaries of other platforms when it updates a lockfile next to installed dependencies, and those that
// the registry does not serve at the moment. `npm ci` then rejects the lockfile. This script updates a copy of the lockfile and
// the manifests, which keeps the locked versions. It adds missing packages of other platforms by name, without a checksum. npm does
// not install them on this platform. It needs nothing installed, because an install fails until the lockfile matches the manifests.
import { spawnSync } from 'node:child_process';
import { cpSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

interface Locked {
  readonly optionalDependencies?: Readonly<Record<string, string>>;
  readonly dev?: boolean;
}

const dir = mkdtempSync(join(tmpdir(), 'conclave-lockfile-'));
try {
  const manifests = [
    'package.json',
    'package-lock.json',
    '.npmrc',
    ...readdirSync('packages')
      .map((name) => join('packages', name, 'package.json'))
      .filter(existsSync),
  ];
  for (const file of manifests) cpSync(file, join(dir, file));
  const npm = spawnSync('npm', ['install', '--package-lock-only', '--ignore-scripts', '--no-audit', '--loglevel=error'], {
    cwd: dir,
    stdio: 'inherit',
    shell: process.platform === 'win32',
  });
  if (npm.status !== 0) process.exit(npm.status ?? 1);
  const lock = JSON.parse(readFileSync(join(dir, 'package-lock.json'), 'utf8'));
  for (const [path, { optionalDependencies = {}, dev }] of Object.entries<Locked>(lock.packages)) {
    for (const [name, version] of Object.entries(optionalDependencies)) {
      if (`node_modules/${name}` in lock.packages || `${path}/node_modules/${name}` in lock.packages) continue;
      console.log(`${name}@${version} is not available from the registry; added by name`);
      lock.packages[`node_modules/${name}`] = { version, ...(dev === true ? { dev } : {}), ...platformOf(name) };
    }
  }
  lock.packages = Object.fromEntries(Object.entries(lock.packages).sort(([a], [b]) => (a < b ? -1 : 1)));
  writeFileSync('package-lock.json', `${JSON.stringify(lock, null, 2)}\n`);
} finally {
  rmSync(dir, { recursive: true, force: true });
}

/** Derives the platform from a package name of the form `<name>-<os>-<cpu>[-<libc>]`. */
function platformOf(name: string): object {
  const match = /(aix|android|darwin|freebsd|linux|netbsd|openbsd|openharmony|sunos|win32)-([a-z0-9]+)(?:-([a-z]+))?$/.exec(name);
  if (match === null) throw new Error(`${name} is missing in the lockfile, and its name does not say for which platform it is`);
  const [, os = '', cpu = '', abi = ''] = match;
  if (os === process.platform && cpu === process.arch && !abi.startsWith('musl'))
    throw new Error(`${name} is needed on this platform, but the registry does not serve it`);
  const libc = abi.startsWith('musl') ? ['musl'] : abi.startsWith('gnu') ? ['glibc'] : undefined;
  return {
    os: [os],
    cpu: [cpu.startsWith('arm') && cpu !== 'arm64' ? 'arm' : cpu],
    ...(libc === undefined ? {} : { libc }),
    optional: true,
  };
}
