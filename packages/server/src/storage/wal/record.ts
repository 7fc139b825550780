import { crc32 } from 'node:zlib';

/**
 * The header of a log record. A record is a header of 56 bytes, the body, and zeroes up to a multiple
 * of 8. Numbers are little endian.
 *
 * | at | bytes | field    |                                                                              |
 * |----|-------|----------|------------------------------------------------------------------------------|
 * |  0 |     2 | magic    | `CW`                                                                         |
 * |  2 |     1 | version  | 1                                                                            |
 * |  3 |     1 | type     | see {@link recordTypes}; the highest bit is set on the last record of a batch |
 * |  4 |     4 | length   | of the body                                                                  |
 * |  8 |     4 | segSeq   | number of the segment this was written to                                    |
 * | 12 |     8 | batchSeq | number of the batch: one batch, one write, one fdatasync                     |
 * | 20 |     8 | recSeq   | number of the record                                                         |
 * | 28 |     8 | index    | log index; heads hold that of the preceding entry, hard states the commit     |
 * | 36 |     8 | term     |                                                                              |
 * | 44 |     4 | prevCrc  | headCrc of the preceding record                                              |
 * | 48 |     4 | bodyCrc  |                                                                              |
 * | 52 |     4 | headCrc  | of bytes 0 to 52, seeded with the salt of this log                           |
 *
 * The segment, batch and record numbers identify the one place where a record belongs. They expose a sector that was written to
 * the wrong place, or that still holds what a recycled segment held before: its checksums are intact, but its numbers differ. The
 * header has its own checksum, so that a reader can find intact records behind damage. The salt prevents a record that a client
 * stored as a value from being taken for a record of this log.
 */
export interface RecordHeader {
  readonly type: RecordType;
  readonly endsBatch: boolean;
  readonly length: number;
  readonly segSeq: number;
  readonly batchSeq: number;
  readonly recSeq: number;
  readonly index: number;
  readonly term: number;
  readonly prevCrc: number;
  readonly bodyCrc: number;
  readonly headCrc: number;
}

/** Fields of a record that the caller supplies. `BatchWriter` adds the rest of the header. */
export interface NewRecord {
  readonly type: RecordType;
  readonly index: number;
  readonly term: number;
  readonly body: Uint8Array;
}

/** Every batch starts with a head: the first batch of a segment with a `segmentHead`, every other with a `batchHead`. */
type RecordType = 'segmentHead' | 'batchHead' | 'entry' | 'confChange' | 'hardState' | 'snapshot';

/** Type numbers on disk. A number is never reused for another type. */
const recordTypes: Readonly<Record<RecordType, number>> = {
  segmentHead: 1,
  batchHead: 2,
  entry: 3,
  confChange: 4,
  hardState: 5,
  snapshot: 6,
};
const typeOfNumber: ReadonlyMap<number, RecordType> = new Map(
  Object.entries(recordTypes).map(([name, number]) => [number, name as RecordType]),
);

export const headerBytes = 56;
/**
 * The largest body that is written or accepted. It is far above any request, and bounds what a
 * reader allocates for a damaged length.
 */
export const maxBodyBytes: number = 64 * 1024 * 1024;
export const noBody: Uint8Array = new Uint8Array(0);

const magic = 0x5743; // 'CW'
const version = 1;
const endsBatchBit = 0x80;

/** The header that is being written, without its checksum. A view for each record would cost more than the checksum. */
const draft = new Uint8Array(52);
const fields = new DataView(draft.buffer);

/** Returns the size of a record in bytes, including header and padding. */
export function recordBytes(bodyLength: number): number {
  return (headerBytes + bodyLength + 7) & ~7;
}

/** Thrown for an intact header with a version or type that this software does not know. */
export class UnknownRecordError extends Error {}

/**
 * Reads the header at `at`. Returns undefined when there is no intact header. Segment heads need
 * salt 0, because they carry the salt.
 *
 * @throws UnknownRecordError when the header is intact but has an unknown version or type: newer software wrote it.
 */
export function decodeHeader(bytes: Buffer, at: number, salt: number): RecordHeader | undefined {
  if (at + headerBytes > bytes.length || bytes.readUInt16LE(at) !== magic) return undefined;
  const headCrc = bytes.readUInt32LE(at + 52);
  if (crc32(bytes.subarray(at, at + 52), salt) !== headCrc) return undefined;
  if (bytes[at + 2] !== version) throw new UnknownRecordError(`version ${bytes[at + 2]}`);
  const typeByte = bytes[at + 3]!;
  const type = typeOfNumber.get(typeByte & ~endsBatchBit);
  if (type === undefined) throw new UnknownRecordError(`type ${typeByte & ~endsBatchBit}`);
  const length = bytes.readUInt32LE(at + 4);
  if (length > maxBodyBytes) return undefined;
  return {
    type,
    endsBatch: (typeByte & endsBatchBit) !== 0,
    length,
    segSeq: bytes.readUInt32LE(at + 8),
    batchSeq: readNumber(bytes, at + 12),
    recSeq: readNumber(bytes, at + 20),
    index: readNumber(bytes, at + 28),
    term: readNumber(bytes, at + 36),
    prevCrc: bytes.readUInt32LE(at + 44),
    bodyCrc: bytes.readUInt32LE(at + 48),
    headCrc,
  };
}

/** Header fields that the writer adds to a {@link NewRecord}. */
export interface RecordPlace {
  readonly segSeq: number;
  readonly batchSeq: number;
  readonly recSeq: number;
  readonly prevCrc: number;
  readonly salt: number;
}

/** Writes header, body and padding at `at`, where `bytes` must have room for {@link recordBytes}. Returns the header checksum. */
export function encodeRecord(bytes: Buffer, at: number, record: NewRecord, place: RecordPlace): number {
  const { body } = record;
  if (body.length > maxBodyBytes) throw new RangeError(`a log record of ${body.length} bytes exceeds ${maxBodyBytes}`);
  fields.setUint16(0, magic, true);
  fields.setUint8(2, version);
  fields.setUint8(3, recordTypes[record.type]);
  fields.setUint32(4, body.length, true);
  fields.setUint32(8, place.segSeq, true);
  setNumber(12, place.batchSeq);
  setNumber(20, place.recSeq);
  setNumber(28, record.index);
  setNumber(36, record.term);
  fields.setUint32(44, place.prevCrc, true);
  fields.setUint32(48, crc32(body), true);
  bytes.set(body, at + headerBytes);
  const end = at + recordBytes(body.length);
  for (let padding = at + headerBytes + body.length; padding < end; padding++) bytes[padding] = 0;
  return sealHeader(bytes, at, place.salt);
}

/** Marks the record at `at` as the last of its batch. Returns the new header checksum. */
export function markEndOfBatch(bytes: Buffer, at: number, salt: number): number {
  bytes[at + 3]! |= endsBatchBit;
  for (let field = 0; field < draft.length; field++) draft[field] = bytes[at + field]!;
  return sealHeader(bytes, at, salt);
}

export function bodyIsIntact(header: RecordHeader, body: Uint8Array): boolean {
  return crc32(body) === header.bodyCrc;
}

/** Writes the draft and its checksum at `at`. */
function sealHeader(bytes: Buffer, at: number, salt: number): number {
  const headCrc = crc32(draft, salt);
  bytes.set(draft, at);
  bytes.writeUInt32LE(headCrc, at + 52);
  return headCrc;
}

/** Returns an unsafe integer for values above 2^53-1. Callers check the result, or compare it with an expected value. */
export function readNumber(bytes: Buffer, at: number): number {
  return bytes.readUInt32LE(at) + bytes.readUInt32LE(at + 4) * 0x1_0000_0000;
}

export function writeNumber(bytes: Buffer, at: number, value: number): void {
  bytes.writeUInt32LE(highWordOf(value), at + 4);
  bytes.writeUInt32LE(value >>> 0, at);
}

/** The id that was written last. Every batch repeats the vote, and converting a bigint is slow. */
const lastId = { id: 0n, bytes: Buffer.alloc(8) };

export function writeId(bytes: Buffer, at: number, id: bigint): void {
  if (id !== lastId.id) {
    lastId.bytes.writeBigUInt64LE(id);
    lastId.id = id;
  }
  bytes.set(lastId.bytes, at);
}

function setNumber(at: number, value: number): void {
  fields.setUint32(at + 4, highWordOf(value), true);
  fields.setUint32(at, value >>> 0, true);
}

function highWordOf(value: number): number {
  if (!Number.isSafeInteger(value) || value < 0) throw new RangeError(`a log record cannot hold the number ${value}`);
  return Math.floor(value / 0x1_0000_0000);
}
