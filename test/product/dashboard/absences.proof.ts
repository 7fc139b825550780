// Shows a service, a job, a group and an election that have died, and forgets them. Shows a lock whose holder may hang.
import { lead, lock, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { systemRuntime } from '@conclave/wire';
import { expect, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const name = '<b>cart';
const screens = { services: 'service', jobs: 'job', shards: 'shards', leaders: 'election' };

test('shows what has died, forgets it by keyboard, and offers that only to those who may write', async () => {
  await using browser = await launchBrowser();
  await using server = await startServer();
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  await (await schedule(client, name, '0 3 29 2 *', () => undefined)).close();
  const record = (state: string): string => JSON.stringify({ state, at: new Date(), application: 'shop', host: 'web-1', pid: 7 });
  for (const kind of Object.values(screens)) await client.put(`conclave/presence/1/${kind}/${name}/record`, record('running'));
  await client.put('conclave/presence/1/service/search/record', record('stopped'));

  await using readOnly = await serveDashboard(client, { readOnly: true });
  await using reader = await openTab(browser, readOnly.link);
  await show(reader.page, 'services');
  await reader.page.getByRole('row', { name: /search.*stopped/ }).waitFor();
  expect(await reader.page.getByRole('button', { name: /^Forget/ }).count()).toBe(0);
  await show(reader.page, 'apps?name=shop');
  for (const table of ['Instances', 'Jobs', 'Shards without a process'])
    await reader.page
      .getByRole('table', { name: table })
      .getByRole('row', { name: /<b>cart.*died/ })
      .waitFor();

  await using served = await serveDashboard(client, { readOnly: false });
  await using tab = await openTab(browser, served.link);
  const { page } = tab;
  for (const screen of Object.keys(screens)) {
    await show(page, screen);
    await page.getByRole('row', { name: /<b>cart.*died/ }).waitFor();
    if (screen === 'services') expect(await violationsOf(page)).toEqual([]);
    await show(page, `${screen}?name=${encodeURIComponent(name)}`);
    await page.getByText(/have died.*web-1/).waitFor();
    if (screen === 'jobs') {
      await page.getByText('no process', { exact: true }).waitFor();
      expect(await page.getByRole('button', { name: /^Run now/ }).count()).toBe(0);
    }
    await page.getByRole('button', { name: `Forget ${name}` }).press('Enter');
    await page.getByRole('dialog').getByRole('textbox').press('Enter');
    await page.getByText(`${name} was forgotten.`).waitFor();
  }
  const { changes } = await operations(client).changes.list({ recordedOnly: true });
  expect(changes.map(({ subject }) => subject)).toEqual([`election/${name}`, `shards/${name}`, name, `service/${name}`]);
  expect(tab.faults).toEqual([]);
});

test('leads from the overview to a lock for which a process has waited long', async () => {
  await using browser = await launchBrowser();
  await using server = await startServer();
  const tenMinutesAgo = { ...systemRuntime(), wall: () => Date.now() - 600_000 };
  const startOn = (host: string) =>
    connect({ endpoints: 'memory', transport: server.transport, runtime: tenMinutesAgo, identity: { host }, log: false });
  await using holder = await startOn('web-1');
  await lock(holder, name, { ttlSeconds: 600 });
  await using waiter = await startOn('web-2');
  lock(waiter, name, { ttlSeconds: 600 }).catch(() => undefined);

  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, served.link);
  const { page } = tab;
  await page.getByRole('heading', { name: 'No findings, but 1 long wait' }).waitFor();
  await page.getByRole('link', { name: `A process has waited for the lock ${name}` }).press('Enter');
  await page.getByRole('heading', { name, exact: true }).waitFor();
  await page.getByText('If the holder hangs').waitFor();
  expect(await violationsOf(page)).toEqual([]);
  expect(tab.faults).toEqual([]);
});

test('leads from the overview to an election that has lost a candidate, and names the process of its leader', async () => {
  await using browser = await launchBrowser();
  await using server = await startServer();
  await using client = await connect({
    endpoints: 'memory',
    transport: server.transport,
    identity: { application: 'shop', host: 'vm', pid: 7 },
  });
  void lead(client, name, { value: 'vm' }, ({ signal }) => new Promise((resolve) => signal.addEventListener('abort', () => resolve())));
  await using served = await serveDashboard(client, { readOnly: false });
  await using tab = await openTab(browser, served.link);
  const { page } = tab;
  await page.getByRole('heading', { name: 'All is well' }).waitFor();
  await client.put(`conclave/presence/1/election/${name}/ledger/starts/1-lead`, JSON.stringify({ at: new Date() }));
  await page.getByRole('heading', { name: 'No findings, but some processes have died' }).waitFor();
  await page.getByRole('link', { name: `The election ${name} has lost 1 of 2 candidates` }).click();
  await page.getByRole('button', { name: /^Depose/ }).click();
  await page.getByText('This ends the leadership of vm (shop on vm, pid 7).').waitFor();
  expect(tab.faults).toEqual([]);
});
