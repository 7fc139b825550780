// Two people with different rights use `conclave ui --login` at once, on a store with the certificates and the secret of `conclave serve`.
import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { newSecret, Secret } from '@conclave/server/internal/secret';
import type { Page } from 'playwright-core';
import { afterAll, expect, test } from 'vitest';
import { z } from 'zod';
import { memberCertificates } from '../../../packages/server/src/serve/credentials/certificates.ts';
import { CertificateFiles } from '../../network/tls/certificate-files.ts';
import { inProcess } from '../cli/conclave.ts';
import { launchBrowser, openTab, show, startCommand, violationsOf } from './browser.ts';

const files = new CertificateFiles();
const secretText = newSecret(1);
const secret = new Secret(secretText);
const issued = memberCertificates({ runtime: { wall: Date.now }, secrets: () => [secret], side: 'client', hosts: ['127.0.0.1'] })();
const server = await startServer({ listen: 'https://127.0.0.1:0', ...files.pair('member', issued), bcryptCost: 4, log: false });
const address = `${server.endpoints[0]}`.replace('https://', '');
const store = ['--url', address, '--secret-file', files.write('cluster.secret', `${secretText}\n`), '--timeout', '60s'];
const root = await connect(`etcd://${address}?pin=${secret.pin}`, {
  deadlineMs: 60_000,
  credentials: { username: secret.user, password: secret.password },
});
const browser = await launchBrowser();
afterAll(async () => {
  await browser.close();
  await root.close();
  await server.close();
});

for (const name of ['root', secret.user]) {
  await root.users.add(name, { password: secret.password });
  await root.users.grantRole(name, 'root');
}
await root.auth.enable();

async function conclave(line: string): Promise<string> {
  const { code, stdout, stderr } = await inProcess([...line.split(' '), ...store]).ended;
  expect(code, stderr).toBe(0);
  return stdout;
}

async function logIn(page: Page, name: string, password: string): Promise<void> {
  await page.getByLabel('Name', { exact: true }).fill(name);
  await page.getByLabel('Password').fill(password);
  await page.getByRole('button', { name: 'Log in' }).click();
}

test('two people see and change only what each may, and removing one ends that session', async () => {
  const adasPassword = new URL(await conclave('access add ada --operator')).password;
  // The narrower role of docs/guides/dashboard.md.
  await conclave('roles add blog');
  for (const part of ['flags/1', 'flag-changes/1', 'journal/1/flags'])
    await conclave(`roles grant blog readwrite conclave/${part}/blog/ --prefix`);
  await root.users.add('bob', { password: 'password of bob' });
  await root.users.grantRole('bob', 'blog');
  await conclave('flags create shop new-checkout');
  await conclave('flags create blog comments');

  await using ui = await startCommand('ui', '--login', ...store);
  expect(ui.dashboard).not.toContain('token');
  await using ada = await openTab(browser, `${ui.dashboard}#/flags`);
  await using bob = await openTab(browser, `${ui.dashboard}#/flags`, 390);
  await logIn(bob.page, 'bob', 'wrong');
  await logIn(ada.page, 'ada', adasPassword);
  await bob.page.getByText('The name or the password is wrong').waitFor();
  expect(await violationsOf(bob.page)).toEqual([]);
  await ada.page.getByRole('link', { name: 'new-checkout' }).waitFor();
  await logIn(bob.page, 'bob', 'password of bob');
  await bob.page.getByRole('link', { name: 'comments' }).waitFor();
  for (const screen of ['flags', 'changes', 'overview']) {
    await show(bob.page, screen);
    expect(await bob.page.content()).not.toContain('new-checkout');
  }
  expect(JSON.stringify(await ada.page.context().storageState())).not.toContain(adasPassword);
  expect(await ada.page.context().cookies()).toEqual([]);

  const kill = `fetch('?route=flags.kill', {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'x-conclave-session': localStorage['conclave-session:/'] },
    body: JSON.stringify({ project: 'shop', name: 'new-checkout' }),
  }).then(({ status }) => status)`;
  expect(await bob.page.evaluate(kill)).toBe(403);
  expect(await bob.page.evaluate(kill.replace('shop', 'blog').replace('new-checkout', 'comments'))).toBe(200);
  expect(await ada.page.evaluate(kill)).toBe(200);
  expect(JSON.parse(await conclave('changes --json')).changes.slice(0, 2)).toMatchObject([{ by: 'ada' }, { by: 'bob' }]);

  // The next person at the same browser finds nothing of the last, also in another tab.
  const otherTab = await ada.page.context().newPage();
  await otherTab.goto(`${ui.dashboard}#/flags`);
  await otherTab.getByRole('link', { name: 'new-checkout' }).waitFor();
  await conclave('users remove bob --yes');
  await bob.page.getByText('Your session has ended').waitFor();
  expect(await ada.page.evaluate(kill)).toBe(200);
  await ada.page.getByRole('button', { name: 'Log out' }).click();
  for (const page of [ada.page, otherTab]) {
    await page.getByLabel('Password').waitFor();
    expect(await page.content()).not.toContain('new-checkout');
  }
  expect(ada.faults).toEqual([]);
});

test('a trial goes on after a logout, and ends when its user is removed', async () => {
  const password = new URL(await conclave('access add eve --operator')).password;
  await using settings = await config(root, 'cart', { schema: z.object({ limit: z.number().default(10) }), report: true });
  const patience = { timeout: 60_000 };
  await expect.poll(() => settings.state.isReported, patience).toBe(true);
  await using ui = await startCommand('ui', '--login', ...store);
  await using eve = await openTab(browser, `${ui.dashboard}#/settings?service=cart`);
  const tryAndLogOut = async (limit: number, soakMs: number): Promise<void> => {
    await logIn(eve.page, 'eve', password);
    await eve.page.getByRole('button', { name: 'Log out' }).waitFor();
    const trial = { target: { service: 'cart' }, path: 'limit', text: `${limit}`, stages: ['100%'], soakMs };
    const start = `fetch('?route=trials.start', {
      method: 'POST',
      headers: { 'content-type': 'application/json', 'x-conclave-session': localStorage['conclave-session:/'] },
      body: ${JSON.stringify(JSON.stringify(trial))},
    }).then(({ status }) => status)`;
    expect(await eve.page.evaluate(start)).toBe(200);
    await eve.page.getByRole('button', { name: 'Log out' }).click();
    await eve.page.getByLabel('Password').waitFor();
  };
  await tryAndLogOut(20, 3_000);
  const lastChange = async () => (await operations(root).config.history('cart')).changes[0];
  await expect.poll(lastChange, patience).toBeDefined();
  expect(await lastChange()).toMatchObject({ action: 'set', by: 'eve' });

  await tryAndLogOut(30, 3_600_000);
  await expect.poll(() => settings.value.limit, patience).toBe(30);
  await conclave('users remove eve --yes');
  await expect.poll(() => settings.value.limit, patience).toBe(20);
});
