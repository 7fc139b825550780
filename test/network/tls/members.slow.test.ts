// Tests of TLS between members, on real sockets.
import { join } from 'node:path';
import { connect } from '@conclave/sdk';
import { type ConclaveServer, type ServerOptions, startServer } from '@conclave/server';
import { CertificateAuthority, commitPerEntry, eventually, freePort, type IssuedCertificate } from '@conclave/testkit';
import { afterAll, afterEach, expect, test } from 'vitest';
import { CertificateFiles } from './certificate-files.ts';
import { loggingRuntime } from './probe.ts';

const files = new CertificateFiles();
afterAll(() => files[Symbol.dispose]());
const { authority } = files;
const local = ['127.0.0.1'];
const running: ConclaveServer[] = [];
afterEach(() => Promise.all(running.splice(0).map((server) => server.close())));

function certified(name: string, issued?: IssuedCertificate): ServerOptions {
  const { certFile, keyFile } = files.pair(name, issued);
  return { peerCertFile: certFile, peerKeyFile: keyFile, peerTrustedCaFile: files.caFile };
}

async function start(name: string, url: string, options: ServerOptions): Promise<ConclaveServer> {
  const server = await startServer({ name, peerUrls: [url], listenPeers: url, heartbeatMs: 50, electionMs: 500, ...options });
  running.push(server);
  return server;
}

const clientOf = (server: ConclaveServer) => connect({ endpoints: server.name, transport: server.transport });
const newUrl = async (): Promise<string> => `https://127.0.0.1:${await freePort()}`;

/** Starts a member with some keys and a short log, and lets a learner join it. */
async function joinOne(first: ServerOptions, second: ServerOptions): Promise<ConclaveServer> {
  const a = await newUrl();
  const b = await newUrl();
  await using client = await clientOf(await start('a', a, { ...first, snapshotCatchUpEntries: 1, storage: { bounds: commitPerEntry } }));
  for (let at = 0; at < 20; at++) await client.put(`k${at}`, 'v'.repeat(50_000));
  await client.cluster.addLearner([b]);
  return start('b', b, { ...second, initialClusterState: 'existing', initialCluster: { a: [a], b: [b] } });
}

const dialling = files.pair('dialling', authority.issue('member', local, { usage: 'client' }));

test.each<[string, ServerOptions]>([
  ['self-signed certificates', { peerAutoTls: true }],
  [
    'separate certificates for listening and dialling',
    {
      ...certified('listening', authority.issue('member', local, { usage: 'server' })),
      peerClientCertFile: dialling.certFile,
      peerClientKeyFile: dialling.keyFile,
      peerCertAllowedCn: ['member'],
    },
  ],
])('a member joins and receives a snapshot with %s', async (name, options) => {
  const runtime = loggingRuntime();
  await using client = await clientOf(
    await joinOne(options, { ...options, runtime, ...(options.peerAutoTls && { dataDir: join(files.path, name) }) }),
  );
  expect((await client.get('k0', { serializable: true }))?.value).toHaveLength(50_000);
  expect(runtime.lines.join('\n')).toContain('receiving a snapshot');
});

const foreign = certified('foreign', new CertificateAuthority('another').issue('a', local));
const revoked = authority.issue('a', local);

test.each<[RegExp, ServerOptions, ServerOptions]>([
  [/unable to (verify|get)/, foreign, {}],
  [/valid for IP Address:127.0.0.9, not for 127.0.0.1/, certified('elsewhere', authority.issue('a', ['127.0.0.9'])), {}],
  [/"a" is not in --peer-cert-allowed-cn/, certified('a'), { peerCertAllowedCn: ['b'] }],
  [/is revoked/, certified('revoked', revoked), { peerCrlFile: files.write('crl', authority.revoke(revoked.cert)) }],
  [/no member answered/, certified('a'), foreign],
])('a member does not join if either end refuses the certificate of the other: %s', async (reason, first, second) => {
  await expect(joinOne(first, { ...certified('b'), ...second })).rejects.toThrow(reason);
});

test('a plain cluster moves to TLS member by member, as the guide describes', async () => {
  const urls = { a: await newUrl(), b: await newUrl(), c: await newUrl() };
  const names = ['a', 'b', 'c'] as const;
  type Name = (typeof names)[number];
  const plain = (name: Name): string => urls[name].replace('https', 'http');
  const initialCluster = Object.fromEntries(names.map((name) => [name, [plain(name)]]));
  const members = new Map<Name, ConclaveServer>();
  // A busy machine may hold an election at any time, which fails a write.
  const repeat = (write: () => Promise<unknown>) =>
    eventually('a write succeeds', () =>
      write().then(
        () => true,
        () => false,
      ),
    );
  let starts = 0;
  const restart = async (name: Name, options: ServerOptions): Promise<void> => {
    await members.get(name)?.close();
    const server = await start(name, plain(name), { initialCluster, dataDir: join(files.path, name), ...options });
    members.set(name, server);
    await using client = await clientOf(server);
    const key = `start/${++starts}`;
    await repeat(() => client.put(key, name));
  };
  await Promise.all(names.map((name) => restart(name, {})));

  for (const name of names) await restart(name, { ...certified(name), listenPeers: [plain(name), urls[name]] });
  for (const [name, server] of members) {
    await using client = await clientOf(server);
    await repeat(() => client.cluster.update(server.memberId, [urls[name]]));
  }
  for (const name of names) await restart(name, { ...certified(name), listenPeers: urls[name], peerUrls: [urls[name]] });

  for (const server of members.values()) {
    await using client = await clientOf(server);
    for (let at = 1; at <= starts; at++) expect(await client.get(`start/${at}`)).toBeDefined();
  }
});
