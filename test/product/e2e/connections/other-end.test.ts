// Tests of the errors for endpoints that are reachable, but wrong. They say what responded, and which endpoint to use.

import { writeFileSync } from 'node:fs';
import { createServer as createWebServer, type RequestListener } from 'node:http';
import { createServer as createHttp2Server, createSecureServer } from 'node:http2';
import { createServer as createSecureWebServer } from 'node:https';
import type { AddressInfo, Server } from 'node:net';
import { join } from 'node:path';
import { connect, type EndpointStatus } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { CertificateAuthority, etcdBinary, launchEtcd, ScratchDir } from '@conclave/testkit';
import { afterEach, describe, expect, test } from 'vitest';

const authority = new CertificateAuthority('the authority');
const certificate = authority.issue('server', ['127.0.0.1']);
const tls = { ca: authority.pem };
const cleanups: (() => unknown)[] = [];

afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

async function listen(server: Server): Promise<string> {
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  cleanups.push(() => server.close());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Returns the reason in the client's status why connecting to an address fails. */
async function failureAt(endpoint: string): Promise<string> {
  await using client = await connect(endpoint, { lazy: true, ...(endpoint.startsWith('https:') && { tls }) });
  for await (const { reason } of client.status()) if (reason !== undefined) return reason;
  throw new Error('the client was closed');
}

/**
 * Connects to several endpoints. Returns the reason why one of them is not used, and checks that the others have the client's
 * writes.
 */
async function strangerAmong(addresses: readonly string[]): Promise<string> {
  await using client = await connect({ endpoints: addresses });
  let stranger: EndpointStatus | undefined;
  for await (const { endpoints } of client.status()) {
    stranger = endpoints.find(({ failure }) => failure !== undefined);
    if (stranger !== undefined) break;
  }
  const { revision } = await client.put('k', 'v');
  for (let read = 0; read < 10; read++) expect((await client.get('k'))?.modRevision).toBe(revision);
  await using other = await connect(stranger?.address ?? '');
  expect(await other.get('k')).toBeUndefined();
  return stranger?.failure ?? '';
}

const notFound: RequestListener = (_request, response) => void response.writeHead(404, { 'content-type': 'text/html' }).end('not found');

test('the error of a TLS connection to a server without TLS suggests http', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const address = server.endpoints[0] ?? '';
  expect(await failureAt(`https://${address}`)).toContain(`the server does not use TLS: connect to http://${address}`);
});

test('the error of a connection to a web server says so, with and without TLS', async () => {
  const plain = await listen(createWebServer(notFound));
  const secure = await listen(createSecureWebServer(certificate, notFound));
  const failures = await Promise.all([`http://${plain}`, `https://${plain}`, `https://${secure}`].map(failureAt));
  for (const failure of failures) expect(failure).toContain('a web server answered instead of etcd: check host and port');
  expect(await failureAt(`http://${secure}`)).toContain(`the server requires TLS: connect to https://${secure}`);
});

test('calls to a web server with HTTP/2 fail with its HTTP status', async () => {
  const plain = await listen(createHttp2Server((_request, response) => void response.writeHead(404).end()));
  const secure = await listen(createSecureServer(certificate, (_request, response) => void response.writeHead(404).end()) as Server);
  for (const [endpoint, options] of [
    [plain, {}],
    [`https://${secure}`, { tls }],
  ] as const) {
    await using client = await connect(endpoint, options);
    await expect(client.put('k', 'v')).rejects.toMatchObject({
      code: 'unimplemented',
      outcome: 'not-applied',
      message: expect.stringContaining('a web server or proxy answered with HTTP status 404 instead of etcd'),
    });
  }
});

test('an endpoint of another cluster is not used, and the status says why', async () => {
  await using ours = await startServer({ listen: '127.0.0.1:0', clusterToken: 'ours' });
  await using theirs = await startServer({ listen: '127.0.0.1:0', clusterToken: 'theirs' });
  const addresses = [ours, theirs].map(({ endpoints }) => endpoints[0] ?? '');
  expect(await strangerAmong(addresses)).toMatch(/is a member of another cluster .* not used: take it out of the endpoints/);
});

describe.each(['3.5', '3.4'] as const)('etcd %s', (version) => {
  const isThere = etcdBinary(version, 'etcd') !== undefined;

  test.skipIf(!isThere)(
    `gives the same errors for TLS mismatches and for a member of another cluster${isThere ? '' : ' (skipped: not in ETCD_BIN_DIR)'}`,
    async () => {
      using files = new ScratchDir('other-end');
      const certFile = join(files.path, 'server.pem');
      const keyFile = join(files.path, 'server.key');
      writeFileSync(certFile, certificate.cert);
      writeFileSync(keyFile, certificate.key);
      await using secure = await launchEtcd({ version, tls: { certFile, keyFile } });
      await using plain = await launchEtcd({ version });
      expect(await failureAt(`http://${secure.address}`)).toContain(`connect to https://${secure.address}`);
      expect(await failureAt(`https://${plain.address}`)).toContain(`connect to http://${plain.address}`);
      await using other = await launchEtcd({ version });
      expect(await strangerAmong([plain.address, other.address])).toContain('is a member of another cluster');
    },
  );
});
