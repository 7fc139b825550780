import { once } from 'node:events';
import { request } from 'node:http';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';
import { startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import { silentLog, systemRuntime } from '@conclave/wire';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { WebSocket } from 'ws';
import { ask, base64, linesOf, open, Scrape } from './http-client.ts';
import { type HttpEndpoint, startOurs } from './targets.ts';

const key = base64('key');
const root = { name: 'root', password: 'secret', user: 'root', role: 'root' };
let server: HttpEndpoint;
let url: string;
beforeEach(async () => {
  server = await startOurs();
  url = server.clientUrl;
});
afterEach(() => server[Symbol.asyncDispose]());

function untilMetric(name: string, value: number): Promise<true> {
  return eventually(`${name} is ${value}`, async () => (await Scrape.of(url)).sum(name) === value);
}

test('by default, no web page can use the gateway, also not by DNS rebinding', async () => {
  const rebound = { origin: 'http://page.example:2379', host: 'page.example:2379' };
  for (const headers of [{ origin: 'https://page.example' }, { origin: 'null' }, { origin: 'http://127.0.0.1:1' }, rebound]) {
    expect(await ask(`${url}/v3/kv/put`, { key }, { headers })).toMatchObject({ status: 403, body: expect.stringContaining('--cors') });
    await expect(once(new WebSocket(`${url}/v3/watch`, { headers }), 'open')).rejects.toThrow('403');
  }
  expect((await Scrape.of(url)).sum('grpc_server_started_total')).toBe(0);
  expect((await ask(`${url}/v3/kv/put`, { key }, { headers: { host: 'any.name.example' } })).status).toBe(200);
});

test('refuses invalid values of the HTTP flags', async () => {
  await expect(startOurs(['--cors=app.example'])).rejects.toThrow('write it as https://app.example');
  await expect(startServer({ metrics: 'all' as never })).rejects.toThrow('use basic or extensive');
  await expect(startOurs(['--listen-client-http-urls=http://localhost:2379'])).rejects.toThrow('cannot bind both');
});

test.each([
  ['long', `{"key":"${'A'.repeat(4_200_000)}`, 429, '--max-request-bytes'],
  ['wide', `{"other":[${'{},'.repeat(140_000)}`, 429, '262144 values'],
  ['full of names', `{${Array.from({ length: 1001 }, (_, at) => `"${at}":0`).join()}`, 400, '1000 fields'],
  ['deep', `{"other":${'['.repeat(600)}`, 400, '512 levels'],
])('the gateway refuses a request that is too %s before its end', async (_, start, status, reason) => {
  const endless = request(`${url}/v3/kv/put`, { method: 'POST' });
  endless.write(start);
  const [response] = await once(endless, 'response');
  expect([response.statusCode, await text(response)]).toEqual([status, expect.stringContaining(reason)]);
  endless.destroy();
});

test('the gateway reads a byte order mark, and names the encoding that it needs', async () => {
  const body = `\ufeff{"key":"${key}"}`;
  expect((await ask(`${url}/v3/kv/put`, body)).status).toBe(200);
  expect(await ask(`${url}/v3/kv/put`, Buffer.from(body, 'utf16le'))).toMatchObject({
    status: 400,
    body: expect.stringContaining('utf-8'),
  });
});

test('a WebSocket is closed after a message that is too long', async () => {
  const socket = new WebSocket(`${url}/v3/watch`).on('error', () => undefined);
  await once(socket, 'open');
  await untilMetric('etcd_debugging_mvcc_watch_stream_total', 1);
  socket.send(' '.repeat(4_200_000));
  await untilMetric('etcd_debugging_mvcc_watch_stream_total', 0);
});

test('a stream answers while its request goes on, and ends with the reason after an invalid message', async () => {
  const watch = request(`${url}/v3/watch`, { method: 'POST' });
  watch.write(JSON.stringify({ create_request: { key } }));
  const next = linesOf((await once(watch, 'response'))[0]);
  expect(await next()).toContain('"created":true');
  watch.end('{"create_request":{"key":5}}');
  expect(JSON.parse(await next())).toMatchObject({ error: { code: 3, message: expect.stringContaining('WatchCreateRequest.key') } });
});

test.each(['HTTP', 'WebSocket'])('a watch by %s that is not read falls behind, and later gets every event', async (kind) => {
  const create = JSON.stringify({ create_request: { key } });
  const reader = kind === 'HTTP' ? await open(`${url}/v3/watch`, create) : new WebSocket(`${url}/v3/watch`);
  let received = '';
  if (reader instanceof WebSocket) await once(reader, 'open').then(() => reader.send(create));
  reader.on(kind === 'HTTP' ? 'data' : 'message', (data) => {
    received += String(data).replaceAll(/A+/g, '');
  });
  reader.pause();
  await untilMetric('etcd_debugging_mvcc_watcher_total', 1);
  const expected: string[] = [];
  while ((await Scrape.of(url)).sum('etcd_debugging_mvcc_slow_watcher_total') === 0) {
    await ask(`${url}/v3/kv/put`, { key, value: 'A'.repeat(1_000_000) });
    expect(expected.push(`"version":"${expected.length + 1}"`)).toBeLessThan(100);
  }
  expect((await Scrape.of(url)).sum('etcd_debugging_mvcc_pending_events_total')).toBeGreaterThan(0);
  reader.resume();
  await eventually('the last event', () => received.includes(expected.at(-1)!));
  expect(received.match(/"version":"\d+"/g)).toEqual(expected);
  if (reader instanceof WebSocket) reader.terminate();
  else reader.destroy();
  await untilMetric('etcd_debugging_mvcc_watcher_total', 0);
});

test('a client that disconnects or times out stops waiting for a lock', async () => {
  for (const ID of [1, 2]) await ask(`${url}/v3/lease/grant`, { ID, TTL: 600 });
  await ask(`${url}/v3/lock/lock`, { name: key, lease: 1 });
  const waiting = request(`${url}/v3/lock/lock`, { method: 'POST' }).on('error', () => undefined);
  waiting.end(JSON.stringify({ name: key, lease: 2 }));
  await untilMetric('etcd_debugging_mvcc_keys_total', 2);
  waiting.destroy();
  await untilMetric('etcd_debugging_mvcc_keys_total', 1);
  expect((await ask(`${url}/v3/lock/lock`, { name: key, lease: 2 }, { headers: { 'grpc-timeout': '20m' } })).status).toBe(504);
});

test('pipelined requests take effect in order, and too many close the connection', async () => {
  const post = (path: string, header: string): string =>
    `POST /v3/kv/${path} HTTP/1.1\r\nhost: a\r\n${header}content-length: 14\r\n\r\n{"key":"${key}"}`;
  const address = { host: '127.0.0.1', port: Number(new URL(url).port) };
  const socket = connect(address);
  socket.write(post('put', '') + post('range', 'connection: close\r\n'));
  expect(await text(socket)).toContain('"count":"1"');
  const hasty = connect(address).on('error', () => undefined);
  hasty.resume().write(post('put', '').repeat(200));
  await new Promise((resolve) => hasty.once('close', resolve));
  expect((await Scrape.of(url)).sum('etcd_mvcc_put_total')).toBeLessThan(200);
});

test('a request that stalls times out, and a watch does not', async () => {
  const system = systemRuntime();
  const longTimers = new Set<() => void>();
  const timer: typeof system.timer = (ms, callback, options) => {
    if (ms < 10_000 || ms > 60_000) return system.timer(ms, callback, options);
    longTimers.add(callback);
    return { cancel: () => void longTimers.delete(callback) };
  };
  await using timed = await startServer({ listen: '127.0.0.1:0', runtime: { ...system, timer } });
  const gateway = `http://${timed.endpoints[0]}/v3`;
  const next = linesOf(await open(`${gateway}/watch`, { create_request: { key } }));
  await next();
  const stalled = request(`${gateway}/kv/put`, { method: 'POST', headers: { expect: '100-continue' } });
  await once(stalled, 'continue');
  for (const fire of [...longTimers]) fire();
  expect((await once(stalled, 'response'))[0].statusCode).toBe(504);
  stalled.destroy();
  await ask(`${gateway}/kv/put`, { key });
  expect(await next()).toContain('"events"');
});

test('a server that stops tells the streams of the gateway', async () => {
  const next = linesOf(await open(`${url}/v3/watch`, { create_request: { key } }));
  await next();
  const [last] = await Promise.all([next(), server[Symbol.asyncDispose]()]);
  expect(last).toBe(
    '{"error":{"code":14,"message":"etcdserver: server stopped","grpc_code":14,"http_code":503,"http_status":"Service Unavailable"}}',
  );
});

test("a refused login is logged with the address of the gateway's client", async () => {
  const warnings: object[] = [];
  const runtime = systemRuntime({ ...silentLog, warn: (fields) => void warnings.push(fields) });
  await using logging = await startServer({ listen: '127.0.0.1:0', runtime, bcryptCost: 4 });
  const auth = `http://${logging.endpoints[0]}/v3/auth`;
  for (const path of ['user/add', 'role/add', 'user/grant', 'enable']) await ask(`${auth}/${path}`, root);
  await ask(`${auth}/authenticate`, { name: 'root', password: 'wrong' });
  expect(warnings).toContainEqual({ user: 'root', peer: expect.stringMatching(/^127\.0\.0\.1:\d+$/) });
});

test('a WebSocket takes its token from the subprotocol or the header, and never from a cookie', async () => {
  for (const path of ['user/add', 'role/add', 'user/grant', 'enable']) await ask(`${url}/v3/auth/${path}`, root);
  const { token } = JSON.parse((await ask(`${url}/v3/auth/authenticate`, root)).body);
  const put = async (protocols: string[], headers: Record<string, string>): Promise<string> => {
    const socket = new WebSocket(`${url}/v3/kv/put`, protocols, { headers });
    await once(socket, 'open');
    socket.send(JSON.stringify({ key }));
    const [[answer]] = await Promise.all([once(socket, 'message'), once(socket, 'close')]);
    return String(answer);
  };
  expect(await put(['Bearer', token], {})).toContain('"revision":"2"');
  expect(await put([], { authorization: token })).toContain('"revision":"3"');
  expect(await put([], { cookie: `token=${token}` })).toBe(
    '{"code":3,"message":"etcdserver: user name is empty","error":"etcdserver: user name is empty"}',
  );
});
