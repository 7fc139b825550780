// An action applies to the state that its dialog showed, and the dialog tells its whole effect.
import { flags, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import type { Locator, Page } from 'playwright-core';
import { afterAll, afterEach, expect, test } from 'vitest';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const browser = await launchBrowser();
const server = await startServer();
const client = await connect({ endpoints: 'memory', transport: server.transport, identity: { application: 'cart' }, log: false });
const ops = operations(client, { by: 'grace' });
const served = await serveDashboard(client);
const { page, faults } = await openTab(browser, served.link);
const dialog = page.getByRole('dialog');

afterEach(() => expect(faults.splice(0).filter((fault) => !fault.includes('status of 409'))).toEqual([]));
afterAll(async () => {
  await browser.close();
  await served[Symbol.asyncDispose]();
  await client.close();
  await server.close();
});

const see = (within: Page | Locator, text: string | RegExp): Promise<void> => within.getByText(text).first().waitFor();
const button = (name: string, within: Page | Locator = page): Locator => within.getByRole('button', { name, exact: true });

async function confirm(name: string): Promise<void> {
  await button(name, dialog).click();
  await dialog.waitFor({ state: 'detached' });
}

/** Confirms, waits for a refusal, and closes the dialog. Returns its text. */
async function refusalOf(name: string): Promise<string> {
  await button(name, dialog).click();
  const text = await dialog.getByRole('alert').innerText();
  await confirm('Cancel');
  return text;
}

test('a save conflicts with a change of its value through a parent in another layer, and not with one of a sibling', async () => {
  const edit = async (change: object): Promise<void> => {
    await button('Edit db.poolSize').click();
    await dialog.getByLabel('Value').fill('9');
    await ops.config.set({ layer: 'shared' }, 'db', change);
  };
  await ops.config.set({ layer: 'shared' }, 'db', { poolSize: 5, host: 'a' });
  await show(page, 'settings?service=cart');
  await edit({ poolSize: 7, host: 'second' });
  expect(await refusalOf('Save')).toMatch(/Conflict.*in shared was changed at revision \d+ by grace/);
  await see(page.getByRole('table', { name: 'Settings' }), '"second"');
  await edit({ poolSize: 7, host: 'third' });
  await confirm('Save');
  expect((await ops.config.why('cart', 'db')).value).toEqual({ poolSize: 9, host: 'third' });
});

test('on the page of an object, a row removes only its own setting, and a part of a stored object has no such button', async () => {
  await ops.config.set({ layer: 'shared' }, 'smtp', { port: 25 });
  await ops.config.set('mailer', 'smtp.host', 'mail');
  await ops.config.set('mailer', 'smtp.port', 587);
  await show(page, 'settings?service=mailer&path=smtp');
  await button('Remove smtp.port from the layer service').click();
  await see(dialog, 'The next value is from the layer “shared”');
  expect(await dialog.locator('del, ins').allInnerTexts()).toEqual(['587', '25']);
  await confirm('Remove');
  expect((await ops.config.why('mailer', 'smtp')).value).toEqual({ host: 'mail', port: 25 });
  await show(page, 'settings?service=mailer&path=smtp.port');
  await see(page, 'set as smtp');
  expect(await page.getByRole('button', { name: /^Remove/ }).count()).toBe(0);
});

test('a request for a run can be undone only until the run starts', async () => {
  const open = () => schedule(client, 'nightly', '0 3 1 1 *', () => undefined);
  await (await open()).close();
  await ops.jobs.run('nightly');
  await show(page, 'changes');
  await button('Undo run of nightly').waitFor();
  await using _job = await open();
  await button('Undo run of nightly').waitFor({ state: 'detached' });
  expect((await ops.changes.list({ kind: 'job' })).changes).toMatchObject([{ action: 'run', canUndo: false }]);
});

test('Undelete conflicts with a later deletion, and is not offered for a key that had a lease', async () => {
  const putAndDelete = async (value: string): Promise<void> => {
    await client.put('menu', value);
    await client.delete('menu');
  };
  await putAndDelete('leek');
  await show(page, 'keys?key=menu');
  await button('Undelete menu').click();
  await putAndDelete('pea');
  expect(await refusalOf('Undelete')).toContain('Conflict');
  await see(page, 'pea');
  await button('Undelete menu').click();
  await confirm('Undelete');
  expect((await client.get('menu'))?.value).toBe('pea');

  const lease = await client.lease.grant({ ttlSeconds: 60 });
  await client.put('owner', 'cart', { lease });
  await lease.revoke();
  await show(page, 'keys?key=owner');
  await see(page, 'It had a lease, so it cannot be undeleted');
  expect(await page.getByRole('button', { name: /^(Undelete|Restore)/ }).count()).toBe(0);
});

test('creating a flag says that it exists, and works once it is deleted', async () => {
  const fill = async (): Promise<void> => {
    await button('Create a flag').click();
    await dialog.getByLabel('Name').fill('search');
    await dialog.getByLabel('Project').fill('blog');
  };
  await ops.flags.set('blog', 'search', true);
  await show(page, 'flags');
  await fill();
  expect(await refusalOf('Create')).toMatch(/^The project blog has a flag search already/);
  await ops.flags.remove('blog', 'search');
  await fill();
  await confirm('Create');
});

test('deleting a killed flag conflicts with its revival, and reviving a deleted one with its creation', async () => {
  await ops.flags.set('blog', 'ads', false);
  await ops.flags.kill('blog', 'ads');
  await show(page, 'flags?project=blog&name=ads');
  await button('Delete ads').click();
  await ops.flags.revive('blog', 'ads');
  expect(await refusalOf('Delete the flag')).toMatch(/Conflict.*was revived/);

  await ops.flags.kill('blog', 'ads');
  await ops.flags.remove('blog', 'ads');
  await see(page, 'because the flag is removed');
  await button('Revive ads').click();
  await ops.flags.set('blog', 'ads', true);
  expect(await refusalOf('Revive')).toContain('Conflict');
});

test('Delete, Undo and Revive say that they turn a feature on, and where', async () => {
  await using _shop = await flags(client, 'shop', { defaults: { payments: true, banner: false }, report: true });
  const turnsOn = 'This turns payments on for everyone, where the default in the code is true: cart declares true.';
  const textOf = async (opener: string, verb: string): Promise<string> => {
    await button(opener).click();
    await button(verb, dialog).click({ trial: true });
    const text = await dialog.innerText();
    expect(await violationsOf(page)).toEqual([]);
    await confirm('Cancel');
    return text;
  };
  for (const name of ['payments', 'banner']) await ops.flags.set('shop', name, false);
  await show(page, 'flags?project=shop&name=banner');
  await see(page, 'Declared by cart');
  expect(await textOf('Delete banner', 'Delete the flag')).not.toContain('turns');
  await show(page, 'flags?project=shop&name=payments');
  expect(await textOf('Delete payments', 'Delete the flag')).toContain(turnsOn);
  expect(await textOf('Undo set of payments', 'Undo')).toContain(turnsOn);
  await ops.flags.kill('shop', 'payments');
  await see(page, 'Killed by grace');
  expect(await textOf('Delete payments', 'Delete the flag')).not.toContain('turns');
  await ops.flags.remove('shop', 'payments');
  await see(page, 'because the flag is removed');
  expect(await textOf('Revive payments', 'Revive')).toContain(turnsOn);
  expect(await textOf('Undo kill of payments', 'Undo')).toContain(turnsOn);
});

test('a resume leaves a later pause of a job, also if neither pause has a time', async () => {
  await using _job = await schedule(client, 'sweep', '0 3 * * *', () => undefined);
  const pause = () => client.put('conclave/schedule/control/sweep/pause', '{}');
  await pause();
  await show(page, 'jobs');
  await button('Resume sweep').click();
  await ops.jobs.resume('sweep');
  await pause();
  expect(await refusalOf('Resume')).toContain('was paused again, so it stays paused');
  expect((await ops.jobs.get('sweep')).job.pause).not.toBeNull();
});
