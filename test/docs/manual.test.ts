// Keeps the manual short and connected.
import { existsSync, readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { anchorsOf, indexPage, linksOf, pagesIn } from './markdown.ts';

/** Counts like `wc -w`, so code counts too. */
const wordsOf = (page: string): number => readFileSync(page, 'utf8').match(/\S+/g)?.length ?? 0;

test('the README has fewer than 950 words', () => {
  expect(wordsOf('README.md')).toBeLessThan(950);
});

test('no guide has more than 3,500 words', () => {
  const long = pagesIn('docs/guides').filter((page) => wordsOf(page) > 3_500);
  expect(long.map((page) => `${page} has ${wordsOf(page)} words: move rare details beside their code`)).toEqual([]);
});

test("every line of code fits the site's column of 100 characters", () => {
  const wide = ['README.md', ...pagesIn('docs'), ...pagesIn('examples')].flatMap((page) => {
    const blocks = readFileSync(page, 'utf8').match(/^ *```(?!mermaid)\w+\r?\n[\s\S]*?^ *```/gm) ?? [];
    return blocks.flatMap((block) => block.split(/\r?\n/)).flatMap((line) => (line.length > 100 ? `${page}: ${line}` : []));
  });
  expect(wide).toEqual([]);
});

test('the index lists every page of docs', () => {
  // The decisions have a list of their own, which the index names.
  const listed = [indexPage, 'docs/decisions/README.md'].flatMap((page) => linksOf(page).map(({ file }) => file));
  expect(pagesIn('docs').filter((page) => page !== indexPage && !listed.includes(page))).toEqual([]);
});

test('every relative link and anchor in the Markdown files resolves', () => {
  const links = pagesIn('.').flatMap((page) => linksOf(page).map((link) => ({ page, ...link })));
  // Guards against a failure to find the links.
  expect(links.length).toBeGreaterThan(300);
  const broken = links.filter(({ file, anchor }) => !existsSync(file) || (anchor !== undefined && !anchorsOf(file).includes(anchor)));
  expect(broken.map(({ page, file, anchor }) => `${page}: ${file}${anchor === undefined ? '' : `#${anchor}`}`)).toEqual([]);
});
