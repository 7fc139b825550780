import { ResponseHeader } from '@conclave/protocol';
import { MessageParts } from '@conclave/wire';
import { allocate, allocateUnsafe } from '../storage/backend/slab.ts';
import type { KvSink, RangeResult } from './range-read.ts';
import { encodeHeaderField, encodeKvs, encodeTail, fieldSize, kvTag, putField } from './range-response.ts';
import { putVarint, varintSize } from './varint.ts';

const noBytes = new Uint8Array(0);
const blockBytes = 64 * 1024;

interface ResponseMemory {
  growTo(bytes: number): boolean;
}

/**
 * A response that is encoded while it is computed, because it may have any number of KeyValues. Its bytes are copies, and lie
 * outside V8's heap. Above `maxBytes` it drops them and takes no more. It never throws, so its limit cannot affect a write.
 */
export class EncodedResponse implements KvSink {
  /** Set last, when the revision is known. */
  header: ResponseHeader | undefined;
  /** Whether the request has changed keys. */
  hasWritten = false;
  readonly maxBytes: number;
  /** Undefined once dropped. */
  #parts: Uint8Array[] | undefined;
  /** The part that {@link take} is filling. It follows the others. */
  #block: Uint8Array = noBytes;
  #blockUsed = 0;
  #size = 0;
  readonly #memory: ResponseMemory | undefined;

  /**
   * @param maxBytes - limit of the fields after the header; 0 for a response that nobody waits for
   * @param memory - asked whenever the response grows. The response is dropped if it refuses.
   */
  constructor(maxBytes: number, memory?: ResponseMemory) {
    this.#memory = memory;
    this.maxBytes = maxBytes;
    this.#parts = maxBytes > 0 ? [] : undefined;
  }

  get isDropped(): boolean {
    return this.#parts === undefined;
  }

  /** Bytes of the fields after the header. */
  get size(): number {
    return this.#size;
  }

  get isEmpty(): boolean {
    return this.#size === 0 && !this.isDropped;
  }

  drop(): void {
    this.#parts = undefined;
    this.#block = noBytes;
    this.#blockUsed = 0;
  }

  /** Adds encoded fields, without copying them. Large ones must have a buffer of their own: see {@link MessageParts}. */
  add(fields: Uint8Array): void {
    this.#endBlock();
    this.#parts?.push(fields);
    this.#grow(fields.length);
  }

  /** Adds KeyValues as fields with the given tag; by default as those of a RangeResponse. */
  addKvs(kvs: readonly Uint8Array[], tag?: number): void {
    if (kvs.length > 0 && !this.isDropped) this.add(encodeKvs(kvs, tag));
  }

  /** Adds one of many KeyValues of a RangeResponse. */
  take(kv: Uint8Array): void {
    if (this.isDropped) return;
    const size = fieldSize(kv);
    const isNewBlock = this.#blockUsed + size > this.#block.length;
    if (isNewBlock) {
      this.#endBlock();
      // Blocks stay three quarters full, whatever the sizes.
      this.#block = allocateUnsafe(Math.max(blockBytes, 4 * size));
    }
    this.#blockUsed = putField(this.#block, this.#blockUsed, kvTag, kv);
    // Asks for memory once a block.
    if (isNewBlock || this.#size + size > this.maxBytes) this.#grow(size);
    else this.#size += size;
  }

  /** Adds the end of a RangeResponse: the KeyValues that were not taken yet, and the totals. */
  endRange(result: RangeResult): void {
    this.addKvs(result.kvs);
    this.add(encodeTail(result));
  }

  /** Keeps a place for bytes that depend on what follows them. Returns the function that fills it. */
  reserve(): (bytes: Uint8Array) => void {
    this.#endBlock();
    const at = (this.#parts?.push(noBytes) ?? 0) - 1;
    return (bytes) => {
      if (this.#parts !== undefined) this.#parts[at] = bytes;
      this.#grow(bytes.length);
    };
  }

  /** Begins a message in a field of a message in a field. Returns the function that ends both. */
  nest(outerTag: number, innerTag: number): () => void {
    const fill = this.reserve();
    const start = this.#size;
    return () => {
      if (this.isDropped) return;
      const inner = this.#size - start;
      const outer = 1 + varintSize(inner) + inner;
      const bytes = allocate(2 + varintSize(outer) + varintSize(inner));
      putFieldStart(bytes, putFieldStart(bytes, 0, outerTag, outer), innerTag, inner);
      fill(bytes);
    };
  }

  /** Returns the whole message, once. */
  finish(): MessageParts {
    this.#endBlock();
    const parts = this.#parts;
    if (parts === undefined) throw new Error('the response was dropped');
    this.drop();
    return new MessageParts([encodeHeaderField(this.header ?? ResponseHeader.create()), ...parts]);
  }

  #endBlock(): void {
    if (this.#blockUsed === 0) return;
    this.#parts?.push(this.#block.subarray(0, this.#blockUsed));
    this.#block = noBytes;
    this.#blockUsed = 0;
  }

  #grow(bytes: number): void {
    this.#size += bytes;
    if (this.#size > this.maxBytes || this.#memory?.growTo(this.#size) === false) this.drop();
  }
}

function putFieldStart(bytes: Uint8Array, at: number, tag: number, length: number): number {
  bytes[at] = tag;
  return putVarint(bytes, at + 1, length);
}
