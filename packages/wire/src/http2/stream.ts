import { MessageAssembler, prefixLength } from '../message-assembler.ts';
import { StatusCode } from '../status.ts';
import type { Http2Connection, Multiplexed } from './connection.ts';
import { ErrorCode, Flag, FrameType, frameBytesMax, frameHeaderLength, writeFrameHeader, writeUint32 } from './frames.ts';

/** Queued bytes from which on a writer must wait. */
const highWaterMark = 64 * 1024;
/** Size from which on a queued message is not copied. Its sender must then not change it. */
const largeBytes = 256 * 1024;
/** Frames that a stream sends before others get their turn. */
const framesInTurn = 4;
/** Memory per queued message besides its bytes. An empty one has only 5 bytes on the wire. */
const messageOverhead = 128;
/** Limit for the incomplete messages of one connection. The call that exceeds it is refused. */
const partialBytesMax = 256 * 1024 * 1024;

/** A received message, with the flag that tells whether it is compressed. */
interface Message {
  readonly flag: number;
  readonly bytes: Buffer;
}

/** Bytes of one or more messages in the send queue. */
interface Piece {
  readonly bytes: Buffer;
  end: number;
}

/** The status of a call that violated a rule of gRPC. */
export interface StreamFailure {
  readonly code: number;
  readonly message: string;
}

/**
 * A stream of gRPC messages on either side. Splits data into messages, applies flow control while nothing is read, and
 * queues data that the peer does not accept yet.
 */
export abstract class Http2Stream implements Multiplexed {
  id = 0;
  sendWindow = 0;
  /** Set when the peer has ended its side. */
  isEndedByPeer = false;
  /** Undefined until {@link open}. Data sent earlier waits. */
  #connection: Http2Connection<unknown, Multiplexed> | undefined;
  readonly #messageBytesMax: number;
  #assembler: MessageAssembler | undefined;
  /** Received bytes of an incomplete message. */
  #partialBytes = 0;
  /** Messages received while reading is paused. */
  #inbox: Message[] | undefined;
  #inboxBytes = 0;
  #isPaused = false;
  /** True on the server. The end of a request waits while reading is paused, and the end of a response does not. */
  readonly #isRequest: boolean;
  /** True until a server call is released to its handler. */
  #isHeld: boolean;
  #isDelivering = false;
  #endIsReported = false;
  #receiveWindow = 0;
  #queue: Piece[] | undefined;
  /** Bytes of the first piece in the queue that are already sent. */
  #bytesGone = 0;
  #queuedBytes = 0;
  #wantsDrain = false;
  #wantsEnd = false;

  /** @param isRequest whether received messages are requests, which wait for {@link release}. */
  constructor(messageBytesMax: number, isRequest: boolean) {
    this.#messageBytesMax = messageBytesMax;
    this.#isRequest = isRequest;
    this.#isHeld = isRequest;
  }

  /** Bytes accepted and not sent yet. */
  get queuedBytes(): number {
    return this.#queuedBytes;
  }

  /** Assigns the stream to a connection. */
  protected open(connection: Http2Connection<unknown, Multiplexed>, id: number): void {
    this.id = id;
    this.#connection = connection;
    this.sendWindow = connection.peerStreamWindow;
    this.#receiveWindow = connection.streamWindow;
    connection.queuedBytes += this.#queuedBytes;
    if (this.#queue !== undefined || this.#wantsEnd) connection.wait(this);
  }

  // ---- input ----

  protected abstract onMessageBytes(flag: number, bytes: Buffer): void;
  /** Called after the last message. */
  protected abstract onPeerEnd(isCut: boolean): void;
  protected abstract onFailure(failure: StreamFailure): void;
  protected abstract onRoom(): void;
  /** Called when the queue is empty. Writes the end of the stream. */
  protected abstract writeEnd(): void;
  abstract onReset(code: number): void;

  receiveData(bytes: Buffer, start: number, end: number, size: number, endsStream: boolean): void {
    this.#receiveWindow -= size;
    if (this.#receiveWindow < 0) {
      this.#connection?.failStream(this.id, ErrorCode.FLOW_CONTROL_ERROR);
      return;
    }
    if (endsStream) this.isEndedByPeer = true;
    const failure = this.#cut(bytes, start, end);
    if (failure !== undefined) {
      this.onFailure(failure);
      return;
    }
    this.#settle();
  }

  /** Called when the peer ends the stream without data. */
  receiveEnd(): void {
    this.isEndedByPeer = true;
    this.#settle();
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.#deliver();
    this.#settle();
  }

  /** Delivers the messages received so far, and further ones as they arrive. */
  protected release(): void {
    this.#isHeld = false;
    this.#deliver();
    this.#settle();
  }

  /** Drops received messages that will not be read. */
  protected dropInbox(): void {
    this.#inbox = undefined;
    if (this.#inboxBytes > 0) this.#connection?.hold(-this.#inboxBytes);
    this.#inboxBytes = 0;
    this.#assembler = undefined;
    this.#countPartial(0);
  }

  #countPartial(bytes: number): void {
    if (this.#connection !== undefined) this.#connection.partialBytes += bytes - this.#partialBytes;
    this.#partialBytes = bytes;
  }

  #cut(bytes: Buffer, start: number, end: number): StreamFailure | undefined {
    let at = start;
    while (at < end) {
      if (this.#assembler?.isPartial !== true && end - at >= prefixLength) {
        const length = bytes.readUInt32BE(at + 1);
        const next = at + prefixLength + length;
        if (next <= end && length <= this.#messageBytesMax) {
          // Copied, because a message that is kept would otherwise keep the whole received chunk in memory.
          const message = Buffer.allocUnsafe(length);
          bytes.copy(message, 0, at + prefixLength, next);
          this.#arrive(bytes[at]!, message);
          at = next;
          continue;
        }
      }
      this.#assembler ??= new MessageAssembler(this.#messageBytesMax);
      const assembler = this.#assembler;
      try {
        for (const whole of assembler.write(bytes.subarray(at, end))) this.#arrive(whole[0]!, whole.subarray(prefixLength));
      } catch (error) {
        return { code: StatusCode.RESOURCE_EXHAUSTED, message: (error as Error).message };
      }
      // A message may have ended the call.
      if (this.#assembler !== assembler) break;
      this.#countPartial(assembler.partialBytes);
      if (this.#partialBytes > 0 && this.#connection !== undefined && this.#connection.partialBytes > partialBytesMax)
        return {
          code: StatusCode.RESOURCE_EXHAUSTED,
          message: `more than ${partialBytesMax} bytes of unfinished messages on one connection`,
        };
      break;
    }
    return undefined;
  }

  #arrive(flag: number, bytes: Buffer): void {
    if (!this.#isPaused && !this.#isHeld && !this.#isDelivering) {
      this.onMessageBytes(flag, bytes);
      return;
    }
    // Most calls have one message, and a push to an empty array would reserve room for 17.
    if (this.#inbox === undefined) this.#inbox = [{ flag, bytes }];
    else this.#inbox.push({ flag, bytes });
    const cost = bytes.length + messageOverhead;
    this.#inboxBytes += cost;
    this.#connection?.hold(cost);
  }

  /** Delivers waiting messages in a loop instead of recursively, because there may be thousands. */
  #deliver(): void {
    if (this.#isDelivering || this.#inbox === undefined) return;
    this.#isDelivering = true;
    let next = 0;
    try {
      while (!this.#isPaused && this.#inbox !== undefined && next < this.#inbox.length) {
        const { flag, bytes } = this.#inbox[next++]!;
        const cost = bytes.length + messageOverhead;
        this.#inboxBytes -= cost;
        this.#connection?.hold(-cost);
        this.onMessageBytes(flag, bytes);
      }
    } finally {
      this.#isDelivering = false;
      this.#inbox?.splice(0, next);
      if (this.#inbox?.length === 0) this.#inbox = undefined;
    }
  }

  /** Reports the end once everything before it is read. Otherwise enlarges the peer's window if necessary. */
  #settle(): void {
    if (this.#isHeld || this.#inbox !== undefined) return;
    if (this.isEndedByPeer) {
      if (this.#endIsReported || (this.#isRequest && this.#isPaused)) return;
      this.#endIsReported = true;
      this.onPeerEnd(this.#assembler?.isPartial === true);
      return;
    }
    const connection = this.#connection;
    if (this.#isPaused || connection === undefined) return;
    const { streamWindow } = connection;
    if (this.#receiveWindow > streamWindow / 2) return;
    connection.allowMore(this.id, streamWindow - this.#receiveWindow);
    this.#receiveWindow = streamWindow;
  }

  // ---- output ----

  /**
   * Sends a message, or queues the part of it that cannot be sent now.
   *
   * @param flag 1 for a compressed message.
   * @returns false if the queue is long. Wait for {@link onRoom}.
   */
  protected sendMessage(message: Uint8Array, endsStream = false, flag = 0): boolean {
    const connection = this.#connection;
    const gone = this.#queue === undefined && connection !== undefined ? this.#sendNow(connection, message, endsStream, flag) : 0;
    if (gone === prefixLength + message.length) return true;
    this.#enqueue(message, gone, flag);
    this.#wantsEnd ||= endsStream;
    this.#wantsDrain ||= this.#queuedBytes >= highWaterMark;
    return !this.#wantsDrain;
  }

  /** Returns the number of bytes sent, including the prefix. */
  #sendNow(connection: Http2Connection<unknown, Multiplexed>, message: Uint8Array, endsStream: boolean, flag: number): number {
    const total = prefixLength + message.length;
    let gone = 0;
    while (gone < total) {
      const length = Math.min(total - gone, frameBytesMax, this.sendWindow, connection.sendWindow);
      if (length < prefixLength && length < total - gone) break;
      if (!connection.hasRoom) break;
      const start = connection.output.take(frameHeaderLength + length);
      const { bytes } = connection.output;
      const flags = endsStream && gone + length === total ? Flag.END_STREAM : 0;
      let at = writeFrameHeader(bytes, start, length, FrameType.DATA, flags, this.id);
      const end = at + length;
      if (gone === 0) {
        bytes[at] = flag;
        at = writeUint32(bytes, at + 1, message.length);
        gone = prefixLength;
      }
      const from = gone - prefixLength;
      gone += end - at;
      bytes.set(end - at === message.length ? message : message.subarray(from, from + end - at), at);
      this.sendWindow -= length;
      connection.sendWindow -= length;
      connection.hasSent = true;
    }
    if (gone > 0) connection.wake();
    return gone;
  }

  /** Ends this side of the stream after the queued data. */
  protected sendEnd(): void {
    if (this.#queue === undefined && this.#connection !== undefined) this.writeEnd();
    else this.#wantsEnd = true;
  }

  sendQueued(connection: Http2Connection<unknown, Multiplexed>): boolean {
    for (let frames = 0; frames < framesInTurn && this.#queue !== undefined; frames++) {
      const room = Math.min(frameBytesMax, this.sendWindow, connection.sendWindow);
      if (room <= 0 || !connection.hasRoom) break;
      this.#sendFrame(connection, this.#queue, room);
    }
    if (this.#queue === undefined && this.#wantsEnd) {
      this.#wantsEnd = false;
      this.writeEnd();
    } else if (this.#wantsDrain && this.#queuedBytes < highWaterMark) {
      this.#wantsDrain = false;
      this.onRoom();
    }
    return this.#queue !== undefined && this.sendWindow > 0;
  }

  /** Drops the send queue. */
  protected dropQueue(): void {
    this.#queue = undefined;
    if (this.#connection !== undefined) this.#connection.queuedBytes -= this.#queuedBytes;
    this.#queuedBytes = 0;
  }

  #enqueue(message: Uint8Array, gone: number, flag: number): void {
    this.#queue ??= [];
    const rest = message.subarray(Math.max(0, gone - prefixLength));
    const prefix = gone === 0 ? prefixLength : 0;
    const isLarge = rest.length >= largeBytes;
    const copied = prefix + (isLarge ? 0 : rest.length);
    if (copied > 0) {
      const piece = this.#pieceFor(this.#queue, copied);
      if (prefix > 0) {
        piece.bytes[piece.end] = flag;
        writeUint32(piece.bytes, piece.end + 1, message.length);
      }
      if (!isLarge) piece.bytes.set(rest, piece.end + prefix);
      piece.end += copied;
    }
    if (isLarge) this.#queue.push({ bytes: viewOf(rest), end: rest.length });
    this.#queuedBytes += prefix + rest.length;
    if (this.#connection === undefined) return;
    this.#connection.queuedBytes += prefix + rest.length;
    this.#connection.wait(this);
  }

  /**
   * Returns a piece with room for `length` more bytes: the last one, or a new one. Messages share pieces, and therefore
   * frames.
   */
  #pieceFor(queue: Piece[], length: number): Piece {
    const last = queue.at(-1);
    if (last !== undefined && last.bytes.length - last.end >= length) return last;
    const capacity = Math.max(length, Math.min(frameBytesMax, 2 * this.#queuedBytes));
    const piece = { bytes: Buffer.allocUnsafe(capacity), end: 0 };
    queue.push(piece);
    return piece;
  }

  #sendFrame(connection: Http2Connection<unknown, Multiplexed>, queue: Piece[], room: number): void {
    const piece = queue[0]!;
    const length = Math.min(room, piece.end - this.#bytesGone);
    const { output } = connection;
    const start = output.take(frameHeaderLength + length);
    const at = writeFrameHeader(output.bytes, start, length, FrameType.DATA, 0, this.id);
    piece.bytes.copy(output.bytes, at, this.#bytesGone, this.#bytesGone + length);
    this.sendWindow -= length;
    connection.sendWindow -= length;
    connection.hasSent = true;
    this.#queuedBytes -= length;
    connection.queuedBytes -= length;
    this.#bytesGone += length;
    if (this.#bytesGone < piece.end) return;
    this.#bytesGone = 0;
    queue.shift();
    if (queue.length === 0) this.#queue = undefined;
  }
}

function viewOf(bytes: Uint8Array): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}
