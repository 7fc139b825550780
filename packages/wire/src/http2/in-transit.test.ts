import { expect, test, vi } from 'vitest';
import { HandDrivenRuntime, HandDrivenSocket } from '../../test/hand-driven.ts';
import type { Route } from '../call.ts';
import * as dialling from '../dial.ts';
import { healthCheckPath } from '../grpc.ts';
import { http2Transport } from './client.ts';
import { http2Server } from './server.ts';

const stepMs = 10;
const large = new Uint8Array(200_000);
const small = new Uint8Array(10);
const renewalPath = '/etcdserverpb.Lease/LeaseKeepAlive';
const routes = new Map<string, Route>([
  ['/t.S/get', { kind: 'unary', handle: (_request, _call, reply) => reply.send(large) }],
  ['/t.S/put', { kind: 'unary', handle: (_request, _call, reply) => reply.send(small) }],
  [healthCheckPath, { kind: 'unary', handle: (_request, _call, reply) => reply.send(small) }],
  [renewalPath, { kind: 'stream', handle: (stream) => stream.onMessage((bytes) => stream.write(bytes)) }],
]);

/** Connects a client and a server by a link whose buffers have no limit. */
async function linked(link: { readonly bytesPerMs: number; readonly delayMs: number }) {
  const runtime = new HandDrivenRuntime();
  const near = Object.assign(new HandDrivenSocket(), { ref() {}, unref() {} });
  const far = new HandDrivenSocket();
  const carrier = (from: HandDrivenSocket, to: HandDrivenSocket) => {
    let freeAt = 0;
    return (): void => {
      const bytes = from.takeWritten();
      for (let at = 0; at < bytes.length; at += 16_384) {
        const packet = bytes.subarray(at, at + 16_384);
        freeAt = Math.max(freeAt, runtime.monotonic()) + packet.length / link.bytesPerMs;
        runtime.timer(freeAt + link.delayMs - runtime.monotonic(), () => to.arrive(packet));
      }
    };
  };
  const carriers = [carrier(near, far), carrier(far, near)];
  /** Returns the time until the work calls back. */
  const timeOf = (work: (done: () => void) => unknown): number => {
    const from = runtime.monotonic();
    let isDone = false;
    work(() => {
      isDone = true;
    });
    while (!isDone && runtime.monotonic() - from < 60_000) {
      runtime.settle();
      for (const carry of carriers) carry();
      runtime.pass(stepMs);
    }
    return runtime.monotonic() - from;
  };
  using _dial = vi.spyOn(dialling, 'dial').mockResolvedValue(near as never);
  http2Server({ runtime, routes, maxReceiveBytes: 1 << 20 }).accept(far.duplex);
  const connection = http2Transport({ runtime })('server:1');
  connection.connect();
  await new Promise(setImmediate);
  timeOf((done) => connection.ping(60_000, done));
  const transfer = (way: string, count: number, done?: () => void): void => {
    let left = count;
    for (let at = 0; at < count; at++)
      connection.unary(`/t.S/${way}`, way === 'put' ? large : small, {}, ({ code }) => code === 0 && --left === 0 && done?.());
  };
  return { runtime, connection, timeOf, transfer, near, far };
}

test.for(['get', 'put'])('renewals, pings and short messages overtake 100 large calls of %s at 8 Mbit/s', async (way) => {
  const { runtime, connection, timeOf, transfer } = await linked({ bytesPerMs: 1_000, delayMs: 5 });
  const echo = (bytes: Uint8Array): number =>
    timeOf((done) => connection.stream(renewalPath, {}, { onMessage: done, onEnd() {} }).write(bytes));
  // Single calls with pauses must not make the link look fast.
  for (let count = 0; count < 5; count++) timeOf((done) => transfer(way, 1, () => runtime.timer(1_000, done)));
  transfer(way, 100);
  for (let count = 0; count < 5; count++) {
    expect(echo(small)).toBeLessThan(600);
    expect(timeOf((done) => connection.ping(60_000, done))).toBeLessThan(600);
    expect(echo(new Uint8Array(3_000))).toBeLessThan(1_000);
  }
  connection.close();
});

test.for(['get', 'put'])('large calls of %s fill a slow link', async (way) => {
  const { connection, timeOf, transfer } = await linked({ bytesPerMs: 1_000, delayMs: 5 });
  expect(timeOf((done) => transfer(way, 20, done))).toBeLessThan(4_100);
  connection.close();
});

test.for(['get', 'put'])('large calls of %s fill the window of a fast link that is far', async (way) => {
  const { connection, timeOf, transfer } = await linked({ bytesPerMs: 1_000_000, delayMs: 45 });
  // The window of HTTP/2 allows 20 MB in seven round trips. The first transfer also measures the link.
  expect(timeOf((done) => transfer(way, 100, done))).toBeLessThanOrEqual(800);
  expect(timeOf((done) => transfer(way, 100, done))).toBeLessThanOrEqual(700);
  connection.close();
});

test.for([
  { peer: 'nginx, with the largest window,', window: '7fffffff', isPaced: false },
  { peer: 'a peer with a smaller window', window: '01000000', isPaced: true },
])('$peer has to acknowledge large responses: $isPaced', async ({ window, isPaced }) => {
  const { runtime, connection, transfer, near, far } = await linked({ bytesPerMs: 1_000, delayMs: 5 });
  // A SETTINGS frame with INITIAL_WINDOW_SIZE.
  far.arrive(Buffer.from(`0000060400000000000004${window}`, 'hex'));
  transfer('get', 4);
  runtime.settle();
  far.arrive(near.takeWritten());
  runtime.settle();
  expect(far.takeWritten().length < 4 * large.length).toBe(isPaced);
  connection.close();
});
