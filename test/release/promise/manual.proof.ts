// Runs the examples of the last release's manual on today's packages, with the expectations of that release.
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { readPage, sampleOf } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { expectations as todaysExpectations } from '../../docs/examples/expectations.ts';
import { compilerOf, type Expectations, type Page, pagesOf, type Run, runsOf } from '../../docs/examples/manual.ts';
import { unpack } from '../upgrade/release.ts';
import { lastRelease } from '../versions.ts';
import { type Difference, differences } from './differences.ts';

/** Most runs in a sample, besides those that show a listed step to be needed. */
const sampleSize = 12;

/** Returns the pages of the last release, or none if the checkout lacks its commit. */
async function releasedPages(): Promise<readonly Page[]> {
  const dir = unpack(lastRelease, 'promise', '.');
  if (dir === undefined) return [];
  const tree = relative('.', join(dir, 'tree'));
  // Without its links to its own packages, the release's expectations import today's.
  rmSync(join(tree, 'node_modules'), { recursive: true });
  const { expectations }: { expectations: Expectations } = await import(resolve(tree, 'test/docs/examples/expectations.ts'));
  return pagesOf(tree, expectations);
}

let copies = 0;

/** Returns a copy of a page on which these steps were carried out. */
function following(page: Page, steps: readonly Difference[]): Page {
  if (steps.length === 0) return page;
  const edits = steps.flatMap(({ edits = {} }) => Object.entries(edits));
  const path = join('.cache', 'promise-pages', `${copies++}`, page.name.replace('#', '-'));
  mkdirSync(dirname(path), { recursive: true });
  const text = edits.reduce((edited, [from, to]) => edited.replaceAll(from, () => to), readPage(page.path));
  writeFileSync(path, text);
  const expectations = page.expectations.map((one) => Object.assign({}, one, ...steps.map(({ expects }) => expects)));
  return { name: page.name, path, expectations };
}

const released = await releasedPages();
const subjects = released.map((original) => {
  const steps = differences.filter(({ page }) => page === original.name);
  const page = following(original, steps);
  const omissions = steps.map((omitted) => ({
    step: omitted.step,
    without: following(
      original,
      steps.filter((step) => step !== omitted),
    ),
  }));
  return { page, runs: runsOf(page), omissions };
});
const errorsOf = compilerOf(
  [...subjects.map(({ page }) => page), ...subjects.flatMap(({ omissions }) => omissions.map(({ without }) => without))],
  join('.cache', 'promise-programs'),
);

/** Returns a text that is equal for two runs of the same programs with the same expectations. */
function fingerprintOf({ name, expectations }: Page, { title, programs }: Run): string {
  return JSON.stringify([name, title, programs, expectations], (_, value) => (value instanceof RegExp ? `${value}` : value));
}

const today = new Set(pagesOf('.', todaysExpectations).flatMap((page) => runsOf(page).map((run) => fingerprintOf(page, run))));
// The proof of today's pages covers what has not changed, so a sample leaves that out.
const changed = subjects.flatMap(({ page, runs }) => runs.filter((run) => !today.has(fingerprintOf(page, run))));
const isWhole = process.env['CONCLAVE_SAMPLE'] === undefined;
const chosen = new Set(isWhole ? subjects.flatMap(({ runs }) => runs) : sampleOf(changed, sampleSize));

describe.concurrent.each(subjects.map((subject) => [subject.page.name, subject] as const))('%s', (_, { page, runs, omissions }) => {
  test('compiles', () => expect(errorsOf(page)).toBe(''));

  for (const run of runs) test.runIf(chosen.has(run))(run.title, run.check);

  for (const { step, without } of omissions) {
    test(`fails without the step "${step}"`, async (context) => {
      if (errorsOf(without) !== '') return;
      const runAll = async (): Promise<void> => {
        for (const run of runsOf(without)) await run.check(context);
      };
      await expect(runAll(), 'the page works without this entry: remove it from differences.ts').rejects.toThrow();
    });
  }
});

describe.skipIf(released.length === 0)('the manual of the last release', () => {
  test('has pages with examples', () => {
    expect(released.map(({ name }) => name)).toEqual(
      expect.arrayContaining(['README.md', 'packages/sdk/README.md', 'docs/guides/locks.md']),
    );
  });

  test.for(differences)('has $page, and the changelog has its step $step', ({ page, step }) => {
    expect(released.map(({ name }) => name)).toContain(page);
    const newest = readFileSync('CHANGELOG.md', 'utf8').split(/^## /m)[1] ?? '';
    expect(step).not.toBe('');
    expect(newest.replaceAll(/\s+/g, ' ')).toContain(step);
  });
});
