import { ResponseHeader } from '@conclave/protocol';
import { allocateUnsafe } from '../storage/backend/slab.ts';
import type { RangeResult } from './range-read.ts';
import { putVarint, varintSize } from './varint.ts';

const headerTag = 0x0a;
export const kvTag = 0x12;
const moreTag = 0x18;
const countTag = 0x20;

/**
 * Encodes a RangeResponse from KeyValues in wire form. This takes one allocation and one copy of
 * each KeyValue, and decodes nothing.
 */
export function encodeRangeResponse(header: ResponseHeader, result: RangeResult): Uint8Array {
  const head = encodeHeader(header);
  const tail = encodeTail(result);
  const bytes = allocateUnsafe(fieldSize(head) + sizeOf(result.kvs) + tail.length);
  let at = putField(bytes, 0, headerTag, head);
  for (const kv of result.kvs) at = putField(bytes, at, kvTag, kv);
  bytes.set(tail, at);
  return bytes;
}

/** Encodes KeyValues as fields. With the default tag, the result is a valid RangeResponse with nothing else in it. */
export function encodeKvs(kvs: readonly Uint8Array[], tag: number = kvTag): Uint8Array {
  const bytes = allocateUnsafe(sizeOf(kvs));
  let at = 0;
  for (const kv of kvs) at = putField(bytes, at, tag, kv);
  return bytes;
}

/** Encodes the first field of any response. */
export function encodeHeaderField(header: ResponseHeader): Uint8Array {
  return encodeKvs([encodeHeader(header)], headerTag);
}

/** Encodes the fields after the KeyValues. Fields with their default value are omitted. */
export function encodeTail({ more, count }: Pick<RangeResult, 'more' | 'count'>): Uint8Array {
  const tail = new Uint8Array((more ? 2 : 0) + (count === 0 ? 0 : 1 + varintSize(count)));
  let at = 0;
  if (more) {
    tail[at++] = moreTag;
    tail[at++] = 1;
  }
  if (count > 0) {
    tail[at++] = countTag;
    putVarint(tail, at, count);
  }
  return tail;
}

let lastHeader = ResponseHeader.create();
let lastHeaderBytes: Uint8Array = ResponseHeader.encode(lastHeader);

/** Returns the encoded header. The last one is reused, because all reads between two writes have the same header. */
function encodeHeader(header: ResponseHeader): Uint8Array {
  const { clusterId, memberId, revision, raftTerm } = header;
  const last = lastHeader;
  if (last.revision !== revision || last.memberId !== memberId || last.clusterId !== clusterId || last.raftTerm !== raftTerm) {
    lastHeader = { clusterId, memberId, revision, raftTerm };
    lastHeaderBytes = ResponseHeader.encode(header);
  }
  return lastHeaderBytes;
}

/** Returns the size of the KeyValues as fields. */
function sizeOf(kvs: readonly Uint8Array[]): number {
  let size = 0;
  for (const kv of kvs) size += fieldSize(kv);
  return size;
}

export function fieldSize(contents: Uint8Array): number {
  return 1 + varintSize(contents.length) + contents.length;
}

/** Returns the position after the field. */
export function putField(bytes: Uint8Array, start: number, tag: number, contents: Uint8Array): number {
  bytes[start] = tag;
  const at = putVarint(bytes, start + 1, contents.length);
  bytes.set(contents, at);
  return at + contents.length;
}
