import { once } from 'node:events';
import { createServer, type ServerHttp2Session } from 'node:http2';
import type { AddressInfo } from 'node:net';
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
  proxy.on('stream', (stream) => {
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
