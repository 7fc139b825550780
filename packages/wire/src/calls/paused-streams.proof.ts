import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { chance } from '../../test/chance.ts';
import { grpcTransport } from '../grpc-client.ts';
import { grpcServer } from '../grpc-server.ts';
import { http2Transport } from '../http2/client.ts';
import { http2Server } from '../http2/server.ts';
import { systemRuntime } from '../runtime/system-runtime.ts';
import type { ClientStream, Connection, Route, ServerStream } from './call.ts';

/** No paused stream holds up another, in either direction, and each keeps a bounded amount. `SEEDS` and `SEED` choose the runs. */

const seeds = Number(process.env['SEEDS'] ?? 2);
const firstSeed = Number(process.env['SEED'] ?? 1);

const runtime = systemRuntime();
const kibibyte = 1024;
const hugeBytes = 260 * kibibyte * kibibyte;
const streams = 128;
const largestBytes = 300 * kibibyte;
/** Enough for the paused streams to exceed every limit of a whole connection that is counted in tens of megabytes. */
const bytesPerStep = 300 * kibibyte;
/** The receiver's window, the sender's queue, and a message on each side. */
const inTransitMax = (256 + 64) * kibibyte + 2 * largestBytes + kibibyte;

type End = Pick<ClientStream & ServerStream, 'write' | 'pause' | 'resume'>;

/** A direction of a stream. The sender writes numbered messages as fast as its end accepts them. */
class Flow {
  isPaused = false;
  mostInTransit = 0;
  misplaced = 0;
  readonly #due: number[] = [];
  readonly #sizes: number[] = [];
  #sender: End | undefined;
  #receiver: End | undefined;
  #isFull = false;
  #received = 0;
  #inTransit = 0;

  get isDelivered(): boolean {
    return this.#due.length === 0 && this.#received === this.#sizes.length;
  }

  connect(sender: End, receiver: End): void {
    this.#sender = sender;
    this.#receiver = receiver;
  }

  setPaused(isPaused: boolean): void {
    this.isPaused = isPaused;
    if (isPaused) this.#receiver?.pause();
    else this.#receiver?.resume();
  }

  send(size: number): void {
    this.#due.push(size);
    this.#write();
  }

  onDrain(): void {
    this.#isFull = false;
    this.#write();
  }

  onMessage(bytes: Uint8Array): void {
    const number = this.#received++;
    const mark = bytes.length === 0 ? undefined : number % 256;
    if (bytes.length !== this.#sizes[number] || bytes[0] !== mark || bytes.at(-1) !== mark) this.misplaced++;
    this.#inTransit -= bytes.length;
  }

  #write(): void {
    while (!this.#isFull && this.#due.length > 0) {
      const size = this.#due.shift()!;
      const message = Buffer.alloc(size, this.#sizes.push(size) - 1);
      this.#inTransit += size;
      this.mostInTransit = Math.max(this.mostInTransit, this.#inTransit);
      this.#isFull = this.#sender?.write(message) === false;
    }
  }
}

/** Opens the streams, and returns their flows: to the client at even positions, to the server at odd ones. */
async function open(transport: typeof http2Transport, serve: typeof http2Server): Promise<{ connection: Connection; flows: Flow[] }> {
  const flows = Array.from({ length: 2 * streams }, () => new Flow());
  const clientEnds: ClientStream[] = [];
  let opened = 0;
  const handle = (stream: ServerStream): void => {
    const at = Number(stream.metadata('number'));
    const down = flows[2 * at]!;
    const up = flows[2 * at + 1]!;
    down.connect(stream, clientEnds[at]!);
    up.connect(clientEnds[at]!, stream);
    stream.onMessage((bytes) => up.onMessage(bytes));
    stream.onDrain(() => down.onDrain());
    opened++;
  };
  const routes = new Map<string, Route>([
    ['/t.S/Both', { kind: 'stream', handle }],
    ['/t.S/Huge', { kind: 'unary', handle: (_request, _call, reply) => reply.send(Buffer.alloc(hugeBytes)) }],
    ['/t.S/Drop', { kind: 'unary', handle: (_request, _call, reply) => reply.send(new Uint8Array()) }],
    ['/t.S/Echo', { kind: 'unary', handle: (request, _call, reply) => reply.send(request) }],
  ]);
  const server = serve({ runtime, routes, maxReceiveBytes: largestBytes, pingsApartMs: 0 });
  const listener = createServer({ noDelay: true }, (socket) => server.accept(socket)).listen(0, '127.0.0.1');
  await once(listener, 'listening');
  const connection = transport({ runtime })(`127.0.0.1:${(listener.address() as AddressInfo).port}`);
  onTestFinished(() => {
    connection.close();
    listener.close();
    server.destroy();
  });
  for (let at = 0; at < streams; at++) {
    const receiver = {
      onMessage: (bytes: Uint8Array) => flows[2 * at]!.onMessage(bytes),
      onDrain: () => flows[2 * at + 1]!.onDrain(),
      onEnd() {},
    };
    clientEnds.push(connection.stream('/t.S/Both', { metadata: { number: `${at}` } }, receiver));
  }
  await vi.waitFor(() => expect(opened).toBe(streams), patiently);
  return { connection, flows };
}

const patiently = { timeout: 25_000, interval: 5 };

// The next two tests run with the proofs, because each takes seconds.
test('a response above 256 MiB arrives, and a later call overtakes it', async () => {
  const { connection } = await open(http2Transport, http2Server);
  const ends: (readonly [number, number | undefined])[] = [];
  const ask = (path: string): void =>
    void connection.unary(path, Buffer.from('x'), {}, ({ code }, response) => ends.push([code, response?.length]));
  ask('/t.S/Huge');
  await new Promise((resolve) => connection.ping(patiently.timeout, resolve));
  ask('/t.S/Echo');
  await vi.waitFor(() => expect(ends).toHaveLength(2), patiently);
  expect(ends).toEqual([
    [0, 1],
    [0, hugeBytes],
  ]);
});

test('large requests of more than 256 MiB in all are served, and a later small one overtakes them', async () => {
  const { connection } = await open(http2Transport, http2Server);
  const large = Buffer.alloc(largestBytes);
  const ends: string[] = [];
  const ask = (request: Buffer): void =>
    void connection.unary('/t.S/Drop', request, {}, ({ code }) => ends.push(`${request.length} ${code}`));
  for (let count = 0; count < 1_200; count++) ask(large);
  ask(Buffer.alloc(1));
  await vi.waitFor(() => expect(ends).toHaveLength(1_201), patiently);
  expect(new Set(ends)).toEqual(new Set(['1 0', `${largestBytes} 0`]));
  expect(ends.indexOf('1 0')).toBeLessThan(600);
});

const pairs = [
  ['built-in', 'built-in', http2Transport, http2Server],
  ['built-in', 'grpc-js', http2Transport, grpcServer],
  ['grpc-js', 'built-in', grpcTransport, http2Server],
] as const;

describe.each(pairs)('a %s client of a %s server', (_client, _server, transport, serve) => {
  test.each(Array.from({ length: seeds }, (_, at) => firstSeed + at))(
    'delivers on every stream that is read, while most are paused (seed %i)',
    async (seed) => {
      const random = chance(seed);
      const { connection, flows } = await open(transport, serve);
      const sizeOf = (): number =>
        random(100) === 0 ? random(largestBytes) : [0, random(100), random(20 * kibibyte), random(40 * kibibyte)][random(4)]!;
      const expectProgress = async (): Promise<void> => {
        const stuck = (): number[] => flows.flatMap((flow, at) => (flow.isPaused || flow.isDelivered ? [] : [at]));
        await vi.waitFor(() => expect(stuck()).toEqual([]), patiently);
        const code = await new Promise((resolve) => connection.unary('/t.S/Echo', Buffer.alloc(sizeOf()), {}, (end) => resolve(end.code)));
        expect([code, await new Promise((resolve) => connection.ping(patiently.timeout, resolve))]).toEqual([0, true]);
      };
      for (const flow of flows) flow.setPaused(random(10) > 0);
      for (let step = 0; step < 5; step++) {
        for (const flow of flows) {
          if (random(20) === 0) flow.setPaused(!flow.isPaused);
          // The first step fills every window. Later ones offer a few streams much more than they may keep.
          const bytes = step === 0 ? bytesPerStep : random(100) === 0 ? 3 * inTransitMax : random(2);
          for (let left = bytes; left > 0;) {
            const size = step > 0 && bytes === 1 ? 1 : sizeOf();
            flow.send(size);
            left -= size;
          }
        }
        await expectProgress();
      }
      for (const flow of flows) flow.setPaused(false);
      await expectProgress();
      expect(flows.filter(({ misplaced }) => misplaced > 0)).toHaveLength(0);
      // grpc-js keeps reading from a paused stream until it has about a window of whole messages.
      const slack = transport === http2Transport && serve === http2Server ? 1 : 2;
      expect(Math.max(...flows.map(({ mostInTransit }) => mostInTransit))).toBeLessThanOrEqual(slack * inTransitMax);
    },
  );
});
