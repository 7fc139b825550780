import { type Dashboard, type DashboardOptions, dashboard } from '@conclave/dashboard';
import { campaign, config, lock, register } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { captureWarnings, eventually } from '@conclave/testkit';
import { of } from 'rxjs';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';
import type { FeedRequest } from './feeds.ts';
import { routes } from './routes.ts';

const server = await startServer();
const client = await connect({ endpoints: 'memory', transport: server.transport });
afterAll(async () => {
  await client.close();
  await server.close();
});

const token = 'a-token-of-some-length';
const withToken = { 'x-conclave-token': token };

function open(options: DashboardOptions = { token }, through: Client = client): Dashboard {
  const board = dashboard(through, options);
  onTestFinished(board.close);
  return board;
}

function requestOf(route: string, headers: Record<string, string>, body: unknown = { feeds: [] }): Request {
  const method = routes.get(route)?.method ?? 'POST';
  const init = {
    method,
    headers: { 'content-type': 'application/json', ...headers },
    ...(method === 'POST' && { body: JSON.stringify(body) }),
  };
  return new Request(`http://127.0.0.1:2390/a/deep/path?route=${route}`, init);
}

async function statusOf(board: Dashboard, route: string, headers: Record<string, string>, body?: unknown): Promise<number> {
  const response = await board.fetch(requestOf(route, headers, body));
  await response.body?.cancel();
  return response.status;
}

/** Returns the lines of a stream so far. */
async function linesOf(board: Dashboard, feeds: readonly FeedRequest[]) {
  const { body } = await board.fetch(requestOf('watch', withToken, { feeds }));
  const lines: { feed?: number; value?: Record<string, unknown>; error?: { code: string } }[] = [];
  const ended = (async () => {
    for await (const chunk of body ?? [])
      for (const line of Buffer.from(chunk).toString().trimEnd().split('\n')) lines.push(JSON.parse(line));
  })();
  return { lines, ended };
}

describe.each([...routes].map(([name, { need }]) => ({ name, need })))('the route $name', ({ name, need }) => {
  test('is refused without the token, and for a user whom the application does not know', async () => {
    const board = open();
    expect([401, 403, 404, 405, 500]).not.toContain(await statusOf(board, name, withToken));
    expect(await statusOf(board, name, {})).toBe(401);
    expect(await statusOf(board, name, { 'x-conclave-token': `${token}x` })).toBe(401);
    expect(await statusOf(open({ authorize: () => undefined }), name, withToken)).toBe(401);
    expect(await statusOf(open({ authorize: () => of(undefined) as never }), name, withToken)).toBe(401);
  });

  test('is refused for a foreign host, origin or site', async () => {
    const board = open({ token, hosts: ['Ops.Example.com'] });
    expect(await statusOf(board, name, { ...withToken, host: 'ops.example.com:8443', origin: 'https://ops.example.com:8443' })).not.toBe(
      403,
    );
    for (const foreign of [
      { host: 'other.example' },
      { host: 'localhost.other.example' },
      { host: 'other.example@localhost' },
      { host: '' },
      { origin: 'https://other.example' },
      { origin: 'https://other.example', 'sec-fetch-site': 'same-origin' },
      { origin: 'http://127.0.0.1:8080' },
      { origin: 'null' },
      { 'sec-fetch-site': 'cross-site' },
      { 'sec-fetch-site': 'same-site', 'sec-fetch-dest': 'iframe' },
    ])
      expect([foreign, await statusOf(board, name, { ...withToken, ...foreign })]).toEqual([foreign, 403]);
  });

  test(need === 'write' ? 'is refused when read-only' : 'is served when read-only', async () => {
    const boards = [open({ token, readOnly: true }), open({ authorize: () => ({ name: 'ada', readOnly: true }) })];
    for (const board of [...boards, open({ authorize: () => ({ name: 'ada', readOnly: false }), readOnly: true })])
      expect((await statusOf(board, name, withToken)) === 403).toBe(need === 'write');
  });

  test('takes the cookie only if it holds no data', async () => {
    const board = open();
    const page = await board.fetch(new Request(`http://127.0.0.1:2390/a/deep/path?token=${token}`));
    const [cookie = ''] = page.headers.get('set-cookie')?.split(';') ?? [];
    expect(cookie).not.toContain(token);
    expect(await statusOf(board, name, { cookie })).toBe(need === 'page' || need === 'file' ? 200 : 401);
  });
});

test('only these routes are open to those who may only read', () => {
  const names = [...routes].flatMap(([name, { need }]) => (need === 'write' ? [] : [name]));
  expect(names).toEqual(['page', 'script', 'style', 'watch', 'metrics', 'settings.check', 'flags.previewRules', 'keys.deleted']);
});

test('tells the page to keep only the right token of a link', async () => {
  const pageFor = async (given: string) =>
    (await open().fetch(new Request(`http://localhost/?token=${given}`, { headers: withToken }))).text();
  expect(await pageFor(token)).toContain('data-has-token');
  expect(await pageFor('an-old-token')).not.toContain('data-has-token');
});

describe('secrets', () => {
  const namespace = 'secrets/';
  const address = 'amqp://app:hunter2@broker';
  beforeAll(async () => {
    const own = client.namespace(namespace);
    const ops = operations(own, { client });
    const mails = await queue(own, 'mails');
    await mails.add({ password: 'hunter2' });
    const consumer = await mails.consume({ maxAttempts: 1 }, () => Promise.reject(new Error(`cannot reach ${address}`)));
    await eventually('the item is dead', async () => (await mails.counts()).dead === 1);
    await consumer.close();
    // The timeline shortens this value between the password and its end.
    await campaign(own, 'primary', { value: `amqp://app:hunter2${'x'.repeat(200)}@broker` });
    await register(own, 'broker', { id: 'one', address, metadata: { apiKey: 'hunter2' } });
    await own.put(`conclave/counter/1/${address.replaceAll('/', '%2F')}/value`, '1');
    await ops.flags.set('shop', 'api-key', { state: 'ENABLED', variants: { on: 'hunter2' }, defaultVariant: 'on' });
    await ops.config.set({ service: 'cart' }, 'host', 'db', { reason: `moved from ${address}` });
  });

  test.each<[FeedRequest, string]>([
    [{ name: 'queueItems', subject: { name: 'mails', state: 'dead' } }, 'cannot reach'],
    [{ name: 'leaders' }, 'primary'],
    [{ name: 'names', window: { search: 'amqp' } }, '@broker'],
    [{ name: 'service', subject: { name: 'broker' } }, 'amqp://'],
    [{ name: 'flags' }, 'api-key'],
    [{ name: 'flags', subject: { project: 'shop' }, window: { name: 'api-key' } }, 'api-key'],
    [{ name: 'flagHistory', subject: { project: 'shop', name: 'api-key' } }, 'api-key'],
    [{ name: 'changes' }, 'moved from'],
    [{ name: 'settings', subject: { service: 'cart' } }, 'moved from'],
    [{ name: 'why', subject: { target: { service: 'cart' }, path: 'host' } }, 'moved from'],
  ])('are not in the feed %j', async (feed, text) => {
    const { lines } = await linesOf(open({ token, namespace, readOnly: true }), [feed]);
    await eventually('the feed answers', () => JSON.stringify(lines).includes(text));
    expect(JSON.stringify(lines)).not.toContain('hunter2');
  });

  test.each([
    ['settings.check', { target: { service: 'cart', layer: 'service' }, path: 'host', text: 'other' }, 'moved from'],
    ['jobs.pause', { name: address }, '@broker'],
  ])('are not in the answer to %s', async (route, body, text) => {
    const answer = await (await open({ token, namespace }).fetch(requestOf(route, withToken, body))).text();
    expect(answer).toContain(text);
    expect(answer).not.toContain('hunter2');
  });
});

test('opens the page from a link on another site', async () => {
  expect(await statusOf(open(), 'page', { ...withToken, 'sec-fetch-site': 'cross-site', 'sec-fetch-dest': 'document' })).toBe(200);
});

test.each([
  [{}, 'either authorize'],
  [{ token: undefined }, 'either authorize'],
  [{ token, authorize: () => undefined }, 'either authorize'],
  [{ token: 'short' }, 'at least 16'],
  [{ token, readonly: true }, 'readOnly'],
  [{ token, readOnly: 'true' }, 'true or false'],
  [{ token, name: ' ' }, '1 to 40 characters'],
  [{ token, name: 'two\nlines' }, 'one line'],
  [{ token, color: '#f00' }, 'one of red, orange'],
  [{ token, hosts: 'ops.example.com' }, 'a list of host names'],
  [{ token, hosts: ['*.example.com'] }, 'without wildcards'],
])('rejects the options %j', (options, message) => {
  expect(() => dashboard(client, options as DashboardOptions)).toThrow(message);
});

test('refuses the request, and warns, if authorize throws or names nobody', async () => {
  using warnings = captureWarnings();
  const failing = open({ authorize: () => Promise.reject(new Error('the session store is down')) });
  const response = await failing.fetch(requestOf('page', {}));
  expect([response.status, await response.text()]).toEqual([500, expect.not.stringContaining('session store')]);
  expect(await statusOf(open({ authorize: () => true as never }), 'page', {})).toBe(500);
  await eventually('a warning', () => warnings.codes().includes('CONCLAVE_DASHBOARD_FAILED'));
});

test('records a change under the name of the user, whatever the request says', async () => {
  const board = open({ authorize: (_, context) => ({ name: `${context}` }), namespace: 'named/' });
  const body = { project: 'shop', name: 'search', percent: 5, by: 'someone else', reason: 'first users' };
  expect((await board.fetch(requestOf('flags.create', {}, body), 'grace')).status).toBe(200);
  expect((await board.fetch(requestOf('flags.create', {}, { ...body, percent: 6 }), 'ada')).status).toBe(409);
  expect((await operations(client.namespace('named/')).changes.list()).changes).toMatchObject([{ by: 'grace', reason: 'first users' }]);
});

test('runs a trial until it closes, with only the options of the page, and keeps its secret', async () => {
  const namespace = client.namespace('tried/');
  const schema = z.object({ signing: z.string().default('') });
  await using settings = await config(namespace, 'cart', { schema, report: true });
  await eventually('it reports', () => settings.state.isReported === true);
  const board = open({ token, namespace: 'tried/' });
  const target = { service: 'cart' };
  const trial = { target, path: 'signing', text: 'hunter2', secret: true, stages: [1], soakMs: 3_600_000, check: 'exit 1', force: true };
  expect(await statusOf(board, 'trials.start', withToken, { ...trial, path: 'signin' })).toBe(400);
  expect(await statusOf(board, 'trials.start', withToken, { ...trial, text: undefined })).toBe(400);
  expect(await statusOf(board, 'trials.start', withToken, trial)).toBe(200);
  for (const route of ['trials.promote', 'trials.abort'])
    for (const id of [undefined, 'another']) expect(await statusOf(board, route, withToken, { target, id })).toBe(400);
  await eventually('it has the value', () => settings.value.signing === 'hunter2');
  const feeds: FeedRequest[] = [
    { name: 'settings', subject: target },
    { name: 'why', subject: { target, path: 'signing' } },
    { name: 'trialProcesses', subject: target },
    { name: 'settingHistory', subject: target },
  ];
  const { lines } = await linesOf(open({ token, namespace: 'tried/' }), feeds);
  const latest = (feed: number) => lines.findLast((line) => line.feed === feed)?.value;
  await eventually('all feeds have answered', () => [0, 1, 2, 3].every(latest));
  expect(latest(0)?.['trial']).toMatchObject({ by: 'dashboard', settings: [{ hidden: 'secret' }] });
  expect(latest(1)?.['trial']).not.toHaveProperty('processes');
  board.close();
  await eventually('the journal has its end', () => JSON.stringify(latest(3)).includes('trial-aborted'));
  await eventually('it has returned', () => settings.value.signing === '');
  expect(JSON.stringify(lines)).not.toContain('hunter2');
});

test('refuses a body that is not an object in JSON, or is too large', async () => {
  const board = open();
  expect(await statusOf(board, 'keys.put', withToken, null)).toBe(400);
  expect(await statusOf(board, 'keys.put', { ...withToken, 'content-type': 'text/plain' }, { key: 'a', value: 'b' })).toBe(415);
  expect(await statusOf(board, 'keys.put', withToken, { key: 'a', value: 'b'.repeat(9 << 20) })).toBe(413);
  expect(await statusOf(board, 'watch', withToken, { feeds: [{ name: 'constructor' }] })).toBe(400);
  expect(await statusOf(board, 'constructor', withToken)).toBe(404);
  expect(await client.get('a')).toBeUndefined();
});

test('sends only the window of a list, follows it, and ends the stream when it closes', async () => {
  await using holder = await connect({ endpoints: 'memory', transport: server.transport });
  const held = await Promise.all(Array.from({ length: 120 }, (_, at) => lock(holder.namespace('many/'), `accounts/${1_000 + at}`)));
  const board = open({ token, namespace: 'many/' });
  const { lines, ended } = await linesOf(board, [
    { name: 'locks', window: { offset: 100 } },
    // A search also reads the holder's pid, which may contain the same digits.
    { name: 'locks', window: { search: 'ACCOUNTS /1119' } },
    { name: 'tree', subject: {} },
  ]);
  const latest = (feed: number) => lines.findLast((line) => line.feed === feed);
  await eventually('all feeds have answered', () => [0, 1, 2].every(latest));
  expect(latest(0)?.value).toMatchObject({ total: 120, matching: 120, offset: 100, rows: { length: 20 } });
  expect(latest(1)?.value).toMatchObject({ total: 120, rows: [{ name: 'accounts/1119' }] });
  expect(latest(2)?.error?.code).toBe('invalid-argument');
  await held.at(-1)?.release();
  await eventually('the lock is gone', () => latest(1)?.value?.['matching'] === 0);
  board.close();
  await ended;
  expect(await statusOf(board, 'page', withToken)).toBe(503);
});

test('sends no secret in any feed, whatever its subject asks for', async () => {
  const ops = operations(client.namespace('secret/'));
  await ops.config.set('cart', 'signing', 'hunter2', { secret: true });
  await ops.keys.put('db/password', 'hunter2');
  const { keys } = await ops.keys.search('hunter2', { values: true });
  const stored = (await ops.keys.search('signing')).keys.filter(({ key }) => key.endsWith('/signing'));
  const target = { service: 'cart' };
  const feeds: FeedRequest[] = [
    { name: 'settings', subject: target },
    { name: 'why', subject: { target, path: 'signing', reveal: true } },
    { name: 'settingHistory', subject: target },
    { name: 'changes', subject: { reveal: true } },
    { name: 'latestChanges' },
    ...[...stored, { key: 'db/password' }].map((name): FeedRequest => ({ name: 'key', subject: { ...name, reveal: true } })),
  ];
  // A dashboard for the whole store hides the secrets of a namespace too.
  const whole = await linesOf(
    open(),
    stored.map(({ key }) => ({ name: 'key', subject: { key: `secret/${key}` } })),
  );
  await eventually('all keys are shown', () => whole.lines.filter(({ value }) => value).length === stored.length);
  const { lines } = await linesOf(open({ token, namespace: 'secret/' }), feeds);
  await eventually('all feeds have answered', () => feeds.every((_, at) => lines.some(({ feed, value }) => feed === at && value)));
  expect(keys).toEqual([]);
  expect(stored).not.toEqual([]);
  expect(JSON.stringify([lines, whole.lines])).not.toContain('hunter2');
});
