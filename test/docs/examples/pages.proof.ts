// Compiles and runs the examples of every page. `npm run examples -- guides/locks` selects one page.
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { blocksOf, readBlocks } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { expectations } from './expectations.ts';
import { compilerOf, filesOf, pagesOf, programsToCompile, runsOf } from './manual.ts';
import { commentsOf, programsOf } from './programs.ts';

const pagesWithExamples = filesOf('.');
const pages = pagesOf('.', expectations);
const names = pages.map(({ name }) => name);
const errorsOf = compilerOf(pages, join('.cache', 'page-programs'));

describe.concurrent.each(pages.map((page) => [page.name, page] as const))('%s', (name, page) => {
  if (programsToCompile(page).length > 0) test('compiles', () => expect(errorsOf(page)).toBe(''));

  for (const { title, check } of runsOf(page)) test(title, check);

  for (const expectation of page.expectations) {
    const { testedBy, prints } = expectation;
    if (testedBy !== undefined) {
      test(`is run by ${testedBy}`, () => expect(existsSync(testedBy)).toBe(true));
    } else if (prints !== undefined && programsOf(name, expectation).length === 0) {
      test('has a program for its expected output', () => expect.fail('no block continues the first example: remove `prints`'));
    }
  }
});

test('finds the pages with examples, and their programs', () => {
  expect(names).toEqual(
    expect.arrayContaining(['README.md', 'packages/sdk/README.md', 'docs/guides/locks.md', 'docs/reference/server.md']),
  );
  expect(pages.flatMap(programsToCompile).length).toBeGreaterThan(pages.length);
});

test('a page with independent sections has no example above them', () => {
  const counted = (file: string): number => names.filter((name) => name.split('#')[0] === file).flatMap((name) => blocksOf(name)).length;
  expect(pagesWithExamples.filter((file) => counted(file) !== blocksOf(file).length)).toEqual([]);
});

test('expectations name only pages that begin a program', () => {
  expect(Object.keys(expectations).filter((page) => !names.includes(page))).toEqual([]);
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
