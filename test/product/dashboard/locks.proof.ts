// Releases locks and permits, and deposes leaders, in the browser.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { campaign, lead, lock } from '@conclave/recipes';
import { readLock, semaphore } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { etcdBinary, launchCluster, launchServer } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const patient = { timeout: 60_000 };
const ignore = (): void => undefined;

/** Takes a lock with a body that ignores its signal, and resolves with a function that ends the body. */
function hold(take: (body: () => Promise<void>) => Promise<unknown>): Promise<() => void> {
  return new Promise((held, failed) => take(() => new Promise<void>((end) => held(end))).catch(failed));
}

async function start(endpoints?: readonly string[]) {
  const use = <T extends AsyncDisposable>(resource: T): T => {
    onTestFinished(async () => await resource[Symbol.asyncDispose]());
    return resource;
  };
  const server = use(await launchServer());
  const join = async (application: string) =>
    use(await connect({ endpoints: endpoints ?? server.address, log: false, identity: { application } }));
  const client = await join('shop');
  const browser = use(await launchBrowser());
  const served = use(await serveDashboard(client));
  const { page } = use(await openTab(browser, served.link));
  const dialog = page.getByRole('dialog');
  const open = (name: string | RegExp) => page.getByRole('button', { name }).click();
  const submit = () => dialog.locator('[type=submit]').click();
  const confirm = () => submit().then(() => dialog.waitFor({ state: 'detached' }));
  const see = (text: string | RegExp) => dialog.getByText(text).waitFor();
  const queued = (name: string, count: number) =>
    expect.poll(async () => (await client.list(prefix(`${name}/`))).count, patient).toBe(count);
  return { see, queued, server, client, ops: operations(client), join, page, dialog, open, submit, confirm };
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
  expect(await it.dialog.textContent()).toMatch(/from second/);
  await it.dialog.getByText('No waiter gets its turn.').waitFor();
  await it.confirm();
  const [left] = (await it.ops.locks.list()).locks;
  expect([left?.holder, ...(left?.coReaders ?? [])].map((one) => one?.process?.application)).toEqual(['first', 'third']);
  await page.setViewportSize({ width: 400, height: 800 });
  expect(await violationsOf(page)).toEqual([]);
});

test('names the other name of a lock in the dialog, and does not list it as released', async () => {
  const it = await start();
  await lock(it.client, ['accounts/1', 'accounts/2']);
  await show(it.page, 'locks');
  await it.open('Release accounts/2');
  await it.dialog.getByText('keeps accounts/1').waitFor();
  await it.confirm();
  await show(it.page, 'changes');
  await it.page.getByRole('link', { name: 'accounts/2', exact: true }).waitFor();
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

test('names the keys on the lease of a permit or a leader, also new ones', async () => {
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
  await it.dialog.getByText('That deletes address, port.').waitFor();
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
  void lead(await it.join('postman'), 'mailer', async ({ signal }) => void (await once(signal, 'abort')));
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

test.each(['one member', 'three members with a failover'])('says who stays blocked by a hung holder of two names, on %s', async (setup) => {
  await using cluster = setup === 'one member' ? undefined : await launchCluster({ kind: 'conclave', size: 3 });
  const it = await start(cluster?.endpoints);
  const { page } = it;
  const [hung, patientOne] = [await it.join('hung'), await it.join('billing')];
  await hold((body) => lock(hung, ['left', 'right'], { ttlSeconds: 60 }, body));
  const waiting = lock(patientOne, ['left', 'right'], { ttlSeconds: 60 });
  await it.queued('left', 2);
  await page.getByText('All is well').waitFor();

  await show(page, 'locks');
  await it.open('Release left');
  await it.see('The holder keeps right until its work has ended.');
  await it.see(/Still blocked: billing.*which waits for right/);
  await it.see('No waiter gets its turn.');
  const choice = it.dialog.getByRole('checkbox', { name: 'Release right too' });
  await page.keyboard.type('it hangs');
  expect(await choice.isChecked()).toBe(false);
  await choice.check();
  await it.see(/left goes to billing/);
  expect(await violationsOf(page)).toEqual([]);
  await choice.uncheck();
  if (cluster !== undefined) {
    await (await cluster.leader()).kill();
    await page.getByText('Live · 2 of 3 members').waitFor();
  }
  await it.see('No waiter gets its turn.');
  await it.confirm();

  await page.getByRole('row', { name: /left waits for right.*nobody/ }).waitFor();
  expect(await page.getByRole('button', { name: 'Release left' }).count()).toBe(0);
  await show(page, 'overview');
  await page.getByText('The holder of right still keeps it').waitFor();
  await show(page, 'locks');
  await it.open('Release right');
  await it.see(/right goes to billing/);
  await it.confirm();
  expect((await waiting).isHeld).toBe(true);
});

test('releases both names of a holder at once if the person chooses so', async () => {
  const it = await start();
  await hold((body) => lock(it.client, ['left', 'right'], body));
  const waiting = lock(await it.join('billing'), ['left', 'right']);
  await show(it.page, 'locks');
  await it.queued('left', 2);
  await it.open('Release left');
  await it.dialog.getByRole('checkbox', { name: 'Release right too' }).check();
  await it.confirm();
  expect((await waiting).isHeld).toBe(true);
});

test('names all readers behind a writer, follows the queue, and refuses an effect that it has not shown', async () => {
  const it = await start();
  const { page } = it;
  await lock(it.client, 'catalog');
  const readers: Promise<() => void>[] = [];
  for (const application of ['first', 'second', 'third']) {
    const reader = await it.join(application);
    readers.push(hold((body) => readLock(reader, 'catalog', body)));
    await it.queued('catalog', 1 + readers.length);
  }
  lock(await it.join('writer'), 'catalog').catch(ignore);
  await show(page, 'locks?name=catalog');
  await it.open('Release catalog');
  await it.see(/catalog goes to first.*second.*third[^,]*(, pid \d+\)?)?\.$/);
  await it.confirm();

  const [, endSecond, endThird] = await Promise.all(readers);
  endThird?.();
  await it.open(/^Release catalog from first/);
  await it.see('No waiter gets its turn.');
  expect(await it.dialog.getByText('The effect has changed').count()).toBe(0);
  // Holds back the next preview, as if the person were faster than it.
  const arrived = Promise.withResolvers<void>();
  const mayAnswer = Promise.withResolvers<void>();
  await page.route(/route=locks\.release/, async (route) => {
    if (route.request().postDataJSON().preview) {
      arrived.resolve();
      await mayAnswer.promise;
    }
    await route.continue();
  });
  await arrived.promise;
  endSecond?.();
  await it.queued('catalog', 2);
  await it.submit();
  await it.see('Conflict');
  await it.queued('catalog', 2);
  mayAnswer.resolve();
  await it.see(/catalog goes to writer/);
  await it.see(/The effect has changed/);
  await it.confirm();
  await it.queued('catalog', 1);
});

test('releases a lock of etcdctl on etcd, to the waiters that the dialog has named', async () => {
  await using cluster = await launchCluster({ kind: 'etcd', size: 1 });
  const it = await start(cluster.endpoints);
  const holder = spawn(etcdBinary('3.5', 'etcdctl') ?? 'etcdctl', [`--endpoints=${cluster.endpoints[0]}`, 'lock', 'catalog']);
  onTestFinished(() => void holder.kill('SIGKILL'));
  await it.queued('catalog', 1);
  const waiting = lock(await it.join('billing'), ['catalog', 'prices']);
  await it.queued('catalog', 2);
  await show(it.page, 'locks');
  await it.page.getByRole('row', { name: /prices waits for catalog.*nobody/ }).waitFor();
  await it.open('Release catalog');
  await it.see(/catalog goes to billing/);
  await it.confirm();
  expect((await waiting).isHeld).toBe(true);
});
