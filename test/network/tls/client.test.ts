// Tests of the SDK's option `tls`: the forms of certificates and keys, and what a client with a bad certificate is told.
import { createPrivateKey, X509Certificate } from 'node:crypto';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { inspect } from 'node:util';
import { type ConnectOptions, connect, type TlsOptions } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { CertificateAuthority } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CertificateFiles } from './certificate-files.ts';
import { calendarRuntime } from './probe.ts';

const files = new CertificateFiles();
const { authority, caFile } = files;
const good = { ca: authority.pem, ...authority.issue('worker') };
const secret = createPrivateKey(good.key);
const base64 = (contents: string | Buffer): string => Buffer.from(contents).toString('base64');
const bodyOf = (pem: string): string => pem.replace(/-----.*-----\n/g, '');
let server: ConclaveServer;
let endpoints: string;

beforeAll(async () => {
  server = await startServer({ listen: 'https://127.0.0.1:0', ...files.pair('server'), trustedCaFile: caFile, log: false });
  endpoints = `https://${server.endpoints[0]?.replace('https://', '')}`;
});

afterAll(async () => {
  await server.close();
  files[Symbol.dispose]();
});

async function expectServed(options: ConnectOptions): Promise<void> {
  await using client = await connect({ endpoints, deadlineMs: 20_000, ...options });
  await client.put('k', 'v');
  expect((await client.get('k'))?.value).toBe('v');
}

/** Returns the reason in the client's status why it cannot connect. */
async function reasonOf(options: ConnectOptions): Promise<string> {
  await using client = await connect({ endpoints, lazy: true, log: false, ...options });
  for await (const { reason } of client.status()) if (reason !== undefined) return reason;
  throw new Error('the client was closed');
}

test.each<[string, (pem: string) => string | Uint8Array]>([
  ['with bag attributes in front', (pem) => `Bag Attributes\n    localKeyID: 01 02\nKey Attributes: <No Attributes>\n${pem}`],
  ['in quotes', (pem) => `'${pem}'`],
  ['as a JSON string', (pem) => JSON.stringify(pem.replaceAll('\n', '\r\n').replaceAll('/', '\\/'))],
  ['with \\n written out', (pem) => pem.replaceAll('\n', '\\n')],
  ['with spaces for line ends', (pem) => pem.replaceAll('\n', ' ')],
  ['indented', (pem) => pem.replace(/^/gm, '    ')],
  ['percent-encoded', encodeURIComponent],
  ['in base64', base64],
  ['in base64 twice, wrapped and quoted', (pem) => `"${base64(base64(pem)).replace(/.{76}/g, '$&\n')}"\n`],
  ['without their first and last lines', bodyOf],
  ['as DER', (pem) => new Uint8Array(Buffer.from(bodyOf(pem), 'base64'))],
  ['in files with base64', (pem) => files.write(`${pem.length}-${bodyOf(pem).replace(/\W/g, '').slice(-20)}`, base64(pem))],
  ['as UTF-16', (pem) => Buffer.from(`\ufeff${pem}`, 'utf16le')],
])('reads certificates and key %s', async (_form, write) => {
  await expectServed({ tls: { ca: write(good.ca), cert: write(good.cert), key: write(good.key) } });
});

test('reads a key in the older format, from one text with its certificate', async () => {
  const both = `-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n${secret.export({ type: 'sec1', format: 'pem' })}${good.cert}`;
  await expectServed({ tls: { ca: good.ca, cert: both, key: both } });
});

test("reads a path with a line break at its end, and the file URLs and lists of Node's own options", async () => {
  const ca = [new CertificateAuthority('other').pem, caFile];
  const tls = { ca, cert: pathToFileURL(files.write('own.pem', good.cert)), key: `${files.write('own.key', good.key)}\r\n` };
  await expectServed({ tls: tls as unknown as TlsOptions });
});

const locked = { cipher: 'aes-128-cbc', passphrase: 'four' };

test.each<[string, Partial<Record<keyof TlsOptions, unknown>>, string]>([
  ['a passphrase', { key: secret.export({ type: 'pkcs8', format: 'pem', ...locked }) }, '-in encrypted.key -out plain.key'],
  ['a passphrase in the older format', { key: secret.export({ type: 'sec1', format: 'pem', ...locked }) }, 'tls.key has a passphrase'],
  ['a passphrase on DER', { key: secret.export({ type: 'pkcs8', format: 'der', ...locked }) }, 'tls.key has a passphrase'],
  ['a key without its end', { key: good.key.slice(0, -30) }, 'tls.key holds no private key'],
  ['a key without its beginning', { key: good.key.slice(30) }, 'tls.key is neither whole PEM nor the path'],
  ['a part of a key in base64', { key: base64(good.key).slice(0, 200) }, 'tls.key is neither whole PEM nor the path'],
  ['a key as JWK', { key: JSON.stringify(secret.export({ format: 'jwk' })) }, 'tls.key is neither whole PEM nor the path'],
  ['a key object', { key: secret }, 'tls.key is neither a string nor bytes'],
  ['an empty key', { key: '' }, 'tls.key is empty'],
  ['a folder', { key: files.path }, 'tls.key is the path of a folder'],
  ['the key of another certificate', { key: authority.issue('other').key }, 'tls.key does not belong to the first certificate'],
  ['key and certificate swapped', { key: good.cert, cert: good.key }, 'tls.cert holds no certificate'],
  ['a key as the authority', { ca: base64(good.key) }, 'tls.ca holds no certificate'],
  ['a damaged certificate', { cert: good.cert.replace(/\n.{64}/, '') }, 'tls.cert holds a damaged certificate'],
  ['a file without a key', { key: caFile }, 'tls.key holds no private key'],
])('refuses %s, and names the option but no part of the key', async (_what, tls, message) => {
  const error = await connect({ endpoints, tls: { ...good, ...tls } as TlsOptions, deadlineMs: 50 }).catch((reason: unknown) => reason);
  expect(error).toMatchObject({ code: 'invalid-argument', message: expect.stringContaining(message) });
  expect((error as Error).message).not.toMatch(/[\w+/]{24}/);
  for (const part of [good.key.slice(70, 90), base64(good.key).slice(80, 100)]) expect(inspect(error, { depth: 9 })).not.toContain(part);
});

describe.each(['built-in', 'grpc-js'] as const)('on %s', (grpc) => {
  test('trusts an intermediate authority without its root, and no other', async () => {
    const middle = new CertificateAuthority('middle', authority);
    const other = new CertificateAuthority('other', authority);
    const issued = middle.issue('below', ['127.0.0.1']);
    await using below = await startServer({
      listen: 'https://127.0.0.1:0',
      ...files.pair('below', { ...issued, cert: issued.cert + middle.pem }),
    });
    const options = { grpc, endpoints: below.endpoints };
    await expectServed({ ...options, tls: { ca: middle.pem } });
    expect(await reasonOf({ ...options, tls: { ca: other.pem } })).toContain('unable to get local issuer certificate');
  });

  test.each<[string, TlsOptions, string]>([
    ['no certificate', {}, 'requires a client certificate: set tls.cert and tls.key'],
    ['an expired certificate', authority.issue('old', [], { isExpired: true }), '"CN=old" in tls.cert expired on 2020-01-01T00:00:00Z'],
    [
      'a certificate for servers',
      authority.issue('web', [], { usage: 'server' }),
      '"CN=web" in tls.cert lacks the extended key usage clientAuth',
    ],
    ['a certificate that may not sign', authority.issue('a', [], { onlyEnciphers: true }), 'lacks the key usage digitalSignature'],
    [
      'a foreign certificate',
      new CertificateAuthority('far').issue('a'),
      'does not trust the certificate "CN=a" in tls.cert, issued by "CN=far"',
    ],
    ['no authority', { ca: undefined }, 'set tls.ca to the authority'],
    ['another authority', { ca: new CertificateAuthority('other').pem }, 'set tls.ca to the authority'],
    ['a missing key file', { cert: good.cert, key: join(files.path, 'none') }, 'cannot read the file of tls.key (ENOENT)'],
  ])('a client with %s is told so', async (_what, tls, reason) => {
    expect(await reasonOf({ grpc, tls: { ca: good.ca, ...tls } })).toContain(reason);
  });

  test('warns from 30 days before its certificates expire, also on a connection that stays', async () => {
    const runtime = calendarRuntime(31);
    await using _client = await connect({ endpoints, grpc, runtime, tls: good, deadlineMs: 20_000 });
    expect(await runtime.warningsAfter(23)).toEqual([]);
    const end = new Date(new X509Certificate(good.cert).validTo).toISOString().replace('.000', '');
    expect(await runtime.warningsAfter(5)).toEqual([
      ['CONCLAVE_CERTIFICATE_EXPIRING', `the certificate "CN=worker" in tls.cert expires on ${end}: renew it before then`],
      ['CONCLAVE_CERTIFICATE_EXPIRING', `the certificate "CN=the authority" in tls.ca expires on ${end}: renew it before then`],
    ]);
  });
});
