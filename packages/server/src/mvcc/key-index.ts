import type { BackendView, PackedValues, RowCount } from '../storage/backend/backend.ts';
import { compareBytes, hashOfBytes } from '../storage/backend/bytes.ts';
import type { LayerRow } from '../storage/backend/merge-layers.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import type { Store } from '../storage/backend/store.ts';
import type { Fatal } from '../storage/contract.ts';
import { DeferredRows, hasFormat1, storedWatermark, type Tables } from './deferred-rows.ts';
import { encodePointer, type Head, isNewPointer, readHead } from './head-row.ts';
import { type HotKey, HotRanges } from './hot-ranges.ts';
import { isPutOf, isTombstone, keyOf } from './key-value.ts';
import { logKey, type Position, pastKey, pastValue, readLogKey } from './row.ts';
import { type KeyAt, type KeyScan, kvOf, scanAt } from './versions.ts';

/** A put or a deletion, as a row of `log`. */
export interface KeyChange extends Position {
  readonly key: Uint8Array;
  readonly kv: Uint8Array;
  readonly createRevision: number;
  /** 0 for a deletion. */
  readonly version: number;
  readonly lease: bigint;
}

export interface KeyVersion extends Position {
  /** Stands for the key. Keeping all keys of a range until their values arrive would slow the garbage collector down. */
  readonly keyHash: number;
}

/** Reused for each read of `log`. */
const wantedRow = logKey(0, 0);
const noBytes = new Uint8Array(0);
/** Bytes of a key, and of a KeyValue, that weigh as much as a small change: in memory, and in the time of a start. */
const keyBytesPerWeight = 128;
const kvBytesPerWeight = 1024;
/** Deferred rows that a scan may pass before it asks for them to be written, if they are a quarter of its rows. */
const crowdedRows = 64;

/**
 * Finds the versions of keys in `log`: keeps the tables `head` and `past`. They must have format 2 (`format-converter.ts`). No answer
 * depends on how many rows are deferred.
 */
export class KeyIndex {
  /** Rows that a step of background work handles. */
  readonly stepRows: number;
  readonly #store: Store;
  readonly #fatal: Fatal | undefined;
  readonly #hot: HotRanges;
  #deferred: DeferredRows;
  #onWork: (() => void) | undefined;
  /** Rows that the changes since the last {@link keepPace} may have added. */
  #addedRows = 0;

  /** Opens the index of a store. After a crash, this reads the rows of `log` above the watermark. */
  constructor(store: Store, fatal?: Fatal) {
    this.#store = store;
    this.#fatal = fatal;
    this.stepRows = Math.ceil(store.bounds.deferredChanges / 512);
    this.#hot = new HotRanges({
      bytesMax: store.bounds.cachedBytesMax ?? 40 << 20,
      stepRows: this.stepRows,
      keyCount: () => Math.max(store.countCommitted('head'), this.#deferred.heads.size),
      heads: (start, end) => this.heads({ start, end, reverse: false, keysOnly: false }),
    });
    this.#deferred = this.#rebuilt();
  }

  /** All tables, with the deferred rows. */
  get tables(): Tables {
    return this.#deferred;
  }

  /** Revision up to which the store has all rows of the index; infinite if nothing is deferred. */
  get watermark(): number {
    return this.#deferred.isEmpty ? Number.POSITIVE_INFINITY : this.#deferred.watermark;
  }

  get deferredRows(): number {
    return this.#deferred.size;
  }

  /** Continues from the rows in the store, for example after a snapshot has replaced them. */
  reload(): void {
    this.#hot.clear();
    this.#deferred = this.#rebuilt();
    this.#onWork?.();
  }

  /** Calls the listener when a first row is deferred, or the index falls behind. At most one listener. */
  onWork(listener: () => void): void {
    this.#onWork = listener;
  }

  // ---- reads ------------------------------------------------------------------------------------------------------------------

  /** Throws the error of a read. Ends the member first if the read has met a contradiction between the tables. */
  readFailed(error: unknown): never {
    if (error instanceof StateCorruptionError) this.#fatal?.(error);
    throw error;
  }

  /** Ranges that are kept in memory. Undefined while a snapshot replaces the rows, so that a read fails as any other does. */
  get hot(): HotRanges | undefined {
    return this.#store.isReadable ? this.#hot : undefined;
  }

  /** Returns the live KeyValue of a key, a view of storage. */
  get(key: Uint8Array): Uint8Array | undefined {
    const live = this.hot?.get(key);
    if (live === null) return undefined;
    if (live !== undefined) return this.kvOf(live);
    const head = this.#storedHead(key);
    return head && this.kvAt({ keyHash: hashOfBytes(key), main: head.main, sub: head.sub });
  }

  /** Returns the KeyValue of a key in a hot range. A revision at which it was live must still be readable. */
  kvOf(live: HotKey): Uint8Array {
    if (live.kv !== undefined) return live.kv;
    const kv = kvOf(this.#store, live);
    this.#hot.keep(live, kv);
    return kv;
  }

  /**
   * Looks up the KeyValues of many versions on another thread, because each costs several misses of the processor's cache. It may leave
   * out any of them. Returns undefined if that is not worth it, or not possible now.
   */
  fetch(versions: readonly Position[]): Promise<PackedValues> | undefined {
    if (versions.length < this.stepRows / 4) return undefined;
    const keyBytes = wantedRow.length;
    const keys = new Uint8Array(versions.length * keyBytes);
    for (let at = 0; at < versions.length; at++) logKey(versions[at]!.main, versions[at]!.sub, keys, at * keyBytes);
    return this.#store.getCommitted('log', keys, keyBytes);
  }

  /** Returns the KeyValue of a version. @param fetched - the result of {@link fetch}, which a damaged disk may have mixed up */
  kvAt(version: KeyVersion, fetched?: Uint8Array): Uint8Array {
    const { keyHash, main, sub } = version;
    const kv = fetched ?? this.#store.peek('log', logKey(main, sub, wantedRow));
    return kv !== undefined && isPutOf(kv, keyHash, main) ? kv : kvOf(this.#store, version);
  }

  head(key: Uint8Array): Head | undefined {
    return this.hot?.get(key) === null ? undefined : this.#storedHead(key);
  }

  #storedHead(key: Uint8Array): Head | undefined {
    const row = this.tables.get('head', key);
    return row && readHead(row);
  }

  /** Returns the rows of `head` as they are stored or deferred. Deleted keys may appear, without a value, so that the reader can pause. */
  heads(scan: KeyScan): Iterable<LayerRow> {
    const { start, end, reverse, keysOnly, reusesBytes = false } = scan;
    const stored = this.#store.scanWithDeleted('head', start, end, { reverse, keysOnly, reusesBytes });
    return this.#deferred.heads.size === 0 ? stored : this.#merged(stored, scan, this.#deferred);
  }

  /** Counts the live keys in a first part of a range, without reading them. Returns undefined if they have to be scanned. */
  count(start: Uint8Array, end: Uint8Array | undefined): RowCount | undefined {
    const limit = 4 * this.stepRows;
    const { heads } = this.#deferred;
    const after = heads.keyAfter(start, limit);
    const isCut = after !== undefined && (end === undefined || compareBytes(after, end) < 0);
    const stored = this.#store.countRange('head', start, isCut ? after : end, limit);
    if (stored === undefined) return undefined;
    const next = stored.next ?? (isCut ? after : undefined);
    let { count } = stored;
    for (const { value } of heads.scan(start, next ?? end)) count += value === undefined ? -1 : Number(isNewPointer(value));
    return { count, next };
  }

  /** Returns the keys with their versions at an older revision. The bytes of a key are valid until the next is read. */
  scanAt(scan: KeyScan, revision: number): Iterable<KeyAt> {
    const heads = this.heads({ start: scan.start, end: scan.end, reverse: scan.reverse, keysOnly: false, reusesBytes: true });
    return scanAt(this.tables, heads, scan, revision);
  }

  /** Adds the rows that are deferred now to a view of the store that was opened in this turn. */
  view(view: BackendView): BackendView {
    return { ...this.#deferred.over(view), close: () => view.close() };
  }

  // ---- writes -----------------------------------------------------------------------------------------------------------------

  /** Adds a change to `log` and to the index. `previous` is the key's {@link head} before it. Keeps the bytes of the change. */
  add(change: KeyChange, previous: Head | undefined): void {
    const { main, sub, key, kv, version } = change;
    this.#store.put('log', logKey(main, sub), kv);
    this.#hot.changed(key, version === 0 ? undefined : change);
    const deferred = this.#deferred;
    const wasEmpty = deferred.isEmpty;
    // Without a watermark, the first row would count as format 1.
    if (wasEmpty && storedWatermark(this.#store) === undefined) deferred.storeWatermark(main - 1);
    defer(deferred, change, previous);
    this.#addedRows += 3;
    if (wasEmpty) this.#onWork?.();
  }

  /** Writes deferred rows in proportion to the changes that were added. Must be called between two revisions. */
  keepPace(): void {
    const added = this.#addedRows;
    this.#addedRows = 0;
    const rows = Math.ceil(this.stepRows / 4);
    if (added === 0) return;
    const { debt } = this.#deferred;
    if (debt < (this.#deferred.isHeavy ? 1 : rows)) return;
    this.#deferred.write(Math.ceil(Math.min(debt, rows + added, 2 * this.stepRows)));
    if (this.isBehind) this.#onWork?.();
  }

  /** True if {@link writeDeferred} should be called although more changes may come. */
  get isBehind(): boolean {
    return this.#deferred.debt > 2 * this.stepRows;
  }

  /** Writes some deferred rows. Must be called between two revisions. */
  writeDeferred(): void {
    this.#deferred.write(this.stepRows);
  }

  /** Defers the changes above the watermark again, except those that a sweep has written. */
  #rebuilt(): DeferredRows {
    if (hasFormat1(this.#store)) throw new Error('the index of keys has format 1, and was not converted');
    const watermark = storedWatermark(this.#store) ?? 0;
    const deferred = new DeferredRows(this.#store, watermark);
    for (const { key: position, value: kv } of this.#store.scan('log', logKey(watermark + 1, 0), undefined)) {
      const { main, sub } = readLogKey(position);
      const key = keyOf(kv);
      const row = deferred.heads.get(key);
      const found = row === undefined ? this.#store.get('head', key) : (row ?? undefined);
      const previous = found && readHead(found);
      if (row === undefined && previous !== undefined && previous.main >= main) {
        deferred.changed(main, weightOf(key, kv));
        continue;
      }
      const { createRevision, version, lease } = isTombstone(kv) ? deletion : readHead(kv);
      defer(deferred, { main, sub, key, kv, createRevision, version, lease }, previous);
    }
    deferred.catchUp();
    return deferred;
  }

  *#merged(stored: Iterable<LayerRow>, scan: KeyScan, deferred: DeferredRows): Generator<LayerRow, undefined> {
    const direction = scan.reverse ? -1 : 1;
    const newer = deferred.heads.scan(scan.start, scan.end, scan.reverse);
    let next = newer.next().value;
    const first = next?.key ?? noBytes;
    let last = first;
    let passed = 0;
    let others = 0;
    const take = (row: LayerRow): LayerRow => {
      last = row.key;
      passed++;
      next = newer.next().value;
      return row;
    };
    try {
      for (const row of stored) {
        let order = -1;
        while (order < 0 && next !== undefined) {
          order = compareBytes(next.key, row.key) * direction;
          if (order <= 0) yield take(next);
        }
        if (order === 0) continue;
        others++;
        yield row;
      }
      while (next !== undefined) yield take(next);
    } finally {
      // Deleted keys would be passed again by every scan of their range.
      if (passed >= Math.min(crowdedRows, this.stepRows) && 3 * passed >= others) {
        deferred.hurry(scan.reverse ? last : first, scan.reverse ? first : last);
        this.#onWork?.();
      }
    }
  }
}

const deletion = { createRevision: 0, version: 0, lease: 0n };

/** Adds the rows for a change. The version that it replaces moves from `head` to `past`. */
function defer(deferred: DeferredRows, change: KeyChange, previous: Head | undefined): void {
  const { heads, pasts } = deferred;
  const { main, sub, key, kv, version } = change;
  // The newer row first, so that the rows of a deleted range ascend.
  if (version === 0) pasts.set(pastKey(key, main), pastValue(sub, true));
  // A conversion of 0.9.0 leaves a KeyValue in `head` if a deferred change replaces it. `past` has that version already.
  if (previous !== undefined && previous.kv === undefined && previous.main < main) {
    pasts.set(pastKey(key, previous.main), pastValue(previous.sub, false), version === 0);
  }
  if (version === 0) {
    if (previous === undefined || previous.isNew) heads.delete(key);
    else heads.set(key, undefined);
  } else {
    const wasDeleted = previous === undefined && heads.get(key) === null;
    heads.set(key, encodePointer(change, previous === undefined ? !wasDeleted : previous.isNew));
  }
  deferred.changed(main, weightOf(key, kv));
}

function weightOf(key: Uint8Array, kv: Uint8Array): number {
  return 1 + key.length / keyBytesPerWeight + kv.length / kvBytesPerWeight;
}
