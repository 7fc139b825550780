import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import {
  createServer as createHttp2Server,
  type Http2Server,
  type Http2Session,
  type ServerHttp2Stream,
  type ServerOptions,
} from 'node:http2';
import { connect, createServer, type Server, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Worker } from 'node:worker_threads';
import { systemHas } from '@conclave/testkit';
import { afterEach, describe, expect, test, vi } from 'vitest';
import type { CallEnd, Connection } from './calls/call.ts';
import { grpcTransport } from './grpc-client.ts';
import { http2Transport } from './http2/client.ts';
import { systemRuntime } from './runtime/system-runtime.ts';

const runtime = systemRuntime();
const cleanups: (() => void)[] = [];
afterEach(() => {
  for (const cleanup of cleanups.splice(0).reverse()) cleanup();
});

describe.each([
  ['grpc-js', grpcTransport],
  ['built-in', http2Transport],
])('%s', (name, transport) => {
  function connectTo(address: string): Connection {
    const connection = transport({ runtime })(address);
    cleanups.push(() => connection.close());
    return connection;
  }

  function call(connection: Connection, options: Parameters<Connection['unary']>[2] = {}): Promise<CallEnd> {
    return new Promise((resolve) => connection.unary('/t.S/M', new Uint8Array([1, 2, 3]), options, resolve));
  }

  async function listening(server: Server | Http2Server, where: { port: number; host: string } | { path: string }): Promise<number> {
    await new Promise<void>((resolve) => server.listen(where, resolve));
    cleanups.push(() => server.close());
    const address = server.address();
    return typeof address === 'object' && address !== null ? address.port : 0;
  }

  /** An HTTP/2 server that does exactly what the test says. */
  async function peer(
    onStream: (stream: ServerHttp2Stream, session: Http2Session, headers: Record<string, unknown>) => void,
    sockets: Socket[] = [],
    options: ServerOptions = {},
  ): Promise<number> {
    const server = createHttp2Server(options);
    server.on('connection', (socket) => sockets.push(socket));
    server.on('session', (session) => {
      session.on('error', () => undefined);
      cleanups.push(() => session.destroy());
    });
    server.on('stream', (stream, headers) => {
      stream.on('error', () => undefined);
      if (stream.session !== undefined) onStream(stream as ServerHttp2Stream, stream.session, headers);
    });
    return listening(server, { port: 0, host: '127.0.0.1' });
  }

  const message = Buffer.from([0, 0, 0, 0, 1, 7]);

  function answer(stream: ServerHttp2Stream): void {
    stream.respond({ ':status': 200, 'content-type': 'application/grpc' }, { waitForTrailers: true });
    stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }));
    stream.end(message);
  }

  test.each([
    ['127.0.0.1:1', 'connect ECONNREFUSED 127.0.0.1:1'],
    ['unix:/no/such/socket', 'connect ENOENT /no/such/socket'],
  ])('reports the reason when it cannot connect to %s', async (address, why) => {
    const connection = connectTo(address);
    expect(connection.failure).toBeUndefined();
    const failed = new Promise<void>((resolve) => connection.onState((state) => state === 'failed' && resolve()));
    connection.connect();
    await failed;
    expect(connection.failure).toBe(why);
  });

  test.each([
    [204, 'headers'],
    [502, 'headers'],
    [404, 'trailers'],
  ])('takes the gRPC status of a response with HTTP status %i from its %s', async (http, place) => {
    const status = { 'grpc-status': '8', 'grpc-message': 'slow%20down' };
    const port = await peer((stream) => {
      if (place === 'headers') return stream.respond({ ':status': http, ...status }, { endStream: true });
      stream.respond({ ':status': http }, { waitForTrailers: true });
      stream.on('wantTrailers', () => stream.sendTrailers(status)).end();
    });
    expect(await call(connectTo(`127.0.0.1:${port}`))).toMatchObject({ code: 8, message: 'slow down', notProcessed: false });
  });

  test('takes the HTTP status of an error page without a gRPC status', async () => {
    const port = await peer((stream) => {
      stream.respond({ ':status': 503, 'content-type': 'text/html' });
      stream.end('<html>no server is available</html>');
    });
    expect(await call(connectTo(`127.0.0.1:${port}`))).toMatchObject({
      code: 14,
      message: expect.stringContaining('HTTP status 503, because it gets no answer from a member'),
    });
  });

  test('reports the debug data of a GOAWAY as the reason of the failure', async () => {
    const connection = connectTo(`127.0.0.1:${await peer((_stream, session) => session.goaway(11, 0, Buffer.from('too_many_pings')))}`);
    const failure = new Promise((resolve) => connection.onState((state) => state === 'failed' && resolve(connection.failure)));
    void call(connection);
    expect(await failure).toBe('connection lost: the server sent GOAWAY with ENHANCE_YOUR_CALM (too_many_pings)');
  });

  test('accepts a ping response that arrived while the event loop was blocked', async () => {
    // The server has its own thread, so that it continues while this one is blocked. It responds after 50 ms, but not to
    // the third request.
    const worker = new Worker(
      `const server = require('node:http2').createServer();
     const headers = { ':status': 200, 'content-type': 'application/grpc', 'grpc-status': '0' };
     let asked = 0;
     server.on('stream', (stream) => ++asked < 3 && setTimeout(() => stream.respond(headers, { endStream: true }), 50));
     server.listen(0, '127.0.0.1', () => require('node:worker_threads').parentPort.postMessage(server.address().port));`,
      { eval: true },
    );
    cleanups.push(() => void worker.terminate());
    const [port] = await once(worker, 'message');
    const connection = connectTo(`127.0.0.1:${port}`);
    const ping = (timeoutMs: number): Promise<boolean> => new Promise((resolve) => connection.ping(timeoutMs, resolve));
    expect(await ping(60_000)).toBe(true);
    const started = performance.now();
    const blocked = ping(100);
    await new Promise((resolve) => setTimeout(resolve, 10));
    while (performance.now() - started < 1_000);
    expect(await blocked).toBe(true);
    expect(await ping(50)).toBe(false);
  });

  test('accepts a connection that succeeded while the event loop was blocked', async () => {
    const worker = new Worker(
      `const server = require('node:http2').createServer();
     server.listen(0, '127.0.0.1', () => require('node:worker_threads').parentPort.postMessage(server.address().port));`,
      { eval: true },
    );
    cleanups.push(() => void worker.terminate());
    const [port] = await once(worker, 'message');
    const connection = transport({ runtime, connectTimeoutMs: 1_000 })(`127.0.0.1:${port}`);
    cleanups.push(() => connection.close());
    const states: string[] = [];
    const decided = new Promise<void>((resolve) =>
      connection.onState((state) => {
        states.push(state);
        if (state !== 'connecting') resolve();
      }),
    );
    connection.connect();
    const started = performance.now();
    while (performance.now() - started < 1_500);
    await decided;
    expect(states).toEqual(['connecting', 'ready']);
  });

  // grpc-js reports the same for about one in 600 connections that end right after a GOAWAY.
  if (name === 'grpc-js') {
    test('ends a call as unavailable when its stream closes without an error or a status', async () => {
      const end = await call(connectTo(`127.0.0.1:${await peer((stream) => stream.close())}`));
      expect([end.code, end.notProcessed]).toEqual([14, false]);
    });
  }

  describe('notProcessed', () => {
    test('is true when the connection was refused', async () => {
      const server = createServer();
      const port = await listening(server, { port: 0, host: '127.0.0.1' });
      await new Promise((resolve) => server.close(resolve));
      const end = await call(connectTo(`127.0.0.1:${port}`));
      expect([end.code, end.notProcessed]).toEqual([14, true]);
      expect(end.message).toContain('ECONNREFUSED');
    });

    test('is true when the name does not resolve', async () => {
      const end = await call(connectTo('no-such-host.invalid:2379'));
      expect([end.code, end.notProcessed]).toEqual([14, true]);
    });

    test('is true when the peer hung up before it spoke HTTP/2', async () => {
      const server = createServer((socket) => {
        socket.on('error', () => undefined);
        socket.resetAndDestroy();
      });
      const end = await call(connectTo(`127.0.0.1:${await listening(server, { port: 0, host: '127.0.0.1' })}`));
      expect([end.code, end.notProcessed]).toEqual([14, true]);
    });

    test('is true when the connection timed out, with or without a deadline', async () => {
      const server = createServer((socket) => void socket.on('error', () => undefined));
      const port = await listening(server, { port: 0, host: '127.0.0.1' });
      const silent = connectTo(`127.0.0.1:${port}`);
      const byDeadline = await call(silent, { deadline: runtime.monotonic() + 100 });
      expect([byDeadline.code, byDeadline.notProcessed]).toEqual([4, true]);
      const impatient = transport({ runtime, connectTimeoutMs: 100 })(`127.0.0.1:${port}`);
      cleanups.push(() => impatient.close());
      const byTimeout = await call(impatient);
      expect([byTimeout.code, byTimeout.notProcessed]).toEqual([14, true]);
      expect(impatient.state).toBe('failed');
    });

    test('is true for a stream that the server refused', async () => {
      const port = await peer((stream) => stream.close(7));
      const end = await call(connectTo(`127.0.0.1:${port}`));
      expect([end.code, end.notProcessed]).toEqual([14, true]);
    });

    test('is true only for streams after the last one named in a GOAWAY', async () => {
      const streams: ServerHttp2Stream[] = [];
      const port = await peer((stream, session) => {
        streams.push(stream);
        if (streams.length === 2) session.goaway(0, 1);
        if (streams.length === 2) setImmediate(() => streams[0]?.session?.destroy());
      });
      const connection = connectTo(`127.0.0.1:${port}`);
      const ends = await Promise.all([call(connection), call(connection)]);
      expect(ends.map((end) => [end.code, end.notProcessed])).toEqual([
        [14, false],
        [14, true],
      ]);
    });

    test('is false when the server crashed after receiving the request', async () => {
      const sockets: Socket[] = [];
      const port = await peer(() => sockets[0]?.resetAndDestroy(), sockets);
      const end = await call(connectTo(`127.0.0.1:${port}`));
      expect([end.code, end.notProcessed]).toEqual([14, false]);
    });

    test('is false when response headers arrived before the stream was refused', async () => {
      const port = await peer((stream) => {
        stream.respond({ ':status': 200, 'content-type': 'application/grpc' });
        stream.write(message.subarray(0, 3));
        setImmediate(() => stream.close(7));
      });
      expect((await call(connectTo(`127.0.0.1:${port}`))).notProcessed).toBe(false);
    });

    test('is false when the server sends the message of a refusal as its own status', async () => {
      const port = await peer((stream) =>
        stream.respond(
          { ':status': 200, 'content-type': 'application/grpc', 'grpc-status': '14', 'grpc-message': 'Stream refused by server' },
          { endStream: true },
        ),
      );
      const end = await call(connectTo(`127.0.0.1:${port}`));
      expect([end.code, end.message, end.notProcessed]).toEqual([14, 'Stream refused by server', false]);
    });

    test('is false when the deadline passed after the server received the call', async () => {
      let running = 0;
      const port = await peer(() => {
        running++;
      });
      const connection = connectTo(`127.0.0.1:${port}`);
      const end = await call(connection, { deadline: runtime.monotonic() + 1_000 });
      expect([end.code, end.notProcessed, running]).toEqual([4, false, 1]);
    });
  });

  describe('cancellation', () => {
    test.runIf(name === 'grpc-js').each(['manual cancellation', 'the deadline'])(
      'keeps the connection when %s ends more calls than a Node server tolerates resets',
      async (how) => {
        const streams: ServerHttp2Stream[] = [];
        const port = await peer((stream) => streams.push(stream));
        const connection = connectTo(`127.0.0.1:${port}`);
        const kept = call(connection);
        await vi.waitFor(() => expect(streams).toHaveLength(1), 60_000);
        const states: string[] = [];
        connection.onState((state) => states.push(state));
        const ends: CallEnd[] = [];
        const options = how === 'the deadline' ? { deadline: runtime.monotonic() + 1_000 } : {};
        const calls = Array.from({ length: 1_200 }, () => connection.unary('/t.S/M', new Uint8Array(1), options, (end) => ends.push(end)));
        if (how === 'manual cancellation') {
          await vi.waitFor(() => expect(streams).toHaveLength(1_201), 60_000);
          for (const given of calls) given.cancel();
        }
        await vi.waitFor(() => expect(ends).toHaveLength(1_200), 60_000);
        expect(new Set(ends.map(({ code }) => code))).toEqual(new Set([how === 'manual cancellation' ? 1 : 4]));
        for (const stream of streams) if (!stream.destroyed) answer(stream);
        expect((await kept).code).toBe(0);
        expect(states).toEqual([]);
      },
    );

    test.runIf(name === 'grpc-js')('half-closes a cancelled stream at once, and resets it when its turn comes', async () => {
      const closed: number[] = [];
      let halfClosed = 0;
      const port = await peer((stream) => {
        stream.on('close', () => closed.push(stream.rstCode));
        stream.on('end', () => halfClosed++);
        stream.resume();
        stream.respond({ ':status': 200, 'content-type': 'application/grpc' });
      });
      const connection = connectTo(`127.0.0.1:${port}`);
      const count = 520;
      const ends = Array.from({ length: count }, () => {
        return new Promise<CallEnd>((resolve) => {
          const stream = connection.stream('/t.S/M', {}, { onOpen: () => stream.cancel(), onMessage: () => undefined, onEnd: resolve });
        });
      });
      await Promise.all(ends);
      await vi.waitFor(() => expect(halfClosed).toBeGreaterThanOrEqual(count - 500), 60_000);
      expect(closed.length).toBeLessThan(count);
      await vi.waitFor(() => expect(closed.length).toBe(count), 60_000);
      expect(new Set(closed)).toEqual(new Set([8]));
      expect(connection.state).toBe('ready');
    });

    test('reports DEADLINE_EXCEEDED when the server resets a call at its deadline', async () => {
      const port = await peer((stream, _session, headers) => {
        const leftMs = Number.parseInt(String(headers['grpc-timeout']), 10);
        const until = runtime.monotonic() + leftMs;
        // The reset must arrive first: this side checks its timers after reading.
        runtime.timer(leftMs - 20, () => {
          while (runtime.monotonic() < until - 5);
          stream.close(8);
        });
      });
      const end = await call(connectTo(`127.0.0.1:${port}`), { deadline: runtime.monotonic() + 1_000 });
      expect([end.code, end.notProcessed]).toEqual([4, false]);
    });

    test('reports CANCELLED when the server resets a call before its deadline', async () => {
      const port = await peer((stream) => stream.close(8));
      const connection = connectTo(`127.0.0.1:${port}`);
      expect((await call(connection, { deadline: runtime.monotonic() + 5_000 })).code).toBe(1);
      expect((await call(connection)).code).toBe(1);
    });
  });

  test('answers pings on a connection without room for further calls', async () => {
    const port = await peer(() => undefined, [], { settings: { maxConcurrentStreams: 3 } });
    const links: Socket[] = [];
    const between = createServer((socket) => {
      const upstream = connect(port, '127.0.0.1');
      links.push(socket);
      for (const end of [socket, upstream]) end.on('error', () => undefined);
      socket.pipe(upstream).pipe(socket);
      cleanups.push(() => socket.destroy());
    });
    const connection = connectTo(`127.0.0.1:${await listening(between, { port: 0, host: '127.0.0.1' })}`);
    const ping = (timeoutMs: number): Promise<boolean> => new Promise((resolve) => connection.ping(timeoutMs, resolve));
    const ends: CallEnd[] = [];
    for (let count = 0; count < 5; count++) connection.unary('/t.S/M', new Uint8Array(1), {}, (end) => ends.push(end));
    await vi.waitFor(() => expect(connection.state).toBe('ready'), 60_000);
    expect(await ping(5_000)).toBe(true);
    for (const link of links) link.unpipe().pause();
    expect(await ping(100)).toBe(false);
    expect(ends).toEqual([]);
  });

  test('does not repeat a refused or failed call', async () => {
    let streams = 0;
    const port = await peer((stream) => {
      streams++;
      if (streams === 1) stream.close(7);
      else
        stream.respond(
          { ':status': 200, 'content-type': 'application/grpc', 'grpc-status': '14', 'grpc-retry-pushback-ms': '0' },
          { endStream: true },
        );
    });
    const connection = connectTo(`127.0.0.1:${port}`);
    expect((await call(connection)).code).toBe(14);
    expect((await call(connection)).code).toBe(14);
    await new Promise<void>((resolve) => runtime.timer(100, resolve));
    expect(streams).toBe(2);
  });

  test('completes a pending call after a graceful GOAWAY, and changes the state to failed', async () => {
    const port = await peer((stream, session) => {
      session.close();
      runtime.timer(50, () => answer(stream));
    });
    const connection = connectTo(`127.0.0.1:${port}`);
    const states: string[] = [];
    connection.onState((state) => states.push(state));
    expect((await call(connection)).code).toBe(0);
    expect(states).toEqual(['connecting', 'ready', 'failed']);
  });

  test('ignores proxy settings of the environment', async () => {
    const port = await peer(answer);
    const before = process.env['grpc_proxy'];
    process.env['grpc_proxy'] = 'http://127.0.0.1:1';
    try {
      expect((await call(connectTo(`localhost:${port}`))).code).toBe(0);
    } finally {
      if (before === undefined) delete process.env['grpc_proxy'];
      else process.env['grpc_proxy'] = before;
    }
  });

  test.runIf(systemHas('posix'))('connects to Unix sockets and IPv6 addresses', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'wire-'));
    cleanups.push(() => rmSync(directory, { recursive: true }));
    const unix = createHttp2Server().on('stream', answer);
    unix.on('session', (session) => cleanups.push(() => session.destroy()));
    await listening(unix, { path: join(directory, 's') });
    expect((await call(connectTo(`unix:${join(directory, 's')}`))).code).toBe(0);
    expect((await call(connectTo(`unix:${join(directory, 'absent')}`))).notProcessed).toBe(true);

    const v6 = createHttp2Server().on('stream', answer);
    v6.on('session', (session) => cleanups.push(() => session.destroy()));
    const port = await listening(v6, { port: 0, host: '::1' });
    expect((await call(connectTo(`[::1]:${port}`))).code).toBe(0);
  });

  test('fails the call instead of throwing when HTTP/2 cannot carry its metadata', async () => {
    const end = await call(connectTo('127.0.0.1:1'), { metadata: { token: 'line\nbreak' } });
    expect([end.code, end.notProcessed]).toEqual([13, true]);
  });

  test('fails a unary call with INTERNAL when it has no response or two', async () => {
    let empty = false;
    const port = await peer((stream) => {
      stream.respond({ ':status': 200, 'content-type': 'application/grpc' }, { waitForTrailers: true });
      stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }));
      stream.end(empty ? Buffer.alloc(0) : Buffer.concat([message, message]));
    });
    const connection = connectTo(`127.0.0.1:${port}`);
    expect((await call(connection)).code).toBe(13);
    empty = true;
    expect((await call(connection)).code).toBe(13);
  });

  test('sends the same metadata with every call that uses it', async () => {
    const seen: unknown[] = [];
    const port = await peer((stream, _session, headers) => {
      seen.push(headers['token']);
      answer(stream);
    });
    const connection = connectTo(`127.0.0.1:${port}`);
    const metadata = { token: 'abc' };
    await call(connection, { metadata });
    await call(connection, { metadata });
    await call(connection);
    expect(seen).toEqual(['abc', 'abc', undefined]);
  });
});
