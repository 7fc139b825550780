import { once } from 'node:events';
import { request } from 'node:http';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';
import { AlarmRequest, AlarmRequest_AlarmAction, AlarmType } from '@conclave/protocol';
import { StatusError, systemRuntime } from '@conclave/wire';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { Listener } from '../api/listener.ts';
import { MemoryBudget } from '../api/memory-budget.ts';
import { AlarmTable } from '../apply/alarm-table.ts';
import { defaultSettings } from '../settings.ts';
import { BufferedStore } from '../storage/backend/buffered-store.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import type { HealthMember } from './health-checks.ts';
import { HttpServer } from './http-server.ts';

const runtime = systemRuntime();
const fatal = (cause: Error): never => {
  throw cause;
};
const alarms = new AlarmTable(new BufferedStore({ backend: new MemoryBackend(), runtime, fatal }));
let leader = 1n;
let isLearner = false;
let barrierError: StatusError | undefined;
let readError: Error | undefined;
let isServing = true;
let listener: Listener;
let server: HttpServer;
let base: string;

const member: HealthMember = {
  runtime,
  replica: {
    get leader() {
      return leader;
    },
    get isLearner() {
      return isLearner;
    },
    readBarrier: (done) => done(barrierError),
  },
  applier: { alarms },
  mvcc: {
    range() {
      if (readError !== undefined) throw readError;
      return { kvs: [], count: 0, more: false };
    },
  },
};

beforeEach(async () => {
  leader = 1n;
  isLearner = false;
  barrierError = undefined;
  readError = undefined;
  isServing = true;
  const metrics = { scrape: () => Promise.resolve(''), variables: () => ({}), versions: () => ({}) };
  server = new HttpServer({
    member,
    settings: defaultSettings,
    routes: new Map(),
    metrics,
    memory: new MemoryBudget(member.runtime, 2 ** 30),
    isServing: () => isServing,
    isAuthEnabled: () => false,
  });
  const refuse = { accept: () => undefined };
  listener = await Listener.open({
    runtime,
    urls: [{ kind: 'tcp', host: '127.0.0.1', port: 0, security: 'plain' }],
    http1: server,
    http2: refuse,
  });
  base = listener.addresses[0]?.address ?? '';
});
afterEach(async () => {
  server.close();
  await listener.close();
});

async function get(path: string, method = 'GET'): Promise<[number, string]> {
  const response = await fetch(`http://${base}${path}`, { method });
  return [response.status, await response.text()];
}

// Bodies and status codes are those of etcd.
test('answers /health as etcd does', async () => {
  const healthy: [number, string] = [200, '{"health":"true","reason":""}'];
  expect(await get('/health')).toEqual(healthy);
  expect(await get('/health?serializable=true')).toEqual(healthy);
  expect(await get('/health?exclude=NOSPACE&exclude=FOO')).toEqual(healthy);
  leader = 0n;
  expect(await get('/health')).toEqual([503, '{"health":"false","reason":"RAFT NO LEADER"}\n']);
  expect(await get('/health?serializable=true')).toEqual(healthy);
  leader = 1n;
  barrierError = new StatusError(14, 'etcdserver: request timed out');
  expect(await get('/health')).toEqual([503, '{"health":"false","reason":"RANGE ERROR:etcdserver: request timed out"}\n']);
});

test('lists the checks of /livez and /readyz, excludes checks on request, and serves each at a path', async () => {
  expect(await get('/livez')).toEqual([200, 'ok\n']);
  expect(await get('/livez?verbose')).toEqual([200, '[+]serializable_read ok\nok\n']);
  expect(await get('/livez?verbose=false')).toEqual([200, '[+]serializable_read ok\nok\n']);
  expect(await get('/livez?exclude=serializable_read&verbose')).toEqual([200, 'ok\n']);
  expect(await get('/livez?exclude=foo&verbose')).toEqual([200, '[+]serializable_read ok\nok\n']);
  expect(await get('/livez/serializable_read?verbose')).toEqual([200, '[+]serializable_read ok\nok\n']);
  expect(await get('/readyz')).toEqual([200, 'ok\n']);
  const all = '[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n';
  expect(await get('/readyz?verbose')).toEqual([200, all]);
  expect(await get('/readyz/linearizable_read')).toEqual([200, 'ok\n']);
});

test('reports a failed check with and without ?verbose', async () => {
  barrierError = new StatusError(14, 'etcdserver: no leader');
  expect(await get('/livez')).toEqual([200, 'ok\n']);
  const [status, body] = await get('/readyz');
  expect(status).toBe(503);
  expect(body).toContain('[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: no leader\n');
  readError = new Error('disk on fire');
  expect((await get('/livez'))[0]).toBe(503);
  expect(await get('/readyz?exclude=serializable_read&exclude=linearizable_read')).toEqual([200, 'ok\n']);
});

test('is live but not ready before it serves clients', async () => {
  isServing = false;
  expect(await get('/livez')).toEqual([200, 'ok\n']);
  expect((await get('/readyz'))[1]).toContain('[-]linearizable_read failed: the member does not serve clients yet\n');
  expect((await get('/health'))[0]).toBe(503);
  expect(await get('/v3/kv/range', 'POST')).toEqual([
    503,
    '{"code":14,"message":"the member does not serve clients yet","error":"the member does not serve clients yet"}',
  ]);
});

test('answers 404 for other paths and 405 for other methods', async () => {
  for (const path of ['/', '/nope', '/health/', '/livez/', '/livez/nope', '/livez/serializable_read/x', '/version/', '//health', '/%2e']) {
    expect([path, ...(await get(path))]).toEqual([path, 404, '404 page not found\n']);
  }
  for (const path of ['/health', '/livez', '/readyz', '/version']) {
    const response = await fetch(`http://${base}${path}`, { method: 'POST', body: 'x' });
    expect([response.status, response.headers.get('allow'), await response.text()]).toEqual([405, 'GET', 'Method Not Allowed\n']);
  }
  expect((await get('/nope', 'POST'))[0]).toBe(404);
});

test.each(['http://member:2379/livez', 'HTTP://user@[::1]/livez?verbose=false'])('serves the absolute target %s', async (path) => {
  const [response] = await once(request(`http://${base}`, { path }).end(), 'response');
  expect([response.statusCode, await text(response)]).toEqual([200, expect.stringMatching(/ok\n$/)]);
});

test('survives invalid requests', async () => {
  for (const garbage of [
    '\0\0\0\0garbage\r\n\r\n',
    'GET\r\n\r\n',
    'GET http://%%% HTTP/1.1\r\nhost: x\r\n\r\n',
    `GET /${'x'.repeat(40_000)} HTTP/1.1\r\n\r\n`,
  ]) {
    const [host = '', port = ''] = base.split(':');
    const socket = connect({ host, port: Number(port) });
    socket.on('error', () => undefined);
    socket.end(garbage);
    socket.resume();
    await new Promise((resolve) => socket.once('close', resolve));
  }
  expect((await get('/health'))[0]).toBe(200);
});

test('is unhealthy while an alarm is raised and not excluded; a learner is not ready', async () => {
  const { ACTIVATE, DEACTIVATE } = AlarmRequest_AlarmAction;
  const set = (action: number, alarm: number) => alarms.apply(AlarmRequest.create({ action, alarm, memberId: 1n }));
  set(ACTIVATE, AlarmType.NOSPACE);
  expect(await get('/health')).toEqual([503, '{"health":"false","reason":"ALARM NOSPACE"}\n']);
  expect(await get('/health?serializable=true')).toEqual([503, '{"health":"false","reason":"ALARM NOSPACE"}\n']);
  expect((await get('/health?exclude=NOSPACE'))[0]).toBe(200);
  expect((await get('/readyz'))[0]).toBe(200);
  set(ACTIVATE, AlarmType.CORRUPT);
  expect(await get('/health?exclude=NOSPACE')).toEqual([503, '{"health":"false","reason":"ALARM CORRUPT"}\n']);
  expect((await get('/health?exclude=NOSPACE&exclude=CORRUPT'))[0]).toBe(200);
  expect((await get('/readyz'))[1]).toContain('[-]data_corruption failed: alarm activated: CORRUPT');
  set(DEACTIVATE, AlarmType.NOSPACE);
  set(DEACTIVATE, AlarmType.CORRUPT);
  isLearner = true;
  expect(await get('/readyz/non_learner')).toEqual([503, '[-]non_learner failed: the member is a learner\n\n']);
});
