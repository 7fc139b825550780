// Answers the questions of a person on call by clicks, on the demo shop of `conclave dev`.
import { latch, semaphore } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import type { Locator, Page } from 'playwright-core';
import { afterAll, afterEach, expect, test } from 'vitest';
import { launchBrowser, openTab, screens, show, startCommand, violationsOf } from './browser.ts';

const dev = await startCommand('dev', '--demo', '--store-port', '0', '--by', 'on-call');
const browser = await launchBrowser();
const client = await connect(dev.url);
const ops = operations(client, { by: 'grace' });
const { page, faults } = await openTab(browser, dev.dashboard);

afterEach(() => expect(faults.splice(0)).toEqual([]));
afterAll(async () => {
  await Promise.all([browser.close(), client.close()]);
  await dev[Symbol.asyncDispose]();
});

const see = (within: Page | Locator, text: string | RegExp): Promise<void> => within.getByText(text).first().waitFor();
const follow = (name: string): Promise<void> => page.getByRole('main').getByRole('link', { name, exact: true }).first().click();
const go = (screen: string): Promise<void> => page.getByRole('navigation', { name: 'Screens' }).getByRole('link', { name: screen }).click();
const press = (name: string, on: Page = page): Promise<void> =>
  on.getByRole('main').getByRole('button', { name, exact: true }).first().click();
const row = (table: string, text: string | RegExp): Locator =>
  page.getByRole('table', { name: table, exact: true }).getByRole('row').filter({ hasText: text }).first();
const dialog = page.getByRole('dialog');

async function confirm(name: string): Promise<void> {
  await dialog.getByRole('button', { name, exact: true }).click();
  await dialog.waitFor({ state: 'detached' });
}

/** Takes the line that the browser logs for a refused request. */
function expectRefusal(list: string[], status: number): void {
  expect(list.splice(0)).toEqual([expect.stringContaining(`status of ${status}`)]);
}

test('is the cluster well, and what should I do?', async () => {
  const findings = page.getByRole('region', { name: 'What to do' });
  await see(findings, 'Possible deadlock');
  await see(page, 'with faults on purpose');
  await see(findings, /conclave --endpoints=127.0.0.1:\d+ locks release accounts/);
  await see(findings, 'The health check fails in 1 of 2 instances of payments');
  await go('Cluster');
  await row('Members', 'leader').waitFor();
  await see(page, 'of 2 GiB');
  await row('Leases', /\d+\ss of \d+\ss/).waitFor();
  await page
    .getByRole('region', { name: 'Latency' })
    .getByRole('img', { name: /^Read: lowest/ })
    .waitFor();
});

test('every view is accessible in light and dark, wide and narrow', async () => {
  const details = [
    'locks?name=accounts/17',
    'leaders?name=restocker',
    'jobs?name=sync-prices',
    'services?name=payments',
    'settings?service=cart',
    'settings?service=cart&path=log.level',
    'flags?project=shop&name=express-delivery&user=ada',
    'keys?folder=shop/products/&key=shop/products/mug',
  ];
  const found: string[] = [];
  for (const [colorScheme, width] of [
    ['dark', 360],
    ['light', 1_280],
  ] as const) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    for (const view of [...screens, ...details]) {
      await show(page, view);
      found.push(...(await violationsOf(page)).map((violation) => `${view}, ${colorScheme}: ${violation}`));
    }
    await press('Edit shop/products/mug');
    await dialog.getByRole('textbox').fill('{}');
    found.push(...(await violationsOf(page)));
    await page.keyboard.press('Escape');
  }
  expect(found).toEqual([]);
});

test('who holds this lock, since when, and who waits?', async () => {
  await go('Locks');
  await row('Locks', /accounts\/17.*possible deadlock.*payments on payments-\d · pid\s\d+ up to .*1 waiting/).waitFor();
  await page.locator('.graph .box.deadlocked').filter({ hasText: 'accounts/42' }).waitFor();
  await follow('accounts/17');
  await row('Holder and queue', /waiting, #1.*payments/).waitFor();
  const [{ holder } = { holder: null }] = (await ops.locks.list({ name: 'accounts/17' })).locks;
  await press('Release accounts/17');
  await see(dialog, `pid ${holder?.process?.pid}`);
  await confirm('Release the lock');
  expect((await ops.locks.list({ name: 'accounts/17' })).locks[0]?.holder?.token).not.toBe(holder?.token);
  expect((await ops.changes.list({ kind: 'lock' })).changes).toMatchObject([{ by: 'on-call', subject: 'accounts/17' }]);
});

test('who leads, and has it been changing?', async () => {
  await go('Leaders');
  await follow('restocker');
  await row('Leader and candidates', /leader(cart|web)-\d/).waitFor();
  const spans = page.locator('.lane > span');
  const before = await spans.count();
  const [{ leader } = { leader: null }] = (await ops.leaders.list()).elections;
  await ops.leaders.depose('restocker', { token: leader?.token ?? 1 }).catch((error) => expect(error.code).toBe('conflict'));
  await spans.nth(before).waitFor({ state: 'attached' });
  await page.getByRole('table', { name: 'Leaders seen' }).getByRole('row').nth(2).waitFor();
});

test('did the nightly job run? run it again', async () => {
  await go('Jobs');
  await follow('nightly-report');
  await row('Runs', /succeeded.*pid\s\d+/).waitFor();
  await press('Run now nightly-report');
  await confirm('Run');
  await row('Runs', /requested by on-call.*succeeded/).waitFor();
  await press('Pause nightly-report');
  await dialog.getByRole('textbox', { name: 'Reason' }).fill('stocktaking');
  await confirm('Pause');
  await see(page, /Paused by on-call.*stocktaking/);
  await press('Resume nightly-report');
  await confirm('Resume');
  expect((await ops.jobs.get('nightly-report')).job.pause).toBeNull();
});

test('why does this instance get no traffic?', async () => {
  await go('Services');
  await follow('payments');
  await row('Instances', /payments-2.*health check fails: no card gateway/).waitFor();
  await press('Drain payments-1');
  await see(dialog, 'last instance');
  await confirm('Drain');
  await row('Instances', /payments-1.*draining.*Overridden by on-call/).waitFor();
  await see(page, 'This service has no healthy instance');
  await press('Restore payments-1');
  await confirm('Restore');
  await see(page, '1 of 2');
  await press('Weight of payments-1');
  await dialog.getByRole('textbox', { name: 'Weight' }).fill('3');
  await confirm('Set the weight');
  expect((await ops.services.get('payments')).instances[0]).toMatchObject({ state: 'up', weight: 3 });
});

test('why is this setting 500? has the fleet taken my change? undo it', async () => {
  await go('Settings');
  await follow('cart');
  await follow('http.timeoutMs');
  await row('Layers', /service\s*wins500ada.*fail before the customer gives up/).waitFor();
  await row('Layers', /shared\s*overridden2000/).waitFor();
  await press('Edit http.timeoutMs');
  await dialog.getByRole('spinbutton', { name: 'Value' }).fill('20000');
  await see(dialog, 'Enter a whole number from 1 to 10000');
  expect(await dialog.getByRole('button', { name: 'Save' }).isDisabled()).toBe(true);
  await dialog.getByRole('spinbutton', { name: 'Value' }).fill('700');
  await see(dialog, 'accept this');
  expect(await dialog.locator('del, ins').allTextContents()).toEqual(['500', '700']);
  await confirm('Save');
  await row('Layers', /wins700on-call/).waitFor();
  await see(page, '2 of 2 processes accepted');
  await follow('cart');
  await row('Changes', '500 → 700').getByRole('button').click();
  await confirm('Undo');
  await row('Settings', /http.timeoutMsTime limit of a call500/).waitFor();
  await press('Add a setting');
  await dialog.getByLabel('Name').fill('http');
  await dialog.getByRole('textbox', { name: 'Value' }).fill('{"retries":"many"}');
  await see(dialog, 'This would be refused');
  await dialog.getByRole('textbox', { name: 'Value' }).fill('{"retries":1}');
  await see(dialog, 'This replaces 1 setting of the layer: http.timeoutMs');
  await see(dialog, /This deletes http.timeoutMs.*500 → \(none\)/);
  await page.keyboard.press('Escape');

  const { revision } = await ops.config.set('cart', 'http.retries', 'many', { force: true });
  await see(page, '0 of 2 processes accepted, 2 refused');
  await row('Processes', /refused.*http.retries/).waitFor();
  await ops.changes.undo(revision);
});

test('hides a secret until someone asks for it', async () => {
  await show(page, 'settings?service=payments');
  await see(page, 'payments-2 overrides gateway.url');
  await follow('gateway.apiKey');
  await row('Layers', 'secret').waitFor();
  expect(await page.content()).not.toContain('demo-key');
  await press('Show the value');
  await see(page, 'demo-key-4f9a1c');
});

test('switch this flag off, by keyboard. who gets it now?', async () => {
  const trial = page.getByRole('region', { name: 'What does this user get?' });
  await go('Flags');
  await follow('new-checkout');
  await press('Edit the rules');
  await dialog.getByRole('slider').fill('100');
  await confirm('Save');
  await trial.getByRole('searchbox', { name: 'User id' }).fill('linus');
  await see(trial, 'variant on');
  await press('Add a rule');
  await dialog.getByLabel('Attribute 1').fill('shop.country');
  await dialog.getByLabel('Value 1').fill('fr, it');
  await dialog.getByRole('combobox', { name: 'Serve' }).first().selectOption('off');
  await confirm('Save');
  await see(page, 'Off for users where shop.country is one of "fr", "it"; on for everyone else.');
  await trial.getByRole('searchbox', { name: 'Attributes' }).fill('plan=pro shop.country=it');
  await see(trial, 'variant off');
  // The address has the whole state, and no longer the token.
  expect(page.url()).not.toContain('token');
  await page.reload();
  await see(trial, 'variant off');
  await press('Edit the rules');
  await dialog.getByRole('button', { name: 'Remove rule 1' }).click();
  await confirm('Save');
  await see(trial, 'variant on');

  await page.getByRole('button', { name: 'Kill new-checkout' }).focus();
  await page.keyboard.press('Enter');
  await dialog.waitFor();
  await page.keyboard.type('payments fail\n');
  await see(page, 'Killed by on-call');
  await see(trial, 'the flag is killed');
  expect((await ops.flags.history('shop', { limit: 1 })).changes).toMatchObject([{ action: 'kill', reason: 'payments fail' }]);
});

test('what changed in the last ten minutes?', async () => {
  await go('Changes');
  await page.getByRole('combobox', { name: 'Time' }).selectOption('Last 10 minutes');
  for (const change of [/pause nightly-report/, /drain payments-1/, /release accounts\/17/]) await row('Changes', change).waitFor();
  await row('Changes', /kill new-checkout.*on-callpayments fail/)
    .getByRole('button')
    .click();
  await confirm('Undo');
  await row('Changes', /kill new-checkout\s*undone/).waitFor();
  expect((await ops.flags.list()).flags.map(({ state }) => state)).not.toContain('killed');
});

test('two people who edit the same setting, flag or key get a conflict', async () => {
  await using other = await openTab(browser, dev.dashboard);
  for (const [view, button, first, second] of [
    ['settings?service=cart&path=shipping.fee', 'Edit shipping.fee', '6', '7'],
    ['keys?key=shop/stock/teapot', 'Edit shop/stock/teapot', '6', '7'],
    [
      'flags?project=shop&name=gift-cards',
      'Edit as JSON',
      ...[6, 7].map((on) => JSON.stringify({ state: 'ENABLED', variants: { on }, defaultVariant: 'on' })),
    ],
  ] as [string, string, string, string][]) {
    for (const [one, value] of [
      [page, first],
      [other.page, second],
    ] as const) {
      await show(one, view);
      await press(button, one);
      await one.getByRole('dialog').locator('input, textarea').first().fill(value);
    }
    await confirm('Save');
    await other.page.getByRole('button', { name: 'Save' }).click();
    await see(other.page.getByRole('dialog'), 'Conflict');
    expect(await other.page.getByRole('dialog').locator('input, textarea').first().inputValue()).toBe(second);
    expectRefusal(other.faults, 409);
  }
  expect((await ops.config.why('cart', 'shipping.fee')).value).toBe(6);
  expect((await client.get('shop/stock/teapot'))?.value).toBe('6');
  expect((await ops.flags.export('shop')).file.flags['gift-cards']?.variants).toEqual({ on: 6 });
});

test('finds a key, shows its history, and undeletes another', async () => {
  await go('Keys');
  await page.getByRole('link', { name: 'shop/ 11 keys' }).click();
  await client.put('shop/products/lamp', '{}');
  await page.getByRole('link', { name: 'products/ 4 keys' }).waitFor();
  await follow('Deleted keys');
  await press('Undelete shop/coupons/SUMMER');
  await confirm('Undelete');
  expect((await client.get('shop/coupons/SUMMER'))?.value).toBe('{"percent":25}');
  await page.getByRole('searchbox').fill('EN/RETURNS');
  await follow('shop/texts/en/returns');
  await see(page.locator('del'), 'within 14 days');
  await page.getByRole('button', { name: 'Restore revision' }).click();
  await confirm('Restore');
  expect((await client.get('shop/texts/en/returns'))?.value).toContain('14 days');
});

test('who has the permits? Raise the limit, take a permit away, and reset the limit', async () => {
  const first = await semaphore(client, 'scans', { limit: 1, ttlSeconds: 600 });
  const waiting = semaphore(client, 'scans', { limit: 1, ttlSeconds: 600 });
  const { signal } = first;
  await go('Semaphores');
  await row('Semaphores', 'exports').waitFor();
  await follow('scans');
  await row('Holders and waiters', 'Waiting, #1').waitFor();
  expect(await violationsOf(page)).toEqual([]);
  await press('Set limit scans');
  await dialog.getByLabel(/^Limit/).fill('2');
  await confirm('Set the limit');
  await using _second = await waiting;
  await row('Holders and waiters', 'Holding').getByRole('button').click();
  await confirm('Release the permit');
  await expect.poll(() => signal.aborted, { timeout: 60_000 }).toBe(true);
  await press('Reset limit scans');
  await confirm('Reset the limit');
  expect((await ops.semaphores.list({ name: 'scans' })).semaphores).toMatchObject([{ setLimit: null, holders: [{}] }]);
});

test('who is missing at this latch? Go on without it, and raise the ids', async () => {
  const loaded = await latch(client, 'loaded', { count: 1 });
  await (await loaded.join('eu')).close();
  await go('Barriers');
  await row('Barriers and latches', 'close-books').waitFor();
  await follow('loaded');
  await row('Participants of the latch', 'Lost').waitFor();
  expect(await violationsOf(page)).toEqual([]);
  await press('Count down eu');
  await confirm('Count down');
  await loaded.wait({ timeoutMs: 60_000 });
  await go('Counters');
  await row('Rate limits', 'warehouse').waitFor();
  await press('Raise orders');
  await dialog.getByLabel('Value').fill('900000');
  await confirm('Raise the ids');
  expect((await ops.counters.list()).ids[0]?.value).toBeGreaterThanOrEqual(900_000);
});
