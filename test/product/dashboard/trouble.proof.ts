// Keeps the page open while things go wrong, on our server and on etcd.
import { rmSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { startWebhook } from '@conclave/dashboard/internal';
import { campaign, config, lock, once, register, rollout, schedule } from '@conclave/recipes';
import { barrier, counter, ids, latch, queue, rateLimit, semaphore, shards } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { eventually, launchCluster, launchServer, testTargets } from '@conclave/testkit';
import type { Page } from 'playwright-core';
import { afterAll, expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';
import { launchBrowser, openTab, screens, serveDashboard, show, violationsOf } from './browser.ts';

const browser = await launchBrowser();
afterAll(() => browser.close());

const targets = testTargets().filter(({ skip }) => skip === undefined);
const see = (page: Page, text: string | RegExp): Promise<void> => page.getByText(text).first().waitFor();
const gone = (page: Page, text: string): Promise<void> => page.getByText(text).first().waitFor({ state: 'detached' });

const kinds = ['conclave', 'etcd'] as const;

test('says when messages of the webhook wait, and when one was skipped', async () => {
  await using server = await launchServer();
  await using client = await connect({ endpoints: server.address, log: false });
  let status = 503;
  const receiver = createServer((_, response) => response.writeHead(status).end());
  await new Promise<void>((resolve) => receiver.listen(0, '127.0.0.1', resolve));
  onTestFinished(() => receiver.close().closeAllConnections());
  const stop = await startWebhook(client, { url: `http://127.0.0.1:${(receiver.address() as AddressInfo).port}`, name: 'prod' });
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, served.link);
  await operations(client).config.set('cart', 'limit', 1);
  await see(tab.page, 'Messages of the webhook wait, because the receiver answers with status 503');
  status = 400;
  await see(tab.page, 'The webhook has skipped 1 message');
  await gone(tab.page, 'Messages of the webhook wait');
  await stop();
  expect(tab.faults).toEqual([]);
});

test.each(kinds)('stays live when the leader of %s is killed, and says when it is not', async (kind) => {
  await using cluster = await launchCluster({ kind, size: 3 });
  await using client = await connect({ endpoints: cluster.endpoints, log: false });
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, `${served.link}#/keys`);
  const { page } = tab;
  const write = async (key: string): Promise<void> => {
    await eventually('a write succeeds', () => client.put(key, '').then(Boolean, () => false), 60_000);
    await page.getByRole('link', { name: key }).waitFor();
  };
  await write('before');

  const leader = await cluster.leader();
  await leader.kill();
  await write('after-the-kill');
  await see(page, 'Live · 2 of 3 members');
  await show(page, 'cluster');
  await page
    .getByRole('row')
    .filter({ hasText: new RegExp(`^${leader.name} .*unreachable`) })
    .waitFor();
  await page.getByRole('region', { name: 'What to do' }).getByText(leader.name).first().waitFor();

  await show(page, 'keys');
  const next = await cluster.leader();
  await next.kill();
  await see(page, 'The store does not answer');
  await see(page, 'after-the-kill');
  await Promise.all([leader.restart(), next.restart()]);
  await write('after-the-outage');
  await gone(page, 'The store does not answer');
  expect(tab.faults).toEqual([]);

  const resume = served.interrupt();
  await see(page, 'Disconnected.');
  await client.put('while-away', '');
  resume();
  await see(page, 'while-away');
  await gone(page, 'Disconnected.');
  expect(tab.faults.filter((fault) => !fault.includes('net::ERR_'))).toEqual([]);
});

test.each(targets.slice(0, 2))('shows markup in every name and value as text, on $name', async ({ start }) => {
  const markup = `"'><img src=x onerror=alert(1)></script><b id=injected>&amp;#?%\u202e`;
  const shown = markup.replace('\u202e', '\\u202e');
  await using server = await start();
  await using client = await connect({ endpoints: server.address, identity: { application: markup, host: markup }, log: false });
  const ops = operations(client, { by: markup });
  await lock(client, markup);
  void lock(client, markup).catch(() => undefined);
  await campaign(client, `${markup}!`, { value: markup });
  await once(client, markup, { keepSeconds: 86_400 }, () => undefined);
  await schedule(client, markup, '0 3 * * *', () => Promise.reject(new Error(markup)));
  await ops.jobs.run(markup, { reason: markup });
  await register(client, markup, { id: markup, address: markup, zone: markup, version: markup, tags: [markup] });
  await ops.services.drain(markup, markup, { reason: markup });
  await config(client, markup, { schema: z.looseObject({}), report: true });
  await ops.config.set(markup, 'banner', markup, { reason: markup, force: true });
  await ops.config.set(markup, '<b id=injected>', 1, { force: true });
  await ops.flags.set(markup, markup, { ...rollout({ users: [markup], values: { on: markup, off: '' } }) }, { reason: markup });
  const lasting = { ttlSeconds: 600 };
  await semaphore(client, markup, { limit: 1, ...lasting });
  const own = ({ signal }: { signal: AbortSignal }) =>
    new Promise<void>((end) => (signal.aborted ? end() : signal.addEventListener('abort', () => end())));
  await shards(client, markup, [markup], { value: markup, ...lasting }, own);
  await barrier(client, markup, { parties: 2, participant: markup, ...lasting });
  await (await latch(client, markup, { count: 2 })).countDown(markup);
  await (await counter(client, markup)).add(1);
  await (await ids(client, markup)).next();
  await (await rateLimit(client, markup, { limit: 1, perMs: 1_000 })).take();
  const items = await queue(client, markup);
  await items.add(markup, { id: markup });
  await items.consume({ maxAttempts: 1, ...lasting }, () => Promise.reject(new Error(markup)));
  await eventually('the item is a dead letter', async () => (await items.counts()).dead === 1);
  await client.put(`${markup}/${markup}.`.replaceAll('<img', '<i'), markup);
  await client.put(new Uint8Array([0xff, 0x2f, 0xfe]), new Uint8Array([0xff]));
  await eventually('the job has failed', async () => (await ops.jobs.get(markup)).job.isFailing);

  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, served.link, 360);
  const { page } = tab;
  const name = encodeURIComponent(markup);
  const details = [
    ...['locks', 'semaphores', 'shards', 'jobs', 'barriers', 'queues', 'services'].map((screen) => `${screen}?name=${name}`),
    `leaders?name=${name}!`,
    `settings?service=${name}`,
    `settings?service=${name}&path=banner`,
    `flags?project=${name}&name=${name}&user=${name}`,
    `keys?q=onerror&key=${encodeURIComponent(`${markup}/${markup}.`.replaceAll('<img', '<i'))}`,
  ];
  for (const view of [...screens.filter((screen) => screen !== 'keys' && screen !== 'cluster'), ...details]) {
    await show(page, view);
    await page.getByRole('main').getByText(shown.slice(3, 33)).first().waitFor();
    expect([view, await page.locator('img, b, #injected, body script, [role=alert] *').count()]).toEqual([view, 0]);
    expect(await page.locator('main').textContent()).not.toContain('\u202e');
    expect([view, await page.evaluate('document.documentElement.scrollWidth')]).toEqual([view, 360]);
  }
  await show(page, 'locks');
  await page.getByRole('button', { name: 'Release' }).click();
  await page.getByRole('heading', { name: `Release ${shown}?` }).waitFor();
  await show(page, 'keys');
  await page.getByRole('link', { name: '\ufffd/ 1 key' }).click();
  await page.getByRole('list', { name: 'Keys and folders' }).getByRole('link', { name: '\ufffd', exact: true }).click();
  await see(page, '/w==');
  expect(tab.faults).toEqual([]);
});

test.each(targets)('shows code on empty screens, no buttons when read-only, and missing permissions, on $name', async ({ name, start }) => {
  await using server = await start();
  await using root = await connect(server.address);
  await using served = await serveDashboard(root, { readOnly: true });
  await using tab = await openTab(browser, served.link);
  await see(tab.page, 'All is well');
  for (const screen of screens.slice(1, -1)) {
    await show(tab.page, screen);
    expect((await tab.page.getByRole('figure', { name: 'example' }).textContent())?.split('\n')).toHaveLength(3);
  }
  if (name === 'conclave-server') expect(await violationsOf(tab.page)).toEqual([]);
  await operations(root).flags.set('shop', 'search', rollout({ percent: 5 }));
  await root.put('mine/a', '1');
  await show(tab.page, 'flags?project=shop&name=search');
  await see(tab.page, 'on for 5 %');
  expect(await tab.page.getByRole('main').getByRole('button').count()).toBe(0);

  await root.users.add('root', { password: 'secret' });
  await root.users.grantRole('root', 'root');
  await root.roles.add('mine');
  await root.roles.grantPermission('mine', { type: 'readwrite', target: prefix('mine/') });
  await root.users.add('ada', { password: 'secret' });
  await root.users.grantRole('ada', 'mine');
  expect(tab.faults).toEqual([]);
  await root.auth.enable();
  await using limited = await connect(server.address, { credentials: { username: 'ada', password: 'secret' } });
  await using servedLimited = await serveDashboard(limited);
  await using limitedTab = await openTab(browser, servedLimited.link);
  await see(limitedTab.page, 'Hidden by your roles: locks, leaders, jobs, services, settings, flags, queues');
  expect(await limitedTab.page.locator('.areas .card').count()).toBe(1);
  await show(limitedTab.page, 'flags');
  await limitedTab.page.getByText('Your roles do not allow you to read this').click();
  await see(limitedTab.page, 'grant read permission');
  await show(limitedTab.page, 'keys');
  await see(limitedTab.page, 'A permission is missing');
  expect(await limitedTab.page.getByRole('list', { name: 'Keys and folders' }).textContent()).toBe('mine/ 1 key');
  expect(limitedTab.faults).toEqual([]);
});

test('says that the store went back in time', async () => {
  await using server = await launchServer();
  await using client = await connect(server.address, { log: false });
  for (const value of 'abc') await client.put('a', value);
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, served.link);
  await see(tab.page, 'All is well');
  await server.stop();
  rmSync(server.dataDir, { recursive: true });
  await server.restart();
  await see(tab.page, 'from revision 4 to 1');
});

test('gives up its stream while hidden, and refuses a browser without the token', async () => {
  await using server = await (targets[0] as (typeof targets)[number]).start();
  await using client = await connect(server.address);
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, `${served.link}#/keys`);
  await see(tab.page, 'The store has no keys');
  const setHidden = (isHidden: boolean) =>
    tab.page.evaluate(`Object.defineProperty(document, 'hidden', { value: ${isHidden}, configurable: true });
      document.dispatchEvent(new Event('visibilitychange'))`);
  await Promise.all([tab.page.waitForEvent('requestfailed'), setHidden(true)]);
  await client.put('while-hidden', '');
  await setHidden(false);
  await see(tab.page, 'while-hidden');

  await using stranger = await openTab(browser, tab.page.url());
  await see(stranger.page, 'the token is missing');
});
