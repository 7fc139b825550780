// `npm run check`: runs all static checks, then lists the failed ones. Arguments select checks by a part of their name.
import { spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { stripVTControlCharacters } from 'node:util';
import { listFolder } from '../packages/testkit/src/list-folder.ts';

interface Part {
  readonly name: string;
  readonly run: () => boolean;
}

const MODULES_MIN = 150;
const LMDB_PLATFORMS = 7;

function tool(packageName: string, binName: string, args: readonly string[], quiet = false): { ok: boolean; output: string } {
  const dir = join('node_modules', packageName);
  const { bin } = JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8')) as { bin: string | Record<string, string> };
  const entry = typeof bin === 'string' ? bin : bin[binName];
  if (entry === undefined) throw new Error(`${packageName} has no binary ${binName}`);
  const result = spawnSync(process.execPath, [join(dir, entry), ...args], { encoding: 'utf8', maxBuffer: 64 << 20 });
  const output = `${result.stdout}${result.stderr}`;
  const ok = result.status === 0;
  if (!quiet || !ok) process.stdout.write(output);
  return { ok, output };
}

/** Checks the layer rules. Fails on too few modules as well, because dependency-cruiser ignores files that it cannot parse. */
function layers(): boolean {
  const { ok, output } = tool(
    'dependency-cruiser',
    'depcruise',
    ['--config', '.dependency-cruiser.cjs', '--output-type', 'err', 'packages', 'bench'],
    true,
  );
  const modules = Number(/(\d+) modules/.exec(output)?.[1] ?? 0);
  console.log(`${modules} modules checked`);
  if (modules < MODULES_MIN) console.error(`Expected at least ${MODULES_MIN} modules: dependency-cruiser could not parse some of them.`);
  return ok && modules >= MODULES_MIN;
}

const publicPackages = listFolder('packages').filter((name) => {
  const manifest = JSON.parse(readFileSync(join('packages', name, 'package.json'), 'utf8')) as { private?: boolean };
  return manifest.private !== true;
});

/** Tolerates one message of publint: the types of `require` are rightly those of an ES module, which Node loads by `module-sync`. */
function passesPublint(tarball: string): boolean {
  const args = [join('node_modules', 'publint', 'src', 'cli.js'), 'run', tarball, '--strict'];
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8' });
  const output = stripVTControlCharacters(`${stdout}${stderr}`);
  const messages = output.match(/^\d+\. .*/gm) ?? [];
  const isTolerated = (message: string): boolean => message.includes('is interpreted as ESM when resolving with the "require" condition');
  const ok = status === 0 || (messages.length > 0 && messages.every(isTolerated));
  if (!ok) process.stdout.write(output);
  return ok;
}

/** Packs every public package with npm, and checks the tarballs with publint and attw. */
function packages(): boolean {
  const dir = mkdtempSync(join(tmpdir(), 'conclave-pack-'));
  try {
    return publicPackages.every((name) => {
      const packed = spawnSync('npm', ['pack', '--silent', '--pack-destination', dir], { cwd: join('packages', name), encoding: 'utf8' });
      if (packed.status !== 0) {
        console.error(packed.stderr);
        return false;
      }
      const tarball = join(dir, packed.stdout.trim().split('\n').at(-1) ?? '');
      const lint = passesPublint(tarball);
      const types = tool(
        '@arethetypeswrong/cli',
        'attw',
        [tarball, '--profile', 'esm-only', '--ignore-rules', 'false-esm', '--no-emoji', '--quiet'],
        true,
      ).ok;
      console.log(`${name}: ${lint && types ? 'ok' : 'FAILED'}`);
      return lint && types;
    });
  } finally {
    rmSync(dir, { recursive: true, force: true });
  }
}

/**
 * Checks that the lockfile lists the prebuilt binaries of all platforms. npm drops those of other platforms when it updates a
 * lockfile next to installed dependencies; `npm run lockfile` writes the complete file.
 */
function lockfile(): boolean {
  type Locked = { readonly optionalDependencies?: Readonly<Record<string, string>> };
  const { packages: locked } = JSON.parse(readFileSync('package-lock.json', 'utf8')) as { packages: Record<string, Locked> };
  const missing = Object.entries(locked).flatMap(([path, { optionalDependencies = {} }]) =>
    Object.keys(optionalDependencies).filter((name) => !(`node_modules/${name}` in locked) && !(`${path}/node_modules/${name}` in locked)),
  );
  const platformsOfLmdb = Object.keys(locked).filter((path) => path.startsWith('node_modules/@lmdb/lmdb-')).length;
  if (missing.length > 0) console.error(`Missing in package-lock.json: ${missing.join(', ')}. Run npm run lockfile.`);
  if (platformsOfLmdb < LMDB_PLATFORMS)
    console.error(`package-lock.json lists only ${platformsOfLmdb} of the ${LMDB_PLATFORMS} platforms of lmdb. Run npm run lockfile.`);
  return missing.length === 0 && platformsOfLmdb >= LMDB_PLATFORMS;
}

const parts: readonly Part[] = [
  { name: 'format and lint (biome)', run: () => tool('@biomejs/biome', 'biome', ['check', '--error-on-warnings', '.'], true).ok },
  { name: 'types (tsc -b)', run: () => tool('@typescript/native', 'tsc', ['-b']).ok },
  {
    name: 'lint with types (oxlint)',
    run: () => tool('oxlint', 'oxlint', ['--type-aware', '--quiet', 'packages', 'test', 'bench', 'scripts', 'examples'], true).ok,
  },
  { name: 'layers (dependency-cruiser)', run: layers },
  { name: 'dead code (knip)', run: () => tool('knip', 'knip', ['--no-progress'], true).ok },
  {
    name: 'generated code',
    run: () => spawnSync(process.execPath, ['scripts/generate.ts', '--check'], { stdio: 'inherit' }).status === 0,
  },
  {
    name: 'api reports',
    run: () => spawnSync(process.execPath, ['scripts/run.mjs', 'api', '--check'], { stdio: 'inherit' }).status === 0,
  },
  { name: 'lockfile', run: lockfile },
  { name: 'packages', run: packages },
];

const only = process.argv.slice(2);
const failed: string[] = [];
for (const part of parts) {
  if (only.length > 0 && !only.some((word) => part.name.includes(word))) continue;
  const started = Date.now();
  console.log(`\n== ${part.name}`);
  if (!part.run()) failed.push(part.name);
  console.log(`   ${((Date.now() - started) / 1000).toFixed(1)} s`);
}
if (failed.length > 0) {
  console.error(`\ncheck failed: ${failed.join(', ')}`);
  process.exit(1);
}
console.log('\ncheck passed');
