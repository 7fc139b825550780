import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import type { Store } from '../storage/backend/store.ts';
import { type DeferredRows, storedWatermark, type Tables } from './deferred-rows.ts';
import { encodePointer, type Head, isPointer, readHead } from './head-row.ts';
import { pastKey, pastSubOf } from './row.ts';

/** Layout of the tables `head` and `past`. DESIGN.md describes both. */
export type DataFormat = 1 | 2;

/** Returns the format of a state. It is 2 from the first row of that format on. */
export function storedFormat(state: Pick<Tables, 'get'>): DataFormat {
  return storedWatermark(state) === undefined ? 1 : 2;
}

/** Has the format that the conversion leads to, a zero, and the next key. */
const conversionRow = new TextEncoder().encode('conversion');
const lowestKey = new Uint8Array(0);
/** Bytes of KeyValues after which a step of a conversion ends. */
const stepBytes = 1 << 20;

/** Stores or deletes a row of `head`, and returns its bytes. */
type StoreHead = (key: Uint8Array, row: Uint8Array | undefined) => number;

/** Converts the stored rows of the key index to format 2 in steps, and stores how far it has come. */
export class FormatConverter {
  readonly #store: Store;
  readonly #stepRows: number;
  readonly #storeHead: StoreHead;
  /** Next key to convert; undefined if all rows have one format. */
  #from: Uint8Array | undefined;
  /** Whether the store records a conversion to format 1, which 0.8.0 began. */
  #isBackward = false;

  constructor(store: Store, stepRows: number, storeHead: StoreHead) {
    this.#store = store;
    this.#stepRows = stepRows;
    this.#storeHead = storeHead;
  }

  get isConverting(): boolean {
    return this.#from !== undefined;
  }

  /** Continues the conversion that the store has recorded, if any. One to format 1 is undone from the first key on. */
  reload(): void {
    const row = this.#store.get('meta', conversionRow);
    this.#isBackward = row?.[0] === 1;
    this.#from = this.#isBackward ? lowestKey : row && new Uint8Array(row.subarray(2));
  }

  begin(): void {
    this.#moveTo(lowestKey);
  }

  /** Must be called before a pointer is stored. Otherwise 0.8.0 could continue its conversion behind that row, and leave it in format 1. */
  turnForward(): void {
    if (this.#isBackward) this.begin();
  }

  /** Converts the next stored rows of `head`, and returns their number. */
  step(deferred: DeferredRows): number {
    const from = this.#from;
    if (from === undefined) return 0;
    const store = this.#store;
    const rows: { key: Uint8Array; head: Head }[] = [];
    let next: Uint8Array | undefined;
    let passed = 0;
    let bytes = 0;
    for (const { key, value } of store.scan('head', from, undefined)) {
      if (passed++ >= this.#stepRows / 4 || bytes >= stepBytes) {
        next = new Uint8Array(key);
        break;
      }
      // A deferred change replaces the row anyway, and counts on the row of `past` that the stored version has.
      if (isPointer(value) || deferred.heads.get(key) !== undefined) continue;
      const head = readHead(value);
      bytes += value.length;
      rows.push({ key: new Uint8Array(key), head });
    }
    for (const { key, head } of rows) this.#storePointer(key, head);
    this.#moveTo(next);
    return rows.length;
  }

  /** Replaces the rows that the live version of a key has in format 1. */
  #storePointer(key: Uint8Array, head: Head): void {
    const row = pastKey(key, head.main);
    const past = this.#store.get('past', row);
    if (past === undefined) throw new StateCorruptionError(`table past has no row for revision ${head.main} of table head`);
    this.#storeHead(key, encodePointer({ ...head, sub: pastSubOf(past) }));
    this.#store.delete('past', row);
  }

  #moveTo(from: Uint8Array | undefined): void {
    this.#from = from;
    this.#isBackward = false;
    if (from === undefined) this.#store.delete('meta', conversionRow);
    else this.#store.put('meta', conversionRow, Buffer.concat([Uint8Array.of(2, 0), from]));
  }
}
