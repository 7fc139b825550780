import { huffmanDecode, huffmanDecodedMax, huffmanEncode, huffmanLength } from './huffman.ts';

/** Alternating names and values in the order sent. */
export type Fields = readonly string[];

/**
 * Thrown when a header block cannot be decoded. The connection must end with COMPRESSION_ERROR, because the compression
 * state is lost.
 */
export class HpackError extends Error {}

/** Static table of RFC 7541, appendix A. The first field has index 1. */
const staticFields: Fields = [
  ...':authority||:method|GET|:method|POST|:path|/|:path|/index.html|:scheme|http|:scheme|https'.split('|'),
  ...[200, 204, 206, 304, 400, 404, 500].flatMap((status) => [':status', `${status}`]),
  ...['accept-charset', '', 'accept-encoding', 'gzip, deflate'],
  ...`accept-language accept-ranges accept access-control-allow-origin age allow authorization cache-control content-disposition content-encoding
    content-language content-length content-location content-range content-type cookie date etag expect expires from host if-match if-modified-since
    if-none-match if-range if-unmodified-since last-modified link location max-forwards proxy-authenticate proxy-authorization range referer refresh
    retry-after server set-cookie strict-transport-security transfer-encoding user-agent vary via www-authenticate`
    .split(/\s+/)
    .flatMap((name) => [name, '']),
];
const staticCount = staticFields.length / 2;

/** Bytes that each field counts for in a table or list, in addition to its name and value. */
const fieldOverhead = 32;

/** Initial value of SETTINGS_HEADER_TABLE_SIZE. */
const defaultTableBytes = 4_096;

const maxInteger = 0xffff_ffff;

/** Shared buffer for decoding strings up to this length. */
const scratch: Buffer = Buffer.allocUnsafeSlow(4_096);

/** Dynamic table. The newest field has index 0. */
class DynamicTable {
  readonly #names: string[] = [];
  readonly #values: string[] = [];
  /** Mask for ring buffer positions: a power of two, minus one. */
  readonly #mask: number;
  #next = 0;
  #bytes = 0;
  #maxBytes: number;
  count = 0;

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
    this.#mask = 2 ** Math.ceil(Math.log2(maxBytes / fieldOverhead + 1)) - 1;
  }

  name(index: number): string {
    return this.#names[(this.#next - 1 - index) & this.#mask]!;
  }

  value(index: number): string {
    return this.#values[(this.#next - 1 - index) & this.#mask]!;
  }

  /** Adds a field. One that is larger than the table empties it, which is not an error. */
  add(name: string, value: string): void {
    const bytes = name.length + value.length + fieldOverhead;
    this.#evict(this.#maxBytes - bytes);
    if (bytes > this.#maxBytes) return;
    this.#names[this.#next] = name;
    this.#values[this.#next] = value;
    this.#next = (this.#next + 1) & this.#mask;
    this.#bytes += bytes;
    this.count++;
  }

  resize(maxBytes: number): void {
    this.#maxBytes = maxBytes;
    this.#evict(maxBytes);
  }

  #evict(toBytes: number): void {
    while (this.#bytes > toBytes && this.count > 0) {
      const oldest = (this.#next - this.count) & this.#mask;
      this.#bytes -= this.#names[oldest]!.length + this.#values[oldest]!.length + fieldOverhead;
      // Releases the strings.
      this.#names[oldest] = '';
      this.#values[oldest] = '';
      this.count--;
    }
  }
}

interface Known<T> {
  readonly bytes: Uint8Array;
  readonly result: T;
}

/** Number of cached results, a power of two, and the longest input that is cached. */
const places = 64;
const knownBytesMax = 256;

/**
 * Caches results for recurring byte sequences. Bytes are cached when they arrive for the second time, so that unique ones
 * cost no memory and evict nothing.
 */
class Recurring<T> {
  /** Hashes of the last added bytes, and the cached results, by slot. */
  readonly #hashes: Int32Array = new Int32Array(places);
  readonly #known: (Known<T> | undefined)[] = new Array(places).fill(undefined);
  #isEmpty = true;
  /** Hash of the bytes in the last `find`. */
  #hash = 0;

  find(bytes: Uint8Array, start: number, end: number): Known<T> | undefined {
    const length = end - start;
    if (length > knownBytesMax) return undefined;
    let hash = length;
    for (let at = start; at < end; at++) hash = Math.imul(hash ^ bytes[at]!, 0x0100_0193);
    this.#hash = hash;
    const known = this.#known[placeOf(hash)];
    if (known === undefined || known.bytes.length !== length) return undefined;
    for (let at = 0; at < length; at++) if (known.bytes[at] !== bytes[start + at]) return undefined;
    return known;
  }

  /** Adds the result for bytes that the last `find` did not find. */
  add(bytes: Uint8Array, start: number, end: number, result: T): void {
    if (end - start > knownBytesMax) return;
    const place = placeOf(this.#hash);
    if (this.#hashes[place] === this.#hash) {
      this.#known[place] = { bytes: new Uint8Array(bytes.subarray(start, end)), result };
      this.#isEmpty = false;
    }
    this.#hashes[place] = this.#hash;
  }

  clear(): void {
    if (this.#isEmpty) return;
    this.#known.fill(undefined);
    this.#isEmpty = true;
  }
}

function placeOf(hash: number): number {
  return (hash ^ (hash >>> 15)) & (places - 1);
}

/**
 * Limit for strings that are built character by character. For these, that is cheaper than a call into Buffer or a cache
 * lookup.
 */
const shortBytes = 8;

/** Decodes the header blocks of a connection, in the order in which they arrive. */
export class HpackDecoder<T> {
  readonly #maxTableBytes: number;
  readonly #maxListBytes: number;
  readonly #interpret: (fields: Fields | undefined) => T;
  readonly #table: DynamicTable;
  /** State of the current block: the next position, and whether the block changes the dynamic table. */
  #at = 0;
  #changesTable = false;
  /** Results by encoded block, valid until the dynamic table changes. */
  readonly #blocks: Recurring<T> = new Recurring();
  readonly #strings: Recurring<string> = new Recurring();

  /**
   * @param maxTableBytes our SETTINGS_HEADER_TABLE_SIZE, at least 4,096. It never changes, so the peer need not send size
   * updates.
   * @param maxListBytes limit for a list, which counts name, value and 32 bytes per field.
   * @param interpret converts a list for the connection. Called once per distinct block while the result stays valid.
   * Gets `undefined` for a list that is too long.
   */
  constructor(maxTableBytes: number, maxListBytes: number, interpret: (fields: Fields | undefined) => T) {
    if (maxTableBytes < defaultTableBytes) throw new RangeError(`a peer may use ${defaultTableBytes} bytes before it learns of less`);
    this.#maxTableBytes = maxTableBytes;
    this.#maxListBytes = maxListBytes;
    this.#interpret = interpret;
    this.#table = new DynamicTable(maxTableBytes);
  }

  /** Decodes the header block in `bytes` between `start` and `end`. Throws HpackError. */
  decode(bytes: Buffer, start: number, end: number): T {
    const known = this.#blocks.find(bytes, start, end);
    if (known !== undefined) return known.result;
    const result = this.#interpret(this.#read(bytes, start, end));
    if (!this.#changesTable) this.#blocks.add(bytes, start, end, result);
    return result;
  }

  #read(bytes: Buffer, start: number, end: number): Fields | undefined {
    this.#at = start;
    this.#changesTable = false;
    this.#readSizeUpdates(bytes, end);
    const fields: string[] = [];
    const table = this.#table;
    let listBytes = 0;
    while (this.#at < end) {
      const first = bytes[this.#at]!;
      let name: string;
      let value: string;
      if (first >= 0x80) {
        const index = this.#readInteger(bytes, end, 0x7f);
        name = this.#nameAt(index);
        value = index <= staticCount ? staticFields[index * 2 - 1]! : table.value(index - staticCount - 1);
      } else if (first >= 0x40) {
        name = this.#readName(bytes, end, 0x3f);
        value = this.#readString(bytes, end);
        this.#tableChanges();
        table.add(name, value);
      } else if (first >= 0x20) {
        throw new HpackError('HPACK: table size update that is not at the beginning of a block, or the third one there');
      } else {
        name = this.#readName(bytes, end, 0x0f);
        value = this.#readString(bytes, end);
      }
      listBytes += name.length + value.length + fieldOverhead;
      if (listBytes <= this.#maxListBytes) fields.push(name, value);
    }
    return listBytes <= this.#maxListBytes ? fields : undefined;
  }

  /** Reads up to two size updates: the smallest size since the last block, and the final one. */
  #readSizeUpdates(bytes: Buffer, end: number): void {
    for (let updates = 0; updates < 2 && this.#at < end && bytes[this.#at]! >>> 5 === 1; updates++) {
      const size = this.#readInteger(bytes, end, 0x1f);
      if (size > this.#maxTableBytes) {
        throw new HpackError(`HPACK: table size update to ${size} bytes, above our setting of ${this.#maxTableBytes}`);
      }
      this.#tableChanges();
      this.#table.resize(size);
    }
  }

  #tableChanges(): void {
    this.#changesTable = true;
    this.#blocks.clear();
  }

  #nameAt(index: number): string {
    if (index === 0) throw new HpackError('HPACK: index 0');
    if (index <= staticCount) return staticFields[index * 2 - 2]!;
    const { count } = this.#table;
    if (index - staticCount > count) throw new HpackError(`HPACK: index ${index}, the last one is ${staticCount + count}`);
    return this.#table.name(index - staticCount - 1);
  }

  /** Reads the name of a literal, which is an index or a string. */
  #readName(bytes: Buffer, end: number, mask: number): string {
    const index = this.#readInteger(bytes, end, mask);
    return index === 0 ? this.#readString(bytes, end) : this.#nameAt(index);
  }

  #readString(bytes: Buffer, end: number): string {
    const from = this.#at;
    const isHuffman = from < end && bytes[from]! >= 0x80;
    const length = this.#readInteger(bytes, end, 0x7f);
    const start = this.#at;
    if (length > end - start) throw new HpackError(`HPACK: block ends within a string of ${length} bytes`);
    this.#at = start + length;
    if (length <= shortBytes) return isHuffman ? huffmanText(bytes, start, this.#at) : latin1Text(bytes, start, this.#at);

    // The cache key includes the length byte, whose first bit tells the encoding.
    const known = this.#strings.find(bytes, from, this.#at);
    if (known !== undefined) return known.result;
    const text = isHuffman ? huffmanText(bytes, start, this.#at) : latin1Text(bytes, start, this.#at);
    this.#strings.add(bytes, from, this.#at, text);
    return text;
  }

  /** Reads an integer. `mask` covers its bits in the first byte. */
  #readInteger(bytes: Buffer, end: number, mask: number): number {
    if (this.#at >= end) throw new HpackError('HPACK: block ends before an integer');
    const prefix = bytes[this.#at++]! & mask;
    return prefix < mask ? prefix : this.#readLongInteger(bytes, end, mask);
  }

  #readLongInteger(bytes: Buffer, end: number, prefix: number): number {
    let value = prefix;
    // 32 bits need at most five bytes of seven bits each. Anything longer is too large, or padded with zeros.
    for (let factor = 1; factor <= 2 ** 28; factor *= 128) {
      if (this.#at >= end) throw new HpackError('HPACK: block ends within an integer');
      const byte = bytes[this.#at++]!;
      value += (byte & 0x7f) * factor;
      if (byte < 0x80 && value <= maxInteger) return value;
    }
    throw new HpackError('HPACK: integer of more than 32 bits');
  }
}

function latin1Text(bytes: Buffer, start: number, end: number): string {
  if (end - start > shortBytes) return bytes.toString('latin1', start, end);
  let text = '';
  for (let at = start; at < end; at++) text += String.fromCharCode(bytes[at]!);
  return text;
}

function huffmanText(bytes: Buffer, start: number, end: number): string {
  const maxLength = huffmanDecodedMax(end - start);
  const out = maxLength <= scratch.length ? scratch : Buffer.allocUnsafe(maxLength);
  const length = huffmanDecode(bytes, start, end, out);
  if (length === 'EOS') throw new HpackError('HPACK: EOS in a string');
  if (length === 'padding') throw new HpackError('HPACK: string padded with more than 7 bits, or not with ones');
  return latin1Text(out, 0, length);
}

/** Returns the largest encoded size of a literal: its first byte, two lengths, name and value. */
export function literalBytesMax(name: string, value: string): number {
  return name.length + value.length + 13;
}

/** Position of a name in a table, and the positions of its fields by value. */
interface Positions {
  readonly position: number;
  readonly byValue: Map<string, number>;
}

function addPosition(names: Map<string, Positions>, name: string, value: string, position: number): void {
  const known = names.get(name);
  if (known === undefined) names.set(name, { position, byValue: new Map([[value, position]]) });
  else known.byValue.set(value, position);
}

const staticNames = new Map<string, Positions>();
for (let index = 1; index <= staticCount; index++) {
  addPosition(staticNames, staticFields[index * 2 - 2]!, staticFields[index * 2 - 1]!, index);
}

/** Limits for the cache of encoded blocks: their number and their length. Callers may pass a new array each time. */
const rememberedArrays = 256;
const rememberedBytesMax = 1_024;

/** Encodes the header blocks of a connection. The peer must receive all of them, in the order in which they were encoded. */
export class HpackEncoder {
  /** Table size in use. Never above the default, which is enough for gRPC's fields. */
  #maxBytes: number = defaultTableBytes;
  #bytes = 0;
  /**
   * The peer's dynamic table. Positions count from the oldest field, which has 1. Fields are never evicted. Only `resize`
   * empties the table.
   */
  readonly #names: Map<string, Positions> = new Map();
  #count = 0;
  readonly #blocks: Map<Fields, Buffer> = new Map();
  #owesSizeUpdate = false;

  /** Applies the peer's SETTINGS_HEADER_TABLE_SIZE. The next block starts with the size updates that RFC 7541 §4.2 requires. */
  resize(maxTableBytes: number): void {
    const maxBytes = Math.min(maxTableBytes, defaultTableBytes);
    if (maxBytes === this.#maxBytes) return;
    this.#maxBytes = maxBytes;
    this.#owesSizeUpdate = true;
    this.#bytes = 0;
    this.#count = 0;
    this.#names.clear();
    this.#blocks.clear();
  }

  /**
   * Returns the block for `fields`, which the caller must copy and not modify. For the same array this is a lookup while
   * the table does not change. Fields that fit without evicting others are added to the dynamic table. Others are sent as
   * literals without indexing.
   */
  encode(fields: Fields): Buffer {
    return this.#blocks.get(fields) ?? this.#encodeNew(fields);
  }

  #encodeNew(fields: Fields): Buffer {
    let maxBytes = 8;
    for (let at = 0; at < fields.length; at += 2) maxBytes += literalBytesMax(fields[at]!, fields[at + 1]!);
    const out = Buffer.allocUnsafe(maxBytes);
    const count = this.#count;
    const start = this.#owesSizeUpdate ? this.#writeSizeUpdates(out) : 0;
    let at = start;
    for (let field = 0; field < fields.length; field += 2) at = this.#writeField(out, at, fields[field]!, fields[field + 1]!);
    const block = out.subarray(0, at);
    const changesTable = start > 0 || count !== this.#count;
    if (changesTable || this.#blocks.size === rememberedArrays) this.#blocks.clear();
    if (!changesTable && at <= rememberedBytesMax) this.#blocks.set(fields, block);
    return block;
  }

  /**
   * Writes an update to size 0 first. It is below all sizes that the peer has set since the last block, and empties the
   * peer's table as `resize` has emptied ours. Go's decoder accepts a second update only if the table is empty.
   */
  #writeSizeUpdates(out: Buffer): number {
    this.#owesSizeUpdate = false;
    const at = writeInteger(out, 0, 0x20, 0x1f, 0);
    return this.#maxBytes === 0 ? at : writeInteger(out, at, 0x20, 0x1f, this.#maxBytes);
  }

  #writeField(out: Buffer, start: number, name: string, value: string): number {
    const index = this.#fieldIndex(name, value);
    if (index !== 0) return writeInteger(out, start, 0x80, 0x7f, index);

    const bytes = name.length + value.length + fieldOverhead;
    const fits = this.#bytes + bytes <= this.#maxBytes;
    const nameIndex = this.#nameIndex(name);
    let at = fits ? writeInteger(out, start, 0x40, 0x3f, nameIndex) : writeInteger(out, start, 0, 0x0f, nameIndex);
    if (nameIndex === 0) at = writeShortest(out, at, name);
    if (fits) {
      this.#bytes += bytes;
      addPosition(this.#names, name, value, ++this.#count);
    }
    return writeShortest(out, at, value);
  }

  /** Returns 0 if neither table has the field. */
  #fieldIndex(name: string, value: string): number {
    return staticNames.get(name)?.byValue.get(value) ?? this.#indexOf(this.#names.get(name)?.byValue.get(value));
  }

  /** Returns 0 if neither table has the name. */
  #nameIndex(name: string): number {
    return staticNames.get(name)?.position ?? this.#indexOf(this.#names.get(name)?.position);
  }

  #indexOf(position: number | undefined): number {
    return position === undefined ? 0 : staticCount + 1 + this.#count - position;
  }

  /**
   * Writes a field that differs for each call, such as grpc-timeout or grpc-message, as a literal without indexing. It
   * follows a block from `encode`. `out` must have room for `literalBytesMax(name, value)`.
   * @returns the offset after the field.
   */
  writeLiteral(out: Buffer, at: number, name: string, value: string): number {
    const nameIndex = this.#nameIndex(name);
    const behindIndex = writeInteger(out, at, 0, 0x0f, nameIndex);
    return writePlain(out, nameIndex === 0 ? writePlain(out, behindIndex, name) : behindIndex, value);
  }

  /** Encodes fields as {@link writeLiteral} does, to follow a block of {@link encode}. */
  literals(fields: Fields): Buffer {
    let length = 0;
    for (let at = 0; at < fields.length; at += 2) length += literalBytesMax(fields[at]!, fields[at + 1]!);
    const block = Buffer.allocUnsafe(length);
    let end = 0;
    for (let at = 0; at < fields.length; at += 2) end = this.writeLiteral(block, end, fields[at]!, fields[at + 1]!);
    return block.subarray(0, end);
  }
}

/** Writes an integer. `mask` covers its bits in the first byte, and `flags` are the others. */
function writeInteger(out: Buffer, start: number, flags: number, mask: number, value: number): number {
  if (value < mask) {
    out[start] = flags | value;
    return start + 1;
  }
  let at = start;
  out[at++] = flags | mask;
  let left = value - mask;
  for (; left >= 0x80; left >>>= 7) out[at++] = 0x80 | (left & 0x7f);
  out[at++] = left;
  return at;
}

function writeShortest(out: Buffer, at: number, text: string): number {
  const length = huffmanLength(text);
  return length < text.length ? huffmanEncode(text, out, writeInteger(out, at, 0x80, 0x7f, length)) : writePlain(out, at, text);
}

/** Length from which on a call into Buffer is cheaper than a loop. */
const longText = 24;

function writePlain(out: Buffer, at: number, text: string): number {
  const start = writeInteger(out, at, 0, 0x7f, text.length);
  if (text.length >= longText) return start + out.write(text, start, 'latin1');
  for (let char = 0; char < text.length; char++) out[start + char] = text.charCodeAt(char);
  return start + text.length;
}
