import { Socket } from 'node:net';
import type { Duplex } from 'node:stream';

const chunkBytes = 64 * 1024;
/** Sent buffers for reuse by any connection, so that an idle connection holds none. */
const spare: Buffer[] = [];
const spareMax = 64;
/** Size of a first buffer when none is spare, as when thousands of connections send a short message in the same turn. */
const smallBytes = 512;

const none: Buffer = Buffer.alloc(0);

/**
 * Collects the output of a connection during a turn of the event loop, and writes it at once: a system call costs more
 * than a hundred frames.
 *
 * @example
 * const at = output.take(13);
 * writeUint32(output.bytes, at, …);
 */
export class Output {
  /** The buffer that `take` reserved room in. May change with each `take`. */
  bytes: Buffer = none;
  readonly #socket: Duplex;
  readonly #onWritten: () => void;
  #end = 0;
  readonly #full: Buffer[] = [];
  #underWay = 0;

  /** @param onWritten called when the socket has accepted the written data. */
  constructor(socket: Duplex, onWritten: () => void) {
    this.#socket = socket;
    this.#onWritten = onWritten;
  }

  /** Bytes that the socket has not accepted yet. */
  get length(): number {
    return this.#underWay + this.#full.length * chunkBytes + this.#end;
  }

  /**
   * Reserves room for `length` bytes, at most {@link chunkBytes}, which must be written before the next call.
   * @returns the position in {@link bytes}.
   */
  take(length: number): number {
    if (this.#end + length > this.bytes.length) this.#makeRoom(length);
    const at = this.#end;
    this.#end += length;
    return at;
  }

  /** Writes the collected output to the socket. */
  flush(): void {
    if (this.#end === 0) return;
    const socket = this.#socket;
    const last = this.bytes.subarray(0, this.#end);
    this.bytes = none;
    this.#end = 0;
    if (socket.destroyed || socket.writableEnded) return;
    if (this.#full.length === 0) {
      this.#write(last);
      return;
    }
    socket.cork();
    for (const chunk of this.#full.splice(0)) this.#write(chunk);
    this.#write(last);
    socket.uncork();
  }

  #makeRoom(length: number): void {
    const { bytes } = this;
    if (bytes === none && length <= smallBytes && spare.length === 0) {
      this.bytes = Buffer.allocUnsafeSlow(smallBytes);
      return;
    }
    this.bytes = spare.pop() ?? Buffer.allocUnsafeSlow(chunkBytes);
    if (this.#end + length <= chunkBytes) {
      bytes.copy(this.bytes, 0, 0, this.#end);
      return;
    }
    this.#full.push(bytes.subarray(0, this.#end));
    this.#end = 0;
  }

  #write(chunk: Buffer): void {
    this.#underWay += chunk.length;
    const isWhole = chunk.buffer.byteLength === chunkBytes;
    this.#socket.write(chunk, (error) => {
      this.#underWay -= chunk.length;
      // After an error the system may still use the buffer. So may the reader of a stream within the process.
      if (error != null) return;
      if (isWhole && spare.length < spareMax && this.#socket instanceof Socket) spare.push(Buffer.from(chunk.buffer));
      this.#onWritten();
    });
  }
}
