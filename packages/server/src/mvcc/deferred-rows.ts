import { type Row, type ScanOptions, type Table, watermarkKey } from '../storage/backend/backend.ts';
import { compareBytes, successor } from '../storage/backend/bytes.ts';
import { type LayerRow, mergeLayers } from '../storage/backend/merge-layers.ts';
import { PackedRows, type ReadonlyRows } from '../storage/backend/packed-rows.ts';
import type { Store } from '../storage/backend/store.ts';
import { storedPointer } from './head-row.ts';
import { keyOfPrefix, logKey, pastPrefixOf, pastStart, readLogKey } from './row.ts';

/** Rows that can be read: a store, a view of one, or either with deferred rows over it. */
export type Tables = Pick<Store, 'get' | 'scan'>;

/** Keys whose rows are still to be written: `from <= key < to`. */
interface Span {
  from: Uint8Array;
  readonly to: Uint8Array;
}

/** A pass over all keys that had deferred rows when it began. */
interface Sweep extends Span {
  /** Becomes the watermark when the sweep ends. */
  readonly revision: number;
  /** Weight of the changes since it began. */
  weight: number;
}

const lowestKey = new Uint8Array(0);
/** Rows that a sweep writes for each change, as a multiple of the deferred rows divided by the bound. Above 2, it ends in time. */
const pace = 2.5;
/** Rows that an overdue sweep writes for each change on top of that. More than any change adds. */
const overdueRows = 8;
const crowdedSpansMax = 16;
/** Bytes after which a write ends, whatever the number of rows, and the rows between two checks of that. */
const writeBytes = 4 << 20;
const partRows = 32;

/** Returns the watermark of a state; undefined before its first key, and in format 1, which defers nothing. */
export function storedWatermark(state: Pick<Tables, 'get'>): number | undefined {
  const row = state.get('meta', watermarkKey);
  return row && readLogKey(row).main;
}

/** Returns true if a state has keys in format 1, and no conversion has begun. */
export function hasFormat1(state: Tables): boolean {
  if (storedWatermark(state) !== undefined) return false;
  const [first] = state.scan('log', lowestKey, undefined, { limit: 1, keysOnly: true });
  return first !== undefined;
}

/**
 * Changes of the tables `head` and `past` that are not in the store yet. Written at once, each would rewrite a page of its own.
 * A sweep writes them in key order instead, a few after each entry, so that many share a page.
 *
 * The watermark is the revision up to which the store has all changes of both tables. It is written when a sweep ends. `log` has
 * everything above it, from which a start defers the same rows again.
 *
 * Invariant: a key's row of `head` is written no earlier than its deferred rows of `past`. The stored row of `head` is the only
 * record of the version that the next change replaces.
 */
export class DeferredRows implements Tables {
  readonly heads: PackedRows = new PackedRows();
  readonly pasts: PackedRows = new PackedRows();
  readonly #store: Store;
  readonly #bound: number;
  #watermark: number;
  /** Revision of the last change. */
  #revision: number;
  #sweep: Sweep | undefined;
  /** Rows that the sweep has to write to keep its pace; negative if it is ahead. */
  #debt = 0;
  /** Weight of the changes since rows were last written. */
  #unpaidWeight = 0;
  /** Spans in which scans have met many deferred rows. They are written first. */
  readonly #crowded: Span[] = [];

  constructor(store: Store, watermark: number) {
    this.#store = store;
    this.#bound = store.bounds.deferredChanges;
    this.#watermark = watermark;
    this.#revision = watermark;
  }

  get size(): number {
    return this.heads.size + this.pasts.size;
  }

  /** True if the store has every change. */
  get isEmpty(): boolean {
    return this.size === 0 && this.#watermark === this.#revision;
  }

  get watermark(): number {
    return this.#watermark;
  }

  /** Rows that should be written now, whether or not more changes come. */
  get debt(): number {
    return this.#crowded.length > 0 ? Number.POSITIVE_INFINITY : this.#debt;
  }

  /** True if even a small debt should be paid, because the changes are large. */
  get isHeavy(): boolean {
    return this.#unpaidWeight > this.#bound / 16;
  }

  get(table: Table, key: Uint8Array): Uint8Array | undefined {
    return getOver(this, this.#store, table, key);
  }

  scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options: ScanOptions = {}): Iterable<Row> {
    return scanOver(this, this.#store, table, { start, end, options });
  }

  /** Returns the rows as they are now, over a view of the store that was opened in this turn. */
  over(view: Tables): Tables {
    const layers = { heads: this.heads.copy(), pasts: this.pasts.copy() };
    return {
      get: (table, key) => getOver(layers, view, table, key),
      scan: (table, start, end, options = {}) => scanOver(layers, view, table, { start, end, options }),
    };
  }

  /** Counts a change whose rows were added. `weight` is 1 for a small one, and more for one that takes more memory or time to read. */
  changed(revision: number, weight: number): void {
    this.#revision = revision;
    this.#unpaidWeight += weight;
    if (this.#sweep !== undefined) this.#sweep.weight += weight;
    const isOverdue = (this.#sweep?.weight ?? 0) > this.#bound;
    const { size } = this;
    this.#debt = Math.min(size, this.#debt + (weight * pace * size) / this.#bound + (isOverdue ? weight * overdueRows : 0));
  }

  /** Asks for all rows to be written soon, so that crashes in a row do not make each start longer than the last. */
  catchUp(): void {
    this.#debt = this.size;
  }

  /** Asks for the rows of the keys from `first` to `last` to be written soon. */
  hurry(first: Uint8Array, last: Uint8Array): void {
    if (this.#crowded.length < crowdedSpansMax) this.#crowded.push({ from: first, to: successor(last) });
  }

  /** Writes up to `maxRows` rows of each table to the store. Must be called between two revisions. */
  write(maxRows: number): void {
    const crowded = this.#crowded[0];
    if (crowded !== undefined) {
      if (this.#writeSpan(crowded, maxRows)) this.#crowded.shift();
      return;
    }
    if (this.isEmpty) return;
    this.#sweep ??= { from: lowestKey, to: successor(this.#lastKey()), revision: this.#revision, weight: 0 };
    if (!this.#writeSpan(this.#sweep, maxRows)) return;
    this.storeWatermark(this.size === 0 ? this.#revision : this.#sweep.revision);
    this.#sweep = undefined;
  }

  storeWatermark(revision: number): void {
    this.#watermark = revision;
    this.#store.put('meta', watermarkKey, logKey(revision, 0));
  }

  /** Writes the first rows of a span, and returns true if these were all. */
  #writeSpan(span: Span, maxRows: number): boolean {
    this.#unpaidWeight = 0;
    const { size } = this;
    let bytes = 0;
    for (let left = maxRows; left > 0 && bytes < writeBytes && span.from !== span.to; left -= partRows) {
      bytes += this.#writePart(span, Math.min(left, partRows));
    }
    this.#debt = Math.max(-maxRows, Math.min(this.size, this.#debt - (size - this.size)));
    return span.from === span.to;
  }

  /** Writes up to `maxRows` rows of each table, moves the start of the span, and returns their bytes. */
  #writePart(span: Span, maxRows: number): number {
    const { from, to } = span;
    const after = this.heads.keyAfter(from, maxRows);
    let until = after !== undefined && compareBytes(after, to) < 0 ? after : to;
    const pasts = this.pasts.take(pastStart(from), pastStart(until), maxRows);
    // The last of these keys may have more rows in `past`, so its row of `head` has to wait.
    if (pasts.length === maxRows) until = keyOfPrefix(pastPrefixOf(pasts.at(-1)!.key));
    let bytes = 0;
    for (const { key, value } of pasts) {
      this.#store.put('past', key, value!);
      bytes += key.length;
    }
    for (const { key, value } of this.heads.take(from, until, maxRows)) {
      if (value === undefined) this.#store.delete('head', key);
      else this.#store.put('head', key, storedPointer(value));
      bytes += key.length + (value?.length ?? 0);
    }
    span.from = until;
    return bytes;
  }

  #lastKey(): Uint8Array {
    const head = this.heads.lastKey ?? lowestKey;
    const row = this.pasts.lastKey;
    const past = row === undefined ? lowestKey : keyOfPrefix(pastPrefixOf(row));
    return compareBytes(head, past) > 0 ? head : past;
  }
}

type Layers = Record<'heads' | 'pasts', ReadonlyRows>;

function layerOf(layers: Layers, table: Table): ReadonlyRows | undefined {
  if (table === 'head') return layers.heads;
  return table === 'past' ? layers.pasts : undefined;
}

function getOver(layers: Layers, stored: Tables, table: Table, key: Uint8Array): Uint8Array | undefined {
  const value = layerOf(layers, table)?.get(key);
  return value === undefined ? stored.get(table, key) : (value ?? undefined);
}

function scanOver(
  layers: Layers,
  stored: Tables,
  table: Table,
  { start, end, options }: { readonly start: Uint8Array; readonly end: Uint8Array | undefined; readonly options: ScanOptions },
): Iterable<Row> {
  const layer = layerOf(layers, table);
  if (layer === undefined || layer.size === 0) return stored.scan(table, start, end, options);
  const { reverse = false, keysOnly = false, reusesBytes = false } = options;
  const older: Iterator<LayerRow> = stored.scan(table, start, end, { reverse, keysOnly, reusesBytes })[Symbol.iterator]();
  return mergeLayers([layer.scan(start, end, reverse), older], options);
}
