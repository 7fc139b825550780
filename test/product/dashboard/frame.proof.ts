// Uses the frame around the screens: the menu, the search, the name of the store, and the page in an outage.
import { lock, register, rollout } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import { afterAll, expect, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const markup = '<img src=x onerror=alert(1)>';
const [browser, server] = await Promise.all([launchBrowser(), launchServer()]);
const client = await connect(server.address, { log: false, deadlineMs: 5_000, identity: { application: 'billing' } });
const ops = operations(client);
await lock(client, 'accounts/42', { ttlSeconds: 600 });
await register(client, 'mailer', { address: '10.0.0.7:25', ttlSeconds: 600 });
await (await queue(client, 'mail')).add('hello');
await ops.flags.set('shop', markup, rollout({ percent: 5 }));
await ops.config.set('cart', 'http.timeoutMs', 500, { force: true });
const served = await serveDashboard(client, { name: `production ${markup}` });
const { page, faults } = await openTab(browser, served.link);
const menu = page.getByRole('navigation', { name: 'Screens' });
const dialog = page.getByRole('dialog');
const heading = (name: string): Promise<void> => page.getByRole('heading', { name, level: 1, exact: true }).waitFor();

afterAll(async () => {
  await Promise.all([browser.close(), served[Symbol.asyncDispose]()]);
  await client.close();
  await server[Symbol.asyncDispose]();
});

test('folds away the recipes that are not in use, and still opens their links', async () => {
  await menu.getByText('Not in use (4)').waitFor();
  const folded = await menu.locator('details a').allTextContents();
  expect(folded).toEqual(['Jobs', 'Leaders', 'Shards', 'Counters']);
  expect(await menu.getByRole('link', { name: 'Jobs' }).isVisible()).toBe(false);
  await show(page, 'jobs');
  await menu.getByRole('link', { name: 'Jobs' }).waitFor();
  // The last test sees this recipe leave the fold.
  await ops.counters.set('sold', 7);
});

test('names the store on the page, in the tab and in a confirmation', async () => {
  await show(page, 'locks');
  await expect.poll(() => page.title(), { timeout: 60_000 }).toBe(`production ${markup} · Locks · Conclave`);
  expect(await page.locator('link[rel=icon]').getAttribute('href')).toContain('%23c4302b');
  await page.getByRole('button', { name: 'Release accounts/42' }).click();
  expect(await dialog.textContent()).toContain(`Store: production ${markup}`);
  expect(await page.locator('img').count()).toBe(0);
  await page.keyboard.press('Escape');
  await dialog.waitFor({ state: 'detached' });
});

test('shows the long wait for a lock on its page', async () => {
  const { kvs } = await client.list(prefix('accounts/42/'));
  const lease = await client.lease.grant({ ttlSeconds: 600 });
  const waiter = { ...JSON.parse(Buffer.from(kvs[0]?.value ?? '').toString()), pid: 1, askedAt: new Date(Date.now() - 600_000) };
  await client.put(`accounts/42/${lease.id.toString(16)}`, JSON.stringify(waiter), { lease });
  await show(page, 'locks?name=accounts/42');
  await page.getByRole('region', { name: 'Long waits' }).getByText('has waited for the lock accounts/42').waitFor();
  await lease.revoke();
});

test('shows the time that an expiring key has left', async () => {
  await client.put('cooldowns/ada', '', { ttlSeconds: 1_800 });
  await show(page, 'keys?key=cooldowns/ada');
  await page.getByText(/^\d+\smin.* of 30\smin$/).waitFor();
});

test('finds a name of any recipe from the keyboard', async () => {
  const search = async (shortcut: string, text: string): Promise<void> => {
    await page.keyboard.press(shortcut);
    await dialog.waitFor();
    await page.keyboard.type(text);
  };
  await search('/', 'mail');
  await dialog.getByText('2 matches.').waitFor();
  expect(await dialog.getByRole('option').allTextContents()).toEqual([
    expect.stringMatching(/^mail\s+Queue$/),
    expect.stringMatching(/^mailer\s+Service$/),
    expect.stringMatching(/^Search all keys/),
  ]);
  expect(await violationsOf(page)).toEqual([]);
  await page.keyboard.press('ArrowDown');
  await page.keyboard.press('Enter');
  await heading('mailer');
  // Enter comes before the results.
  for (const [text, title] of [
    ['billing', 'billing'],
    ['ACCOUNTS', 'accounts/42'],
    ['cart timeout', 'http.timeoutMs'],
    ['onerror', markup],
  ] as const) {
    await search('Control+k', `${text}\n`);
    await heading(title);
    await dialog.waitFor({ state: 'detached' });
  }
  expect(await page.locator('img').count()).toBe(0);
  expect(faults).toEqual([]);
});

test('finds a lock by its owner, and an instance by its address but not by its password', async () => {
  await lock(client, 'invoices/7', { owner: 'import-run-9', ttlSeconds: 600 });
  await using _instance = await register(client, 'ledger', { id: 'main', address: 'postgres://shop:hunter2@db-3/shop', drainMs: 0 });
  // A new dashboard has read no names yet.
  await using fresh = await serveDashboard(client);
  await using tab = await openTab(browser, fresh.link);
  const field = tab.page.getByRole('combobox', { name: 'Search all names' });
  await tab.page.getByRole('button', { name: 'Search' }).click();
  await field.fill('import-run');
  await tab.page.getByRole('option', { name: 'invoices/7 import-run-9 Lock' }).waitFor();
  await field.fill('hunter2');
  await tab.page.getByText('0 matches.').waitFor();
  await field.fill('db-3');
  await tab.page.getByRole('option', { name: /^main ledger · postgres.*db-3\/shop Instance/ }).click();
  await tab.page.getByRole('heading', { name: 'ledger', level: 1 }).waitFor();
});

test('has a menu button on a phone, and a search for those who may only read', async () => {
  await using readOnly = await serveDashboard(client, { readOnly: true, color: 'yellow' });
  await using phone = await openTab(browser, `${readOnly.link}#/keys`, 400);
  const button = phone.page.getByRole('button', { name: /^Menu/ });
  const locks = phone.page.getByRole('navigation', { name: 'Screens' }).getByRole('link', { name: 'Locks' });
  await phone.page.locator('.store').getByText(server.address).waitFor();
  expect(await locks.isVisible()).toBe(false);
  await button.press('Enter');
  await locks.waitFor();
  expect(await violationsOf(phone.page)).toEqual([]);
  await phone.page.keyboard.press('Escape');
  await locks.waitFor({ state: 'hidden' });
  await button.click();
  await locks.click();
  await locks.waitFor({ state: 'hidden' });
  await phone.page.getByRole('button', { name: 'Search' }).click();
  await phone.page.getByRole('combobox', { name: 'Search all names' }).fill('mailer');
  await phone.page.getByRole('option', { name: 'mailer Service' }).click();
  await phone.page.getByText('10.0.0.7:25').first().waitFor();
  expect(phone.faults).toEqual([]);
});

test('shows the screens that it has seen while the dashboard cannot be reached', async () => {
  const resume = served.interrupt();
  await page.getByText('Disconnected.').waitFor();
  await show(page, 'locks');
  await page.getByText(/Showing the last known state, \d.* old/).waitFor();
  expect(await page.getByRole('button', { name: 'Release accounts/42' }).isDisabled()).toBe(true);
  await show(page, 'queues');
  await page.getByText('This was not loaded before the outage').first().waitFor();
  resume();
  await page.getByRole('main').getByRole('link', { name: 'mail', exact: true }).waitFor();
});

test('shows a screen that nobody has opened before the store went down, and offers no action', async () => {
  await menu.getByText('Not in use (3)').waitFor();
  await show(page, 'keys');
  await page.getByRole('button', { name: 'Add a key' }).click();
  await server.kill();
  await dialog.getByText('No connection to the store').waitFor();
  expect(await dialog.getByRole('button', { name: 'Save' }).isDisabled()).toBe(true);

  await using late = await openTab(browser, `${served.link}#/services`);
  await late.page.getByRole('main').getByRole('link', { name: 'mailer' }).waitFor();
  await late.page.getByText(/The store does not answer.*Showing the last known state, \d.* old.*Actions are disabled/).waitFor();
  await show(late.page, 'locks');
  expect(await late.page.getByRole('button', { name: 'Release accounts/42' }).isDisabled()).toBe(true);
  expect(await violationsOf(late.page)).toEqual([]);

  await late.page.setViewportSize({ width: 400, height: 400 });
  await late.page.evaluate('scrollTo(0, document.body.scrollHeight)');
  const bar = await late.page.locator('.side').boundingBox();
  const banner = await late.page.locator('.warning-bar').boundingBox();
  expect(banner?.y, 'the banner stays below the bar of a scrolled phone').toBeGreaterThanOrEqual(bar?.height ?? Number.NaN);
  await server.restart();
  await late.page.getByRole('button', { name: 'Release accounts/42', disabled: false }).waitFor();
  await late.page.getByText('The store does not answer.', { exact: true }).waitFor({ state: 'detached' });
  expect(late.faults).toEqual([]);
});
