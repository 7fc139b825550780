import { type Client, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, onTestFinished, test } from 'vitest';
import { Account, type ConnectAs, verify } from './account.ts';

const credentials = { username: 'ada', password: 'a password' };

/** Opens the account of a person who has no page open, so that only the repeated login can notice anything. */
async function open() {
  const store = await cluster({ size: 1 });
  onTestFinished(() => store.close());
  const root = await store.client({ log: false, credentials: { ...credentials, username: 'root' } });
  await store.run(async () => {
    for (const name of ['root', 'ada']) {
      await root.roles.add(name);
      await root.users.add(name, { password: credentials.password });
      await root.users.grantRole(name, name);
    }
    await root.roles.grantPermission('ada', { type: 'readwrite', target: prefix('') });
    await root.auth.enable();
  });
  const connectAs: ConnectAs = (login) => store.client({ log: false, credentials: login });
  const seen = { isRefused: false };
  const onRefused = (): void => {
    seen.isRefused = true;
  };
  const account = new Account(await store.run(() => verify(connectAs, credentials)), {
    credentials,
    connectAs,
    namespace: undefined,
    onRefused,
  });
  return { store, root, account, seen };
}

test.each<[string, (root: Client) => Promise<void>]>([
  ['the removal of its user', (root) => root.users.delete('ada')],
  ['a change of its password', (root) => root.users.changePassword('ada', 'another')],
  ['the end of authentication', (root) => root.auth.disable()],
])('an account is refused within a minute of %s', async (_, change) => {
  const { store, root, seen } = await open();
  await store.advance(45_000);
  expect(seen.isRefused).toBe(false);
  await store.run(() => change(root));
  await store.advance(60_000);
  expect(seen.isRefused).toBe(true);
});

test('an account drops all that it has read when its permissions change', async () => {
  const { store, root, account } = await open();
  const { userContext } = account;
  await store.advance(60_000);
  expect(account.userContext).toBe(userContext);
  await store.run(() => root.users.revokeRole('ada', 'ada'));
  await store.advance(60_000);
  expect(userContext.hub.isClosed).toBe(true);
  expect(account.userContext.hub.isClosed).toBe(false);
  expect(account.mayWrite).toBe(false);
});

test('an account outlasts an outage of the store', async () => {
  const { store, seen } = await open();
  store.crash(1);
  await store.advance(120_000);
  expect(seen.isRefused).toBe(false);
});

test.each<[string, (opened: Awaited<ReturnType<typeof open>>) => unknown]>([
  ['the removal of its user', ({ store, root }) => store.run(() => root.users.delete('ada'))],
  ['the end of the dashboard', ({ account }) => account.close()],
])('lasting work outlasts new permissions and the last session, until %s', async (_, end) => {
  const opened = await open();
  const { store, root, account } = opened;
  const { userContext } = account;
  const signal = await userContext.keep(async (result) => ({ result, ended: new Promise(() => undefined) }));
  await store.run(() => root.roles.grantPermission('ada', { type: 'read', target: prefix('more/') }));
  await store.advance(60_000);
  expect(account.userContext).not.toBe(userContext);
  account.retire();
  await store.advance(60_000);
  await store.run(() => userContext.ops.keys.put('still', 'works'));
  expect(signal.aborted).toBe(false);
  await end(opened);
  await store.advance(60_000);
  expect(signal.aborted).toBe(true);
});

test('a retired account closes its client when its lasting work ends', async () => {
  const { store, account } = await open();
  const { userContext } = account;
  let end = (): void => undefined;
  await userContext.keep(async () => ({ result: null, ended: new Promise<void>((resolve) => (end = resolve)) }));
  account.retire();
  end();
  await store.advance(10_000);
  await expect(store.run(() => userContext.ops.keys.put('too', 'late'))).rejects.toMatchObject({ code: 'client-closed' });
});
