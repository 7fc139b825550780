// Tests of what config, flags, discover and register tell a program that has no log, in virtual time.
import { mkdirSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { config, discover, flags, register } from '@conclave/recipes';
import { toProvider } from '@conclave/recipes/openfeature';
import { type Client, connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { captureWarnings, eventually, ScratchDir } from '@conclave/testkit';
import { beforeAll, describe, expect, test } from 'vitest';
import { z } from 'zod';

const schema = z.object({ limit: z.number().default(10) });

const followers = {
  'the settings of cart': (client: Client, cache?: string) => config(client, 'cart', { schema, cache }),
  'the flags of cart': (client: Client, cache?: string) => flags(client, 'cart', { cache }),
  'the instances of cart': (client: Client, cache?: string) => discover(client, 'cart', { cache }),
};
const recipes = { ...followers, register: (client: Client) => register(client, 'cart', { address: 'a:1' }) };

/** Collects warnings. `of` returns the messages with a code. */
function listen(): { of(code: string): Promise<readonly string[]>; codes(): string[] } & Disposable {
  const warnings = captureWarnings();
  const of = async (code: string): Promise<readonly string[]> => {
    await new Promise((resolve) => process.nextTick(resolve));
    return warnings.all.filter((one) => one.code === code).map(({ message }) => message);
  };
  return { ...warnings, of };
}

/** Enables authentication, with the user `app`, whose role may use all keys of Conclave. */
async function withUsers(root: Client): Promise<void> {
  for (const name of ['root', 'app']) {
    await root.roles.add(name);
    await root.users.add(name, { password: 'secret' });
    await root.users.grantRole(name, name);
  }
  await root.roles.grantPermission('app', { type: 'readwrite', target: prefix('conclave/') });
  await root.auth.enable();
}
const as = (username: string) => ({ credentials: { username, password: 'secret' } });

// Loads the evaluator of flags.
beforeAll(async () => void (await flags(undefined, 'cart', { fixed: {} })));

test('a short outage causes no warning, and a long one causes one for each recipe and minute until it ends', async () => {
  using warnings = listen();
  await using c = await cluster();
  const client = await c.client();
  for (const open of Object.values(recipes)) await c.run<unknown>(open(client));
  c.crash(1);
  await c.advance(15_000);
  await c.restart();
  await c.advance(60_000);
  expect([await warnings.of('CONCLAVE_NOT_SYNCED'), await warnings.of('CONCLAVE_NOT_REGISTERED')]).toEqual([[], []]);
  c.crash(1);
  await c.advance(50_000);
  expect((await warnings.of('CONCLAVE_NOT_SYNCED')).toSorted()).toEqual(
    Object.keys(followers)
      .toSorted()
      .map((subject) => expect.stringContaining(`${subject} may be stale, because the store has not answered`)),
  );
  expect(await warnings.of('CONCLAVE_NOT_REGISTERED')).toEqual([expect.stringContaining('the instance a:1 of cart has not been')]);
  await c.advance(60_000);
  await c.restart();
  await c.advance(120_000);
  expect([(await warnings.of('CONCLAVE_NOT_SYNCED')).length, (await warnings.of('CONCLAVE_NOT_REGISTERED')).length]).toEqual([6, 2]);
});

test('a lazy discover and a lazy register warn if the store stays away', async () => {
  using warnings = listen();
  await using c = await cluster();
  const client = await c.client();
  c.crash(1);
  await c.run(Promise.all([discover(client, 'cart', { lazy: true }), register(client, 'cart', { address: 'a:1', lazy: true })]));
  await c.advance(31_000);
  expect(await warnings.of('CONCLAVE_NOT_SYNCED')).toEqual([expect.stringContaining('the instances of cart are not known yet')]);
  expect(await warnings.of('CONCLAVE_NOT_REGISTERED')).toHaveLength(1);
});

test('a lost permission causes a warning at once, and the recipes go on when it is back', async () => {
  using warnings = listen();
  await using c = await cluster({ bcryptCost: 4 });
  await c.run(withUsers(await c.client()));
  const root = await c.client(as('root'));
  const client = await c.client(as('app'));
  await c.run(async () => {
    const [settings, , cart] = [await config(client, 'cart', { schema }), await flags(client, 'cart'), await discover(client, 'cart')];
    const instance = await register(client, 'cart', { address: 'a:1' });
    await root.roles.grantPermission('app', { type: 'readwrite', target: prefix('conclave/session/') });
    await root.roles.revokePermission('app', prefix('conclave/'));
    await expect(instance.update({ weight: 2 })).rejects.toMatchObject({ code: 'permission-denied' });
    c.disconnect(client);
    await c.advance(3_000);
    expect(await warnings.of('CONCLAVE_CANNOT_FOLLOW')).toEqual(Array(3).fill(expect.stringContaining('permission denied')));
    expect(await warnings.of('CONCLAVE_NOT_REGISTERED')).toEqual([expect.stringContaining('permission denied')]);
    expect(settings.state.isSynced).toBe(false);
    await root.roles.grantPermission('app', { type: 'readwrite', target: prefix('conclave/') });
    await root.put('conclave/config/1/service/default/cart/limit', '20');
    await c.until(() => settings.state.isSynced && settings.value.limit === 20 && cart.instances[0]?.weight === 2);
  });
  expect(await warnings.of('CONCLAVE_NOT_SYNCED')).toEqual([]);
});

test('register rejects with no-space when the quota is full', async () => {
  await using c = await cluster({ quotaBackendBytes: 200_000 });
  const client = await c.client();
  await c.run(async () => {
    const fill = async (): Promise<void> => {
      for (let at = 0; ; at++) await client.put(`large/${at}`, 'x'.repeat(50_000));
    };
    await expect(fill()).rejects.toMatchObject({ code: 'no-space' });
    await expect(recipes.register(client)).rejects.toMatchObject({ code: 'no-space' });
  });
});

test('invalid settings, flags and instances cause warnings that name their keys', async () => {
  using warnings = listen();
  await using c = await cluster();
  const client = await c.client();
  const keys = {
    CONCLAVE_INVALID_SETTING: 'conclave/config/1/service/default/cart/limit',
    CONCLAVE_INVALID_FLAG: 'conclave/flags/1/cart/flag/new',
    CONCLAVE_INVALID_INSTANCE: 'conclave/services/1/cart/instances/a',
  };
  for (const open of Object.values(followers)) await c.run<unknown>(open(client));
  for (const key of Object.values(keys)) await c.run(client.put(key, 'wrong'));
  await c.advance(100);
  for (const [code, key] of Object.entries(keys)) expect(await warnings.of(code)).toEqual([expect.stringContaining(key)]);
});

test('an instance warns if one with another address has taken its id, or if its session was closed', async () => {
  using warnings = listen();
  await using c = await cluster();
  const client = await c.client();
  await c.run(async () => {
    const session = await client.session();
    await register(client, 'cart', { address: 'a:1', id: 'orphan', session });
    await session.close();
    for (const address of ['a:1', 'b:1']) await register(client, 'cart', { address, id: 'twice' });
    for (const address of ['a:1', 'a:1']) await register(client, 'cart', { address, id: 'workers' });
    for (const address of ['localhost:1', 'localhost:1']) await register(client, 'cart', { address });
  });
  await c.advance(31_000);
  expect(await warnings.of('CONCLAVE_NOT_REGISTERED')).toEqual([
    expect.stringContaining('orphan of cart is not registered, because its session was closed'),
    expect.stringContaining('twice of cart gets no calls, because a process with another address has the same id'),
    expect.stringContaining('localhost:1 of cart shares its id and its loopback address'),
  ]);
});

test('misspelt keys and fields of a service cause warnings, and those of a later release do not', async () => {
  using warnings = listen();
  await using c = await cluster();
  const client = await c.client();
  const keys = {
    'instance/a': { address: 'a:1' },
    'instances/b': { address: '0.0.0.0:1', wieght: 0 },
    'instances/c': { address: 'c:1', region: 'eu', weights: [], weight: 1 },
    'override/b': { state: 'down' },
    'overrides/c': { weight: 2, stat: 'down' },
    'policies/c': {},
  };
  for (const [key, value] of Object.entries(keys)) await c.run(client.put(`conclave/services/1/cart/${key}`, JSON.stringify(value)));
  const cart = await c.run(discover(client, 'cart'));
  expect([cart.instances.map(({ id }) => id), cart.invalid().length]).toEqual([['b', 'c'], 2]);
  expect(await warnings.of('CONCLAVE_INVALID_INSTANCE')).toEqual(
    ['instances/?', '"weight"?', 'overrides/?', '"state"?'].map((meant) => expect.stringContaining(`did you mean ${meant}`)),
  );
  expect(await warnings.of('CONCLAVE_UNREACHABLE_ADDRESS')).toEqual([expect.stringContaining('instances/b has an address')]);
});

test('an instance that still fails after its first pause causes a warning', async () => {
  using warnings = listen();
  await using c = await cluster();
  const cart = await discover(await c.client(), 'cart', { fixed: [{ address: 'a' }, { address: 'b' }] });
  const counts: number[] = [];
  for (const _ of ['first', 'second']) {
    for (let call = 0; call < 10; call++) {
      const picked = cart.pick();
      picked.done(picked.id === 'a' ? new Error('broken') : undefined);
    }
    counts.push((await warnings.of('CONCLAVE_INSTANCE_FAILS')).length);
    await c.advance(31_000);
  }
  expect(counts).toEqual([0, 1]);
});

test('addresses that no other machine can call are refused, also in update', async () => {
  await using c = await cluster();
  const client = await c.client();
  const refusal = { code: 'invalid-argument', message: expect.stringContaining('register the host name or IP') };
  const wrong = ['0.0.0.0:80', '0.0.0.0', '[::]:80', ':::80', '::', '[::0]:80', ':80', '*:80', 'http://0.0.0.0:80/a', 'https://[::]'];
  wrong.push(
    'undefined:80',
    'null:80',
    'a:undefined',
    'a:NaN',
    'a:',
    'a:0',
    'a:99999',
    '[object Object]',
    '$HOST:80',
    'http://undefined:80',
    'http:///a',
    '/api',
    'dns:///0.0.0.0:80',
    'dns:///:80',
    'undefined/a.sock',
    'http://0.0.0.0:80/a.sock',
  );
  const right = ['10.0.0.0:80', '[::1]:80', '::1', '[fe80::]:80', 'localhost:80', 'a', 'undefined.example:80', 'unix:///a', 'http://a/b:0'];
  right.push('ipc:///a', '/run/a.sock', '/run/a/socket', 'dns:///cart:80', 'xds:///cart', 'ws+unix:///a', 'unixs:///a');
  await c.run(async () => {
    const session = await client.session();
    for (const address of wrong) await expect(register(client, 'cart', { address, session })).rejects.toMatchObject(refusal);
    for (const address of right) await register(client, 'cart', { address, session, drainMs: 0 });
    const instance = await register(client, 'cart', { address: 'b:1', session, drainMs: 0 });
    await expect(instance.update({ address: '0.0.0.0:1' })).rejects.toMatchObject(refusal);
    expect((await discover(client, 'cart')).instances.map(({ address }) => address).sort()).toEqual([...right, 'b:1'].sort());
  });
});

test('an error of the function track causes a warning', async () => {
  using warnings = listen();
  const provider = toProvider(await flags(undefined, 'cart', { fixed: {} }), {
    track: () => {
      throw new Error('the queue is full');
    },
  });
  provider.track?.('purchase', {}, {});
  await eventually('the warning is emitted', () => warnings.codes().length > 0);
  expect(await warnings.of('CONCLAVE_TRACKING_FAILED')).toEqual([expect.stringMatching(/purchase.*the queue is full/)]);
});

test.each(Object.entries(recipes))('closing the client at any moment of the start ends quietly: %s', async (_, open) => {
  using warnings = listen();
  await using c = await cluster();
  const ends = new Set<string>();
  for (const delayMs of [0, 1, 2, 3, 4, 5, 6, 7, 8, 50]) {
    const client = await c.client();
    // Vitest fails on an unhandled rejection.
    void open(client);
    const end = open(client).then(
      () => 'open',
      ({ code }) => code,
    );
    if (delayMs > 0) await c.advance(delayMs);
    await c.run(client.close());
    ends.add(await c.run(end));
  }
  await c.advance(120_000);
  expect([[...ends], warnings.codes()]).toEqual([['client-closed', 'open'], []]);
});

describe.each(Object.entries(followers))('the cache of %s', (subject, open) => {
  async function reach(): Promise<{ client: Client } & AsyncDisposable> {
    const server = await startServer();
    const client = await connect({ endpoints: 'memory', transport: server.transport });
    await client.put('conclave/services/1/cart/instances/a', '{"address":"a:1"}');
    return { client, [Symbol.asyncDispose]: () => client.close().then(() => server.close()) };
  }

  test('causes a warning if it is damaged or cannot be saved', async () => {
    using warnings = listen();
    using dir = new ScratchDir('cache');
    await using store = await reach();
    writeFileSync(join(dir.path, 'damaged'), 'hunter2');
    await (await open(store.client, join(dir.path, 'damaged'))).close();
    expect(await warnings.of('CONCLAVE_CACHE_IGNORED')).toEqual([expect.stringContaining(`is damaged, or does not belong to ${subject}`)]);
    mkdirSync(join(dir.path, 'folder'));
    await (await open(store.client, join(dir.path, 'folder'))).close();
    expect(await warnings.of('CONCLAVE_CACHE_NOT_SAVED')).toEqual([expect.stringContaining('EISDIR')]);
    expect(readdirSync(dir.path)).toEqual(['damaged', 'folder']);
  });

  test('is named in a warning after 30 s without the store, and is used with a warning if a permission is missing', async () => {
    using warnings = listen();
    using dir = new ScratchDir('cache');
    const cache = join(dir.path, 'cache.json');
    {
      await using store = await reach();
      await (await open(store.client, cache)).close();
    }
    await using c = await cluster({ bcryptCost: 4 });
    await c.run(withUsers(await c.client()));
    const root = await c.client(as('root'));
    const client = await c.client(as('app'));
    let opened: { close(): Promise<void> } | undefined;
    /** Advances the time in small steps, because reading the file takes real time. */
    const started = async (): Promise<unknown> => {
      let end: unknown;
      open(client, cache).then(
        (recipe) => {
          opened = recipe;
          end = 'open';
        },
        ({ code }) => (end = code),
      );
      return await eventually('the start ends', () => c.advance(200).then(() => end));
    };
    await c.run(root.roles.revokePermission('app', prefix('conclave/')));
    expect(await started()).toBe('open');
    expect(await warnings.of('CONCLAVE_CANNOT_FOLLOW')).toEqual([expect.stringContaining('permission denied')]);
    await c.run(opened!.close());
    c.crash(1);
    expect(await started()).toBe('open');
    expect(await warnings.of('CONCLAVE_NOT_SYNCED')).toEqual([]);
    await c.advance(30_000);
    expect(await warnings.of('CONCLAVE_NOT_SYNCED')).toEqual([expect.stringContaining(`${subject} come from the file ${cache}`)]);
  });
});
