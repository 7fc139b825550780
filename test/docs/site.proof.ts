// Builds the site of `npm run docs`, and reads it in a browser that reaches only loopback.
import { once } from 'node:events';
import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { join, resolve } from 'node:path';
import express from 'express';
import type { Browser, Locator, Page } from 'playwright-core';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { launchBrowser } from '../product/dashboard/browser.ts';
import { run } from '../release/package/program.ts';
import { pagesIn } from './markdown.ts';

const site = resolve('.cache', `site-${process.pid}`);
const server = express().use(express.static(site)).listen(0, '127.0.0.1');
const listening = once(server, 'listening');
const manual = ['docs/guides', 'docs/reference'].flatMap(pagesIn);
const patiently = { timeout: 60_000, interval: 200 };
let browser: Browser;

beforeAll(async () => {
  await run('npm', ['run', 'docs', '--', site]);
  await listening;
  browser = await launchBrowser();
}, 960_000);
afterAll(async () => {
  await browser?.close();
  server.close().closeAllConnections();
  rmSync(site, { recursive: true, force: true });
});

const htmlOf = (page: string): string => page.replace(/md$/, 'html');
const read = (name: string): string => readFileSync(join(site, name), 'utf8');
const addressOf = (page: string): string => `http://127.0.0.1:${(server.address() as AddressInfo).port}/${htmlOf(page)}`;

async function openTab(width: number): Promise<Page> {
  const tab = await browser.newPage({ viewport: { width, height: 800 } });
  onTestFinished(() => tab.close());
  return tab;
}

/** Tells whether the whole element is within the window. */
async function isOnScreen(element: Locator): Promise<boolean> {
  const box = await element.boundingBox();
  const { width, height } = element.page().viewportSize()!;
  return box !== null && box.x >= 0 && box.y >= 0 && box.x + box.width <= width && box.y + box.height <= height;
}

test('every link and anchor of the site resolves', () => {
  const files = readdirSync(site, { recursive: true, encoding: 'utf8' }).filter((name) => name.endsWith('.html'));
  const texts = new Map(files.map((name) => [`/${name}`, read(name)]));
  const links = [...texts].flatMap(([from, text]) =>
    [...text.matchAll(/<[a-z]+ (?:[^<>]* )?(?:href|src)="([^"]*)"/g)].map(([, target = '']) => ({ from, target })),
  );
  expect(links.length).toBeGreaterThan(10_000);

  const broken = links.filter(({ from, target }) => {
    const { host, pathname, hash } = new URL(target, `http://site${from}`);
    if (host !== 'site') return false;
    const file = pathname.replace(/\/$/, '/index.html');
    if (!texts.has(file)) return !existsSync(join(site, file));
    return hash !== '' && !texts.get(file)?.includes(` id="${decodeURIComponent(hash.slice(1))}"`);
  });
  expect([...new Set(broken.map(({ from, target }) => `${from}: ${target}`))]).toEqual([]);
});

test('the sidebar has every guide and reference page, and the entry points that users import', () => {
  const sidebar = /<aside class="VPSidebar".*?<\/aside>/s.exec(read('docs/README.html'))?.[0] ?? '';
  const links = [...sidebar.matchAll(/href="\/([^"]+)"/g)].map(([, link = '']) => link);
  expect(links).toEqual(expect.arrayContaining(manual.map(htmlOf)));
  const modules = links.flatMap((link) => /^api\/(.*)\.html$/.exec(link)?.[1] ?? []);
  expect(modules).toEqual(
    expect.arrayContaining(['sdk', 'sdk.opentelemetry', 'recipes', 'recipes.kit', 'frameworks.nestjs', 'dashboard', 'server', 'testing']),
  );
  expect(modules.filter((name) => /^(wire|raft|protocol|testkit|cli|testing\.simulation)|internal/.test(name))).toEqual([]);
});

test('the helpers of our own packages are not in the site', () => {
  const api = readdirSync(join(site, 'api'))
    .map((name) => read(`api/${name}`))
    .join();
  const helpers = ['KnownOptions', 'withCaller', 'onAbort', 'Gate', 'waitUntil', 'putIdle', 'takeIdle', 'MemoryBackend', 'encodePacket'];
  expect(['tryLock', ...helpers].filter((name) => api.includes(` id="${name.toLowerCase()}"`))).toEqual(['tryLock']);
  expect(api.includes('For packages built on this client')).toBe(false);
});

test('the search finds sections by a word, an error code, a symbol, and a word of a doc comment', async () => {
  const tab = await openTab(1_280);
  await tab.goto(addressOf('index.md'));
  // The button works only once Vue has taken over the page.
  await tab.waitForFunction("document.querySelector('#app').__vue_app__ !== undefined", undefined, { timeout: patiently.timeout });
  await tab.getByRole('button', { name: 'Search' }).click();
  for (const [word, address] of [
    ['stocktaking', '/docs/guides/tutorial.html#'],
    ['retry', '/docs/guides/connections.html#retry'],
    ['lock-lost', '/docs/reference/errors.html#'],
    ['tryLock', '/api/recipes.html#trylock'],
    ['setGlobalDispatcher', '/api/recipes.undici.html#toservices'],
  ] as const) {
    await tab.locator('#localsearch-input').fill(word);
    await expect.poll(() => tab.locator(`a.result[href^="${address}"]`).count(), { ...patiently, message: word }).toBeGreaterThan(0);
  }
});

test('every diagram is drawn, and no page with one is wider than a phone', async () => {
  const tab = await openTab(400);
  const counts = [...manual, 'ARCHITECTURE.md'].map((page) => [page, readFileSync(page, 'utf8').split('```mermaid').length - 1] as const);
  const drawn = counts.filter(([, count]) => count > 0);
  expect(drawn.length).toBeGreaterThan(1);
  for (const [page, count] of drawn) {
    await tab.goto(addressOf(page));
    await expect.poll(() => tab.locator('.diagram > svg').count(), { ...patiently, message: page }).toBe(count);
    expect(await tab.evaluate('document.documentElement.scrollWidth'), page).toBe(400);
  }
});

test.for([390, 1_280, 1_440, 1_600])('the landing page leads to the tutorial, and fits a window of %i px', async (width) => {
  const tab = await openTab(width);
  await tab.goto(addressOf('index.md'));
  expect(await tab.locator('.VPHero a').first().getAttribute('href')).toBe('/docs/guides/tutorial.html');
  expect(await tab.evaluate('document.documentElement.scrollWidth')).toBe(width);
});

test.for([1_280, 1_440, 1_600])("the first screen shows the README's first program whole in a window of %i px", async (width) => {
  const tab = await openTab(width);
  await tab.goto(addressOf('index.md'));
  const block = tab.locator('.VPHome pre');
  expect(await block.textContent()).toBe(/^```ts\n(.*?)\n```/ms.exec(readFileSync('README.md', 'utf8'))?.[1]);
  expect(await isOnScreen(block)).toBe(true);
  expect(await block.evaluate(({ scrollWidth, clientWidth }) => scrollWidth - clientWidth)).toBe(0);
});

test.for([390, 1_280, 1_440, 1_600])("the first screen shows the dashboard's logo in a window of %i px, light and dark", async (width) => {
  const circlesOf = (text = ''): string[] => text.match(/<circle [^>]*>/g) ?? [];
  const circles = circlesOf(readFileSync('packages/dashboard/page/parts.tsx', 'utf8').split('function Logo(')[1]);
  expect(circles).not.toEqual([]);
  const tab = await openTab(width);
  for (const colorScheme of ['light', 'dark'] as const) {
    await tab.emulateMedia({ colorScheme });
    await tab.goto(addressOf('index.md'));
    const logo = tab.locator('img.logo:visible');
    expect(await logo.getAttribute('src')).toBe(`/logo-${colorScheme}.svg`);
    expect(circlesOf(read(`logo-${colorScheme}.svg`))).toEqual(circles);
    expect(await logo.evaluate(({ naturalWidth }) => naturalWidth)).toBeGreaterThan(0);
    expect(await isOnScreen(logo)).toBe(true);
  }
});

test.for([390, 1_280, 1_440, 1_519, 1_520, 1_600])('"On this page" leads to a section in a window of %i px', async (width) => {
  const tab = await openTab(width);
  await tab.goto(addressOf('docs/guides/connections.md'));
  const title = tab.getByText('On this page').filter({ visible: true });
  await expect.poll(() => title.count(), patiently).toBe(1);
  expect(await isOnScreen(title)).toBe(true);
  // Opens the outline where it is a menu.
  await title.click();
  await tab.locator('.outline-link:visible', { hasText: 'Retry, circuit breaker' }).click();
  await expect.poll(() => isOnScreen(tab.locator('h2', { hasText: 'Retry, circuit breaker' })), patiently).toBe(true);
  expect(await isOnScreen(title)).toBe(true);
});

test.for([1_280, 1_440])("the sidebar is whole in a window of %i px, and opens only a newcomer's pages", async (width) => {
  const tab = await openTab(width);
  await tab.goto(addressOf('docs/guides/tutorial.md'));
  expect((await tab.locator('.VPSidebar').boundingBox())?.width).toBeGreaterThanOrEqual(272);
  expect(await tab.locator('.VPSidebar .VPLink:visible').count()).toBeLessThanOrEqual(15);
});

test.for([1_280, 1_520])('the column fits 100 characters of code in a window of %i px', async (width) => {
  const tab = await openTab(width);
  await tab.goto(addressOf('docs/guides/locks.md'));
  const overflow = await tab.evaluate(`(() => {
    const block = document.querySelector('.vp-doc pre');
    block.firstElementChild.textContent = 'x'.repeat(100);
    return block.scrollWidth - block.clientWidth;
  })()`);
  expect(overflow).toBe(0);
});
