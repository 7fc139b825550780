// Tests of the SDK's option `tls.pin`, through a proxy that ends TLS with any chain in front of a real server.
import { hash, X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, connect as connectPlainly, type Socket } from 'node:net';
import { createServer } from 'node:tls';
import { type Client, type ConnectOptions, connect } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { CertificateAuthority, type IssuedCertificate } from '@conclave/testkit';
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';

const old = new CertificateAuthority('old');
const next = new CertificateAuthority('next');
const stranger = new CertificateAuthority('stranger');
const mismatch = /not from the pinned authority.*another cluster.*secret.*replaced.*new URL/;
let server: ConclaveServer;

beforeAll(async () => {
  server = await startServer({ listen: '127.0.0.1:0', log: false });
});
afterAll(() => server.close());
afterEach(() => void vi.unstubAllEnvs());

function pinOf({ pem }: CertificateAuthority): string {
  const key = new X509Certificate(pem).publicKey.export({ type: 'spki', format: 'der' });
  return hash('sha256', key, 'base64url');
}

function chain({ cert, key }: IssuedCertificate, ...issuers: readonly string[]): IssuedCertificate {
  return { cert: cert + issuers.join(''), key };
}

function leafOf(authority: CertificateAuthority): IssuedCertificate {
  return authority.issue('member', ['127.0.0.1']);
}

async function startProxy(first: IssuedCertificate) {
  const sockets = new Set<Socket>();
  let receivedBytes = 0;
  const proxy = createServer({ ...first, ALPNProtocols: ['h2'] }, (socket) => {
    const behind = connectPlainly(Number(server.endpoints[0]?.split(':').at(-1)), '127.0.0.1');
    socket.on('data', (data: Buffer) => {
      receivedBytes += data.length;
    });
    socket.pipe(behind).pipe(socket);
    for (const end of [socket, behind]) sockets.add(end.on('error', () => end.destroy()));
  });
  const dropAll = (): void => {
    for (const socket of sockets) socket.destroy();
  };
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => {
    proxy.close();
    dropAll();
  });
  return {
    address: `127.0.0.1:${(proxy.address() as AddressInfo).port}`,
    receivedBytes: () => receivedBytes,
    present(certificates: IssuedCertificate): void {
      proxy.setSecureContext(certificates);
      dropAll();
    },
  };
}

/** Waits until the client gives this reason why it cannot connect. */
async function expectReason(client: Client, pattern: RegExp): Promise<void> {
  await expect.poll(() => client.state.reason, { timeout: 20_000, interval: 5 }).toMatch(pattern);
}

async function expectServed(client: Client): Promise<void> {
  expect(await client.get('missing')).toBeUndefined();
}

describe.each(['built-in', 'grpc-js'] as const)('with the transport %s', (grpc) => {
  const open = (address: string, authority: CertificateAuthority, more: ConnectOptions = {}): Promise<Client> =>
    connect(`etcd://${address}?pin=${pinOf(authority)}`, { grpc, lazy: true, log: false, deadlineMs: 20_000, ...more });
  const credentials = { username: 'cart', password: 'secret' };

  test('accepts either pin while an authority is replaced, and only the new one afterwards', async () => {
    const proxy = await startProxy(chain(leafOf(old), old.pem));
    await using early = await open(proxy.address, old);
    await expectServed(early);

    proxy.present(chain(leafOf(next), old.certify(next), old.pem));
    await using late = await open(proxy.address, next);
    await using lateWithOldPin = await open(proxy.address, old);
    await Promise.all([early, late, lateWithOldPin].map(expectServed));

    proxy.present(chain(leafOf(next), next.pem));
    await expectServed(late);
    await expectReason(early, mismatch);
  });

  const namesake = new CertificateAuthority('old');
  const member = leafOf(old);
  test.each<[string, IssuedCertificate, RegExp]>([
    ['another authority', chain(leafOf(stranger), stranger.pem), mismatch],
    ['another authority, and the real one behind it', chain(leafOf(stranger), stranger.pem, old.pem), mismatch],
    ['another authority of the same name, and the real one as its issuer', chain(leafOf(namesake), old.pem), mismatch],
    ['the real key under the name of another authority', chain(leafOf(stranger), stranger.certify(old, { name: 'stranger' })), mismatch],
    ['no authority', member, mismatch],
    ['a certificate for another host', chain(old.issue('member', ['other.example']), old.pem), /does not match/],
    ['an expired certificate', chain(old.issue('member', ['127.0.0.1'], { isExpired: true }), old.pem), /has expired/],
    ['the certificate of a client', chain(old.issue('member', ['127.0.0.1'], { usage: 'client' }), old.pem), /purpose/],
  ])('sends nothing to a server that presents %s', async (_what, certificates, reason) => {
    const proxy = await startProxy(certificates);
    await using client = await open(proxy.address, old, { credentials });
    await expectReason(client, reason);
    expect(proxy.receivedBytes()).toBe(0);
  });

  test('recovers from a forged certificate of the pinned key, and trusts no other server afterwards', async () => {
    const proxy = await startProxy(chain(member, stranger.certify(old, { isExpired: true })));
    await using client = await open(proxy.address, old);
    await expectReason(client, /has expired/);

    proxy.present(chain(member, stranger.certify(old), stranger.pem));
    await expectServed(client);

    proxy.present(chain(leafOf(stranger), stranger.pem, old.pem));
    await expectReason(client, mismatch);
  });
});

test('checks the pin even if NODE_TLS_REJECT_UNAUTHORIZED turns checks off', async () => {
  vi.stubEnv('NODE_TLS_REJECT_UNAUTHORIZED', '0');
  using _quiet = vi.spyOn(process, 'emitWarning').mockReturnValue();
  const proxy = await startProxy(chain(leafOf(new CertificateAuthority('old')), old.pem));
  await using client = await connect({ endpoints: `https://${proxy.address}`, tls: { pin: pinOf(old) }, lazy: true, log: false });
  await expectReason(client, mismatch);
  expect(proxy.receivedBytes()).toBe(0);
});

test('inspects a member only if it matches the pin', async () => {
  const proxy = await startProxy(chain(leafOf(old), old.pem));
  await using client = await connect(`etcd://${proxy.address}?pin=${pinOf(old)}`, { log: false, deadlineMs: 20_000 });
  const member = client.maintenance.at(proxy.address);
  expect((await member.inspect()).certificates).toMatchObject([{ owner: 'member' }, { owner: 'authority', subject: 'CN=old' }]);

  proxy.present(chain(leafOf(stranger), stranger.pem));
  await expect(member.inspect()).rejects.toThrow(mismatch);
});

test.each([
  ['pin=', '43 characters'],
  [`pin=${pinOf(old).slice(1)}`, '43 characters'],
  [`pin=${pinOf(old)}&ca=ca.pem`, 'remove one of them'],
  [`pin=${pinOf(old)}&tls=false`, 'tls=false'],
])('refuses an unusable pin in a URL (%#)', async (query, why) => {
  await expect(connect(`etcd://127.0.0.1:1?${query}`)).rejects.toMatchObject({
    code: 'invalid-argument',
    message: expect.stringContaining(why),
  });
});
