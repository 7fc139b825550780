// `npm run screenshots`: takes the picture of the README from the demo, and one of every screen, in light and dark, for a review.
import { mkdirSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { launchBrowser, openTab, screens, show, startCommand } from '../test/dashboard/browser.ts';

const folder = '.cache/screenshots';
mkdirSync(folder, { recursive: true });
await using dev = await startCommand('dev', '--demo', '--members', '3', '--store-port', '0', '--by', 'ada');
await using browser = await launchBrowser();
const { page } = await openTab(browser, dev.dashboard);
console.log('The demo runs for a minute, so that timelines and charts have something to show.');
await sleep(60_000);

for (const [colorScheme, width] of [
  ['light', 1_280],
  ['dark', 1_280],
  ['light', 360],
] as const) {
  await page.emulateMedia({ colorScheme });
  await page.setViewportSize({ width, height: 800 });
  for (const screen of screens) {
    await show(page, screen);
    await page.screenshot({ path: `${folder}/${screen}-${colorScheme}-${width}.png`, fullPage: true });
  }
}

const sharp = await browser.newPage({ viewport: { width: 1_280, height: 640 }, deviceScaleFactor: 1.25 });
await sharp.goto(dev.dashboard);
await show(sharp, 'locks');
await sharp.getByRole('img', { name: 'finding' }).first().waitFor();
await sharp.screenshot({ path: 'docs/dashboard.png' });
console.log(`Written: docs/dashboard.png, and all screens in ${folder}`);
