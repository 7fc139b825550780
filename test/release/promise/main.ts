// `npm run ci:proofs -- promise`: runs the tests of the last releases that use only public entries against today's packages.
// Arguments select files by a part of their path. Without any it runs a sample, and with `--whole` all.
// `--release COMMIT` selects a release.
import { parseArgs } from 'node:util';
import { differencesByRelease } from './differences.ts';
import { buildPackages, checkOut, runTests, selectTests, useTodaysPackages } from './old-tests.ts';
import { type Difference, problemsOfRelease, problemsToday } from './verdict.ts';

/** Parts of the paths of quick files from each area. */
const sample = [
  'sdk/src/kv/kv.',
  'sdk/src/watch/watch.',
  'recipes/src/followers-warnings.',
  'recipes/src/services/health-check.',
  'frameworks/register-server.',
  '/idle-leases.',
  'cli/counters.',
];

const say = (line: string): void => void process.stdout.write(`${line}\n`);

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { whole: { type: 'boolean', default: false }, release: { type: 'string' } },
});

/** Returns the problems that the tests of a release show. */
async function prove(release: string, differences: readonly Difference[]): Promise<string[]> {
  const tree = checkOut(release, 'promise');
  if (tree === undefined) {
    say(`Skipped: this checkout lacks the commit ${release}.`);
    return [];
  }

  const { taken, leftOut } = await selectTests(tree);
  const wanted = positionals.length > 0 ? positionals : sample;
  const files = values.whole ? taken : taken.filter((file) => wanted.some((part) => file.includes(part)));
  say(`${release}: ${taken.length} test files taken, ${leftOut.length} left out for importing internals. Running ${files.length}.`);
  if (files.length === 0) throw new Error(`No file that was taken has ${wanted.join(' or ')} in its path.`);

  useTodaysPackages(tree);
  const outcomes = runTests(tree, files);
  const problems = problemsToday(outcomes, differences);
  const passed = outcomes.filter(({ isPassed }) => isPassed).length;
  say(`Today's packages: ${passed} tests passed, ${outcomes.length - passed} failed.`);

  const original = values.whole && differences.length > 0 ? checkOut(release, 'original') : undefined;
  if (original !== undefined) {
    buildPackages(original);
    const listedFiles = taken.filter((file) => differences.some((difference) => difference.file === file));
    const doubtful = problemsOfRelease(runTests(original, listedFiles), differences);
    say(`Packages of ${release}: ${differences.length - doubtful.length} of ${differences.length} listed tests passed.`);
    problems.push(...doubtful);
  }

  return problems.map((problem) => `${release}: ${problem}`);
}

if (values.release !== undefined && !(values.release in differencesByRelease)) throw new Error(`${values.release} is no release.`);
const problems: string[] = [];
for (const [release, differences] of Object.entries(differencesByRelease))
  if ((values.release ?? release) === release) problems.push(...(await prove(release, differences)));
for (const problem of problems) say(`\nError: ${problem}`);
if (problems.length === 0) say('Only listed tests differ.');
process.exitCode = problems.length > 0 ? 1 : 0;
