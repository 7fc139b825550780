import type { RangeRead } from './range-read.ts';
import { encodeKvs } from './range-response.ts';
import type { Revisions } from './revisions.ts';
import type { Slicer } from './slicer.ts';

/** Bytes at which a part is complete even if it has fewer KeyValues than its reader expected. */
const partBytesMax = 16 * 1024 * 1024;

export interface RangePart {
  /** KeyValues as fields of a RangeResponse, in pieces. They belong to the caller. */
  readonly pieces: readonly Uint8Array[];
  /** The totals of the whole range, as in a RangeResponse. Set in the last part only. */
  readonly end: { readonly count: number; readonly more: boolean } | undefined;
}

/**
 * A range read that returns its result in parts. Its revision is pinned until the read ends, is closed, or is
 * suspended by {@link RangeParts.suspend}.
 */
export class RangeParts {
  readonly revision: number;
  readonly #read: RangeRead;
  readonly #slicer: Slicer;
  readonly #revisions: Revisions;
  /** undefined while the read is suspended. */
  #unpin: (() => void) | undefined;

  constructor(read: RangeRead, slicer: Slicer, revisions: Revisions) {
    this.revision = read.revision;
    this.#read = read;
    this.#slicer = slicer;
    this.#revisions = revisions;
    this.#unpin = revisions.pin(read.revision);
  }

  /**
   * Returns the next part, with at most `maxKvs` KeyValues. Must not be called after the last part.
   *
   * @throws StatusError `compacted` when remaining rows were compacted while the read was suspended
   */
  async next(maxKvs: number): Promise<RangePart> {
    this.#unpin ??= this.#revisions.pin(this.#revisions.resolve(this.revision));
    const pieces: Uint8Array[] = [];
    for (const room = { kvs: maxKvs, bytes: partBytesMax, ahead: maxKvs }; ;) {
      const isDone = this.#read.step(this.#slicer, room);
      const kvs = this.#read.part();
      const piece = encodeKvs(kvs);
      this.#read.keep();
      pieces.push(piece);
      room.kvs -= kvs.length;
      room.bytes -= piece.length;
      if (isDone) break;
      if (room.kvs <= 0 || room.bytes <= 0) return { pieces, end: undefined };
      if (this.#read.fetching !== undefined) await this.#read.fetching;
      await this.#slicer.nextSlice();
    }
    this.close();
    const { count, more } = this.#read.result();
    return { pieces, end: { count, more } };
  }

  /**
   * Releases the revision while the reader takes no parts. Until the next part is requested,
   * compaction may remove rows that it needs.
   */
  suspend(): void {
    this.#read.suspend();
    this.#unpin?.();
    this.#unpin = undefined;
  }

  /** Ends the read early. Idempotent. */
  close(): void {
    this.suspend();
  }
}
