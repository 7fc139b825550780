// Works on the items of a queue in the browser.
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const markup = '<img src=x onerror=alert(1)>';

test('pages through items, acts on them by keyboard, and offers a reader nothing', async () => {
  await using server = await launchServer();
  await using client = await connect({ endpoints: server.address, log: false });
  await using browser = await launchBrowser();
  const mails = await queue<unknown>(client, 'mails');
  await mails.add({ to: markup }, { id: 'bad' });
  await mails.add({ to: 'ada@example.com', subject: 'Your order' }, { id: 'slow' });
  await mails.add({ password: 'hunter2' }, { id: 'late', delayMs: 3_600_000 });
  for (let at = 0; at < 30; at++) await mails.add({ to: `reader-${at}@example.com`, subject: 'New this week' }, { id: `news-${at}` });
  await mails.consume({ maxAttempts: 1, ttlSeconds: 600 }, ({ id, signal }) =>
    id === 'bad' ? Promise.reject(new Error(markup)) : new Promise((resolve) => signal.addEventListener('abort', resolve)),
  );
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, `${served.link}#/queues?name=mails`);
  const { page } = tab;
  const see = (text: string | RegExp) => page.locator('body').getByText(text).first().waitFor();
  const press = (name: string) => page.getByRole('button', { name, exact: true }).press('Enter');
  const follow = (name: string | RegExp) => page.getByRole('main').getByRole('link', { name }).press('Enter');
  const confirm = async (): Promise<void> => {
    await page.getByRole('dialog').getByLabel('Reason').press('Enter');
    await page.getByRole('dialog').waitFor({ state: 'detached' });
  };
  const act = (name: string) => press(name).then(confirm);

  await follow('Next');
  await act('Remove news-15');
  await follow('Previous');
  await press('Remove news-0');
  await operations(client).queues.runItem('mails', 'news-0');
  await page.getByRole('dialog').getByLabel('Reason').press('Enter');
  await see('has moved to another place');
  await page.keyboard.press('Escape');
  await act('Pause mails');
  await see('Finishing');
  await follow(/^Running/);
  await page.getByRole('table', { name: 'Running items' }).getByText(`pid\u00a0${process.pid}`).waitFor();
  await show(page, 'overview');
  await follow('The queue mails has 1 dead letter');
  // The overview has the error and summaries too, and may still be on the page.
  const dead = page.getByRole('table', { name: 'Dead items' });
  await dead.getByText(`Error: ${markup}`).first().waitFor();
  await dead.locator('summary').press('Enter');
  expect(await page.locator('main img').count()).toBe(0);
  expect(await violationsOf(page)).toEqual([]);
  await act('Retry bad');
  await follow(/^Delayed/);
  await see('(secret)');
  expect(await page.content()).not.toContain('hunter2');
  await act('Run now late');
  await act('Resume mails');
  expect(await mails.counts()).toEqual({ waiting: 31, delayed: 0, running: 1, dead: 0 });
  const { changes } = await operations(client).changes.list({ kind: 'queue' });
  expect(changes.map(({ action }) => action)).toEqual(['resume', 'run', 'retry', 'pause', 'run', 'remove']);
  expect(tab.faults.filter((fault) => !fault.includes('409'))).toEqual([]);

  await using readOnly = await serveDashboard(client, { readOnly: true });
  await using reader = await openTab(browser, readOnly.link, 400);
  await show(reader.page, 'queues?name=mails');
  await reader.page.getByRole('table', { name: 'Waiting items' }).waitFor();
  expect(await reader.page.getByRole('button', { name: /^(Pause|Purge|Remove|Run now)/ }).count()).toBe(0);
  expect(await violationsOf(reader.page)).toEqual([]);

  await act('Purge mails');
  expect(await mails.counts()).toEqual({ waiting: 0, delayed: 0, running: 1, dead: 0 });
  await follow(/^Dead/);
  for (const [action, waiting] of [
    ['Remove all', 0],
    ['Retry all', 2],
  ] as const) {
    for (const id of ['x', 'y']) await client.put(`conclave/queue/1/mails/dead/${id}`, '{}');
    await act(`${action} mails`);
    expect(await mails.counts()).toMatchObject({ waiting, dead: 0 });
    await see('No item has used up its attempts');
  }
});

test.each([
  { action: 'Remove all', state: 'dead', asked: 'Remove 2 dead letters', done: 'Removed 2 dead letters', left: { dead: 12, waiting: 0 } },
  { action: 'Retry all', state: 'dead', asked: 'Retry 2 dead letters', done: 'Queued 2 dead letters', left: { dead: 12, waiting: 2 } },
  { action: 'Purge', state: 'waiting', asked: 'deletes 2 waiting or delayed items', done: 'Deleted 2 items', left: { waiting: 12 } },
])('$action takes the items that were there at the opening, and gives their number', async ({ action, state, asked, done, left }) => {
  await using server = await launchServer();
  await using client = await connect({ endpoints: server.address, log: false });
  await using browser = await launchBrowser();
  const mails = await queue<unknown>(client, 'mails');
  const add = (id: string) => (state === 'dead' ? client.put(`conclave/queue/1/mails/dead/${id}`, '{}') : mails.add(0, { id }));
  for (const id of ['a', 'b']) await add(id);
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, `${served.link}#/queues?name=mails&state=${state}`);
  const { page } = tab;
  const dialog = page.getByRole('dialog');

  await page.getByRole('button', { name: `${action} mails` }).click();
  for (let at = 0; at < 12; at++) await add(`new-${at}`);
  await page.locator('.queue-items nav').getByText('14').waitFor();
  expect(await dialog.textContent()).toContain(asked);
  await dialog.locator('[type=submit]').click();
  await page.getByRole('status').getByText(done).waitFor();
  expect(await mails.counts()).toMatchObject(left);
  await show(page, 'changes');
  await page
    .getByRole('main')
    .getByText(/^2 (dead letters|items)$/)
    .waitFor();
  expect(tab.faults).toEqual([]);
});
