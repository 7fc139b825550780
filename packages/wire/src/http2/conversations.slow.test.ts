import { type AddressInfo, createServer } from 'node:net';
import { describe, expect, test } from 'vitest';
import { chance } from '../../test/chance.ts';
import { call, data, FrameLog, FramePeer, frame, headers, message, requestFields, settings, uint32 } from '../../test/frame-peer.ts';
import { HandDrivenRuntime, HandDrivenSocket } from '../../test/hand-driven.ts';
import type { Route } from '../calls/call.ts';
import type { GrpcServer } from '../calls/grpc.ts';
import { systemRuntime } from '../runtime/system-runtime.ts';
import { http2Transport } from './client.ts';
import { Flag, FrameType, frameHeaderLength, preface, Setting } from './frames.ts';
import { HpackEncoder } from './hpack.ts';
import { http2Server } from './server.ts';

/**
 * Replays whole conversations: split at any point they must get the same responses, and with errors they must not affect
 * other connections. `SEEDS` sets how many have errors, and `SEED` the first one.
 */

const seeds = Number(process.env['SEEDS'] ?? 400);
const clientSeeds = Math.ceil(seeds / 4);
const firstSeed = Number(process.env['SEED'] ?? 1);

const { END_HEADERS, END_STREAM, PADDED } = Flag;
const { HEADERS, DATA, CONTINUATION, PING, PRIORITY, RST_STREAM, SETTINGS, WINDOW_UPDATE } = FrameType;

/**
 * Frames that can be repeated on a connection, with indexed headers, split header blocks, padding, long messages and
 * trailers.
 */
function conversation(largeBytes: number): Buffer[] {
  const encoder = new HpackEncoder();
  const begin = (id: number, path: string, ...more: readonly string[]): Buffer => {
    const fields = [...requestFields(path), 'token', 'a secret', ...more];
    return frame(HEADERS, END_HEADERS, id, encoder.encode(fields));
  };
  const frames = [
    settings([Setting.ENABLE_PUSH, 0], [Setting.INITIAL_WINDOW_SIZE, 1 << 20]),
    frame(WINDOW_UPDATE, 0, 0, uint32(largeBytes + 1_000)),
    begin(1, '/t.S/Echo'),
    data(1, message('first'), END_STREAM),
    frame(PING, 0, 0, '12345678'),
    begin(3, '/t.S/Both', 'grpc-accept-encoding', 'gzip'),
    data(3, Buffer.concat([message('one'), message(''), message('two').subarray(0, 6)])),
    begin(5, '/t.S/Echo'),
    data(3, message('two').subarray(6)),
    frame(PRIORITY, 0, 5, Buffer.alloc(5)),
    frame(DATA, PADDED, 5, Buffer.concat([Buffer.from([9]), message('padded'), Buffer.alloc(9)])),
  ];
  const block = encoder.encode([...requestFields('/t.S/Echo'), 'long', 'x'.repeat(100)]);
  frames.push(
    frame(HEADERS, 0, 7, block.subarray(0, 5)),
    frame(CONTINUATION, 0, 7, block.subarray(5, 30)),
    frame(CONTINUATION, END_HEADERS, 7, block.subarray(30)),
  );
  const large = message(Buffer.alloc(largeBytes, 'large'));
  const third = Math.ceil(large.length / 3);
  frames.push(data(7, large.subarray(0, third)), data(7, large.subarray(third, third * 2)), data(7, large.subarray(third * 2), END_STREAM));
  frames.push(
    headers(5, ['checksum', 'none'], END_HEADERS | END_STREAM),
    begin(9, '/t.S/Hang'),
    data(9, message('given up')),
    frame(RST_STREAM, 0, 9, uint32(8)),
    begin(11, '/t.S/Nobody'),
    data(11, message(''), END_STREAM),
    data(3, '', END_STREAM),
  );
  return frames;
}

const streamsUsed = 12;

/** Returns the same frames for later streams. */
function moveOn(frames: Buffer, streams: number): Buffer {
  const moved = Buffer.from(frames);
  for (let at = 0; at < moved.length; at += frameHeaderLength + moved.readUIntBE(at, 3)) {
    const id = moved.readUInt32BE(at + 5);
    if (id > 0) moved.writeUInt32BE(id + streams, at + 5);
  }
  return moved;
}

/** Removes WINDOW_UPDATE frames of the connection, whose timing depends on all earlier traffic. */
function withoutRenewals(frames: Buffer): Buffer {
  const others: Buffer[] = [];
  for (let at = 0; at < frames.length;) {
    const end = at + frameHeaderLength + frames.readUIntBE(at, 3);
    if (frames[at + 3] !== WINDOW_UPDATE || frames.readUInt32BE(at + 5) !== 0) others.push(frames.subarray(at, end));
    at = end;
  }
  return Buffer.concat(others);
}

const routes = new Map<string, Route>([
  ['/t.S/Echo', { kind: 'unary', handle: (request, _call, reply) => reply.send(request) }],
  ['/t.S/Hang', { kind: 'unary', handle: () => undefined }],
  [
    '/t.S/Both',
    {
      kind: 'stream',
      handle(stream) {
        stream.onMessage((bytes) => stream.write(bytes));
        stream.onHalfClose(() => stream.end(0, ''));
      },
    },
  ],
]);

interface Rig {
  readonly runtime: HandDrivenRuntime;
  readonly server: GrpcServer;
  connect(): HandDrivenSocket;
}

function rig(): Rig {
  const runtime = new HandDrivenRuntime();
  const server = http2Server({ runtime, routes, maxReceiveBytes: 1 << 20 });
  return {
    runtime,
    server,
    connect() {
      const socket = new HandDrivenSocket();
      server.accept(socket.duplex);
      runtime.settle();
      return socket;
    },
  };
}

/** Responses of the server to a conversation that started after `streams`. */
function answersIn(log: FrameLog, streams = 0): unknown {
  const pongs = log.frames.filter(({ type }) => type === PING).map(({ payload }) => payload.toString());
  const streamsHeard = [1, 3, 5, 7, 9, 11].map((id) => {
    const { fields, body, isEnded, reset = 0 } = log.heard(id + streams);
    // Whether the server resets with NO_ERROR depends on how much it has read when it responds.
    return { fields, body: body.toString('latin1'), isEnded, reset };
  });
  return [log.goaways, pongs.length > 0, streamsHeard];
}

describe('a split conversation', () => {
  interface Begun {
    readonly runtime: HandDrivenRuntime;
    readonly socket: HandDrivenSocket;
    readonly log: FrameLog;
  }

  /** Starts a connection and plays the conversation once. */
  function begin(whole: Buffer): Begun {
    const { runtime, connect } = rig();
    const socket = connect();
    socket.arrive(preface);
    socket.arrive(whole);
    runtime.settle();
    const log = new FrameLog();
    log.take(socket.takeWritten());
    return { runtime, socket, log };
  }

  const largeBytes = 40_000;
  const whole = Buffer.concat(conversation(largeBytes));

  test('gets the expected responses', () => {
    const { log } = begin(whole);
    expect(log.goaways).toEqual([]);
    const ends = [1, 3, 5, 7, 11].map((id) => [log.heard(id).fields['grpc-status'], log.heard(id).body.length, log.heard(id).isEnded]);
    expect(ends).toEqual([
      ['0', message('first').length, true],
      ['0', message('one').length + message('').length + message('two').length, true],
      ['0', message('padded').length, true],
      ['0', message('').length + largeBytes, true],
      ['12', 0, true],
    ]);
  });

  test('gets the same bytes wherever it is split in two', () => {
    const short = Buffer.concat(conversation(2_000));
    const { runtime, socket, log } = begin(short);
    let expected: Buffer | undefined;
    for (let at = short.length; at > 0; at--) {
      const streams = (short.length - at + 1) * streamsUsed;
      const again = moveOn(short, streams);
      socket.arrive(again.subarray(0, at));
      if (at < short.length) socket.arrive(again.subarray(at));
      runtime.settle();
      const said = socket.takeWritten();
      const answer = moveOn(withoutRenewals(said), -streams);
      expected ??= answer;
      if (answer.equals(expected)) continue;
      log.take(said);
      expect([at, answersIn(log, streams)]).toEqual([at, answersIn(begin(short).log)]);
      expect(answer).toEqual(expected);
    }
    expect(expected?.length).toBeGreaterThan(2_000);
  });

  test.each([1, 2, 3, 7, 9, 1_000])('gets the same responses in pieces of %i bytes, each in a separate turn', (size) => {
    const { runtime, socket, log } = begin(whole);
    const first = answersIn(log);
    const again = moveOn(whole, streamsUsed);
    for (let at = 0; at < again.length; at += size) {
      socket.arrive(again.subarray(at, at + size));
      runtime.settle();
    }
    log.take(socket.takeWritten());
    expect(answersIn(log, streamsUsed)).toEqual(first);
  });

  test('gets the same responses when the whole connection arrives in single bytes', () => {
    const { runtime, connect } = rig();
    const socket = connect();
    for (const byte of Buffer.concat([preface, whole])) socket.arrive(Buffer.from([byte]));
    runtime.settle();
    const log = new FrameLog();
    log.take(socket.takeWritten());
    expect(answersIn(log)).toEqual(answersIn(begin(whole).log));
  });
});

/** Corrupts some frames of a conversation. */
function corrupt(frames: readonly Buffer[], random: (below: number) => number): Buffer[] {
  const corrupted: Buffer[] = frames.map((one) => Buffer.from(one));
  for (let times = 1 + random(4); times > 0; times--) {
    const at = random(corrupted.length);
    const one = corrupted[at]!;
    const other = corrupted[random(corrupted.length)]!;
    const header = Math.min(frameHeaderLength, one.length - 1);
    const byte = (place: number, value: number): void => {
      if (place < one.length) one[place] = value;
    };
    const changes: (() => void)[] = [
      () => byte(random(one.length), random(256)),
      () => byte(header + random(one.length - header), random(256)),
      () => byte(3, random(12)),
      () => byte(4, random(256)),
      () => byte(8, random(16)),
      () => byte(2, one.length - frameHeaderLength + random(5) - 2),
      () => byte(1, random(80)),
      () => void corrupted.splice(at, 1),
      () => void corrupted.splice(at, 0, other),
      () => void corrupted.splice(at, 1, one.subarray(0, 1 + random(one.length))),
      () => void corrupted.splice(at, 0, frame(random(11), random(256), random(13), Buffer.alloc(random(40), random(256)))),
      () => void one.fill(random(2) === 0 ? 0 : 0xff, header + random(one.length - header)),
    ];
    changes[random(changes.length)]!();
  }
  return corrupted;
}

function cut(bytes: Buffer, random: (below: number) => number): Buffer[] {
  const pieces: Buffer[] = [];
  for (let at = 0; at < bytes.length;) {
    const size = random(3) === 0 ? 1 + random(20) : 1 + random(5_000);
    pieces.push(bytes.subarray(at, at + size));
    at += size;
  }
  return pieces;
}

describe('a corrupted conversation', () => {
  test(`does not affect other connections of a server (${seeds} seeds)`, () => {
    const { runtime, connect } = rig();
    const good = connect();
    good.arrive(Buffer.concat([preface, settings()]));
    runtime.settle();
    const log = new FrameLog();
    const frames = conversation(3_000);
    const conversationBytes = Buffer.concat(frames).length;
    for (let seed = firstSeed; seed < firstSeed + seeds; seed++) {
      const random = chance(seed);
      const socket = connect();
      try {
        for (const piece of cut(Buffer.concat([preface, ...corrupt(frames, random)]), random)) {
          socket.arrive(piece);
          if (random(2) === 0) runtime.settle();
        }
        runtime.settle();
      } catch (error) {
        throw new Error(`SEED=${seed} SEEDS=1: thrown at the server`, { cause: error });
      }
      const said = socket.takeWritten();
      expect(said.length, `SEED=${seed}: bytes said`).toBeLessThan(conversationBytes * 4);
      socket.destroy();
      const id = (seed - firstSeed) * 2 + 1;
      good.arrive(Buffer.concat([frame(WINDOW_UPDATE, 0, 0, uint32(message('good').length)), call(id, '/t.S/Echo', 'good')]));
      runtime.settle();
      log.frames.length = 0;
      log.take(good.takeWritten());
      const { fields, body } = log.heard(id);
      expect([fields['grpc-status'], body.toString()], `SEED=${seed}: a call on another connection`).toEqual([
        '0',
        message('good').toString(),
      ]);
    }
  });

  test(`ends every call of a client once (${clientSeeds} seeds)`, async () => {
    const runtime = systemRuntime();
    let seed = firstSeed;
    const listener = createServer((socket) => {
      const peer = new FramePeer(socket, preface.length);
      peer.send(settings());
      const random = chance(seed);
      const pieces = cut(Buffer.concat(corrupt(answers(), random)), random);
      void peer
        .until(() => peer.isClosed || peer.heard(7).isEnded, 'four calls')
        .then(() => {
          for (const piece of pieces) peer.send(piece);
          socket.end();
        });
    });
    await new Promise<void>((resolve) => listener.listen(0, '127.0.0.1', resolve));
    const address = `127.0.0.1:${(listener.address() as AddressInfo).port}`;
    for (; seed < firstSeed + clientSeeds; seed++) {
      const connection = http2Transport({ runtime, maxMessageBytes: 1 << 20 })(address);
      const ends = [0, 0, 0, 0];
      await new Promise<void>((resolve) => {
        const onEnd = (call: number): void => {
          ends[call]!++;
          if (ends.every((times) => times > 0)) resolve();
        };
        for (const call of [0, 1, 2]) connection.unary('/t.S/Echo', Buffer.from('x'), {}, () => onEnd(call));
        connection.stream('/t.S/Both', {}, { onMessage: () => undefined, onEnd: () => onEnd(3) }).halfClose();
      });
      connection.close();
      await new Promise((resolve) => setImmediate(resolve));
      expect(ends, `SEED=${seed}: ends of the calls`).toEqual([1, 1, 1, 1]);
    }
    listener.close();
  });
});

/** Responses of a server to three unary calls and a stream. */
function answers(): Buffer[] {
  const encoder = new HpackEncoder();
  const fields = [':status', '200', 'content-type', 'application/grpc', 'server', 'test'];
  const end = ['grpc-status', '0', 'outcome', 'applied'];
  const begin = (id: number): Buffer => frame(HEADERS, END_HEADERS, id, encoder.encode(fields));
  const finish = (id: number): Buffer => frame(HEADERS, END_HEADERS | END_STREAM, id, encoder.encode(end));
  const large = message(Buffer.alloc(3_000, 'large'));
  return [
    frame(SETTINGS, Flag.ACK, 0),
    frame(PING, 0, 0, Buffer.alloc(8)),
    begin(1),
    data(1, message('one')),
    finish(1),
    begin(7),
    data(7, Buffer.concat([message('a'), message('b').subarray(0, 3)])),
    begin(3),
    data(3, large.subarray(0, 1_000)),
    data(7, message('b').subarray(3)),
    data(3, large.subarray(1_000)),
    finish(3),
    headers(5, [...fields, 'grpc-status', '5', 'grpc-message', 'not found'], END_HEADERS | END_STREAM),
    data(7, message('c')),
    finish(7),
  ];
}
