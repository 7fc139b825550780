import { KeyRange, type RangeRequest, RangeRequest_SortOrder, RangeRequest_SortTarget } from '@conclave/protocol';
import { hashOfBytes, successor } from '../storage/backend/bytes.ts';
import { ReusedBytes } from '../storage/backend/reused-bytes.ts';
import { allocateUnsafe } from '../storage/backend/slab.ts';
import { type Head, readHead } from './head-row.ts';
import { canSelect, hasFilter, passesFilter, select } from './hot-selection.ts';
import type { KeyIndex, KeyVersion } from './key-index.ts';
import { encodeKv, fieldsOf, keyOf, withoutValue, withoutValueAndLease } from './key-value.ts';
import { KvSorter } from './kv-sorter.ts';
import { LookupQueue } from './lookup-queue.ts';
import type { Revisions } from './revisions.ts';
import type { Slicer } from './slicer.ts';
import { type Pace, readWork, type Steps } from './steps.ts';
import { kvOf, type Version, versionAt } from './versions.ts';

/** The result of a range read. */
export interface RangeResult {
  /** KeyValues in wire form. They may be views of storage: encode or copy them before returning to the event loop. */
  readonly kvs: readonly Uint8Array[];
  /** Number of keys in the range at that revision, regardless of the limit and the filters. */
  readonly count: number;
  /** True when the limit has cut the result. */
  readonly more: boolean;
}

/** Receives the KeyValues of a large range while it is read, so that the read need not hold them. */
export interface KvSink {
  /** Maximum bytes of the KeyValues that the read may hold in order to sort them. Above it, the read calls `drop`. */
  readonly maxBytes: number;
  /** True if no more KeyValues are wanted. The read then ends early, and its result means nothing. */
  readonly isDropped: boolean;
  /** Takes the next KeyValue, whose bytes are valid only during the call. A short read leaves them all for its result instead. */
  take(kv: Uint8Array): void;
  drop(): void;
}

interface ReadOptions {
  /** Already resolved, or pinned. */
  readonly revision: number;
  /** Number of keys in the range, if it is known. */
  readonly total?: number | undefined;
  readonly sink?: KvSink | undefined;
  /** Set if the caller waits for {@link RangeRead.fetching} between two steps. */
  readonly mayFetch?: boolean;
}

/** Bytes of KeyValues that are handled together when a large range is read or deleted. */
export const batchBytes: number = 256 * 1024;

/** Limits of a step for a reader that takes parts. */
interface Room {
  /** Number of KeyValues, and their bytes, at either of which the step ends. */
  readonly kvs: number;
  readonly bytes: number;
  /** Number of further keys whose values may be fetched already. */
  readonly ahead: number;
}

/** The keys that a limit has cut off, as the range of the request for the next page. */
export interface RangeRest {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
  readonly count: number;
}

// Number of rows between two checks of the slice. A check costs about as much as a row.
const rowsPerCheck = 32;
// Number of bytes that take about as long to read and copy as an ordinary row.
const bytesPerRow = 8192;
// Number of keys in memory that take about as long to pass as an ordinary row.
const hotKeysPerRow = 64;
// Number of values that a read of keys alone still looks up, because the cache of ranges decides by their size.
const sampledKvs = 8;
const noBytes = new Uint8Array(0);
const unlimited: Room = { kvs: Number.POSITIVE_INFINITY, bytes: Number.POSITIVE_INFINITY, ahead: 0 };

/**
 * Reads a range at one revision, however long the read takes.
 *
 * While the store is at that revision, rows come from `head`. Once the store has moved on, the read continues after the last
 * key seen and also looks into `past`, where keys that were deleted since still are. The caller keeps the revision pinned between steps.
 */
export class RangeRead {
  readonly revision: number;
  readonly #index: KeyIndex;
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
  /** The part of the range that is not read yet. */
  #start: Uint8Array;
  #end: Uint8Array | undefined;
  /** Keys to scan before the index is asked to count the rest. Its smallest step costs as much as scanning these. */
  #keysBeforeCount: number;
  /** Number of keys in the range, if it is known. Otherwise the range has to be read to its end. */
  readonly #total: number | undefined;
  /** The last key within the limit. */
  #lastWanted: Uint8Array | undefined;
  /** Bytes of `#kvs`. */
  #bytes = 0;
  readonly #sink: KvSink | undefined;
  /** Set once the sink gets each KeyValue at once. Has the memory for those that the read builds itself. */
  #passing: { readonly sink: KvSink; readonly memory: ReusedBytes } | undefined;
  /** Set if KeyValues are not found in the order of the response. */
  #sorter: KvSorter | undefined;
  /** The sorted KeyValues that are not collected yet. Set once the range is scanned. */
  #sorted: Iterator<Uint8Array, undefined> | undefined;
  readonly #lookups: LookupQueue;
  /** Set if the scan only selects versions, and leaves their KeyValues to `#lookups`. */
  readonly #isSelecting: boolean;
  readonly #needsValues: boolean;
  /** Set once all keys of the range are found and counted. */
  #isScanned = false;
  /** Number of keys that pass the filters, for a range in memory. */
  #matched: number | undefined;
  #hasBegun = false;
  /** Bytes of the KeyValues that the scan has read; undefined once it has only counted a key. */
  #scannedBytes: number | undefined = 0;

  constructor(index: KeyIndex, revisions: Revisions, request: RangeRequest, { revision, total, sink, mayFetch = false }: ReadOptions) {
    this.#index = index;
    this.#revisions = revisions;
    this.#epoch = revisions.epoch;
    this.#request = request;
    this.#range = request.rangeEnd.length === 0 ? undefined : KeyRange.fromWire(request.key, request.rangeEnd);
    this.#start = this.#range?.start ?? request.key;
    this.#end = this.#range?.end;
    this.#keysBeforeCount = Math.ceil(index.stepRows / 4);
    this.revision = revision;
    this.#total = total;
    this.#wanted = wantedOf(request);
    this.#sink = sink;
    this.#lookups = new LookupQueue(index);
    this.#isSelecting = mayFetch && !request.keysOnly && isInOrder(request);
    this.#needsValues = !request.keysOnly || request.sortTarget === RangeRequest_SortTarget.VALUE;
  }

  /** Resolves when the next step may begin. Never rejects. */
  get fetching(): Promise<void> | undefined {
    return this.#lookups.fetching;
  }

  /**
   * Continues reading. Returns true at the end of the range, and false when the slice is spent or the room is full.
   */
  step(slicer?: Pick<Slicer, 'isSpent'>, room: Room = unlimited): boolean {
    try {
      return this.#step(slicer, room);
    } catch (error) {
      return this.#index.readFailed(error);
    }
  }

  #step(slicer: Pick<Slicer, 'isSpent'> | undefined, room: Room): boolean {
    this.#revisions.checkEpoch(this.#epoch);
    if (this.#range === undefined) return this.#readKey();
    if (this.#range.isEmpty()) return true;
    const pause = new Pause(slicer, () => this.#kvs.length >= room.kvs || this.#bytes >= room.bytes || this.#endsEarly);
    if (!this.#hasBegun) this.#begin(pause);
    if (this.#sorted === undefined) {
      const isAtEnd = this.#scanAndCollect(pause, room.kvs + room.ahead);
      if (this.#endsEarly) return true;
      if (!isAtEnd) return false;
      const wasScanned = this.#matched === undefined && this.#total === undefined;
      if (wasScanned) this.#index.hot?.scanned(this.#range.start, this.#range.end, this.#count, this.#scannedBytes);
      if (this.#sorter === undefined) return true;
      this.#sorted = this.#sorter.sorted();
    }
    for (let kv = this.#sorted.next().value; kv !== undefined; kv = this.#sorted.next().value) {
      this.#collect(asRequested(kv, this.#request));
      if (pause.isDue(kv.length)) return this.#endsEarly;
    }
    return true;
  }

  /** Selects the keys in memory, or prepares the scan. */
  #begin(pause: Pause): void {
    const request = this.#request;
    const { hot } = this.#index;
    this.#hasBegun = true;
    if (hot !== undefined && this.#isLatest && this.#total === undefined && canSelect(request)) {
      const loaded = hot.loaded;
      const range = hot.read(this.#start, this.#end, this.#wanted === Number.POSITIVE_INFINITY);
      const selection = range && select(range, request);
      pause.spend(hot.loaded - loaded + (range === undefined || isInOrder(request) ? 0 : range.count / hotKeysPerRow));
      if (range !== undefined && selection !== undefined) {
        this.#count = range.count;
        this.#matched = selection.matched;
        this.#lookups.push(selection.keys);
        this.#isScanned = true;
        return;
      }
    }
    if (!isInOrder(request)) this.#sorter = new KvSorter(request, this.#sink?.maxBytes ?? Number.POSITIVE_INFINITY);
  }

  /** Returns true at the end of the range, and false when it is time to pause, or to wait for {@link fetching}. */
  #scanAndCollect(pause: Pause, room: number): boolean {
    const lookups = this.#lookups;
    while (!this.#isScanned || lookups.size > 0) {
      if (pause.isOver) return false;
      const free = room - this.#kvs.length - lookups.size;
      // Keys beyond the limit are counted before the values are read, while the store is likely to be at the same revision.
      if (!this.#isScanned && free > 0 && (this.#wanted <= 0 || !lookups.isFull)) {
        this.#isScanned = this.#scan(pause, free);
        continue;
      }
      if (lookups.size === 0 || lookups.fetching !== undefined) return false;
      const kv = lookups.shift();
      if (this.#scannedBytes !== undefined) this.#scannedBytes += kv.length;
      this.#collect(asRequested(kv, this.#request));
      pause.isDue(kv.length);
    }
    return true;
  }

  /** Reads to the end as part of an entry. That needs no pin: nothing is compacted while an entry is open. */
  *inSteps(pace: Pace): Steps<RangeResult> {
    const isSpent = (): boolean => {
      pace.spend(rowsPerCheck * readWork);
      return pace.isSpent;
    };
    while (!this.step({ isSpent })) {
      this.keep();
      yield;
    }
    return this.result();
  }

  /** True while the live keys are those of the revision. */
  get #isLatest(): boolean {
    return this.revision === this.#revisions.written;
  }

  /** True when the sink wants no more, or everything requested was found and the remaining keys need not be counted. */
  get #endsEarly(): boolean {
    return this.#sink?.isDropped === true || (this.#total !== undefined && this.#wanted <= 0 && this.#lookups.size === 0);
  }

  /** Passes what was read so far to the sink, or else copies it out of storage. Call this before returning to the event loop. */
  keep(): void {
    this.#beginPassing();
    const kvs = this.#kvs;
    // A buffer for each would cost more than reading it.
    const copies = allocateUnsafe(kvs.slice(this.#owned).reduce((sum, kv) => sum + kv.length, 0));
    for (let at = 0; this.#owned < kvs.length; this.#owned++) {
      const kv = kvs[this.#owned]!;
      copies.set(kv, at);
      kvs[this.#owned] = copies.subarray(at, at + kv.length);
      at += kv.length;
    }
    this.#lookups.free();
  }

  /** Drops the values that were fetched ahead. They are looked up again if the read continues. */
  suspend(): void {
    this.#lookups.dropFetched();
  }

  /** Returns the collected KeyValues and removes them from the read. */
  part(): Uint8Array[] {
    const kvs = this.#kvs;
    this.#kvs = [];
    this.#owned = 0;
    this.#bytes = 0;
    return kvs;
  }

  /** The keys that the limit has cut off, after the last step. undefined if there are none, or if they are not in key order. */
  get rest(): RangeRest | undefined {
    const { key, rangeEnd, limit } = this.#request;
    if (this.#lastWanted === undefined || !isInOrder(this.#request) || this.#sink?.isDropped === true) return undefined;
    const count = (this.#total ?? this.#count) - limit;
    if (count <= 0) return undefined;
    return isReversed(this.#request) ? { key, rangeEnd: this.#lastWanted, count } : { key: successor(this.#lastWanted), rangeEnd, count };
  }

  /** Returns the result, after the last step. */
  result(): RangeResult {
    const request = this.#request;
    const count = this.#total ?? this.#count;
    const matched = this.#matched ?? (isCutEarly(request) ? count : (this.#sorter?.added ?? this.#kvs.length));
    return { kvs: this.#kvs, count, more: !request.countOnly && request.limit > 0 && matched > request.limit };
  }

  #readKey(): boolean {
    const { key } = this.#request;
    const index = this.#index;
    const isLatest = this.#isLatest;
    if (isLatest && this.#wanted > 0) {
      const kv = index.get(key);
      if (kv !== undefined) this.#take(kv);
      return true;
    }
    const version = isLatest ? index.head(key) : versionAt(index.tables, key, this.revision);
    if (version !== undefined) this.#take(this.#wanted > 0 ? kvOf(index.tables, version) : undefined);
    return true;
  }

  /** Returns true at the end of the range, and false when it is time to pause, or to collect the selected versions. */
  #scan(pause: Pause, free: number): boolean {
    // Keys that are only counted, above all those beyond a limit, are read without their values. If they are many, they are not read at all.
    for (;;) {
      const keysOnly = this.#wanted <= 0;
      if (keysOnly && this.#total !== undefined) return true;
      if (keysOnly) this.#scannedBytes = undefined;
      if (this.#scanRest(keysOnly, pause, free)) return true;
      if (keysOnly && !pause.isOver && this.#countRest(pause)) return true;
      if (pause.isOver || !keysOnly) return false;
    }
  }

  /** Returns true at the end of the range, and false when it is time to pause, or to continue in a cheaper way. */
  #scanRest(keysOnly: boolean, pause: Pause, free: number): boolean {
    const reverse = isReversed(this.#request);
    const scan = { start: this.#start, end: this.#end, reverse, keysOnly, reusesBytes: true };
    const isLatest = this.#isLatest;
    const index = this.#index;
    const selected: KeyVersion[] | undefined = this.#isSelecting && !keysOnly ? [] : undefined;
    let left = selected ? Math.min(this.#lookups.batchSize, free) : keysOnly && isLatest ? this.#keysBeforeCount : Number.POSITIVE_INFINITY;
    let isAtEnd = true;
    for (const row of isLatest ? index.heads(scan) : index.scanAt(scan, this.revision)) {
      const { key } = row;
      let bytes = 0;
      if (keysOnly) this.#count += Number(('version' in row ? row.version : row.value) !== undefined);
      else bytes = this.#takeVersion(key, 'version' in row ? row.version : row.value && readHead(row.value), selected);
      if ((keysOnly || this.#wanted > 0) && !pause.isDue(bytes) && --left > 0) continue;
      if (reverse) this.#end = new Uint8Array(key);
      else this.#start = successor(key);
      isAtEnd = false;
      break;
    }
    if (selected !== undefined) this.#lookups.push(selected);
    return isAtEnd;
  }

  /** Returns true at the end of the range, and false when it is time to pause, or to scan. */
  #countRest(pause: Pause): boolean {
    do {
      const part = this.#index.count(this.#start, this.#end);
      if (part === undefined) {
        this.#keysBeforeCount *= 4;
        return false;
      }
      this.#count += part.count;
      if (part.next === undefined) return true;
      this.#start = new Uint8Array(part.next);
    } while (!pause.isDue(rowsPerCheck * bytesPerRow));
    return false;
  }

  /** Takes a key, unless it has no version. Returns the bytes that it has read. @param selected - set if the value is left for later */
  #takeVersion(key: Uint8Array, version: Head | Version | undefined, selected: KeyVersion[] | undefined): number {
    if (version === undefined) return 0;
    if (!this.#needsValues && 'version' in version && this.#count >= sampledKvs) {
      const { createRevision, main } = version;
      const kv = encodeKv(
        { key, value: noBytes, createRevision, modRevision: main, version: version.version, lease: 0n },
        this.#passing?.memory,
      );
      this.#take(kv, (this.#scannedBytes ?? 0) / this.#count);
      return kv.length;
    }
    if (selected === undefined) {
      const kv = kvOf(this.#index.tables, version);
      this.#take(kv);
      return kv.length;
    }
    this.#count++;
    selected.push({ keyHash: hashOfBytes(key), main: version.main, sub: version.sub });
    if (--this.#wanted === 0) this.#lastWanted = new Uint8Array(key);
    return 0;
  }

  /** @param storedBytes - set if the KeyValue was built without its value, to its size with it */
  #take(kv: Uint8Array | undefined, storedBytes?: number): void {
    this.#count++;
    if (this.#scannedBytes !== undefined) this.#scannedBytes += storedBytes ?? kv?.length ?? 0;
    if (kv === undefined || this.#wanted <= 0 || !passes(kv, this.#request)) return;
    this.#wanted--;
    if (this.#wanted === 0) this.#lastWanted = new Uint8Array(keyOf(kv));
    if (this.#sorter === undefined) this.#collect(storedBytes === undefined ? asRequested(kv, this.#request) : kv);
    else if (!this.#sorter.add(kv)) this.#sink?.drop();
  }

  #collect(kv: Uint8Array): void {
    if (this.#passing !== undefined) {
      this.#passing.sink.take(kv);
      return;
    }
    this.#kvs.push(kv);
    this.#bytes += kv.length;
    if (this.#bytes >= batchBytes && this.#range !== undefined) this.#beginPassing();
  }

  #beginPassing(): void {
    const sink = this.#sink;
    if (sink === undefined || this.#passing !== undefined) return;
    for (const kv of this.part()) sink.take(kv);
    this.#passing = { sink, memory: new ReusedBytes() };
  }
}

/** Returns true if the scan finds exactly the KeyValues of the response, in their order. */
export function isInOrder(request: RangeRequest): boolean {
  return isCutEarly(request) && request.sortTarget === RangeRequest_SortTarget.KEY;
}

/** Removes what keys_only leaves out: the value and, as in etcd since 3.7, the lease, unless the read was sorted by value. */
function asRequested(kv: Uint8Array, { keysOnly, sortTarget }: RangeRequest): Uint8Array {
  if (!keysOnly) return kv;
  return sortTarget === RangeRequest_SortTarget.VALUE ? withoutValue(kv) : withoutValueAndLease(kv);
}

/** Decides when a read has to pause. */
class Pause {
  readonly #slicer: Pick<Slicer, 'isSpent'> | undefined;
  readonly #isFull: () => boolean;
  /** Work since the last check of the slice, in rows. */
  #work = 0;

  constructor(slicer: Pick<Slicer, 'isSpent'> | undefined, isFull: () => boolean) {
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

  /** Counts work that could not pause, in rows. */
  spend(rows: number): void {
    for (let left = rows; left >= rowsPerCheck && !this.isOver; left -= rowsPerCheck) this.isDue(rowsPerCheck * bytesPerRow);
  }

  #isSpent(bytes: number): boolean {
    this.#work += 1 + bytes / bytesPerRow;
    if (this.#slicer === undefined || this.#work < rowsPerCheck) return false;
    this.#work = 0;
    return this.#slicer.isSpent();
  }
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
 * Returns true if the limit cuts the range as it is scanned, by key. With another order or a filter, the limit cuts the sorted and
 * filtered result.
 */
export function isCutEarly(request: RangeRequest): boolean {
  return (request.sortOrder === RangeRequest_SortOrder.NONE || request.sortTarget === RangeRequest_SortTarget.KEY) && !hasFilter(request);
}

/** Returns true if the range is scanned from its end. */
function isReversed(request: RangeRequest): boolean {
  return request.sortOrder === RangeRequest_SortOrder.DESCEND && isInOrder(request);
}

function passes(kv: Uint8Array, request: RangeRequest): boolean {
  if (!hasFilter(request)) return true;
  const { modRevision, createRevision } = fieldsOf(kv);
  return passesFilter(request, modRevision, createRevision);
}
