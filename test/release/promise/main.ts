// `npm run ci:proofs -- promise`: runs the tests of the last releases that use only public entries against today's packages.
// Arguments select files by a part of their path. Without any it runs the sample CONCLAVE_SAMPLE, and with `--whole` all.
// `--release VERSION` selects a release.
import { parseArgs } from 'node:util';
import { sampleOf } from '@conclave/testkit';
import { type Version, versions, versionsSince } from '../versions.ts';
import { differences, openFaults, skippedIn } from './differences.ts';
import { buildPackages, checkOut, runTests, selectTests, useTodaysPackages } from './old-tests.ts';
import { problemsOfRelease, problemsToday } from './verdict.ts';

const promised = versionsSince('0.2.0');
/** Files in a sample, of all releases together. */
const sampleSize = 18;

const say = (line: string): void => void process.stdout.write(`${line}\n`);

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { whole: { type: 'boolean', default: false }, release: { type: 'string' } },
});

function chosenFrom(files: readonly string[]): readonly string[] {
  if (positionals.length > 0) return files.filter((file) => positionals.some((part) => file.includes(part)));
  return values.whole ? files : sampleOf(files, Math.ceil(sampleSize / promised.length), process.env['CONCLAVE_SAMPLE'] ?? '0');
}

/** Returns the problems that the tests of a release show. */
async function prove(release: Version): Promise<string[]> {
  const commit = versions[release];
  const tree = checkOut(commit, 'promise');
  if (tree === undefined) {
    say(`Skipped: this checkout lacks the commit ${commit}.`);
    return [];
  }

  const { taken, leftOut } = await selectTests(tree);
  const files = chosenFrom(taken);
  say(`${release}: ${taken.length} test files taken, ${leftOut.length} left out for importing internals. Running ${files.length}.`);
  if (files.length === 0) throw new Error(`No file that was taken has ${positionals.join(' or ')} in its path.`);
  for (const { test, fault } of openFaults[release] ?? []) say(`Open fault: ${fault} Not run: "${test}".`);

  useTodaysPackages(tree);
  const listed = differences[release] ?? [];
  const outcomes = runTests(tree, files, skippedIn(release));
  const problems = problemsToday(outcomes, listed);
  const passed = outcomes.filter(({ isPassed }) => isPassed).length;
  say(`Today's packages: ${passed} tests passed, ${outcomes.length - passed} failed.`);

  const original = values.whole && listed.length > 0 ? checkOut(commit, 'original') : undefined;
  if (original !== undefined) {
    buildPackages(original);
    const listedFiles = taken.filter((file) => listed.some((difference) => difference.file === file));
    const doubtful = problemsOfRelease(runTests(original, listedFiles, skippedIn(release)), listed);
    say(`Packages of ${release}: ${listed.length - doubtful.length} of ${listed.length} listed tests passed.`);
    problems.push(...doubtful);
  }

  return problems.map((problem) => `${release}: ${problem}`);
}

const releases = promised.filter((release) => (values.release ?? release) === release);
if (releases.length === 0) throw new Error(`--release takes one of ${promised.join(', ')}, not ${values.release}.`);
const problems: string[] = [];
for (const release of releases) problems.push(...(await prove(release)));
for (const problem of problems) say(`\nError: ${problem}`);
if (problems.length === 0) say('Only listed tests differ.');
process.exitCode = problems.length > 0 ? 1 : 0;
