// Checks what the page shows of secrets, and of flags whose names only sound like one.
import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import type { Locator, Page } from 'playwright-core';
import { afterAll, afterEach, expect, test } from 'vitest';
import { z } from 'zod';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const browser = await launchBrowser();
const server = await startServer();
const client = await connect({ endpoints: 'memory', transport: server.transport, log: false });
const ops = operations(client, { by: 'grace' });
const served = await serveDashboard(client);
const { page, faults } = await openTab(browser, `${served.link}#/settings`);
const dialog = page.getByRole('dialog');
const schema = z
  .object({
    login: z.string(),
    banner: z.string(),
    zone: z.string().regex(/^z\d$/),
    partner: z.string().refine((value) => value === 'acme', { error: ({ input }) => `${input} is unknown` }),
  })
  .partial();
const settings = await config(client, 'cart', { schema, report: true, secret: ['login'] });
const cart = 'settings?service=cart&environment=default';

afterEach(() => expect(faults.splice(0)).toEqual([]));
afterAll(async () => {
  await browser.close();
  await served[Symbol.asyncDispose]();
  await client.close();
  await server.close();
});

const see = (within: Page | Locator, text: string | RegExp): Promise<void> => within.getByText(text).first().waitFor();
const button = (name: string, within: Page | Locator = page): Locator => within.getByRole('button', { name, exact: true });

async function add(path: string, value: string): Promise<void> {
  await show(page, cart);
  await button('Add a setting').click();
  await dialog.getByLabel('Name').fill(path);
  await dialog.getByRole('textbox', { name: /^Value/ }).fill(value);
}

async function leaveBy(name: string): Promise<void> {
  await button(name, dialog).click();
  await dialog.waitFor({ state: 'detached' });
}

test('"Add a setting" shows the difference of a plain value', async () => {
  await add('banner', 'welcome');
  await see(dialog, 'accept this');
  expect(await dialog.innerText()).toContain('welcome');
  await leaveBy('Cancel');
});

test('"Add a setting" never prints a declared secret', async () => {
  await add('login', 'hunter2');
  expect(await dialog.innerText()).not.toContain('hunter2');
  await see(dialog, 'accept this');
  expect(await dialog.innerText()).not.toContain('hunter2');
  expect(await dialog.locator('.secret').count()).toBe(1);
  await leaveBy('Save');
  await expect.poll(() => settings.value.login).toBe('hunter2');
});

test('a secret is saved as empty only on purpose', async () => {
  await show(page, `${cart}&path=login`);
  await page.getByRole('button', { name: /^Edit/ }).click();
  await see(dialog, 'an empty field changes nothing');
  expect(await button('Save', dialog).isDisabled()).toBe(true);
  await dialog.getByLabel('Set it to an empty text').check();
  expect(await violationsOf(page)).toEqual([]);
  await leaveBy('Save');
  await expect.poll(() => settings.value.login).toBe('');
});

test('marks a listed setting as secret, and keeps its value', async () => {
  await ops.config.set('mailer', 'signing', 'hunter4');
  await show(page, 'settings?service=mailer');
  await button('Edit signing').click();
  await dialog.getByLabel('Secret:').check();
  await leaveBy('Save');
  await see(page.getByRole('table', { name: 'Settings' }), 'secret');
  await expect.poll(() => page.content(), { timeout: 60_000 }).not.toContain('hunter4');
  expect((await ops.config.why('mailer', 'signing', { reveal: true })).value).toBe('hunter4');
  await button('Edit signing').click();
  expect(await dialog.getByLabel('Secret:').count()).toBe(0);
  await leaveBy('Cancel');
});

test('a refusal names the pattern', async () => {
  await add('zone', 'north');
  await see(dialog, 'does not match the pattern /^z\\d$/');
  await leaveBy('Cancel');
});

test('the refusal of a value with "Secret" ticked does not quote it', async () => {
  await add('partner', 'hunter3');
  await dialog.getByLabel('Secret:').check();
  await leaveBy('Save');
  await see(page, 'it may reveal a secret');
  expect(await page.content()).not.toContain('hunter3');
});

test('shows the change of a boolean flag with "password" in its name, and its undo', async () => {
  await ops.flags.set('shop', 'new-password-form', false);
  await ops.flags.set('shop', 'new-password-form', true);
  await show(page, 'flags?project=shop&name=new-password-form');
  await see(page, 'false → true');
  await page.getByRole('button', { name: /^Undo/ }).first().click();
  await see(dialog, 'true → false');
  expect(await page.content()).not.toContain('secret, not shown');
  await leaveBy('Cancel');
});
