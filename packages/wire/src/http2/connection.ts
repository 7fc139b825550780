import type { Duplex } from 'node:stream';
import type { Runtime, Timer } from '../runtime/runtime.ts';
import {
  ConnectionError,
  defaultWindow,
  ErrorCode,
  Flag,
  FrameType,
  frameBytesMax,
  frameHeaderLength,
  readUint31,
  readUint32,
  Setting,
  windowMax,
  writeFrameHeader,
  writeUint32,
} from './frames.ts';
import { type HpackDecoder, HpackEncoder, HpackError } from './hpack.ts';
import { Output } from './output.ts';
import { SendPacer } from './send-pacer.ts';

/** Output buffer size from which on streams keep further data in their own queues. */
const outputBytesMax = 1024 * 1024;
/** Limit for responses to pings and settings that a peer does not read. */
const unreadAnswersMax = 4 * 1024 * 1024;
/** Limit for the data of calls that are not served yet. Above it, flow control stops the whole connection. */
const heldBytesMax = 16 * 1024 * 1024;
/** Limit for the frames of one header block. */
const continuationsMax = 64;
/** Limits for frames without content (resets, settings, pings, priorities, empty data): at once, and per second. */
const idleFrameBurst = 20_000;
const idleFramesPerSecond = 10_000;
/** Number of stream windows resized by a setting that count as one such frame. */
const streamsResizedForOne = 16;
/** Time for the peer to close its side of the connection. */
const lingerMs = 1_000;
/** Pause in reading from a peer that exceeds these limits. */
const floodPauseMs = 50;

/** A stream on a shared connection. */
export interface Multiplexed {
  readonly id: number;
  /** Bytes that may still be sent on this stream. */
  sendWindow: number;
  readonly queuedBytes: number;
  readonly isEndedByPeer: boolean;
  /** @param size the length of the frame with padding, which counts for flow control. */
  receiveData(bytes: Buffer, start: number, end: number, size: number, endsStream: boolean): void;
  /**
   * Sends part of the queue.
   * @returns whether more could be sent now.
   */
  sendQueued(connection: Http2Connection<unknown, Multiplexed>): boolean;
  /** Called when the stream is reset, by the peer or because the peer broke a rule. */
  onReset(code: number): void;
}

export interface ConnectionSettings {
  /** Settings sent first, as pairs of a {@link Setting} and its value. */
  readonly announced: readonly (readonly [number, number])[];
  /** Bytes that the peer may send before they are read: on one stream, and on the whole connection. */
  readonly streamWindow: number;
  readonly connectionWindow: number;
  /** Silence after a burst of data from which the used window is returned, in milliseconds. Default: it waits for more data. */
  readonly burstEndMs?: number;
  /** Limits the data in transit to any peer. Default: only to one that announces {@link Setting.ACKNOWLEDGES_EACH}. */
  readonly pacesEveryPeer?: boolean;
  /** Limit for an encoded header block. */
  readonly headerBytesMax: number;
}

/** Frames of an incomplete header block. */
interface HeaderBlock {
  readonly id: number;
  readonly endsStream: boolean;
  pieces: Buffer[];
  length: number;
}

/**
 * The common part of HTTP/2 clients and servers: frames, flow control, settings and pings. `H` is the parsed form of a
 * header list.
 *
 * If the peer violates a rule of one stream, that stream ends. Any other violation ends the connection, with the error
 * code of RFC 9113.
 */
export abstract class Http2Connection<H, S extends Multiplexed> {
  /** Number of DATA frames received so far. */
  dataFrames = 0;
  /** Number of times that the peer has confirmed the arrival of data. */
  confirmations = 0;
  /** Whether the peer has announced {@link Setting.ACKNOWLEDGES_EACH}. */
  acknowledgesEach = false;
  readonly output: Output;
  readonly encoder: HpackEncoder = new HpackEncoder();
  /** Bytes that may still be sent on the whole connection. */
  sendWindow: number = defaultWindow;
  /** Bytes that the streams have accepted and not sent yet. */
  queuedBytes: number = 0;
  /** Bytes of incomplete and unread requests on all streams. */
  keptBytes: number = 0;
  /** Set with each frame of headers or data. A server clears it at each ping. */
  hasSent: boolean = false;
  protected readonly runtime: Runtime;
  protected readonly socket: Duplex;
  protected streams: Map<number, S> = new Map();
  /** Number of concurrent streams that the peer allows. */
  protected peerStreamsMax: number = Number.POSITIVE_INFINITY;
  /** The last stream reset by this side. Frames that still arrive for it were in transit. */
  protected lastReset: number = 0;
  /** True if something other than stream data waits for room in the output buffer. */
  protected isHeldBack: boolean = false;
  /** Time of the last received data on `runtime.monotonic()`. */
  protected heardAt: number;
  readonly #settings: ConnectionSettings;
  readonly #decoder: HpackDecoder<H>;
  readonly #waiting = new Set<Multiplexed>();
  /** The waiting streams whose queue fits into one frame. */
  readonly #short = new Set<Multiplexed>();
  readonly #pacer: SendPacer;
  readonly #pings = new Map<number, () => void>();
  /** The beginning of an incomplete frame. */
  #partial: Buffer = Buffer.alloc(frameHeaderLength);
  #partialEnd = 0;
  #headerBlock: HeaderBlock | undefined;
  #hasSettings = false;
  #peerStreamWindow = defaultWindow;
  #receiveWindow: number;
  #heldBytes = 0;
  #turnIsDue = false;
  #isOver = false;
  #idleFramesLeft = idleFrameBurst;
  #idleFramesAt: number;
  #floodTimer: Timer | undefined;
  #burstTimer: Timer | undefined;
  #pingsSent = 0;
  /** Streams that were added since `streams` was last copied. */
  #addedStreams = 0;

  constructor(socket: Duplex, runtime: Runtime, settings: ConnectionSettings, decoder: HpackDecoder<H>) {
    this.socket = socket;
    this.runtime = runtime;
    this.output = new Output(socket, () => this.#onWritten());
    this.#settings = settings;
    this.#decoder = decoder;
    this.#pacer = new SendPacer(runtime, this);
    this.#receiveWindow = settings.connectionWindow;
    this.heardAt = runtime.monotonic();
    this.#idleFramesAt = this.heardAt;
  }

  /** True once the connection has ended. */
  get isOver(): boolean {
    return this.#isOver;
  }

  /** Whether the output buffer has room. */
  get hasRoom(): boolean {
    return this.output.length < outputBytesMax;
  }

  /** Whether the link has room too. Tiny messages do not wait for that. */
  get hasRoomForBulk(): boolean {
    return this.hasRoom && !this.#pacer.isFull;
  }

  /** Counts a DATA frame that has just been written. */
  countBulk(bytes: number): void {
    if (this.acknowledgesEach || this.#settings.pacesEveryPeer === true) this.#pacer.add(bytes);
  }

  get peerStreamWindow(): number {
    return this.#peerStreamWindow;
  }

  get streamWindow(): number {
    return this.#settings.streamWindow;
  }

  /** Schedules {@link onTurn} and one write of all output for the end of this turn of the event loop. */
  wake(): void {
    if (this.#turnIsDue) return;
    this.#turnIsDue = true;
    this.runtime.endOfTurn(() => {
      this.#turnIsDue = false;
      if (this.#isOver) return;
      let isDone = false;
      try {
        this.onTurn();
        this.#sendWaiting();
        isDone = true;
      } finally {
        this.output.flush();
        // A handler threw. The remaining streams still get their turn.
        if (!isDone) this.wake();
      }
    });
  }

  /** Queues a stream that has more data than fits now. */
  wait(stream: Multiplexed): void {
    this.#waiting.add(stream);
    if (stream.queuedBytes <= frameBytesMax) this.#short.add(stream);
    this.wake();
  }

  /** Counts received bytes of a call that is not served yet. Negative once it is. */
  hold(bytes: number): void {
    this.#heldBytes += bytes;
    if (bytes < 0) this.#renewWindow();
  }

  /** Lets the peer send more bytes on a stream. */
  allowMore(id: number, bytes: number): void {
    const at = this.output.take(frameHeaderLength + 4);
    writeUint32(this.output.bytes, writeFrameHeader(this.output.bytes, at, 4, FrameType.WINDOW_UPDATE, 0, id), bytes);
    this.wake();
  }

  /** Ends a stream in both directions at once. */
  resetStream(id: number, code: number): void {
    this.lastReset = id;
    const at = this.output.take(frameHeaderLength + 4);
    writeUint32(this.output.bytes, writeFrameHeader(this.output.bytes, at, 4, FrameType.RST_STREAM, 0, id), code);
    this.wake();
  }

  /**
   * Adds a stream, now and then to a copy of the map. V8 links each outgrown table of a map to the next one. Once a table is in
   * the old generation, all later ones keep their ended calls alive until a full collection. A copy ends that chain.
   */
  protected remember(id: number, stream: S): void {
    if (++this.#addedStreams > 256 + 8 * this.streams.size) {
      this.#addedStreams = 0;
      this.streams = new Map(this.streams);
    }
    this.streams.set(id, stream);
  }

  forget(stream: S): void {
    if (this.#waiting.delete(stream)) this.#short.delete(stream);
    if (this.streams.delete(stream.id)) this.onForgotten(stream);
  }

  /** Writes a header block in as many frames as necessary. `extra` holds encoded fields that differ for each call. */
  writeHeaders(id: number, block: Buffer, endsStream: boolean, extra?: Buffer): void {
    this.hasSent = true;
    const length = block.length + (extra?.length ?? 0);
    const flags = endsStream ? Flag.END_STREAM : 0;
    if (length <= frameBytesMax) {
      const start = this.output.take(frameHeaderLength + length);
      const { bytes } = this.output;
      const at = writeFrameHeader(bytes, start, length, FrameType.HEADERS, flags | Flag.END_HEADERS, id);
      copy(block, bytes, at);
      if (extra !== undefined) copy(extra, bytes, at + block.length);
      return;
    }
    const whole = extra === undefined ? block : Buffer.concat([block, extra]);
    for (let from = 0; from < length; from += frameBytesMax) {
      const to = Math.min(length, from + frameBytesMax);
      const start = this.output.take(frameHeaderLength + to - from);
      const type = from === 0 ? FrameType.HEADERS : FrameType.CONTINUATION;
      const ends = to === length ? Flag.END_HEADERS : 0;
      const at = writeFrameHeader(this.output.bytes, start, to - from, type, ends | (from === 0 ? flags : 0), id);
      whole.copy(this.output.bytes, at, from, to);
    }
  }

  /** Sends a ping. Calls `done` when the peer answers. */
  sendPing(done: () => void): void {
    const number = ++this.#pingsSent;
    this.#pings.set(number, done);
    const at = this.output.take(frameHeaderLength + 8);
    const { bytes } = this.output;
    writeUint32(bytes, writeUint32(bytes, writeFrameHeader(bytes, at, 8, FrameType.PING, 0, 0), 0), number);
    this.wake();
  }

  /** Sends a mark for the `SendPacer`: an empty SETTINGS frame. It is not a PING, because etcd disconnects clients that ping that often. */
  sendMark(): void {
    const at = this.output.take(frameHeaderLength);
    writeFrameHeader(this.output.bytes, at, 0, FrameType.SETTINGS, 0, 0);
  }

  /** Tells the peer the highest stream that was accepted, and that no more will be. */
  sendGoaway(lastStream: number, code: number, reason: string): void {
    const text = Buffer.from(reason);
    const at = this.output.take(frameHeaderLength + 8 + text.length);
    const { bytes } = this.output;
    const from = writeFrameHeader(bytes, at, 8 + text.length, FrameType.GOAWAY, 0, 0);
    text.copy(bytes, writeUint32(bytes, writeUint32(bytes, from, lastStream), code));
    this.wake();
  }

  /** Sends the settings and starts to read. */
  protected start(clientPreface: Buffer): void {
    const { connectionWindow } = this.#settings;
    const announced = [...this.#settings.announced, [Setting.ACKNOWLEDGES_EACH, 1] as const];
    const at = this.output.take(clientPreface.length + frameHeaderLength + announced.length * 6);
    const { bytes } = this.output;
    copy(clientPreface, bytes, at);
    let next = writeFrameHeader(bytes, at + clientPreface.length, announced.length * 6, FrameType.SETTINGS, 0, 0);
    for (const [setting, value] of announced) next = writeUint32(bytes, bytes.writeUInt16BE(setting, next), value);
    this.allowMore(0, connectionWindow - defaultWindow);
    this.socket.on('data', (chunk: Buffer) => this.#receive(chunk));
    this.socket.on('error', (error) => this.end(error.message));
    this.socket.on('end', () => this.end('the connection was closed by the other end'));
    this.socket.on('close', () => this.end('the connection was closed'));
  }

  /** Closes the socket after everything written is sent. Reads nothing more. */
  protected end(reason: string): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#floodTimer?.cancel();
    this.#burstTimer?.cancel();
    this.#pacer.stopTimer();
    this.output.flush();
    // Keeps reading and drops the data: unread data would turn the close into a reset, and the peer might miss the last
    // frames.
    this.socket.resume();
    this.socket.end();
    const timer = this.runtime.timer(lingerMs, () => this.socket.destroy(), { background: true });
    this.socket.once('close', () => timer.cancel());
    const streams = [...this.streams.values()];
    this.streams.clear();
    this.#waiting.clear();
    this.#short.clear();
    this.onEnd(reason, streams);
  }

  /** Ends the connection because the peer violated a rule. */
  protected fail(error: ConnectionError): void {
    if (this.#isOver) return;
    this.sendGoaway(this.lastTaken, error.code, error.message);
    this.end(error.message);
  }

  /** Returns the number of bytes in a chunk that precede the first frame. */
  protected skipPreface(_chunk: Buffer): number {
    return 0;
  }

  /** Called when all frames of a chunk are processed. */
  protected onRead(_chunkBytes: number): void {
    // A client handles each frame as it arrives.
  }

  /** The highest stream of the peer that was or may be processed. */
  protected abstract readonly lastTaken: number;
  /** Called at the end of a turn with events, before the output is written. */
  protected abstract onTurn(): void;
  /** Whether the stream was never opened. */
  protected abstract isUnused(id: number): boolean;
  protected abstract onHeaders(id: number, headers: H, endsStream: boolean): void;
  /** Called when the peer sends on a closed stream. */
  protected abstract onStray(id: number): void;
  protected abstract onSettings(): void;
  protected abstract onPing(): void;
  protected abstract onGoaway(lastStream: number, code: number, reason: string): void;
  protected abstract onForgotten(stream: S): void;
  /** Called once when the connection ends, with the open streams. */
  protected abstract onEnd(reason: string, streams: readonly S[]): void;

  // ---- input ----

  #receive(chunk: Buffer): void {
    if (this.#isOver) return;
    this.heardAt = this.runtime.monotonic();
    let at = 0;
    let isRead = false;
    while (!isRead && !this.#isOver) {
      try {
        if (at === 0) at = this.skipPreface(chunk);
        while (at < chunk.length && !this.#isOver) {
          const end = this.#partialEnd > 0 ? -1 : this.#endOfFrame(chunk, at);
          if (end >= 0) {
            const start = at;
            at = end;
            this.#onFrame(chunk, start, end);
            continue;
          }
          at = this.#keep(chunk, at);
          const length = this.#partialEnd < frameHeaderLength ? -1 : this.#endOfFrame(this.#partial, 0);
          if (length !== this.#partialEnd) continue;
          this.#partialEnd = 0;
          this.#onFrame(this.#partial, 0, length);
        }
        if (!this.#isOver) this.onRead(chunk.length);
        isRead = true;
      } catch (error) {
        this.#onThrown(error);
      }
    }
  }

  #onThrown(error: unknown): void {
    if (error instanceof ConnectionError) {
      this.fail(error);
    } else if (error instanceof HpackError) {
      this.fail(new ConnectionError(ErrorCode.COMPRESSION_ERROR, error.message));
    } else {
      // A handler threw. The error surfaces in its own turn. The process may survive it, so the remaining frames are
      // still read in order.
      this.runtime.endOfTurn(() => {
        throw error;
      });
    }
  }

  /** Returns the end of the frame at `at`, or -1 if it is incomplete. */
  #endOfFrame(bytes: Buffer, at: number): number {
    if (at + frameHeaderLength > bytes.length) return -1;
    const length = (bytes[at]! << 16) | (bytes[at + 1]! << 8) | bytes[at + 2]!;
    if (length > frameBytesMax)
      throw new ConnectionError(ErrorCode.FRAME_SIZE_ERROR, `a frame of ${length} bytes exceeds the limit of ${frameBytesMax}`);
    const end = at + frameHeaderLength + length;
    return end > bytes.length ? -1 : end;
  }

  /**
   * Collects a frame that arrives in several chunks.
   * @returns the position up to which this chunk is consumed.
   */
  #keep(chunk: Buffer, at: number): number {
    const next = this.#keepUpTo(frameHeaderLength, chunk, at);
    if (this.#partialEnd < frameHeaderLength) return next;
    this.#endOfFrame(this.#partial, 0);
    const length = frameHeaderLength + ((this.#partial[0]! << 16) | (this.#partial[1]! << 8) | this.#partial[2]!);
    if (this.#partial.length < length) {
      const longer = Buffer.allocUnsafe(length);
      this.#partial.copy(longer, 0, 0, this.#partialEnd);
      this.#partial = longer;
    }
    return this.#keepUpTo(length, chunk, next);
  }

  #keepUpTo(length: number, chunk: Buffer, at: number): number {
    const end = Math.min(chunk.length, at + Math.max(0, length - this.#partialEnd));
    this.#partialEnd += chunk.copy(this.#partial, this.#partialEnd, at, end);
    return end;
  }

  #onFrame(bytes: Buffer, start: number, end: number): void {
    const type = bytes[start + 3]!;
    const flags = bytes[start + 4]!;
    const id = readUint31(bytes, start + 5);
    const at = start + frameHeaderLength;
    if (this.#headerBlock !== undefined && type !== FrameType.CONTINUATION)
      throw protocolError('a header block was interrupted by another frame');
    if (!this.#hasSettings && type !== FrameType.SETTINGS) throw protocolError('the first frame was not SETTINGS');
    switch (type) {
      case FrameType.DATA:
        this.dataFrames++;
        this.#onData(id, flags, bytes, at, end);
        break;
      case FrameType.HEADERS:
        this.#onHeadersFrame(id, flags, bytes, at, end);
        break;
      case FrameType.CONTINUATION:
        this.#onContinuation(id, flags, bytes, at, end);
        break;
      case FrameType.PRIORITY:
        this.#spend();
        if (id === 0) throw protocolError('PRIORITY without a stream');
        if (end - at === 5) break;
        // An unused stream cannot be reset.
        if (this.isUnused(id)) throw frameSizeError('PRIORITY');
        this.failStream(id, ErrorCode.FRAME_SIZE_ERROR);
        break;
      case FrameType.RST_STREAM:
        this.#onReset(id, bytes, at, end);
        break;
      case FrameType.SETTINGS:
        this.#onSettingsFrame(id, flags, bytes, at, end);
        break;
      case FrameType.PUSH_PROMISE:
        throw protocolError('PUSH_PROMISE is disabled');
      case FrameType.PING:
        this.#onPingFrame(id, flags, bytes, at, end);
        break;
      case FrameType.GOAWAY:
        if (id !== 0) throw protocolError('GOAWAY on a stream');
        if (end - at < 8) throw frameSizeError('GOAWAY');
        this.onGoaway(readUint31(bytes, at), readUint32(bytes, at + 4), bytes.toString('utf8', at + 8, end));
        break;
      case FrameType.WINDOW_UPDATE:
        this.#onWindowUpdate(id, bytes, at, end);
        break;
      default:
        // Frame types newer than RFC 9113 are ignored.
        this.#spend();
    }
  }

  #onData(id: number, flags: number, bytes: Buffer, from: number, to: number): void {
    if (id === 0) throw protocolError('DATA without a stream');
    // Padding counts too.
    const size = to - from;
    this.#receiveWindow -= size;
    if (this.#receiveWindow < 0) throw new ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, 'the data exceeds the window of the connection');
    let start = from;
    let end = to;
    if ((flags & Flag.PADDED) !== 0) {
      if (size < 1) throw frameSizeError('DATA');
      if (bytes[from]! >= size) throw protocolError('the padding is longer than its frame');
      start = from + 1;
      end = to - bytes[from]!;
    }
    const endsStream = (flags & Flag.END_STREAM) !== 0;
    if (size === 0 && !endsStream) this.#spend();
    const stream = this.streams.get(id);
    if (stream === undefined) {
      if (this.isUnused(id)) throw protocolError('DATA on a stream that was not opened');
      this.onStray(id);
    } else if (stream.isEndedByPeer) {
      this.failStream(id, ErrorCode.STREAM_CLOSED);
    } else {
      stream.receiveData(bytes, start, end, size, endsStream);
    }
    const { connectionWindow, burstEndMs } = this.#settings;
    if (burstEndMs !== undefined && this.#burstTimer === undefined && connectionWindow - this.#receiveWindow > defaultWindow)
      this.#awaitEndOfBurst(burstEndMs);
    this.#renewWindow();
  }

  /**
   * Sends a WINDOW_UPDATE once incoming data has paused. HAProxy 2.6 can stop sending in a large burst until the client's next frame.
   * Clients with the default window do not notice, because they send such frames all the time.
   */
  #awaitEndOfBurst(delayMs: number): void {
    const frames = this.dataFrames;
    const check = (): void => {
      const isUsed = this.#receiveWindow < this.#settings.connectionWindow;
      this.#burstTimer = undefined;
      if (this.dataFrames === frames) this.#renewWindow(1);
      // The update may bring the next part of the burst.
      if (isUsed && !this.#isOver) this.#awaitEndOfBurst(delayMs);
    };
    this.#burstTimer = this.runtime.timer(delayMs, check, { background: true });
  }

  /** Sends a WINDOW_UPDATE for the connection if at least `usedMin` bytes of its window are used. */
  #renewWindow(usedMin = this.#settings.connectionWindow / 4): void {
    const { connectionWindow } = this.#settings;
    if (connectionWindow - this.#receiveWindow < usedMin || this.#heldBytes > heldBytesMax || this.#isOver) return;
    this.allowMore(0, connectionWindow - this.#receiveWindow);
    this.#receiveWindow = connectionWindow;
  }

  #onHeadersFrame(id: number, flags: number, bytes: Buffer, from: number, to: number): void {
    if (id === 0) throw protocolError('HEADERS without a stream');
    let start = from;
    let end = to;
    if ((flags & (Flag.PADDED | Flag.PRIORITY)) !== 0) {
      const isPadded = (flags & Flag.PADDED) !== 0;
      start += (isPadded ? 1 : 0) + ((flags & Flag.PRIORITY) !== 0 ? 5 : 0);
      if (start > end) throw frameSizeError('HEADERS');
      if (isPadded) end -= bytes[from]!;
      if (start > end) throw protocolError('the padding is longer than its frame');
    }
    const endsStream = (flags & Flag.END_STREAM) !== 0;
    if ((flags & Flag.END_HEADERS) === 0) {
      this.#headerBlock = { id, endsStream, pieces: [], length: 0 };
      this.#addToBlock(this.#headerBlock, bytes, start, end);
      return;
    }
    this.onHeaders(id, this.#decoder.decode(bytes, start, end), endsStream);
  }

  #onContinuation(id: number, flags: number, bytes: Buffer, from: number, to: number): void {
    const block = this.#headerBlock;
    if (block === undefined || block.id !== id) throw protocolError('CONTINUATION without a header block');
    this.#addToBlock(block, bytes, from, to);
    if ((flags & Flag.END_HEADERS) === 0) return;
    this.#headerBlock = undefined;
    this.onHeaders(id, this.#decoder.decode(Buffer.concat(block.pieces), 0, block.length), block.endsStream);
  }

  #addToBlock(block: HeaderBlock, bytes: Buffer, from: number, to: number): void {
    block.length += to - from;
    if (block.length > this.#settings.headerBytesMax || block.pieces.push(Buffer.from(bytes.subarray(from, to))) > continuationsMax)
      throw new ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, `headers of more than ${this.#settings.headerBytesMax} bytes`);
  }

  #onReset(id: number, bytes: Buffer, from: number, to: number): void {
    if (id === 0 || this.isUnused(id)) throw protocolError('RST_STREAM on a stream that was not opened');
    if (to - from !== 4) throw frameSizeError('RST_STREAM');
    this.#spend();
    const stream = this.streams.get(id);
    if (stream === undefined) return;
    this.forget(stream);
    stream.onReset(readUint32(bytes, from));
  }

  #onSettingsFrame(id: number, flags: number, bytes: Buffer, from: number, to: number): void {
    if (id !== 0) throw protocolError('SETTINGS on a stream');
    const isAck = (flags & Flag.ACK) !== 0;
    if ((to - from) % 6 !== 0 || (isAck && to > from)) throw frameSizeError('SETTINGS');
    if (!this.#hasSettings && isAck) throw protocolError('the first frame was not SETTINGS');
    if (isAck) {
      this.#onMarkAcknowledged();
      return;
    }
    this.#spend();
    let window = this.#peerStreamWindow;
    for (let at = from; at < to; at += 6) {
      const setting = (bytes[at]! << 8) | bytes[at + 1]!;
      const value = readUint32(bytes, at + 2);
      if (setting === Setting.INITIAL_WINDOW_SIZE) window = value;
      else this.#apply(setting, value);
    }
    if (window !== this.#peerStreamWindow) this.#resizeWindows(window);
    this.#checkResponsesAreRead();
    const answerAt = this.output.take(frameHeaderLength);
    writeFrameHeader(this.output.bytes, answerAt, 0, FrameType.SETTINGS, Flag.ACK, 0);
    this.#hasSettings = true;
    this.onSettings();
    this.wake();
  }

  #apply(setting: number, value: number): void {
    switch (setting) {
      case Setting.HEADER_TABLE_SIZE:
        this.encoder.resize(value);
        break;
      case Setting.ENABLE_PUSH:
        if (value > 1) throw protocolError(`ENABLE_PUSH of ${value}`);
        break;
      case Setting.MAX_CONCURRENT_STREAMS:
        this.peerStreamsMax = value;
        break;
      case Setting.MAX_FRAME_SIZE:
        if (value < frameBytesMax || value >= 2 ** 24) throw protocolError(`MAX_FRAME_SIZE of ${value}`);
        break;
      case Setting.ACKNOWLEDGES_EACH:
        this.acknowledgesEach = value === 1;
        break;
      default:
      // MAX_HEADER_LIST_SIZE is only advisory, and our headers are short. Settings newer than RFC 9113 are ignored.
    }
  }

  /** Resizes all streams once per SETTINGS frame. */
  #resizeWindows(window: number): void {
    if (window > windowMax) throw new ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, `INITIAL_WINDOW_SIZE of ${window}`);
    const more = window - this.#peerStreamWindow;
    this.#peerStreamWindow = window;
    this.#spend(this.streams.size / streamsResizedForOne);
    for (const stream of this.streams.values()) {
      stream.sendWindow += more;
      if (stream.sendWindow > windowMax) throw new ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, 'a window of more than 2^31-1 bytes');
      if (stream.queuedBytes > 0) this.#waiting.add(stream);
    }
  }

  #onPingFrame(id: number, flags: number, bytes: Buffer, from: number, to: number): void {
    if (id !== 0) throw protocolError('PING on a stream');
    if (to - from !== 8) throw frameSizeError('PING');
    if ((flags & Flag.ACK) !== 0) {
      const number = readUint32(bytes, from + 4);
      const done = this.#pings.get(number);
      this.#pings.delete(number);
      done?.();
      return;
    }
    this.#spend();
    this.#checkResponsesAreRead();
    const at = this.output.take(frameHeaderLength + 8);
    bytes.copy(this.output.bytes, writeFrameHeader(this.output.bytes, at, 8, FrameType.PING, Flag.ACK, 0), from, to);
    this.wake();
    this.onPing();
  }

  #onWindowUpdate(id: number, bytes: Buffer, from: number, to: number): void {
    if (to - from !== 4) throw frameSizeError('WINDOW_UPDATE');
    const more = readUint31(bytes, from);
    if (id === 0) {
      if (more === 0) throw protocolError('WINDOW_UPDATE with an increment of 0');
      this.sendWindow += more;
      if (this.sendWindow > windowMax) throw new ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, 'a window of more than 2^31-1 bytes');
      if (this.#waiting.size > 0) this.wake();
      return;
    }
    const stream = this.streams.get(id);
    if (stream === undefined) {
      if (this.isUnused(id)) throw protocolError('WINDOW_UPDATE on a stream that was not opened');
      return;
    }
    stream.sendWindow += more;
    if (more === 0) this.failStream(id, ErrorCode.PROTOCOL_ERROR);
    else if (stream.sendWindow > windowMax) this.failStream(id, ErrorCode.FLOW_CONTROL_ERROR);
    else if (stream.queuedBytes > 0) this.wait(stream);
  }

  /** Ends a stream on which the peer violated a rule. */
  failStream(id: number, code: number): void {
    this.#checkResponsesAreRead();
    this.resetStream(id, code);
    const stream = this.streams.get(id);
    if (stream === undefined) return;
    this.forget(stream);
    stream.onReset(code);
  }

  /**
   * Counts a frame that costs the peer next to nothing. Too many of them pause reading from this connection, which slows
   * down only their sender.
   */
  #spend(frames = 1): void {
    this.#idleFramesLeft -= frames;
    if (this.#idleFramesLeft > 0 || this.#floodTimer !== undefined) return;
    const now = this.runtime.monotonic();
    this.#idleFramesLeft = Math.min(idleFrameBurst, this.#idleFramesLeft + ((now - this.#idleFramesAt) * idleFramesPerSecond) / 1_000);
    this.#idleFramesAt = now;
    if (this.#idleFramesLeft > 0) return;
    this.socket.pause();
    this.#floodTimer = this.runtime.timer(
      floodPauseMs,
      () => {
        this.#floodTimer = undefined;
        this.socket.resume();
      },
      { background: true },
    );
  }

  // ---- output ----

  /** Ends the connection if the peer requests responses without reading them. Called before each such response. */
  #checkResponsesAreRead(): void {
    if (this.output.length > outputBytesMax + unreadAnswersMax)
      throw new ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, 'the peer does not read responses to pings, settings and errors');
  }

  #onWritten(): void {
    if (this.#waiting.size > 0 || this.isHeldBack) this.wake();
  }

  #onMarkAcknowledged(): void {
    if (!this.#pacer.acknowledge()) return;
    this.confirmations++;
    this.wake();
    // Sends the queued data now, because at the end of the turn new calls would take the room first.
    this.#sendWaiting();
  }

  /** Sends data of the waiting streams in turns. Short queues get some room before each turn, so that they need not wait a round. */
  #sendWaiting(): void {
    for (const stream of this.#waiting) {
      const windowLeft = this.sendWindow - frameBytesMax;
      for (const short of this.#short) if (this.sendWindow <= windowLeft || !this.#giveTurn(short)) break;
      if (this.#waiting.has(stream) && !this.#giveTurn(stream)) return;
    }
  }

  /** Returns false if the connection has no room. */
  #giveTurn(stream: Multiplexed): boolean {
    if (this.sendWindow <= 0 || !this.hasRoomForBulk) return false;
    this.#waiting.delete(stream);
    this.#short.delete(stream);
    // A stream with more data that may be sent goes to the end of the queue.
    if (stream.sendQueued(this)) this.#waiting.add(stream);
    return true;
  }
}

function protocolError(message: string): ConnectionError {
  return new ConnectionError(ErrorCode.PROTOCOL_ERROR, message);
}

function frameSizeError(name: string): ConnectionError {
  return new ConnectionError(ErrorCode.FRAME_SIZE_ERROR, `${name} has an invalid length`);
}

/** Copies a header block. Faster than `Buffer.copy` for a few bytes. */
function copy(from: Buffer, to: Buffer, at: number): void {
  if (from.length > 64) from.copy(to, at);
  else for (let index = 0; index < from.length; index++) to[at + index] = from[index]!;
}
