import { describe, expect, test, vi } from 'vitest';
import { HandDrivenRuntime, HandDrivenSocket } from '../../test/hand-driven.ts';
import type { Route } from '../calls/call.ts';
import { healthCheckPath } from '../calls/grpc.ts';
import { MessageParts } from '../calls/message-parts.ts';
import * as dialling from '../network/dial.ts';
import { http2Transport } from './client.ts';
import { Flag, FrameType, frameHeaderLength, preface, Setting } from './frames.ts';
import { http2Server } from './server.ts';

const stepMs = 10;
const large = new Uint8Array(200_000);
const small = new Uint8Array(10);
const renewalPath = '/etcdserverpb.Lease/LeaseKeepAlive';
const routes = new Map<string, Route>([
  ['/t.S/get', { kind: 'unary', handle: (_request, _call, reply) => reply.send(large) }],
  ['/t.S/list', { kind: 'unary', handle: (_request, _call, reply) => reply.send(new Uint8Array(20_000_000)) }],
  ['/t.S/txn', { kind: 'unary', handle: (_request, _call, reply) => reply.send(new MessageParts(Array(50_000).fill(small))) }],
  ['/t.S/put', { kind: 'unary', handle: (_request, _call, reply) => reply.send(small) }],
  [healthCheckPath, { kind: 'unary', handle: (_request, _call, reply) => reply.send(small) }],
  [renewalPath, { kind: 'stream', handle: (stream) => stream.onMessage((bytes) => stream.write(bytes)) }],
]);

/** Decides what becomes of a frame that a peer writes: returns its delay in milliseconds, or undefined to drop it. */
type Script = (frame: Buffer, now: number) => number | undefined;

interface Link {
  readonly bytesPerMs: number;
  readonly delayMs: number;
  /** Makes both sides look like another implementation of HTTP/2. */
  readonly isForeign?: boolean;
  /** Creates the script of each side. It applies after the handshake. */
  readonly script?: () => Script;
}

const isAckOf = (type: number, frame: Buffer): boolean => frame[3] === type && frame[4] === Flag.ACK;

function* framesOf(bytes: Buffer): Generator<Buffer> {
  for (let rest = bytes; rest.length > 0;) {
    const length = rest.subarray(0, preface.length).equals(preface) ? preface.length : frameHeaderLength + rest.readUIntBE(0, 3);
    yield rest.subarray(0, length);
    rest = rest.subarray(length);
  }
}

function hidePromise(settings: Buffer): void {
  for (let at = frameHeaderLength; at < settings.length; at += 6)
    if (settings.readUInt16BE(at) === Setting.ACKNOWLEDGES_EACH) settings.writeUInt16BE(0xffff, at);
}

/** Connects a client and a server by a link whose buffers have no limit. */
async function linked(link: Link) {
  const runtime = new HandDrivenRuntime();
  const near = Object.assign(new HandDrivenSocket(), { ref() {}, unref() {} });
  const far = new HandDrivenSocket();
  let isConnected = false;
  const carrier = (from: HandDrivenSocket, to: HandDrivenSocket) => {
    const script = link.script?.();
    let freeAt = 0;
    return (): void => {
      const now = runtime.monotonic();
      for (const frame of framesOf(from.takeWritten())) {
        if (link.isForeign && frame[3] === FrameType.SETTINGS) hidePromise(frame);
        const heldMs = isConnected && script !== undefined ? script(frame, now) : 0;
        if (heldMs === undefined) continue;
        freeAt = Math.max(freeAt, now) + frame.length / link.bytesPerMs;
        runtime.timer(freeAt + link.delayMs + heldMs - now, () => to.arrive(frame));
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
  isConnected = true;
  const transfer = (way: string, count: number, done?: () => void): void => {
    let left = count;
    for (let at = 0; at < count; at++)
      connection.unary(`/t.S/${way}`, way === 'put' ? large : small, {}, ({ code }) => code === 0 && --left === 0 && done?.());
  };
  const echo = (bytes: Uint8Array): number =>
    timeOf((done) => connection.stream(renewalPath, {}, { onMessage: done, onEnd() {} }).write(bytes));
  return { runtime, connection, timeOf, transfer, echo, [Symbol.dispose]: () => connection.close() };
}

/** Answers the marks of one turn with one acknowledgement, as Go's server does. */
function merging(): Script {
  let lastAt = -1;
  return (frame, now) => {
    if (!isAckOf(FrameType.SETTINGS, frame)) return 0;
    if (now === lastAt) return undefined;
    lastAt = now;
    return 0;
  };
}

const scripts: Readonly<Record<string, () => Script>> = {
  merges: merging,
  'briefly delays': () => (frame) => (isAckOf(FrameType.SETTINGS, frame) ? 80 : 0),
  delays: () => (frame) => (isAckOf(FrameType.SETTINGS, frame) ? 300 : 0),
  'long delays': () => (frame) => (isAckOf(FrameType.SETTINGS, frame) ? 3_000 : 0),
  withholds: () => (frame) => (isAckOf(FrameType.SETTINGS, frame) ? undefined : 0),
};
const withholdingPingsToo: Script = (frame) => (isAckOf(FrameType.SETTINGS, frame) || isAckOf(FrameType.PING, frame) ? undefined : 0);

describe.for([
  { name: 'gets from our server', way: 'get', firstFarMs: 800 },
  { name: 'puts to our server', way: 'put', firstFarMs: 800 },
  { name: 'puts to a server that merges acknowledgements', way: 'put', firstFarMs: 1_200, isForeign: true, script: merging },
])('large $name', ({ way, firstFarMs, ...peer }) => {
  test.for([
    { bytesPerMs: 1_000, tinyMs: 600, shortMs: 1_000 },
    { bytesPerMs: 125, tinyMs: 2_400, shortMs: 3_500 },
  ])('let renewals, pings and short messages overtake at $bytesPerMs kB/s', async ({ bytesPerMs, tinyMs, shortMs }) => {
    using link = await linked({ bytesPerMs, delayMs: 5, ...peer });
    const { runtime, connection, timeOf, transfer, echo } = link;
    // Single calls with pauses must not make the link look fast.
    for (let count = 0; count < 5; count++) timeOf((done) => transfer(way, 1, () => runtime.timer(1_000, done)));
    transfer(way, 100);
    for (let count = 0; count < 5; count++) {
      expect(echo(small)).toBeLessThan(tinyMs);
      expect(timeOf((done) => connection.ping(60_000, done))).toBeLessThan(tinyMs);
      expect(echo(new Uint8Array(3_000))).toBeLessThan(shortMs);
    }
  });

  test.for([1_000, 125])('fill a link of %d kB/s, without too many pings', async (bytesPerMs) => {
    using link = await linked({ bytesPerMs, delayMs: 5, ...peer });
    expect(link.timeOf((done) => link.transfer(way, 20, done))).toBeLessThan(4_100_000 / bytesPerMs);
  });

  test('fill the window of a fast link that is far', async () => {
    using link = await linked({ bytesPerMs: 1_000_000, delayMs: 45, ...peer });
    // The window of HTTP/2 allows 20 MB in seven round trips. The first transfer also measures the link.
    expect(link.timeOf((done) => link.transfer(way, 100, done))).toBeLessThanOrEqual(firstFarMs);
    expect(link.timeOf((done) => link.transfer(way, 100, done))).toBeLessThanOrEqual(700);
  });
});

test('the small parts of a response share frames', async () => {
  let frames = 0;
  const counting: Script = (frame) => {
    if (frame[3] === FrameType.DATA) frames++;
    return 0;
  };
  using link = await linked({ bytesPerMs: 1_000_000, delayMs: 1, script: () => counting });
  expect(link.timeOf((done) => link.transfer('txn', 1, done))).toBeLessThan(1_000);
  expect(frames).toBeLessThan(40);
});

describe('one response of 20 MB', () => {
  test('needs few round trips from our server', async () => {
    using link = await linked({ bytesPerMs: 1_000_000, delayMs: 45 });
    // The window of a stream alone would need 80.
    expect(link.timeOf((done) => link.transfer('list', 1, done))).toBeLessThan(1_500);
  });

  test.for([false, true])('lets renewals overtake on a slow link (foreign server: %s)', async (isForeign) => {
    using link = await linked({ bytesPerMs: 1_000, delayMs: 5, isForeign });
    link.transfer('list', 1);
    for (let count = 0; count < 10; count++) expect(link.echo(small)).toBeLessThan(600);
  });
});

describe.for([
  { peer: 'a foreign server', way: 'put', isForeign: true, pauseMs: 10_000 },
  { peer: 'a foreign client', way: 'get', isForeign: true, pauseMs: 0 },
  { peer: 'a server that breaks its promise', way: 'put', isForeign: false, pauseMs: 10_000 },
  { peer: 'a client that breaks its promise', way: 'get', isForeign: false, pauseMs: 10_000 },
])('$peer', ({ way, isForeign, pauseMs }) => {
  const fast = { bytesPerMs: 100_000, delayMs: 1, isForeign };

  test.for(Object.entries(scripts))('stalls no call if it %s acknowledgements', async ([, script]) => {
    using link = await linked({ ...fast, script });
    for (let round = 0; round < 10; round++) expect(link.timeOf((done) => link.transfer(way, 8, done))).toBeLessThan(1_000);
  });

  test(`causes one pause of ${pauseMs} ms if it answers no pings either`, async () => {
    using link = await linked({ ...fast, script: () => withholdingPingsToo });
    expect(link.timeOf((done) => link.transfer(way, 8, done))).toBeLessThan(pauseMs + 500);
    expect(link.timeOf((done) => link.transfer(way, 8, done))).toBeLessThan(100);
  });
});

test('limits the data in transit again after a late acknowledgement', async () => {
  const script: Script = (frame, now) => (isAckOf(FrameType.SETTINGS, frame) && now < 1_000 ? 2_000 : 0);
  using link = await linked({ bytesPerMs: 1_000, delayMs: 5, isForeign: true, script: () => script });
  expect(link.timeOf((done) => link.transfer('put', 5, done))).toBeLessThan(1_200);
  link.timeOf((done) => link.runtime.timer(2_000, done));
  link.transfer('put', 100);
  for (let count = 0; count < 5; count++) expect(link.echo(small)).toBeLessThan(600);
});
