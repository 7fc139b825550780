import { type CallMemory, countedBytes, type MemoryHolder } from '../calls/call-memory.ts';
import { MessageAssembler, prefixLength } from '../calls/message-assembler.ts';
import { freePart, isLarge, type MessageParts } from '../calls/message-parts.ts';
import { StatusCode } from '../status.ts';
import type { Http2Connection, Multiplexed } from './connection.ts';
import { ErrorCode, Flag, FrameType, frameBytesMax, frameHeaderLength, writeFrameHeader, writeUint32 } from './frames.ts';

/** Queued bytes from which on a writer must wait. */
const highWaterMark = 64 * 1024;
/** Size from which on a queued message is not copied. Its sender must then not change it. */
const largeBytes = 256 * 1024;
/** Size up to which a message, such as a renewal, is sent however much data is in transit. */
const tinyBytes = 128;
/** Frames that a stream sends before others get their turn. */
const framesInTurn = 4;
/** Largest window for the rest of a response, beyond that of its stream. */
const extraWindowMax = 4 * 1024 * 1024;
/** Limit for the incomplete and unread requests of one connection. The call that exceeds it is refused. */
const keptBytesMax = 256 * 1024 * 1024;

/** Received bytes that are not split into messages yet. */
interface Unread {
  bytes: Buffer;
  start: number;
  end: number;
}

/** Bytes of one or more messages in the send queue. */
interface Piece {
  readonly bytes: Buffer;
  end: number;
  /** Set if the stream frees the bytes once it has sent them. */
  readonly isOwned: boolean;
}

/** The status of a call that violated a rule of gRPC. */
export interface StreamFailure {
  readonly code: number;
  readonly message: string;
}

/**
 * A stream of gRPC messages on either side. Splits data into messages, applies flow control while nothing is read, and
 * queues data that the peer does not accept yet.
 *
 * A paused stream keeps one message and at most one window of bytes. It never affects the window of the connection.
 */
export abstract class Http2Stream implements Multiplexed, MemoryHolder {
  id = 0;
  sendWindow = 0;
  /** Set when the peer has ended its side. */
  isEndedByPeer = false;
  /** Time at which the stream was first seen waiting for its window. Undefined again with each frame from its queue. */
  stalledAt: number | undefined;
  /** Bytes received, and bytes sent from the queue. */
  movedBytes = 0;
  /** False if the data is plain bytes. Each piece is then delivered like a message. */
  protected readonly hasMessages: boolean = true;
  /** Undefined until {@link open}. Data sent earlier waits. */
  #connection: Http2Connection<unknown, Multiplexed> | undefined;
  readonly #messageBytesMax: number;
  #assembler: MessageAssembler | undefined;
  /** The next message, and the flag that tells whether it is compressed. */
  #message: Buffer | undefined;
  #flag = 0;
  /** Data after that message. It stays in one buffer, because an empty message has 5 bytes on the wire and over 100 as an object. */
  #unread: Unread | undefined;
  /** This stream's shares of the connection's counts. */
  #keptBytes = 0;
  #heldBytes = 0;
  /** Set once received data is of no more use. */
  #isDiscarding = false;
  #isPaused = false;
  /** True on the server. The end of a request waits while reading is paused, and the end of a response does not. */
  readonly #isRequest: boolean;
  /** True until a server call is released to its handler. */
  #isHeld: boolean;
  #isDelivering = false;
  #endIsReported = false;
  #receiveWindow = 0;
  /** Rest of the content-length. Negative without one. */
  #missingBytes = -1;
  #queue: Piece[] | undefined;
  /** Bytes of the first piece in the queue that are already sent. */
  #bytesGone = 0;
  #queuedBytes = 0;
  #wantsDrain = false;
  #wantsEnd = false;
  /** Set on a server with a limit for all connections. */
  #memory: CallMemory | undefined;
  /** Bytes of the queue that `#memory` has counted. */
  #countedBytes = 0;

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

  /** Reports the buffers of this stream from now on. */
  protected countIn(memory: CallMemory | undefined): void {
    this.#memory = memory;
  }

  evict(): void {
    this.#connection?.failStream(this.id, ErrorCode.CANCEL);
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
    this.movedBytes += size;
    if (this.#receiveWindow < 0) {
      this.#connection?.failStream(this.id, ErrorCode.FLOW_CONTROL_ERROR);
      return;
    }
    if (!this.checkLength(end - start, endsStream)) return;
    if (endsStream) this.isEndedByPeer = true;
    if (this.#isHeld) {
      this.#heldBytes += end - start;
      this.#connection?.hold(end - start);
    }
    let at = start;
    while (at < end && !this.#hasUnread && !this.#isDiscarding) {
      at = this.#cut(bytes, at, end);
      this.#deliver();
    }
    if (at < end && !this.#isDiscarding) {
      this.#keep(bytes, at, end);
      this.#deliver();
    }
    this.#settle();
    if (this.#keptBytes > 0 && (this.#connection?.keptBytes ?? 0) > keptBytesMax)
      this.#refuse(`more than ${keptBytesMax} bytes of unfinished and unread messages on one connection`);
  }

  /** Called when the peer ends the stream without data. */
  receiveEnd(): void {
    if (!this.checkLength(0, true)) return;
    this.isEndedByPeer = true;
    this.#settle();
  }

  /** @param bytes the content-length that the peer has announced, or -1. */
  protected expectLength(bytes: number): void {
    this.#missingBytes = bytes;
  }

  /** Counts received data. Resets the stream and returns false if it contradicts the content-length (RFC 9113, section 8.1.1). */
  protected checkLength(bytes: number, endsStream: boolean): boolean {
    if (this.#missingBytes < 0) return true;
    this.#missingBytes -= bytes;
    if (endsStream ? this.#missingBytes === 0 : this.#missingBytes >= 0) return true;
    this.#connection?.failStream(this.id, ErrorCode.PROTOCOL_ERROR);
    return false;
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
    this.#unhold();
    this.#deliver();
    this.#settle();
  }

  /** Drops received data that will not be read, and all that follows. */
  protected dropInbox(): void {
    this.#isDiscarding = true;
    this.#message = undefined;
    this.#unread = undefined;
    this.#assembler = undefined;
    this.#unhold();
    this.#countKept();
  }

  get #hasUnread(): boolean {
    return this.#message !== undefined || this.#unread !== undefined;
  }

  #unhold(): void {
    if (this.#heldBytes > 0) this.#connection?.hold(-this.#heldBytes);
    this.#heldBytes = 0;
  }

  /** Counts only requests. A client has asked for its responses, and they may have any size. */
  #countKept(): void {
    if (!this.#isRequest || this.#connection === undefined) return;
    const bytes = (this.#assembler?.partialBytes ?? 0) + (this.#message?.length ?? 0) + (this.#unread?.end ?? 0);
    this.#connection.keptBytes += bytes - this.#keptBytes;
    const isCounted = this.hasMessages && countedBytes(bytes) !== countedBytes(this.#keptBytes);
    this.#keptBytes = bytes;
    if (!isCounted || this.#memory?.receiving(this, countedBytes(bytes)) !== false) return;
    this.dropInbox();
    this.evict();
  }

  #refuse(message: string): void {
    this.dropInbox();
    this.onFailure({ code: StatusCode.RESOURCE_EXHAUSTED, message });
  }

  /**
   * Reads at most up to the end of the next message.
   * @returns the position after the bytes that were read.
   */
  #cut(bytes: Buffer, at: number, end: number): number {
    if (!this.hasMessages) {
      this.#message = Buffer.from(bytes.subarray(at, end));
      return end;
    }
    if (this.#assembler?.isPartial !== true && end - at >= prefixLength) {
      const length = bytes.readUInt32BE(at + 1);
      const next = at + prefixLength + length;
      if (next <= end && length <= this.#messageBytesMax) {
        // Copied, because a message that is kept would otherwise keep the whole received chunk in memory.
        this.#message = Buffer.allocUnsafe(length);
        bytes.copy(this.#message, 0, at + prefixLength, next);
        this.#flag = bytes[at]!;
        return next;
      }
    }
    this.#assembler ??= new MessageAssembler(this.#messageBytesMax, !this.#isRequest);
    const next = Math.min(end, at + this.#assembler.missingBytes);
    try {
      const [whole] = this.#assembler.write(bytes.subarray(at, next));
      this.#message = whole?.subarray(prefixLength);
      this.#flag = whole?.[0] ?? 0;
    } catch (error) {
      this.#refuse((error as Error).message);
    }
    return next;
  }

  /** Appends to the unread data. The stream's window limits it, because that is renewed only when nothing is unread. */
  #keep(bytes: Buffer, start: number, end: number): void {
    this.#unread ??= { bytes: Buffer.allocUnsafe(end - start), start: 0, end: 0 };
    const unread = this.#unread;
    const needed = unread.end + end - start;
    if (needed > unread.bytes.length) {
      const larger = Buffer.allocUnsafe(Math.min(2 * needed, needed + this.#receiveWindow));
      unread.bytes.copy(larger, 0, 0, unread.end);
      unread.bytes = larger;
    }
    unread.end += bytes.copy(unread.bytes, unread.end, start, end);
  }

  /** Delivers waiting messages in a loop instead of recursively, because there may be thousands. */
  #deliver(): void {
    if (this.#isDelivering || this.#isHeld) return;
    this.#isDelivering = true;
    try {
      while (!this.#isPaused) {
        const message = this.#message;
        const unread = this.#unread;
        if (message !== undefined) {
          this.#message = undefined;
          this.onMessageBytes(this.#flag, message);
        } else if (unread !== undefined) {
          unread.start = this.#cut(unread.bytes, unread.start, unread.end);
          if (unread.start === unread.end) this.#unread = undefined;
        } else {
          break;
        }
      }
    } finally {
      this.#isDelivering = false;
    }
  }

  /** Reports the end once everything before it is read. Otherwise enlarges the peer's window if necessary. */
  #settle(): void {
    this.#countKept();
    if (this.#isHeld || this.#isDelivering || this.#hasUnread) return;
    if (this.isEndedByPeer) {
      if (this.#endIsReported || (this.#isRequest && this.#isPaused)) return;
      this.#endIsReported = true;
      this.onPeerEnd(this.#assembler?.isPartial === true);
      return;
    }
    const connection = this.#connection;
    if (this.#isPaused || connection === undefined || (this.#isRequest && this.#isDiscarding)) return;
    const window = connection.streamWindow + this.#extraWindow(connection);
    if (this.#receiveWindow > window / 2) return;
    connection.allowMore(this.id, window - this.#receiveWindow);
    this.#receiveWindow = window;
  }

  /** Returns room for the rest of a large response. Only a server that paces its data gets it: another would delay renewals with it. */
  #extraWindow({ acknowledgesEach }: Http2Connection<unknown, Multiplexed>): number {
    if (this.#isRequest || !acknowledgesEach || this.#assembler?.isPartial !== true) return 0;
    return Math.min(this.#assembler.missingBytes, extraWindowMax);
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
    this.#wantsEnd ||= endsStream;
    return this.#enqueue(message, gone, flag);
  }

  /** Like {@link sendMessage}, for a message in parts. */
  protected sendParts({ parts, length }: MessageParts): boolean {
    const prefix = Buffer.alloc(prefixLength);
    writeUint32(prefix, 1, length);
    this.#queue ??= [];
    const queue = this.#queue;
    // Adjacent small parts share a piece, and so their frames.
    const small: Uint8Array[] = [prefix];
    const add = (bytes: Buffer, isOwned: boolean): void => {
      if (bytes.length > 0) queue.push({ bytes, end: bytes.length, isOwned });
    };
    for (const part of parts) {
      if (!isLarge(part)) {
        small.push(part);
        continue;
      }
      add(Buffer.concat(small.splice(0)), false);
      add(viewOf(part), true);
    }
    add(Buffer.concat(small), false);
    return this.#queued(prefixLength + length);
  }

  /** Sends bytes without the prefix of a message. Returns false if the queue is long. */
  protected sendBytes(bytes: Uint8Array): boolean {
    return this.#enqueue(bytes, prefixLength, 0);
  }

  /** Returns the number of bytes sent, including the prefix. */
  #sendNow(connection: Http2Connection<unknown, Multiplexed>, message: Uint8Array, endsStream: boolean, flag: number): number {
    const total = prefixLength + message.length;
    const isBulk = message.length > tinyBytes;
    let gone = 0;
    while (gone < total) {
      const length = Math.min(total - gone, frameBytesMax, this.sendWindow, connection.sendWindow);
      if (length < prefixLength && length < total - gone) break;
      if (!(isBulk ? connection.hasRoomForBulk : connection.hasRoom)) break;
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
      if (isBulk) connection.countBulk(length);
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
      if (room <= 0 || !connection.hasRoomForBulk) break;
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
    this.#wantsEnd = false;
    if (this.#connection !== undefined) this.#connection.queuedBytes -= this.#queuedBytes;
    this.#queuedBytes = 0;
    this.#countQueued();
  }

  /** Includes the sent part of the first piece, which is freed as a whole. */
  #countQueued(): void {
    const bytes = this.#queue === undefined ? 0 : countedBytes(this.#queuedBytes + this.#bytesGone);
    if (bytes !== this.#countedBytes) this.#memory?.sending(this, bytes);
    this.#countedBytes = bytes;
  }

  /** Queues a message of which `gone` bytes, including the prefix, are sent. Returns false if the queue is long. */
  #enqueue(message: Uint8Array, gone: number, flag: number): boolean {
    this.#queue ??= [];
    const rest = message.subarray(Math.max(0, gone - prefixLength));
    const prefix = gone === 0 ? prefixLength : 0;
    const isUncopied = rest.length >= largeBytes;
    const copied = prefix + (isUncopied ? 0 : rest.length);
    if (copied > 0) {
      const piece = this.#pieceFor(this.#queue, copied);
      if (prefix > 0) {
        piece.bytes[piece.end] = flag;
        writeUint32(piece.bytes, piece.end + 1, message.length);
      }
      if (!isUncopied) piece.bytes.set(rest, piece.end + prefix);
      piece.end += copied;
    }
    if (isUncopied) this.#queue.push({ bytes: viewOf(rest), end: rest.length, isOwned: false });
    return this.#queued(prefix + rest.length);
  }

  /** Counts bytes that were added to the queue. Returns false if it is long. */
  #queued(bytes: number): boolean {
    this.#queuedBytes += bytes;
    if (this.#connection !== undefined) this.#connection.queuedBytes += bytes;
    this.#countQueued();
    this.#connection?.wait(this);
    this.#wantsDrain ||= this.#queuedBytes >= highWaterMark;
    return !this.#wantsDrain;
  }

  /**
   * Returns a piece with room for `length` more bytes: the last one, or a new one. Messages share pieces, and therefore
   * frames.
   */
  #pieceFor(queue: Piece[], length: number): Piece {
    const last = queue.at(-1);
    if (last !== undefined && last.bytes.length - last.end >= length) return last;
    const capacity = Math.max(length, Math.min(frameBytesMax, 2 * this.#queuedBytes));
    const piece = { bytes: Buffer.allocUnsafe(capacity), end: 0, isOwned: false };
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
    connection.countBulk(length);
    this.stalledAt = undefined;
    this.#queuedBytes -= length;
    connection.queuedBytes -= length;
    this.#bytesGone += length;
    this.movedBytes += length;
    if (this.#bytesGone < piece.end) return;
    this.#bytesGone = 0;
    queue.shift();
    if (piece.isOwned) freePart(piece.bytes);
    if (queue.length === 0) this.#queue = undefined;
    this.#countQueued();
  }
}

function viewOf(bytes: Uint8Array): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}
