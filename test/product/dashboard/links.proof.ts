// Opens the page through its links and through a proxy, and removes the only rule of a flag.
import { once } from 'node:events';
import { createServer, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import { rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { afterAll, expect, onTestFinished, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard } from './browser.ts';

const browser = await launchBrowser();
const server = await startServer();
const client = await connect({ endpoints: 'memory', transport: server.transport });
await client.put('stored-key', '');
afterAll(async () => {
  await browser.close();
  await client.close();
  await server.close();
});

test('a token with signs of a URL works in every form of link, which keeps its place', async () => {
  const token = 'one+two&three=%41#/four"five';
  await using served = await serveDashboard(client, { token });
  const [address = ''] = served.link.split('#');
  const forms = [token, encodeURIComponent(token)].flatMap((text) => [`#token=${text}`, `?token=${text}`]);
  for (const form of forms) {
    await using tab = await openTab(browser, `${address}${form}#/keys`);
    await tab.page.getByRole('link', { name: 'stored-key' }).waitFor();
    expect(tab.page.url()).toBe(`${address}#/keys`);
  }
});

test('a link that is pasted into an open tab signs in, and no request has the token in its address', async () => {
  const token = 'one+two&three#/four';
  await using served = await serveDashboard(client, { token });
  await using page = await browser.newPage();
  const addresses: string[] = [];
  page.on('request', (sent) => addresses.push(sent.url().replace(/#.*/, '')));
  await page.goto(served.link.replace(/#.*/, ''));
  await page.goto(served.link);
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
  await page.goto(`${served.link}#/keys`);
  await page.getByRole('link', { name: 'stored-key' }).waitFor();
  expect(addresses.join()).not.toContain('three');
});

test('names the cause behind a proxy that drops the port, in a browser that does not name the site', async () => {
  await using served = await serveDashboard(client);
  const link = new URL(served.link);
  const { port } = link;
  const proxy = createServer((incoming, outgoing) => {
    // Browsers send these headers only to loopback and over TLS.
    const passed = Object.entries(incoming.headers).filter(([name]) => !name.startsWith('sec-fetch-'));
    const headers = { ...Object.fromEntries(passed), host: '127.0.0.1' };
    const onward = request({ host: '127.0.0.1', port, path: incoming.url, method: incoming.method, headers }, (answer) =>
      answer.pipe(outgoing.writeHead(answer.statusCode ?? 502, answer.headers)),
    );
    incoming.pipe(onward.on('error', () => outgoing.destroy()));
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => proxy.close().closeAllConnections());
  link.port = `${(proxy.address() as AddressInfo).port}`;
  await using tab = await openTab(browser, link.href);
  await tab.page.getByText('pass on the Host header with its port').first().waitFor();
});

test('removes the only rule of a flag', async () => {
  const { flags } = operations(client);
  await flags.set('shop', 'beta', rollout({ when: { plan: ['plus'] } }));
  await using served = await serveDashboard(client);
  await using tab = await openTab(browser, `${served.link}#/flags`);
  const { page } = tab;
  await page.getByRole('link', { name: 'beta', exact: true }).click();
  await page.getByRole('button', { name: 'Edit the rules' }).click();
  await page.getByRole('button', { name: /^Remove/ }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Save' }).click();
  await page.getByRole('dialog').waitFor({ state: 'hidden' });
  const [flag] = (await flags.list({ project: 'shop', context: { targetingKey: 'ada', plan: 'plus' } })).flags;
  expect(flag?.definition).not.toHaveProperty('targeting');
  expect(flag?.evaluation?.value).toBe(false);
});

test('links a key that is not valid from its list and from its finding', async () => {
  const key = 'conclave/schedule/runs/nightly';
  await client.put(key, 'broken');
  await using served = await serveDashboard(client);
  for (const [screen, name] of [
    ['jobs', key],
    ['overview', `The key ${key} is not valid`],
  ] as const) {
    await using tab = await openTab(browser, `${served.link}#/${screen}`);
    await tab.page.getByRole('link', { name, exact: true }).click();
    await tab.page
      .getByRole('button', { name: /^Delete/ })
      .first()
      .waitFor();
    expect(new URL(tab.page.url()).hash).toBe(`#/keys?key=${encodeURIComponent(key)}`);
  }
});
