// Compiles and runs the examples of every page. `npm run examples -- guides/locks` selects one page.
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { blocksOf, readBlocks, sectionsOf, testTargets } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { pagesIn } from '../markdown.ts';
import { compilerErrors, writeProject } from './example-project.ts';
import { expectations } from './expectations.ts';
import { commentsOf, programsOf } from './programs.ts';
import { checkFirstExample, checkPrograms, type Expectation } from './runner.ts';

const readmes = pagesIn('packages').filter((page) => /^packages\/[^/]+\/README\.md$/.test(page));
const pagesWithExamples = ['README.md', ...readmes, ...pagesIn('docs')].filter((page) => blocksOf(page).length > 0);
/** A page with an expectation for a section has independent sections, each of which is tested like a page. */
const partsOf = (page: string): readonly string[] =>
  Object.keys(expectations).some((key) => key.startsWith(`${page}#`))
    ? [...sectionsOf(page).keys()].map((anchor) => `${page}#${anchor}`).filter((part) => blocksOf(part).length > 0)
    : [page];
const pages = pagesWithExamples.flatMap(partsOf);

const expectationsOf = (page: string): readonly Expectation[] => [expectations[page] ?? {}].flat();

function programsToCompile(page: string): readonly string[] {
  const compiled = expectationsOf(page).filter(({ skips }) => skips?.includes('compiler') !== true);
  const programs = compiled.flatMap((expectation) => programsOf(page, expectation));
  if (compiled.length === expectationsOf(page).length) programs.unshift(...blocksOf(page).slice(0, 1));
  // An example in JavaScript cannot tell the compiler that its server listens on a port.
  return programs.map((program) => program.replaceAll('server.address().port', '(server.address() as { port: number }).port'));
}

let compilerOutput: string | undefined;

/** Returns the errors of all pages. They are compiled together, because the compiler takes long to start. */
function compileOnce(): string {
  if (compilerOutput !== undefined) return compilerOutput;
  const dir = join('.cache', 'page-programs');
  const sources = pages.map((page) => ({ name: page.replace('#', '-'), place: page, examples: programsToCompile(page) }));
  const programs = writeProject(sources, { dir, givenNames: new Set(), address: '127.0.0.1:2379' });
  // Guards against a failure to find the programs.
  expect(programs.length).toBeGreaterThan(pages.length);
  compilerOutput = compilerErrors(dir, programs);
  return compilerOutput;
}

describe.concurrent.each(pages)('%s', (page) => {
  const all = expectationsOf(page);

  if (programsToCompile(page).length > 0) {
    test('compiles', () => {
      const others = pages.filter((other) => other !== page);
      const errors = compileOnce().split(/\n(?! )/);
      expect(errors.filter((error) => !others.some((other) => error.startsWith(`${other} `))).join('\n')).toBe('');
    });
  }

  // readme.test.ts runs the example of the README.
  if (page !== 'README.md' && !all.some(({ skips }) => skips?.includes('first example'))) {
    test('runs its first example as printed', (context) => checkFirstExample(page, all[0] ?? {}, context));
  }

  for (const expectation of all) {
    const { testedBy, servers = ['conclave-server'], languages } = expectation;
    if (testedBy !== undefined) {
      test(`is run by ${testedBy}`, () => expect(existsSync(testedBy)).toBe(true));
    } else if (programsOf(page, expectation).length > 0) {
      for (const target of testTargets().filter(({ name }) => servers.includes(name))) {
        test(`runs ${languages?.join() ?? 'its later examples'} on ${target.title}`, async (context) => {
          if (target.skip !== undefined) context.skip(target.skip);
          await checkPrograms(page, { ...expectation, target }, context);
        });
      }
    } else if (expectation.prints !== undefined) {
      test('has a program for its expected output', () => expect.fail('no block continues the first example: remove `prints`'));
    }
  }
});

test('finds the pages with examples', () => {
  expect(pages).toEqual(
    expect.arrayContaining(['README.md', 'packages/sdk/README.md', 'docs/guides/locks.md', 'docs/reference/server.md']),
  );
});

test('a page with independent sections has no example above them', () => {
  const counted = (page: string): number => partsOf(page).flatMap((part) => blocksOf(part)).length;
  expect(pagesWithExamples.filter((page) => counted(page) !== blocksOf(page).length)).toEqual([]);
});

test('expectations name only pages that begin a program', () => {
  expect(Object.keys(expectations).filter((page) => !pages.includes(page))).toEqual([]);
});

test('pages with `await using` link to the Node versions that support it', () => {
  const others = pagesWithExamples.filter((page) => page !== 'docs/guides/installing.md');
  const texts = others.map((page) => ({ page, text: readFileSync(page, 'utf8') }));
  const unexplained = texts.filter(({ text }) => text.includes('await using') && !text.includes('installing.md#await-using'));
  expect(unexplained.map(({ page }) => page)).toEqual([]);
  expect(readFileSync('docs/guides/installing.md', 'utf8')).toContain('\n## `await using`\n');
});

const fromEtcd3 = 'docs/guides/migrating.md#from-etcd3';

describe(fromEtcd3, () => {
  test('follows each example for etcd3 with one for Conclave', () => {
    const languages = readBlocks(fromEtcd3).map(({ language }) => language);
    expect(languages.join(' ')).toMatch(/^js ts( js ts)+$/);
  });

  test.for([
    { language: 'js', least: 18 },
    { language: 'ts', least: 18 },
    { language: 'ts bridge', least: 4 },
  ])('promises at least $least lines in $language', ({ language, least }) => {
    const program = programsOf(fromEtcd3, { languages: [language] }).join('\n');
    expect(commentsOf(program).length).toBeGreaterThanOrEqual(least);
  });
});
