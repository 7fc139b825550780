import {
  type Init,
  type PackedRange,
  type RangeRequest,
  RangeRequest_SortOrder as SortOrder,
  RangeRequest_SortTarget as SortTarget,
  unpackKeys,
  type KeyValue as WireKeyValue,
} from '@conclave/protocol';
import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { isConclaveError } from '../errors/conclave-error.ts';
import { Slices } from '../timing/slices.ts';
import type { WireRange } from './key-range.ts';
import { openRangeStream } from './range-stream.ts';
import { readPackedRange } from './read-range.ts';
import { concatBytes } from './text.ts';

/** `deadlineMs` applies to each page, and to each chunk of a stream. */
export interface ReadingOptions extends RequestOptions {
  /** Number of keys to request at a time. Default: 1000 for the first page, then as many as fit into `pageBytes`. */
  readonly pageSize?: number | undefined;
  /** Default: 1 MiB. */
  readonly pageBytes?: number | undefined;
  /**
   * Revision to read at. Default: the latest. The first page is then a linearizable read, and the other pages use its revision.
   */
  readonly revision?: number | undefined;
  readonly serializable?: boolean | undefined;
  /** Set if `revision` comes from a linearizable read. A member that has reached it then answers without asking the leader. */
  readonly isConfirmed?: boolean | undefined;
  readonly keysOnly?: boolean | undefined;
  readonly order?: 'ascend' | 'descend' | undefined;
}

const firstPageSize = 1_000;
const pageBytesDefault = 2 ** 20;
/** Maximum growth of the page size from one page to the next: the following values may be larger. */
const growthMax = 8;

/**
 * Reads a range of any size at one revision.
 *
 * For each page, a server counts all keys that follow. With pages of constant size, the cost would grow with the square of the
 * number of keys. Therefore the rest of the range is requested as one stream after the first page, or in growing pages if the
 * server has no range streams.
 */
export class RangeReading {
  readonly #engine: Engine;
  readonly #options: ReadingOptions;
  readonly #slices: Slices;
  /** Part of the range that has not been read yet. */
  #rest: WireRange;
  #revision: number;

  constructor(engine: Engine, range: WireRange, options: ReadingOptions) {
    this.#engine = engine;
    this.#options = options;
    this.#slices = new Slices(engine.runtime);
    this.#rest = range;
    this.#revision = options.revision ?? 0;
  }

  /** Revision of all keys; 0: not known yet. */
  get revision(): number {
    return this.#revision;
  }

  /**
   * Yields the keys in order, some hundreds at a time, with pauses for the event loop. They hold no reference to the response
   * messages.
   */
  async *parts(): AsyncGenerator<readonly WireKeyValue[], undefined> {
    for (let size = this.#options.pageSize ?? firstPageSize; ;) {
      // Each round begins with a plain read, which sets the revision, finds a server and reports errors. If a stream breaks, it
      // is enough to start another round.
      const page = await this.#page(size);
      yield* this.#unpack(page);
      if (!page.more) return undefined;
      const stream = this.#isPaged ? undefined : openRangeStream(this.#engine, this.#request, this.#options);
      if (stream !== undefined) {
        try {
          for (let chunk = await stream.next(); chunk !== undefined; chunk = await stream.next()) yield* this.#unpack(chunk);
          if (stream.isWhole) return undefined;
        } finally {
          stream.close();
        }
      }
      size = this.#options.pageSize ?? this.#sizeAfter(page);
    }
  }

  /** Range streams support only ascending order, and need a leader. */
  get #isPaged(): boolean {
    return this.#options.order === 'descend' || this.#options.serializable === true;
  }

  get #request(): Init<RangeRequest> {
    const { key, rangeEnd } = this.#rest;
    return { key, rangeEnd, revision: this.#revision, keysOnly: this.#options.keysOnly };
  }

  async #page(limit: number): Promise<PackedRange> {
    const { isConfirmed, order } = this.#options;
    const serializable = isConfirmed === true || this.#options.serializable;
    const isPinned = this.#revision !== 0;
    const sortOrder = order === 'descend' ? SortOrder.DESCEND : SortOrder.NONE;
    const request: Init<RangeRequest> = { ...this.#request, limit, serializable, sortTarget: SortTarget.KEY, sortOrder };
    try {
      const page = await readPackedRange(this.#engine, request, this.#options);
      if (!isPinned) this.#revision = page.header?.revision ?? 0;
      return page;
    } catch (error) {
      if (limit > 1 && isConclaveError(error, 'response-too-large')) return await this.#page(Math.ceil(limit / growthMax));
      // This member has not reached the revision of the first page. A linearizable read makes it catch up.
      if (serializable !== true || !isPinned || !isConclaveError(error, 'future-revision')) throw error;
      return await readPackedRange(this.#engine, { ...request, serializable: false }, this.#options);
    }
  }

  async *#unpack({ parts }: PackedRange): AsyncGenerator<readonly WireKeyValue[], undefined> {
    for (const part of parts) {
      if (this.#slices.isSpent) await this.#slices.next();
      const kvs = unpackKeys(part);
      const last = kvs.at(-1)?.key;
      if (last !== undefined) this.#rest = this.#after(last);
      yield kvs;
    }
    return undefined;
  }

  #after(last: Uint8Array): WireRange {
    const { key, rangeEnd } = this.#rest;
    return this.#options.order === 'descend' ? { key, rangeEnd: last } : { key: concatBytes(last, zero), rangeEnd };
  }

  #sizeAfter({ size, bytes }: PackedRange): number {
    const { pageBytes = pageBytesDefault } = this.#options;
    return Math.max(1, Math.min(size * growthMax, Math.floor((pageBytes * size) / bytes)));
  }
}

const zero: Uint8Array = new Uint8Array([0]);
