// Tests of event streams during a shutdown, with real sockets and a client in virtual time.
import { once } from 'node:events';
import http from 'node:http';
import http2 from 'node:http2';
import type { AddressInfo } from 'node:net';
import type { Writable } from 'node:stream';
import { type RegisterServerOptions, registerServer } from '@conclave/frameworks';
import { lock } from '@conclave/recipes';
import { cluster } from '@conclave/testing';
import { defer } from 'rxjs';
import { describe, expect, onTestFinished, test } from 'vitest';

async function serve(protocol: string, options?: RegisterServerOptions) {
  const c = await cluster({ size: 1 });
  onTestFinished(() => c.close());
  const codes: unknown[] = [];
  const warn = (fields: object): unknown => 'code' in fields && codes.push(fields.code);
  const client = await c.client({ log: { debug() {}, info() {}, warn, error: warn } });
  const server = (protocol === 'HTTP/1' ? http.createServer() : http2.createServer()).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const { close } = await c.run(registerServer(client, 'cart', server, { drainMs: 0, handleSignals: false, ...options }));
  const open = async (text: string, { method = 'GET', accept = '*/*' } = {}): Promise<Writable> => {
    const request =
      protocol === 'HTTP/1'
        ? http.request(origin, { method, headers: { accept } })
        : http2.connect(origin).request({ ':method': method, accept });
    request.on('error', () => undefined).end();
    const [, response] = await once(server, 'request');
    response.writeHead(200, { 'content-type': 'text/event-stream' }).write(Buffer.from(text));
    return response.stream ?? response;
  };
  return { c, client, codes, open, close };
}

const isCut = (output: Writable): boolean => output.destroyed || output.closed;

describe.for(['HTTP/1', 'HTTP/2'])('a shutdown in %s', (protocol) => {
  test('lets a stream with data finish, and ends those of comments and of an EventSource meanwhile', async () => {
    const { c, codes, open, close } = await serve(protocol);
    const answer = await open('id: 1\ndata: a\n\n');
    const others = [await open('retry: 5\n: data\n\n'), await open('data: a\n\n', { accept: 'text/event-stream' })];
    const closed = close();
    await c.advance(8_000);
    expect([answer, ...others].map(isCut)).toEqual([false, true, true]);
    await once(answer.end(), 'close');
    await c.run(closed, { deadlineMs: 1_000 });
    expect(codes).toEqual([]);
  });

  test('waits for a stream only during streamTimeoutMs', async () => {
    const { c, codes, open, close } = await serve(protocol, { streamTimeoutMs: 5_000 });
    const endless = await open('data: a\n\n');
    const closed = close();
    await c.advance(4_500);
    expect(isCut(endless)).toBe(false);
    await c.run(closed, { deadlineMs: 1_000 });
    expect(codes).toEqual(['CONCLAVE_STREAM_CUT']);
  });

  test.for(['GET', 'POST'])('cuts the endless stream of a %s before its deadline, and takes no time from other work', async (method) => {
    const { c, client, codes, open, close } = await serve(protocol);
    const endless = await open('data: a\n\n', { method });
    const work = lock(client, 'report', () => new Promise<void>((resolve) => client.runtime.timer(24_500, resolve)));
    const closed = close();
    await c.advance(23_000);
    expect(isCut(endless)).toBe(false);
    await c.run(Promise.all([closed, work]));
    expect(codes).toEqual(['CONCLAVE_STREAM_CUT']);
  });
});

test('subscribes to an Observable that onClose returns', async () => {
  const closed: string[] = [];
  const { c, codes, close } = await serve('HTTP/1', { onClose: () => defer(async () => closed.push('database')) });
  await c.run(close());
  expect(closed).toEqual(['database']);
  expect(codes).toEqual([]);
});
