import { type RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget, type RangeStreamResponse } from '@conclave/protocol';
import { isPromise } from '@conclave/wire';
import { checkRange } from '../apply/check.ts';
import type { RangePart, RangeParts } from '../mvcc/range-parts.ts';
import type { KvSink } from '../mvcc/range-read.ts';
import { encodeKvs, encodeRangeResponse } from '../mvcc/range-response.ts';
import { putVarint, varintSize } from '../mvcc/varint.ts';
import { overLimit, refusal } from '../refusal.ts';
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
  const isByKey = sortOrder === RangeRequest_SortOrder.ASCEND && sortTarget === RangeRequest_SortTarget.KEY;
  // As in etcd, any target is accepted without an order.
  if (sortOrder !== RangeRequest_SortOrder.NONE && !isByKey) throw refusal('range-stream-sort');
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
    const slicer = new CallSlicer(runtime, this.#stream);
    const parts =
      this.#request.sortTarget === RangeRequest_SortTarget.KEY
        ? mvcc.rangeParts(this.#request, slicer)
        : await SortedParts.read(mvcc, this.#request, { slicer, maxBytes: limits.maxResponseBytes });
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

  #drained(parts: Pick<RangeParts, 'suspend'>): Promise<void> {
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

/** A range that is sorted by something other than its keys. It is read whole, like a Range, before its first part is known. */
class SortedParts implements KvSink, Pick<RangeParts, 'next' | 'suspend' | 'close'> {
  readonly maxBytes: number;
  isDropped = false;
  readonly #kvs: Uint8Array[] = [];
  #bytes = 0;
  #sent = 0;
  #end: RangePart['end'];

  /** @throws StatusError `response-too-large`, `compacted`, `future-revision` */
  static async read(
    mvcc: ServedMember['mvcc'],
    request: RangeRequest,
    { slicer, maxBytes }: { readonly slicer: CallSlicer; readonly maxBytes: number },
  ): Promise<SortedParts> {
    const sink = new SortedParts(maxBytes);
    const result = mvcc.range(request, slicer, { sink });
    // KeyValues of a result without a promise must be copied in this turn.
    const { kvs, count, more } = isPromise(result) ? await result : result;
    sink.take(kvs);
    sink.#end = { count, more };
    if (!sink.isDropped) return sink;
    throw overLimit('response-too-large', `the limit is ${maxBytes} bytes: leave out the sort target, or raise --max-response-bytes`);
  }

  private constructor(maxBytes: number) {
    this.maxBytes = maxBytes;
  }

  take(kvs: readonly Uint8Array[]): void {
    for (const kv of kvs) {
      this.#kvs.push(new Uint8Array(kv));
      this.#bytes += kv.length;
    }
    if (this.#bytes > this.maxBytes) this.drop();
  }

  drop(): void {
    this.isDropped = true;
  }

  next(maxKvs: number): Promise<RangePart> {
    const kvs = this.#kvs.slice(this.#sent, this.#sent + maxKvs);
    this.#sent += kvs.length;
    return Promise.resolve({ kvs, end: this.#sent === this.#kvs.length ? this.#end : undefined });
  }

  /** Does nothing: the result needs no revision any more. */
  suspend(): void {}

  close(): void {
    this.#kvs.length = 0;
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
