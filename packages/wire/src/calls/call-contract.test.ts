import { createServer, type Server, type Socket } from 'node:net';
import { afterEach, describe, expect, test } from 'vitest';
import { grpcTransport } from '../grpc-client.ts';
import { type GrpcServer, grpcServer } from '../grpc-server.ts';
import { http2Transport } from '../http2/client.ts';
import { http2Server } from '../http2/server.ts';
import { systemRuntime } from '../runtime/system-runtime.ts';
import type { CallContext, CallEnd, Connection, Route, ServerStream, StreamReceiver } from './call.ts';
import { loopback } from './loopback.ts';
import { MessageParts } from './message-parts.ts';

/** The same tests for every transport. */

const runtime = systemRuntime();
const text = (bytes: Uint8Array | undefined): string => Buffer.from(bytes ?? []).toString();
const bytes = (content: string): Uint8Array => new Uint8Array(Buffer.from(content));
const unary = (handle: Extract<Route, { kind: 'unary' }>['handle']): Route => ({ kind: 'unary', handle });
const stream = (handle: (stream: ServerStream) => void): Route => ({ kind: 'stream', handle });

interface Rig {
  readonly connection: Connection;
  /** Simulates a power failure of the server: nothing in transit arrives. */
  cut(): void;
  closeServer(graceMs: number): Promise<void>;
  dispose(): Promise<void>;
}

type MakeRig = (routes: ReadonlyMap<string, Route>) => Promise<Rig>;

const loopbackRig: MakeRig = async (routes) => {
  const net = loopback({ runtime });
  const server = net.serve('peer', routes);
  const connection = net.transport('peer');
  return {
    connection,
    cut: () => server.cut(),
    closeServer: (graceMs) => server.close(graceMs, 'server stopped'),
    async dispose() {
      connection.close();
      await server.close(0, 'server stopped');
    },
  };
};

/** Connects a client and a server over TCP. */
const socketRig =
  (transport: typeof grpcTransport, serve: typeof grpcServer): MakeRig =>
  async (routes) => {
    const server: GrpcServer = serve({ runtime, routes, maxReceiveBytes: 2 * 1024 * 1024 });
    const sockets = new Set<Socket>();
    const listener: Server = createServer((socket) => {
      sockets.add(socket);
      socket.on('error', () => socket.destroy());
      server.accept(socket);
    });
    await new Promise<void>((resolve) => listener.listen(0, '127.0.0.1', resolve));
    const address = listener.address();
    if (address === null || typeof address === 'string') throw new Error('no port');
    const connection = transport({ runtime })(`127.0.0.1:${address.port}`);
    return {
      connection,
      cut: () => sockets.forEach((socket) => void socket.resetAndDestroy()),
      async closeServer(graceMs) {
        listener.close();
        await server.close(graceMs, 'server stopped');
      },
      async dispose() {
        connection.close();
        listener.close();
        await server.close(0, 'server stopped');
      },
    };
  };

const open: Rig[] = [];
afterEach(async () => {
  for (const rig of open.splice(0)) await rig.dispose();
});

interface Answer {
  readonly end: CallEnd;
  readonly response: Uint8Array | undefined;
}

function call(connection: Connection, path: string, request: string, options: Parameters<Connection['unary']>[2] = {}): Promise<Answer> {
  return new Promise((resolve) => connection.unary(path, bytes(request), options, (end, response) => resolve({ end, response })));
}

/** Records everything that a receiver is called with. */
class Recorder implements StreamReceiver {
  readonly messages: string[] = [];
  readonly events: string[] = [];
  readonly ended: Promise<CallEnd>;
  onWake: () => void = () => undefined;
  #end: (end: CallEnd) => void = () => undefined;

  constructor() {
    this.ended = new Promise((resolve) => {
      this.#end = resolve;
    });
  }
  onOpen(): void {
    this.events.push('open');
  }
  onMessage(message: Uint8Array): void {
    this.messages.push(text(message));
    this.events.push('message');
    this.onWake();
  }
  onDrain(): void {
    this.events.push('drain');
    this.onWake();
  }
  onEnd(end: CallEnd): void {
    this.events.push('end');
    this.#end(end);
  }
  async count(wanted: number): Promise<void> {
    await until(() => this.messages.length >= wanted, `${wanted} messages, has ${this.messages.length}`);
  }
}

async function until(condition: () => boolean, what: string): Promise<void> {
  const deadline = runtime.monotonic() + 10_000;
  while (!condition()) {
    if (runtime.monotonic() > deadline) throw new Error(`timed out waiting for: ${what}`);
    await turn();
  }
}

function turn(): Promise<void> {
  return new Promise((resolve) => runtime.endOfTurn(resolve));
}

function later(milliseconds: number): Promise<void> {
  return new Promise((resolve) => runtime.timer(milliseconds, resolve));
}

describe.each([
  ['loopback', loopbackRig],
  ['grpc-js', socketRig(grpcTransport, grpcServer)],
  ['built-in', socketRig(http2Transport, http2Server)],
  ['built-in client with grpc-js server', socketRig(http2Transport, grpcServer)],
  ['grpc-js client with built-in server', socketRig(grpcTransport, http2Server)],
])('%s', (_name, make) => {
  async function rig(routes: Record<string, Route>): Promise<Rig> {
    const made = await make(new Map(Object.entries(routes)));
    open.push(made);
    return made;
  }

  const echo = unary((request, _call, reply) => reply.send(request));

  test('delivers the response of a unary call, and calls done only after unary has returned', async () => {
    const { connection } = await rig({ '/t.S/Echo': echo });
    let returned = false;
    const answer = await new Promise<Answer>((resolve) => {
      connection.unary('/t.S/Echo', bytes('hello'), {}, (end, response) => {
        expect(returned).toBe(true);
        resolve({ end, response });
      });
      returned = true;
    });
    expect(answer.end.code).toBe(0);
    expect(text(answer.response)).toBe('hello');
    expect(connection.state).toBe('ready');
  });

  test('delivers empty and large messages whole in both directions', async () => {
    const { connection } = await rig({ '/t.S/Echo': echo });
    expect((await call(connection, '/t.S/Echo', '')).response).toHaveLength(0);
    const large = 'x'.repeat(1_500_000);
    expect(text((await call(connection, '/t.S/Echo', large)).response)).toBe(large);
  });

  test.for([{ sizes: [] }, { sizes: [3, 0, 20_000, 1] }, { sizes: [3, 0, 300_000, 16_383, 16_384, 0, 1, 2_000_000, 70] }])(
    'delivers a response in parts of $sizes bytes whole, and frees the large ones',
    async ({ sizes }) => {
      const parts = sizes.map((size, at) => new Uint8Array(size).fill(97 + at));
      const whole = Buffer.concat(parts).toString();
      const { connection } = await rig({ '/t.S/Parts': unary((_request, _call, reply) => reply.send(new MessageParts(parts))) });
      expect(text((await call(connection, '/t.S/Parts', '')).response) === whole).toBe(true);
      expect(parts.map(({ buffer }) => buffer.detached)).toEqual(sizes.map((size) => size >= 16_384));
    },
  );

  test('refuses to read the parts of a response that is sent', async () => {
    const message = new MessageParts([new Uint8Array(20_000)]);
    const { connection } = await rig({ '/t.S/Parts': unary((_request, _call, reply) => reply.send(message)) });
    await call(connection, '/t.S/Parts', '');
    expect(() => message.parts).toThrow('a response was read after its parts were freed');
  });

  test('delivers the code, exact message and trailers of a failed call', async () => {
    const fail = unary((_request, context, reply) => {
      context.setTrailer('conclave-outcome', 'not-applied');
      reply.fail(9, 'etcdserver: 100% wrong, "quoted", ünïcode\nsecond line');
    });
    const { connection } = await rig({ '/t.S/Fail': fail });
    const { end, response } = await call(connection, '/t.S/Fail', '');
    expect(response).toBeUndefined();
    expect(end.code).toBe(9);
    expect(end.message).toBe('etcdserver: 100% wrong, "quoted", ünïcode\nsecond line');
    expect(end.trailer('conclave-outcome')).toBe('not-applied');
    expect(end.trailer('other')).toBeUndefined();
    expect(end.notProcessed).toBe(false);
  });

  test('delivers the status of a message with a lone surrogate', async () => {
    const { connection } = await rig({ '/t.S/Fail': unary((_request, _call, reply) => reply.fail(3, 'bad \ud800 text')) });
    expect((await call(connection, '/t.S/Fail', '')).end.code).toBe(3);
  });

  test('ignores every reply after the first', async () => {
    const twice = unary((request, _call, reply) => {
      reply.send(request);
      reply.fail(13, 'late');
      reply.send(bytes('again'));
    });
    const { connection } = await rig({ '/t.S/Twice': twice });
    const { end, response } = await call(connection, '/t.S/Twice', 'once');
    expect([end.code, text(response)]).toEqual([0, 'once']);
  });

  test('answers an unknown method, service or path with UNIMPLEMENTED and the message of gRPC', async () => {
    const { connection } = await rig({ '/t.S/Echo': echo });
    const texts: Record<string, string> = {
      '/t.S/Nope': 'unknown method Nope for service t.S',
      '/other.S/Echo': 'unknown service other.S',
      '/a/b/c': 'unknown service a/b',
      '/malformed': 'malformed method name: "/malformed"',
    };
    for (const [path, message] of Object.entries(texts)) {
      const { end } = await call(connection, path, '');
      expect([path, end.code, end.message]).toEqual([path, 12, message]);
    }
  });

  test('answers with UNKNOWN and the error message when a handler throws', async () => {
    const thrower = unary(() => {
      throw new Error('broken handler');
    });
    const { connection } = await rig({ '/t.S/Throw': thrower, '/t.S/Echo': echo });
    const { end } = await call(connection, '/t.S/Throw', '');
    expect([end.code, end.message]).toEqual([2, 'broken handler']);
    expect((await call(connection, '/t.S/Echo', 'still')).end.code).toBe(0);
  });

  test('passes metadata and the deadline on the monotonic clock to the handler', async () => {
    let seen: CallContext | undefined;
    let deadline = 0;
    const look = unary((request, context, reply) => {
      seen = context;
      deadline = context.deadline;
      reply.send(request);
    });
    const { connection } = await rig({ '/t.S/Look': look });
    const sentAt = runtime.monotonic();
    const wanted = sentAt + 500_000;
    await call(connection, '/t.S/Look', '', { metadata: { token: 'secret', hasleader: 'true' }, deadline: wanted });
    expect(seen?.metadata('token')).toBe('secret');
    expect(seen?.metadata('hasleader')).toBe('true');
    expect(seen?.metadata('absent')).toBeUndefined();
    expect(seen?.metadata('constructor')).toBeUndefined();
    // The server counts the timeout from the arrival of the call. Transports round it to milliseconds.
    expect(deadline).toBeGreaterThan(wanted - (runtime.monotonic() - sentAt) - 20);
    expect(deadline).toBeLessThan(runtime.monotonic() + 500_020);
    await call(connection, '/t.S/Look', '');
    expect(deadline).toBe(Number.POSITIVE_INFINITY);
    await call(connection, '/t.S/Look', '', { deadline: runtime.monotonic() + 30 * 24 * 3600 * 1000 });
    expect(deadline).toBeGreaterThan(runtime.monotonic() + 20 * 24 * 3600 * 1000);
  });

  test('ends a call with DEADLINE_EXCEEDED at its deadline and notifies the handler', async () => {
    let context: CallContext | undefined;
    const told: string[] = [];
    const hang = unary((_request, given) => {
      context = given;
      given.onCancel(() => told.push('cancel'));
    });
    const { connection } = await rig({ '/t.S/Hang': hang });
    const { end } = await call(connection, '/t.S/Hang', '', { deadline: runtime.monotonic() + 1_000 });
    expect(end.code).toBe(4);
    expect(end.notProcessed).toBe(false);
    await until(() => told.length > 0, 'the handler was notified');
    expect(told).toEqual(['cancel']);
    expect(context?.isCancelled).toBe(true);
    expect(context?.signal.aborted).toBe(true);
  });

  test('ends a call whose deadline has passed without calling a handler', async () => {
    let calls = 0;
    const count = unary((request, _call, reply) => {
      calls++;
      reply.send(request);
    });
    const { connection } = await rig({ '/t.S/Hang': unary(() => undefined), '/t.S/Count': count });
    for (const path of ['/t.S/Hang', '/t.S/Count', '/t.S/Count']) {
      const { end } = await call(connection, path, '', { deadline: runtime.monotonic() - 1_000 });
      expect([end.code, end.notProcessed]).toEqual([4, true]);
      await call(connection, '/t.S/Other', '');
    }
    expect(calls).toBe(0);
  });

  test('ends a cancelled call once with CANCELLED and aborts the signal of its handler', async () => {
    let signal: AbortSignal | undefined;
    const hang = unary((_request, given) => {
      signal = given.signal;
    });
    const { connection } = await rig({ '/t.S/Hang': hang });
    const ends: CallEnd[] = [];
    const pending = connection.unary('/t.S/Hang', bytes(''), {}, (end) => ends.push(end));
    await until(() => signal !== undefined, 'the handler runs');
    pending.cancel();
    pending.cancel();
    expect(ends).toHaveLength(0);
    await until(() => ends.length > 0, 'the call ended');
    pending.cancel();
    await until(() => signal?.aborted === true, 'the signal aborted');
    expect(ends.map((end) => [end.code, end.notProcessed])).toEqual([[1, false]]);
  });

  test('reports a call cancelled before it was sent as not processed, and calls no handler', async () => {
    let calls = 0;
    const { connection } = await rig({
      '/t.S/Count': unary((request, _call, reply) => {
        calls++;
        reply.send(request);
      }),
    });
    const end = await new Promise<CallEnd>((resolve) => connection.unary('/t.S/Count', bytes(''), {}, resolve).cancel());
    expect([end.code, end.notProcessed]).toEqual([1, true]);
    await call(connection, '/t.S/Count', '');
    expect(calls).toBe(1);
    for (let n = 0; n < 20; n++) {
      const before = calls;
      const connected = await new Promise<CallEnd>((resolve) => connection.unary('/t.S/Count', bytes(''), {}, resolve).cancel());
      await call(connection, '/t.S/Other', '');
      expect(connected.code).toBe(1);
      if (connected.notProcessed) expect(calls, 'a call reported as not processed').toBe(before);
    }
  });

  test('does not call onCancel when a call ends by itself', async () => {
    let cancelled = false;
    const { connection } = await rig({
      '/t.S/Echo': unary((request, context, reply) => {
        context.onCancel(() => {
          cancelled = true;
        });
        reply.send(request);
      }),
    });
    await call(connection, '/t.S/Echo', '');
    await later(20);
    expect(cancelled).toBe(false);
  });

  test('delivers stream messages in order in both directions, after the headers, and the half-close', async () => {
    const echoAll = stream((given) => {
      given.onMessage((message) => void given.write(message));
      given.onHalfClose(() => given.end(0, ''));
    });
    const { connection } = await rig({ '/t.S/EchoAll': echoAll });
    const receiver = new Recorder();
    const sent = connection.stream('/t.S/EchoAll', {}, receiver);
    for (let n = 0; n < 500; n++) sent.write(bytes(`message ${n}`));
    sent.halfClose();
    const end = await receiver.ended;
    expect(end.code).toBe(0);
    expect(receiver.messages).toEqual(Array.from({ length: 500 }, (_, n) => `message ${n}`));
    expect(receiver.events[0]).toBe('open');
    expect(receiver.events.at(-1)).toBe('end');
    expect(receiver.events.filter((event) => event === 'end')).toHaveLength(1);
    expect(sent.write(bytes('too late'))).toBe(false);
  });

  test('allows a unary method to be called as a stream', async () => {
    const { connection } = await rig({ '/t.S/Echo': echo });
    const receiver = new Recorder();
    const sent = connection.stream('/t.S/Echo', {}, receiver);
    sent.write(bytes('as a stream'));
    sent.halfClose();
    expect((await receiver.ended).code).toBe(0);
    expect(receiver.messages).toEqual(['as a stream']);
  });

  test('answers a call of a unary method without a message', async () => {
    const { connection } = await rig({ '/t.S/Echo': echo });
    const receiver = new Recorder();
    connection.stream('/t.S/Echo', {}, receiver).halfClose();
    const end = await receiver.ended;
    expect([end.code, end.message]).toEqual([2, 'EOF']);
  });

  test('delivers everything written before the end of a stream', async () => {
    const burst = stream((given) => {
      for (let n = 0; n < 100; n++) given.write(bytes(`${n}`));
      given.end(14, 'etcdserver: server stopped');
      expect(given.write(bytes('after the end'))).toBe(false);
    });
    const { connection } = await rig({ '/t.S/Burst': burst });
    const receiver = new Recorder();
    connection.stream('/t.S/Burst', {}, receiver);
    const end = await receiver.ended;
    expect([end.code, end.message, end.notProcessed]).toEqual([14, 'etcdserver: server stopped', false]);
    expect(receiver.messages).toHaveLength(100);
  });

  test('slows the server down while the client pauses, and loses nothing', async () => {
    const chunk = bytes('x'.repeat(10_000));
    let written = 0;
    let peak = 0;
    const total = 1_000;
    const flood = stream((given) => {
      const pump = (): void => {
        while (written < total) {
          written++;
          const more = given.write(chunk);
          peak = Math.max(peak, given.bufferedBytes);
          if (!more) return;
        }
        given.end(0, '');
      };
      given.onDrain(pump);
      pump();
    });
    const { connection } = await rig({ '/t.S/Flood': flood });
    const receiver = new Recorder();
    const sent = connection.stream('/t.S/Flood', {}, receiver);
    receiver.onWake = () => {
      if (receiver.messages.length === 3) sent.pause();
    };
    await receiver.count(3);
    await later(100);
    const heldAt = receiver.messages.length;
    expect(heldAt).toBeLessThan(10);
    expect(written).toBeLessThan(200);
    sent.resume();
    expect((await receiver.ended).code).toBe(0);
    expect(receiver.messages).toHaveLength(total);
    expect(peak).toBeLessThan(100_000);
  });

  test('delivers all messages before the end when the client pauses in between', async () => {
    const burst = stream((given) => {
      for (let n = 0; n < 20; n++) given.write(bytes(`${n}`));
      given.end(0, '');
    });
    const { connection } = await rig({ '/t.S/Burst': burst, '/t.S/Echo': echo });
    const receiver = new Recorder();
    const sent = connection.stream('/t.S/Burst', {}, receiver);
    receiver.onWake = () => {
      if (receiver.messages.length === 1) sent.pause();
    };
    await receiver.count(1);
    // After this call every message of the stream has arrived.
    expect((await call(connection, '/t.S/Echo', 'x')).end.code).toBe(0);
    expect(receiver.messages).toHaveLength(1);
    sent.resume();
    expect((await receiver.ended).code).toBe(0);
    expect(receiver.messages).toHaveLength(20);
  });

  test('slows the client down while the handler pauses, and calls onDrain when there is room again', async () => {
    let server: ServerStream | undefined;
    let received = 0;
    const slow = stream((given) => {
      server = given;
      given.pause();
      given.onMessage(() => {
        received++;
      });
      given.onHalfClose(() => given.end(0, ''));
    });
    const { connection } = await rig({ '/t.S/Slow': slow });
    const receiver = new Recorder();
    const sent = connection.stream('/t.S/Slow', {}, receiver);
    const chunk = bytes('y'.repeat(10_000));
    let accepted = 0;
    let blocked = false;
    const pump = (): void => {
      blocked = false;
      while (!blocked && accepted < 100) {
        accepted++;
        blocked = !sent.write(chunk);
      }
      if (!blocked) sent.halfClose();
    };
    receiver.onWake = pump;
    pump();
    await until(() => server !== undefined, 'the handler runs');
    await later(100);
    expect(blocked).toBe(true);
    expect(accepted).toBeLessThan(40);
    expect(received).toBeLessThan(3);
    server?.resume();
    await receiver.ended;
    expect(received).toBe(100);
    expect(receiver.events).toContain('drain');
  });

  test('ends a cancelled stream once and stops its handler', async () => {
    let server: ServerStream | undefined;
    let cancels = 0;
    const feed = stream((given) => {
      server = given;
      given.onCancel(() => {
        cancels++;
      });
      given.write(bytes('first'));
    });
    const { connection } = await rig({ '/t.S/Feed': feed });
    const receiver = new Recorder();
    const sent = connection.stream('/t.S/Feed', {}, receiver);
    await receiver.count(1);
    sent.cancel();
    sent.cancel();
    const end = await receiver.ended;
    expect([end.code, end.notProcessed]).toEqual([1, false]);
    await until(() => cancels > 0, 'the handler was notified');
    expect(server?.write(bytes('nobody listens'))).toBe(false);
    await later(20);
    expect(cancels).toBe(1);
    expect(receiver.events.filter((event) => event === 'end')).toHaveLength(1);
  });

  test('ends calls with UNAVAILABLE when the connection breaks, and reconnects only on a new call or connect', async () => {
    let running = 0;
    const hang = unary(() => {
      running++;
    });
    const { connection, cut } = await rig({ '/t.S/Hang': hang, '/t.S/Echo': echo });
    const states: string[] = [];
    connection.onState((state) => states.push(state));
    const receiver = new Recorder();
    const pending = [call(connection, '/t.S/Hang', ''), call(connection, '/t.S/Hang', '')];
    await until(() => running === 2, 'both handlers run');
    connection.stream('/t.S/Hang', {}, receiver).write(bytes(''));
    await until(() => running === 3, 'the stream runs');
    cut();
    for (const { end } of await Promise.all(pending)) expect([end.code, end.notProcessed]).toEqual([14, false]);
    expect((await receiver.ended).code).toBe(14);
    await until(() => connection.state === 'failed', 'failed');
    await later(200);
    expect(states).toEqual(['connecting', 'ready', 'failed']);
    expect((await call(connection, '/t.S/Echo', 'again')).end.code).toBe(0);
    expect(states).toEqual(['connecting', 'ready', 'failed', 'connecting', 'ready']);
  });

  test('connects without a call, and again after a failure', async () => {
    const { connection, cut } = await rig({ '/t.S/Echo': echo });
    expect(connection.state).toBe('idle');
    connection.connect();
    await until(() => connection.state === 'ready', 'ready');
    cut();
    await until(() => connection.state === 'failed', 'failed');
    connection.connect();
    connection.connect();
    await until(() => connection.state === 'ready', 'ready again');
  });

  test('ends every call with UNAVAILABLE on close, and refuses later ones', async () => {
    let running = 0;
    const { connection } = await rig({
      '/t.S/Hang': unary(() => {
        running++;
      }),
    });
    const states: string[] = [];
    const unsubscribe = connection.onState((state) => states.push(state));
    const pending = call(connection, '/t.S/Hang', '');
    await until(() => running === 1, 'the handler runs');
    connection.close();
    connection.close();
    expect(connection.state).toBe('closed');
    expect((await pending).end.code).toBe(14);
    const late = (await call(connection, '/t.S/Hang', '')).end;
    expect([late.code, late.notProcessed]).toEqual([14, true]);
    const receiver = new Recorder();
    connection.stream('/t.S/Hang', {}, receiver).write(bytes(''));
    expect((await receiver.ended).code).toBe(14);
    connection.connect();
    expect(connection.state).toBe('closed');
    expect(states).toEqual(['connecting', 'ready', 'closed']);
    unsubscribe();
    expect(running).toBe(1);
  });

  test('reports from a ping whether the server answers in time', async () => {
    const { connection } = await rig({ '/grpc.health.v1.Health/Check': echo });
    expect(await new Promise((resolve) => connection.ping(2_000, resolve))).toBe(true);
    const without = await rig({ '/t.S/Echo': echo });
    expect(await new Promise((resolve) => without.connection.ping(2_000, resolve))).toBe(true);
    await without.closeServer(0);
    expect(await new Promise((resolve) => without.connection.ping(500, resolve))).toBe(false);
    connection.close();
    expect(await new Promise((resolve) => connection.ping(500, resolve))).toBe(false);
  });

  test('lets unary calls finish and ends streams with the reason when the server closes', async () => {
    let finish: (() => void) | undefined;
    const slow = unary((request, _call, reply) => {
      finish = () => reply.send(request);
    });
    const feed = stream((given) => void given.write(bytes('first')));
    const { connection, closeServer } = await rig({ '/t.S/Slow': slow, '/t.S/Feed': feed });
    const receiver = new Recorder();
    connection.stream('/t.S/Feed', {}, receiver);
    await receiver.count(1);
    const pending = call(connection, '/t.S/Slow', 'finished');
    await until(() => finish !== undefined, 'the handler runs');
    let closed = false;
    const closing = closeServer(10_000).then(() => {
      closed = true;
    });
    const end = await receiver.ended;
    expect([end.code, end.message]).toEqual([14, 'server stopped']);
    await later(30);
    expect(closed).toBe(false);
    finish?.();
    expect(text((await pending).response)).toBe('finished');
    await closing;
    const refused = (await call(connection, '/t.S/Slow', '')).end;
    expect(refused.code).toBe(14);
  });

  test('ends remaining calls after the grace period when the server closes', async () => {
    let running = 0;
    const { connection, closeServer } = await rig({
      '/t.S/Hang': unary(() => {
        running++;
      }),
    });
    const pending = call(connection, '/t.S/Hang', '');
    await until(() => running === 1, 'the handler runs');
    await closeServer(50);
    expect((await pending).end.code).toBe(14);
  });

  test('delivers the original bytes of a small response when the server changes them after sending', async () => {
    const { connection } = await rig({
      '/t.S/Wipe': unary((request, _call, reply) => {
        reply.send(request);
        request.fill(0);
      }),
    });
    const request = bytes('original');
    const response = await new Promise<Uint8Array | undefined>((resolve) =>
      connection.unary('/t.S/Wipe', request, {}, (_end, received) => resolve(received)),
    );
    expect(text(request)).toBe('original');
    expect(text(response)).toBe('original');
  });

  test('completes hundreds of concurrent calls', async () => {
    const { connection } = await rig({ '/t.S/Echo': echo });
    const answers = await Promise.all(Array.from({ length: 300 }, (_, n) => call(connection, '/t.S/Echo', `${n}`)));
    expect(answers.map((answer) => text(answer.response))).toEqual(Array.from({ length: 300 }, (_, n) => `${n}`));
  });
});
