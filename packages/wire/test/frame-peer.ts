import { connect, type Socket } from 'node:net';
import { Flag, FrameType, frameHeaderLength, preface, readUint31, writeFrameHeader, writeUint32 } from '../src/http2/frames.ts';
import { type Fields, HpackDecoder, HpackEncoder } from '../src/http2/hpack.ts';

/** HTTP/2 frames built by hand, for tests that need frames no implementation would send. */

export function frame(type: number, flags: number, id: number, payload: Uint8Array | string = ''): Buffer {
  const content = Buffer.from(payload);
  const bytes = Buffer.alloc(frameHeaderLength + content.length);
  content.copy(bytes, writeFrameHeader(bytes, 0, content.length, type, flags, id));
  return bytes;
}

const literals = new HpackEncoder();

/** Encodes a header block that does not change the dynamic table of its reader. */
export function block(fields: Fields): Buffer {
  return literals.literals(fields);
}

export function requestFields(path: string): string[] {
  return [':method', 'POST', ':scheme', 'http', ':path', path, ':authority', 'test', 'content-type', 'application/grpc', 'te', 'trailers'];
}

export function headers(id: number, fields: Fields, flags: number = Flag.END_HEADERS): Buffer {
  return frame(FrameType.HEADERS, flags, id, block(fields));
}

/** Encodes an uncompressed gRPC message. */
export function message(content: Uint8Array | string): Buffer {
  const body = Buffer.from(content);
  const prefix = Buffer.alloc(5);
  writeUint32(prefix, 1, body.length);
  return Buffer.concat([prefix, body]);
}

export function data(id: number, payload: Uint8Array | string, flags = 0): Buffer {
  return frame(FrameType.DATA, flags, id, payload);
}

/** Returns the frames of a unary call. */
export function call(id: number, path: string, content = ''): Buffer {
  return Buffer.concat([headers(id, requestFields(path)), data(id, message(content), Flag.END_STREAM)]);
}

/** Encodes SETTINGS. Each pair is a setting and its value. */
export function settings(...pairs: readonly (readonly [number, number])[]): Buffer {
  const payload = Buffer.alloc(pairs.length * 6);
  for (const [at, [setting, value]] of pairs.entries()) writeUint32(payload, payload.writeUInt16BE(setting, at * 6), value);
  return frame(FrameType.SETTINGS, 0, 0, payload);
}

export function uint32(...values: readonly number[]): Buffer {
  const bytes = Buffer.alloc(values.length * 4);
  for (const [at, value] of values.entries()) writeUint32(bytes, at * 4, value);
  return bytes;
}

export interface Frame {
  readonly type: number;
  readonly flags: number;
  readonly id: number;
  readonly payload: Buffer;
}

/** Everything received on one stream. */
export interface Heard {
  readonly fields: Record<string, string>;
  readonly body: Buffer;
  /** Error code of the first RST_STREAM. */
  readonly reset: number | undefined;
  readonly isEnded: boolean;
}

/** Parses and records frames. */
export class FrameLog {
  readonly frames: Frame[] = [];
  #rest: Buffer = Buffer.alloc(0);
  #bytesToSkip: number;
  readonly #decoder = new HpackDecoder<Fields>(4_096, 1 << 20, (fields) => fields ?? []);
  readonly #fields = new WeakMap<Frame, Fields>();
  #headers: { readonly first: Frame; readonly pieces: Buffer[] } | undefined;

  /** @param prefaceLength bytes before the first frame, such as the preface of a client. */
  constructor(prefaceLength = 0) {
    this.#bytesToSkip = prefaceLength;
  }

  take(chunk: Buffer): void {
    const skipped = Math.min(this.#bytesToSkip, chunk.length);
    this.#bytesToSkip -= skipped;
    let rest = Buffer.concat([this.#rest, chunk.subarray(skipped)]);
    while (rest.length >= frameHeaderLength && rest.length >= frameHeaderLength + rest.readUIntBE(0, 3)) {
      const end = frameHeaderLength + rest.readUIntBE(0, 3);
      this.#add({ type: rest[3]!, flags: rest[4]!, id: readUint31(rest, 5), payload: Buffer.from(rest.subarray(frameHeaderLength, end)) });
      rest = rest.subarray(end);
    }
    this.#rest = rest;
  }

  heard(id: number): Heard {
    const frames = this.frames.filter((one) => one.id === id);
    const fields = frames.flatMap((one) => this.#fields.get(one) ?? []);
    return {
      fields: Object.fromEntries(fields.flatMap((name, at) => (at % 2 === 0 ? [[name, fields[at + 1]!]] : []))),
      body: Buffer.concat(frames.filter(({ type }) => type === FrameType.DATA).map(({ payload }) => payload)),
      reset: frames.find(({ type }) => type === FrameType.RST_STREAM)?.payload.readUInt32BE(0),
      isEnded: frames.some(({ type, flags }) => (type === FrameType.DATA || type === FrameType.HEADERS) && (flags & Flag.END_STREAM) !== 0),
    };
  }

  /** Last stream, code and reason of each GOAWAY. */
  get goaways(): { readonly lastStream: number; readonly code: number; readonly reason: string }[] {
    return this.frames
      .filter(({ type }) => type === FrameType.GOAWAY)
      .map(({ payload }) => ({
        lastStream: readUint31(payload, 0),
        code: payload.readUInt32BE(4),
        reason: payload.toString('utf8', 8),
      }));
  }

  /** Streams and codes of all RST_STREAM frames. */
  get resets(): (readonly [id: number, code: number])[] {
    return this.frames.filter(({ type }) => type === FrameType.RST_STREAM).map(({ id, payload }) => [id, payload.readUInt32BE(0)]);
  }

  #add(one: Frame): void {
    this.frames.push(one);
    if (one.type === FrameType.HEADERS) this.#headers = { first: one, pieces: [] };
    if (one.type !== FrameType.HEADERS && one.type !== FrameType.CONTINUATION) return;
    const { first, pieces } = this.#headers!;
    pieces.push(one.payload);
    if ((one.flags & Flag.END_HEADERS) === 0) return;
    const whole = Buffer.concat(pieces);
    this.#fields.set(first, this.#decoder.decode(whole, 0, whole.length));
  }
}

/** A side of a connection that sends only what the test says. */
export class FramePeer extends FrameLog {
  readonly socket: Socket;
  isClosed = false;
  readonly #listeners = new Set<() => void>();

  constructor(socket: Socket, prefaceLength = 0) {
    super(prefaceLength);
    this.socket = socket;
    const close = (): void => {
      this.isClosed = true;
      this.#notify();
    };
    socket.on('data', (chunk: Buffer) => {
      this.take(chunk);
      this.#notify();
    });
    for (const event of ['error', 'end', 'close']) socket.on(event, close);
  }

  send(...frames: readonly Buffer[]): void {
    if (!this.socket.destroyed) this.socket.write(Buffer.concat(frames));
  }

  /** Waits until the condition holds. Rejects after 20 s. */
  until(condition: () => boolean, what: string): Promise<void> {
    if (condition()) return Promise.resolve();
    return new Promise((resolve, reject) => {
      const check = (): void => {
        if (!condition()) return;
        this.#listeners.delete(check);
        clearTimeout(timer);
        resolve();
      };
      const timer = setTimeout(() => {
        this.#listeners.delete(check);
        const last = this.frames.slice(-20).map(({ type, flags, id, payload }) => `${type}/${flags}/${id}/${payload.length}`);
        reject(new Error(`timed out waiting for ${what}; received ${last.join(' ')}${this.isClosed ? ', and the end' : ''}`));
      }, 20_000);
      this.#listeners.add(check);
    });
  }

  /** Waits for the end of a stream. */
  async answer(id: number): Promise<Heard> {
    await this.until(() => this.isClosed || this.heard(id).isEnded || this.heard(id).reset !== undefined, `the end of stream ${id}`);
    return this.heard(id);
  }

  #notify(): void {
    for (const listener of [...this.#listeners]) listener();
  }
}

/** Connects to a server of the test. Sends the preface and empty settings, or `firstBytes`. */
export async function connectFrames(port: number, firstBytes: Buffer = Buffer.concat([preface, settings()])): Promise<FramePeer> {
  const socket = connect(port, '127.0.0.1');
  const peer = new FramePeer(socket);
  await new Promise<void>((resolve, reject) => {
    socket.once('connect', resolve);
    socket.once('error', reject);
  });
  socket.setNoDelay(true);
  peer.send(firstBytes);
  return peer;
}
