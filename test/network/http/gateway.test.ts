import { on, once } from 'node:events';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { freePort } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { WebSocket } from 'ws';
import { gatewayPaths } from '../../../packages/server/src/http/gateway-paths.ts';
import { CertificateFiles } from '../tls/certificate-files.ts';
import { tourGateway } from './gateway-tour.ts';
import { ask, base64, Scrape } from './http-client.ts';
import { type HttpEndpoint, httpTargets, startOurs } from './targets.ts';

/** The answers of etcd 3.7. With that etcd in `ETCD_BIN_DIR`, `vitest -u` records them again. */
const recording = join(import.meta.dirname, 'testdata/etcd-3.7-gateway.txt');
const recorded = readFileSync(recording, 'utf8').trimEnd().split(/\r?\n/);

/** Steps that etcd 3.5 answers differently from 3.7. */
const changedSince35 = new Set([
  'maintenance/status',
  'maintenance/hashkv',
  'maintenance/snapshot without permission',
  'kv/range with a bearer token',
  'kv/range with an unknown enum',
  'kv/put in URL-safe base64 without padding',
  'kv/range by GET',
  'kv/other',
  'kv/range/',
  'constructor',
]);

const key = base64('key');

test('the tour of the gateway visits every path', () => {
  const visited = new Set(recorded.map((line) => line.split(/[ :]/)[0]));
  expect(Object.keys(gatewayPaths).filter((path) => !visited.has(path))).toEqual([]);
});

test('/version and its metric name the cluster version', async () => {
  await using server = await startOurs();
  const url = server.clientUrl;
  expect((await ask(`${url}/version`)).body).toBe('{"etcdserver":"3.7.0","etcdcluster":"3.7.0","storage":"3.7.0"}');
  expect((await Scrape.of(url)).sum('etcd_cluster_version', { cluster_version: '3.7' })).toBe(1);
});

for (const { version, title, isSkipped, start } of httpTargets) {
  describe.skipIf(isSkipped)(`HTTP on ${title}`, () => {
    const app = 'https://app.example:8443';
    let server: HttpEndpoint;
    let url: string;
    beforeAll(async () => {
      server = await start([`--cors=${app}`, '--host-whitelist=127.0.0.1,etcd.example']);
      url = server.clientUrl;
    });
    afterAll(() => server[Symbol.asyncDispose]());

    test('every path of the gateway gives the recorded answers', async () => {
      await using fresh = await start();
      const lines = await tourGateway(fresh.clientUrl);
      const comparable = (all: readonly string[]): string[] =>
        all.filter((line) => version !== '3.5' || !changedSince35.has(line.replace(/:.*/, '')));
      if (version === '3.7') await expect(`${lines.join('\n')}\n`).toMatchFileSnapshot(recording);
      else expect(comparable(lines)).toEqual(comparable(recorded));
    });

    test('a WebSocket carries a stream in both directions', async () => {
      const socket = new WebSocket(`${url}/v3/watch`, { origin: url });
      const messages = on(socket, 'message');
      const next = async (): Promise<unknown> => JSON.parse(String((await messages.next()).value?.[0])).result;
      await once(socket, 'open');
      socket.send(JSON.stringify({ create_request: { key, watch_id: 3 } }));
      expect(await next()).toMatchObject({ watch_id: '3', created: true });
      const value = base64('long'.repeat(50_000));
      await ask(`${url}/v3/kv/put`, { key, value });
      expect(await next()).toMatchObject({ events: [{ kv: { key, value } }] });
      socket.ping('alive');
      expect(String(await once(socket, 'pong'))).toBe('alive');
      socket.send('{"cancel_request":{"watch_id":3}}');
      expect(await next()).toMatchObject({ watch_id: '3', canceled: true });
      socket.terminate();
    });

    test('--host-whitelist refuses other hosts', async () => {
      const statusAt = async (host: string): Promise<number> => (await ask(`${url}/version`, undefined, { headers: { host } })).status;
      expect(await Promise.all(['etcd.example', 'etcd.example:2379', 'other.example'].map(statusAt))).toEqual([200, 200, 421]);
      expect((await ask(`${url}/v3/kv/put`, { key }, { headers: { host: 'other.example' } })).status).toBe(421);
      await expect(once(new WebSocket(`${url}/v3/watch`, { headers: { host: 'other.example' } }), 'open')).rejects.toThrow('421');
    });

    test('--cors allows only the listed origins', async () => {
      const headers = {
        'access-control-allow-origin': app,
        'access-control-allow-methods': 'POST, GET, OPTIONS, PUT, DELETE',
        'access-control-allow-headers': 'accept, content-type, authorization',
      };
      const range = `${url}/v3/kv/range`;
      expect(await ask(range, '', { method: 'OPTIONS', headers: { origin: app } })).toMatchObject({ status: 200, headers, body: '' });
      expect(await ask(range, { key }, { headers: { origin: app } })).toMatchObject({ status: 200, headers });
      const other = await ask(range, { key }, { headers: { origin: 'https://other.example' } });
      expect(other.headers['access-control-allow-origin']).toBeUndefined();
      // etcd executes the request, and only keeps the page from reading the answer.
      expect(other.status).toBe(version === undefined ? 403 : 200);
    });

    test('/debug/vars shows the state of raft', async () => {
      const variables = JSON.parse((await ask(`${url}/debug/vars`)).body);
      const { id } = variables['raft.status'];
      expect(variables).toMatchObject({
        cmdline: expect.any(Array),
        file_descriptor_limit: expect.any(Number),
        memstats: { HeapAlloc: expect.any(Number) },
        'raft.status': { vote: id, lead: id, raftState: 'StateLeader', commit: expect.any(Number), leadtransferee: '0' },
      });
      expect((await Scrape.of(url)).sum('etcd_server_id', { server_id: id })).toBe(1);
      expect((await ask(`${url}/debug/vars`, '')).status).toBe(405);
    });

    test('with TLS, any host is accepted, and a client certificate never logs in', async () => {
      using files = new CertificateFiles();
      const { authority, caFile } = files;
      await using secure = await start(['--host-whitelist=etcd.example'], { ...files.pair('root'), clientCaFile: caFile });
      const gateway = `${secure.clientUrl}/v3`;
      const named = { ca: authority.pem, ...authority.issue('root') };
      // etcd recognises the calls of its own gateway by this header.
      const nameless = { ca: authority.pem, ...authority.issue(''), headers: { accept: '*/*' } };
      const root = { name: 'root', password: 'secret', user: 'root', role: 'root' };
      for (const path of ['user/add', 'role/add', 'user/grant', 'enable']) await ask(`${gateway}/auth/${path}`, root, named);
      const body = 'CommonName of client sending a request against gateway will be ignored and not used as expected\n';
      expect(await ask(`${gateway}/kv/put`, { key }, named)).toMatchObject({ status: 400, body });
      await expect(once(new WebSocket(`${gateway}/watch`, named), 'open')).rejects.toThrow('400');
      expect((await ask(`${gateway}/kv/put`, { key }, nameless)).body).toContain('user name is empty');
      const { token } = JSON.parse((await ask(`${gateway}/auth/authenticate`, root, nameless)).body);
      expect((await ask(`${gateway}/kv/put`, { key }, { ...nameless, headers: { authorization: token } })).status).toBe(200);
      for (const path of ['metrics', 'health']) expect((await ask(`${secure.clientUrl}/${path}`, undefined, named)).status).toBe(200);
    });

    test('flags turn the gateway off, allow every origin, and add an address for metrics', async () => {
      const metrics = `http://127.0.0.1:${await freePort()}`;
      await using other = await start(['--enable-grpc-gateway=false', '--cors=*', `--listen-metrics-urls=${metrics}`]);
      const headers = { 'access-control-allow-origin': '*' };
      expect(await ask(`${other.clientUrl}/v3/kv/range`, { key })).toMatchObject({ status: 404, body: '404 page not found\n', headers });
      expect((await Scrape.of(metrics)).sum('etcd_server_has_leader')).toBe(1);
      expect((await ask(`${metrics}/debug/vars`)).status).toBe(404);
    });

    test('--listen-client-http-urls takes HTTP away from the client URLs', async () => {
      const http = `http://127.0.0.1:${await freePort()}`;
      const metrics = `http://127.0.0.1:${await freePort()}`;
      await using split = await start([`--listen-client-http-urls=${http}`, `--listen-metrics-urls=${metrics}`]);
      expect((await ask(`${http}/v3/kv/put`, { key })).status).toBe(200);
      expect((await ask(`${metrics}/v3/kv/put`, { key })).status).toBe(404);
      await expect(ask(`${split.clientUrl}/health`)).rejects.toThrow();
    });
  });
}
