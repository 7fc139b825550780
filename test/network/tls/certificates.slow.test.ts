// Tests of certificate files and their checks where conclave-server does more than etcd.
import { createPrivateKey, X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { connect as connectPlainly } from 'node:net';
import { join } from 'node:path';
import { Duplex } from 'node:stream';
import { connect } from 'node:tls';
import { type ServerOptions, startServer } from '@conclave/server';
import { CertificateAuthority, captureWarnings, eventually, freePort } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { afterAll, expect, test } from 'vitest';
import { parseConfig } from '../../../packages/server/src/cli/config.ts';
import { mayComeFrom } from '../../../packages/server/src/tls/certificate-names.ts';
import { inProcessPeers } from '../../../packages/server/src/transport/in-process.ts';
import { CertificateFiles } from './certificate-files.ts';
import { calendarRuntime, loggingRuntime, portOf, probe, probePlainly } from './probe.ts';

const files = new CertificateFiles();
afterAll(() => files[Symbol.dispose]());
const { authority, caFile } = files;
const ca = authority.pem;
const listen = 'https://127.0.0.1:0';
const issued = authority.issue('server', ['127.0.0.1']);
const served = { listen, ...files.pair('server', issued) };

test('keeps the previous certificate while its files are half written, and warns once for each state', async () => {
  const runtime = loggingRuntime();
  const pair = files.pair('old');
  await using server = await startServer({ runtime, listen, ...pair });
  const presented = async () => (await probe({ port: portOf(server.endpoints[0]), ca }))?.name;
  const next = authority.issue('new', ['127.0.0.1']);
  const steps = [
    () => rmSync(pair.certFile),
    () => files.write('old.pem', ''),
    () => files.write('old.pem', next.cert),
    () => files.write('old.key', next.key.slice(0, 100)),
    () => files.pair('old', { ...next, cert: next.cert + ca.slice(0, 100) }),
  ];
  for (const step of steps) {
    step();
    expect([await presented(), await presented()]).toEqual(['old', 'old']);
  }
  expect(runtime.lines.filter((line) => line.startsWith('keeping the previous'))).toHaveLength(steps.length);
  files.pair('old', next);
  expect(await presented()).toBe('new');
});

test('follows changes of the trusted authorities, also for a client that resumes its session', async () => {
  await using server = await startServer({ ...served, trustedCaFile: files.write('trusted.pem', ca) });
  const other = new CertificateAuthority('another');
  const [first, second] = [authority, other].map((issuer) => ({ port: portOf(server.endpoints[0]), ca, ...issuer.issue('a') }));
  const socket = connect({ host: '127.0.0.1', ...first }).resume();
  const [session] = await once(socket, 'session');
  socket.destroy();
  const admitted = async () => [await probe({ ...first, session }), await probe({ ...second })].map(Boolean);
  expect(await admitted()).toEqual([true, false]);
  files.write('trusted.pem', ca + other.pem);
  expect(await admitted()).toEqual([true, true]);
  files.write('trusted.pem', other.pem);
  expect(await admitted()).toEqual([false, true]);
  files.write('trusted.pem', '');
  expect(await admitted()).toEqual([false, true]);
});

test('reads several revocation lists as PEM, keeps them while the file is damaged, and logs each reason for a refusal', async () => {
  const runtime = loggingRuntime();
  const pairs = ['a', 'b', 'c'].map((name) => authority.issue(name));
  const pem = pairs
    .slice(0, 2)
    .map(({ cert }) => `-----BEGIN X509 CRL-----\n${authority.revoke(cert).toString('base64')}\n-----END X509 CRL-----\n`);
  await using server = await startServer({ ...served, runtime, trustedCaFile: caFile, clientCrlFile: files.write('crl', pem.join('')) });
  const port = portOf(server.endpoints[0]);
  for (const contents of [pem.join(''), '', authority.revoke().subarray(0, -1)]) {
    files.write('crl', contents);
    expect((await Promise.all(pairs.map((pair) => probe({ port, ca, ...pair })))).map(Boolean)).toEqual([false, false, true]);
  }
  await probe({ port, ca });
  await probe({ port, ca, ...authority.issue('a', [], { isExpired: true }) });
  await probePlainly(port);
  for (const reason of ['is revoked', 'did not return a certificate', 'certificate has expired', 'does not use TLS']) {
    await eventually(`the log has "${reason}": ${runtime.lines}`, () => runtime.lines.some((line) => line.includes(reason)));
  }
});

test('refuses a certificate below a revoked authority that only the trusted file has', async () => {
  const upper = new CertificateAuthority('upper', authority);
  const lower = new CertificateAuthority('lower', upper);
  const trustedCaFile = files.write('three.pem', ca + upper.pem + lower.pem);
  await using server = await startServer({
    ...served,
    trustedCaFile,
    clientCrlFile: files.write('upper.crl', authority.revoke(upper.pem)),
  });
  const admissions = [lower, authority].map((issuer) => probe({ port: portOf(server.endpoints[0]), ca, ...issuer.issue('a') }));
  expect((await Promise.all(admissions)).map(Boolean)).toEqual([false, true]);
});

test.each([
  [{ onlyEnciphers: true }, 'lacks the key usage digitalSignature (etcd ignores that, OpenSSL does not): issue it again with'],
  [{ usage: 'any' }, 'lacks the extended key usage clientAuth (etcd accepts anyExtendedKeyUsage in its place, OpenSSL does not): issue'],
  [{ usage: 'server' }, 'lacks the extended key usage clientAuth: issue it again with extendedKeyUsage=clientAuth added'],
] as const)('logs what a client certificate with %j lacks', async (restrictions, lack) => {
  const runtime = loggingRuntime();
  await using server = await startServer({ ...served, runtime, trustedCaFile: caFile });
  expect(await probe({ port: portOf(server.endpoints[0]), ca, ...authority.issue('odd', [], restrictions) })).toBeUndefined();
  expect(runtime.lines.join('\n')).toContain(`the certificate "CN=odd", issued by "CN=the authority", ${lack}`);
});

test('blames its own certificate for an unfinished handshake only if the other end does', async () => {
  const runtime = loggingRuntime();
  await using server = await startServer({ ...served, runtime });
  const rejections = (): string[] => runtime.lines.filter((line) => line.startsWith('rejected connection'));
  const tap: Duplex = new Duplex({ read: () => undefined, write: (chunk) => void tap.emit('hello', chunk) });
  const said = once(tap, 'hello');
  const client = connect({ socket: tap, maxVersion: 'TLSv1.2' });
  const [hello] = await said;
  client.on('error', () => undefined).destroy();
  const unknownAuthority = Buffer.from('15030300020230', 'hex');
  for (const [at, bytes] of [hello, Buffer.concat([hello, unknownAuthority])].entries()) {
    const socket = connectPlainly(portOf(server.endpoints[0]), '127.0.0.1').on('error', () => undefined);
    socket.resume().end(bytes);
    await eventually('the connection is logged', () => rejections().length > at);
  }
  expect(rejections()).toEqual([
    expect.stringMatching(/the other end closed the connection during the handshake$/),
    expect.stringContaining('the other end does not accept the certificate of this member (tlsv1 alert unknown ca)'),
  ]);
});

test('warns at the start of its own certificates that are expired or have the wrong usage', async () => {
  using warnings = captureWarnings();
  const expired = files.pair('expired', authority.issue('expired', ['127.0.0.1'], { isExpired: true }));
  const peer = files.pair('peer', authority.issue('peer', ['127.0.0.1'], { usage: 'server' }));
  const peers = { peerCertFile: peer.certFile, peerKeyFile: peer.keyFile, peerTrustedCaFile: caFile };
  await (await startServer({ listen, ...expired, listenPeers: `https://127.0.0.1:${await freePort()}`, ...peers })).close();
  expect(warnings.all.map(({ code, message }) => [code, message])).toEqual([
    [
      'CONCLAVE_CERTIFICATE_EXPIRED',
      `the certificate "CN=expired" in --cert-file ${expired.certFile} expired on 2020-01-01T00:00:00Z: renew it.`,
    ],
    ['CONCLAVE_CERTIFICATE_UNUSABLE', expect.stringMatching(/"CN=peer" in --peer-cert-file .* lacks the extended key usage clientAuth/)],
  ]);
});

test('warns from 30 days before its certificate expires, without any connection', async () => {
  const runtime = calendarRuntime(31);
  await using _server = await startServer({ ...served, runtime });
  expect(await runtime.warningsAfter(23)).toEqual([]);
  const warning = `the certificate "CN=server" in --cert-file ${served.certFile} expires on 2120-01-01T00:00:00Z: renew it before then`;
  expect(await runtime.warningsAfter(2)).toEqual([['CONCLAVE_CERTIFICATE_EXPIRING', warning]]);
  expect(await runtime.warningsAfter(3)).toHaveLength(1);
});

test.each<[string, (text: string) => Buffer]>([
  ['a byte order mark and CRLF', (text) => Buffer.from(`\ufeff${text.replaceAll('\n', '\r\n')}`)],
  ['UTF-16 LE', (text) => Buffer.from(`\ufeff${text}`, 'utf16le')],
  ['UTF-16 BE', (text) => Buffer.from(`\ufeff${text}`, 'utf16le').swap16()],
])('reads certificate and key from one file with %s', async (_, encode) => {
  const both = files.write('both.pem', encode(`${issued.cert}A comment\n${issued.key}`));
  await using server = await startServer({ listen, certFile: both, keyFile: both, trustedCaFile: files.write('encoded.pem', encode(ca)) });
  expect(await probe({ port: portOf(server.endpoints[0]), ca, ...issued })).toMatchObject({ name: 'server' });
});

const encrypted = createPrivateKey(issued.key).export({ type: 'pkcs8', format: 'pem', cipher: 'aes-128-cbc', passphrase: 'secret' });

test.each<[RegExp, ServerOptions]>([
  [/--cert-file .*no certificate found/, { certFile: served.keyFile }],
  [/--key-file .*no private key found/, { keyFile: served.certFile }],
  [/does not belong to the first certificate/, { keyFile: files.pair('other').keyFile }],
  [/has a passphrase.* -in encrypted.key -out plain.key/, { keyFile: files.write('encrypted.key', encrypted) }],
  [/^--cert-file, --key-file: give the path of a file, not its contents$/, { keyFile: issued.key }],
  [/^--cert-file, --key-file: give the path of a file, not its contents$/, { keyFile: Buffer.from(issued.key).toString('base64') }],
  [/^--cert-file, --key-file: give the path of a file, not its contents$/, { keyFile: issued.key.split('\n').slice(1, 3).join('') }],
  [/^keyFile must be the path of a file as a string, not bytes$/, { keyFile: Buffer.from(issued.key) as never }],
  [/^cipherSuites must be an array of strings, not a string$/, { cipherSuites: issued.key as never }],
  [/^quotaBackendBytes must be a number, not a string$/, { quotaBackendBytes: '8589934592' as never }],
  [/^dataDir must be a path as a string, not a URL: .*fileURLToPath/, { dataDir: new URL('file:///data') as never }],
  [/^an address to listen at must be a string .*, not a number$/, { listen: 2379 as never }],
  [/--trusted-ca-file .*not a regular file/, { trustedCaFile: files.path }],
  [/--client-crl-file .*expected a whole certificate revocation list/, { clientCrlFile: caFile }],
  [/expected a whole certificate revocation list/, { clientCrlFile: files.write('ca.der', new X509Certificate(ca).raw) }],
  [/longer than 8388608 bytes/, { clientCrlFile: files.write('long.crl', Buffer.alloc(2 ** 23 + 1)) }],
  [/--peer-cert-file, --peer-key-file\) must be provided/, { listenPeers: listen }],
  [/no usable suite/, { tlsMaxVersion: 'TLS1.2', cipherSuites: ['TLS_RSA_WITH_RC4_128_SHA'] }],
  [/validity must be at least 1/, { autoTls: true, selfSignedCertValidity: 0 }],
])('refuses to start with the error %s', async (message, options) => {
  await expect(startServer({ ...served, ...options })).rejects.toThrow(message);
});

test.each<[RegExp, ServerOptions]>([
  [
    /^--auto-tls would admit every client in spite of --client-cert-auth: give --cert-file/,
    { listen, autoTls: true, clientCertAuth: true },
  ],
  [/^--auto-tls .* in spite of --trusted-ca-file:/, { listen, autoTls: true, trustedCaFile: caFile }],
  [/^--auto-tls .* in spite of --client-cert-allowed-cn:/, { listen, autoTls: true, clientCertAllowedCn: ['a'] }],
  [
    /^--peer-auto-tls would admit every peer .*: give --peer-cert-file/,
    { listenPeers: listen, peerAutoTls: true, peerClientCertAuth: true },
  ],
  [/in spite of --client-cert-allowed-hostname: add --trusted-ca-file/, { ...served, clientCertAllowedHostname: ['a'] }],
  [/in spite of --client-crl-file: add --trusted-ca-file/, { ...served, clientCrlFile: files.write('idle.crl', authority.revoke()) }],
  [/in spite of --peer-cert-allowed-cn: add --peer-trusted-ca-file/, { peerCertAllowedCn: ['a'] }],
])('refuses checks of certificates that would admit everyone: %s', async (message, options) => {
  await expect(startServer(options)).rejects.toThrow(message);
});

test.each<[string, ServerOptions]>([
  ['client URLs have no TLS', { ...served, listen: '127.0.0.1:0' }],
  ['ignoring --auto-tls', { ...served, autoTls: true }],
  ['ignoring --client-cert-file', { ...served, clientCertFile: served.certFile, clientKeyFile: served.keyFile }],
  ['certificates of all public authorities', { ...served, clientCertAuth: true }],
  ['RC4 or 3DES', { ...served, cipherSuites: ['TLS_RSA_WITH_RC4_128_SHA'] }],
])('warns at the start: %s', async (message, options) => {
  const runtime = loggingRuntime();
  await (await startServer({ ...options, runtime })).close();
  expect(runtime.lines.join('\n')).toContain(message);
});

test.each<[string, ServerOptions, string[]]>([
  ['an address without a scheme', { ...served, listen: '127.0.0.1:0' }, ['CONCLAVE_NOT_PROTECTED']],
  ['autoTls alone', { listen, autoTls: true }, []],
  ['autoTls beside mutual TLS', { ...served, autoTls: true, trustedCaFile: caFile }, ['CONCLAVE_SETTING_IGNORED']],
  ['allowed names with an authority', { ...served, trustedCaFile: caFile, clientCertAllowedCn: ['a'] }, []],
  ['clientCertAuth without an authority', { ...served, clientCertAuth: true }, ['CONCLAVE_NOT_PROTECTED']],
  ['autoTls with a certificate', { ...served, autoTls: true }, ['CONCLAVE_SETTING_IGNORED']],
  ['mutual TLS', { ...served, clientCertAuth: true, trustedCaFile: caFile }, []],
])('process warnings of a server without a log, for %s', async (_what, options, codes) => {
  using warnings = captureWarnings();
  await (await startServer(options)).close();
  expect(warnings.all.map(({ code }) => code)).toEqual(codes);
});

test.each<ServerOptions>([
  { listen: '127.0.0.1:0', trustedCaFile: caFile },
  { listen: 'http://localhost:2379', clientCertAuth: true },
  { listen: [], listenHttp: '127.0.0.1:0', trustedCaFile: caFile },
  { listenPeers: 'http://127.0.0.1:0', peerTrustedCaFile: caFile },
])('refuses to demand certificates on a side without TLS: %j', async (options) => {
  await expect(startServer({ ...served, ...options })).rejects.toThrow(/certificates are demanded.*write https:.*leave out --/);
});

test('demands certificates beside a plain URL, and on a side without URLs', async () => {
  const demands = { trustedCaFile: caFile, peerTrustedCaFile: caFile };
  await using server = await startServer({ ...served, ...demands, listen: [listen, `127.0.0.1:${await freePort()}`], log: false });
  expect(server.endpoints).toHaveLength(2);
});

test('demands certificates on a side that the command leaves at its default', async () => {
  const command = parseConfig([`--peer-trusted-ca-file=${caFile}`], {});
  const { listenPeers = [] } = command.kind === 'serve' ? command.options : {};
  const options = { peerTrustedCaFile: caFile, peerNetwork: inProcessPeers(systemRuntime()), log: false } as const;
  await (await startServer({ ...options, listenPeers })).close();
  await expect(startServer({ ...options, listenPeers: listenPeers.slice() })).rejects.toThrow('peer certificates are demanded');
});

test('allows only TLS 1.3 if no cipher suite of TLS 1.2 is named', async () => {
  await using server = await startServer({ ...served, cipherSuites: ['TLS_AES_128_GCM_SHA256'] });
  const port = portOf(server.endpoints[0]);
  expect([await probe({ port, ca }), await probe({ port, ca, maxVersion: 'TLSv1.2' })].map(Boolean)).toEqual([true, false]);
});

test('keeps a self-signed certificate across restarts until it has expired or is damaged', async () => {
  const serialIn = async (days: number): Promise<string | undefined> => {
    const runtime = { ...systemRuntime(), wall: () => Date.now() + days * 86_400_000 };
    await using server = await startServer({ runtime, listen: 'https://localhost:0', autoTls: true, dataDir: join(files.path, 'data') });
    return (await probe({ port: portOf(server.endpoints[0]), rejectUnauthorized: false }))?.serial;
  };
  const serials = [await serialIn(0), await serialIn(364), await serialIn(366)];
  files.write('data/fixtures/client/key.pem', '');
  serials.push(await serialIn(366));
  expect(serials.map((serial) => serial && serials.indexOf(serial))).toEqual([0, 0, 2, 3]);
});

test.each([
  [['10.0.0.1'], true],
  [['10.0.0.2'], false],
  [['10.0.0.2', 'slow.test', 'missing.test', 'forward.test'], true],
  [['m1.reverse.test'], true],
  [['*.reverse.test'], true],
  [['*.verse.test', 'elsewhere.test', 'missing.test'], false],
])('a member with a certificate for %j may connect from 10.0.0.1: %s', async (hosts, expected) => {
  const dns = {
    reverse: async () => ['m1.reverse.test'],
    lookup: async (name: string) => {
      if (name === 'slow.test') await new Promise(() => undefined);
      if (name === 'missing.test') throw new Error('ENOTFOUND');
      return [name === 'forward.test' ? '10.0.0.1' : '10.0.0.3'];
    },
  };
  const certificate = new X509Certificate(authority.issue('a', hosts).cert).toLegacyObject();
  expect(await mayComeFrom(certificate, '::ffff:10.0.0.1', dns)).toBe(expected);
});

test('admits only clients with an allowed common name', async () => {
  await using server = await startServer({ ...served, trustedCaFile: caFile, clientCertAllowedCn: ['app'] });
  const isAdmitted = async (name: string) =>
    (await probe({ port: portOf(server.endpoints[0]), ca, ...authority.issue(name) })) !== undefined;
  expect([await isAdmitted('app'), await isAdmitted('other')]).toEqual([true, false]);
});
