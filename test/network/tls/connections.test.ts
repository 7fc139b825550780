// Tests of connections that misbehave or are too many, on our own server.
import { once } from 'node:events';
import { connect as connectHttp2 } from 'node:http2';
import { connect as connectPlainly, type Socket } from 'node:net';
import { Duplex } from 'node:stream';
import { connect as connectSecurely } from 'node:tls';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually, freePort, grpcFrame, launchServer, repetitions } from '@conclave/testkit';
import { type Runtime, systemRuntime } from '@conclave/wire';
import { afterAll, afterEach, expect, test } from 'vitest';
import { CertificateFiles } from './certificate-files.ts';
import { portOf, probe } from './probe.ts';

const files = new CertificateFiles();
afterAll(() => files[Symbol.dispose]());
const ca = files.authority.pem;
const pair = files.pair('server');
const served = { listen: 'https://127.0.0.1:0', ...pair };
const sockets: Socket[] = [];
afterEach(() => {
  for (const socket of sockets.splice(0)) socket.destroy();
});

/** The header of a handshake record whose 512 bytes never arrive. */
const unfinished = Buffer.from('1603010200', 'hex');

/** Opens a connection, sends these bytes, and stays silent. */
async function stall(port: number, bytes: string | Buffer): Promise<Socket> {
  const socket = connectPlainly({ host: '127.0.0.1', port })
    .on('error', () => undefined)
    .resume();
  sockets.push(socket);
  await new Promise((resolve) => socket.write(bytes, resolve));
  return socket;
}

/** Returns a runtime whose deadlines of 10 s take this long instead. */
function withDeadline(ms: number): Runtime {
  const runtime = systemRuntime();
  return { ...runtime, timer: (delayMs, callback, options) => runtime.timer(delayMs === 10_000 ? ms : delayMs, callback, options) };
}

const hourMs = 3_600_000;
const openCount = (): number => sockets.filter((socket) => !socket.destroyed).length;

test('closes connections that do not finish their handshake in time, on client and peer ports', async () => {
  const peerPort = await freePort();
  await using server = await startServer({
    ...served,
    runtime: withDeadline(50),
    listenPeers: `https://127.0.0.1:${peerPort}`,
    peerAutoTls: true,
  });
  for (const port of [portOf(server.endpoints[0]), peerPort]) for (const bytes of ['', unfinished]) await stall(port, bytes);
  await eventually('all are closed', () => openCount() === 0);
});

test('ends the oldest handshakes on the peer port beyond 64, and the others when it stops', async () => {
  const port = await freePort();
  await using server = await startServer({ runtime: withDeadline(hourMs), listenPeers: `https://127.0.0.1:${port}`, peerAutoTls: true });
  for (let count = 0; count < 70; count++) await stall(port, unfinished);
  await eventually('the first six are closed', () => sockets.slice(0, 6).every((socket) => socket.destroyed));
  expect(openCount()).toBe(64);
  await server.close();
  await eventually('all are closed', () => openCount() === 0);
});

test('frees the place of a connection that was refused or closed', async () => {
  await using server = await startServer({
    ...served,
    runtime: withDeadline(hourMs),
    trustedCaFile: files.caFile,
    maxClientConnections: 1,
  });
  const anonymous = { port: portOf(server.endpoints[0]), ca };
  const certified = { ...anonymous, ...files.authority.issue('a') };
  const holder = await stall(anonymous.port, unfinished);
  expect(await probe(certified)).toBeUndefined();
  holder.destroy();
  for (const refused of [anonymous, { ...anonymous, ...files.authority.issue('a', [], { isExpired: true }) }, { ...certified, ca: [] }]) {
    await eventually('a client is served', () => probe(certified));
    for (let count = 0; count < 3; count++) expect(await probe(refused)).toBeUndefined();
  }
  await eventually('a client is served', () => probe(certified));
});

test.each(['built-in', 'grpc-js'] as const)(
  '%s serves gRPC whatever ALPN agreed on, and closes a connection at a damaged record',
  async (grpc) => {
    await using server = await startServer({ ...served, grpc });
    for (const ALPNProtocols of [['h2'], ['h2', 'http/1.1'], []]) {
      const raw = connectPlainly({ host: '127.0.0.1', port: portOf(server.endpoints[0]) }).on('error', () => undefined);
      sockets.push(raw);
      const socket = new Duplex({ read: () => undefined, write: (chunk, _encoding, done) => void raw.write(chunk, () => done()) });
      raw.on('data', (chunk) => socket.push(chunk));
      const session = connectHttp2('https://127.0.0.1', {
        createConnection: () => connectSecurely({ socket, host: '127.0.0.1', ca, ALPNProtocols }),
      });
      session.on('error', () => undefined);
      const call = session.request({ ':method': 'POST', ':path': '/etcdserverpb.Maintenance/Status', 'content-type': 'application/grpc' });
      call.resume().end(grpcFrame(new Uint8Array()));
      expect(await once(call, 'trailers')).toContainEqual(expect.objectContaining({ 'grpc-status': '0' }));
      raw.removeAllListeners('data');
      raw.write(Buffer.concat([Buffer.from('1703030020', 'hex'), Buffer.alloc(32)]));
      await eventually('the server closes the connection', () => raw.destroyed);
      session.destroy();
    }
  },
);

// Runs with the proofs, because it opens thousands of connections.
test.runIf(repetitions(0, 1) > 0)(
  'with a heap of 64 MiB, serves old and new clients while more connections arrive than its limits allow',
  async () => {
    const plainPort = await freePort();
    const port = await freePort();
    await using server = await launchServer({
      tls: pair,
      nodeFlags: ['--max-old-space-size=64'],
      flags: ['--max-client-connections=1200', `--listen-client-urls=https://127.0.0.1:${port},http://127.0.0.1:${plainPort}`],
    });
    await using client = await connect({ endpoints: `https://127.0.0.1:${port}`, tls: { ca } });
    const stallUntil = (warning: string, at: number, bytes: string | Buffer) =>
      eventually(`the server logs "${warning}"`, async () => {
        if (sockets.length < 10_000) await Promise.all(Array.from({ length: 100 }, () => stall(at, bytes)));
        return server.output.includes(warning);
      });
    await stallUntil('more than 1024 handshakes at once', port, unfinished);
    await eventually('a new client is served', () => probe({ port, ca }));
    await stallUntil('too many connections', plainPort, 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0');
    await eventually('the excess is closed', () => openCount() < 1200);
    await client.put('k', 'v');
    expect((await client.get('k'))?.value).toBe('v');
  },
);
