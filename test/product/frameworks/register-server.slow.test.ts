import { once } from 'node:events';
import { createServer, type RequestListener, type Server } from 'node:http';
import http2 from 'node:http2';
import { type AddressInfo, createServer as createTcpServer, connect as dial } from 'node:net';
import { setImmediate } from 'node:timers/promises';
import { dashboard } from '@conclave/dashboard';
import { type RegisterServerOptions, registerServer } from '@conclave/frameworks';
import { lock } from '@conclave/recipes';
import { type Client, connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { captureWarnings, eventually, systemHas, within } from '@conclave/testkit';
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { Program } from '../../release/package/program.ts';

const store = await startServer({ listen: '127.0.0.1:0' });
const url = store.endpoints[0] ?? '';
let client: Client;

beforeEach(async () => {
  const own = await connect(url);
  client = own;
  return () => own.close();
});
afterAll(() => store.close());

const portOf = (server: Pick<Server, 'address'>): number => (server.address() as AddressInfo).port;

function listen(listener: RequestListener = (_, response) => void response.end('hello'), port = 0): Server {
  const server = createServer(listener).listen(port, '127.0.0.1');
  onTestFinished(() => server.close().closeAllConnections());
  return server;
}

async function serve(listener?: RequestListener, options?: RegisterServerOptions) {
  const server = listen(listener);
  const registered = await registerServer(client, 'cart', server, { drainMs: 0, handleSignals: false, ...options });
  return { ...registered, server, origin: `http://127.0.0.1:${portOf(server)}` };
}

test('registers the given host with the real port, and passes on the other options', async () => {
  const { server, close } = await serve(undefined, { host: 'cart-1', zone: 'eu-1' });
  const { kvs } = await client.list(prefix('conclave/services/1/cart/'));
  expect(kvs.map(({ value }) => JSON.parse(value))).toMatchObject([{ address: `cart-1:${portOf(server)}`, zone: 'eu-1' }]);
  await close();
});

test.for<[object, string]>([
  [{ host: 'cart:80' }, 'without a port'],
  [{ host: 'cart', address: 'cart:80' }, 'cannot be combined'],
  [{ zone: 1 }, 'zone must be text'],
  [{ shutdownTimeoutMs: '5s' }, 'shutdownTimeoutMs must be a number'],
  [{ onClose: 'db' }, 'must be a function'],
])('refuses the options %j, and leaves no listener for signals', async ([options, message]) => {
  const before = process.listenerCount('SIGTERM');
  await expect(registerServer(client, 'cart', listen(), options)).rejects.toThrow(message);
  expect(process.listenerCount('SIGTERM')).toBe(before);
});

test('says what to pass instead of an application or a namespace', async () => {
  await expect(registerServer(client, 'cart', (() => undefined) as never)).rejects.toThrow('the result of app.listen()');
  await expect(registerServer(client.namespace('a/') as never, 'cart', listen())).rejects.toThrow('the option namespace');
});

test('rejects with the error of a server that cannot listen', async () => {
  const { server, close } = await serve();
  await expect(registerServer(client, 'cart', listen(undefined, portOf(server)))).rejects.toMatchObject({ code: 'EADDRINUSE' });
  await close();
  expect(client.state.state).toBe('closed');
});

test('keeps the client open and at work until its last server has closed', async () => {
  const one = await serve();
  const other = await serve();
  let isStopped = false;
  const end = client.context.addWork?.('work', () => (isStopped = true));
  await one.close();
  expect([client.state.state, isStopped]).toEqual(['ready', false]);
  const closed = other.close();
  await eventually('the work is stopped', () => isStopped);
  end?.();
  await closed;
  expect(client.state.state).toBe('closed');
});

test('runs no cleanup before the requests of all closing servers have ended', async () => {
  const order: string[] = [];
  const one = await serve(undefined, { onClose: () => order.push('cleanup') });
  const other = await serve(() => undefined);
  const answer = fetch(other.origin);
  const [, response] = await once(other.server, 'request');
  const closed = Promise.all([one.close(), other.close()]);
  await eventually('both have stopped listening', () => !one.server.listening && !other.server.listening);
  order.push('request');
  response.end();
  await closed;
  expect([order, (await answer).headers.get('connection')]).toEqual([['request', 'cleanup'], 'close']);
});

test('sends the rest of a large response to a slow caller', async () => {
  const body = Buffer.alloc(32 << 20);
  const { server, origin, close } = await serve((_, response) => void response.end(body));
  const response = await fetch(origin);
  const closed = close();
  await eventually('it stops listening', () => !server.listening);
  expect((await response.arrayBuffer()).byteLength).toBe(body.length);
  await closed;
});

test('cuts short what is not finished in time, and names it', async () => {
  using warnings = captureWarnings();
  const { server, origin, close } = await serve(() => undefined, {
    shutdownTimeoutMs: 50,
    onClose: () => expect(client.state.state).toBe('closed'),
  });
  const answer = fetch(`${origin}/slow?secret=1`).catch(() => 'cut');
  await once(server, 'request');
  let isHeld = false;
  void lock(client, 'stuck', ({ signal }) => {
    isHeld = true;
    return once(signal, 'abort');
  });
  await eventually('the body runs', () => isHeld);
  await close();
  expect(await answer).toBe('cut');
  const message = expect.stringMatching(/not answered GET \/slow; .* still runs the body of lock stuck\)/);
  expect(await eventually('the warning', () => warnings.all[0])).toMatchObject({ code: 'CONCLAVE_SHUTDOWN_TIMEOUT', message });
});

describe('the disposal of the client', () => {
  test('waits for the requests and the cleanup of a shutdown that has begun', async () => {
    using warnings = captureWarnings();
    const { server, origin, close } = await serve(() => undefined, { onClose: () => client.put('cart/closed', 'yes') });
    const answer = fetch(origin);
    const [, response] = await once(server, 'request');
    const ended = Promise.all([close(), client[Symbol.asyncDispose]()]);
    await eventually('it stops listening', () => !server.listening);
    await client.put('cart/paid', 'yes');
    response.end('paid');
    await ended;
    expect(await (await answer).text()).toBe('paid');
    expect(client.state.state).toBe('closed');
    expect(warnings.all).toEqual([]);
  });

  test('does not wait for the cleanup that it is part of', async () => {
    await using c = await cluster({ size: 1 });
    const own = await c.client();
    const server = listen();
    await once(server, 'listening');
    const onClose = () => own[Symbol.asyncDispose]();
    const { close } = await c.run(registerServer(own, 'cart', server, { drainMs: 0, handleSignals: false, onClose }));
    const since = c.runtime.monotonic();
    await c.run(close());
    expect(c.runtime.monotonic() - since).toBeLessThan(1_000);
  });

  test('waits for a cleanup that hangs only within the time limits', async () => {
    await using c = await cluster({ size: 1 });
    const own = await c.client();
    const server = listen();
    await once(server, 'listening');
    const cleanup = Promise.withResolvers<void>();
    onTestFinished(() => cleanup.resolve());
    const options = { drainMs: 0, handleSignals: false, shutdownTimeoutMs: 10_000, onClose: () => cleanup.promise };
    const { close } = await c.run(registerServer(own, 'cart', server, options));
    void close();
    void own[Symbol.asyncDispose]();
    await c.advance(13_000);
    expect(own.state.state).toBe('ready');
    await c.advance(2_000);
    expect(own.state.state).toBe('closed');
  });
});

describe('a server whose client is closed', () => {
  test('warns once, at its first request', async () => {
    using warnings = captureWarnings();
    const { origin, close } = await serve();
    await fetch(origin);
    await client[Symbol.asyncDispose]();
    await setImmediate();
    expect(warnings.all).toEqual([]);
    await fetch(origin);
    await fetch(origin);
    expect(warnings.all).toMatchObject([{ code: 'CONCLAVE_CLIENT_CLOSED', message: expect.stringContaining('const') }]);
    await close();
  });

  test('warns at a connection if it is a plain TCP server', async () => {
    using warnings = captureWarnings();
    const server = createTcpServer((socket) => socket.end()).listen(0, '127.0.0.1');
    await using _ = await registerServer(client, 'cart', server, { drainMs: 0, handleSignals: false });
    await client.close();
    await once(dial(portOf(server), '127.0.0.1').resume(), 'close');
    expect(warnings.all).toMatchObject([{ code: 'CONCLAVE_CLIENT_CLOSED' }]);
  });
});

test('a response keeps all its room for listeners of finish, of which Node warns beyond ten', async () => {
  const { origin, close } = await serve((_, response) => response.end(`${response.listenerCount('finish')}`));
  // Node's server has one itself.
  expect(await (await fetch(origin)).text()).toBe('1');
  await close();
});

describe('does not wait for', () => {
  const options = { shutdownTimeoutMs: 3_600_000 };

  test('the stream of an EventSource', async () => {
    const { origin, close } = await serve((_, response) => response.flushHeaders(), options);
    const stream = await fetch(origin, { headers: { accept: 'text/event-stream' } });
    await within('the shutdown', close());
    await expect(stream.text()).rejects.toThrow('terminated');
  });

  test('pipelined requests of a caller that has left', async () => {
    let count = 0;
    const { server, close } = await serve(() => void count++, options);
    const socket = dial(portOf(server), '127.0.0.1');
    socket.write('GET / HTTP/1.1\r\nhost: cart\r\n\r\n'.repeat(3));
    await eventually('the requests arrive', () => count === 3);
    socket.destroy();
    await within('the shutdown', close());
    expect(client.state.state).toBe('closed');
  });

  test('an open dashboard', async () => {
    const board = dashboard(client, { authorize: () => ({ name: 'ada' }) });
    const { origin, close } = await serve(board.listener, options);
    const headers = { 'content-type': 'application/json', origin };
    const stream = await fetch(`${origin}/?route=watch`, { method: 'POST', headers, body: '{"feeds":[]}' });
    expect(stream.status).toBe(200);
    await close();
    // A stream that has reached its own time limit says so.
    expect(await stream.text()).not.toContain('isLast');
  });
});

test('finishes the requests of HTTP/2', async () => {
  using warnings = captureWarnings();
  const server = http2.createServer().listen(0, '127.0.0.1');
  const { close } = await registerServer(client, 'cart', server, { drainMs: 0, handleSignals: false });
  const session = http2.connect(`http://127.0.0.1:${portOf(server)}`);
  const body = session.request().setEncoding('utf8').toArray();
  const [, response] = await once(server, 'request');
  const closed = close();
  await eventually('it stops listening', () => !server.listening);
  expect(client.state.state).toBe('ready');
  response.end('late');
  await closed;
  expect([await body, warnings.all]).toEqual([['late'], []]);
  await eventually('the session is closed', () => session.closed);
});

describe.concurrent('after a signal', () => {
  async function start(options: string, rest = ''): Promise<{ readonly program: Program; readonly pid: number }> {
    const code = `
      import { createServer } from 'node:http';
      import { registerServer } from '@conclave/frameworks';
      import { connect } from '@conclave/sdk';
      const client = await connect('${url}');
      await registerServer(client, 'signals', createServer().listen(0, '127.0.0.1'), { drainMs: 0, ${options} });
      ${rest};
      console.log(process.pid);`;
    const program = new Program([process.execPath, '--input-type=module', '--eval', code]);
    await program.says(/^\d+\n/);
    return { program, pid: Number.parseInt(program.output, 10) };
  }

  test.runIf(systemHas('posix')).for([
    ['exits with 0 although a timer is left', '', 'setInterval(() => {}, 1000)', 0, /^\d+\n$/],
    ['lets another listener finish', '', "process.once('SIGTERM', () => setTimeout(() => console.log('mine'), 500))", 0, /mine/],
    ['says so if another listener exits first', '', "process.once('SIGTERM', () => process.exit(3))", 3, /FAILED.*close-grace-delay/],
    [
      'does not wait for the listener of signal-exit',
      'shutdownTimeoutMs: 3_600_000',
      "setInterval(() => {}, 1000); process.on('SIGTERM', () => {}); globalThis[Symbol.for('signal-exit emitter')] = { count: 1 }",
      0,
      /^\d+\n$/,
    ],
    ['exits with 1 if the cleanup fails', "onClose() { throw new Error('no db') }", '', 1, /CONCLAVE_SHUTDOWN_FAILED.*no db/],
    [
      'exits with 1 if work is cut short',
      'shutdownTimeoutMs: 50',
      "client.context.addWork('the import', () => {})",
      1,
      /TIMEOUT.*the import/,
    ],
    ['exits with 1 if the cleanup hangs', 'shutdownTimeoutMs: 1, onClose: () => new Promise(() => {})', '', 1, /FAILED.*hook that hangs/],
  ] as const)('the process %s', async ([, options, rest, exitCode, output], { expect }) => {
    const { program } = await start(options, rest);
    await program.end();
    expect([await program.exited, program.output]).toEqual([exitCode, expect.stringMatching(output)]);
  });

  test.runIf(systemHas('posix'))('a second Ctrl-C exits at once', async ({ expect }) => {
    const press = "setInterval(() => process.kill(process.pid, 'SIGINT'), 100)";
    const { program, pid } = await start('shutdownTimeoutMs: 3_600_000', `client.context.addWork('the import', () => ${press})`);
    process.kill(pid, 'SIGINT');
    expect(await program.exited).toBe(130);
  });
});

test('waits for a stream of HTTP/2 without adding a listener, and checks its health in that protocol', async () => {
  const server = http2.createServer().listen(0, '127.0.0.1');
  server.on('stream', (stream: http2.ServerHttp2Stream, headers) => {
    stream.on('error', () => undefined);
    if (headers[':path'] === '/health') stream.respond({ ':status': 200 }, { endStream: true });
  });
  const { close, registration } = await registerServer(client, 'cart', server, { drainMs: 0, handleSignals: false, health: '/health' });
  expect(server.listenerCount('request')).toBe(0);
  await eventually('it is up', () => registration.state === 'up');
  const session = http2.connect(`http://127.0.0.1:${portOf(server)}`);
  const events = session.request({ accept: 'text/event-stream' }).on('error', () => undefined);
  await once(server, 'stream');
  const body = session.request().setEncoding('utf8').toArray();
  const [stream] = await once(server, 'stream');
  const closed = close();
  await eventually('it stops listening', () => !server.listening);
  stream.respond();
  stream.end('late');
  await closed;
  expect(await body).toEqual(['late']);
  await eventually('the EventSource is ended', () => events.closed);
});

test('waits for a request that expects 100 Continue, but not for a long poll of socket.io', async () => {
  const { server, origin, close } = await serve(() => undefined, { shutdownTimeoutMs: 3_600_000 });
  const poll = fetch(`${origin}/socket.io/?EIO=4&transport=polling&sid=1`).catch(() => 'cut');
  await once(server, 'request');
  const socket = dial(portOf(server), '127.0.0.1').setEncoding('utf8');
  socket.write('PUT / HTTP/1.1\r\nhost: cart\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\n');
  const [, response] = await once(server, 'checkContinue');
  const closed = close();
  await eventually('it stops listening', () => !server.listening);
  response.end('late');
  expect((await socket.toArray()).join('')).toContain('late');
  await within('the shutdown', closed);
  expect(await poll).toBe('cut');
});
