// Checks in the browser that a dialog needs a deliberate confirmation, and that screens say what is true.
import { register, schedule } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { eventually, launchServer } from '@conclave/testkit';
import type { Route } from 'playwright-core';
import { afterAll, expect, onTestFinished, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const browser = await launchBrowser();
afterAll(() => browser.close());

function untilTheEnd<Resource extends AsyncDisposable>(resource: Resource): Resource {
  onTestFinished(async () => await resource[Symbol.asyncDispose]());
  return resource;
}

async function start(width?: number) {
  const server = untilTheEnd(await launchServer());
  const identity = { application: 'cart', host: 'web-17' };
  const client = untilTheEnd(await connect({ endpoints: server.address, identity, log: false }));
  const served = untilTheEnd(await serveDashboard(client));
  const { page } = untilTheEnd(await openTab(browser, served.link, width));
  return {
    server,
    client,
    page,
    ops: operations(client),
    dialog: page.getByRole('dialog'),
    button: (name: string) => page.getByRole('button', { name, exact: true }),
    see: (text: string | RegExp) => page.locator('body').getByText(text).first().waitFor(),
  };
}

test('the key that opened a dialog does not confirm it, and the keyboard is still enough', async () => {
  const { client, page, dialog, button, see } = await start();
  const changes: string[] = [];
  page.on('request', (request) => /route=(jobs\.run|services\.weight)/.test(request.url()) && changes.push(`${request.postData()}`));
  await schedule(client, 'nightly', '0 3 * * *', () => undefined);
  await register(client, 'cart', { id: 'a', address: '10.0.0.7:80' });
  const holdEnter = async (): Promise<void> => {
    for (let count = 0; count < 8; count++) await page.keyboard.down('Enter');
    await page.keyboard.up('Enter');
  };
  const insist = async (name: string): Promise<void> => {
    await button(name).focus();
    await holdEnter();
    await dialog.waitFor();
    await page.keyboard.press('Enter');
    await page.keyboard.press('Enter');
  };

  await show(page, 'jobs');
  await insist('Run now nightly');
  await page.keyboard.type('Late data');
  await holdEnter();
  await see('A run of nightly was requested.');
  expect(await dialog.count()).toBe(0);

  await show(page, 'services?name=cart');
  await insist('Weight of a');
  await page.keyboard.press('Tab');
  await page.keyboard.type('tab');
  await page.keyboard.press('Enter');
  await see('a has the weight 1.');
  expect(changes.map((body) => JSON.parse(body).reason)).toEqual(['Late data', 'tab']);
});

test('the second click of a double click does not confirm', async () => {
  const { client, ops, page, dialog, button, see } = await start();
  await schedule(client, 'nightly', '0 3 * * *', () => undefined);
  await show(page, 'jobs');
  await button('Pause nightly').click();
  await button('Pause').hover();
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  await dialog.getByLabel('Reason').fill('meant');
  await button('Pause').dblclick();
  await see('nightly is paused.');
  expect((await ops.jobs.get('nightly')).job.pause?.reason).toBe('meant');
});

test('says that a change is under way if its dialog is cancelled too late', async () => {
  const { client, page, dialog, button, see } = await start();
  await schedule(client, 'nightly', '0 3 * * *', () => undefined);
  await show(page, 'jobs');
  await button('Pause nightly').click();
  await button('Cancel').click();
  await dialog.waitFor({ state: 'detached' });
  expect(await page.locator('.toast').count()).toBe(0);

  const held = new Promise<Route>((resolve) => void page.route(/route=jobs\.pause/, resolve));
  await button('Pause nightly').click();
  await button('Pause').click();
  await see('The change is under way');
  await button('Close').click();
  await see('The change is already under way, and cannot be cancelled.');
  await (await held).continue();
  await see('nightly is paused.');
});

test('moves the focus to the next row when a row is removed', async () => {
  const { client, page, dialog, button } = await start();
  const mails = await queue(client, 'mails');
  for (const id of ['first', 'second', 'third']) await mails.add(id, { id });
  await show(page, 'queues?name=mails');
  await button('Remove second').press('Enter');
  await dialog.getByLabel('Reason').press('Enter');
  await page.locator('tr:focus', { hasText: 'third' }).waitFor();
  expect(await button('Remove second').count()).toBe(0);
});

test('finds a timer by its id, and shows its time with the zone as it moves', async () => {
  const { client, page, button, see } = await start(400);
  const reminders = await queue(client, 'reminders');
  const set = (at: string) => reminders.add(0, { id: 'order/42', at: new Date(at), replace: true });
  await reminders.add(0, { id: 'other' });
  await set('2999-03-01T09:00:00Z');
  await show(page, 'queues?name=reminders');
  await page.getByRole('searchbox', { name: 'Find an item by its id' }).fill('order/42');
  await see('1 Mar, 09:00:00 UTC');
  expect(await button('Remove other').count()).toBe(0);
  await set('2999-03-01T17:00:00Z');
  await page.getByRole('table', { name: 'Delayed items' }).getByText('1 Mar, 17:00:00 UTC').waitFor();
  expect(await violationsOf(page)).toEqual([]);
  await reminders.remove('order/42');
  await see('No item has exactly this id');
});

test('shows the findings of a queue on its page, also if the doctor has put them into a group', async () => {
  const { client, ops, page } = await start();
  for (let at = 1; at <= 7; at++) await client.put(`conclave/queue/1/mails-${at}/dead/a`, '{"error":"no paper"}');
  await (await queue(client, 'mails-7', { maxItems: 2 })).add(0, { delayMs: 3_600_000 });
  await ops.queues.pause('mails-7', { reason: 'moving' });
  await show(page, 'queues?name=mails-7');
  const findings = page.getByRole('region', { name: 'What to do' });
  await findings.getByText('Its limit of 2 includes dead letters').waitFor();
  expect(await findings.getByRole('heading', { level: 3 }).count()).toBe(2);
  expect(await page.getByRole('main').textContent()).toMatch(/Paused by.*moving/);
  await findings.getByRole('link', { name: 'The queue mails-7 has 1 dead letter' }).click();
  await page.getByRole('table', { name: 'Dead items' }).getByText('no paper').waitFor();
});

test('warns of the last instance by the live state, also for a weight of 0', async () => {
  const { client, ops, page, dialog, button } = await start();
  for (const id of ['a', 'ab']) await register(client, 'cart', { id, address: `${id}.example.com:80` });
  const warning = dialog.getByText('This is the last instance of cart');
  await show(page, 'services?name=cart');
  await button('Drain a').click();
  expect(await warning.count()).toBe(0);
  await ops.services.drain('cart', 'ab');
  await warning.waitFor();
  await ops.services.restore('cart', 'ab');
  await warning.waitFor({ state: 'detached' });
  await button('Cancel').click();

  await button('Weight of a').click();
  await dialog.getByLabel('Weight').fill('0');
  await ops.services.drain('cart', 'ab');
  await warning.waitFor();
});

test('shows the times of a job with their zone, and announces only runs that a resume starts', async () => {
  const { client, ops, page, button, see } = await start();
  await schedule(client, 'yearly', '0 3 1 1 *', { missed: 'last' }, () => undefined);
  await schedule(client, 'often', { intervalMs: 1_000 }, { missed: 'all' }, () => undefined);
  for (const name of ['yearly', 'often']) await ops.jobs.pause(name);
  await show(page, 'jobs');
  await button('Resume often').click();
  await see(/This starts \d+ runs now/);
  await button('Cancel').click();
  await button('Resume yearly').click();
  await see('No time fell into the pause');
  await button('Resume').click();
  await see('1 Jan, 03:00:00 UTC');
  expect(await violationsOf(page)).toEqual([]);
});

test('forgets a job or a service only with what its dialog has counted', async () => {
  const { client, ops, page, button, see } = await start();
  await (await schedule(client, 'nightly', '0 3 * * *', () => undefined)).close();
  const instance = await register(client, 'cart', { id: 'a', address: '10.0.0.7:80' });
  await ops.services.weight('cart', 'a', 2);
  await instance.close();
  await ops.jobs.pause('nightly');
  const cases = [
    ['jobs', 'nightly', () => ops.jobs.run('nightly'), '1 pause', 'run requested', '1 waiting request and 1 pause'],
    ['services?name=cart', 'cart', () => ops.services.weight('cart', 'a', 3), '1 override', '{"weight":3}', '1 override'],
  ] as const;
  for (const [view, name, change, before, shown, after] of cases) {
    await show(page, view);
    await button(`Forget ${name}`).click();
    await see(`It deletes ${before}.`);
    await change();
    await button('Forget').click();
    await see('so nothing was forgotten');
    await button('Cancel').click();
    await see(shown);
    await button(`Forget ${name}`).click();
    await see(`It deletes ${after}.`);
    await client.put('unrelated', '');
    await button('Forget').click();
    await see(`${name} was forgotten.`);
  }
  expect((await ops.jobs.list()).jobs).toEqual([]);
});

test('says that the last run of an overdue job has not ended', async () => {
  const { client, page, see } = await start();
  await schedule(client, 'hangs', { intervalMs: 1_000 }, ({ signal }) => new Promise((end) => signal.addEventListener('abort', end)));
  await show(page, 'jobs?name=hangs');
  await see(/The last run began .* and has not ended/);
  expect(await page.getByText('Check that a process').count()).toBe(0);
});

test('says what is unknown on the page of an application that is opened in an outage', async () => {
  const { server, client, page, see } = await start();
  await register(client, 'cart', { address: '10.0.0.7:80', ttlSeconds: 600 });
  await show(page, 'apps');
  const link = page.getByRole('main').getByRole('link', { name: 'cart' });
  await link.waitFor();
  await server.kill();
  await see('Actions are disabled');
  await link.click();
  await see('The changes could not be read.');
  await see(/Showing the last known state, .* old/);
  expect(await page.locator('dt:text("Last change") + dd').innerText()).toBe('unknown');
});

test.each([1_280, 360])('finds hosts and instances, and keeps long zones and versions within %i pixels', async (width) => {
  const { client, ops, page } = await start(width);
  await register(client, 'cart', { id: 'pod-4711', address: '10.0.0.7:80', zone: 'z'.repeat(200), version: 'v'.repeat(200) });
  await eventually('the host is known', async () => (await ops.names.list({ kinds: ['host'] })).names.length === 1);
  const find = async (text: string): Promise<string> => {
    await page.keyboard.press('/');
    await page.getByRole('combobox', { name: 'Search all names' }).fill(text);
    await page.getByRole('option', { name: new RegExp(`^${text} cart`) }).click();
    await page.getByRole('heading', { name: 'cart', level: 1 }).waitFor();
    return new URL(page.url()).hash;
  };
  expect(await find('web-17')).toBe('#/apps?name=cart&q=web-17');
  expect(await find('pod-4711')).toBe('#/services?name=cart&q=pod-4711');
  for (const view of ['services', 'services?name=cart', 'apps', 'apps?name=cart']) {
    await show(page, view);
    await page.getByRole('main').getByText('v'.repeat(200)).first().waitFor();
    expect(await violationsOf(page), view).toEqual([]);
  }
});
