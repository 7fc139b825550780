/** The file format of bbolt, etcd's storage engine. DESIGN.md shows the layout. All numbers are little endian. */

import type { Row } from '../storage/backend/backend.ts';

/** Rows by ascending key, a few at a time. Their bytes stay valid. */
export type RowBatches = AsyncIterable<readonly Row[]> | Iterable<readonly Row[]>;

/** The tables of a database, by ascending name. Each call of a function reads the same rows again. */
export type Buckets = ReadonlyMap<string, () => RowBatches>;

export const pageTypes = { branch: 0x01, leaf: 0x02, meta: 0x04, freeList: 0x10 } as const;

export const pageHeaderBytes = 16;
export const elementBytes = 16;
/** Size of the value that describes a bucket: its root page, and a counter that etcd does not use. */
export const bucketHeaderBytes = 16;
/** Marks an element of a leaf whose value is a bucket. */
export const bucketFlag = 1;

export interface PageHeader {
  readonly id: number;
  readonly type: number;
  /** Number of elements. */
  readonly count: number;
  /** Number of following pages that belong to this one. */
  readonly overflow: number;
}

export function writePageHeader(page: Buffer, { id, type, count, overflow }: PageHeader): void {
  writeUint64(page, 0, id);
  page.writeUInt16LE(type, 8);
  page.writeUInt16LE(count, 10);
  page.writeUInt32LE(overflow, 12);
}

export function readPageHeader(page: Buffer): PageHeader {
  return { id: readUint64(page, 0), type: page.readUInt16LE(8), count: page.readUInt16LE(10), overflow: page.readUInt32LE(12) };
}

/** Content of the pages 0 and 1. The valid one with the higher transaction counts. */
export interface Meta {
  readonly pageBytes: number;
  /** Root page of the tree that lists the buckets. */
  readonly root: number;
  readonly freeList: number;
  /** Number of pages. The file may be longer. */
  readonly pages: number;
  readonly transaction: number;
}

export const metaBytes = 80;

const magic = 0xed0cdaed;
const formatVersion = 2;
const offsets = { magic: 16, version: 20, pageBytes: 24, root: 32, freeList: 48, pages: 56, transaction: 64, checksum: 72 } as const;

export function writeMeta(page: Buffer, meta: Meta): void {
  page.writeUInt32LE(magic, offsets.magic);
  page.writeUInt32LE(formatVersion, offsets.version);
  page.writeUInt32LE(meta.pageBytes, offsets.pageBytes);
  for (const field of ['root', 'freeList', 'pages', 'transaction'] as const) writeUint64(page, offsets[field], meta[field]);
  page.writeBigUInt64LE(metaChecksum(page), offsets.checksum);
}

/** Returns undefined if the bytes do not begin with a valid meta page. */
export function readMeta(page: Buffer): Meta | undefined {
  if (page.length < metaBytes || byteOrderOf(page) !== 'little' || page.readUInt32LE(offsets.version) !== formatVersion) return undefined;
  if (page.readBigUInt64LE(offsets.checksum) !== metaChecksum(page)) return undefined;
  return {
    pageBytes: page.readUInt32LE(offsets.pageBytes),
    root: readUint64(page, offsets.root),
    freeList: readUint64(page, offsets.freeList),
    pages: readUint64(page, offsets.pages),
    transaction: readUint64(page, offsets.transaction),
  };
}

/** Returns the byte order of the machine that wrote a meta page; undefined if the bytes lack bbolt's magic number. */
export function byteOrderOf(page: Buffer): 'little' | 'big' | undefined {
  if (page.length < offsets.version) return undefined;
  if (page.readUInt32LE(offsets.magic) === magic) return 'little';
  return page.readUInt32BE(offsets.magic) === magic ? 'big' : undefined;
}

export function readUint64(bytes: Buffer, at: number): number {
  return Number(bytes.readBigUInt64LE(at));
}

export function writeUint64(bytes: Buffer, at: number, value: number): void {
  bytes.writeBigUInt64LE(BigInt(value), at);
}

/** Returns the 64-bit FNV-1a hash of the fields. */
function metaChecksum(page: Buffer): bigint {
  let hash = 0xcbf29ce484222325n;
  for (const byte of page.subarray(offsets.magic, offsets.checksum)) hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n);
  return hash;
}
