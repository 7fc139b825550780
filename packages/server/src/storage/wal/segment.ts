import { join } from 'node:path';
import type { HardState } from '@conclave/raft';
import { bodyIsIntact, decodeHeader, headerBytes, type NewRecord, type RecordHeader, readNumber, writeId, writeNumber } from './record.ts';

/**
 * Alignment of batches in a segment. Because of it, no flush rewrites a file system block that holds acknowledged records: a
 * power cut can damage only the blocks being written. Disks write whole blocks anyway.
 */
export const blockBytes = 4096;

export function alignToBlock(offset: number): number {
  return Math.ceil(offset / blockBytes) * blockBytes;
}

/** The cluster and member that own a log. Their ids are computed as in etcd. */
export interface Identity {
  readonly clusterId: bigint;
  readonly memberId: bigint;
}

/** The state of the log between two batches: everything that the next batch depends on. */
export interface Position {
  /** Number of the preceding batch; 0 at the start of the log. */
  readonly batchSeq: number;
  readonly recSeq: number;
  /** `headCrc` of the preceding record. */
  readonly crc: number;
  /** Log index and term of the preceding entry, or of the snapshot that replaced it. */
  readonly index: number;
  readonly term: number;
}

export const startOfLog: Position = { batchSeq: 0, recSeq: 0, crc: 0, index: 0, term: 0 };

/** The place where the log leaves the preceding segment. Everything in that segment from `offset` on is void. */
export interface Link {
  /** 0 when there is no preceding segment. */
  readonly segSeq: number;
  readonly offset: number;
}

/**
 * The first record of a batch. It repeats the state that recovery needs to start reading here, so that recovery can
 * skip the applied part of a segment. `offset` is the offset of the batch itself: recovery does not start at a head
 * that was written to the wrong place.
 */
export interface BatchHead {
  readonly offset: number;
  /** The state just before this batch. */
  readonly start: Position;
  /** The hard state just before this batch; undefined when none was ever written. */
  readonly hardState: HardState | undefined;
}

/**
 * The first record of a segment. It links to the end of the log in the preceding segment. The log is therefore one chain,
 * followed backwards from the newest segment. Anything a crash left outside of this chain is void and never has to be rewritten.
 */
export interface SegmentHead extends BatchHead {
  readonly offset: 0;
  readonly identity: Identity;
  readonly salt: number;
  readonly link: Link;
}

const batchHeadBytes = 32;
const segmentHeadBytes = 64;

/** Encodes the head of a batch. `BatchWriter` is at `start`, and writes `start.batchSeq`, `recSeq` and `crc` into the header. */
export function batchHeadRecord(head: BatchHead): NewRecord {
  const body = Buffer.allocUnsafe(batchHeadBytes);
  writeBatchHead(body, head);
  return { type: 'batchHead', index: head.start.index, term: head.start.term, body };
}

export function segmentHeadRecord(head: SegmentHead): NewRecord {
  const body = Buffer.alloc(segmentHeadBytes);
  writeBatchHead(body, head);
  writeId(body, 32, head.identity.clusterId);
  writeId(body, 40, head.identity.memberId);
  writeNumber(body, 48, head.link.offset);
  body.writeUInt32LE(head.link.segSeq, 56);
  body.writeUInt32LE(head.salt, 60);
  return { type: 'segmentHead', index: head.start.index, term: head.start.term, body };
}

function writeBatchHead(body: Buffer, { offset, hardState = noHardState }: BatchHead): void {
  writeNumber(body, 0, offset);
  writeNumber(body, 8, hardState.term);
  writeId(body, 16, hardState.vote);
  writeNumber(body, 24, hardState.commit);
}

const noHardState: HardState = { term: 0, vote: 0n, commit: 0 };

/** Decodes the head of a batch or segment. Returns undefined for a record of another type, or a body of the wrong length. */
export function decodeBatchHead(header: RecordHeader, body: Buffer): BatchHead | undefined {
  if (body.length !== (header.type === 'segmentHead' ? segmentHeadBytes : batchHeadBytes)) return undefined;
  if (header.type !== 'segmentHead' && header.type !== 'batchHead') return undefined;
  const hardState = { term: readNumber(body, 8), vote: body.readBigUInt64LE(16), commit: readNumber(body, 24) };
  const isNone = hardState.term === 0 && hardState.vote === 0n && hardState.commit === 0;
  return {
    offset: readNumber(body, 0),
    start: { batchSeq: header.batchSeq - 1, recSeq: header.recSeq - 1, crc: header.prevCrc, index: header.index, term: header.term },
    hardState: isNone ? undefined : hardState,
  };
}

function decodeSegmentHead(header: RecordHeader, body: Buffer): SegmentHead | undefined {
  const head = header.type === 'segmentHead' ? decodeBatchHead(header, body) : undefined;
  if (head?.offset !== 0) return undefined;
  return {
    ...head,
    offset: 0,
    identity: { clusterId: body.readBigUInt64LE(32), memberId: body.readBigUInt64LE(40) },
    link: { segSeq: body.readUInt32LE(56), offset: readNumber(body, 48) },
    salt: body.readUInt32LE(60),
  };
}

/** Number of bytes that {@link readHead} needs from the start of a file. */
export const headRecordBytes: number = headerBytes + segmentHeadBytes;

/** Reads the head at the start of a segment. Returns undefined when it is missing, damaged, or that of another segment. */
export function readHead(bytes: Buffer, segSeq: number): SegmentHead | undefined {
  const header = decodeHeader(bytes, 0, 0);
  if (header === undefined || header.segSeq !== segSeq) return undefined;
  const body = bytes.subarray(headerBytes, headerBytes + header.length);
  if (body.length !== header.length || !bodyIsIntact(header, body)) return undefined;
  return decodeSegmentHead(header, body);
}

export function segmentPath(dir: string, segSeq: number): string {
  return join(dir, `${segSeq.toString(16).padStart(8, '0')}.wal`);
}

/** Path of a segment that is being created. Such a file is not part of the log, and may be removed when the log is not open. */
export function unfinishedPath(dir: string, segSeq: number): string {
  return join(dir, `${segSeq.toString(16).padStart(8, '0')}.tmp`);
}

export function isUnfinishedName(name: string): boolean {
  return /^[0-9a-f]{8}\.tmp$/.test(name);
}

export function segSeqOfName(name: string): number | undefined {
  return /^[0-9a-f]{8}\.wal$/.test(name) ? Number.parseInt(name.slice(0, 8), 16) : undefined;
}
