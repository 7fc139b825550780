// Builds the site of `npm run docs`, and reads it as a browser does: from its files, without a network.
import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { inflateSync } from 'node:zlib';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { launchBrowser } from '../product/dashboard/browser.ts';
import { run } from '../release/package/program.ts';
import { pagesIn } from './markdown.ts';

const site = resolve('.cache', `site-${process.pid}`);

beforeAll(() => run('npm', ['run', 'docs', '--', site], { seconds: 600 }), 660_000);
afterAll(() => rmSync(site, { recursive: true, force: true }));

/** Returns the data that TypeDoc has compressed into a script. */
function dataOf<Data>(script: string): Data {
  const [, base64 = ''] = readFileSync(join(site, 'assets', script), 'utf8').split('"');
  return JSON.parse(inflateSync(Buffer.from(base64, 'base64')).toString());
}

const searchRows = (): readonly { name: string; url: string; parent?: string }[] => dataOf<{ rows: [] }>('search.js').rows;

interface NavigationEntry {
  readonly text: string;
  readonly path?: string;
  readonly children?: readonly NavigationEntry[];
}

const flat = (entries: readonly NavigationEntry[]): readonly NavigationEntry[] =>
  entries.flatMap((entry) => [entry, ...flat(entry.children ?? [])]);

test('every link and anchor of the site resolves', () => {
  const files = readdirSync(site, { recursive: true, encoding: 'utf8' }).filter((name) => /\.(html|svg)$/.test(name));
  const texts = new Map(files.map((name) => [join(site, name), readFileSync(join(site, name), 'utf8')]));
  const links = [...texts].flatMap(([from, text]) =>
    [...text.matchAll(/<[a-z]+ (?:[^<>]* )?(?:href|src)="([^"]*)"/g)].map(([, target = '']) => ({ from, target })),
  );
  const byScript = [...searchRows().map(({ url }) => url), ...flat(dataOf('navigation.js')).flatMap(({ path }) => path ?? [])];
  links.push(...byScript.map((target) => ({ from: join(site, 'index.html'), target })));
  expect(links.length).toBeGreaterThan(10_000);

  const broken = links.filter(({ from, target }) => {
    const url = new URL(target, pathToFileURL(from));
    if (url.protocol !== 'file:') return false;
    // A browser shows no index.html for a folder on disk, and no Markdown as a page.
    const file = fileURLToPath(url);
    if (!file.startsWith(site) || /(\/|\.md)$/.test(file) || !(texts.has(file) || existsSync(file))) return true;
    return url.hash !== '' && !texts.get(file)?.includes(` id="${decodeURIComponent(url.hash.slice(1))}"`);
  });
  expect([...new Set(broken.map(({ from, target }) => `${from.slice(site.length)}: ${target}`))]).toEqual([]);
});

test('the navigation has every guide and reference page, and the entry points under their import names', () => {
  const entries = flat(dataOf('navigation.js'));
  const pages = ['docs/guides', 'docs/reference'].flatMap(pagesIn).map((page) => page.replace(/md$/, 'html'));
  expect(entries.map(({ path }) => path)).toEqual(expect.arrayContaining(pages));
  const modules = entries.filter(({ path }) => path?.startsWith('modules/')).map(({ text }) => text.replace('@conclave/', ''));
  expect(modules).toEqual(
    expect.arrayContaining(['sdk', 'sdk/opentelemetry', 'recipes', 'recipes/kit', 'frameworks/nestjs', 'dashboard', 'server', 'testing']),
  );
  expect(modules.filter((name) => /^(wire|raft|protocol|testkit|cli|testing\/simulation)/.test(name))).toEqual([]);
});

test('the helpers of our own packages are not in the site', () => {
  const names = new Set(searchRows().map(({ name }) => name));
  const helpers = ['KnownOptions', 'withCaller', 'onAbort', 'Gate', 'waitUntil', 'putIdle', 'takeIdle', 'MemoryBackend', 'encodePacket'];
  expect(['tryLock', ...helpers].filter((name) => names.has(name))).toEqual(['tryLock']);
  const references = [...new Set(searchRows().map(({ url }) => url.split('#')[0] ?? ''))].filter((url) => !url.startsWith('docs/'));
  expect(references.filter((url) => readFileSync(join(site, url), 'utf8').includes('For packages built on this client'))).toEqual([]);
});

test('the search finds a word of a guide, a symbol, and a word of a doc comment', async () => {
  await using browser = await launchBrowser();
  const page = await browser.newPage();
  await page.goto(pathToFileURL(join(site, 'index.html')).href);
  await page.locator('#tsd-search-trigger').click();
  for (const [word, address] of [
    ['stocktaking', 'docs/guides/tutorial.html'],
    ['tryLock', 'recipes.tryLock.html'],
    ['setGlobalDispatcher', 'undici.toServices.html'],
  ] as const) {
    // The page loads its index in the background, and searches only on input.
    await expect
      .poll(
        async () => {
          await page.locator('#tsd-search-input').fill(word);
          return await page.locator(`#tsd-search-results a[href$="${address}"]`).count();
        },
        { timeout: 60_000, interval: 500, message: word },
      )
      .toBe(1);
  }
});
