import { Reader } from './codec.ts';

const compareTag = 0x0a;
const successTag = 0x12;
const failureTag = 0x1a;
const nestedTxnTag = 0x22;

/**
 * Returns whether an encoded TxnRequest has more than `max` conditions and operations, counting both branches and all nested
 * transactions. Decodes none of them, and stops at the first one too many.
 *
 * @throws DecodeError for malformed bytes
 * @example
 * ```ts
 * hasMoreOperations(TxnRequest.encode({ success: [{}, {}] }), 1); // true
 * ```
 * @public
 */
export function hasMoreOperations(txn: Uint8Array, max: number): boolean {
  // An operation has at least a tag and a length.
  return txn.length > 2 * max && countTxn(new Reader(txn), max) > max;
}

function countTxn(reader: Reader, max: number): number {
  let count = 0;
  while (reader.pos < reader.limit && count <= max) {
    const tag = reader.tag();
    if (tag === compareTag) count++;
    if (tag === successTag || tag === failureTag) count += 1 + within(reader, countNested, max - count);
    else reader.skip(tag);
  }
  return count;
}

function countNested(reader: Reader, max: number): number {
  let count = 0;
  while (reader.pos < reader.limit && count <= max) {
    const tag = reader.tag();
    if (tag === nestedTxnTag) count += within(reader, countTxn, max - count);
    else reader.skip(tag);
  }
  return count;
}

function within(reader: Reader, countIn: (reader: Reader, max: number) => number, max: number): number {
  const outer = reader.enter();
  const count = countIn(reader, max);
  reader.pos = reader.limit;
  reader.leave(outer);
  return count;
}
