/** Finds the tests of a release that use it as a program would, and runs them against its own packages or today's. */
import { execFileSync, spawnSync } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { build } from 'esbuild';
import type { JsonTestResults } from 'vitest/reporters';
import { unpack } from '../upgrade/release.ts';
import type { Outcome } from './verdict.ts';

const root = resolve(import.meta.dirname, '../../..');
const folders = [
  ...['sdk', 'recipes', 'frameworks', 'cli'].map((name) => `packages/${name}`),
  // These moved into test/product with 0.4.0.
  ...['e2e', 'cli', 'frameworks'].flatMap((name) => [`test/${name}`, `test/product/${name}`]),
];

const variables = {
  // A file runs the same cases in a sample as in the whole proof.
  CONCLAVE_PROOFS: undefined,
  CONCLAVE_SAMPLE: undefined,
  CONCLAVE_LEFTOVERS: 'tolerated',
  NO_COLOR: '1',
  // Tests up to 0.3.0 expect the output of Node 20: TAP from its test runner, and no warning about their own call of module.register.
  NODE_OPTIONS: `${process.env['NODE_OPTIONS'] ?? ''} --test-reporter=tap --disable-warning=DEP0205`,
};

const filesIn = (tree: string, folder: string): string[] =>
  readdirSync(join(tree, folder), { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => relative(tree, join(entry.parentPath, entry.name)));

/** Writes all files of a commit to a folder that has today's dependencies. Returns undefined if the checkout lacks the commit. */
export function checkOut(commit: string, purpose: string): string | undefined {
  const dir = unpack(commit, purpose, '.');
  if (dir === undefined) return undefined;
  const tree = join(dir, 'tree');
  for (const name of readdirSync(join(root, 'node_modules')))
    if (name === '.bin' || !/^(\.|@conclave$)/.test(name)) symlinkSync(join(root, 'node_modules', name), join(tree, 'node_modules', name));
  // Some tests expect this folder, which `npm test` creates.
  mkdirSync(join(tree, '.cache'));
  return tree;
}

/** Divides the test files by their imports: a file is left out if it imports a source of a package that is no entry of it. */
export async function selectTests(tree: string): Promise<{ taken: string[]; leftOut: string[] }> {
  const entries = new Set(readdirSync(join(tree, 'packages')).flatMap((name) => entriesOf(tree, join('packages', name))));
  const tests = folders
    .filter((folder) => existsSync(join(tree, folder)))
    .flatMap((folder) => filesIn(tree, folder))
    .filter((file) => file.endsWith('.test.ts'));
  const { metafile } = await build({
    absWorkingDir: tree,
    entryPoints: tests,
    outdir: 'unwritten',
    write: false,
    bundle: true,
    external: ['*'],
    format: 'esm',
    metafile: true,
    tsconfigRaw: { compilerOptions: { experimentalDecorators: true } },
    logLevel: 'error',
  });
  const importsInternals = (test: string): boolean =>
    (metafile.inputs[test]?.imports ?? [])
      .filter(({ path }) => path.startsWith('.'))
      .map(({ path }) => join(dirname(test), path))
      .some((file) => /^packages\/[^/]+\/src\//.test(file) && !entries.has(file));
  return { taken: tests.filter((test) => !importsInternals(test)).sort(), leftOut: tests.filter(importsInternals) };
}

function entriesOf(tree: string, folder: string): string[] {
  const manifest = JSON.parse(readFileSync(join(tree, folder, 'package.json'), 'utf8')) as {
    exports: Record<string, string | { '@conclave/source': string }>;
  };
  return Object.values(manifest.exports).flatMap((entry) => (typeof entry === 'string' ? [] : join(folder, entry['@conclave/source'])));
}

/** Replaces the packages in a tree by those of this checkout, which must be built. The old tests and their data stay. */
export function useTodaysPackages(tree: string): void {
  const isOfTests = (path: string): boolean => /\.test\.ts$|\/testdata\//.test(path);
  for (const file of filesIn(tree, 'packages')) if (!isOfTests(file)) rmSync(join(tree, file));
  const filter = (path: string): boolean => !isOfTests(relative(root, path));
  cpSync(join(root, 'packages'), join(tree, 'packages'), { recursive: true, verbatimSymlinks: true, filter });
  // This setup file reaches into the SDK, so it has to match it.
  cpSync(join(root, 'scripts/vitest-leftovers.ts'), join(tree, 'scripts/vitest-leftovers.ts'));
}

export function buildPackages(tree: string): void {
  execFileSync(process.execPath, ['scripts/build.mjs'], { cwd: tree, stdio: 'inherit' });
}

/**
 * Runs test files in a tree. Fails if a file has no result, or if Vitest reports an error outside the tests.
 *
 * @param skipped - patterns of the full names of tests
 */
export function runTests(tree: string, files: readonly string[], skipped: readonly string[]): Outcome[] {
  const report = join(tree, 'report.json');
  const reporters = ['--reporter=json', `--outputFile=${report}`, '--reporter=default', '--silent=true'];
  // Each worker loads the packages anew, which takes longer than a few files do.
  const workers = files.length < 10 ? ['--maxWorkers=2'] : [];
  const titles = ['-t', `^${skipped.map((title) => `(?!.*${title})`).join('')}`];
  const { stderr } = spawnSync(process.execPath, ['node_modules/vitest/vitest.mjs', 'run', ...reporters, ...workers, ...titles, ...files], {
    cwd: tree,
    stdio: ['ignore', 'inherit', 'pipe'],
    encoding: 'utf8',
    maxBuffer: 2 ** 28,
    env: { ...process.env, ...variables },
  });
  if (!existsSync(report)) throw new Error(`Vitest wrote no report:\n${stderr}`);
  const { testResults } = JSON.parse(readFileSync(report, 'utf8')) as JsonTestResults;
  const outcomes = files.flatMap((file): Outcome[] => {
    const result = testResults.find(({ name }) => name === join(tree, file));
    if (result === undefined) return [{ file, test: 'the file', isPassed: false, message: 'Vitest did not run it' }];
    const tests = result.assertionResults
      .filter(({ status }) => status === 'passed' || status === 'failed')
      .map(({ title, status, failureMessages }) => ({
        file,
        test: title,
        isPassed: status === 'passed',
        message: failureMessages?.join('\n') ?? '',
      }));
    const hasFailedOutsideTests = result.message !== '' || (result.status === 'failed' && tests.every(({ isPassed }) => isPassed));
    return hasFailedOutsideTests ? [...tests, { file, test: 'the file', isPassed: false, message: result.message }] : tests;
  });
  // The report in JSON lacks unhandled errors.
  const unhandled = /Unhandled Errors[\s\S]*/.exec(stderr)?.[0];
  return unhandled === undefined ? outcomes : [...outcomes, { file: 'Vitest', test: 'the run', isPassed: false, message: unhandled }];
}
