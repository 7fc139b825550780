import { flags, rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { captureWarnings, eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, it, test } from 'vitest';

const reports = prefix('conclave/flag-reports/1/');
const options = { defaults: { dark: false, size: 20, banner: 'hello' }, report: true };

onEveryTarget('reports of flags', (target) => {
  it('name the applications of each flag, and the flags that are missing, of another type or undeclared', async () => {
    const { namespace } = target;
    const ops = operations(namespace);
    await ops.flags.import('shop', { flags: { dark: rollout(), size: rollout(), old: rollout() } });
    await ops.flags.set('bank', 'other', rollout());
    expect(await ops.flags.list()).not.toHaveProperty('mismatches');
    const as = async (application: string) => (await target.connect({ identity: { application } })).namespace(target.space);
    await using cart = await flags(await as('@shop/cart'), 'shop', options);
    await using _web = await flags(await as('web'), 'shop', { defaults: { dark: true, size: false }, report: true });
    await using _quiet = await flags(await as('quiet'), 'shop', { defaults: { old: true } });
    await eventually('both reports', async () => (await namespace.list(reports)).kvs.length === 2);

    const list = await ops.flags.list();
    expect(list.flags.map(({ name, declaredBy }) => [name, declaredBy])).toEqual([
      ['other', undefined],
      ['dark', ['@shop/cart', 'web']],
      ['old', undefined],
      ['size', ['@shop/cart', 'web']],
    ]);
    expect(list.mismatches).toMatchObject([
      { project: 'shop', name: 'banner', kind: 'missing', applications: ['@shop/cart'] },
      { project: 'shop', name: 'old', kind: 'undeclared', applications: [] },
      { project: 'shop', name: 'size', kind: 'other-type', applications: ['@shop/cart'] },
    ]);
    expect(list.problems).toEqual([]);
    expect(cart.state.issues).toEqual([]);
    expect((await ops.flags.list({ name: 'banner' })).mismatches).toHaveLength(1);
    expect(JSON.stringify((await namespace.list(reports)).kvs.map(({ value }) => value))).not.toContain('hello');

    const bad = { 'shop/a': '{', 'shop/b': '{"flags":{"dark":"date"}}', stray: '{"flags":{}}' };
    for (const [key, value] of Object.entries(bad)) await namespace.put(`conclave/flag-reports/1/${key}`, value);
    expect((await ops.flags.list()).problems).toHaveLength(3);
  });
});

onEveryTarget('reports of flags with permissions', (target) => {
  it('are written with the role of a service, and cost an older role one warning and nothing else', async () => {
    const { client } = target;
    await operations(client).flags.set('shop', 'dark', rollout({ percent: 100 }));
    const { credentials } = await operations(client).access.add('cart');
    for (const [name, start] of Object.entries({ old: 'conclave/flags/1/', blind: 'conclave/flag-reports/1/' })) {
      await client.roles.add(name);
      await client.roles.grantPermission(name, { type: 'read', target: prefix(start) });
    }
    for (const name of ['old', 'blind', 'root']) {
      await client.users.add(name, { password: 'secret' });
      await client.users.grantRole(name, name);
    }
    await client.auth.enable();
    using warnings = captureWarnings();
    const login = (username: string, secret = 'secret') =>
      target.connect({ credentials: { username, password: secret }, identity: { application: 'server.js' } });

    const service = await login('cart', credentials?.password);
    await using _new = await flags(service, 'shop', options);
    await eventually('the report', async () => (await service.list(reports)).kvs.length === 1);

    const old = await login('old');
    await using shop = await flags(old, 'shop', options);
    await eventually('the warning', () => warnings.codes().length > 0);
    expect(shop.value('dark')).toBe(true);
    const list = await operations(old).flags.list();
    expect(list).toMatchObject({ flags: [{ name: 'dark' }], problems: [] });
    expect(list).not.toHaveProperty('mismatches');
    expect(warnings.codes()).toEqual(['CONCLAVE_NOT_REPORTED']);
    expect(warnings.all[0]?.message).toContain('conclave access add');
    // Flags that a user may not read are not missing.
    expect(await operations(await login('blind')).flags.list()).not.toHaveProperty('mismatches');
  });
});

test('a process that starts without the store reports once it is back, and never again', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const outage = async (during: () => Promise<unknown>): Promise<void> => {
    c.crash(1);
    await during();
    await c.advance(60_000);
    await c.restart(1);
    await c.advance(60_000);
  };
  await outage(() => c.run(flags(client, 'shop', { ...options, lazy: true })));
  await outage(async () => {});
  expect((await c.run(client.list(reports))).kvs).toMatchObject([{ version: 1n }]);
});

test('services that share the name of their script all count while they run, and a named application has its last report', async () => {
  await using c = await cluster({ size: 1 });
  const reader = await c.client();
  const start = async (application: string, flag: string) => {
    const client = await c.client({ identity: { application } });
    const shop = await c.run(flags(client, 'shop', { defaults: { [flag]: false }, report: true }));
    await c.advance(1_000);
    return shop;
  };
  const declared = async () => (await c.run(operations(reader).flags.list())).mismatches?.map((one) => `${one.name} ${one.applications}`);
  const cart = await start('main.js', 'a');
  const twin = await start('main.js', 'a');
  expect((await c.run(reader.list(reports))).count).toBe(1);
  await start('main.js', 'b');
  await start('web', 'c');
  await start('web', 'd');
  await c.run(twin.close());
  await c.advance(60_000);
  expect(await declared()).toEqual(['a main.js', 'b main.js', 'd web']);
  await c.run(cart.close());
  await c.advance(1_000);
  expect(await declared()).toEqual(['b main.js', 'd web']);
});

test('report is refused without defaults', async () => {
  await expect(flags(undefined, 'shop', { report: true, fixed: {} })).rejects.toThrow('pass them as the option defaults');
});

test.for(['cart', 'main.js'])('the application %s reports again to a store that has lost its data', async (application) => {
  using warnings = captureWarnings();
  let server = await startServer({ listen: '127.0.0.1:0' });
  await using _last = { [Symbol.asyncDispose]: () => server.close() };
  const address = new URL(server.clientUrls[0] ?? '').host;
  await using client = await connect(address, { identity: { application }, deadlineMs: 60_000 });
  for (let count = 0; count < 20; count++) await client.put('other', '');
  await using _shop = await flags(client, 'shop', options);
  await eventually('the report', async () => (await client.list(reports)).count === 1);
  await server.close();
  server = await startServer({ listen: address });
  await eventually('the second report', async () => (await client.list(reports)).count === 1);
  expect(warnings.codes()).not.toContain('CONCLAVE_NOT_REPORTED');
});
