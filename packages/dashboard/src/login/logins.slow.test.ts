import type { DashboardOptions } from '@conclave/dashboard';
import { dashboardWithLogin } from '@conclave/dashboard/internal';
import { rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, type ConnectOptions, connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { VirtualRuntime } from '@conclave/testing';
import { eventually, testTargets } from '@conclave/testkit';
import { describe, expect, onTestFinished, test } from 'vitest';
import { feeds } from '../feeds.ts';
import { routes } from '../routes.ts';

const token = 'a-token-of-some-length';
const password = 'a password';
type Runtime = Client['runtime'];

/** Lets a test end the waits of the dashboard itself, while the clients of the people have real time. */
function skippingTime(): { readonly runtime: Runtime; advance(ms: number): void } {
  const timers = new Set<{ readonly at: number; run(): void }>();
  let now = 0;
  const timer = (delayMs: number, run: () => void) => {
    const one = { at: now + delayMs, run };
    timers.add(one);
    // The wait of a failed login passes by itself.
    if (delayMs <= 1_000) queueMicrotask(() => advance(delayMs));
    return { cancel: () => void timers.delete(one) };
  };
  const advance = (ms: number): void => {
    now += ms;
    for (const one of timers) if (one.at <= now && timers.delete(one)) one.run();
  };
  return { runtime: Object.assign(new VirtualRuntime(), { timer, monotonic: () => now }), advance };
}

/** Starts a store where ada may do everything with keys, and bob may change only those below `bob/`. */
async function open(options: DashboardOptions = {}, where?: ConnectOptions) {
  const server = where === undefined ? await startServer({ bcryptCost: 4, log: false }) : undefined;
  const base = { log: false, deadlineMs: 60_000, ...(where ?? { endpoints: 'memory', transport: server?.transport }) } as const;
  const root = await connect({ ...base, credentials: { username: 'root', password } });
  for (const [name, start] of Object.entries({ root: '', ada: '', bob: 'bob/' })) {
    await root.roles.add(name);
    await root.roles.grantPermission(name, { type: 'readwrite', target: prefix(start) });
    await root.users.add(name, { password });
    await root.users.grantRole(name, name);
  }
  await root.auth.enable();
  const time = skippingTime();
  const own = new Proxy(root, { get: (_, name) => (name === 'runtime' ? time.runtime : bound(Reflect.get(root, name), root)) });
  const clients: Client[] = [];
  let isFinished = false;
  const board = await dashboardWithLogin(options.token === undefined ? own : root, options, async (credentials) => {
    const client = await connect({ ...base, credentials });
    clients.push(client);
    // A slow test can end while the dashboard checks a login again.
    if (isFinished) await client.close();
    return client;
  });
  onTestFinished(async () => {
    isFinished = true;
    board.close();
    await Promise.all([root, ...clients].map((client) => client.close()));
    await server?.close();
  });
  const send = (route: string, headers: Record<string, string>, body: object = { feeds: [] }): Promise<Response> => {
    const method = routes.get(route)?.method ?? 'POST';
    const init = {
      method,
      headers: { 'content-type': 'application/json', ...headers },
      body: method === 'POST' ? JSON.stringify(body) : null,
    };
    return board.fetch(new Request(`http://127.0.0.1:2390/?route=${route}`, init));
  };
  const statusOf = async (route: string, headers: Record<string, string>, body?: object): Promise<number> => {
    const response = await send(route, headers, body);
    await response.body?.cancel();
    return response.status;
  };
  const logIn = async (name: string, given = password): Promise<Record<string, string>> => {
    const response = await send('login', {}, { name, password: given });
    expect(response.status).toBe(200);
    return { 'x-conclave-session': ((await response.json()) as { result: string }).result };
  };
  /** Collects the lines of a stream. */
  const follow = async (headers: Record<string, string>, requests: readonly object[]) => {
    const { body } = await send('watch', headers, { feeds: requests });
    const seen = { text: '', isEnded: false };
    void (async () => {
      for await (const chunk of body ?? []) seen.text += Buffer.from(chunk).toString();
      seen.isEnded = true;
    })();
    return seen;
  };
  return { root, time, clients, send, statusOf, logIn, follow };
}

function bound(value: unknown, self: object): unknown {
  return typeof value === 'function' ? value.bind(self) : value;
}

const dataRoutes = [...routes].filter(([, { need }]) => need === 'read' || need === 'write');
/** Names the hidden things for every feed and call. Answers that only repeat a name do not contain `hidden-`. */
const subject = { name: 'one', project: 'shop', key: 'one', folder: { key: '' }, kind: undefined, service: 'cart', path: 'limit' };
const target = { layer: 'service', service: 'cart', environment: 'default' };

describe.each(testTargets())('on $title', ({ skip, start }) => {
  test.skipIf(skip)(
    'no feed or route gives a person what only another may read, or changes what only another may write',
    async () => {
      const server = await start();
      onTestFinished(() => server[Symbol.asyncDispose]());
      const { root, send, logIn, follow } = await open({}, { endpoints: server.address });
      const ops = operations(root, { by: 'hidden-author' });
      await root.put('one', 'hidden-value');
      await root.put('hidden-key', '', { lease: await root.lease.grant({ ttlSeconds: 600 }) });
      await ops.flags.set('shop', 'one', { description: 'hidden-flag', ...rollout({ percent: 5 }) });
      await ops.config.set('cart', 'limit', 'hidden-setting');
      await ops.counters.set('hidden-counter', 1);
      const special: Record<string, object> = {
        chart: { kind: 'locks' },
        search: { text: 'hidden', query: 'hidden' },
        why: { target, path: 'limit' },
      };
      for (const name of ['settings', 'progress', 'trialProcesses', 'settingHistory']) special[name] = target;
      const requests = Object.keys(feeds).map((name) => ({ name, subject: special[name] ?? subject }));
      const allFeedsOf = async (headers: Record<string, string>): Promise<() => string> => {
        const halves = [requests.slice(0, 20), requests.slice(20)];
        const streams = await Promise.all(halves.map((half) => follow(headers, half)));
        await eventually('all feeds answer', () =>
          halves.every((half, at) => half.every((_, feed) => streams[at]?.text.includes(`{"feed":${feed},`))),
        );
        return () => streams.map(({ text }) => text).join('');
      };
      const ada = await logIn('ada');
      const bob = await logIn('bob');
      const forAda = await allFeedsOf(ada);
      for (const text of ['value', 'key', 'flag', 'setting', 'counter', 'author'])
        await eventually(text, () => forAda().includes(`hidden-${text}`));
      const forBob = await allFeedsOf(bob);

      const { revision } = await root.txn().commit();
      const body = { ...subject, target, feeds: [], text: '1', value: 1, limit: 1, ifRevision: '0', revision: `${revision}`, rules: [] };
      for (const [route] of dataRoutes.filter(([name]) => name !== 'watch'))
        expect(await (await send(route, bob, body)).text(), route).not.toContain('hidden-');
      expect((await root.txn().commit()).revision).toBe(revision);
      expect(forBob()).not.toContain('hidden-');
      expect((await send('flags.kill', bob, body)).status).toBe(403);
      expect((await send('flags.kill', ada, body)).status).toBe(200);
      expect((await ops.changes.list()).changes[0]).toMatchObject({ action: 'kill', by: 'ada', user: 'ada' });
    },
    120_000,
  );

  test.skipIf(skip)(
    'a session ends when its user is removed, and no login passes once authentication is off',
    async () => {
      const server = await start();
      onTestFinished(() => server[Symbol.asyncDispose]());
      const { root, statusOf, logIn, follow } = await open({}, { endpoints: server.address });
      const bob = await logIn('bob');
      const stream = await follow(bob, [{ name: 'cluster' }]);
      await root.users.delete('bob');
      await eventually('the stream ends', () => stream.isEnded);
      expect(await statusOf('watch', bob)).toBe(401);
      await root.auth.disable();
      expect(await statusOf('login', {}, { name: 'ada', password: 'anything' })).toBe(503);
    },
    120_000,
  );
});

test('every route with data needs a session, and the token opens only the metrics', async () => {
  const { statusOf, send } = await open({ token });
  for (const [route] of dataRoutes) {
    expect(await statusOf(route, {}), route).toBe(401);
    expect(await statusOf(route, { 'x-conclave-session': 'unknown', 'x-conclave-token': token }), route).toBe(401);
    expect(await statusOf(route, { authorization: `Bearer ${token}` }), route).toBe(route === 'metrics' ? 200 : 401);
  }
  expect((await send('page', {})).headers.get('set-cookie')).toBeNull();
});

test('a dashboard that is read-only binds root', async () => {
  const { statusOf, logIn } = await open({ readOnly: true });
  const root = await logIn('root');
  for (const [route] of dataRoutes.filter(([, { need }]) => need === 'write')) expect(await statusOf(route, root), route).toBe(403);
});

test('a logout ends the streams of that session only, and the last one closes the client', async () => {
  const { statusOf, logIn, follow, clients } = await open();
  const first = await logIn('ada');
  const second = await logIn('ada');
  const stream = await follow(first, []);
  const other = await follow(second, []);
  await statusOf('logout', first);
  await eventually('the stream ends', () => stream.isEnded);
  expect(other.isEnded).toBe(false);
  expect(await statusOf('watch', first)).toBe(401);
  await statusOf('logout', second);
  await eventually('all clients close', () => clients.every(({ state }) => state.state === 'closed'));
});

test('a session ends after eight hours', async () => {
  const { statusOf, logIn, time } = await open();
  const ada = await logIn('ada');
  time.advance(8 * 3_600_000 - 1);
  expect(await statusOf('watch', ada)).toBe(200);
  time.advance(1);
  expect(await statusOf('watch', ada)).toBe(401);
});

test('failed logins pause their name, and no other', async () => {
  const { statusOf, logIn, time } = await open();
  for (let count = 0; count < 4; count++) expect(await statusOf('login', {}, { name: 'ada', password: 'wrong' })).toBe(401);
  expect(await statusOf('login', {}, { name: 'ada', password })).toBe(429);
  await logIn('bob');
  time.advance(2_000);
  await logIn('ada');
});

test('a login is refused from another site, without TLS, and without a name or a password', async () => {
  const { statusOf } = await open({ hosts: ['ops.example.com'] });
  const login = { name: 'ada', password };
  expect(await statusOf('login', { origin: 'https://other.example' }, login)).toBe(403);
  expect(await statusOf('login', { host: 'ops.example.com', origin: 'http://ops.example.com' }, login)).toBe(403);
  expect(await statusOf('login', { host: 'ops.example.com', origin: 'https://ops.example.com' }, login)).toBe(200);
  for (const bad of [{}, { name: '', password }, { name: 'ada', password: '' }, { name: 'ada', password: 1 }])
    expect(await statusOf('login', {}, bad)).toBe(400);
});

test('a user has five sessions, and the dashboard a hundred', async () => {
  const { root, statusOf, logIn } = await open();
  const oldest = await logIn('ada');
  for (let count = 0; count < 5; count++) await logIn('ada');
  expect(await statusOf('watch', oldest)).toBe(401);
  for (let user = 0; user < 19; user++) await root.users.add(`user-${user}`, { password });
  for (let count = 0; count < 95; count++) await logIn(`user-${count % 19}`);
  expect(await statusOf('login', {}, { name: 'bob', password })).toBe(503);
}, 120_000);
