// Releases locks and permits, and deposes leaders, in the browser.
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { campaign, lead, lock } from '@conclave/recipes';
import { readLock, semaphore } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

async function start() {
  const use = <T extends AsyncDisposable>(resource: T): T => {
    onTestFinished(async () => await resource[Symbol.asyncDispose]());
    return resource;
  };
  const server = use(await launchServer());
  const join = async (application: string) => use(await connect({ endpoints: server.address, log: false, identity: { application } }));
  const client = await join('shop');
  const browser = use(await launchBrowser());
  const served = use(await serveDashboard(client));
  const { page } = use(await openTab(browser, served.link));
  const dialog = page.getByRole('dialog');
  const open = (name: string | RegExp) => page.getByRole('button', { name }).click();
  const submit = () => dialog.locator('[type=submit]').click();
  const confirm = () => submit().then(() => dialog.waitFor({ state: 'detached' }));
  return { server, client, ops: operations(client), join, page, dialog, open, submit, confirm };
}

test('finds, draws and releases each reader of a lock', async () => {
  const it = await start();
  const { page } = it;
  for (const application of ['first', 'second', 'third']) {
    const reader = await it.join(application);
    await new Promise((held, failed) => {
      readLock(reader, 'catalog', ({ signal }) => {
        held(undefined);
        return once(signal, 'abort');
      }).catch(failed);
    });
  }
  lock(it.client, 'catalog').catch(() => undefined);

  await show(page, 'locks');
  for (const application of ['first', 'second', 'third']) await page.locator('.graph text').getByText(application).waitFor();
  await show(page, 'locks?q=third');
  await page.getByRole('table', { name: 'Locks' }).getByText('third').waitFor();
  await page.getByRole('link', { name: 'Choose a reader' }).click();
  await it.open(/^Release catalog from second/);
  expect(await it.dialog.textContent()).toMatch(/from second.*It stays with 2 other readers/);
  await it.confirm();
  const [left] = (await it.ops.locks.list()).locks;
  expect([left?.holder, ...(left?.coReaders ?? [])].map((one) => one?.process?.application)).toEqual(['first', 'third']);
  await page.setViewportSize({ width: 400, height: 800 });
  expect(await violationsOf(page)).toEqual([]);
});

test('names the other name of a lock in the dialog and in the journal', async () => {
  const it = await start();
  await lock(it.client, ['accounts/1', 'accounts/2']);
  await show(it.page, 'locks');
  await it.open('Release accounts/2');
  await it.dialog.getByText('also loses accounts/1').waitFor();
  await it.confirm();
  await show(it.page, 'changes');
  await it.page.getByRole('link', { name: 'accounts/2, accounts/1' }).waitFor();
});

test('shows an owner with its time left, and releases all its names', async () => {
  const it = await start();
  const { page } = it;
  await lock(it.client, ['cart/1', 'cart/2'], { owner: 'checkout-7', ttlSeconds: 7_000 });
  const next = lock(it.client, 'cart/1', { owner: 'checkout-8', ttlSeconds: 600 });
  await show(page, 'locks?q=checkout-7');
  await page.getByRole('row', { name: /cart\/2.*owner checkout-7 · ends in\s1\s?h/ }).waitFor();
  for (const owner of ['checkout-7', 'checkout-8']) await page.locator('.graph text').getByText(owner).waitFor();
  expect(await violationsOf(page)).toEqual([]);
  await it.open('Release cart/2');
  await it.dialog.getByText('The owner also loses cart/1, at the same moment.').waitFor();
  expect(await it.dialog.textContent()).toContain('from the owner checkout-7');
  await it.confirm();
  await next;
  await show(page, 'changes');
  await page.getByText('taken from the owner checkout-7').first().waitFor();
});

test('names the keys on the lease of a permit or a leader, and asks again if there are new ones', async () => {
  const it = await start();
  const attach = (key: string, held: { key: string }) => it.client.put(key, '', { lease: BigInt(`0x${held.key.split('/').at(-1)}`) });
  const permit = await semaphore(it.client, 'exports', { limit: 1 });
  await attach('exports-progress', permit);
  await show(it.page, 'semaphores?name=exports');
  await it.open(/^Release the permit/);
  await it.dialog.getByText('That deletes exports-progress.').waitFor();
  await it.confirm();

  const leader = await campaign(it.client, 'mailer', { value: 'web-1' });
  await attach('address', leader);
  await show(it.page, 'leaders');
  await it.open('Depose the leader of mailer');
  await it.dialog.getByText('That deletes address.').waitFor();
  await attach('port', leader);
  await it.submit();
  await it.dialog.getByText('That deletes address, port.').waitFor();
  await it.dialog.getByText('confirm again').waitFor();
  expect(leader.isHeld).toBe(true);
  await it.confirm();
  await expect.poll(() => it.client.get('port'), { timeout: 60_000 }).toBeUndefined();
});

test('keeps a limit, a counter and a latch that have changed since their dialog was opened', async () => {
  const it = await start();
  const { ops, client, page } = it;
  const refused = async (view: string, button: string | RegExp, change: () => Promise<unknown>, field?: string): Promise<void> => {
    await show(page, view);
    await it.open(button);
    if (field !== undefined) await it.dialog.getByRole('textbox', { name: field }).fill('9');
    await change();
    await it.submit();
    await it.dialog.getByText('Conflict').waitFor();
    await page.keyboard.press('Escape');
  };
  await ops.semaphores.setLimit('exports', 1);
  await refused('semaphores', 'Reset limit exports', () => ops.semaphores.setLimit('exports', 2));
  await refused('semaphores', /^Set limit/, () => ops.semaphores.setLimit('exports', 3), 'Limit');
  await ops.counters.set('sold', 1);
  await refused('counters', 'Set sold', () => ops.counters.set('sold', 2), 'Value');
  const recreate = async (): Promise<void> => {
    await ops.barriers.remove('import');
    await client.put('conclave/latch/1/import/count', '2');
    await client.put('conclave/latch/1/import/joined/eu', '{}');
  };
  await recreate();
  await refused('barriers?name=import', 'Count down eu', recreate);
  await refused('barriers', 'Remove import', recreate);
});

test('keeps a dialog open through a restart of the store, and ends it when the store comes back empty', async () => {
  const it = await start();
  for (const value of 'abc') await it.client.put('data', value);
  await lock(it.client, 'cart', { owner: 'checkout-7', ttlSeconds: 600 });
  await show(it.page, 'locks');
  await it.open('Release cart');
  const away = it.dialog.getByText('No connection to the store');
  await it.server.stop();
  await away.waitFor();
  await it.server.restart();
  await away.waitFor({ state: 'detached' });
  expect(await it.dialog.isVisible()).toBe(true);

  await it.server.stop();
  rmSync(it.server.dataDir, { recursive: true });
  await it.server.restart();
  await it.page.getByText('The dialog was closed, because the store went back in time.').waitFor();
  expect(await it.dialog.count()).toBe(0);
});

test('shows a leader without a value only as a leader, with its process, and a lock of Go as either', async () => {
  const it = await start();
  const { page } = it;
  void lead(await it.join('postman'), 'mailer', ({ signal }) => once(signal, 'abort'));
  const lease = await it.client.lease.grant({ ttlSeconds: 60 });
  await it.client.put(`from-go/${lease.id.toString(16)}`, '', { lease });
  await show(page, 'leaders?name=mailer');
  await page.getByRole('table', { name: 'Leaders seen' }).getByText('postman').waitFor();
  await show(page, 'locks');
  await page.getByRole('row', { name: /from-go lock or election/ }).waitFor();
  expect(await page.getByRole('link', { name: 'mailer' }).count()).toBe(0);
  expect((await it.ops.locks.list({ name: 'mailer' })).locks).toEqual([]);
  expect((await it.ops.leaders.list({ name: 'mailer' })).elections).toMatchObject([{ kind: 'election' }]);
});
