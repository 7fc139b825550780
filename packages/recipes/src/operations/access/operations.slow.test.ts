import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { aborted } from 'node:util';
import { campaign, config, discover, flags, lead, lock, observe, once, register, rollout, schedule, unlock } from '@conclave/recipes';
import { barrier, counter, ids, latch, queue, rateLimit, readLock, semaphore, shards, writeLock } from '@conclave/recipes/kit';
import { runCoordinator } from '@conclave/recipes/node-cron';
import { type AccessOptions, operations } from '@conclave/recipes/operations';
import { type Client, connect, type Middleware, type Namespace, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { captureWarnings, eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { firstValueFrom } from 'rxjs';
import { beforeAll, describe, expect, test } from 'vitest';
import { z } from 'zod';
import { recipeNeeds } from './role.ts';

const nothing = async (): Promise<void> => {};
const schema = z.object({ port: z.number().default(80), password: z.string().default('none') });
const denied = { code: 'permission-denied' };

/** Uses of the recipes that take a name. Each ends by itself. */
const uses: Record<string, (client: Namespace, name: string) => Promise<unknown>> = {
  lock: (client, name) => lock(client, name, nothing),
  async 'lock with an owner'(client, name) {
    const tokens = new Set<bigint>();
    for (const ttlSeconds of [600, 600, 900]) tokens.add((await lock(client, name, { owner: 'checkout', ttlSeconds })).token);
    expect(tokens.size).toBe(1);
    expect(await unlock(client, name, { owner: 'checkout' })).toBe(true);
  },
  readLock: (client, name) => readLock(client, name, nothing),
  writeLock: (client, name) => writeLock(client, name, nothing),
  async lead(client, name) {
    const done = new AbortController();
    await lead(client, name, { signal: done.signal }, async () => {
      await firstValueFrom(observe(client, name));
      done.abort();
    });
  },
  campaign: async (client, name) => await (await campaign(client, name)).resign(),
  once: (client, name) => once(client, name, { keepSeconds: 86_400 }, nothing),
  async schedule(client, name) {
    let hasRun = false;
    await using _job = await schedule(client, name, '* * * * * *', () => {
      hasRun = true;
    });
    await eventually('the run', () => hasRun);
  },
  async 'node-cron'(client, name) {
    const coordinator = runCoordinator(client);
    const run = `${name}:2030-01-31T03:00:00.000Z`;
    expect(await coordinator.shouldRun(run, 60_000)).toBe(true);
    coordinator.onComplete?.(run);
  },
  semaphore: (client, name) => semaphore(client, name, { limit: 2 }, nothing),
  async shards(client, name) {
    let isOwned = false;
    await using _group = await shards(client, name, ['eu'], async ({ signal }) => {
      isOwned = true;
      await aborted(signal, signal);
    });
    await eventually('the shard', () => isOwned);
  },
  async queue(client, name) {
    const items = await queue(client, name);
    await items.add('first', { id: 'timer', delayMs: 3_600_000 });
    await items.add('second', { id: 'timer', at: new Date('2200-01-01'), replace: true });
    expect(await items.remove('timer')).toEqual({ isRemoved: true, state: 'delayed' });
    await items.add('item');
    await using _consumer = await items.consume(nothing);
    await eventually('the empty queue', async () => Object.values(await items.counts()).every((count) => count === 0));
  },
  async barrier(client, name) {
    await using step = await barrier(client, name, { parties: 1, participant: 'eu' });
    await step.wait();
  },
  async latch(client, name) {
    const done = await latch(client, name, { count: 1 });
    await done.countDown('first');
    await done.wait();
  },
  counter: async (client, name) => await (await counter(client, name)).add(1),
  ids: async (client, name) => await (await ids(client, name)).next(),
  async rateLimit(client, name) {
    await using rate = await rateLimit(client, name, { limit: 5, perMs: 1_000 });
    await rate.take();
  },
};

onEveryTarget('access', (target) => {
  let root: Client;
  let cart: Client;
  /** Has the user of `cart`, and keeps the warnings about refused calls out of the other tests. */
  let quietCart: Client;

  const loginOf = async (name: string, options: AccessOptions = {}): Promise<Client> => {
    const { credentials } = await operations(root).access.add(name, options);
    return await target.connect({ credentials: credentials!, deadlineMs: 60_000 });
  };

  beforeAll(async () => {
    const { client } = target;
    await client.users.add('root', { password: 'secret' });
    await client.users.grantRole('root', 'root');
    await client.auth.enable();
    root = await target.connect({ credentials: { username: 'root', password: 'secret' }, deadlineMs: 60_000 });
    const { credentials } = await operations(root).access.add('cart', { environments: ['prod'], shared: ['orders/eu'] });
    cart = await target.connect({ credentials: credentials!, deadlineMs: 60_000 });
    quietCart = await target.connect({ credentials: credentials!, deadlineMs: 60_000, log: false });
    await root.put('conclave/config/1/shared/port', '8080');
    await root.put('conclave/config/1/service/prod/cart/password', '"ours"');
    await root.put('conclave/config/1/service/prod/billing/password', '"theirs"');
    await operations(root).flags.set('shop', 'new-checkout', rollout({ percent: 100 }));
  });

  describe.each(Object.entries(uses))('%s', (title, use) => {
    test('works without a warning under the names of the service', async () => {
      using warnings = captureWarnings();
      for (const name of ['cart', `cart/${title}`, 'orders/eu', `orders/eu/${title}`]) await use(cart, name);
      await new Promise(setImmediate);
      expect(warnings.all).toEqual([]);
    });

    test.each(['cart-admin', 'cart%2Fx', 'orders', 'orders/europe'])('is refused under the name %s', async (name) => {
      const refusal = use(quietCart, name);
      await expect(refusal).rejects.toMatchObject(denied);
      await expect(refusal).rejects.toThrow(`"conclave access add cart --shared ${name}"`);
    });
  });

  test('a service registers, finds others, and reads its settings and the flags, without a warning', async () => {
    using warnings = captureWarnings();
    await using _billing = await register(root, 'billing', { address: '10.0.0.2:80', drainMs: 0 });
    await using instance = await register(cart, 'cart', { address: '10.0.0.1:80', drainMs: 0 });
    await instance.update({ weight: 2 });
    await using billing = await discover(cart, 'billing');
    expect(billing.instances).toMatchObject([{ address: '10.0.0.2:80' }]);
    await using settings = await config(cart, 'cart', {
      schema,
      environment: 'prod',
      instance: 'cart-7',
      report: true,
      secret: ['password'],
    });
    expect(settings.value).toEqual({ port: 8080, password: 'ours' });
    await eventually('the report', async () => (await root.list(prefix('conclave/config/1/process/prod/cart/'))).count > 0);
    await using shop = await flags(cart, 'shop');
    expect(shop.boolean('new-checkout', false, { targetingKey: 'ada' })).toBe(true);
    expect(await shop.history('new-checkout')).toHaveLength(1);
    await new Promise(setImmediate);
    expect(warnings.all).toEqual([]);
  });

  test.each<[string, () => Promise<unknown>]>([
    ["read another service's settings", () => config(quietCart, 'billing', { schema, environment: 'prod' })],
    ['read the settings of a service below its name', () => config(quietCart, 'cart/admin', { schema, environment: 'prod' })],
    ['read its settings in another environment', () => config(quietCart, 'cart', { schema })],
    ['change its settings', () => quietCart.put('conclave/config/1/service/prod/cart/port', '1')],
    ['change shared settings', () => quietCart.put('conclave/config/1/shared/port', '1')],
    ['register as another service', () => register(quietCart, 'billing', { address: '10.0.0.1:80' })],
    ['register under a shared name', () => register(quietCart, 'orders/eu', { address: '10.0.0.1:80' })],
    ['override its instances', () => quietCart.put('conclave/services/1/cart/overrides/a', '{}')],
    ['kill a flag', () => operations(quietCart).flags.kill('shop', 'new-checkout')],
    ['change the limit of its semaphore', () => quietCart.put('conclave/semaphores/1/limits/cart', '9')],
    ['read the journal', () => quietCart.list(prefix('conclave/journal/1/flags/'))],
    ['write to the journal', () => quietCart.put('conclave/journal/1/jobs/cart/1', '{}')],
    ['give itself access', () => operations(quietCart).access.add('cart', { kind: 'operator' })],
  ])('a service may not %s', async (_, attempt) => {
    await expect(attempt()).rejects.toMatchObject(denied);
  });

  test('a refusal names the command that grants what is missing', async () => {
    await expect(lock(cart, 'billing/7')).rejects.toThrow('run "conclave access add cart --shared billing/7"');
  });

  test.each<[string, () => Promise<unknown>]>([
    ['--env test', () => config(quietCart, 'cart', { schema, environment: 'test' })],
    ['--operator', () => config(quietCart, 'billing', { schema, environment: 'prod' })],
    ['--operator', () => operations(quietCart).flags.kill('shop', 'new-checkout')],
  ])('a refusal outside of the named recipes proposes %s (%#)', async (option, attempt) => {
    await expect(attempt()).rejects.toThrow(`"conclave access add cart ${option}"`);
  });

  test.each<[string, () => Promise<unknown>]>([
    ['a lock', () => lock(quietCart, 'tenants/acme')],
    ['a lock with a space', () => lock(quietCart, 'a b')],
    ['a key as in Redis', () => quietCart.put('cart:cooldowns:7', '')],
    ['a job', () => once(quietCart, 'migrations', { keepSeconds: 86_400 }, () => {})],
  ])('a refusal of %s first says to begin the name with the prefix', async (_, attempt) => {
    await expect(attempt()).rejects.toThrow(/begin its own names with "cart\/"\. Otherwise grant/);
  });

  test('a refusal does not propose the prefix for a key that no name changes', async () => {
    await expect(operations(quietCart).flags.kill('shop', 'new-checkout')).rejects.toThrow(/\. Grant it to a role/);
  });

  test('a refusal proposes no command for a name that access refuses', async () => {
    const refused = lock(quietCart, 'a b');
    await expect(refused).rejects.toMatchObject(denied);
    await expect(refused).rejects.not.toHaveProperty('details.accessCommand');
  });

  test('a refusal names the service and the namespace of a rotated user', async () => {
    const { access } = operations(root.namespace('eu/'), { client: root });
    await access.add('till', { kind: 'read-only' });
    const { credentials } = await access.rotate('till');
    const till = await target.connect({ credentials: credentials!, namespace: 'eu/' });
    await expect(till.put('orders/1', '')).rejects.toThrow('"conclave access add till --shared orders --namespace eu/"');
  });

  test('the empty password is refused', async () => {
    await expect(target.connect({ credentials: { username: 'cart', password: '' } })).rejects.toThrow(/authentication failed|password/);
  });

  test('an operator changes everything but users, and the journal names its user', async () => {
    const ops = operations(await loginOf('ada', { kind: 'operator' }), { by: 'somebody else' });
    await ops.flags.set('bank', 'transfers', rollout());
    expect((await ops.changes.list({ recordedOnly: true })).changes[0]).toMatchObject({ by: 'somebody else', user: 'ada' });
    await expect(ops.access.add('mallory')).rejects.toMatchObject(denied);
  });

  test('a read-only user reads everything, and changes nothing', async () => {
    const grace = await loginOf('grace', { kind: 'read-only' });
    expect((await operations(grace).flags.list()).problems).toEqual([]);
    await expect(grace.put('grace/a', '1')).rejects.toMatchObject(denied);
  });

  test('a repeated add sets the role to its options, and keeps the password', async () => {
    const { access } = operations(root);
    const search = await loginOf('search', { shared: ['index'] });
    expect(await access.add('search', { shared: ['index'] })).toMatchObject({ credentials: null, granted: [], revoked: [] });

    const preview = await access.add('search', { shared: ['cache'], preview: true });
    expect(preview.revoked).toContain('readwrite on the prefix "index/"');
    await search.put('index/a', '1');

    expect(await access.add('search', { shared: ['cache'] })).toEqual(preview);
    await search.put('cache/a', '1');
    await expect(search.put('index/a', '1')).rejects.toMatchObject(denied);
    expect(await access.get('search')).toEqual(preview.access);
  });

  test('an operator who becomes read-only loses the permission to write', async () => {
    const linus = await loginOf('linus', { kind: 'operator' });
    const { revoked } = await operations(root).access.add('linus', { kind: 'read-only' });
    expect(revoked).toEqual(['readwrite on all keys']);
    await expect(linus.put('a', '1')).rejects.toMatchObject(denied);
  });

  test('a rotation keeps both passwords until it is finished', async () => {
    const { access } = operations(root);
    const first = await loginOf('mail', { kind: 'operator' });
    const { credentials } = await access.rotate('mail');
    const second = await target.connect({ credentials: credentials! });
    await first.put('mail/a', '1');
    await second.put('mail/a', '2');
    await expect(access.rotate('mail')).rejects.toMatchObject({ code: 'conflict' });

    expect((await access.finishRotation('mail')).users).toEqual(['mail.2']);
    await expect(first.put('mail/a', '3')).rejects.toThrow();
    await second.put('mail/a', '4');
    expect((await access.rotate('mail')).access.users).toEqual(['mail.2', 'mail.3']);

    await access.remove('mail');
    await expect(second.put('mail/a', '5')).rejects.toThrow();
    expect((await access.list({ name: 'mail' })).entries).toEqual([]);
  });

  test('users and roles that were made by hand stay untouched', async () => {
    const { access } = operations(root);
    await root.roles.add('legacy');
    await root.users.add('legacy', { password: 'old' });
    await root.users.grantRole('legacy', 'legacy');
    expect((await access.add('legacy', { kind: 'read-only' })).credentials?.username).toBe('legacy.2');
    await access.remove('legacy');
    expect(await root.users.get('legacy')).toMatchObject({ roles: ['legacy'] });
  });

  test('an add that has stopped halfway is completed by the next', async () => {
    await root.roles.add('access:half');
    await root.users.add('half', { password: 'lost' });
    const half = await loginOf('half', { kind: 'operator' });
    await expect(half.put('half/a', '1')).resolves.toBeDefined();
    expect((await operations(root).access.get('half')).users).toEqual(['half']);

    await root.users.add('half.2', { password: 'lost' });
    expect((await operations(root).access.rotate('half')).access.users).toEqual(['half', 'half.2']);
  });

  test('each namespace has its own roles, which end at its border', async () => {
    const { access } = operations(root.namespace('shop/'), { client: root });
    const { credentials } = await access.add('cart', { kind: 'operator' });
    const inShop = await target.connect({ credentials: credentials! });
    await inShop.put('shop/a', '1');
    await expect(inShop.put('cart/a', '1')).rejects.toMatchObject(denied);
    expect((await access.list()).entries).toMatchObject([{ name: 'cart', kind: 'operator', users: ['cart.2'] }]);
    expect((await operations(root).access.list({ prefix: ['cart', 'shop'] })).entries).toEqual([
      { name: 'cart', kind: 'service', environments: ['prod'], shared: ['orders/eu'], role: 'access:cart', users: ['cart'] },
    ]);
  });

  test('refuses a name that would cover the namespace of another service', async () => {
    await operations(root.namespace('mall/north/'), { client: root }).access.add('till', { kind: 'read-only' });
    const { access } = operations(root);
    await expect(access.add('mall')).rejects.toThrow('all keys of the namespace "mall/north/"');
    await expect(access.add('web', { shared: ['mall/north'] })).rejects.toThrow('all keys of the namespace "mall/north/"');
    await expect(access.add('mall/south', { preview: true })).resolves.toBeDefined();
  });

  test.each<[string, AccessOptions, string]>([
    ['root', {}, 'is reserved'],
    ['root-0123456789ab', {}, 'is reserved'],
    ['conclave', {}, 'is reserved'],
    ['conclave/config', {}, 'is reserved'],
    ['web', { shared: ['conclave/config'] }, 'is reserved'],
    ['', {}, '1 to 200 characters'],
    ['web:1', {}, 'a colon'],
    ['web', { shared: ['orders/*'] }, 'a star'],
    ['web', { shared: ['orders/'] }, 'a stray slash'],
    ['web', { environments: [''] }, 'not empty'],
    ['web', { kind: 'operator', shared: ['orders'] }, 'only to a service'],
  ])('refuses the name %j with %j, and changes nothing', async (name, options, message) => {
    const before = await root.roles.list();
    await expect(operations(root).access.add(name, options)).rejects.toThrow(message);
    expect(await root.roles.list()).toEqual(before);
  });
});

// `npx vitest run packages/recipes/src/operations/access -t guide -u` writes the table.
test('the guide has the permissions that the recipes declare', async () => {
  const rows = Object.entries(recipeNeeds).map(([recipe, needsOf]) => {
    const needs = needsOf({ service: 'cart', environments: ['prod'], names: ['cart'] });
    const cell = (wanted: string): string =>
      needs
        .flatMap(({ type, scope, key }) => (type === wanted ? [`\`${key}${scope === 'prefix' ? '…' : ''}\``] : []))
        .join(', ')
        .replaceAll(/`([^`]+)cart(\/…)?`, `\1cart%2F…`/g, '`$1NAME$2`');
    return `| ${recipe} | ${cell('read')} | ${cell('readwrite')} |\n`;
  });
  const path = resolve('docs', 'guides', 'access.md');
  const written = readFileSync(path, 'utf8').replace(/(?<=^\| recipe \|.*\n.*\n)(\|.*\n)*/m, () => rows.join(''));
  expect(written).toContain(rows.join(''));
  await expect(written).toMatchFileSnapshot(path);
});

test('sends the grants of a role together, so that clients with JWTs log in once and not for each grant', async () => {
  await using server = await startServer();
  const turns: number[] = [];
  let turn = 0;
  const count: Middleware = ({ method }, next) => {
    if (method.endsWith('RoleGrantPermission')) turns.push(turn);
    queueMicrotask(() => turn++);
    next();
  };
  await using client = await connect({ endpoints: 'memory', transport: server.transport, middleware: [count] });
  const { granted } = await operations(client).access.add('cart', { shared: ['orders'] });
  expect(turns).toHaveLength(granted.length);
  expect(new Set(turns).size).toBe(1);
});
