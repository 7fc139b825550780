import { spawnSync } from 'node:child_process';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { systemHas } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { connectionsMaxOf, processLimits } from './connection-limit.ts';
import { Listener, type ListenerOptions } from './listener.ts';
import { parseListenUrl } from './listener-url.ts';

const runtime = systemRuntime();
const preface = 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n';
const open: Listener[] = [];
const sockets: Socket[] = [];
let spoken: { speaker: string; text: string }[] = [];
let folder: string;

beforeEach(() => {
  spoken = [];
  folder = mkdtempSync(join(tmpdir(), 'listener-'));
});
afterEach(async () => {
  for (const socket of sockets.splice(0)) socket.destroy();
  for (const listener of open.splice(0)) await listener.close();
  rmSync(folder, { recursive: true });
});

/** Records the data of its connections. */
function speaker(name: string): { accept(socket: Socket): void } {
  return {
    accept(socket) {
      sockets.push(socket);
      const entry = { speaker: name, text: '' };
      spoken.push(entry);
      socket.on('data', (data) => {
        entry.text += data.toString();
      });
    },
  };
}

async function listen(urls: readonly string[], options: Partial<ListenerOptions> = {}): Promise<Listener> {
  const listener = await Listener.open({
    runtime,
    urls: urls.map(parseListenUrl),
    http2: speaker('http2'),
    http1: speaker('http1'),
    ...options,
  });
  open.push(listener);
  return listener;
}

async function dial(listener: Listener): Promise<Socket> {
  const socket = connect({ port: listener.addresses[0]?.port ?? 0, host: '127.0.0.1' });
  sockets.push(socket);
  socket.on('error', () => undefined);
  await new Promise((resolve) => socket.once('connect', resolve));
  return socket;
}

async function until(condition: () => boolean): Promise<void> {
  const deadline = runtime.monotonic() + 5000;
  while (!condition()) {
    if (runtime.monotonic() > deadline) throw new Error('never came true');
    await new Promise<void>((resolve) => runtime.timer(2, resolve));
  }
}

test('chooses the protocol by the first bytes of a connection, and passes them on', async () => {
  const listener = await listen(['http://127.0.0.1:0']);
  (await dial(listener)).write(`${preface}rest`);
  await until(() => spoken[0]?.text === `${preface}rest`);
  (await dial(listener)).write('GET /health HTTP/1.1\r\n\r\n');
  await until(() => spoken[1]?.text === 'GET /health HTTP/1.1\r\n\r\n');
  (await dial(listener)).write('P');
  (await dial(listener)).write(Buffer.from([0x16, 3, 1]));
  await until(() => spoken.length === 3);
  expect(spoken.map((entry) => entry.speaker)).toEqual(['http2', 'http1', 'http1']);
});

test('recognizes an HTTP/2 preface that arrives byte by byte', async () => {
  const listener = await listen(['http://127.0.0.1:0']);
  const socket = await dial(listener);
  socket.setNoDelay(true);
  for (const byte of preface) {
    socket.write(byte);
    await new Promise<void>((resolve) => runtime.timer(1, resolve));
  }
  await until(() => spoken[0]?.text === preface);
  expect(spoken[0]?.speaker).toBe('http2');
});

test('closes connections that send nothing or half a preface', async () => {
  const listener = await listen(['http://127.0.0.1:0'], { firstBytesMs: 50 });
  const silent = await dial(listener);
  const half = await dial(listener);
  half.write('PRI * HT');
  await Promise.all([silent, half].map((socket) => new Promise((resolve) => socket.once('close', resolve))));
  expect(spoken).toEqual([]);
});

test('survives connections that are reset or ended before they send anything', async () => {
  const listener = await listen(['http://127.0.0.1:0']);
  (await dial(listener)).resetAndDestroy();
  (await dial(listener)).end();
  (await dial(listener)).write('GET');
  await until(() => spoken.length === 1);
});

test('reports the port in use for port 0, and listens at both loopback addresses for localhost', async () => {
  const listener = await listen(['http://localhost:0']);
  const ports = listener.addresses.map((address) => address.port);
  expect(new Set(ports).size).toBe(1);
  expect(listener.addresses[0]?.address).toBe(`127.0.0.1:${ports[0]}`);
  if (listener.addresses.length > 1) expect(listener.addresses[1]?.address).toBe(`[::1]:${ports[0]}`);
});

test.runIf(systemHas('posix'))('rejects an address in use and releases the addresses bound before', async () => {
  const first = await listen(['http://127.0.0.1:0']);
  const taken = first.addresses[0]?.port ?? 0;
  const path = join(folder, 'a.sock');
  await expect(listen([`unix://${path}`, `http://127.0.0.1:${taken}`])).rejects.toMatchObject({ code: 'EADDRINUSE' });
  expect(existsSync(path)).toBe(false);
});

test.runIf(systemHas('posix'))('replaces a stale socket file, but not one in use, and removes its own when it closes', async () => {
  const path = join(folder, 'b.sock');
  const url = `unix://${path}`;
  const first = await listen([url]);
  expect(first.addresses).toEqual([{ address: `unix:${path}`, port: undefined }]);
  await expect(listen([url])).rejects.toMatchObject({ code: 'EADDRINUSE' });
  await first.close();
  expect(existsSync(path)).toBe(false);

  leaveStaleSocket(path);
  expect(existsSync(path)).toBe(true);
  await listen([url]);
  const socket = connect({ path });
  sockets.push(socket);
  socket.write('GET');
  await until(() => spoken.length === 1);
});

test.runIf(systemHas('posix'))('never removes a file that is not a socket', async () => {
  const path = join(folder, 'precious');
  writeFileSync(path, 'data');
  await expect(listen([`unix://${path}`])).rejects.toThrow();
  expect(existsSync(path)).toBe(true);
});

/** Creates a socket file that no process listens at, as a killed process leaves it. */
function leaveStaleSocket(path: string): void {
  const script = `require('node:net').createServer().listen(${JSON.stringify(path)}, () => process.kill(process.pid, 'SIGKILL'))`;
  spawnSync(process.execPath, ['-e', script]);
}

test('parses the listen URLs of etcd', () => {
  expect(parseListenUrl('https://[::1]:2379')).toEqual({ kind: 'tcp', host: '::1', port: 2379, security: 'tls' });
  expect(parseListenUrl('http://localhost:0')).toEqual({ kind: 'tcp', host: 'localhost', port: 0, security: 'plain' });
  expect(parseListenUrl('unix:///run/c.sock')).toEqual({ kind: 'unix', path: '/run/c.sock', security: 'plain' });
  expect(parseListenUrl('unix:/run/c.sock')).toEqual({ kind: 'unix', path: '/run/c.sock', security: 'plain' });
  expect(parseListenUrl('unixs://c.sock')).toEqual({ kind: 'unix', path: 'c.sock', security: 'tls' });
});

test.runIf(systemHas('posix'))(
  'closes connections above the limit, which counts all addresses, and accepts new ones once others are closed',
  async () => {
    const listener = await listen(['http://127.0.0.1:0', `unix://${join(folder, 'socket')}`], { connectionsMax: 2 });
    const first = await dial(listener);
    const second = connect({ path: join(folder, 'socket') });
    sockets.push(second);
    for (const socket of [first, second]) socket.write('GET / HTTP/1.1\r\n');
    await until(() => spoken.length === 2);
    const third = await dial(listener);
    await new Promise((resolve) => third.once('close', resolve));
    first.destroy();
    await until(() => sockets.some((socket) => socket !== first && socket.destroyed && socket !== third));
    (await dial(listener)).write('GET / HTTP/1.1\r\n');
    await until(() => spoken.length === 3);
  },
);

test('reserves 150 file descriptors for the member, or half of them if there are few', () => {
  const limits = (open: string): string =>
    `Max processes 1 1 processes\nMax open files            ${open}                 4096     files\n`;
  expect([limits('1024'), limits('250'), limits('unlimited'), undefined].map(connectionsMaxOf)).toEqual([874, 125, Infinity, Infinity]);
  if (systemHas('linux')) expect(connectionsMaxOf(processLimits())).toBeLessThan(Infinity);
});
