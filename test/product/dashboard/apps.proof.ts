// Goes from the list of applications to the cause of a fault, with hostile names and with secrets.
import { campaign, config, lock, register, schedule } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import { afterAll, expect, test } from 'vitest';
import { z } from 'zod';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const markup = `"'><img src=x onerror=alert(1)><b id=injected>&amp;#?%`;
const secretUrl = 'postgres://shop:hunter2@db/shop';

const browser = await launchBrowser();
const server = await startServer();
const clients: Client[] = [];
afterAll(async () => {
  await browser.close();
  await Promise.all(clients.map((client) => client.close()));
  await server.close();
});

async function start(application: string, host: string, version?: string): Promise<Client> {
  const client = await connect({ endpoints: 'memory', transport: server.transport, identity: { application, host, version }, log: false });
  clients.push(client);
  return client;
}

const admin = await start('admin', 'laptop');
const ops = operations(admin, { by: 'ada' });
const lasting = { ttlSeconds: 600 };
const own = await start(markup, markup, markup);
await register(await start('cart', 'web-1', '1.4.2'), 'cart', { address: 'web-1:80', drainMs: 0, ...lasting });
await register(own, markup, { id: markup, address: secretUrl, zone: markup, drainMs: 0, ...lasting });
await lock(own, markup, lasting);
await campaign(own, `${markup}!`, { value: markup, ...lasting });
await (await queue(own, markup)).consume(lasting, () => undefined);
await config(own, markup, { schema: z.looseObject({}), report: true });
await schedule(own, markup, '0 3 * * *', () => Promise.reject(new Error(`no answer from ${secretUrl}`)));
await ops.config.set(markup, 'db.password', 'hunter2', { reason: markup, force: true });
await ops.jobs.run(markup);
await eventually('the job has failed', async () => (await ops.jobs.get(markup)).job.isFailing);

test('leads by keyboard from the list to an application and its lock, with text as text and without secrets', async () => {
  await using served = await serveDashboard(admin);
  await using tab = await openTab(browser, `${served.link}#/apps`);
  const { page } = tab;
  const rows = page.getByRole('table', { name: 'Applications' }).getByRole('row');
  await rows.filter({ hasText: /^cart.*Healthy.*1\.4\.2/ }).waitFor();
  expect(await rows.nth(1).textContent()).toContain(`${markup}WarningThe job`);
  expect(await violationsOf(page)).toEqual([]);

  await page.getByRole('searchbox', { name: 'Filter by name' }).focus();
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { level: 1, name: markup }).waitFor();
  for (const name of ['What to do', 'Instances', 'Processes', 'Locks and leaderships', 'Jobs', 'Queues', 'Settings', 'Latest changes'])
    await page.getByRole('region', { name, exact: true }).getByText(markup).first().waitFor();
  await page.getByText('secret, not shown').waitFor();
  expect(await page.content()).not.toContain('hunter2');
  expect(await page.locator('main img, main b, #injected').count()).toBe(0);
  await page.setViewportSize({ width: 400, height: 800 });
  expect(await violationsOf(page)).toEqual([]);

  await page.getByRole('region', { name: 'Locks and leaderships' }).getByRole('link').first().press('Enter');
  await page.getByRole('button', { name: 'Release' }).waitFor();
  expect(tab.faults).toEqual([]);
});

test('shows the interval of a job and its next time, without a time zone', async () => {
  await using _job = await schedule(admin, 'sync', { intervalMs: 90 * 60_000 }, () => undefined);
  await using served = await serveDashboard(admin);
  await using tab = await openTab(browser, `${served.link}#/jobs`);
  const row = tab.page.getByRole('row').filter({ has: tab.page.getByRole('cell', { name: 'every 90 minutes', exact: true }) });
  await row.locator('time').first().waitFor();
  expect(tab.faults).toEqual([]);
});

test('follows a fault as it begins, offers no undo when read-only, and says that a name is unknown', async () => {
  await using served = await serveDashboard(admin, { readOnly: true });
  await using tab = await openTab(browser, `${served.link}#/apps?name=cart`);
  const { page } = tab;
  await page.getByText('No recent change concerns this application.').waitFor();
  await ops.services.weight('cart', 'web-1:80', 0, { reason: 'by mistake' });
  await page.getByRole('main').getByText('Critical', { exact: true }).first().waitFor();
  await page.getByRole('region', { name: 'Latest changes' }).getByText('by mistake').waitFor();
  expect(await page.getByRole('button', { name: /^Undo/ }).count()).toBe(0);
  await show(page, 'apps?name=nothing');
  await page.getByText('The store shows nothing of this application.').waitFor();
  expect(tab.faults).toEqual([]);
});

test('links the page of a service to its applications, also to one that is named after another service', async () => {
  const script = await start('main.js', 'web-2');
  for (const service of ['orders', 'refunds']) await register(script, service, { address: 'web-2:80', drainMs: 0, ...lasting });
  await register(await start('billing', 'web-3'), 'refunds', { address: 'web-3:80', drainMs: 0, ...lasting });
  await using served = await serveDashboard(admin);
  await using tab = await openTab(browser, `${served.link}#/services?name=refunds`);
  const links = tab.page.getByRole('main').getByRole('link', { name: /^App / });
  await links.first().waitFor();
  expect(await links.allTextContents()).toEqual(['App billing', 'App orders']);
  await links.last().click();
  await tab.page.getByRole('table', { name: 'Processes' }).getByText('web-2').waitFor();
});

test('keeps the jobs, settings, queues and locks of a process when an application is filtered by its host or version', async () => {
  const first = await start('mailer', 'mail-1', '2.0.0');
  await schedule(first, 'digest', '0 3 * * *', () => undefined);
  await config(first, 'smtp', { schema: z.looseObject({}), report: true });
  await lock(first, 'outbox', lasting);
  await (await queue(first, 'letters')).consume(lasting, () => undefined);
  await (await queue(await start('mailer', 'mail-2', '2.1.0'), 'parcels')).consume(lasting, () => undefined);
  await using served = await serveDashboard(admin);
  for (const filter of ['mail-1', '2.0.0']) {
    await using tab = await openTab(browser, `${served.link}#/apps?name=mailer&q=${filter}`);
    const link = (name: string) => tab.page.getByRole('main').getByRole('link', { name, exact: true });
    for (const name of ['digest', 'smtp', 'letters', 'outbox']) await link(name).waitFor();
    expect(await link('parcels').count()).toBe(0);
  }
});
