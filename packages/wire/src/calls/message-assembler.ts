/** Length of the prefix of every message: a flag (1 if compressed) and the message length as a 32-bit big-endian number. */
export const prefixLength = 5;

/**
 * Splits a stream of bytes into gRPC messages. Each message has one buffer, which grows as its bytes arrive: a client that
 * announces a large message costs no memory before it sends it, and the size of the pieces does not matter. The error
 * message is gRPC's own.
 */
export class MessageAssembler {
  readonly #maxBytes: number;
  readonly #firstBytes: number;
  readonly #prefix: Buffer = Buffer.alloc(prefixLength);
  #prefixFill = 0;
  #message: Buffer | undefined;
  #fill = 0;
  #end = 0;

  /**
   * @param maxBytes limit for a message as sent, without its prefix.
   * @param isAskedFor true for responses. Their buffers begin with up to 256 MiB, because growing copies a large one twice.
   */
  constructor(maxBytes: number, isAskedFor = false) {
    this.#maxBytes = maxBytes;
    this.#firstBytes = isAskedFor ? 256 << 20 : 16 << 10;
  }

  /** Returns the messages completed by `data`, each with its prefix. Throws if a message is longer than the limit. */
  write(data: Buffer): Buffer[] {
    const whole: Buffer[] = [];
    let at = 0;
    while (at < data.length) {
      at = this.#message === undefined ? this.#takePrefix(data, at) : this.#takeBody(this.#message, data, at);
      if (this.#message !== undefined && this.#fill === this.#end) {
        whole.push(this.#message.subarray(0, this.#end));
        this.#message = undefined;
      }
    }
    return whole;
  }

  /** Frees the incomplete message. Nothing may be written afterwards. */
  drop(): void {
    this.#message = undefined;
  }

  /** True if part of a message has arrived. A stream that ends now is incomplete. */
  get isPartial(): boolean {
    return this.#prefixFill > 0 || this.#message !== undefined;
  }

  /** Bytes received of the incomplete message. */
  get partialBytes(): number {
    return this.#message === undefined ? 0 : this.#fill;
  }

  /** Bytes that complete the prefix or, once that is known, the message. */
  get missingBytes(): number {
    return this.#message === undefined ? prefixLength - this.#prefixFill : this.#end - this.#fill;
  }

  #takePrefix(data: Buffer, at: number): number {
    const taken = data.copy(this.#prefix, this.#prefixFill, at, at + prefixLength - this.#prefixFill);
    this.#prefixFill += taken;
    if (this.#prefixFill === prefixLength) this.#begin();
    return at + taken;
  }

  #begin(): void {
    const length = this.#prefix.readUInt32BE(1);
    if (length > this.#maxBytes) throw new Error(`grpc: received message larger than max (${length} vs. ${this.#maxBytes})`);
    this.#end = prefixLength + length;
    this.#message = Buffer.allocUnsafe(Math.min(this.#end, this.#firstBytes));
    this.#prefix.copy(this.#message);
    this.#fill = prefixLength;
    this.#prefixFill = 0;
  }

  #takeBody(message: Buffer, data: Buffer, at: number): number {
    const wanted = Math.min(this.#end - this.#fill, data.length - at);
    const room = this.#fill + wanted <= message.length ? message : this.#grow(message, this.#fill + wanted);
    data.copy(room, this.#fill, at, at + wanted);
    this.#fill += wanted;
    return at + wanted;
  }

  #grow(message: Buffer, least: number): Buffer {
    const larger = Buffer.allocUnsafe(Math.min(this.#end, Math.max(least, message.length * 2)));
    message.copy(larger, 0, 0, this.#fill);
    this.#message = larger;
    return larger;
  }
}
