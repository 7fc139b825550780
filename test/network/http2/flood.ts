import { type AddressInfo, createServer } from 'node:net';
import { type Route, systemRuntime } from '@conclave/wire';
import { http2Server } from '@conclave/wire/http2-server';
import { Flag, FrameType, frameHeaderLength, Setting } from '../../../packages/wire/src/http2/frames.ts';
import { call, connectFrames, frame, headers, requestFields, settings, uint32 } from '../../../packages/wire/test/frame-peer.ts';

/**
 * Process of limits.proof.ts. Arguments: role, port, seconds. The role `server` starts a server that reports its memory. Any
 * other role is the name of a flood that is sent to the port.
 */

const [role = '', port = '0', seconds = '0'] = process.argv.slice(2);
const runtime = systemRuntime();

function serve(): void {
  const large = Buffer.alloc(1 << 20, 'x');
  const routes = new Map<string, Route>([
    ['/t.S/Echo', { kind: 'unary', handle: (request, _call, reply) => reply.send(request) }],
    ['/t.S/Large', { kind: 'unary', handle: (_request, _call, reply) => reply.send(Buffer.from(large)) }],
    ['/t.S/Hang', { kind: 'unary', handle: () => undefined }],
  ]);
  const server = http2Server({ runtime, routes, maxReceiveBytes: 1 << 20 });
  const listener = createServer({ noDelay: true }, (socket) => server.accept(socket));
  listener.listen(0, '127.0.0.1', () => process.send?.({ port: (listener.address() as AddressInfo).port }));
  process.on('message', () => process.send?.({ bytes: process.memoryUsage().rss }));
}

const reset = (id: number): Buffer => frame(FrameType.RST_STREAM, 0, id, uint32(8));
/** Frames that each flood repeats, and whether its client reads the responses. */
const floods: Readonly<Record<string, { readonly say: (id: number) => Buffer; readonly reads: boolean; readonly atOnce?: number }>> = {
  resets: { say: (id) => Buffer.concat([call(id, '/t.S/Hang'), reset(id)]), reads: true },
  settings: { say: () => settings([Setting.HEADER_TABLE_SIZE, 4_096]), reads: true },
  pings: { say: () => frame(FrameType.PING, 0, 0, Buffer.alloc(8)), reads: true },
  continuation: {
    say: (id) => (id === 1 ? headers(1, requestFields('/t.S/Echo'), 0) : frame(FrameType.CONTINUATION, 0, 1, Buffer.alloc(100))),
    reads: true,
  },
  'long headers': {
    say: (id) => headers(id, [...requestFields('/t.S/Echo'), 'long', 'x'.repeat(16_000)], Flag.END_HEADERS),
    reads: true,
    atOnce: 1,
  },
  'too many streams': { say: (id) => headers(id, requestFields('/t.S/Hang')), reads: true },
  'large answers that nobody reads': { say: (id) => call(id, '/t.S/Large'), reads: false },
  'half of a frame': { say: (id) => (id === 1 ? call(1, '/t.S/Echo').subarray(0, frameHeaderLength + 5) : Buffer.alloc(0)), reads: true },
};

/** Delay before a closed connection is opened again, because this test is not about many new connections. */
const reconnectMs = 100;

const connections = 10;
const betweenMs = 10;

/**
 * Sends a flood over ten connections in turns, at most 20,000 frames and 16 MB per second in total. Reopens connections that the
 * server closes.
 */
async function flood({ say, reads, atOnce = 20 }: (typeof floods)[string]): Promise<void> {
  const end = runtime.monotonic() + Number(seconds) * 1_000;
  const one = async (_: unknown, index: number): Promise<void> => {
    await pause((index * betweenMs) / connections);
    while (runtime.monotonic() < end) {
      const peer = await connectFrames(Number(port));
      peer.socket.removeAllListeners('data');
      if (reads) peer.socket.resume();
      else peer.socket.pause();
      for (let id = 1; !peer.isClosed && runtime.monotonic() < end;) {
        const pieces: Buffer[] = [];
        for (let frames = 0; frames < atOnce; frames++, id += 2) pieces.push(say(id));
        if (peer.socket.writableLength < 1 << 20) peer.send(...pieces);
        await pause(betweenMs);
      }
      peer.socket.destroy();
      await pause(reconnectMs);
    }
  };
  await Promise.all(Array.from({ length: connections }, one));
}

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => runtime.timer(ms, resolve));
}

if (role === 'server') serve();
else await flood(floods[role]!);
