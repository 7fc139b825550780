import { type RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget, type RangeStreamResponse } from '@conclave/protocol';
import { isPromise, type MemoryHolder, MessageParts } from '@conclave/wire';
import { checkRange } from '../apply/check.ts';
import type { RangePart, RangeParts } from '../mvcc/range-parts.ts';
import type { KvSink } from '../mvcc/range-read.ts';
import { encodeHeaderField, encodeKvs, encodeTail } from '../mvcc/range-response.ts';
import { putVarint, varintSize } from '../mvcc/varint.ts';
import { overLimit, refusal } from '../refusal.ts';
import { afterBarrier } from './after-barrier.ts';
import { CallSlicer } from './call-slicer.ts';
import { headerAt } from './header.ts';
import type { ServedMember } from './member.ts';
import { type Share, smallBytes } from './memory-budget.ts';
import type { Caller, ServedStream } from './route.ts';
import { withinBudget } from './within-budget.ts';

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
    const send = (): Promise<void> => new RangeStreaming(member, stream, request, caller).run();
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

type Parts = Pick<RangeParts, 'next' | 'suspend' | 'close'>;

class RangeStreaming implements MemoryHolder {
  movedBytes = 0;
  readonly #member: ServedMember;
  readonly #stream: ServedStream<RangeRequest, RangeStreamResponse>;
  readonly #request: RangeRequest;
  readonly #caller: Caller;
  readonly #slicer: CallSlicer;
  /** The memory for the chunk that is being read. */
  #share: Share | undefined;
  #wake: () => void = () => {};

  constructor(member: ServedMember, stream: ServedStream<RangeRequest, RangeStreamResponse>, request: RangeRequest, caller: Caller) {
    this.#member = member;
    this.#stream = stream;
    this.#request = request;
    this.#caller = caller;
    this.#slicer = new CallSlicer(member.runtime, stream);
    stream.onDrain(() => this.#wake());
    stream.onClosed(() => this.#wake());
  }

  async run(): Promise<void> {
    this.#checkAccess();
    try {
      await (this.#request.sortTarget === RangeRequest_SortTarget.KEY ? this.#sendInOrder() : this.#sendSorted());
    } finally {
      this.#share?.release();
    }
  }

  evict(): void {
    this.#stream.fail(this.#member.budget.statusAt('open'));
  }

  #checkAccess(): void {
    this.#member.access.checkRead(this.#caller, this.#request.key, this.#request.rangeEnd);
  }

  get #requestBytes(): number {
    return this.#request.key.length + this.#request.rangeEnd.length;
  }

  async #sendInOrder(): Promise<void> {
    const { mvcc, budget } = this.#member;
    const isBudgeted = this.#reserve() || !(await this.#isSmall());
    if (isBudgeted && this.#share === undefined) this.#share = await budget.wait(this.#stream, this.#requestBytes);
    this.#checkAccess();
    await this.#send(mvcc.rangeParts(this.#request, this.#slicer), mvcc.revision, isBudgeted);
  }

  /** Holds the whole result while it is sent. So its chunks must not wait for memory. */
  async #sendSorted(): Promise<void> {
    const { mvcc, budget } = this.#member;
    let { revision } = mvcc;
    const parts = await withinBudget<SortedParts>(this.#member, {
      call: this.#stream,
      requestBytes: this.#requestBytes,
      isSorted: true,
      attempt: async (share, maxBytes) => {
        this.#checkAccess();
        revision = mvcc.revision;
        const read = await SortedParts.read(mvcc, this.#request, { slicer: this.#slicer, maxBytes });
        if (!read.isDropped) return read;
        if (!share.isAdmitted) return undefined;
        throw overLimit('response-too-large', `the limit is ${maxBytes} bytes: leave out the sort target, or raise --max-response-bytes`);
      },
    });
    budget.sending(this, parts.bytes);
    try {
      await this.#send(parts, revision, false);
    } finally {
      budget.sending(this, 0);
    }
  }

  async #send(parts: Parts, revision: number, isBudgeted: boolean): Promise<void> {
    const { limits, budget } = this.#member;
    try {
      for (let maxKvs = firstChunkKvs; this.#stream.isOpen;) {
        const { bytes, hasRoom, isLast } = await this.#sendChunk(parts, maxKvs, revision);
        if (isLast) return;
        if (!hasRoom) await this.#standing(parts, this.#drained());
        if (isBudgeted && this.#stream.isOpen && !this.#reserve())
          this.#share = await this.#standing(parts, budget.wait(this.#stream, this.#requestBytes));
        maxKvs = nextSize(maxKvs, bytes, limits.maxRequestBytes);
      }
    } finally {
      parts.close();
    }
  }

  /** Reads and sends one chunk. As a separate function, it lets the chunk be freed while the stream waits. */
  async #sendChunk(parts: Parts, maxKvs: number, revision: number): Promise<{ bytes: number; hasRoom: boolean; isLast: boolean }> {
    const { pieces, end } = await parts.next(maxKvs);
    const response = new MessageParts(
      end === undefined ? pieces : [encodeHeaderField(headerAt(this.#member, revision)), ...pieces, encodeTail(end)],
    );
    const hasRoom = this.#stream.write(wrap(response));
    this.movedBytes += response.length;
    this.#share?.release();
    this.#share = undefined;
    return { bytes: response.length, hasRoom, isLast: end !== undefined };
  }

  /** Takes the memory for a chunk of the usual size, if it is free. */
  #reserve(): boolean {
    const share = this.#member.budget.share();
    if (share.growTo(this.#member.limits.maxRequestBytes)) this.#share = share;
    return this.#share !== undefined;
  }

  /** Reads the start of the range, to find out whether all of it is too small to wait for memory. */
  async #isSmall(): Promise<boolean> {
    const parts = this.#member.mvcc.rangeParts(this.#request, this.#slicer);
    try {
      for (let maxKvs = 1, bytes = 0; ; maxKvs *= 2) {
        const { pieces, end } = await parts.next(maxKvs);
        bytes += new MessageParts(pieces).length;
        if (bytes > smallBytes || end !== undefined) return bytes <= smallBytes;
      }
    } finally {
      parts.close();
    }
  }

  /** Waits for an event, and releases the revision if that takes long. */
  #standing<T>(parts: Parts, event: Promise<T>): Promise<T> {
    const timer = this.#member.runtime.timer(standstillMs, () => parts.suspend(), { background: true });
    return event.finally(() => timer.cancel());
  }

  #drained(): Promise<void> {
    return new Promise((resolve) => {
      if (this.#stream.isOpen) this.#wake = resolve;
      else resolve();
    });
  }
}

/** A range that is sorted by something other than its keys. It is read whole, like a Range, before its first part is known. */
class SortedParts implements KvSink, Parts {
  readonly maxBytes: number;
  isDropped = false;
  readonly #kvs: Uint8Array[] = [];
  bytes = 0;
  #sent = 0;
  #end: RangePart['end'];

  /** @throws StatusError `compacted`, `future-revision` */
  static async read(
    mvcc: ServedMember['mvcc'],
    request: RangeRequest,
    { slicer, maxBytes }: { readonly slicer: CallSlicer; readonly maxBytes: number },
  ): Promise<SortedParts> {
    const sink = new SortedParts(maxBytes);
    const result = mvcc.range(request, slicer, { sink });
    // KeyValues of a result without a promise must be copied in this turn.
    const { kvs, count, more } = isPromise(result) ? await result : result;
    for (const kv of kvs) sink.take(kv);
    sink.#end = { count, more };
    return sink;
  }

  private constructor(maxBytes: number) {
    this.maxBytes = maxBytes;
  }

  take(kv: Uint8Array): void {
    this.#kvs.push(new Uint8Array(kv));
    this.bytes += kv.length;
    if (this.bytes > this.maxBytes) this.drop();
  }

  drop(): void {
    this.isDropped = true;
  }

  next(maxKvs: number): Promise<RangePart> {
    const kvs = this.#kvs.slice(this.#sent, this.#sent + maxKvs);
    this.#sent += kvs.length;
    return Promise.resolve({ pieces: [encodeKvs(kvs)], end: this.#sent === this.#kvs.length ? this.#end : undefined });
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
function wrap({ parts, length }: MessageParts): MessageParts {
  const start = new Uint8Array(1 + varintSize(length));
  start[0] = rangeResponseTag;
  putVarint(start, 1, length);
  return new MessageParts([start, ...parts]);
}
