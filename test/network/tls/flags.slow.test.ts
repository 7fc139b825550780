// Starts conclave-server and etcd with the same flags of TLS and connections, and expects the same behaviour.
import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, statSync } from 'node:fs';
import { connect as connectHttp2 } from 'node:http2';
import { connect as connectPlainly } from 'node:net';
import { join } from 'node:path';
import type { ConnectionOptions } from 'node:tls';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import {
  CertificateAuthority,
  type EtcdLine,
  etcdBinary,
  freePort,
  launch,
  systemHas,
  targetTitle,
  untilHealthy,
  within,
} from '@conclave/testkit';
import { Agent, request } from 'undici';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { parseConfig } from '../../../packages/server/src/cli/config.ts';
import { BinaryWriter } from '../../../packages/server/src/transport/binary.ts';
import { frameParts } from '../../../packages/server/src/transport/frame.ts';
import { writeHello } from '../../../packages/server/src/transport/handshake.ts';
import { CertificateFiles } from './certificate-files.ts';
import { probe, probePlainly } from './probe.ts';

const files = new CertificateFiles();
afterAll(() => files[Symbol.dispose]());
const { authority, caFile } = files;
const ca = authority.pem;
const local = ['127.0.0.1'];
const { certFile, keyFile } = files.pair('server');
const served = { 'cert-file': certFile, 'key-file': keyFile };
const peered = { 'peer-cert-file': certFile, 'peer-key-file': keyFile };
const hello = Buffer.concat(
  frameParts(new BinaryWriter(), (writer) => writeHello(writer, { purpose: 'describe', clusterId: 0n, from: 0n, to: 0n })),
);

/** Values by flag. `$PORT` stands for the client port. */
type Flags = Readonly<Record<string, string | true>>;

interface Started extends AsyncDisposable {
  readonly port: number;
  readonly peerPort: number;
  readonly metricsPort: number;
  readonly dataDir: string;
}

/** Starts a member whose client, peer and metrics URLs have TLS: etcd of this line, or else ours. */
async function startOn(line: EtcdLine | undefined, flags: Flags): Promise<Started> {
  const port = await freePort();
  const peerPort = await freePort();
  const metricsPort = await freePort();
  const healthPort = await freePort();
  const dataDir = join(files.path, `data-${port}`);
  const peerUrl = `https://127.0.0.1:${peerPort}`;
  const argv = Object.entries({
    'data-dir': dataDir,
    'heartbeat-interval': '10',
    'election-timeout': '100',
    'listen-client-urls': 'https://127.0.0.1:$PORT',
    'advertise-client-urls': 'https://127.0.0.1:$PORT',
    'listen-metrics-urls': `https://127.0.0.1:${metricsPort},http://127.0.0.1:${healthPort}`,
    'listen-peer-urls': peerUrl,
    'initial-advertise-peer-urls': peerUrl,
    'initial-cluster': `default=${peerUrl}`,
    ...flags,
  }).map(([flag, value]) => `--${flag}=${value}`.replaceAll('$PORT', String(port)));
  const server =
    line === undefined
      ? await startOurs(argv)
      : await launch({
          name: 'etcd',
          version: line,
          choosePort: async () => port,
          command: () => [etcdBinary(line, 'etcd') ?? '', ...argv],
          ready: () => untilHealthy(`http://127.0.0.1:${healthPort}/health`, '"health":"true"'),
        });
  return { port, peerPort, metricsPort, dataDir, [Symbol.asyncDispose]: () => server[Symbol.asyncDispose]() };
}

function startOurs(argv: readonly string[]): Promise<AsyncDisposable> {
  const command = parseConfig(argv, {});
  if (command.kind !== 'serve') throw new Error(`not serve but ${command.kind}`);
  // A member in memory starts several times faster.
  const { dataDir: _, ...inMemory } = command.options;
  return startServer(inMemory.autoTls ? command.options : inMemory);
}

const newest = etcdBinary('3.7', 'etcd') === undefined ? '3.5' : '3.7';

for (const line of [undefined, newest] as const) {
  const skip = line !== undefined && etcdBinary(line, 'etcd') === undefined ? 'ETCD_BIN_DIR does not hold it' : undefined;
  const start = (flags: Flags): Promise<Started> => startOn(line, { ...served, ...peered, ...flags });
  /** Asks for the members on our peer port, and for the version on etcd's. */
  const probePeer = (server: Started, options: ConnectionOptions) =>
    probe({ port: server.peerPort, ca, ...options }, line === undefined ? hello : undefined);
  const probeAll = (server: Started, options: ConnectionOptions) =>
    Promise.all([
      probe({ port: server.port, ca, ...options }),
      probe({ port: server.metricsPort, ca, ...options }),
      probePeer(server, options),
    ]);
  const admitting = async (server: Started, options: ConnectionOptions): Promise<string> => {
    const admissions = await probeAll(server, options);
    return ['client', 'metrics', 'peer'].filter((_, at) => admissions[at] !== undefined).join();
  };
  const all = 'client,metrics,peer';
  const trusting = (path: string): Flags => ({ 'trusted-ca-file': path, 'peer-trusted-ca-file': path });
  const implementations: readonly Flags[] = line === undefined ? [{ grpc: 'built-in' }, { grpc: 'grpc-js' }] : [{}];

  describe.skipIf(skip !== undefined)(targetTitle({ name: line === undefined ? 'conclave-server' : `etcd ${line}`, skip }), () => {
    describe('with a trusted authority and a revocation list', () => {
      const crl = files.write(`${line}.crl`, authority.revoke());
      let server: Started;
      beforeAll(async () => {
        server = await start({ ...trusting(caFile), 'client-crl-file': crl, 'peer-crl-file': crl });
      });
      afterAll(() => server?.[Symbol.asyncDispose]());

      test.each(['TLSv1.2', 'TLSv1.3'] as const)('admits only valid client certificates of the authority, with %s', async (maxVersion) => {
        expect(await admitting(server, { maxVersion, ...authority.issue('a', local, { usage: 'client' }) })).toBe(all);
        const invalid = {
          none: {},
          foreign: new CertificateAuthority('another').issue('a'),
          'of an authority with the same name': new CertificateAuthority('the authority').issue('a'),
          expired: authority.issue('a', [], { isExpired: true }),
          'for servers': authority.issue('a', [], { usage: 'server' }),
        };
        for (const [what, pair] of Object.entries(invalid)) expect(await admitting(server, { maxVersion, ...pair }), what).toBe('');
      });

      test('serves no request without TLS', async () => {
        expect(await probePlainly(server.port)).not.toContain('200 OK');
        expect(await probePlainly(server.peerPort, hello)).toBe('');
      });

      test('refuses a certificate on every port once it or its intermediate is revoked', async () => {
        const intermediate = new CertificateAuthority('intermediate', authority);
        const direct = authority.issue('a');
        const leaf = intermediate.issue('b');
        const pairs = [direct, { ...leaf, cert: leaf.cert + intermediate.pem }, authority.issue('c')];
        expect(await Promise.all(pairs.map((pair) => admitting(server, pair)))).toEqual([all, all, all]);
        files.write(`${line}.crl`, authority.revoke(direct.cert, intermediate.pem));
        expect(await Promise.all(pairs.map((pair) => admitting(server, pair)))).toEqual(['', '', all]);
      });

      test('refuses a member, but not a client, whose certificate lists another address', async () => {
        const elsewhere = authority.issue('a', ['127.0.0.9']);
        expect(await probePeer(server, elsewhere)).toBeUndefined();
        expect(await probe({ port: server.port, ca, ...elsewhere })).toBeDefined();
      });
    });

    test('checks certificates at --listen-client-http-urls too', async () => {
      const port = await freePort();
      const revoked = authority.issue('a');
      const crl = files.write('split.crl', authority.revoke(revoked.cert));
      await using _server = await start({
        ...trusting(caFile),
        'client-crl-file': crl,
        'listen-client-http-urls': `https://127.0.0.1:${port}`,
      });
      const admissions = await Promise.all([authority.issue('b'), revoked, {}].map((pair) => probe({ port, ca, ...pair })));
      expect(admissions.map(Boolean)).toEqual([true, false, false]);
    });

    test('refuses the certificates of a revoked intermediate that is among the trusted authorities', async () => {
      const intermediate = new CertificateAuthority('intermediate', authority);
      const crl = files.write('chain.crl', authority.revoke(intermediate.pem));
      const chain = files.write('chain.pem', intermediate.pem + authority.pem);
      await using server = await start({ ...trusting(chain), 'client-crl-file': crl, 'peer-crl-file': crl });
      const leaf = intermediate.issue('a');
      expect(await admitting(server, { ...leaf, cert: leaf.cert + intermediate.pem })).toBe('');
      expect(await admitting(server, authority.issue('b'))).toBe(all);
    });

    test('checks every certificate that is sent, also above a trusted authority and outside the chain', async () => {
      const upper = new CertificateAuthority('upper', authority);
      const lower = new CertificateAuthority('lower', upper);
      const crl = files.write('upper.crl', authority.revoke(upper.pem));
      await using server = await start({
        ...trusting(files.write('lower.pem', lower.pem + ca)),
        'client-crl-file': crl,
        'peer-crl-file': crl,
      });
      const below = lower.issue('a');
      const beside = authority.issue('b');
      expect(await admitting(server, { ...below, cert: below.cert + lower.pem + upper.pem })).toBe('');
      expect(await admitting(server, { ...beside, cert: beside.cert + lower.pem + upper.pem })).toBe('');
      expect(await admitting(server, { ...below, cert: below.cert + lower.pem })).toBe(all);
    });

    test('trusts an intermediate authority without its root', async () => {
      const intermediate = new CertificateAuthority('intermediate', authority);
      await using server = await start(trusting(files.write('intermediate.pem', intermediate.pem)));
      expect(await admitting(server, intermediate.issue('a'))).toBe(all);
      expect(await admitting(server, authority.issue('a'))).toBe('');
    });

    test('admits members by allowed common names, from any address if the check is skipped', async () => {
      const skipping = `${line === '3.5' ? 'experimental-' : ''}peer-skip-client-san-verification`;
      await using server = await start({
        ...trusting(caFile),
        'peer-client-cert-auth': true,
        'peer-cert-allowed-cn': 'a,b',
        [skipping]: true,
      });
      expect(await probePeer(server, authority.issue('b', ['127.0.0.9']))).toBeDefined();
      for (const name of ['B', 'ab', 'a,b']) expect(await admitting(server, authority.issue(name))).toBe('client,metrics');
    });

    test('admits clients and members by allowed host names, which a common name does not match', async () => {
      await using server = await start({
        ...trusting(caFile),
        'client-cert-allowed-hostname': 'app.a.test,127.0.0.7',
        'peer-cert-allowed-hostname': 'member.a.test',
      });
      const ports = (host: string) => admitting(server, authority.issue('a', [...local, host]));
      expect(await ports('app.a.test')).toBe('client,metrics');
      expect(await ports('127.0.0.7')).toBe('client,metrics');
      expect(await ports('MEMBER.a.test')).toBe('peer');
      expect(await ports('*.a.test')).toBe(all);
      expect(await ports('app.b.test')).toBe('');
      expect(await admitting(server, authority.issue('app.a.test'))).toBe('');
    });

    test('presents a renewed certificate on the next connection', async () => {
      const pair = files.pair('renewed');
      await using server = await start({
        'cert-file': pair.certFile,
        'key-file': pair.keyFile,
        'peer-cert-file': pair.certFile,
        'peer-key-file': pair.keyFile,
      });
      expect(await probeAll(server, {})).toMatchObject(Array(3).fill({ name: 'renewed' }));
      files.pair('renewed', authority.issue('next', local));
      expect(await probeAll(server, {})).toMatchObject(Array(3).fill({ name: 'next' }));
    });

    test('keeps to the lowest version', async () => {
      await using server = await start({ 'tls-min-version': 'TLS1.3' });
      expect([await admitting(server, { maxVersion: 'TLSv1.2' }), await admitting(server, {})]).toEqual(['', all]);
    });

    test('keeps to the highest version and the cipher suites', async () => {
      const suite = 'TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384';
      await using server = await start({ 'tls-max-version': 'TLS1.2', 'cipher-suites': `${suite},TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256` });
      expect(await probeAll(server, {})).toMatchObject(Array(3).fill({ version: 'TLSv1.2', suite }));
      expect(await admitting(server, { ciphers: 'ECDHE-ECDSA-AES128-GCM-SHA256' })).toBe('');
    });

    test('stores self-signed certificates in the data directory, and then asks for no certificate', async () => {
      await using server = await startOn(line, {
        'auto-tls': true,
        'peer-auto-tls': true,
        'self-signed-cert-validity': '30',
      });
      for (const [side, ports] of [
        ['client', 'client,metrics'],
        ['peer', 'peer'],
      ] as const) {
        const own = readFileSync(join(server.dataDir, 'fixtures', side, 'cert.pem'));
        expect(await admitting(server, { ca: own })).toBe(ports);
        const { validFrom, validTo } = new X509Certificate(own);
        expect(Math.round((Date.parse(validTo) - Date.parse(validFrom)) / 86_400_000)).toBe(30 * 365);
        if (systemHas('posix')) expect(statSync(join(server.dataDir, 'fixtures', side, 'key.pem')).mode & 0o777).toBe(0o600);
      }
    });

    test.runIf(systemHas('posix')).for(implementations)(
      'serves gRPC and HTTP with and without TLS on one port, and TLS at a socket file %o',
      async (flags) => {
        const path = join(files.path, `${await freePort()}.sock`);
        await using server = await start({
          ...flags,
          'listen-client-urls': `http://127.0.0.1:$PORT,https://127.0.0.1:$PORT,unixs://${path}`,
        });
        await using secure = await connect({ endpoints: `https://127.0.0.1:${server.port}`, tls: { ca } });
        await using plain = await connect({ endpoints: `http://127.0.0.1:${server.port}` });
        const value = 'long '.repeat(100_000);
        await secure.put('k', value);
        for (const client of [plain, secure]) expect((await client.get('k'))?.value === value).toBe(true);
        expect(await probePlainly(server.port)).toContain('200 OK');
        expect((await probe({ path, ca }))?.answer).toContain('200 OK');
      },
    );

    test.for(implementations)('logs a client in by its common name only with --client-cert-auth %o', async (flags) => {
      const outcomes: string[] = [];
      for (const logsIn of ['true', 'false']) {
        await using server = await start({ ...flags, ...trusting(caFile), 'client-cert-auth': logsIn });
        const as = (name: string) => connect({ endpoints: `https://127.0.0.1:${server.port}`, tls: { ca, ...authority.issue(name) } });
        await using root = await as('root');
        await using stranger = await as('stranger');
        await root.users.add('root', { noPassword: true });
        await root.users.grantRole('root', 'root');
        await root.auth.enable();
        for (const client of [root, stranger]) outcomes.push(await client.put('k', 'v').then(() => 'written', String));
      }
      expect(outcomes).toEqual(
        ['written', 'permission denied', 'user name is empty', 'user name is empty'].map((text) => expect.stringContaining(text)),
      );
    });

    test('serves HTTP to a client that offers both h2 and HTTP/1.1', async ({ onTestFinished }) => {
      await using server = await start({});
      const dispatcher = new Agent({ allowH2: true, connect: { ca } });
      onTestFinished(() => dispatcher.destroy());
      const text = async (port: number, path: string, body?: string): Promise<string> =>
        (await request(`https://127.0.0.1:${port}${path}`, { dispatcher, ...(body && { method: 'POST', body }) })).body.text();
      for (const port of [server.port, server.metricsPort]) {
        expect(await text(port, '/health')).toContain('"health":"true"');
        expect(await text(port, '/metrics')).toContain('etcd_server_has_leader 1');
      }
      const value = 'QUJD'.repeat(100_000);
      await text(server.port, '/v3/kv/put', JSON.stringify({ key: 'aw==', value }));
      expect((await text(server.port, '/v3/kv/range', '{"key":"aw=="}')).includes(value)).toBe(true);
    });

    test.for(implementations)('announces its limit of streams, and drops a client that answers no ping %o', async (flags) => {
      const ping = line === undefined ? '50ms' : '1s';
      await using server = await start({
        ...flags,
        'listen-client-urls': 'http://127.0.0.1:$PORT',
        'max-concurrent-streams': '7',
        'grpc-keepalive-interval': ping,
        'grpc-keepalive-timeout': '50ms',
      });
      const socket = connectPlainly({ host: '127.0.0.1', port: server.port });
      socket.write('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0');
      const received = Buffer.concat(await within('the server closes the connection', socket.toArray())).toString('hex');
      const sevenStreams = '000300000007';
      const pingFrame = '000008060000000000';
      expect(received).toMatch(new RegExp(`${sevenStreams}.*${pingFrame}`));
    });

    test.each([
      ['1h', false],
      ['1ns', true],
    ])('with --grpc-keepalive-min-time %s, tolerates ten pings in a row: %s', async (time, isTolerated) => {
      await using server = await start({ 'listen-client-urls': 'http://127.0.0.1:$PORT', 'grpc-keepalive-min-time': time });
      const session = connectHttp2(`http://127.0.0.1:${server.port}`).on('error', () => undefined);
      session
        .request({ ':method': 'POST', ':path': '/etcdserverpb.Watch/Watch', 'content-type': 'application/grpc' })
        .on('error', () => undefined);
      await once(session, 'remoteSettings');
      for (let count = 0; count < 10 && !session.destroyed; count++) await new Promise((resolve) => session.ping(resolve));
      const isOpen = !session.destroyed;
      session.destroy();
      expect(isOpen).toBe(isTolerated);
    });

    test.each<[string, Flags]>([
      ['TLS key/cert (--cert-file, --key-file) must be provided for client url', { 'cert-file': '', 'key-file': '' }],
      ['must both be present', { 'peer-key-file': '' }],
      ['must both be present or both absent', { 'peer-client-cert-file': certFile }],
      ['no such file or directory', { 'peer-trusted-ca-file': join(files.path, 'missing') }],
      ['mutually exclusive', { 'peer-cert-allowed-cn': 'a', 'peer-cert-allowed-hostname': 'b' }],
      ['unexpected TLS version', { 'tls-min-version': 'TLS1.1' }],
      ['min version (TLS1.3) is greater than max version (TLS1.2)', { 'tls-min-version': 'TLS1.3', 'tls-max-version': 'TLS1.2' }],
      ['unexpected TLS cipher suite', { 'cipher-suites': 'AES128-SHA' }],
      [
        'cipher suites cannot be configured when only TLS1.3 is enabled',
        { 'tls-min-version': 'TLS1.3', 'cipher-suites': 'TLS_AES_128_GCM_SHA256' },
      ],
    ])('refuses to start: %s', async (message, flags) => {
      await expect(start(flags)).rejects.toThrow(message);
    });
  });
}
