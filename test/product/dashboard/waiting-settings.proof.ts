// Shows and changes settings while processes refuse one.
import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import type { Locator, Page } from 'playwright-core';
import { afterAll, afterEach, expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const browser = await launchBrowser();
const server = await startServer();
const client = await connect({ endpoints: 'memory', transport: server.transport, log: false });
const ops = operations(client, { by: 'grace' });
const served = await serveDashboard(client);
const { page, faults } = await openTab(browser, `${served.link}#/settings`);
const dialog = page.getByRole('dialog');
const schema = z.object({
  limit: z
    .number()
    .refine((limit) => limit !== 13, '<b>unlucky</b>')
    .default(10),
  banner: z.string().default('hello'),
  password: z.string().optional(),
});

afterEach(() => expect(faults.splice(0)).toEqual([]));
afterAll(async () => {
  await browser.close();
  await served[Symbol.asyncDispose]();
  await client.close();
  await server.close();
});

const see = (within: Page | Locator, text: string | RegExp): Promise<void> => within.getByText(text).first().waitFor();
const row = (path: string): Locator => page.getByRole('table', { name: 'Settings' }).getByRole('row').filter({ hasText: path });
const button = (name: string, within: Page | Locator = page): Locator => within.getByRole('button', { name, exact: true });

/** Starts two processes of `cart` that use the limit 50 of a layer, and refuse its change to 13. */
async function refuseIn(environment: string, layer: 'service' | 'environment' = 'service') {
  const target = { layer, environment, service: 'cart' };
  for (const [path, value] of Object.entries({ limit: 50, banner: 'sale', password: 'hunter2' }))
    await ops.config.set(target, path, value, { force: true });
  const fleet = await Promise.all([1, 2].map(() => config(client, 'cart', { schema, environment, report: true })));
  onTestFinished(async () => void (await Promise.all(fleet.map((one) => one.close()))));
  await eventually('the copy is saved', async () => (await client.list(prefix(`conclave/last-good/1/${environment}/`))).count === 1);
  await eventually('the store has the reports', () => fleet.every(({ state }) => state.isReported));
  await ops.config.set(target, 'limit', 13);
  await ops.config.wait(target);
  return { target, fleet };
}

test.each([
  ['service', 'one', 'service=cart'],
  ['environment', 'two', 'layer=environment'],
] as const)('the page of the layer %s shows the values in use, and the setting that holds them up', async (layer, environment, query) => {
  const { target } = await refuseIn(environment, layer);
  await expect(ops.config.unset(target, 'banner')).rejects.toMatchObject({ code: 'not-accepted' });
  await expect(ops.config.set(target, 'password', 'hunter3')).rejects.toMatchObject({ code: 'not-accepted' });
  await show(page, `settings?${query}&environment=${environment}`);
  await see(row('limit'), /50 in 2 processes.*refused the change to 13/);
  await see(row('banner'), /"sale" in 2 processes.*waits its removal/);
  await see(row('password'), /secret in 2 processes.*waits its change/);
  const notice = page.locator('.notice', { hasText: 'All changes wait' });
  await see(notice, `limit, in 2 of 2 processes of cart in ${environment}: <b>unlucky</b>`);
  expect(await page.content()).not.toContain('hunter');
  for (const width of [390, 1_280]) {
    await page.setViewportSize({ width, height: 800 });
    expect(await violationsOf(page)).toEqual([]);
  }
  await notice.getByRole('link', { name: 'limit' }).click();
  await see(page.getByRole('region', { name: 'Value in use' }), '50 in 2 processes');
  expect(await page.getByText('wins', { exact: true }).count()).toBe(0);
  await ops.config.set(target, 'limit', 60);
  await page.getByText('wins', { exact: true }).waitFor();
  expect(await notice.count()).toBe(0);
});

test('a change that waits closes its dialog, and says that it is stored', async () => {
  const { fleet } = await refuseIn('three');
  const toast = page.locator('.toast');
  await show(page, 'settings?service=cart&environment=three');
  await button('Edit banner').click();
  await dialog.getByRole('textbox', { name: 'Value' }).fill('later');
  await button('Save', dialog).click();
  await see(toast, /The change is stored as revision \d+, but waits.*limit: <b>unlucky<\/b>/);
  expect(await dialog.count()).toBe(0);
  await see(row('banner'), 'the change to "later"');
  await button('Undo', toast).click();
  await see(row('banner'), /^"sale"$/);
  await see(toast, 'but waits');
  await show(page, 'settings?service=cart&environment=three&path=banner');
  await button('Remove from the layer service').click();
  await button('Remove', dialog).click();
  await dialog.waitFor({ state: 'detached' });
  await see(toast, 'but waits');
  await ops.config.set({ service: 'cart', environment: 'three' }, 'limit', 60);
  expect(fleet.map(({ value }) => value.banner)).toEqual(['hello', 'hello']);
});
