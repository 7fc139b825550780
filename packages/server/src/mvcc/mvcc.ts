import { Event_EventType, type HashKVResponse, type RangeRequest } from '@conclave/protocol';
import { refusal } from '../refusal.ts';
import type { Store } from '../storage/backend/store.ts';
import type { Fatal } from '../storage/contract.ts';
import { Compaction } from './compaction.ts';
import { eventOf, type KvEvent, type RevisionEvents } from './event.ts';
import { type HashKind, HashRead } from './hash-read.ts';
import { KeyIndex } from './key-index.ts';
import { RangeCounts } from './range-counts.ts';
import { RangeParts } from './range-parts.ts';
import { type KvSink, RangeRead, type RangeResult } from './range-read.ts';
import { Revisions } from './revisions.ts';
import { logKey, readLogKey } from './row.ts';
import type { Slicer } from './slicer.ts';
import { Pace, readWork, type Steps } from './steps.ts';
import { kvOf, type Version, versionAt } from './versions.ts';
import { WriteTxn } from './write-txn.ts';

/** A revision that is kept readable. */
export interface Pin {
  readonly revision: number;
  /** Epoch of history. When a snapshot has replaced history, reads with this pin fail. */
  readonly epoch: number;
  /** Idempotent. */
  release(): void;
}

/** Limits the history that one call of {@link Mvcc.eventsFrom} reads. It ends with the revision that reaches either bound. */
export interface CatchUpBounds {
  readonly maxRevisions: number;
  /** Bytes of KeyValues. */
  readonly maxBytes: number;
  /** If set, the first revision begins at this sub-revision, and a large revision is returned in parts. */
  readonly fromSub?: number;
}

export interface RangeOptions {
  /** Reads at the revision of the pin, and ignores that of the request. */
  readonly pin?: Pin | undefined;
  /** Without a sink, a read of a million KeyValues holds a million objects until its end. */
  readonly sink?: KvSink;
}

/**
 * The keys with their history, in the tables `log`, `head`, `past` and `meta` of one {@link Store}.
 * DESIGN.md shows the tables by example.
 *
 * Deterministic: results depend only on the writes made through it. It has no clock and does no I/O by itself. Reads see
 * everything that was applied, whether or not storage has committed it.
 *
 * Errors are `StatusError`s with etcd's messages: `compacted` and `future-revision`.
 */
export class Mvcc {
  /** Counts for `/metrics`. `creates` are the puts of new keys, `txns` the revisions with several changes. */
  readonly counts = { ranges: 0, puts: 0, creates: 0, deletes: 0, txns: 0 };
  readonly index: KeyIndex;
  /** Counts of the revision that is being written. They join {@link counts} when it becomes the current one. */
  readonly #openCounts = { puts: 0, creates: 0, deletes: 0 };
  /** The work of the entry that is being applied. */
  readonly pace: Pace;
  readonly #store: Store;
  readonly #revisions: Revisions;
  readonly #compaction: Compaction;
  readonly #counts = new RangeCounts();
  readonly #listeners = new Set<AppliedListener>();
  readonly #replacedListeners = new Set<(before: number) => void>();
  #hasPublishedPart = false;

  /**
   * Opens the history in the store. After a crash, it reads the latest changes again; otherwise a few rows.
   *
   * @param fatal - called when a read finds that the tables contradict each other
   */
  constructor(store: Store, fatal?: Fatal) {
    this.#store = store;
    const compacted = Compaction.storedRevision(store);
    this.#revisions = new Revisions(currentRevision(store), compacted);
    this.index = new KeyIndex(store, fatal);
    this.pace = new Pace(this.index.stepRows);
    this.#compaction = new Compaction(store, this.#revisions, this.index);
  }

  /**
   * Revision of the last write. A new store is at 1, and the first write creates revision 2. Never
   * decreases, not even at a restart.
   */
  get revision(): number {
    return this.#revisions.current;
  }

  /** True from the first write of a txn until its end. */
  get isWriting(): boolean {
    return this.#revisions.written !== this.#revisions.current;
  }

  /** Reads below this revision are refused with `compacted`; reads at it still work. -1 when nothing was ever compacted. */
  get compactRevision(): number {
    return this.#revisions.compacted;
  }

  /** Reads the revisions again after a snapshot has replaced the rows of the store. Reads in progress end with an error. */
  reload(): void {
    const before = this.#revisions.current;
    this.#revisions.replace(currentRevision(this.#store), Compaction.storedRevision(this.#store));
    this.index.reload();
    this.#compaction.reload();
    this.#counts.clear();
    for (const listener of this.#replacedListeners) listener(before);
  }

  // ---- reads ------------------------------------------------------------------------------------------------------------------

  /**
   * Reads a range at `request.revision` (0 and below: the latest), and yields to the event loop as `slicer` demands. The revision
   * is fixed at the call: later writes and compactions do not affect the result.
   *
   * Small reads return without a promise. Their KeyValues may be views of storage, so encode or copy them before returning to the
   * event loop. KeyValues from a promise belong to the caller.
   *
   * @throws StatusError `compacted` or `future-revision`, always synchronously. The promise rejects when `slicer.nextSlice` does,
   * or when a snapshot replaces history.
   */
  range(request: RangeRequest, slicer: Slicer, { pin, sink }: RangeOptions = {}): RangeResult | Promise<RangeResult> {
    const read = this.#open(request, pin, sink, true);
    return read.step(slicer) ? this.#resultOf(read) : this.#finish(read, slicer);
  }

  /** Like {@link range}, but never yields. For small ranges. */
  rangeSync(request: RangeRequest, sink?: KvSink): RangeResult {
    const read = this.#open(request, undefined, sink);
    read.step();
    return read.result();
  }

  /** Like {@link range}, for the entry that is being applied. */
  rangeInSteps(request: RangeRequest, sink: KvSink): Steps<RangeResult> {
    return this.#open(request, undefined, sink).inSteps(this.pace);
  }

  /**
   * Reads a range in parts, all at the same revision, for results that are too large to hold at once. Ignores sort
   * orders, sort targets and filters.
   *
   * @throws StatusError `compacted` or `future-revision`
   */
  rangeParts(request: RangeRequest, slicer: Slicer): RangeParts {
    return new RangeParts(this.#open(request, undefined, undefined, true), slicer, this.#revisions);
  }

  /** Counts the live keys from `start` to before `end`, but no more than `limit`. For the entry that is being applied. */
  *countUpTo(start: Uint8Array, end: Uint8Array | undefined, limit: number): Steps<number> {
    let count = 0;
    for (let from: Uint8Array | undefined = start; ; yield) {
      let hasMoved = false;
      const rows = this.index.heads({ start: from, end, reverse: false, keysOnly: true });
      from = undefined;
      for (const { key, value } of rows) {
        if (this.pace.isSpent && hasMoved) {
          from = new Uint8Array(key);
          break;
        }
        if (value !== undefined && ++count >= limit) break;
        this.pace.spend(readWork);
        hasMoved = true;
      }
      if (from === undefined) return count;
    }
  }

  /** Returns the live KeyValue of a key in wire form, a view of storage; undefined if there is none. Sees the writes of an open txn. */
  get(key: Uint8Array): Uint8Array | undefined {
    try {
      return this.index.get(key);
    } catch (error) {
      return this.index.readFailed(error);
    }
  }

  /**
   * Pins a revision (0: the current one) for several reads that must see the same state. They stay possible until the pin is
   * released, whatever is compacted. A pin that is held for long prevents compaction from freeing space.
   *
   * @throws StatusError `compacted` or `future-revision`
   */
  pin(revision: number): Pin {
    const resolved = this.#revisions.resolve(revision);
    return { revision: resolved, epoch: this.#revisions.epoch, release: this.#revisions.pin(resolved) };
  }

  // ---- for watches ------------------------------------------------------------------------------------------------------------

  /**
   * Calls `listener` at the end of every txn that wrote something, with all its events. `revision` is the new one by then, but
   * the entry is not marked as applied yet. A long txn reports parts before that. The listener must not write.
   * Returns a function that unsubscribes it.
   */
  onApplied(listener: AppliedListener): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** False while a snapshot replaces the rows of the store. Nothing can be read then. */
  get isReadable(): boolean {
    return this.#store.isReadable;
  }

  /**
   * Calls `listener` within {@link reload}, with the revision before the replacement. Returns a function that unsubscribes it.
   */
  onReplaced(listener: (before: number) => void): () => void {
    this.#replacedListeners.add(listener);
    return () => this.#replacedListeners.delete(listener);
  }

  /**
   * Returns history from `startRevision` on (inclusive): whole revisions in order, until a bound or the current revision is
   * reached. The next call starts one above the last revision returned. At least one revision is returned if there is any. Events
   * may be views of storage: encode or copy them before returning to the event loop.
   *
   * @throws StatusError `compacted` when `startRevision` is below the compact revision. A start at that revision still gets every
   * event.
   */
  eventsFrom(startRevision: number, bounds: CatchUpBounds): readonly RevisionEvents[] {
    try {
      return this.#eventsFrom(startRevision, bounds);
    } catch (error) {
      return this.index.readFailed(error);
    }
  }

  #eventsFrom(startRevision: number, bounds: CatchUpBounds): readonly RevisionEvents[] {
    if (startRevision < this.#revisions.compacted) throw refusal('compacted');
    const groups: { revision: number; events: KvEvent[]; nextSub?: number }[] = [];
    const partEvents = bounds.fromSub === undefined ? Number.POSITIVE_INFINITY : this.pace.rows;
    const start = logKey(Math.max(0, startRevision), bounds.fromSub ?? 0);
    if (startRevision > this.revision) return groups;
    let bytes = 0;
    for (const { key, value } of this.#store.scan('log', start, logKey(this.revision + 1, 0))) {
      const { main, sub } = readLogKey(key);
      const group = groups.at(-1);
      if (group?.revision !== main) {
        if (groups.length >= bounds.maxRevisions || bytes >= bounds.maxBytes) break;
        groups.push({ revision: main, events: [eventOf(value)] });
      } else if (group.events.length < partEvents) {
        group.events.push(eventOf(value));
      } else {
        group.nextSub = sub;
        break;
      }
      bytes += value.length;
    }
    return groups;
  }

  /**
   * Returns the KeyValue of a key at a revision in wire form, a view of storage. With `event.modRevision - 1`, this is the
   * KeyValue that an event replaced. Returns undefined when the key did not exist then, or when that revision is compacted.
   *
   * @param known - that version, if the caller has it
   */
  kvAt(key: Uint8Array, revision: number, known?: Version): Uint8Array | undefined {
    if (revision < 1 || revision < this.#revisions.compacted) return undefined;
    try {
      const version = known ?? versionAt(this.index.tables, key, revision);
      return version && kvOf(this.#store, version);
    } catch (error) {
      return this.index.readFailed(error);
    }
  }

  // ---- writes, for apply only -------------------------------------------------------------------------------------------------

  /** Starts the writes of an entry. Other readers see none of them until the txn ends. */
  begin(): WriteTxn {
    return new WriteTxn(this.index, this.#revisions, this.pace, (changes) => this.#publish(changes));
  }

  /**
   * Refuses reads below `revision` from now on. {@link compactStep} removes the rows that they would have needed.
   *
   * @throws StatusError `compacted` when `revision` is not above the compact revision, `future-revision` when it is above the
   * current revision.
   */
  compact(revision: number): void {
    this.#compaction.schedule(revision);
  }

  /** Reads in progress that keep a revision from being removed. */
  get openReads(): number {
    return this.#revisions.pinCount;
  }

  /** Versions of keys that compaction has removed since the start. */
  get compactedVersions(): number {
    return this.#compaction.removedVersions;
  }

  /** Rows that compaction has removed since the start, including those of the index. */
  get compactedRows(): number {
    return this.#compaction.removedRows;
  }

  /** True when storage holds no rows that compaction still has to remove. */
  get isCompacted(): boolean {
    return this.#compaction.isDone;
  }

  /** True while a read in progress needs compacted rows. */
  get isCompactionHeld(): boolean {
    return this.#revisions.isPinnedBelow(this.#revisions.compacted);
  }

  /** Revision below which all compacted rows are removed; infinite when all are. */
  get removedBelow(): number {
    return this.#compaction.removedBelow;
  }

  /**
   * Reads or removes about `maxRows` of the compacted rows. Call it again, with pauses, until it returns true. It does nothing and
   * returns false while a read in progress needs these rows, or while they are above the watermark of the index. Its writes become
   * durable with the next `Store.applied`.
   */
  compactStep(maxRows: number): boolean {
    return this.#compaction.step(maxRows);
  }

  // ---- integrity --------------------------------------------------------------------------------------------------------------

  /**
   * Returns a checksum of the history up to `revision` (0: the current one), by default that of etcd. Members that applied
   * the same entries return the same checksum, however many compacted rows each has removed.
   *
   * @throws StatusError `compacted` or `future-revision`, before anything is read.
   */
  hashKv(
    revision: number,
    slicer: Slicer,
    kind: HashKind = 'etcd',
  ): Promise<Pick<HashKVResponse, 'hash' | 'compactRevision' | 'hashRevision'>> {
    return new HashRead(this.index, this.#revisions, this.#compaction, revision).run(slicer, kind);
  }

  #open(request: RangeRequest, pin: Pin | undefined, sink?: KvSink, mayFetch = false): RangeRead {
    this.counts.ranges++;
    if (pin !== undefined) this.#revisions.checkEpoch(pin.epoch);
    const revision = pin?.revision ?? this.#revisions.resolve(request.revision);
    return new RangeRead(this.index, this.#revisions, request, { revision, total: this.#counts.of(request, revision), sink, mayFetch });
  }

  #resultOf(read: RangeRead): RangeResult {
    const { rest, revision } = read;
    if (rest !== undefined) this.#counts.keep(rest, revision);
    return read.result();
  }

  async #finish(read: RangeRead, slicer: Slicer): Promise<RangeResult> {
    const unpin = this.#revisions.pin(read.revision);
    try {
      do {
        read.keep();
        if (read.fetching !== undefined) await read.fetching;
        await slicer.nextSlice();
      } while (!read.step(slicer));
      read.keep();
      return this.#resultOf(read);
    } finally {
      unpin();
    }
  }

  #publish(changes: RevisionEvents): void {
    if (changes.events.length === 0) return;
    if (changes.nextSub === undefined && (changes.events.length > 1 || this.#hasPublishedPart)) this.counts.txns++;
    this.#hasPublishedPart = changes.nextSub !== undefined;
    const open = this.#openCounts;
    for (const { type, isCreate } of changes.events) {
      if (type === Event_EventType.DELETE) open.deletes++;
      else open.puts++;
      if (isCreate) open.creates++;
    }
    if (changes.nextSub === undefined) {
      this.counts.deletes += open.deletes;
      this.counts.puts += open.puts;
      this.counts.creates += open.creates;
      open.deletes = open.puts = open.creates = 0;
    }
    for (const listener of this.#listeners) listener(changes);
  }
}

export type AppliedListener = (changes: RevisionEvents) => void;

/**
 * Returns the revision of the last row in `log`. The revision is stored nowhere else, so there is no second value
 * that could differ. Compaction never removes the last row, because it keeps the last version of a live key, and a
 * deletion at the compact revision. Only a restored backup can be compacted beyond its last row, and is then at that revision.
 */
export function currentRevision(store: Pick<Store, 'get' | 'scan'>): number {
  const [last] = store.scan('log', logKey(0, 0), undefined, { reverse: true, limit: 1 });
  return Math.max(last === undefined ? 1 : readLogKey(last.key).main, Compaction.storedRevision(store));
}
