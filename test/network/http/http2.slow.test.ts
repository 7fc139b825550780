// Tests of health checks, metrics and the JSON gateway over HTTP/2, on connections that also carry gRPC.
import { once } from 'node:events';
import { type ClientHttp2Session, type ClientHttp2Stream, connect as connectHttp2, constants, type OutgoingHttpHeaders } from 'node:http2';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { connect as connectSecurely } from 'node:tls';
import { connect } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { eventually, freePort, grpcFrame } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { CertificateFiles } from '../tls/certificate-files.ts';
import { portOf } from '../tls/probe.ts';
import { base64, Scrape } from './http-client.ts';

const files = new CertificateFiles();
afterAll(() => files[Symbol.dispose]());
const ca = files.authority.pem;
const pair = files.pair('server');

function sessionAt(url: string, options: object = {}): ClientHttp2Session {
  const session = connectHttp2(url, { ca, ...options }).on('error', () => undefined);
  onTestFinished(() => session.destroy());
  return session;
}

function open(session: ClientHttp2Session, path: string, headers: OutgoingHttpHeaders = {}): ClientHttp2Stream {
  return session.request({ ':method': 'POST', ':path': path, ...headers }).on('error', () => undefined);
}

/** Sends a POST, or without a body a GET. Returns status and body. */
async function ask(session: ClientHttp2Session, path: string, body?: object, headers: OutgoingHttpHeaders = {}): Promise<[number, string]> {
  const stream = open(session, path, { ':method': body === undefined ? 'GET' : 'POST', ...headers });
  if (body !== undefined) stream.end(JSON.stringify(body));
  const [response] = await once(stream, 'response');
  return [response[':status'], await text(stream)];
}

function callStatus(session: ClientHttp2Session): ClientHttp2Stream {
  return open(session, '/etcdserverpb.Maintenance/Status', { 'content-type': 'application/grpc' })
    .resume()
    .end(grpcFrame(new Uint8Array()));
}

async function selectedAt(port: number): Promise<unknown> {
  const socket = connectSecurely({ host: '127.0.0.1', port, ca, ALPNProtocols: ['http/1.1', 'h2'] });
  await once(socket, 'secureConnect');
  const { alpnProtocol } = socket;
  socket.destroy();
  return alpnProtocol;
}

describe.each(['built-in', 'grpc-js'] as const)('on %s', (grpc) => {
  let server: ConclaveServer;
  let url: string;
  let plainUrl: string;

  beforeAll(async () => {
    const listen = ['https://127.0.0.1:0', `http://127.0.0.1:${await freePort()}`];
    server = await startServer({ grpc, listen, ...pair, hostWhitelist: ['127.0.0.1'] });
    [url, plainUrl] = [`https://${server.endpoints[0]}`, `http://${server.endpoints[1]}`];
  });
  afterAll(() => server.close());

  test('a shared port selects h2, and serves pages, the gateway and gRPC on one connection', async () => {
    expect(await selectedAt(portOf(url))).toBe('h2');
    for (const session of [sessionAt(url), sessionAt(plainUrl)]) {
      expect(await ask(session, '/health')).toEqual([200, '{"health":"true","reason":""}']);
      expect(await ask(session, '/metrics')).toEqual([200, expect.stringContaining('etcd_server_has_leader 1')]);
      expect(await ask(session, '/metrics', undefined, { ':method': 'HEAD' })).toEqual([200, '']);
      expect(await ask(session, '/nothing')).toEqual([404, '404 page not found\n']);
      expect(await ask(session, '/etcdserverpb.KV/Put', {})).toEqual([415, expect.stringContaining('application/grpc')]);
      expect(await ask(session, '/v3/kv/put', {})).toEqual([400, expect.stringContaining('key is not provided')]);
      expect(await once(callStatus(session), 'trailers')).toContainEqual(expect.objectContaining({ 'grpc-status': '0' }));
    }
  });

  test('the gateway takes and gives bodies that are larger than every window, and refuses one above its limit', async () => {
    const session = sessionAt(url);
    const put = { key: base64('large'), value: base64('abc'.repeat(400_000)) };
    const stream = open(session, '/v3/kv/put', { expect: '100-continue' });
    await once(stream, 'continue');
    expect(await text(stream.end(JSON.stringify(put)))).toContain('"revision"');
    const [status, body] = await ask(session, '/v3/kv/range', { key: put.key });
    expect([status, JSON.parse(body).kvs[0].value === put.value]).toEqual([200, true]);
    expect((await ask(session, '/v3/kv/put', { ...put, value: put.value.repeat(2) }))[0]).toBe(429);
  });

  test('a body of known length above the limit is read to its end before the refusal, so that no reset hides it', async () => {
    const body = JSON.stringify({ key: 'aw==', value: 'a'.repeat(12_000_000) });
    const stream = open(sessionAt(plainUrl), '/v3/kv/put', { 'content-length': body.length });
    const sent = new Promise((resolve) => stream.write(body, (error) => resolve(error ?? stream.closed)));
    const [response] = await once(stream.end(), 'response');
    expect([response[':status'], await sent, await text(stream)]).toEqual([429, false, expect.stringContaining('"code":8')]);
  });

  test('web pages are kept out as with HTTP/1', async () => {
    const session = sessionAt(plainUrl);
    const range = (headers: OutgoingHttpHeaders) => ask(session, '/v3/kv/range', { key: 'aw==' }, headers).then(([status]) => status);
    const origins = [{ origin: 'https://evil.example' }, { ':authority': 'evil.example' }, { origin: plainUrl }];
    expect(await Promise.all(origins.map(range))).toEqual([403, 421, 200]);
    expect((await ask(sessionAt(url), '/v3/kv/range', { key: 'aw==' }, { origin: url }))[0]).toBe(200);
  });

  test('a watch that is not read holds up nothing, later gets every event, and ends with its stream', async () => {
    const session = sessionAt(url);
    const key = base64('watched');
    const watchers = async (): Promise<number> => (await Scrape.of(plainUrl)).sum('etcd_debugging_mvcc_watcher_total');
    const watch = open(session, '/v3/watch');
    watch.write(JSON.stringify({ create_request: { key } }));
    await once(watch, 'response');
    for (let count = 0; count < 10; count++)
      expect((await ask(session, '/v3/kv/put', { key, value: base64(`${count}`.repeat(60_000)) }))[0]).toBe(200);
    const versions: string[] = [];
    for await (const line of createInterface({ input: watch })) {
      for (const { kv } of JSON.parse(line).result.events ?? []) versions.push(kv.version);
      if (versions.length === 10) break;
    }
    expect([versions.join(' '), await watchers()]).toEqual(['1 2 3 4 5 6 7 8 9 10', 1]);
    watch.close(constants.NGHTTP2_CANCEL);
    await eventually('the watch is gone', async () => (await watchers()) === 0);
  });

  test('a server that stops tells the streams of the gateway', async () => {
    await using stopping = await startServer({ grpc, listen: '127.0.0.1:0' });
    const watch = open(sessionAt(`http://${stopping.endpoints[0]}`), '/v3/watch').end('{"create_request":{"key":"aw=="}}');
    await once(watch, 'response');
    const [lines] = await Promise.all([text(watch), stopping.close()]);
    expect(lines).toContain('etcdserver: server stopped');
  });

  test('a client certificate does not log in at the gateway', async () => {
    await using secured = await startServer({
      grpc,
      listen: 'https://127.0.0.1:0',
      ...pair,
      trustedCaFile: files.caFile,
      clientCertAuth: true,
      bcryptCost: 4,
    });
    const session = sessionAt(`https://${secured.endpoints[0]}`, files.authority.issue('root'));
    await ask(session, '/v3/auth/user/add', { name: 'root', password: 'secret' });
    await ask(session, '/v3/auth/user/grant', { user: 'root', role: 'root' });
    expect((await ask(session, '/v3/auth/enable', {}))[0]).toBe(200);
    expect(await ask(session, '/v3/kv/range', { key: 'aw==' })).toEqual([400, expect.stringContaining('CommonName of client')]);
  });

  test('separate ports serve only their own kind of request over HTTP/2', async () => {
    const http = `https://127.0.0.1:${await freePort()}`;
    const metrics = `https://127.0.0.1:${await freePort()}`;
    await using split = await startServer({ grpc, listen: 'https://127.0.0.1:0', listenHttp: http, listenMetrics: metrics, ...pair });
    const urls = [`https://${split.endpoints[0]}`, http, metrics];
    expect(await Promise.all(urls.map((one) => selectedAt(portOf(one))))).toEqual(['h2', 'http/1.1', 'http/1.1']);
    const served = (path: string) => Promise.all(urls.map(async (one) => (await ask(sessionAt(one), path))[0] === 200));
    expect([await served('/health'), await served('/version')]).toEqual([
      [false, true, true],
      [false, true, false],
    ]);
  });

  test('a member that waits for the others answers probes, and takes calls only once it serves', async () => {
    const [port, ...peerPorts] = [await freePort(), await freePort(), await freePort()];
    const initialCluster = Object.fromEntries(peerPorts.map((peer, at) => [`m${at}`, [`http://127.0.0.1:${peer}`]]));
    const member = (name: string) => ({ name, initialCluster, listenPeers: initialCluster[name]!, peerUrls: initialCluster[name]! });
    const first = startServer({ ...member('m0'), grpc, listen: `https://127.0.0.1:${port}`, ...pair });
    const session = await eventually('a probe is answered', async () => {
      const attempt = sessionAt(`https://127.0.0.1:${port}`);
      const [status] = await ask(attempt, '/livez').catch(() => [0]);
      return status === 200 ? attempt : undefined;
    });
    const early = callStatus(session);
    await new Promise((resolve) => early.once('close', resolve));
    expect(early.rstCode).toBe(constants.NGHTTP2_REFUSED_STREAM);
    await using client = await connect({ endpoints: `https://127.0.0.1:${port}`, tls: { ca }, lazy: true, deadlineMs: 20_000 });
    for await (const { reason } of client.status()) {
      if (reason === undefined) continue;
      expect(reason).not.toContain('certificate');
      break;
    }
    await using _second = await startServer(member('m1'));
    await using _first = await first;
    expect(await once(callStatus(session), 'trailers')).toContainEqual(expect.objectContaining({ 'grpc-status': '0' }));
    await client.put('k', 'v');
  });
});
