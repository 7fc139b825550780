/** The numbers, ids and byte strings of peer packets, with limits for data from a network. */

/**
 * Thrown for data from a peer that is not a valid packet. Its connection can no longer be trusted, but the member is unharmed.
 */
export class PeerFormatError extends Error {
  readonly code = 'peer-format';

  constructor(message: string) {
    super(message);
    this.name = 'PeerFormatError';
  }
}

/** Longest varint: that of 2^53-1. */
const varintBytesMax = 8;
const slabBytes = 64 * 1024;
/** Byte strings of at least this size are not copied, but become separate parts. */
const sharedBytesMin = 16 * 1024;
/** Converts ids from and to bytes. The methods of Buffer for this create several bigints each. */
const idBytes = new Uint8Array(8);
const idView = new DataView(idBytes.buffer);
const idMax = 2n ** 64n - 1n;
const textEncoder = new TextEncoder();
const textDecoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

/**
 * Writes values one after the other, each byte once. Small values go into slabs that are never reused, so the result may be read
 * at any later time. Long byte strings are passed on without a copy, and must not change afterwards.
 */
export class BinaryWriter {
  #parts: Uint8Array[] = [];
  #slab: Buffer = Buffer.alloc(0);
  /** Start and end of the bytes in the slab that are not in a part yet. */
  #start = 0;
  #end = 0;

  /** Reserves bytes that the caller fills in later. */
  hole(length: number): Buffer {
    this.#reserve(length);
    this.#end += length;
    return this.#slab.subarray(this.#end - length, this.#end);
  }

  byte(value: number): void {
    this.#reserve(1);
    this.#slab[this.#end++] = value;
  }

  flag(value: boolean): void {
    this.byte(value ? 1 : 0);
  }

  /** Writes a number from 0 to 2^53-1 as a varint. */
  number(value: number): void {
    if (!Number.isSafeInteger(value) || value < 0) throw new RangeError(`${value} does not fit a 53-bit field`);
    this.#reserve(varintBytesMax);
    let rest = value;
    for (; rest >= 0x80000000; rest = Math.floor(rest / 0x80)) this.#slab[this.#end++] = (rest % 0x80) | 0x80;
    for (; rest >= 0x80; rest >>>= 7) this.#slab[this.#end++] = (rest & 0x7f) | 0x80;
    this.#slab[this.#end++] = rest;
  }

  /** Writes the number of items that follow. */
  count(max: number, value: number): void {
    if (value > max) throw new RangeError(`a packet can have at most ${max} of these items, not ${value}`);
    this.number(value);
  }

  /** Writes 64 bits. */
  id(value: bigint): void {
    if (value < 0n || value > idMax) throw new RangeError(`${value} does not fit a 64-bit field`);
    this.#reserve(8);
    idView.setBigUint64(0, value, true);
    for (let at = 0; at < 8; at++) this.#slab[this.#end++] = idBytes[at]!;
  }

  /** Writes bytes, with their length before them. */
  data(value: Uint8Array): void {
    this.number(value.length);
    if (value.length >= sharedBytesMin) {
      this.#endPart();
      this.#parts.push(value);
      return;
    }
    this.#reserve(value.length);
    this.#slab.set(value, this.#end);
    this.#end += value.length;
  }

  /** Writes text as UTF-8, with its length before it. */
  text(value: string): void {
    this.data(value === '' ? noBytes : textEncoder.encode(value));
  }

  /** Returns everything that was written since the last call, in order. */
  take(): Uint8Array[] {
    this.#endPart();
    const parts = this.#parts;
    this.#parts = [];
    return parts;
  }

  #endPart(): void {
    if (this.#end > this.#start) this.#parts.push(this.#slab.subarray(this.#start, this.#end));
    this.#start = this.#end;
  }

  #reserve(length: number): void {
    if (this.#end + length <= this.#slab.length) return;
    this.#endPart();
    this.#slab = Buffer.allocUnsafeSlow(slabBytes);
    this.#start = 0;
    this.#end = 0;
  }
}

const noBytes: Uint8Array = new Uint8Array(0);

/**
 * Reads values one after the other. Every method throws {@link PeerFormatError} for invalid data, and allocates no
 * more memory than the data needs.
 */
export class BinaryReader {
  readonly #bytes: Uint8Array;
  /** Read once, because the getter is slow. */
  #buffer: ArrayBufferLike | undefined;
  #at = 0;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
  }

  byte(): number {
    const value = this.#bytes[this.#at];
    if (value === undefined) throw new PeerFormatError('a packet ends too early');
    this.#at += 1;
    return value;
  }

  flag(): boolean {
    const value = this.byte();
    if (value > 1) throw new PeerFormatError(`a flag has the value ${value}`);
    return value === 1;
  }

  number(): number {
    let value = 0;
    let scale = 1;
    for (let length = 1; length <= varintBytesMax; length += 1) {
      const byte = this.byte();
      value += (byte & 0x7f) * scale;
      if (byte < 0x80) {
        if (value > Number.MAX_SAFE_INTEGER) throw new PeerFormatError('a number exceeds 2^53-1');
        return value;
      }
      scale *= 0x80;
    }
    throw new PeerFormatError('a number exceeds 2^53-1');
  }

  id(): bigint {
    this.#need(8);
    for (let at = 0; at < 8; at++) idBytes[at] = this.#bytes[this.#at++]!;
    return idView.getBigUint64(0, true);
  }

  /** Returns a view of the packet. */
  data(): Uint8Array {
    const length = this.number();
    this.#need(length);
    const start = this.#at;
    this.#at += length;
    this.#buffer ??= this.#bytes.buffer;
    return new Uint8Array(this.#buffer, this.#bytes.byteOffset + start, length);
  }

  text(): string {
    const bytes = this.data();
    if (bytes.length === 0) return '';
    try {
      return textDecoder.decode(bytes);
    } catch (cause) {
      throw new PeerFormatError(`a string is not valid UTF-8: ${String(cause)}`);
    }
  }

  /**
   * Reads a list with its length before it, at most `max` items. Allocates memory item by item, so a false
   * length fails at the end of the packet.
   */
  list<T>(max: number, item: () => T): T[] {
    const count = this.number();
    if (count > max) throw new PeerFormatError(`a list of ${count} items is longer than ${max}`);
    const items: T[] = [];
    for (let left = count; left > 0; left -= 1) items.push(item());
    return items;
  }

  end(): void {
    if (this.#at !== this.#bytes.length) throw new PeerFormatError(`${this.#bytes.length - this.#at} bytes follow a packet`);
  }

  #need(length: number): void {
    if (this.#at + length > this.#bytes.length) throw new PeerFormatError('a packet ends too early');
  }
}
