// Changes flags and settings through their forms.
import { config, type Flags, flags, rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import type { Locator, Page } from 'playwright-core';
import { afterAll, afterEach, expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';
import { launchBrowser, openTab, serveDashboard, show, violationsOf } from './browser.ts';

const browser = await launchBrowser();
const server = await startServer();
const client = await connect({ endpoints: 'memory', transport: server.transport });
const ops = operations(client, { by: 'grace' });
const served = await serveDashboard(client);
const { page, faults } = await openTab(browser, `${served.link}#/flags`);
const dialog = page.getByRole('dialog');
const shop = await flags(client, 'shop');
const schema = z.object({
  limit: z.number().int().min(1).max(100).default(10).describe('Items in a cart'),
  isOpen: z.boolean().default(false),
  level: z.enum(['info', 'warn']).default('info'),
  banner: z.string().max(8).default('hello'),
  hosts: z.array(z.string()).default([]),
  ratio: z.number().gt(0).lt(1).optional(),
  password: z.string().default('hunter2'),
});
const settings = await config(client, 'cart', { schema, report: true });

afterEach(() => expect(faults.splice(0)).toEqual([]));
afterAll(async () => {
  await browser.close();
  await served[Symbol.asyncDispose]();
  await client.close();
  await server.close();
});

const see = (within: Page | Locator, text: string | RegExp): Promise<void> => within.getByText(text).first().waitFor();
const button = (name: string, within: Page | Locator = page): Locator => within.getByRole('button', { name, exact: true });
const rule = (name: string): Locator => dialog.getByRole('group', { name, exact: true });
const flagOf = async (name: string) => (await ops.flags.list({ project: 'shop', name })).flags[0];
const focused = (): Promise<string> => page.evaluate('document.activeElement.ariaLabel');

async function confirm(name = 'Save'): Promise<void> {
  await button(name, dialog).click();
  await dialog.waitFor({ state: 'detached' });
}

test('adds, edits and moves rules by keyboard, and keeps the one that it cannot express', async () => {
  const custom = { '==': [{ '%': [{ var: 'id' }, 2] }, 1] };
  await ops.flags.set('shop', 'search', { ...rollout(), targeting: { if: [custom, 'off', rollout({ percent: 5 }).targeting ?? null] } });
  await show(page, 'flags?project=shop&name=search');
  await button('Add a rule').press('Enter');
  await see(rule('Rule 1'), 'kept as it is');
  expect(await focused()).toBe('Attribute 1');
  await page.keyboard.type('country');
  await rule('Rule 2').getByLabel('Value 1').fill('<b>de</b>, at');
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await expect.poll(focused).toBe('Attribute 2');
  await page.keyboard.type('age');
  await rule('Rule 2').getByLabel('Test 2').selectOption('is at least');
  await rule('Rule 2').getByLabel('Value 2').fill('old');
  await see(dialog, 'Rule 2: age is compared with a number');
  expect(await button('Save').isDisabled()).toBe(true);
  await rule('Rule 2').getByLabel('Value 2').fill('18');
  await button('Move rule 2 up').press('Enter');
  await expect.poll(focused).toBe('Move rule 1 up');
  await rule('Everyone else').getByRole('slider').press('ArrowRight');
  const audience =
    'On for users where country is one of "<b>de</b>", "at" and age is at least 18; otherwise off for users where a custom condition holds; otherwise on for 6 % of users; off for everyone else.';
  await see(dialog, audience);
  expect(await violationsOf(page)).toEqual([]);
  await confirm();
  await see(page.getByRole('region', { name: 'Who gets it' }), audience);
  expect(await page.locator('b').count()).toBe(0);
  expect(await flagOf('search')).toMatchObject({ percent: 6, rules: [{}, { conditions: [{ logic: custom }] }, {}] });
  await expect.poll(() => shop.boolean('search', false, { id: 1, country: 'at', age: 18 })).toBe(true);
});

test('does not overwrite a change that was made while the editor was open', async () => {
  await ops.flags.set('shop', 'race', rollout({ users: ['ada'] }));
  await show(page, 'flags?project=shop&name=race');
  await button('Edit the rules').click();
  await button('Remove rule 1').click();
  await ops.flags.setPercent('shop', 'race', 40);
  await button('Save').click();
  await see(dialog, 'Conflict');
  expect(faults.splice(0)).toEqual([expect.stringContaining('status of 409')]);
  await page.keyboard.press('Escape');
  expect((await flagOf('race'))?.audience).toBe('On for the user "ada"; otherwise on for 40 % of users; off for everyone else.');
});

test('lists a plain value as text, and hides a secret one', async () => {
  await ops.flags.set('shop', 'plain-banner', '<b>$&</b>');
  await ops.flags.set('shop', 'plain-password', 'hunter2');
  await show(page, 'flags?q=plain-');
  await see(page, '"<b>$&</b>" for everyone.');
  await see(page, '"(secret)" for everyone.');
});

test('enables, kills, revives, describes and deletes a flag', async () => {
  await ops.flags.set('shop', 'api-key', { state: 'DISABLED', variants: { main: 'hunter2' }, defaultVariant: 'main' });
  await show(page, 'flags?q=api-key');
  await button('Enable api-key').press('Space');
  await confirm('Enable');
  expect(await flagOf('api-key')).toMatchObject({ state: 'enabled', definition: { variants: { main: 'hunter2' } } });
  await button('Kill api-key').click();
  await confirm('Kill');
  await show(page, 'flags?project=shop&name=api-key');
  await see(page, 'Killed by ada');
  await button('Revive api-key').click();
  await confirm('Revive');
  await button('Kill api-key').waitFor();
  await button('Add a description').click();
  await dialog.getByRole('textbox', { name: 'Description' }).fill('<b>Key</b> of the search');
  await confirm();
  await see(page.getByRole('region', { name: 'Who gets it' }), '<b>Key</b> of the search');
  await button('Delete api-key').click();
  await confirm('Delete the flag');
  expect(await flagOf('api-key')).toBeUndefined();
});

test.for([
  ['true', { cart: true }],
  ['false', { cart: false }],
  ['both', { cart: true, web: false }],
  ['none', {}],
] as const)('a kill turns a flag off if the declared defaults are %s', async ([kind, defaults]) => {
  const project = `incident-${kind}`;
  await ops.flags.set(project, 'payments', true);
  const readers: Flags<{ payments: boolean }>[] = [];
  for (const [application, payments] of Object.entries(defaults)) {
    const own = await connect({ endpoints: 'memory', transport: server.transport, identity: { application } });
    onTestFinished(() => own.close());
    readers.push(await flags(own, project, { defaults: { payments }, report: true }));
  }
  await show(page, `flags?project=${project}&name=payments`);
  await see(page, kind === 'none' ? 'On for everyone' : `Declared by ${Object.keys(defaults).join(', ')}`);
  await button('Kill payments').click();
  await see(dialog, 'It is off for everyone');
  expect(await violationsOf(page)).toEqual([]);
  await confirm('Kill');
  await see(page, 'Killed by ada');
  await see(page, 'Off for everyone while the flag is killed');
  const values = (): unknown[] => readers.map((reader) => reader.value('payments'));
  await expect.poll(values).toEqual(readers.map(() => false));

  await ops.flags.remove(project, 'payments');
  await see(page, 'because the flag is removed');
  await button('Revive payments').click();
  await confirm('Revive');
  await expect.poll(values).toEqual(Object.values(defaults));
});

test('gives each setting the field of its schema, and explains a value outside its range before it is sent', async () => {
  await show(page, 'settings?service=cart');
  const sent: string[] = [];
  page.on('request', (request) => sent.push(request.postData() ?? ''));
  const save = async (path: string, value: unknown): Promise<void> => {
    await confirm();
    await expect.poll(() => Reflect.get(settings.value, path)).toEqual(value);
    await see(page.getByRole('table', { name: 'Settings' }).getByRole('row').filter({ hasText: path }), 'ada');
  };
  await button('Edit limit').click();
  await dialog.getByRole('spinbutton', { name: 'a whole number from 1 to 100' }).fill('4711');
  await see(dialog, 'This is too large. Enter a whole number from 1 to 100.');
  expect(await button('Save').isDisabled()).toBe(true);
  expect(await violationsOf(page)).toEqual([]);
  await dialog.getByRole('spinbutton').fill('100');
  await save('limit', 100);
  expect(sent.join()).not.toContain('4711');
  await button('Edit isOpen').click();
  await dialog.getByRole('switch', { name: 'Value' }).press('Space');
  await save('isOpen', true);
  await button('Edit level').click();
  await dialog.getByRole('combobox', { name: 'Value' }).selectOption('warn');
  await save('level', 'warn');
  await button('Edit banner').click();
  await dialog.getByRole('textbox', { name: 'Value' }).fill('"<b>"');
  await save('banner', '"<b>"');
  await button('Edit hosts').click();
  await dialog.getByRole('textbox', { name: 'a list, in JSON' }).fill('["a"');
  await see(dialog, 'not valid JSON');
  await dialog.getByRole('textbox', { name: 'Value' }).fill('["a"]');
  await save('hosts', ['a']);
  await button('Add a setting').click();
  await dialog.getByLabel('Name').fill('ratio');
  await dialog.getByRole('spinbutton', { name: 'a number above 0 and below 1' }).fill('.5');
  await save('ratio', 0.5);
  await button('Add a setting').click();
  await dialog.getByLabel('Name').fill('password');
  await dialog.getByRole('textbox', { name: 'Value' }).fill('hunter3');
  await dialog.getByRole('checkbox').check();
  await save('password', 'hunter3');
  await button('Edit password').click();
  expect(await dialog.getByRole('textbox', { name: 'Value' }).inputValue()).toBe('');
  expect(await page.content()).not.toContain('hunter');
  await page.keyboard.press('Escape');
});

test('compares an edit with the value of the layer that it writes', async () => {
  const diff = (): Promise<string[]> => dialog.locator('del, ins').allTextContents();
  const stored = async (key: string) => (await client.get(`conclave/config/1/${key}`))?.value;
  await using _mail = await config(client, 'mail', { schema, environment: 'edits', report: true });
  await ops.config.set({ layer: 'environment', environment: 'edits' }, 'limit', 30, { force: true });
  await client.put('conclave/config/1/service/edits/mail/limit', '"50"');
  await client.put('conclave/config/1/service/edits/bare/limit', '"50"');
  await show(page, 'settings?service=mail&environment=edits');
  await see(page, 'default of the schema');
  await button('Edit limit').click();
  await see(dialog, '"50"');
  expect(await diff()).toEqual(['"50"', '50']);
  await confirm();
  expect(await stored('service/edits/mail/limit')).toBe('50');
  await see(page.getByRole('table', { name: 'Settings' }), /^50$/);
  await button('Edit limit').click();
  expect(await diff()).toEqual([]);
  await dialog.getByLabel('Applies to').selectOption('environment');
  expect(await diff()).toEqual(['30', '50']);
  await dialog.getByRole('spinbutton').fill('30');
  expect([await diff(), await button('Save').isDisabled()]).toEqual([[], true]);
  await page.keyboard.press('Escape');

  // Without a schema, the quotes tell the text from the number.
  await show(page, 'settings?service=bare&environment=edits');
  await button('Edit limit').click();
  expect(await dialog.getByRole('textbox', { name: 'Value' }).inputValue()).toBe('"50"');
  await dialog.getByRole('textbox', { name: 'Value' }).fill('50');
  await confirm();
  expect(await stored('service/edits/bare/limit')).toBe('50');
});

test('tries a setting in stages, and shows how each trial ends', async () => {
  const verify = ({ limit }: { limit: number }): void => {
    if (limit === 13) throw new Error('<b>unlucky</b>');
  };
  const fleet = await Promise.all(
    [1, 2, 3].map((at) => config(client, 'stock', { schema, report: true, verify, instance: `stock-${at}` })),
  );
  await expect.poll(() => fleet.every(({ state }) => state.isReported)).toBe(true);
  const limits = (): number[] => fleet.map(({ value }) => value.limit).sort((one, other) => one - other);
  const card = page.getByRole('region', { name: 'Trial' });
  const edit = async (limit: number): Promise<void> => {
    await button('Edit limit').click();
    await dialog.getByRole('spinbutton').fill(`${limit}`);
    await dialog.getByLabel('Rollout').selectOption('stages');
  };
  await show(page, 'settings?service=stock');
  await edit(13);
  await dialog.getByLabel('Stages numbers').fill('2, 1');
  await see(dialog, 'The stage 1 cannot follow 2');
  expect(await button('Start the trial').isDisabled()).toBe(true);
  await dialog.getByLabel('Stages numbers').fill('1, 50%');
  await see(dialog, 'Stage 2: 2 of 3 processes');
  await see(dialog, '1 process beyond the last stage');
  expect(await violationsOf(page)).toEqual([]);
  await confirm('Start the trial');
  await see(page.getByRole('status'), /limit was not saved.*stock-\d.*fails verify: <b>unlucky<\/b>/);
  await see(page.getByRole('table', { name: 'Changes' }), 'tried 13');
  await button('Edit limit').click();
  await dialog.getByRole('spinbutton').fill('13');
  await see(dialog, /This value has failed a trial.*<b>unlucky<\/b>/);
  expect(await page.locator('b').count()).toBe(0);
  await page.keyboard.press('Escape');

  await edit(20);
  await confirm('Start the trial');
  await see(card, '1 of 3 processes');
  expect(limits()).toEqual([10, 10, 20]);
  expect(await violationsOf(page)).toEqual([]);
  await button('Promote the trial of limit').press('Enter');
  await confirm('Promote');
  await see(page, 'the change of limit is saved for all processes');
  await expect.poll(limits).toEqual([20, 20, 20]);

  const other = await ops.trials.start('stock', { limit: 30 }, { stages: [1], soakMs: 3_600_000 });
  await see(card, 'grace');
  await button('Abort the trial of limit').press('Enter');
  await confirm('Abort the trial');
  await see(page.getByRole('status'), 'ada has ended it');
  expect((await other.result).outcome).toBe('aborted');
});

test('offers no switch or button when read-only, and hides the secrets in rules', async () => {
  await ops.flags.set('shop', 'replica', rollout({ when: { db: 'postgres://app:hunter2@db/shop' } }));
  await using readOnly = await serveDashboard(client, { readOnly: true });
  await using tab = await openTab(browser, `${readOnly.link}#/flags`);
  for (const view of ['flags', 'flags?project=shop&name=replica']) {
    await show(tab.page, view);
    await see(tab.page, 'On for users where db is "postgres://app:***@db/shop"');
    expect(await tab.page.locator('main button').count()).toBe(0);
    expect(await tab.page.content()).not.toContain('hunter2');
  }
});

test('shows the applications that declare a flag, and where their code and the store differ', async () => {
  await ops.flags.import('mall', { flags: { 'mall-dark': true, 'mall-size': 'large', 'mall-old': false } });
  await using cart = await connect({ endpoints: 'memory', transport: server.transport, identity: { application: 'cart' } });
  await flags(cart, 'mall', { defaults: { 'mall-dark': false, 'mall-size': 20, 'mall-banner': '' }, report: true });
  await show(page, 'flags?q=mall');
  await see(page.getByRole('row', { name: /mall-dark/ }), 'cart');
  const card = page.getByRole('region', { name: 'The code and the store differ' });
  for (const name of [/mall-banner.*missing/, /mall-size.*another type/, /mall-old.*not declared/])
    await card.getByRole('row', { name }).waitFor();
  expect(await violationsOf(page)).toEqual([]);
  await show(page, 'flags?project=mall&name=mall-size');
  await see(page, 'Declared by cart');
  await see(page, 'Its type is string');
});

test.for([
  ['missing', undefined],
  ['disabled', JSON.stringify({ ...rollout(), state: 'DISABLED' })],
  ['invalid', '{'],
] as const)('kills a flag that is %s, and shows the default that its callers get', async ([kind, text]) => {
  const name = `risky-${kind}`;
  if (text !== undefined) await client.put(`conclave/flags/1/${kind}/flag/${name}`, text);
  const identity = { application: 'cart' };
  await using cart = await connect({ endpoints: 'memory', transport: server.transport, identity, log: false });
  const own = await flags(cart, kind, { defaults: { [name]: true }, report: true });
  await show(page, `flags?q=${name}`);
  await see(page, 'cart declares true');
  await button(`Kill ${name}`).click();
  await see(dialog, 'cart declares true');
  expect(await violationsOf(page)).toEqual([]);
  await confirm('Kill');
  await expect.poll(() => own.value(name)).toBe(false);
  await button(`Revive ${name}`).waitFor();
});
