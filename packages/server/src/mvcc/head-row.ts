/**
 * The value of a row in `head` is one of two things, told apart by its first byte:
 *
 * - the KeyValue itself, which begins with 0x0a. Format 1 has only these. No read of a running member meets one.
 * - a pointer into `log`: a marker, then as varints the revision, the sub-revision, the distance to the create revision and the
 *   version, and last the lease (8 bytes) if there is one. So a write needs nothing from `log`.
 */

import { allocate } from '../storage/backend/slab.ts';
import { fieldsOf, leaseOf } from './key-value.ts';
import { putVarint, varintSize } from './varint.ts';

/** The live version of a key. */
export interface Head {
  readonly main: number;
  /** Unknown, and -1, if the row is the KeyValue itself. Table `past` then has a row for this version. */
  readonly sub: number;
  readonly createRevision: number;
  readonly version: number;
  readonly lease: bigint;
  /** The KeyValue, if it is at hand. A view of storage. */
  readonly kv: Uint8Array | undefined;
  /** True if the key is only among the deferred rows, and not in the store's table `head`. */
  readonly isNew: boolean;
}

const pointerMarker = 1;
/** Marks the pointer of a key for which {@link Head.isNew} holds. Never stored. */
const newPointerMarker = 2;
const leaseBytes = 8;
const leaseView = new DataView(new ArrayBuffer(leaseBytes));

export function isPointer(row: Uint8Array): boolean {
  return row[0] === pointerMarker || row[0] === newPointerMarker;
}

export function isNewPointer(row: Uint8Array): boolean {
  return row[0] === newPointerMarker;
}

export function encodePointer({ main, sub, createRevision, version, lease }: Omit<Head, 'kv' | 'isNew'>, isNew = false): Uint8Array {
  const age = main - createRevision;
  const row = allocate(1 + varintSize(main) + varintSize(sub) + varintSize(age) + varintSize(version) + (lease === 0n ? 0 : leaseBytes));
  row[0] = isNew ? newPointerMarker : pointerMarker;
  const end = putVarint(row, putVarint(row, putVarint(row, putVarint(row, 1, main), sub), age), version);
  if (lease === 0n) return row;
  leaseView.setBigInt64(0, lease);
  for (let at = 0; at < leaseBytes; at++) row[end + at] = leaseView.getUint8(at);
  return row;
}

/** Returns a deferred pointer as it is stored. */
export function storedPointer(row: Uint8Array): Uint8Array {
  const stored = allocate(row.length);
  stored.set(row);
  stored[0] = pointerMarker;
  return stored;
}

export function readHead(row: Uint8Array): Head {
  if (!isPointer(row)) {
    const { modRevision, createRevision, version } = fieldsOf(row);
    return { main: modRevision, sub: -1, createRevision, version, lease: leaseOf(row), kv: row, isNew: false };
  }
  cursor = 1;
  const main = nextVarint(row);
  const sub = nextVarint(row);
  const createRevision = main - nextVarint(row);
  const version = nextVarint(row);
  let lease = 0n;
  if (cursor < row.length) {
    for (let at = 0; at < leaseBytes; at++) leaseView.setUint8(at, row[cursor + at]!);
    lease = leaseView.getBigInt64(0);
  }
  return { main, sub, createRevision, version, lease, kv: undefined, isNew: isNewPointer(row) };
}

/** Offset of the next varint in the row that {@link readHead} is reading. */
let cursor = 0;

function nextVarint(row: Uint8Array): number {
  let byte = row[cursor++]!;
  let value = byte & 0x7f;
  for (let scale = 0x80; byte >= 0x80; scale *= 0x80) {
    byte = row[cursor++]!;
    value += (byte & 0x7f) * scale;
  }
  return value;
}
