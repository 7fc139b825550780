// Looks at the charts and the overview in a browser, before and during an outage.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

test('draws a chart in both themes, has its figures and changes as text, and shows old findings and nothing green in an outage', async () => {
  await using browser = await launchBrowser();
  await using server = await launchServer();
  await using client = await connect(server.address, { log: false });
  await operations(client).counters.set('<b>visits</b>', 5, { by: 'ada' });
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, `${served.link}#/cluster`, 400);
  const { page } = tab;
  await page.getByRole('img', { name: /^Entries behind the leader: lowest 0, highest 0 at/ }).waitFor();
  for (const [colorScheme, colour] of [
    ['light', '91,103,224'],
    ['dark', '125,136,245'],
  ] as const) {
    await page.emulateMedia({ colorScheme });
    const hasLine = `(() => {
      const canvas = document.querySelector('[aria-label="Size on disk in the last hour"] canvas');
      if (!canvas?.width) return false;
      const copy = new OffscreenCanvas(canvas.width, canvas.height).getContext('2d');
      copy.drawImage(canvas, 0, 0);
      return copy.getImageData(0, 0, canvas.width, canvas.height).data.join().includes('${colour},255');
    })()`;
    await expect.poll(() => page.evaluate(hasLine), { timeout: 60_000 }).toBe(true);
  }
  await page.getByText('Figures and changes as a table').press('Enter');
  await page.getByRole('table', { name: 'Highest figures of each period' }).getByText('set: counter <b>visits</b>, by ada').waitFor();
  expect(await violationsOf(page)).toEqual([]);

  await client.put('conclave/presence/1/service/search/record', JSON.stringify({ state: 'running', at: new Date() }));
  await show(page, 'overview');
  await page.getByRole('region', { name: 'What to do' }).getByText('service search have died').waitFor();
  await page.locator('main .areas .good').first().waitFor();
  await server.stop();
  await page.getByRole('heading', { name: 'The store is down' }).waitFor();
  await page.getByRole('region', { name: 'Last known findings' }).getByText('service search have died').waitFor();
  expect(await page.locator('main .good').count()).toBe(0);
  expect(tab.faults).toEqual([]);
});

test('a process ends by itself although its dashboard is sampling', async () => {
  await using server = await launchServer();
  const program = `
    import { dashboard } from '@conclave/dashboard';
    import { connect } from '@conclave/sdk';
    const board = dashboard(await connect('${server.address}'), { authorize: () => ({ name: 'prometheus' }) });
    console.log(await (await board.fetch(new Request('http://localhost/?route=metrics'))).text());`;
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '--eval', program], { timeout: 60_000 });
  expect(stdout).toContain('conclave_store_up 1');
});
