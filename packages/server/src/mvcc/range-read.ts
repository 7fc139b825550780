import { KeyRange, type RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget } from '@conclave/protocol';
import type { Row } from '../storage/backend/backend.ts';
import type { Store } from '../storage/backend/store.ts';
import { fieldsOf, keyOf, withoutValue, withoutValueAndLease } from './key-value.ts';
import { KvSorter } from './kv-sorter.ts';
import type { Revisions } from './revisions.ts';
import {
  isPastOf,
  isPastTombstone,
  keyOfPrefix,
  logKey,
  pastAfter,
  pastAt,
  pastMainOf,
  pastPrefix,
  pastPrefixOf,
  pastStart,
  pastSubOf,
} from './row.ts';
import type { Slicer } from './slicer.ts';

/** The result of a range read. */
export interface RangeResult {
  /** KeyValues in wire form. They may be views of storage: encode or copy them before returning to the event loop. */
  readonly kvs: readonly Uint8Array[];
  /** Number of keys in the range at that revision, regardless of the limit and the filters. */
  readonly count: number;
  /** True when the limit has cut the result. */
  readonly more: boolean;
}

/** Receives the KeyValues of a large range while it is read, so that the read holds only a few at a time. */
export interface KvSink {
  /** Maximum bytes of the KeyValues that the read may hold in order to sort them. Above it, the read calls `drop`. */
  readonly maxBytes: number;
  /** True if no more KeyValues are wanted. The read then ends early, and its result means nothing. */
  readonly isDropped: boolean;
  /** Takes the next KeyValues, which may be views of storage. The last ones are left for the result. */
  take(kvs: readonly Uint8Array[]): void;
  drop(): void;
}

interface ReadOptions {
  /** Already resolved, or pinned. */
  readonly revision: number;
  /** Number of keys in the range, if it is known. */
  readonly total?: number | undefined;
  readonly sink?: KvSink | undefined;
}

/** Bytes of KeyValues that are handled together when a large range is read or deleted. */
export const batchBytes: number = 128 * 1024;
// Bytes at which a part is complete even if it has fewer KeyValues than its reader expected.
const partBytesMax = 16 * 1024 * 1024;

/** The keys that a limit has cut off. Their range ends where that of the request does. */
export interface RangeRest {
  readonly start: Uint8Array;
  readonly count: number;
}

// Number of rows between two checks of the slice. A check costs about as much as a row.
const rowsPerCheck = 32;
// Number of bytes that take about as long to read and copy as an ordinary row.
const bytesPerRow = 8192;
// Number of versions of one key to step over before seeking past them.
const stepsBeforeSeek = 8;

/**
 * Reads a range at one revision, however long the read takes.
 *
 * While the store is at that revision, rows come from `head`. Once the store has moved on, the read continues in `past` after the
 * last key seen; keys that were deleted since are still there. The caller keeps the revision pinned between steps.
 */
export class RangeRead {
  readonly revision: number;
  readonly #store: Store;
  readonly #revisions: Revisions;
  readonly #epoch: number;
  readonly #request: RangeRequest;
  /** undefined when a single key is read. */
  readonly #range: KeyRange | undefined;
  /** Number of KeyValues still to collect. Keys beyond them are only counted. */
  #wanted: number;
  #kvs: Uint8Array[] = [];
  /** KeyValues before this position are copies, not views of storage. */
  #owned = 0;
  #count = 0;
  /** The last key seen. The next step continues after it. */
  #last: Uint8Array | undefined;
  /** Number of keys in the range, if it is known. Otherwise the range has to be read to its end. */
  readonly #total: number | undefined;
  /** The last key within the limit. */
  #lastWanted: Uint8Array | undefined;
  /** Bytes of `#kvs`. */
  #bytes = 0;
  readonly #sink: KvSink | undefined;
  /** Set if KeyValues are not found in the order of the response. */
  readonly #sorter: KvSorter | undefined;
  /** The sorted KeyValues that are not collected yet. Set once the range is scanned. */
  #sorted: Iterator<Uint8Array, undefined> | undefined;

  constructor(store: Store, revisions: Revisions, request: RangeRequest, { revision, total, sink }: ReadOptions) {
    this.#store = store;
    this.#revisions = revisions;
    this.#epoch = revisions.epoch;
    this.#request = request;
    this.#range = request.rangeEnd.length === 0 ? undefined : KeyRange.fromWire(request.key, request.rangeEnd);
    this.revision = revision;
    this.#total = total;
    this.#wanted = wantedOf(request);
    this.#sink = sink;
    if (this.#range !== undefined && !isInOrder(request)) this.#sorter = new KvSorter(request, sink?.maxBytes ?? Number.POSITIVE_INFINITY);
  }

  /**
   * Continues reading. Returns true at the end of the range, and false when the slice is spent or `room` KeyValues are collected.
   */
  step(slicer?: Slicer, room?: number): boolean {
    this.#revisions.checkEpoch(this.#epoch);
    if (this.#range === undefined) return this.#readKey();
    if (this.#range.isEmpty()) return true;
    const pause = new Pause(slicer, () => (room !== undefined && this.holds(room)) || this.#endsEarly);
    if (this.#sorted === undefined) {
      const isAtEnd = this.revision === this.#revisions.current ? this.#stepHead(this.#range, pause) : this.#stepPast(this.#range, pause);
      if (this.#endsEarly) return true;
      if (!isAtEnd || this.#sorter === undefined) return isAtEnd;
      this.#sorted = this.#sorter.sorted();
    }
    for (let kv = this.#sorted.next().value; kv !== undefined; kv = this.#sorted.next().value) {
      this.#collect(kv);
      if (pause.isDue(kv.length)) return this.#endsEarly;
    }
    return true;
  }

  /** True when the sink wants no more, or everything requested was found and the remaining keys need not be counted. */
  get #endsEarly(): boolean {
    return this.#sink?.isDropped === true || (this.#total !== undefined && this.#wanted <= 0);
  }

  /** Passes what was read so far to the sink, or else copies it out of storage. Call this before returning to the event loop. */
  keep(): void {
    this.#sink?.take(this.part());
    for (; this.#owned < this.#kvs.length; this.#owned++) this.#kvs[this.#owned] = new Uint8Array(this.#kvs[this.#owned] as Uint8Array);
  }

  /** Returns true if a part of `kvs` KeyValues is collected. */
  holds(kvs: number): boolean {
    return this.#kvs.length >= kvs || this.#bytes >= partBytesMax;
  }

  /** Returns the collected KeyValues and removes them from the read. */
  part(): Uint8Array[] {
    const kvs = asRequested(this.#kvs, this.#request);
    this.#kvs = [];
    this.#owned = 0;
    this.#bytes = 0;
    return kvs;
  }

  /** The keys that the limit has cut off, after the last step. undefined if there are none, or if they are not in key order. */
  get rest(): RangeRest | undefined {
    const { limit } = this.#request;
    if (this.#lastWanted === undefined || !isInOrder(this.#request) || this.#sink?.isDropped === true) return undefined;
    const count = (this.#total ?? this.#count) - limit;
    return count > 0 ? { start: successor(this.#lastWanted), count } : undefined;
  }

  /** Returns the result, after the last step. */
  result(): RangeResult {
    const request = this.#request;
    const count = this.#total ?? this.#count;
    const matched = isCutEarly(request) ? count : (this.#sorter?.added ?? this.#kvs.length);
    return { kvs: asRequested(this.#kvs, request), count, more: !request.countOnly && request.limit > 0 && matched > request.limit };
  }

  #readKey(): boolean {
    const { key } = this.#request;
    const isCurrent = this.revision === this.#revisions.current;
    const kv = isCurrent ? this.#store.get('head', key) : versionAt(this.#store, pastPrefix(key), this.revision);
    if (kv !== undefined) this.#take(kv);
    return true;
  }

  #stepHead(range: KeyRange, pause: Pause): boolean {
    // Keys that are only counted, above all those beyond a limit, are read without their values.
    for (;;) {
      const keysOnly = this.#wanted <= 0;
      const start = this.#last === undefined ? range.start : successor(this.#last);
      if (this.#scanHead(start, range.end, keysOnly, pause)) return true;
      if (keysOnly || this.#wanted > 0 || pause.isOver) return false;
    }
  }

  /** Returns true at the end of the range, and false when it is time to pause or to continue without values. */
  #scanHead(start: Uint8Array, end: Uint8Array | undefined, keysOnly: boolean, pause: Pause): boolean {
    for (const row of this.#store.scan('head', start, end, { keysOnly })) {
      this.#take(row.value);
      if (!pause.isDue(row.value.length) && (keysOnly || this.#wanted > 0)) continue;
      this.#last = new Uint8Array(row.key);
      return false;
    }
    return true;
  }

  #stepPast(range: KeyRange, pause: Pause): boolean {
    const end = range.end === undefined ? undefined : pastStart(range.end);
    let from: Uint8Array | undefined = this.#last === undefined ? pastStart(range.start) : pastAfter(pastPrefix(this.#last));
    while (from !== undefined) {
      const scan = new PastScan(this.#store, this.revision, pause);
      if (!scan.run(from, end, (row) => this.#takePast(row))) {
        this.#last = keyOfPrefix(scan.prefix);
        return false;
      }
      from = scan.next;
    }
    return true;
  }

  #takePast(row: Row): number {
    const kv = this.#wanted > 0 ? liveVersion(this.#store, row) : undefined;
    this.#take(kv);
    return kv?.length ?? 0;
  }

  #take(kv: Uint8Array | undefined): void {
    this.#count++;
    if (kv === undefined || this.#wanted <= 0 || !passes(kv, this.#request)) return;
    this.#wanted--;
    if (this.#wanted === 0) this.#lastWanted = new Uint8Array(keyOf(kv));
    if (this.#sorter === undefined) this.#collect(kv);
    else if (!this.#sorter.add(kv)) this.#sink?.drop();
  }

  #collect(kv: Uint8Array): void {
    this.#kvs.push(kv);
    this.#bytes += kv.length;
    if (this.#bytes >= batchBytes && this.#range !== undefined) this.#sink?.take(this.part());
  }
}

/** Returns true if the scan finds exactly the KeyValues of the response, in their order. */
function isInOrder(request: RangeRequest): boolean {
  return isCutEarly(request) && request.sortTarget === RangeRequest_SortTarget.KEY;
}

/** Removes what keys_only leaves out: the value and, as in etcd since 3.7, the lease, unless the read was sorted by value. */
function asRequested(kvs: Uint8Array[], { keysOnly, sortTarget }: RangeRequest): Uint8Array[] {
  if (!keysOnly) return kvs;
  return kvs.map(sortTarget === RangeRequest_SortTarget.VALUE ? withoutValue : withoutValueAndLease);
}

/** Decides when a read has to pause. */
class Pause {
  readonly #slicer: Slicer | undefined;
  readonly #isFull: () => boolean;
  /** Work since the last check of the slice, in rows. */
  #work = 0;

  constructor(slicer: Slicer | undefined, isFull: () => boolean) {
    this.#slicer = slicer;
    this.#isFull = isFull;
  }

  /** True if the last call of {@link isDue} returned true. */
  isOver = false;

  /** Called after every row with the number of bytes that it had. Returns true when the read has to pause. */
  isDue(bytes: number): boolean {
    this.isOver = this.#isFull() || this.#isSpent(bytes);
    return this.isOver;
  }

  #isSpent(bytes: number): boolean {
    this.#work += 1 + bytes / bytesPerRow;
    if (this.#slicer === undefined || this.#work < rowsPerCheck) return false;
    this.#work = 0;
    return this.#slicer.isSpent();
  }
}

/** Scans rows of `past` in order, up to a place where seeking is cheaper than stepping. */
class PastScan {
  /** Prefix of the rows seen last. */
  prefix: Uint8Array = new Uint8Array(0);
  /** Start of the next scan; undefined when nothing is left. */
  next: Uint8Array | undefined;
  readonly #store: Store;
  readonly #revision: number;
  readonly #pause: Pause;

  constructor(store: Store, revision: number, pause: Pause) {
    this.#store = store;
    this.#revision = revision;
    this.#pause = pause;
  }

  /**
   * Passes the row of each live key to `take`, which returns the number of bytes it read. Returns false when it paused;
   * all rows of `prefix` are then done.
   */
  run(from: Uint8Array, end: Uint8Array | undefined, take: (row: Row) => number): boolean {
    // True once the version at the revision was seen. Older versions of the key follow.
    let isSettled = false;
    let steps = 0;
    for (const row of this.#store.scan('past', from, end)) {
      if (!isPastOf(row.key, this.prefix)) {
        this.prefix = pastPrefixOf(row.key);
        isSettled = false;
        steps = 0;
      }
      if (isSettled || pastMainOf(row.key) > this.#revision) {
        if (++steps <= stepsBeforeSeek) continue;
        this.next = isSettled ? pastAfter(this.prefix) : pastAt(this.prefix, this.#revision);
        return true;
      }
      isSettled = true;
      steps = 0;
      const bytes = isPastTombstone(row.value) ? 0 : take(row);
      if (this.#pause.isDue(bytes)) return false;
    }
    return true;
  }
}

/** Returns the KeyValue of a key at a revision, or undefined when the key did not exist then. */
export function versionAt(store: Store, prefix: Uint8Array, revision: number): Uint8Array | undefined {
  for (const row of store.scan('past', pastAt(prefix, revision), pastAfter(prefix), { limit: 1 })) {
    return isPastTombstone(row.value) ? undefined : liveVersion(store, row);
  }
  return undefined;
}

function liveVersion(store: Store, pastRow: Row): Uint8Array {
  const main = pastMainOf(pastRow.key);
  const kv = store.get('log', logKey(main, pastSubOf(pastRow.value)));
  if (kv === undefined) throw new Error(`table log has no row at revision ${main}, which table past refers to`);
  return kv;
}

/**
 * Returns the number of KeyValues to collect. With a sort target other than the key but no order, one more than the limit is
 * collected, sorted, and then cut.
 */
function wantedOf(request: RangeRequest): number {
  if (request.countOnly) return 0;
  if (request.limit <= 0 || !isCutEarly(request)) return Number.POSITIVE_INFINITY;
  return request.sortTarget === RangeRequest_SortTarget.KEY ? request.limit : request.limit + 1;
}

/**
 * Returns true if the limit cuts the range as it is scanned, by ascending key. With another order or a filter, the limit
 * cuts the sorted and filtered result.
 */
export function isCutEarly(request: RangeRequest): boolean {
  const { sortOrder, sortTarget } = request;
  const isAsScanned = sortOrder === RangeRequest_SortOrder.ASCEND && sortTarget === RangeRequest_SortTarget.KEY;
  return (sortOrder === RangeRequest_SortOrder.NONE || isAsScanned) && !hasFilter(request);
}

function hasFilter(request: RangeRequest): boolean {
  return request.minModRevision !== 0 || request.maxModRevision !== 0 || request.minCreateRevision !== 0 || request.maxCreateRevision !== 0;
}

function passes(kv: Uint8Array, request: RangeRequest): boolean {
  if (!hasFilter(request)) return true;
  const { modRevision, createRevision } = fieldsOf(kv);
  return (
    (request.minModRevision === 0 || modRevision >= request.minModRevision) &&
    (request.maxModRevision === 0 || modRevision <= request.maxModRevision) &&
    (request.minCreateRevision === 0 || createRevision >= request.minCreateRevision) &&
    (request.maxCreateRevision === 0 || createRevision <= request.maxCreateRevision)
  );
}

function successor(key: Uint8Array): Uint8Array {
  const next = new Uint8Array(key.length + 1);
  next.set(key);
  return next;
}
