import { once } from 'node:events';
import { createServer, type ServerHttp2Session, type ServerHttp2Stream } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { VirtualRuntime } from '@conclave/testing';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { http2Transport } from '@conclave/wire/http2-client';
import { expect, onTestFinished, test } from 'vitest';

test.each([
  ['built-in', http2Transport],
  ['grpc-js', grpcTransport],
])('a ping on %s finds a frozen member behind a proxy that answers PING frames itself', async (_, transport) => {
  let isFrozen = false;
  const sessions: ServerHttp2Session[] = [];
  const proxy = createServer().on('session', (session) => sessions.push(session));
  proxy.on('stream', (stream: ServerHttp2Stream) => {
    stream.on('error', () => undefined).resume();
    if (!isFrozen) stream.respond({ ':status': 200, 'content-type': 'application/grpc', 'grpc-status': '12' }, { endStream: true });
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  const connection = transport({ runtime: systemRuntime() })(`127.0.0.1:${(proxy.address() as AddressInfo).port}`);
  onTestFinished(() => {
    connection.close();
    for (const session of sessions) session.destroy();
    proxy.close();
  });
  expect(await new Promise((resolve) => connection.ping(60_000, resolve))).toBe(true);
  isFrozen = true;
  expect(await new Promise((resolve) => connection.ping(300, resolve))).toBe(false);
});

test('a ping counts the data of another call, because its own answer may wait behind that', async () => {
  let large: ServerHttp2Stream | undefined;
  const server = createServer().on('stream', (stream: ServerHttp2Stream, headers) => {
    stream.on('error', () => undefined).resume();
    // Sends the start of a message of 1 MB when the ping arrives.
    if (headers[':path'] !== '/t.S/Large') large?.write(Buffer.from([0, 0, 0x10, 0, 0, 1, 2, 3]));
    else {
      large = stream;
      stream.respond({ ':status': 200, 'content-type': 'application/grpc' });
    }
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const time = new VirtualRuntime();
  const runtime = { ...systemRuntime(), timer: time.timer.bind(time), monotonic: () => time.monotonic() };
  const connection = http2Transport({ runtime })(`127.0.0.1:${(server.address() as AddressInfo).port}`);
  onTestFinished(() => {
    connection.close();
    server.close();
  });
  await new Promise<void>((onOpen) => connection.stream('/t.S/Large', {}, { onOpen, onMessage() {}, onEnd() {} }));
  const isAlive = new Promise((resolve) => connection.ping(2_000, resolve));
  await once(server, 'stream');
  // The client has read the data when it answers a PING that was sent after it.
  await new Promise((resolve) => setImmediate(() => large?.session?.ping(resolve)));
  await new Promise((resolve) => large?.session?.ping(resolve));
  expect(await time.run(isAlive)).toBe(true);
});
