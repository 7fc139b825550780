import { type RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget, type RangeStreamResponse } from '@conclave/protocol';
import { checkRange } from '../apply/check.ts';
import type { RangeParts } from '../mvcc/range-parts.ts';
import { encodeKvs, encodeRangeResponse } from '../mvcc/range-response.ts';
import { putVarint, varintSize } from '../mvcc/varint.ts';
import { refusal } from '../refusal.ts';
import { afterBarrier } from './after-barrier.ts';
import { CallSlicer } from './call-slicer.ts';
import { headerAt } from './header.ts';
import type { ServedMember } from './member.ts';
import type { ServedStream } from './route.ts';

const rangeResponseTag = 0x0a;

const firstChunkKvs = 10;

/** Milliseconds after which a client that does not read no longer holds up compaction. */
const standstillMs = 1_000;

/**
 * Sends one range in chunks, all of one revision. The first has ten keys; the size of the others approaches that of the largest
 * request. The last has the header, count and `more`. Fails with `compacted` if the revision was compacted while the client did
 * not read.
 */
export function serveRangeStream(member: ServedMember, stream: ServedStream<RangeRequest, RangeStreamResponse>): void {
  let isAsked = false;
  stream.onMessage((request, caller) => {
    if (isAsked) return;
    isAsked = true;
    check(request);
    const send = (): Promise<void> => {
      member.access.checkRead(caller, request.key, request.rangeEnd);
      return new RangeStreaming(member, stream, request).run();
    };
    const sent = request.serializable ? send() : afterBarrier(member, send);
    Promise.resolve(sent).then(
      () => stream.end(),
      (error: unknown) => stream.fail(error),
    );
  });
}

function check(request: RangeRequest): void {
  checkRange(request);
  const { sortOrder, sortTarget, minModRevision, maxModRevision, minCreateRevision, maxCreateRevision } = request;
  // Ascending keys need no sorting.
  if (sortOrder === RangeRequest_SortOrder.DESCEND || sortTarget !== RangeRequest_SortTarget.KEY) throw refusal('range-stream-sort');
  if (minModRevision !== 0 || maxModRevision !== 0 || minCreateRevision !== 0 || maxCreateRevision !== 0) {
    throw refusal('range-stream-filters');
  }
}

class RangeStreaming {
  readonly #member: ServedMember;
  readonly #stream: ServedStream<RangeRequest, RangeStreamResponse>;
  readonly #request: RangeRequest;
  #wake: () => void = () => {};

  constructor(member: ServedMember, stream: ServedStream<RangeRequest, RangeStreamResponse>, request: RangeRequest) {
    this.#member = member;
    this.#stream = stream;
    this.#request = request;
    stream.onDrain(() => this.#wake());
    stream.onClosed(() => this.#wake());
  }

  async run(): Promise<void> {
    const { mvcc, runtime, limits } = this.#member;
    const { revision } = mvcc;
    const parts = mvcc.rangeParts(this.#request, new CallSlicer(runtime, this.#stream));
    try {
      for (let maxKvs = firstChunkKvs; this.#stream.isOpen; ) {
        const { kvs, end } = await parts.next(maxKvs);
        const response = end === undefined ? encodeKvs(kvs) : encodeRangeResponse(headerAt(this.#member, revision), { kvs, ...end });
        const room = this.#stream.write(wrap(response));
        if (end !== undefined) return;
        if (!room) await this.#drained(parts);
        maxKvs = nextSize(maxKvs, response.length, limits.maxRequestBytes);
      }
    } finally {
      parts.close();
    }
  }

  #drained(parts: RangeParts): Promise<void> {
    return new Promise((resolve) => {
      if (!this.#stream.isOpen) return resolve();
      const timer = this.#member.runtime.timer(standstillMs, () => parts.suspend(), { background: true });
      this.#wake = () => {
        timer.cancel();
        resolve();
      };
    });
  }
}

/** Returns the number of keys for the next chunk, which keeps its size between half and twice the target. */
function nextSize(kvs: number, bytes: number, targetBytes: number): number {
  if (bytes > targetBytes * 2) return Math.max(1, Math.floor(kvs / 2));
  return bytes * 2 < targetBytes ? kvs * 2 : kvs;
}

/** Encodes a RangeStreamResponse, whose only field is the given RangeResponse. */
function wrap(rangeResponse: Uint8Array): Uint8Array {
  const start = 1 + varintSize(rangeResponse.length);
  const bytes = new Uint8Array(start + rangeResponse.length);
  bytes[0] = rangeResponseTag;
  putVarint(bytes, 1, rangeResponse.length);
  bytes.set(rangeResponse, start);
  return bytes;
}
