// Without a local command of that name, npx runs a package of the registry, and our names there are not ours.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { listFolder } from '@conclave/testkit';
import { expect, test } from 'vitest';

const { bin, devDependencies } = JSON.parse(readFileSync('package.json', 'utf8'));
const pages = ['docs', 'deploy', 'examples', 'packages']
  .flatMap((folder) => listFolder(folder, { recursive: true }).map((name) => join(folder, name)))
  .concat(listFolder('.'))
  .filter((path) => path.endsWith('.md') && !/node_modules|\.cache/.test(path));

/** Returns the commands of a page that a registry could answer. */
function lookupsOf(text: string): readonly string[] {
  const runs = [...text.matchAll(/\b(?:npx|npm exec|bunx|pnpx|(?:pnpm|yarn) dlx)((?: -[\w=-]+)*) ([@\w][^\s`]*)/g)].filter((match) => {
    const [whole, , name = ''] = match;
    if (!whole.startsWith('npx')) return true;
    // Pages for contributors run the tools of the clone.
    if (Object.hasOwn(devDependencies, name)) return false;
    const isPlaced = /\bin (a|the) clone\b|npm install (--\S+ )?\S*\/conclave|README\.md#install\)/i.test(text.slice(0, match.index));
    return !(Object.hasOwn(bin, name) && isPlaced);
  });
  const installs = text.matchAll(
    /\b(?:npm (?:install|i)|(?:pnpm|yarn) add)(?: [^\s`]+)*? (?:@conclave\/(?!\w+@link:)|conclave(?![\w-]*-\d|@<source>))[^\s`]*/g,
  );
  return [...runs, ...installs].map(([whole]) => whole);
}

test('no page runs or installs one of our names from a registry', () => {
  expect(pages).toEqual(expect.arrayContaining(['README.md', join('docs/guides/installing.md'), join('packages/server/README.md')]));
  expect(pages.flatMap((page) => lookupsOf(readFileSync(page, 'utf8')).map((command) => `${page}: ${command}`))).toEqual([]);
});

test.each([
  'npx conclave dev',
  'In a clone, run npx @conclave/cli',
  'In a clone, run npx conclave@latest dev',
  'In a clone, run pnpm dlx conclave',
  'npm install --global conclave',
  'yarn add zod @conclave/sdk',
  'yarn add conclave@$SOURCE',
  'pnpm add conclave@<source> @conclave/sdk',
])('takes "%s" for a look-up', (text) => expect(lookupsOf(text)).toHaveLength(1));
